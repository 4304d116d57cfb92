//! Runs the `primary` check of an allocation, and the `before_stop` command with which a task hands over.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client_core::names::local::Claim;
use client_core::role::checked_task;
use futures::future::BoxFuture;
use proto::model::{CheckResult, ReplicationRole, RoleCheck};
use proto::time::BootTime;
use tokio::sync::oneshot;

use super::alloc::Alloc;
use super::health::address;
use super::problems::name_of;
use crate::node::problems::Problem;
use crate::runner::checks::{CheckOutcome, Target};

/// The time that the result of a check may take to reach the network process.
const CLAIM_MARGIN: Duration = Duration::from_millis(500);

/// The `primary` check of one attempt.
pub(super) struct RoleWatch {
    target: Arc<Target>,
    /// Waits until the next check is due, and runs it. The mutex only makes the actor `Sync`.
    next: parking_lot::Mutex<BoxFuture<'static, (BootTime, CheckOutcome)>>,
    confirmed_until: BootTime,
}

/// A check that a new version would apply, and the receiver of its outcome.
#[derive(Debug)]
pub struct RoleTrial {
    pub(super) check: Box<RoleCheck>,
    pub(super) reply: oneshot::Sender<CheckOutcome>,
}

/// Waits for the start time and the outcome of the next check. Never completes without a check. Cancel safe.
pub(super) async fn next(watch: &mut Option<RoleWatch>) -> (BootTime, CheckOutcome) {
    match watch {
        Some(watch) => watch.next.get_mut().await,
        None => std::future::pending().await,
    }
}

impl Alloc {
    /// Starts the check when its task has a new process, and stops it when that process has exited.
    pub(super) fn sync_role_check(&mut self) {
        let attempt = checked_task(&self.spec.group, &self.record.tasks).map(|task| task.attempt);
        let wanted = self.spec.group.primary.as_ref().map(|check| &check.task).zip(attempt);
        let watched = self.role_watch.as_ref().map(|watch| (&watch.target.id.task, watch.target.id.attempt));
        if wanted == watched {
            return;
        }

        self.role_watch = None;
        if let Some(check) = &self.spec.group.primary
            && attempt.is_some()
        {
            let now = self.shared.clock.boot();
            self.schedule_role_check(Arc::new(self.check_target(&check.task)), now, now);
        }
    }

    fn schedule_role_check(&mut self, target: Arc<Target>, at: BootTime, confirmed_until: BootTime) {
        let Some(check) = self.spec.group.primary.clone() else { return };
        let shared = self.shared.clone();
        let spec = self.spec.clone();
        let probed = target.clone();

        let next: BoxFuture<'static, _> = Box::pin(async move {
            shared.clock.sleep_until(at).await;
            let address = check.port.as_ref().and_then(|port| address(&shared, &spec, &probed.id, port));
            shared.check_runner.run_once(&probed, &check.to_check(), address).await
        });
        self.role_watch = Some(RoleWatch { target, next: next.into(), confirmed_until });
    }

    pub(super) fn try_role_check(&self, RoleTrial { check, reply }: RoleTrial) {
        let obstacle = match &check.port {
            _ if self.record.tasks.get(&check.task).is_none_or(|task| task.pid == 0) => {
                Some(format!("task `{}` does not run", check.task))
            }
            Some(port) if !self.spec.ports.contains_key(port) => Some(format!("it has no port `{port}`")),
            _ => None,
        };
        if let Some(obstacle) = obstacle {
            // The server may have stopped waiting.
            reply.send(CheckOutcome::Failed(obstacle)).ok();
            return;
        }

        let target = self.check_target(&check.task);
        let address =
            check.port.as_ref().and_then(|port| address(&self.shared, &self.spec, &target.id, port));
        let runner = self.shared.check_runner.clone();
        tokio::spawn(async move {
            let (_, outcome) = runner.run_once(&target, &check.to_check(), address).await;
            reply.send(outcome).ok();
        });
    }

    pub(super) async fn handle_role_result(&mut self, started_at: BootTime, outcome: CheckOutcome) {
        let Some(RoleWatch { target, .. }) = self.role_watch.take() else { return };
        let Some(check) = &self.spec.group.primary else { return };
        let Some(task) = self.record.tasks.get_mut(&check.task) else { return };

        let before = task.replication_role;
        let (role, output) = match outcome {
            CheckOutcome::Passed => (ReplicationRole::Primary, None),
            CheckOutcome::Failed(output) if !CheckResult::is_timeout(&output) => {
                (ReplicationRole::Replica, Some(output))
            }
            CheckOutcome::Failed(output) | CheckOutcome::Unknown(output) => {
                (before.without_confirmation(), Some(output))
            }
            CheckOutcome::Starting(output) => (before.without_confirmation(), output),
        };
        task.replication_role = role;

        let next_at = started_at.plus(check.interval).max(self.shared.clock.boot());
        let confirmed_until = next_at.plus(check.timeout).plus(CLAIM_MARGIN);
        self.schedule_role_check(target, next_at, confirmed_until);
        if role == before {
            return;
        }

        tracing::info!(%role, output, "replication role changed");
        // Routing must not wait for the disk.
        self.publish_description();
        self.report();
        if role.claims_primary() != before.claims_primary() {
            self.save().await;
        }
    }

    /// A claim from the record of an earlier agent process is unconfirmed until the next check.
    pub(super) fn claim(&self) -> Option<Claim> {
        let task = checked_task(&self.spec.group, &self.record.tasks)?;
        let confirmed_until = self.role_watch.as_ref().map_or(BootTime(0), |watch| watch.confirmed_until);
        task.replication_role.claims_primary().then_some(Claim { pid: task.pid, confirmed_until })
    }

    /// Returns a future that runs the task's `before_stop` command, if it has one. A failure does not prevent the stop.
    pub(super) fn before_stop(&self, name: &str) -> Option<BoxFuture<'static, ()>> {
        let task = self.spec.group.tasks.get(name)?;
        if task.before_stop.is_empty() || self.is_superseded || self.record.tasks.get(name)?.pid == 0 {
            return None;
        }

        let command = task.before_stop.clone();
        let limit = task.stop_timeout;
        let target = self.check_target(name);
        let runner = self.shared.check_runner.clone();
        let conditions = self.shared.tasks.conditions.of(self.record.id);
        let condition = name_of("before_stop", &self.spec, name);

        Some(Box::pin(async move {
            // The runner's own limit does not include the wait for Docker.
            let error = match tokio::time::timeout(limit, runner.run(&target, command, limit)).await {
                Ok(Ok(Ok(()))) => return,
                Ok(Ok(Err(error))) => error,
                Ok(Err(unavailable)) => unavailable.message,
                Err(_) => "it did not finish within `stop_timeout`".to_owned(),
            };

            // A command that shuts its task down is killed together with it.
            let has_exited =
                matches!(Path::new(&format!("/proc/{}/cwd", target.pid)).try_exists(), Ok(false));
            if !has_exited {
                let message = format!("the command failed, and the task was stopped anyway: {error}");
                conditions.raise(&condition, Problem::one_time(message));
            }
        }))
    }
}
