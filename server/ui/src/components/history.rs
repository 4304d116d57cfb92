//! The timeline of an object's events, and the explanation of its current state.

use askama::Template;
use proto::model::{Event, Severity};
use proto::view::{Explanation, ExplanationLine};

use super::{Output, Prose, Time, Tone};

/// Events, which are given oldest first and shown newest first.
#[derive(Debug, Template)]
#[template(path = "components/timeline.html")]
pub struct Timeline<'a> {
    events: &'a [Event],
}

impl<'a> Timeline<'a> {
    pub const fn new(events: &'a [Event]) -> Self {
        Self { events }
    }
}

const fn tone(event: &Event) -> Tone {
    match event.severity {
        Severity::Info => Tone::Idle,
        Severity::Warning => Tone::Warn,
        Severity::Critical => Tone::Bad,
    }
}

/// A card with the explanation of `minijob why`. It is collapsed to its headline unless the tone signals a problem.
#[derive(Debug, Template)]
#[template(path = "components/why.html")]
pub struct Why<'a> {
    view: &'a Explanation,
    tone: Tone,
    /// When the step at the end of the headline is due.
    next_at: Option<proto::time::Timestamp>,
}

impl<'a> Why<'a> {
    pub const fn new(view: &'a Explanation, tone: Tone) -> Self {
        Self { view, tone, next_at: None }
    }

    pub const fn due(self, next_at: Option<proto::time::Timestamp>) -> Self {
        Self { next_at, ..self }
    }

    const fn is_problem(&self) -> bool {
        matches!(self.tone, Tone::Bad | Tone::Warn)
    }

    /// Returns the line with the newest output of a failure, if the object has a problem.
    fn latest_output(&self) -> Option<&ExplanationLine> {
        if self.tone != Tone::Bad {
            return None;
        }

        let lines = self.view.past.iter().chain(&self.view.present);
        lines.filter(|line| !line.tail.is_empty()).max_by_key(|line| line.at)
    }

    /// Returns the headings and lines that are folded away. The next steps of a problem are always visible.
    fn parts(&self) -> Vec<(&'static str, &[ExplanationLine])> {
        let next: &[_] = if self.is_problem() { &[] } else { &self.view.next };
        let parts = [("Current state", &self.view.present[..]), ("Next", next), ("History", &self.view.past)];
        parts.into_iter().filter(|(_, lines)| !lines.is_empty()).collect()
    }
}
