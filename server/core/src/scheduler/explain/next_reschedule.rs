//! Predicts whether the next decision can reschedule a failed group. `run`, `status` and `why` all use this
//! prediction.

use crate::scheduler::capacity::ProposedCapacity;
use crate::scheduler::dependencies;
use crate::scheduler::filter::Request;
use crate::scheduler::filter::cache::FeasibilityCache;
use crate::state::{JobRecord, State};

/// The predicted result of rescheduling a failed slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextReschedule {
    /// A node can take the replacement.
    Feasible,
    /// No node fits now, for the given reason. The slot is retried when capacity becomes available.
    Blocked(String),
    /// The allocation failed to start on every node. The nodes are excluded until the specification changes
    /// or a user restarts the job.
    AllNodesExcluded,
}

/// Predicts whether one more allocation of a group can be placed.
///
/// Scans the nodes until one fits, unless all nodes are excluded or the scheduler has already recorded a
/// wait.
#[must_use]
pub fn next_reschedule(state: &State, record: &JobRecord, group: &str) -> NextReschedule {
    let memory = record.group(group);
    let is_excluded = |id| memory.is_some_and(|memory| memory.avoid.contains(id));
    if !state.nodes.is_empty() && state.nodes.iter().all(|(id, _)| is_excluded(id)) {
        return NextReschedule::AllNodesExcluded;
    }
    // A failed slot ignores dependencies, so a wait for a dependency does not apply to it.
    let wait = memory.and_then(|memory| memory.wait.as_ref());
    if let Some(wait) = wait.filter(|_| !dependencies::has_unmet_dependency(state, record, group)) {
        return NextReschedule::Blocked(wait.message.clone());
    }
    // The current version no longer has this group, so nothing needs to be placed.
    let Some(request) = Request::new(state, record, group, &mut FeasibilityCache::default()) else {
        return NextReschedule::Feasible;
    };
    let capacity = ProposedCapacity::new(state);
    match capacity.table.fitting(request.need).any(|(row_index, _)| request.fits(state, row_index, &capacity))
    {
        true => NextReschedule::Feasible,
        false => NextReschedule::Blocked(super::explain_unplaced(state, &request, &capacity)),
    }
}

#[cfg(test)]
mod tests {
    use proto::ids::{JobKey, JobVersion};
    use proto::model::{AllocState, AllocStatus, ExitReason, TaskExit, TaskPhase, TaskStatus};
    use proto::time::Timestamp;

    use super::*;
    use crate::state::Kind;
    use crate::testing::{World, job};

    fn predict_web(world: &World) -> NextReschedule {
        next_reschedule(
            &world.state,
            world.state.jobs.get(&JobKey::new("default", "web")).expect("the job"),
            "web",
        )
    }

    /// Reports that the only allocation failed to start because its program is missing.
    fn cannot_start(world: &mut World) {
        let id = world.live("web")[0];
        let node = world.alloc(id).node;
        let reason = ExitReason::StartFailed {
            step: "exec".into(),
            errno: 2,
            message: "no such file".into(),
            job_fault: true,
        };
        let last_exit =
            Some(TaskExit { reason, at: Timestamp(1), ran: Default::default(), tail: String::new() });
        let task = TaskStatus {
            name: "web".into(),
            phase: TaskPhase::Ended,
            attempt: 1,
            restart_attempt: 1,
            max_attempts: Some(4),
            pid: 0,
            started_at: None,
            last_exit,
            health: None,
            templates_changed: false,
        };
        let status = AllocStatus { id, seq: 9, state: AllocState::Failed, tasks: vec![task] };
        world.report_on(node, status);
    }

    #[test]
    fn start_failure_on_only_node_excludes_all_nodes() {
        let mut world = World::new(1);
        world.put(job("web", 1));
        world.settle();
        cannot_start(&mut world);
        assert_eq!(predict_web(&world), NextReschedule::AllNodesExcluded);
        world.advance(60_000);
        world.settle();
        assert_eq!(world.live("web"), [], "the prediction was correct");
        assert_eq!(predict_web(&world), NextReschedule::AllNodesExcluded);
        world.apply(Kind::RestartJob { key: JobKey::new("default", "web"), at_once: false });
        assert_eq!(predict_web(&world), NextReschedule::Feasible, "a restart tries every node again");
        world.settle();
        assert_eq!(world.live("web").len(), 1);
        assert_eq!(world.alloc(world.live("web")[0]).version, JobVersion(2));
    }

    #[test]
    fn prediction_depends_on_the_remaining_nodes() {
        let mut world = World::new(2);
        world.put(job("web", 1));
        world.settle();
        let first = world.alloc(world.live("web")[0]).node;
        cannot_start(&mut world);
        assert_eq!(predict_web(&world), NextReschedule::Feasible);
        let other = world.state.nodes.iter().map(|(id, _)| *id).find(|id| *id != first).expect("two");
        world.lose(other);
        let NextReschedule::Blocked(reason) = predict_web(&world) else {
            panic!("{:?}", predict_web(&world))
        };
        assert!(
            reason.contains("1 of 2 nodes is down") && reason.contains("1 of 2 nodes cannot start it"),
            "{reason}"
        );
        world.advance(60_000);
        world.settle();
        assert_eq!(
            predict_web(&world),
            NextReschedule::Blocked(reason),
            "the scheduler reports the same cause"
        );
    }
}
