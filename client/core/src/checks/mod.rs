//! Health check state machine: interprets results and schedules the next check.
//!
//! A check that has never passed runs early and then backs off to its `interval`, so a fast task becomes
//! healthy quickly and a slow one costs little. A failure counts at most once per `interval`, so the early
//! checks do not make `failures` trigger sooner.

use std::time::Duration;

use proto::model::{Check, CheckRestart, Checked, Group, Initial, Probe, Verdict};
use proto::time::BootTime;

use crate::task_machine::Now;

/// How often Docker is asked for the result of a container's own health check.
const OWN_HEALTH_EVERY: Duration = Duration::from_secs(5);

/// Delay before the first health check of a task. It is short so that a fast task becomes healthy quickly.
const CHECK_FIRST: Duration = Duration::from_millis(50);

/// Check failures of a starting task are reported only after this time, because early failures are normal.
const CHECK_REPORT_AFTER: Duration = Duration::from_secs(5);

/// A check of a task, as its group has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    /// The check.
    pub check: Check,
    /// The service that it belongs to, by its place in the group; none: the whole task.
    pub service: Option<usize>,
    /// The port of the group that it asks, if it asks one.
    pub port: Option<String>,
    /// When the task is restarted for it.
    pub restart: Option<CheckRestart>,
}

/// Returns what is asked of a task. `has_own`: it is a container with a health check of its own, which counts whether a service names it or
/// not.
#[must_use]
pub fn questions(group: &Group, task: &str, has_own: bool) -> Vec<Question> {
    let of_task = group.services.iter().enumerate().filter(|(_, service)| service.task == task);
    let mut all: Vec<Question> = of_task
        .flat_map(|(index, service)| {
            let (port, restart) = (service.port.clone(), service.check_restart);
            service.checks.iter().map(move |check| Question {
                check: check.clone(),
                service: Some(index),
                port: port.clone(),
                restart,
            })
        })
        .collect();
    if has_own && !all.iter().any(|one| one.check.probe == Probe::Docker) {
        let check = Check { interval: OWN_HEALTH_EVERY, ..Check::new(Probe::Docker) };
        all.push(Question { check, service: None, port: None, restart: None });
    }
    all
}

/// What is known of one check of one try of its task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckState {
    /// What it says.
    pub verdict: Verdict,
    /// The last bad answer, as long as no good one has followed.
    pub why: String,
    /// When it is asked next.
    pub next_at: BootTime,
    /// Since when this is asked.
    since: BootTime,
    /// By how much the first regular question comes sooner: what began together is not asked together for ever.
    lead: Duration,
    /// Pause before the next early question.
    pause: Duration,
    /// From when on the next bad answer counts.
    counts_from: BootTime,
    good_in_a_row: u32,
    bad_in_a_row: u32,
    /// Bad answers in a row that count for a restart.
    bad_for_restart: u32,
}

/// What follows from an answer beside the new state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consequence {
    /// Nothing.
    None,
    /// The task is to be restarted.
    Restart,
}

impl CheckState {
    /// Begins to ask. `is_new`: the try has just been started; else the agent found it running, and knows nothing yet. `share` of 0 to 1
    /// spreads the first questions of many that begin at once.
    #[must_use]
    pub fn begin(check: &Check, is_new: bool, share: f64, now: BootTime) -> Self {
        let verdict = match (is_new, check.initial) {
            (false, _) => Verdict::Unknown,
            (true, Initial::Critical) => Verdict::Starting,
            (true, Initial::Passing) => Verdict::Passing,
        };
        let share = share.clamp(0.0, 1.0);
        let first = if is_new { CHECK_FIRST } else { check.interval.min(CHECK_FIRST * 10) };
        Self {
            verdict,
            why: String::new(),
            next_at: now.plus(first / 2 + first.mul_f64(share / 2.0)),
            lead: check.interval.mul_f64(share / 2.0),
            since: now,
            pause: CHECK_FIRST,
            counts_from: now.plus(check.interval),
            good_in_a_row: 0,
            bad_in_a_row: 0,
            bad_for_restart: 0,
        }
    }

    /// Takes in the answer to a question that was asked at `asked`: none is a good one, else why it is bad.
    #[must_use]
    pub fn answered(
        mut self,
        check: &Check,
        restart: Option<CheckRestart>,
        bad: Option<String>,
        asked: BootTime,
    ) -> (Self, Consequence) {
        let Some(why) = bad else {
            self.good_in_a_row = self.good_in_a_row.saturating_add(1);
            (self.bad_in_a_row, self.bad_for_restart) = (0, 0);
            let lead = std::mem::take(&mut self.lead);
            (self.counts_from, self.next_at) = (asked, asked.plus(check.interval - lead));
            self.why.clear();
            if self.good_in_a_row >= check.success {
                self.verdict = Verdict::Passing;
            }
            return (self, Consequence::None);
        };
        self.good_in_a_row = 0;
        self.why = why;
        let counts = asked >= self.counts_from;
        if counts {
            self.counts_from = asked.plus(check.interval);
            self.bad_in_a_row = self.bad_in_a_row.saturating_add(1);
            let is_over = restart.is_some_and(|restart| asked.since(self.since) >= restart.grace);
            self.bad_for_restart = self.bad_for_restart.saturating_add(u32::from(is_over));
        }
        if self.bad_in_a_row >= check.failures {
            self.verdict = Verdict::Failing;
        }
        self.next_at = self.after_bad(check, asked);
        let is_due = restart.is_some_and(|restart| self.bad_for_restart >= restart.limit);
        (self, if is_due { Consequence::Restart } else { Consequence::None })
    }

    /// Nobody could say: whoever was to be asked for the answer is away. Or it does not count yet, and `early` is why it would be bad.
    #[must_use]
    pub fn unanswered(mut self, check: &Check, early: Option<String>, asked: BootTime) -> Self {
        self.why = early.unwrap_or(self.why);
        self.next_at = self.after_bad(check, asked);
        self
    }

    /// Returns when to ask again after a bad answer.
    fn after_bad(&mut self, check: &Check, asked: BootTime) -> BootTime {
        if !matches!(self.verdict, Verdict::Starting | Verdict::Unknown) {
            return asked.plus(check.interval);
        }
        self.pause = (self.pause * 2).min(check.interval);
        asked.plus(self.pause)
    }

    /// Returns why it does not pass, as far as that is worth telling: what has just started answers badly at first.
    #[must_use]
    pub fn told(&self, now: BootTime) -> &str {
        let is_early = self.verdict == Verdict::Starting && now.since(self.since) < CHECK_REPORT_AFTER;
        if self.verdict == Verdict::Passing || is_early { "" } else { &self.why }
    }
}

/// Puts together what all checks of a task say: the worst counts. `before` is what was said last: the words for the same verdict stay, so
/// that a check whose bad answers differ is told once.
#[must_use]
pub fn overall<'s>(
    states: impl Iterator<Item = &'s CheckState>,
    before: Option<&Checked>,
    now: Now,
) -> Option<Checked> {
    let worst = states.min_by_key(|state| state.verdict)?;
    let why = worst.told(now.boot);
    match before.filter(|before| before.verdict == worst.verdict) {
        Some(before) if !before.why.is_empty() => Some(before.clone()),
        Some(before) => Some(Checked { why: why.to_owned(), ..before.clone() }),
        None => Some(Checked { verdict: worst.verdict, since: now.wall, why: why.to_owned() }),
    }
}

#[cfg(test)]
mod tests;
