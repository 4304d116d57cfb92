//! An allocation's page: its state, tasks, checks, usage and attempts.

use askama::Template;
use askama::filters::HtmlSafe;
use proto::links;
use proto::model::{CheckStatus, Event, ExitReason};
use proto::view::{AllocRole, AllocView, DesiredState, Explanation, TaskPhaseView, TaskView};

use crate::components::{Action, Badge, Prose, Tabs, Time, Timeline, Tone, Why, job_name};
use crate::layout::{Page, Section};
use crate::viewer::Viewer;

const EVENTS_SHOWN: usize = 20;

/// The top of an allocation's pages.
#[derive(Debug, Template)]
#[template(path = "pages/alloc_header.html")]
pub struct AllocHeader {
    pub viewer: Viewer,
    pub alloc: AllocView,
    pub tab: &'static str,
}

impl HtmlSafe for AllocHeader {}

impl AllocHeader {
    fn tabs(&self) -> Tabs {
        let url = links::alloc(self.alloc.id);
        let (usage, logs) = (format!("{url}/usage"), format!("{url}/logs"));
        Tabs { items: vec![("Overview", url), ("Usage", usage), ("Logs", logs)], current: self.tab }
    }

    fn restart(&self) -> Option<Action> {
        let AllocView { id, name, node_name, .. } = &self.alloc;
        let action = Action::post("Restart", format!("/v1/allocs/{id}/restart"));
        let question = format!("Restart {name} on {node_name}?");
        match &self.alloc {
            _ if !self.viewer.can_deploy => None,
            alloc if alloc.role != AllocRole::Occupant || alloc.desired != DesiredState::Run || alloc.lost => None,
            alloc if !alloc.state.is_terminal() => Some(action.danger().confirm(
                question,
                "Its tasks stop, and then a new allocation starts, on the same node if possible. It serves no requests \
                 in between.",
            )),
            alloc if alloc.next.is_empty() => None,
            _ => Some(action.confirm(question, "A new allocation starts in place of this failed one.")),
        }
    }
}

#[derive(Debug, Template)]
#[template(path = "pages/alloc.html")]
pub struct AllocPage {
    pub header: AllocHeader,
    pub why: Explanation,
    /// The allocation's events, oldest first.
    pub events: Vec<Event>,
}

impl AllocPage {
    #[must_use]
    pub fn page(&self) -> Page {
        Page::new(Section::Jobs, &self.header.alloc.name, self)
    }

    fn explanation(&self) -> Why<'_> {
        Why::new(&self.why, Badge::alloc(&self.header.alloc).tone)
    }

    fn timeline(&self) -> Timeline<'_> {
        Timeline::new(&self.events[self.events.len().saturating_sub(EVENTS_SHOWN)..])
    }
}

fn phase(task: &TaskView) -> Badge {
    let reason = task.last_exit.as_ref().map(|exit| &exit.reason);
    let has_failed = !matches!(reason, None | Some(ExitReason::Exit(0) | ExitReason::Stopped));
    let tone = match task.phase {
        TaskPhaseView::Running => Tone::Good,
        TaskPhaseView::Backoff => Tone::Bad,
        TaskPhaseView::Ended if has_failed => Tone::Bad,
        TaskPhaseView::Ended => Tone::Idle,
        _ => Tone::Busy,
    };
    Badge::new(tone, task.phase.as_str())
}

fn check(status: &CheckStatus) -> Badge {
    let tone = match status {
        CheckStatus::Passing => Tone::Good,
        CheckStatus::Failing => Tone::Bad,
        CheckStatus::Starting | CheckStatus::Unknown => Tone::Busy,
    };
    Badge::new(tone, &format!("checks {}", status.as_str()))
}

fn attempt(task: &TaskView) -> String {
    match task.max_attempts {
        _ if task.attempt == 0 => "not started".to_owned(),
        Some(max) => format!("attempt {} of {max}", task.restart_attempt),
        None => format!("attempt {}", task.attempt.max(task.restart_attempt)),
    }
}

fn memory(task: &TaskView) -> Option<String> {
    task.pid.and(task.usage.as_ref())?.memory_bytes.map(proto::text::size)
}
