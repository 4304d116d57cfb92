//! The failed, missed and skipped runs that a job's health and alerts report.
//!
//! They are stored separately from the records of the runs, because a problem can end before the leader evaluates the
//! job, and must still be notified.

use std::sync::Arc;
use std::time::Duration;

use proto::model::{Alert, AlertKind, Reason, Run, RunStatus};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

/// A problem that repeats after a longer pause is a new cause, and is notified even if the alert is acknowledged.
const NEW_CAUSE_AFTER: Duration = Duration::from_mins(90);

/// The latest problem of each alert kind. Runs that are separate work have a problem of their own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunProblems(Vec<RunProblem>);

/// The runs that went wrong in one way between two successes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunProblem {
    pub kind: AlertKind,
    /// The latest of the runs.
    pub run: Arc<Run>,
    pub count: u64,
    /// When the first of the runs ended.
    pub since: Timestamp,
    /// When the next run succeeded.
    pub resolved_at: Option<Timestamp>,
    last_at: Timestamp,
    /// The first run after the last pause of [`NEW_CAUSE_AFTER`].
    first_run: u64,
    /// The number of runs from `first_run` on.
    serial: u64,
    /// The highest `serial` that a channel was notified of. It is tracked only for separate work.
    notified: u64,
    report: Report,
}

/// Whether the job's alert has the problem as a cause. The alert then guarantees the notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Report {
    Pending,
    Lasting,
    Ended,
}

/// A run that a user requested with parameters does work that no other run repeats.
fn is_separate_work(run: &Run) -> bool {
    run.requested_by.is_some() && !run.parameters.is_empty()
}

impl RunProblem {
    /// Returns the ID of the alert cause. It is the same for all runs of a version that fail in the same way, unless
    /// they are separate work.
    #[must_use]
    pub fn cause_id(&self) -> String {
        let Run { version, reason, exit_code, .. } = &*self.run;
        let (version, code) = (version.map_or(0, |it| it.0), exit_code.unwrap_or_default());
        let serial = if is_separate_work(&self.run) { format!(" #{}", self.serial) } else { String::new() };
        format!("{} v{version} {reason} {code}{serial}", self.cause_prefix())
    }

    fn cause_prefix(&self) -> String {
        format!("{} from run {}:", self.kind.as_str(), self.first_run)
    }

    /// Returns the number of failures since the last notification, if the runs are separate work.
    #[must_use]
    pub fn separate_failures(&self) -> Option<u64> {
        is_separate_work(&self.run).then(|| self.serial.saturating_sub(self.notified))
    }

    /// Returns whether no alert has recorded the problem yet.
    #[must_use]
    pub fn is_unreported(&self) -> bool {
        self.report == Report::Pending
    }
}

impl RunProblems {
    pub fn iter(&self) -> impl Iterator<Item = &RunProblem> {
        self.0.iter()
    }

    /// Returns the problems since the last success.
    pub fn lasting(&self) -> impl Iterator<Item = &RunProblem> {
        self.iter().filter(|problem| problem.resolved_at.is_none())
    }

    /// Records a run that has ended or was lost.
    pub(in crate::state) fn record(&mut self, run: &Run, now: Timestamp) {
        let kind = match run.status {
            RunStatus::Succeeded => {
                // The late success of an old run says nothing about the failure of a newer one.
                let is_newer_failure =
                    |it: &RunProblem| it.kind == AlertKind::RunFailed && it.run.id > run.id;
                let resolved = self.0.iter_mut().filter(|it| !is_newer_failure(it));
                return resolved.for_each(|it| it.resolved_at = it.resolved_at.or(Some(now)));
            }
            RunStatus::Failed | RunStatus::Lost => AlertKind::RunFailed,
            RunStatus::Canceled if run.reason == Reason::Replaced => AlertKind::RunFailed,
            RunStatus::Missed => AlertKind::RunMissed,
            RunStatus::Skipped => AlertKind::RunSkipped,
            RunStatus::Canceled | RunStatus::Queued | RunStatus::Pending | RunStatus::Running => return,
        };
        let is_same = |it: &RunProblem| it.kind == kind && is_separate_work(&it.run) == is_separate_work(run);
        let before = self.0.iter().position(is_same).map(|at| self.0.remove(at));
        let lasting = before.as_ref().filter(|it| it.resolved_at.is_none());
        let recent = before.as_ref().filter(|it| now.since(it.last_at) < NEW_CAUSE_AFTER);
        let mut problem = RunProblem {
            kind,
            run: Arc::new(run.clone()),
            // A lost run is recorded again when its node returns.
            count: lasting.map_or(1, |it| it.count + u64::from(it.run.id != run.id)),
            since: lasting.map_or(now, |it| it.since),
            resolved_at: None,
            last_at: now,
            first_run: recent.map_or(run.id, |it| it.first_run),
            serial: recent.map_or(1, |it| it.serial + u64::from(it.run.id != run.id)),
            notified: recent.map_or(0, |it| it.notified),
            report: Report::Pending,
        };
        if before.is_some_and(|it| it.report == Report::Lasting && it.cause_id() == problem.cause_id()) {
            problem.report = Report::Lasting;
        }
        self.0.push(problem);
    }

    /// Records which problems are causes of the job's alert.
    pub(in crate::state) fn record_alert(&mut self, alert: &Alert) {
        for problem in &mut self.0 {
            let prefix = problem.cause_prefix();
            let notified =
                alert.causes.iter().filter(|(id, it)| id.starts_with(&prefix) && !it.notified.is_empty());
            let serials = notified.filter_map(|(id, _)| id.rsplit_once('#')?.1.parse::<u64>().ok());
            problem.notified = serials.fold(problem.notified, u64::max);
            if alert.causes.get(&problem.cause_id()).is_some_and(|cause| cause.ended.is_none()) {
                problem.report = Report::Lasting;
            } else if problem.report == Report::Lasting {
                problem.report = Report::Ended;
            }
        }
    }

    /// Visits the stored times, except those of the runs.
    pub(in crate::state) fn for_each_time(&mut self, visit: &mut dyn FnMut(&mut Timestamp)) {
        for RunProblem { since, last_at, resolved_at, .. } in &mut self.0 {
            resolved_at.iter_mut().chain([since, last_at]).for_each(&mut *visit);
        }
    }
}
