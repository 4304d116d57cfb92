//! One problem of a job, with an identity that stays the same for as long as the problem does.

use proto::ids::{AllocId, JobKey};
use proto::model::{AlertKind, ExitReason};
use proto::time::Timestamp;
use proto::view::Health;

use crate::state::{Alloc, State};

pub(crate) struct JobProblem {
    pub health: Health,
    pub since: Option<Timestamp>,
    pub text: String,
    /// The next step. It is never truncated, because it may contain a command.
    pub next: String,
    /// The next step without advice.
    pub next_summary: String,
    pub next_at: Option<Timestamp>,
    pub kind: AlertKind,
    /// Equal for all allocations and attempts that fail in the same way, such as `v2 web/api: exit code 1`.
    pub id: String,
    pub group: String,
    /// The affected allocation. The status of a job shows only the first cause of each.
    pub alloc: Option<AllocId>,
    pub task: Option<String>,
    /// The allocation in which the last exit of `task` is this failure.
    pub exited: Option<AllocId>,
}

impl JobProblem {
    pub(super) fn new(health: Health, since: Option<Timestamp>, text: String) -> Self {
        Self {
            health,
            since,
            text,
            next: String::new(),
            next_summary: String::new(),
            next_at: None,
            kind: AlertKind::CheckFailing,
            id: String::new(),
            group: String::new(),
            alloc: None,
            task: None,
            exited: None,
        }
    }

    pub(crate) const fn is_role_fault(&self) -> bool {
        matches!(self.kind, AlertKind::NoPrimary | AlertKind::MultiplePrimaries)
    }

    /// Attributes the cause to an allocation. `failure` must not contain output, times or counters.
    pub(super) fn of(self, alloc: &Alloc, task: Option<&str>, failure: &str) -> Self {
        let path = task.map_or(String::new(), |task| format!("/{task}"));
        Self {
            id: format!("v{} {}{path}: {failure}", alloc.version, alloc.group),
            group: alloc.group.to_string(),
            alloc: Some(alloc.id),
            task: task.map(str::to_owned),
            ..self
        }
    }

    /// Names the ways out if a volume does not hold its data. Another attempt alone changes nothing.
    pub(super) fn add_data_advice(&mut self, state: &State) {
        let Some(alloc) = self.alloc.and_then(|id| state.allocs.get(id)) else { return };
        if self.kind == AlertKind::DataMissing {
            let slot = JobKey::new(&alloc.job.namespace, alloc.name());
            let record = state.jobs.get(&alloc.job);
            let remedy = if record.is_some_and(|record| state.has_working_primary(record, &alloc.group)) {
                "let this replica copy the primary again, starting".to_owned()
            } else {
                format!("restore a backup with `minijob volume restore {slot} --from FILE`, or start")
            };
            self.next = format!(
                "; mount its disk and run `minijob restart {slot}`, or {remedy} on what the volume holds now with \
                 `minijob volume accept {slot}`"
            );
            self.next_summary.clone_from(&self.next);
            self.next_at = None;
        }
    }

    /// Attributes the cause to the last of `exits` consecutive exits of a task.
    pub(super) fn of_exit(self, alloc: &Alloc, task: &str, reason: &ExitReason, exits: usize) -> Self {
        let failure = match reason {
            ExitReason::Exit(_) | ExitReason::Signal(_) => reason.to_string(),
            ExitReason::StartFailed { step, errno, .. } => format!("start_failed in {step}, errno {errno}"),
            _ => reason.as_str().to_owned(),
        };
        let kind = match reason {
            _ if reason.is_interruption() => AlertKind::NodeRestarted,
            _ if reason.is_data_fault() => AlertKind::DataMissing,
            _ if exits >= CRASH_LOOP_EXITS => AlertKind::CrashLoop,
            ExitReason::Oom(_) => AlertKind::OutOfMemory,
            _ => AlertKind::TaskFailed,
        };
        Self { kind, exited: Some(alloc.id), ..self.of(alloc, Some(task), &failure) }
    }
}

/// Number of consecutive exits that counts as a crash loop.
const CRASH_LOOP_EXITS: usize = 3;
