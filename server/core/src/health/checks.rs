//! Finds the reasons why a running allocation is not healthy.

use std::cmp::Reverse;
use std::time::Duration;

use proto::model::{AlertKind, CheckResult, TaskStatus};
use proto::time::Timestamp;
use proto::view::Health;

use super::{JobProblem, KILLED_WORKERS, NETWORK, task_label};
use crate::state::{Alloc, JobRecord, RoleFault, State};

/// A service with repeated OOM kills is healthy again after this time without one.
const OOM_RECOVERY_TIME: Duration = Duration::from_secs(120);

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

/// Returns the cause for an allocation that does not serve the clients of its routes.
pub(super) fn failing_requests(state: &State, record: &JobRecord, alloc: &Alloc) -> Option<JobProblem> {
    let observation = alloc.observation.as_ref()?;
    let text = format!("{} on {} {}", alloc.name(), state.node_name(alloc.node), alloc.request_problem()?);
    let health = if alloc.fails_requests() { Health::Failing } else { Health::Unknown };

    // The ingress sends the requests to the other slots. A replacement in this slot must not notify as a new cause.
    let is_covered = state
        .active_allocs(record, &alloc.group)
        .any(|it| it.healthy && it.observation.is_none() && it.index != alloc.index);
    let kind = if is_covered { AlertKind::CheckFailing } else { AlertKind::RouteFailing };

    // The job stays failing during the probation of a replacement, although its clients may be served again.
    let next = state
        .active_allocs(record, &alloc.group)
        .find(|new| new.healthy && new.observation.is_none() && new.previous == Some(alloc.id))
        .map(|new| {
            format!(
                "; a replacement on {} gets the requests, and takes over if it keeps working",
                state.node_name(new.node)
            )
        })
        .unwrap_or_default();

    Some(JobProblem {
        kind,
        next,
        ..JobProblem::new(health, Some(observation.since), text).of(alloc, None, "requests")
    })
}

/// Returns a cause for each allocation whose clients may not reach its node.
pub(super) fn link_faults(state: &State, record: &JobRecord) -> Vec<JobProblem> {
    let describe = |alloc: &Alloc| {
        let (fault, node) = (state.link_fault_of(record, alloc)?, state.nodes.get(&alloc.node)?);
        let text = format!("{} may be unreachable: {}", alloc.name(), fault.describe(&node.identity.name));
        let since = node.condition(fault.name()).map(|condition| condition.since);
        Some(JobProblem::new(Health::Unknown, since, text).of(alloc, None, NETWORK))
    };

    let allocs = state.nodes.with_link_fault().flat_map(|node| state.allocs_on(node));
    allocs.filter(|alloc| alloc.job == record.key && alloc.is_active()).filter_map(describe).collect()
}

/// Returns a cause for each allocation that is known only from a backup. Its host may no longer exist.
pub(super) fn unreported(state: &State, record: &JobRecord) -> Vec<JobProblem> {
    let Some(restored) = state.epochs.restored else { return Vec::new() };
    let describe = |alloc: &Alloc| {
        let node = state.nodes.get(&alloc.node).filter(|node| node.is_up() && state.awaits_report(node))?;
        let text = format!(
            "{} may not be running: node {} has not reported since the restore",
            alloc.name(),
            node.identity.name
        );
        Some(JobProblem::new(Health::Unknown, Some(restored.at), text).of(alloc, None, "restore"))
    };
    state.live_allocs(record).filter(|alloc| alloc.is_active()).filter_map(describe).collect()
}

/// Returns a cause for each service whose workers the kernel keeps killing, while its main process runs.
pub(super) fn killed_workers(state: &State, record: &JobRecord, now: Timestamp) -> Vec<JobProblem> {
    let repeated = record.oom_series.iter().filter(|series| {
        !series.has_only_exits
            && series.last_at > series.since
            && now.since(series.last_at) < OOM_RECOVERY_TIME
    });

    let mut causes = Vec::new();
    for series in repeated {
        let is_service = record.spec(&series.group).is_some_and(|spec| !spec.kind.is_batch());
        if let Some(alloc) = state.allocs.get(series.alloc).filter(|alloc| is_service && alloc.is_active()) {
            let cause = JobProblem::new(
                Health::Failing,
                Some(series.last_at),
                series.describe(&state.node_name(series.node)),
            );
            causes.push(cause.of(alloc, Some(&series.task), KILLED_WORKERS));
        }
    }
    causes
}

/// Returns a cause for each group whose name leads to no confirmed primary. It is pending while an election may take.
pub(super) fn role_faults(state: &State, record: &JobRecord, now: Timestamp) -> Vec<JobProblem> {
    let describe = |group: &String| {
        let problem = state.role_problem(record, group)?;
        let health = if now < problem.tolerated_until { Health::Pending } else { Health::Failing };
        let kind = match problem.fault {
            RoleFault::NoPrimary => AlertKind::NoPrimary,
            RoleFault::MultiplePrimaries => AlertKind::MultiplePrimaries,
        };

        let cause = JobProblem::new(health, Some(problem.since), problem.message);
        Some(JobProblem { kind, id: group.clone(), group: group.clone(), ..cause })
    };
    record.groups.keys().filter_map(describe).collect()
}
