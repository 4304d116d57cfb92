//! Includes the registration of a task's services in the health that the agent reports for the task.
//!
//! Clients cannot reach a service that is not registered, so its task must not count as healthy, and a
//! deployment must not stop the old allocation for it. Only the reported result changes. Check restarts,
//! dependencies between tasks and the registration itself use the results of the checks alone.

use proto::model::{CheckResult, CheckStatus, TaskPhase, TaskStatus};
use proto::time::Timestamp;

/// The registration of a service. An earlier variant is worse, so the minimum describes several services.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Registration {
    /// The service cannot be registered, for this reason.
    Refused(String),
    /// The service has not been registered, because the registry is unavailable for this reason.
    Delayed(String),
    /// The registry does not show the service as passing yet.
    Pending,
    /// The registry has shown the service as passing. A later outage of the registry does not change this.
    Done,
}

/// Returns the health to report for a running task whose own checks have the result `task.health`.
///
/// `before` is the last reported status of the task, or `None` if this agent process has reported none. After an
/// agent restart or an in-place update, an unconfirmed registration leaves the servers' last result in effect.
#[must_use]
pub fn reported_health(
    task: &TaskStatus,
    registration: Registration,
    before: Option<&TaskStatus>,
    now: Timestamp,
) -> Option<CheckResult> {
    let is_same_run =
        |before: &&TaskStatus| before.phase == TaskPhase::Running && before.attempt == task.attempt;
    let same_run = before.filter(is_same_run);
    let previous = same_run.and_then(|before| before.health.as_ref());
    let is_new = before.is_some() && same_run.is_none();
    let was_down = previous.is_some_and(|previous| previous.status <= CheckStatus::Starting);
    let (status, message) = match registration {
        Registration::Done => return task.health.clone(),
        Registration::Refused(reason) => (CheckStatus::Failing, reason),
        _ if !is_new && !was_down => (CheckStatus::Unknown, String::new()),
        Registration::Delayed(reason) => (CheckStatus::Starting, reason),
        Registration::Pending => (CheckStatus::Starting, String::new()),
    };
    if task.health.as_ref().is_some_and(|own| own.status <= status) {
        return task.health.clone();
    }
    let since = previous.filter(|previous| previous.status == status).map_or(now, |previous| previous.since);
    Some(CheckResult { status, since, message })
}

#[cfg(test)]
mod tests {
    use CheckStatus::{Failing, Passing, Starting, Unknown};
    use proto::model::Restart;
    use proto::time::BootTime;

    use super::*;
    use crate::task_machine::{self, Now, Phase, TaskState};

    fn task(phase: Phase, status: Option<CheckStatus>) -> TaskStatus {
        let health = status.map(|status| CheckResult { status, since: Timestamp(1), message: "own".into() });
        let state = TaskState { phase, health, ..TaskState::default() };
        let policy: Restart = proto::model::Group::new(proto::model::JobType::Service, []).restart;
        task_machine::status("web", &state, &policy, Now { boot: BootTime(1), wall: Timestamp(1) })
    }

    fn report(
        own: Option<CheckStatus>,
        registration: Registration,
        before: Option<&TaskStatus>,
    ) -> Option<(CheckStatus, String)> {
        let health = reported_health(&task(Phase::Running, own), registration, before, Timestamp(9));
        health.map(|health| (health.status, health.message))
    }

    #[test]
    fn new_task_is_not_healthy_until_it_is_registered() {
        let starting = task(Phase::Starting, None);
        let delayed = || Registration::Delayed("no Consul".into());
        for own in [None, Some(Passing)] {
            assert_eq!(report(own, Registration::Pending, Some(&starting)), Some((Starting, String::new())));
            let waiting = task(Phase::Running, Some(Starting));
            assert_eq!(report(own, delayed(), Some(&waiting)), Some((Starting, "no Consul".into())));
            assert_eq!(report(own, Registration::Done, Some(&waiting)).map(|(status, _)| status), own);
        }
        assert_eq!(report(Some(Failing), delayed(), Some(&starting)), Some((Failing, "own".into())));
    }

    #[test]
    fn refused_service_fails_a_healthy_task() {
        let (healthy, refused) =
            (task(Phase::Running, Some(Passing)), Registration::Refused("denied".into()));
        assert_eq!(report(Some(Passing), refused, Some(&healthy)), Some((Failing, "denied".into())));
    }

    #[test]
    fn agent_restart_during_a_registry_outage_keeps_the_last_result() {
        let unknown = task(Phase::Running, Some(Unknown));
        for before in [None, Some(&unknown), Some(&task(Phase::Running, None))] {
            let reported = report(Some(Passing), Registration::Delayed("no Consul".into()), before);
            assert_eq!(reported, Some((Unknown, String::new())));
        }
    }
}
