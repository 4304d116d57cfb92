//! The plan and the progress of a rebalance.

use proto::ids::AllocId;
use proto::names::alloc_name;
use proto::view::{LeftAlloc, MoveStatus, MoveView, RebalanceView};
use server_core::scheduler::RebalancePlan;
use server_core::state::{JobRecord, Move, State};

/// Lists the moves of the latest rebalance of each job that `include` accepts.
#[must_use]
pub fn rebalance_status(state: &State, include: impl Fn(&JobRecord) -> bool) -> RebalanceView {
    let records = state.jobs.values().filter(|record| include(record));
    let moves = records.flat_map(|record| {
        record.rebalance.moves.iter().map(move |(id, it)| {
            let wait = record.group(&it.group).and_then(|group| group.wait.as_ref());
            let (status, message) = match &record.rebalance.failure {
                _ if it.is_done => (MoveStatus::Done, String::new()),
                Some(failure) => (MoveStatus::Failed, failure.clone()),
                None if has_begun(state, record, *id, it) => (MoveStatus::Moving, String::new()),
                None => (MoveStatus::Planned, wait.map(|wait| wait.message.clone()).unwrap_or_default()),
            };
            MoveView { status, message, ..planned_move(state, record, *id, it) }
        })
    });
    RebalanceView { moves: moves.collect(), left: Vec::new(), revision: state.revision }
}

fn has_begun(state: &State, record: &JobRecord, old: AllocId, planned: &Move) -> bool {
    // A colocated job keeps its node during the preparation, even if an allocation ends.
    if record.current().job.colocate {
        return record.node == Some(planned.to);
    }

    record.replacement_of(&planned.group, planned.index).is_some()
        || !state.allocs.get(old).is_some_and(|old| old.is_active())
}

/// Describes a plan, after the moves that are already pending in the jobs that `include` accepts.
#[must_use]
pub fn rebalance_plan(
    state: &State,
    include: impl Fn(&JobRecord) -> bool,
    plan: &RebalancePlan<'_>,
) -> RebalanceView {
    let mut view = rebalance_status(state, include);
    view.moves.retain(|it| it.status.is_pending());
    view.moves.extend(plan.moves.iter().filter_map(|(alloc, to)| {
        Some(planned_move(state, state.jobs.get(&alloc.job)?, alloc.id, &Move::new(alloc, *to)))
    }));
    view.left.extend(plan.left.iter().map(|(alloc, obstacle)| LeftAlloc {
        name: alloc_name(&alloc.job.to_string(), &alloc.group, alloc.index),
        node: state.node_name(alloc.node),
        reason: obstacle.describe(&alloc.job),
    }));
    view
}

fn planned_move(state: &State, record: &JobRecord, alloc: AllocId, planned: &Move) -> MoveView {
    MoveView {
        alloc,
        name: alloc_name(&record.key.to_string(), &planned.group, planned.index),
        from: state.node_name(planned.from),
        to: state.node_name(planned.to),
        downtime: record.downtime_reason(&planned.group).is_some(),
        status: MoveStatus::Planned,
        message: String::new(),
    }
}
