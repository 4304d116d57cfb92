//! Runs the health checks of an allocation's tasks as [`client_core::checks`] schedules them.

use std::collections::BTreeMap;
use std::sync::Arc;

use client_core::checks::{CheckAction, CheckState, TaskCheck, aggregate, task_checks};
use client_core::task_machine::{Phase, TaskEvent};
use client_core::{registry, restart};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use proto::model::CheckStatus;
use proto::time::BootTime;

use super::alloc::Alloc;
use crate::runner::checks::{Address, CheckOutcome, Target};
use crate::runner::tasks::dirs::TaskDirs;
use crate::runner::tasks::perform::attempt_id;

/// The health checks of one allocation.
#[derive(Default)]
pub(super) struct AllocChecks {
    tasks: BTreeMap<String, TaskChecks>,
    in_flight: FuturesUnordered<BoxFuture<'static, FinishedCheck>>,
}

/// The checks of one attempt.
struct TaskChecks {
    target: Arc<Target>,
    checks: Vec<CheckEntry>,
}

struct CheckEntry {
    spec: Arc<TaskCheck>,
    state: CheckState,
    /// Whether the check is currently running.
    in_flight: bool,
}

/// The result of one check run.
pub(super) struct FinishedCheck {
    target: Arc<Target>,
    check: usize,
    at: BootTime,
    outcome: CheckOutcome,
}

impl AllocChecks {
    /// Returns the checks of a task with their current state.
    pub(super) fn check_states(&self, task: &str) -> registry::CheckStates<'_> {
        let checks = self.tasks.get(task).into_iter().flat_map(|task_checks| &task_checks.checks);
        checks.map(|entry| (&*entry.spec, &entry.state)).collect()
    }

    /// Returns when the next check is due, or `None` if all checks are running.
    pub(super) fn next_at(&self) -> Option<BootTime> {
        let checks = self.tasks.values().flat_map(|task_checks| &task_checks.checks);
        checks.filter(|entry| !entry.in_flight).map(|entry| entry.state.next_at).min()
    }
}

/// Waits for the next check result. Never completes if no check is running. Cancel safe.
pub(super) async fn next(health: &mut Option<Box<AllocChecks>>) -> FinishedCheck {
    if let Some(health) = health
        && let Some(finished) = health.in_flight.next().await
    {
        return finished;
    }
    std::future::pending().await
}

impl Alloc {
    /// Starts the checks of a task when it begins running, and stops them when its attempt ends.
    pub(super) fn sync_checks(&mut self, name: &str) {
        let Some(task) = self.record.tasks.get_mut(name) else { return };
        let checked_attempt = self.health.as_ref().and_then(|health| health.tasks.get(name));
        let checked_attempt = checked_attempt.map(|asked| asked.target.id.attempt);
        if task.phase != Phase::Running {
            if task.check_failure.is_none() {
                task.health = None;
            }
            if let Some(health) = self.health.as_mut().filter(|_| checked_attempt.is_some()) {
                health.tasks.remove(name);
            }
            return;
        }
        if checked_attempt == Some(task.attempt) {
            return;
        }
        let id = attempt_id(self.record.id, name, task.attempt);
        let dir = TaskDirs::new(&self.shared.tasks.store.alloc_dir(self.record.id), name).task;
        let has_builtin = self.shared.tasks.driver.has_health(&id);
        let now = self.shared.now();
        let new_entry = |(number, check_spec): (usize, TaskCheck)| {
            let seed = restart::seed(self.record.id, name, number as u32);
            let jitter = (seed % 1024) as f64 / 1024.0;
            let state = CheckState::new(&check_spec.check, !self.is_reattaching, jitter, now.boot);
            CheckEntry { spec: Arc::new(check_spec), state, in_flight: false }
        };
        let checks: Vec<CheckEntry> =
            task_checks(&self.spec.group, name, has_builtin).into_iter().enumerate().map(new_entry).collect();
        task.health = aggregate(checks.iter().map(|entry| &entry.state), None, now);
        if !checks.is_empty() {
            let target = Arc::new(Target::new(id, task.pid, dir));
            let health = self.health.get_or_insert_default();
            health.tasks.insert(name.to_owned(), TaskChecks { target, checks });
        }
    }

    /// Rebuilds the checks and template watchers from the current spec. Running tasks keep their health until
    /// the first new result.
    pub(super) fn reset_checks(&mut self) {
        self.health = None;
        let was_reattaching = std::mem::replace(&mut self.is_reattaching, true);
        for name in self.record.tasks.keys().cloned().collect::<Vec<_>>() {
            self.sync_checks(&name);
            self.sync_template_watcher(&name);
        }
        self.is_reattaching = was_reattaching;
    }

    /// Runs the checks that are due.
    pub(super) fn run_due_checks(&mut self) {
        let Some(health) = self.health.as_deref_mut() else { return };
        let now = self.shared.clock.boot();
        for task_checks in health.tasks.values_mut() {
            let checks = task_checks.checks.iter_mut().enumerate();
            for (check, entry) in checks.filter(|(_, entry)| !entry.in_flight && entry.state.next_at <= now) {
                entry.in_flight = true;
                let address =
                    entry.spec.port.as_ref().and_then(|port| address(&self.shared, &self.spec, port));
                let (runner, check_spec, target) =
                    (self.shared.check_runner.clone(), entry.spec.clone(), task_checks.target.clone());
                health.in_flight.push(Box::pin(async move {
                    let (at, outcome) = runner.run_once(&target, &check_spec.check, address).await;
                    FinishedCheck { target, check, at, outcome }
                }));
            }
        }
    }

    /// Records a check result. If the task's health changes, reports it to the servers and to dependent
    /// sibling tasks.
    pub(super) async fn handle_check_result(&mut self, finished: FinishedCheck) {
        let FinishedCheck { target, check, at, outcome } = finished;
        let name = &target.id.task;
        let task_checks = self.health.as_mut().and_then(|health| health.tasks.get_mut(name));
        // Ignore results for an attempt that has exited or a check that was removed.
        let Some(task_checks) = task_checks.filter(|task_checks| Arc::ptr_eq(&task_checks.target, &target))
        else {
            return;
        };
        let (Some(entry), Some(task)) = (task_checks.checks.get_mut(check), self.record.tasks.get_mut(name))
        else {
            return;
        };
        entry.in_flight = false;
        let TaskCheck { check, restart, .. } = &*entry.spec;
        let state = entry.state.clone();
        let (state, consequence) = match outcome {
            CheckOutcome::Passed => state.record(check, *restart, None, at),
            CheckOutcome::Failed(message) => state.record(check, *restart, Some(message), at),
            CheckOutcome::Unknown => (state.skip(check, None, at), CheckAction::None),
            CheckOutcome::Starting(message) => (state.skip(check, Some(message), at), CheckAction::None),
        };
        let status_changed = entry.state.status != state.status;
        entry.state = state;
        let message = entry.state.message.clone();
        let health = aggregate(
            task_checks.checks.iter().map(|entry| &entry.state),
            task.health.as_ref(),
            self.shared.now(),
        );
        if consequence == CheckAction::Restart {
            let event = TaskEvent::CheckFailed { attempt: target.id.attempt, message };
            task.health = health;
            return self.apply_events(vec![(name.clone(), event)]).await;
        }
        if task.health == health {
            // Only one of several checks changed, which only matters to registries.
            if status_changed {
                self.publish_services();
            }
            return;
        }
        if let Some(health) = &health {
            let (result, message) = (health.status.as_str(), &health.message);
            match health.status {
                CheckStatus::Failing => {
                    tracing::warn!(attempt = %target.id, status = result, output = message, "task health changed")
                }
                _ => {
                    tracing::info!(attempt = %target.id, status = result, output = message, "task health changed")
                }
            }
        }
        task.health = health;
        self.apply_events(Vec::new()).await;
    }
}

/// Returns the address at which clients reach a port, which checks use too.
fn address(shared: &super::alloc::Shared, spec: &client_core::spec::Spec, port: &str) -> Option<Address> {
    let number = *spec.ports.get(port)?;
    let bind_address = spec.group.ports.get(port)?.address;
    let host =
        bind_address.map_or_else(|| shared.tasks.settings.borrow().node.address.clone(), |ip| ip.to_string());
    Some((host.trim_matches(['[', ']']).to_owned(), number))
}
