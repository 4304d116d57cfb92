//! Runs the health checks of an allocation's tasks as [`client_core::checks`] schedules them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client_core::checks::{
    CheckAction, CheckState, CheckStates, TaskCheck, aggregate, carry_over, explain_closed_port,
    may_receive_traffic, task_checks,
};
use client_core::restart;
use client_core::spec::Spec;
use client_core::task_machine::{Phase, TaskEvent};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use proto::model::CheckStatus;
use proto::time::BootTime;

use super::alloc::{Alloc, Shared};
use crate::drivers::AttemptId;
use crate::runner::checks::{Address, CheckOutcome, Target};
use crate::runner::tasks::dirs::TaskDirs;
use crate::runner::tasks::environment::TaskEnvironment;
use crate::runner::tasks::perform::attempt_id;

/// How often the driver is asked whether a container has a check of its own, while Docker is down.
const BUILTIN_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct AllocChecks {
    /// When to ask again for each task whose built-in check is unknown.
    unknown_builtins: BTreeMap<String, BootTime>,
    tasks: BTreeMap<String, TaskChecks>,
    in_flight: FuturesUnordered<BoxFuture<'static, FinishedCheck>>,
}

struct TaskChecks {
    target: Arc<Target>,
    checks: Vec<CheckEntry>,
}

struct CheckEntry {
    spec: Arc<TaskCheck>,
    state: CheckState,
    in_flight: bool,
}

pub(super) struct FinishedCheck {
    target: Arc<Target>,
    check: usize,
    at: BootTime,
    outcome: CheckOutcome,
}

impl AllocChecks {
    pub(super) fn check_states(&self, task: &str) -> CheckStates<'_> {
        let checks = self.tasks.get(task).into_iter().flat_map(|task_checks| &task_checks.checks);
        checks.map(|entry| (&*entry.spec, &entry.state)).collect()
    }

    /// Returns when the next check is due, or `None` if all checks are running.
    pub(super) fn next_at(&self) -> Option<BootTime> {
        let checks = self.tasks.values().flat_map(|task_checks| &task_checks.checks);
        let due = checks.filter(|entry| !entry.in_flight).map(|entry| entry.state.next_at);
        due.chain(self.unknown_builtins.values().copied()).min()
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
        if checked_attempt != Some(task.attempt) {
            self.build_checks(name, !self.is_reattaching);
        }
    }

    /// Creates the checks of a running task from the current spec. A check that the attempt already has keeps
    /// its state. `is_new` is true if the attempt has just started.
    fn build_checks(&mut self, name: &str, is_new: bool) {
        let Some(task) = self.record.tasks.get_mut(name) else { return };
        let old = self.health.as_mut().and_then(|health| health.tasks.remove(name));
        let old = old.filter(|old| old.target.id.attempt == task.attempt);
        let before =
            old.iter().flat_map(|old| &old.checks).map(|entry| (&*entry.spec, &entry.state)).collect();
        let id = attempt_id(self.record.id, name, task.attempt);
        let now = self.shared.now();

        let has_builtin = self.shared.tasks.driver.has_health(&id).unwrap_or_else(|| {
            let unknown = &mut self.health.get_or_insert_default().unknown_builtins;
            unknown.insert(name.to_owned(), now.boot.plus(BUILTIN_INTERVAL));
            false
        });

        let new_entry = |(number, check_spec): (usize, TaskCheck)| {
            let seed = restart::seed(self.record.id, name, number as u32);
            let jitter = (seed % 1024) as f64 / 1024.0;
            let state = carry_over(&before, &check_spec, now.boot)
                .unwrap_or_else(|| CheckState::new(&check_spec.check, is_new, jitter, now.boot));
            CheckEntry { spec: Arc::new(check_spec), state, in_flight: false }
        };
        let checks: Vec<CheckEntry> =
            task_checks(&self.spec.group, name, has_builtin).into_iter().enumerate().map(new_entry).collect();
        task.health = aggregate(checks.iter().map(|entry| &entry.state), task.health.as_ref(), now);
        if !checks.is_empty() {
            let target = Arc::new(self.check_target(name));
            let health = self.health.get_or_insert_default();
            health.tasks.insert(name.to_owned(), TaskChecks { target, checks });
        }
        self.note_traffic(name);
    }

    /// Returns the current attempt of a task, for checks and commands.
    pub(super) fn check_target(&self, name: &str) -> Target {
        let task = &self.record.tasks[name];
        let id = attempt_id(self.record.id, name, task.attempt);
        let dir = TaskDirs::new(&self.shared.tasks.store.alloc_dir(self.record.id), name).task;
        let environment = TaskEnvironment::new(&self.shared.tasks, &self.spec);
        Target::new(self.spec.job_key(), id, task.pid, dir).with_environment(environment)
    }

    /// Remembers if a running task may receive traffic, which makes the shutdown delay necessary.
    fn note_traffic(&mut self, name: &str) {
        let checks = self.health.as_ref().map(|health| health.check_states(name)).unwrap_or_default();
        self.may_have_served |= may_receive_traffic(&self.spec.group, name, &checks);
    }

    /// Brings the checks and template watchers of the running tasks in line with the current spec.
    pub(super) fn update_checks(&mut self) {
        let running = self.record.tasks.iter().filter(|(_, task)| task.phase == Phase::Running);
        for name in running.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.build_checks(&name, false);
            self.sync_template_watcher(&name);
        }
    }

    /// Adds the built-in checks of the containers that the driver has found since the agent's start.
    fn add_late_builtins(&mut self) {
        let Some(health) = self.health.as_deref_mut() else { return };
        let retry_at = self.shared.clock.boot().plus(BUILTIN_INTERVAL);
        let mut found = Vec::new();

        health.unknown_builtins.retain(|name, at| {
            let running = self.record.tasks.get(name).filter(|task| task.phase == Phase::Running);
            let Some(task) = running else { return false };

            let has_builtin =
                self.shared.tasks.driver.has_health(&attempt_id(self.record.id, name, task.attempt));
            if has_builtin == Some(true) {
                found.push(name.clone());
            }
            *at = retry_at;
            has_builtin.is_none()
        });

        for name in found {
            self.build_checks(&name, false);
        }
    }

    pub(super) fn run_due_checks(&mut self) {
        self.add_late_builtins();

        let Some(health) = self.health.as_deref_mut() else { return };
        let now = self.shared.clock.boot();
        for task_checks in health.tasks.values_mut() {
            let checks = task_checks.checks.iter_mut().enumerate();
            for (check, entry) in checks.filter(|(_, entry)| !entry.in_flight && entry.state.next_at <= now) {
                entry.in_flight = true;
                let id = &task_checks.target.id;
                let address =
                    entry.spec.port.as_ref().and_then(|port| address(&self.shared, &self.spec, id, port));
                let (runner, check_spec, target) =
                    (self.shared.check_runner.clone(), entry.spec.clone(), task_checks.target.clone());
                // The first failures of a starting task are normal, and reading its sockets takes time.
                let is_reported = !entry.state.reported_message(now).is_empty();
                let port = entry.spec.port.as_ref().filter(|_| is_reported);
                let port = port
                    .and_then(|name| Some(self.spec.group.listen_port(name, *self.spec.ports.get(name)?)));
                health.in_flight.push(Box::pin(async move {
                    let (at, mut outcome) = runner.run_once(&target, &check_spec.check, address).await;
                    if let (CheckOutcome::Failed(message), Some(port)) = (&mut outcome, port) {
                        explain_refusal(message, target.pid, port).await;
                    }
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
        // Ignore results for an attempt that has exited. After an in-place update, the check runs again.
        let Some(task_checks) = task_checks.filter(|it| Arc::ptr_eq(&it.target, &target)) else { return };
        let Some(entry) = task_checks.checks.get_mut(check) else { return };
        let Some(task) = self.record.tasks.get_mut(name) else { return };
        entry.in_flight = false;
        let TaskCheck { check, restart, .. } = &*entry.spec;
        let state = entry.state.clone();
        let (state, consequence) = match outcome {
            CheckOutcome::Passed => state.record(check, *restart, None, at),
            CheckOutcome::Failed(message) => state.record(check, *restart, Some(message), at),
            CheckOutcome::Unknown(reason) => {
                (state.miss(check, reason, self.shared.clock.boot()), CheckAction::None)
            }
            CheckOutcome::Starting(message) => (state.skip(check, message, at), CheckAction::None),
        };
        let status_changed = entry.state.status != state.status;
        entry.state = state;
        let message = entry.state.message.clone();
        let states = task_checks.checks.iter().map(|entry| &entry.state);
        let health = aggregate(states, task.health.as_ref(), self.shared.now());
        let is_same = std::mem::replace(&mut task.health, health.clone()) == health;
        self.note_traffic(name);
        if consequence == CheckAction::Restart {
            let event = TaskEvent::CheckFailed { attempt: target.id.attempt, message };
            return self.apply_events(vec![(name.clone(), event)]).await;
        }
        if is_same {
            // Only one of several checks changed, which only matters to registries.
            if status_changed {
                self.publish_services();
            }
            return;
        }
        if let Some(health) = &health {
            let (result, message) = (health.status.as_str(), &health.message);
            match health.status {
                CheckStatus::Failing | CheckStatus::Unknown if !message.is_empty() => {
                    tracing::warn!(attempt = %target.id, status = result, output = message, "task health changed")
                }
                _ => {
                    tracing::info!(attempt = %target.id, status = result, output = message, "task health changed")
                }
            }
        }
        self.apply_events(Vec::new()).await;
    }
}

/// Returns the address at which clients reach a port, which checks use too.
pub(super) fn address(shared: &Shared, spec: &Spec, id: &AttemptId, port: &str) -> Option<Address> {
    let number = *spec.ports.get(port)?;
    // Docker publishes no ports of a container that is on internal networks only.
    let networks =
        spec.group.tasks.get(&id.task)?.container().map(|it| &it.networks).filter(|it| !it.is_empty());
    let is_internal = |key| spec.group.networks.get(key).is_some_and(|network| network.internal);
    if (spec.group.is_route_only(port) || networks.is_some_and(|networks| networks.keys().all(is_internal)))
        && let Some(own) = shared.tasks.driver.containers().address(id)
    {
        return Some((own.to_string(), spec.group.listen_port(port, number)));
    }
    let bind_address = spec.group.ports.get(port)?.address;
    let host =
        bind_address.map_or_else(|| shared.tasks.settings.borrow().node.address.clone(), |ip| ip.to_string());
    let host = host.trim_matches(['[', ']']);

    // Many NATs do not lead from a node back to itself.
    let is_foreign = |error: std::io::Error| error.kind() == std::io::ErrorKind::AddrNotAvailable;
    let is_behind_nat = bind_address.is_none()
        && host
            .parse()
            .is_ok_and(|ip: std::net::Ipv4Addr| std::net::UdpSocket::bind((ip, 0)).is_err_and(is_foreign));
    Some((if is_behind_nat { "127.0.0.1" } else { host }.to_owned(), number))
}

/// Adds the ports on which the task does listen to the message of a check that could not connect.
async fn explain_refusal(message: &mut String, pid: u32, port: u16) {
    // docker-proxy accepts the connection to a published port, and then closes it.
    if !["refused", "HTTP request failed"].iter().any(|text| message.contains(text)) {
        return;
    }

    let listening =
        tokio::task::spawn_blocking(move || crate::node::sockets::of_task(pid)).await.unwrap_or_default();
    message.extend(explain_closed_port(port, &listening).map(|hint| format!("; {hint}")));
}
