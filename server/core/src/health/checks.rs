//! Finds the health checks and the requests that keep an allocation from being healthy.

use std::cmp::Reverse;

use proto::model::{AlertKind, CheckResult, TaskStatus};
use proto::view::Health;

use super::{JobProblem, task_label};
use crate::state::{Alloc, JobRecord, State};

/// Returns the task whose check output explains why the allocation is not healthy. A failing check takes
/// precedence over one that has not passed yet.
#[must_use]
pub fn failing_check(alloc: &Alloc) -> Option<(&TaskStatus, &CheckResult)> {
    let checks = alloc.tasks.iter().filter_map(|task| Some((task, task.health.as_ref()?)));
    let with_output = checks.filter(|(_, check)| !check.is_passing() && !check.message.is_empty());
    with_output.max_by_key(|(_, check)| (check.is_failing(), Reverse(check.since)))
}

/// Returns a cause for each allocation whose health is unknown, because a check is overdue.
pub(super) fn overdue(state: &State, record: &JobRecord) -> Vec<JobProblem> {
    let unknown =
        state.live_allocs(record).filter(|it| it.is_active() && it.is_occupant() && it.has_unknown_health());
    let describe = |alloc: &Alloc| {
        let (task, check) = failing_check(alloc)?;
        let (name, node, label) = (alloc.name(), state.node_name(alloc.node), task_label(alloc, task));
        let text = format!("{name} on {node}{label} has an overdue health check: {}", check.message);
        let cause = JobProblem::new(Health::Unknown, Some(check.since), text);
        Some(cause.of(alloc, Some(&task.name), "overdue health check"))
    };
    unknown.filter_map(describe).collect()
}

/// Returns the cause for an allocation that passes its checks, but does not serve the clients of its routes.
pub(super) fn failing_requests(state: &State, record: &JobRecord, alloc: &Alloc) -> Option<JobProblem> {
    let observation = alloc.observation.as_ref().filter(|_| alloc.is_passing())?;
    let text = format!("{} on {} {}", alloc.name(), state.node_name(alloc.node), alloc.request_problem()?);
    let health = if alloc.fails_requests() { Health::Failing } else { Health::Unknown };

    // The ingress sends the requests to the other copies.
    let is_covered =
        state.active_allocs(record, &alloc.group).any(|it| it.healthy && it.observation.is_none());
    let kind = if is_covered { AlertKind::CheckFailing } else { AlertKind::RouteFailing };
    Some(JobProblem {
        kind,
        ..JobProblem::new(health, Some(observation.since), text).of(alloc, None, "requests")
    })
}
