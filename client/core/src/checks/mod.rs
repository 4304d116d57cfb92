//! Health check state machine: interprets results and schedules the next check.
//!
//! A check that has never passed runs early and then backs off to its `interval`, so a fast task becomes
//! healthy quickly and a slow one costs little. A failure counts at most once per `interval`, so the early
//! checks do not make `failures` trigger sooner.

use core::net::SocketAddr;
use std::collections::BTreeSet;
use std::time::Duration;

use proto::model::{Check, CheckRestart, CheckResult, CheckStatus, Group, Initial, Lifecycle, Probe};
use proto::time::BootTime;

use crate::task_machine::Now;

/// How often Docker is asked for the result of a container's own health check.
const DOCKER_HEALTH_INTERVAL: Duration = Duration::from_secs(5);

/// Docker has already applied the check's `retries` and `start_period` when it reports a container as unhealthy.
const RESTART_WHEN_UNHEALTHY: CheckRestart = CheckRestart { limit: 1, grace: Duration::ZERO };

/// Time between reads of Docker's health status while a container starts. Dependent groups wait for that status,
/// and reading it puts no load on the container.
const DOCKER_STARTING_INTERVAL: Duration = Duration::from_millis(200);

/// Delay before the first health check of a task. It is short so that a fast task becomes healthy quickly.
const FIRST_CHECK_DELAY: Duration = Duration::from_millis(50);

/// Check failures of a starting task are reported only after this time, because early failures are normal.
const CHECK_REPORT_AFTER: Duration = Duration::from_secs(5);

/// A check is overdue if it has no result this long after it was due, because it cannot run.
pub const OVERDUE_AFTER: Duration = Duration::from_secs(10);

/// The longest delay before a check that had no result runs again.
const MISSED_RETRY: Duration = Duration::from_secs(2);

const LISTENS_ON: &str = "the task listens on";

/// Explains a failed connection to `port` by the task's listening sockets. Returns `None` if they are not the cause.
#[must_use]
pub fn explain_closed_port(port: u16, listening: &[SocketAddr]) -> Option<String> {
    let (same, others): (Vec<&SocketAddr>, Vec<_>) =
        listening.iter().partition(|address| address.port() == port);
    if let Some(first) = same.first() {
        let is_local = same.iter().all(|address| address.ip().to_canonical().is_loopback());
        return is_local
            .then(|| format!("checked port {port}; {LISTENS_ON} {first} only, and must listen on 0.0.0.0"));
    }

    let ports: BTreeSet<u16> = others.into_iter().map(SocketAddr::port).collect();
    let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
    (!ports.is_empty()).then(|| format!("checked port {port}; {LISTENS_ON} {}", ports.join(", ")))
}

/// A health check of a task, together with the settings of its service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskCheck {
    pub check: Check,
    /// The index of the check's service in the group. `None` if the check applies to the whole task.
    pub service: Option<usize>,
    /// The name of the port to probe, if any.
    pub port: Option<String>,
    /// The policy for restarting the task when this check fails.
    pub restart: Option<CheckRestart>,
}

/// Returns the health checks of a task. `has_docker_check` means that the container defines a Docker health
/// check, which is included even if no service refers to it. A routed port without a service gets a TCP check.
#[must_use]
pub fn task_checks(group: &Group, task: &str, has_docker_check: bool) -> Vec<TaskCheck> {
    let mut all = Vec::new();
    for (index, service) in group.services.iter().enumerate().filter(|(_, service)| service.task == task) {
        let route = group.routes.iter().find(|it| {
            it.tcp.is_none() && service.port.is_some() && group.route_port(it) == service.port.as_deref()
        });
        for mut check in service.checks.iter().cloned() {
            if let (Probe::Http(probe), Some(route)) = (&mut check.probe, route) {
                for (name, value) in route.check_headers() {
                    probe.headers.entry(name.to_owned()).or_insert(value);
                }
            }
            let port = service.port.clone();
            all.push(TaskCheck { check, service: Some(index), port, restart: service.check_restart });
        }
    }
    for port in group.routed_ports().into_iter().filter(|port| group.listener(port) == Some(task)) {
        if !group.services.iter().any(|service| service.port.as_deref() == Some(port)) {
            let (check, port) = (Check::new(Probe::Tcp), Some(port.to_owned()));
            all.push(TaskCheck { check, service: None, port, restart: None });
        }
    }
    if has_docker_check && !all.iter().any(|item| item.check.probe == Probe::Docker) {
        let check = Check { interval: DOCKER_HEALTH_INTERVAL, ..Check::new(Probe::Docker) };
        all.push(TaskCheck { check, service: None, port: None, restart: None });
    }

    let container = group.tasks.get(task).and_then(|task| task.container());
    if has_docker_check && container.is_some_and(|container| container.recreate) {
        for item in all.iter_mut().filter(|item| item.check.probe == Probe::Docker) {
            item.restart.get_or_insert(RESTART_WHEN_UNHEALTHY);
        }
    }
    all
}

/// The checks of a task, each with its current state.
pub type CheckStates<'a> = Vec<(&'a TaskCheck, &'a CheckState)>;

/// Returns the state with which `check` continues after an in-place update, or `None` if it probes something
/// new. Changed timings and thresholds keep the state, and apply from the next result.
#[must_use]
pub fn carry_over(before: &CheckStates<'_>, check: &TaskCheck, now: BootTime) -> Option<CheckState> {
    let same_probe =
        before.iter().filter(|(old, _)| old.check.probe == check.check.probe && old.port == check.port);
    let (_, state) =
        same_probe.max_by_key(|(old, _)| (old.check == check.check, old.service == check.service))?;
    let interval = check.check.interval;
    let latest = now.plus(interval);
    Some(CheckState {
        next_at: state.next_at.min(latest),
        counts_from: state.counts_from.min(latest),
        offset: state.offset.min(interval / 2),
        ..(*state).clone()
    })
}

/// Returns whether clients may be using a running task: one of its services has no check that keeps traffic
/// away. In a group without services, clients find the main tasks by other means.
#[must_use]
pub fn may_receive_traffic(group: &Group, task: &str, checks: &CheckStates<'_>) -> bool {
    let passes = |service: Option<usize>| {
        let mut own = checks.iter().filter(|(check, _)| check.service.is_none() || check.service == service);
        own.all(|(_, state)| matches!(state.status, CheckStatus::Passing | CheckStatus::Unknown))
    };
    if group.services.is_empty() {
        return group.tasks.get(task).is_some_and(|task| task.lifecycle == Lifecycle::Main) && passes(None);
    }
    group.services.iter().enumerate().any(|(index, service)| service.task == task && passes(Some(index)))
}

/// The state of one health check during one attempt of its task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckState {
    /// The status of the last result, which registries keep while the check is overdue.
    pub status: CheckStatus,
    /// The output of the last failure. Cleared by a success.
    pub message: String,
    pub next_at: BootTime,
    /// When the first of the latest runs without a result was due.
    missed_since: Option<BootTime>,
    /// The reason why the check is overdue, if it is.
    overdue: Option<String>,
    /// When checking began.
    since: BootTime,
    /// Shortens the first regular interval, so that checks that started together do not stay synchronized.
    offset: Duration,
    /// The current delay between early checks.
    backoff: Duration,
    /// Failures before this time are not counted.
    counts_from: BootTime,
    consecutive_successes: u32,
    consecutive_failures: u32,
    /// Consecutive failures that count toward a restart.
    restart_failures: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckAction {
    None,
    Restart,
}

impl CheckState {
    /// Creates the initial state. `is_new` is true if the attempt just started, and false if the agent
    /// recovered a running task whose health is unknown. `jitter` (0 to 1) spreads out checks that start at
    /// the same time.
    #[must_use]
    pub fn new(check: &Check, is_new: bool, jitter: f64, now: BootTime) -> Self {
        let status = match (is_new, check.initial) {
            (false, _) => CheckStatus::Unknown,
            (true, Initial::Critical) => CheckStatus::Starting,
            (true, Initial::Passing) => CheckStatus::Passing,
        };
        let jitter = jitter.clamp(0.0, 1.0);
        let first = if is_new { FIRST_CHECK_DELAY } else { check.interval.min(FIRST_CHECK_DELAY * 10) };
        Self {
            status,
            message: String::new(),
            next_at: now.plus(first / 2 + first.mul_f64(jitter / 2.0)),
            offset: check.interval.mul_f64(jitter / 2.0),
            missed_since: None,
            overdue: None,
            since: now,
            backoff: FIRST_CHECK_DELAY,
            counts_from: now.plus(check.interval),
            consecutive_successes: 0,
            consecutive_failures: 0,
            restart_failures: 0,
        }
    }

    /// Records the result of a check that ran at `checked_at`. `failure` is the failure output, or `None` on
    /// success.
    #[must_use]
    pub fn record(
        mut self,
        check: &Check,
        restart: Option<CheckRestart>,
        failure: Option<String>,
        checked_at: BootTime,
    ) -> (Self, CheckAction) {
        self.missed_since = None;
        self.overdue = None;
        let Some(message) = failure else {
            self.consecutive_successes = self.consecutive_successes.saturating_add(1);
            (self.consecutive_failures, self.restart_failures) = (0, 0);
            let lead = std::mem::take(&mut self.offset);
            (self.counts_from, self.next_at) = (checked_at, checked_at.plus(check.interval - lead));
            self.message.clear();
            if self.consecutive_successes >= check.success {
                self.status = CheckStatus::Passing;
            }
            return (self, CheckAction::None);
        };
        self.consecutive_successes = 0;
        self.message = message;
        let counts = checked_at >= self.counts_from;
        if counts {
            self.counts_from = checked_at.plus(check.interval);
            self.consecutive_failures = self.consecutive_failures.saturating_add(1);
            let past_grace = restart.is_some_and(|restart| checked_at.since(self.since) >= restart.grace);
            self.restart_failures = self.restart_failures.saturating_add(u32::from(past_grace));
        }
        if self.consecutive_failures >= check.failures {
            self.status = CheckStatus::Failing;
        }
        self.next_at = self.next_after_failure(check, checked_at);
        let is_due = restart.is_some_and(|restart| self.restart_failures >= restart.limit);
        (self, if is_due { CheckAction::Restart } else { CheckAction::None })
    }

    /// Records a run that had no result. It counts neither as a failure nor toward a restart.
    #[must_use]
    pub fn miss(mut self, check: &Check, reason: String, now: BootTime) -> Self {
        let since = *self.missed_since.get_or_insert(self.next_at);
        self.overdue = (now.since(since) >= OVERDUE_AFTER).then_some(reason);
        self.next_at = self.next_after_failure(check, now).min(now.plus(MISSED_RETRY));
        self
    }

    /// Returns whether the check is failing, but its last run has either timed out or already passed.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.status == CheckStatus::Failing
            && (CheckResult::is_timeout(&self.message) || self.consecutive_successes > 0)
    }

    /// Returns the status to report. An overdue check never passes, and a failure stays until a result ends it.
    fn reported_status(&self) -> CheckStatus {
        if self.overdue.is_some() { self.status.min(CheckStatus::Unknown) } else { self.status }
    }

    /// Schedules the next check during a start period. `early` is the output of a failure that does not count yet.
    #[must_use]
    pub fn skip(mut self, check: &Check, early: Option<String>, checked_at: BootTime) -> Self {
        self.missed_since = None;
        self.overdue = None;
        self.message = early.unwrap_or(self.message);
        self.next_at = self.next_after_failure(check, checked_at);
        self
    }

    fn next_after_failure(&mut self, check: &Check, checked_at: BootTime) -> BootTime {
        if !matches!(self.status, CheckStatus::Starting | CheckStatus::Unknown) {
            return checked_at.plus(check.interval);
        }
        let limit = if check.probe == Probe::Docker { DOCKER_STARTING_INTERVAL } else { check.interval };
        self.backoff = (self.backoff * 2).min(check.interval).min(limit);
        checked_at.plus(self.backoff)
    }

    /// Returns the failure message to report. It is empty while the check passes and during the first seconds
    /// of an attempt, when failures are expected.
    #[must_use]
    pub fn reported_message(&self, now: BootTime) -> &str {
        if let Some(reason) = &self.overdue {
            return reason;
        }
        let is_early = self.status == CheckStatus::Starting && now.since(self.since) < CHECK_REPORT_AFTER;
        if self.status == CheckStatus::Passing || is_early { "" } else { &self.message }
    }
}

/// Combines the checks of a task into one result, using the worst status. Returns `None` if there are no
/// checks.
///
/// `before` is the previous result. Its message is kept while the status stays the same, so a check with
/// varying output is reported only once.
#[must_use]
pub fn aggregate<'s>(
    states: impl Iterator<Item = &'s CheckState>,
    before: Option<&CheckResult>,
    now: Now,
) -> Option<CheckResult> {
    let worst = states.min_by_key(|state| (state.reported_status(), state.overdue.is_none()))?;
    let (status, message) = (worst.reported_status(), worst.reported_message(now.boot));
    // On the servers, `Unknown` with a message means an overdue check.
    let message = if status == CheckStatus::Unknown && worst.overdue.is_none() { "" } else { message };
    let adds_hint =
        |before: &CheckResult| message.contains(LISTENS_ON) && !before.message.contains(LISTENS_ON);
    match before.filter(|before| before.status == status) {
        Some(before) if !before.message.is_empty() && !adds_hint(before) => Some(before.clone()),
        Some(before) => Some(CheckResult { message: message.to_owned(), ..before.clone() }),
        None => Some(CheckResult { status, since: now.wall, message: message.to_owned() }),
    }
}

#[cfg(test)]
mod tests;
