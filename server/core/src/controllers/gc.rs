//! Garbage-collects terminal allocations by age and by count per job, and nodes that were replaced.

use std::time::Duration;

use proto::ids::AllocId;
use proto::time::Timestamp;

use super::{Controller, Step};
use crate::state::{Gc, JobRecord, Kind, State};

/// The interval between runs. It affects only memory usage.
const INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of allocations per command, which keeps log entries small.
const BATCH: usize = 1000;

#[derive(Clone, Copy, Debug, Default)]
pub struct GcController;

impl Controller for GcController {
    fn decide(&self, state: &State, now: Timestamp) -> Step {
        let allocs: Vec<AllocId> =
            state.jobs.iter().flat_map(|(_, job)| collectable(state, job, now)).take(BATCH).collect();
        let full = allocs.len() == BATCH;
        let mut proposals = if allocs.is_empty() { Vec::new() } else { vec![Kind::Gc(Gc { allocs })] };
        let replaced =
            state.nodes.iter().filter(|(_, node)| node.is_replaced() && state.is_node_disposable(node, now));
        proposals.extend(replaced.map(|(node, _)| Kind::PurgeNode { node: *node }));
        Step { proposals, wake_at: Some(if full { now } else { now.plus(INTERVAL) }) }
    }

    fn on_change(&self) -> bool {
        false
    }
}

fn collectable(state: &State, job: &JobRecord, now: Timestamp) -> Vec<AllocId> {
    let settings = &state.settings;
    let excess = job.terminal.len().saturating_sub(settings.alloc_history_limit);
    let old =
        |at: Option<Timestamp>| at.is_some_and(|at| state.age_of(at, now) > settings.alloc_gc_threshold);
    // Without its start failures, a large colocated job would move back and forth.
    let ended = job.terminal.iter().enumerate().filter(|(at, id)| {
        let alloc = state.allocs.get(**id);
        alloc.is_some_and(|it| old(it.ended_at) || (*at < excess && !job.records_start_failure(it)))
    });
    // Allocations that have been lost for this long are collected too. If their node returns, they are
    // unknown to the servers.
    let lost = state.live_allocs(job).filter(|alloc| {
        alloc.lost
            && !alloc.holds_resources
            && !job.awaits_return(alloc)
            && job.run_of(alloc).is_none_or(|open| !open.is_unreachable)
            && old(alloc.lost_at)
            && state.fenced_until(alloc.id, now).is_none()
    });

    // Without its successor's record, a lost allocation would resume with an outdated fencing token.
    let all_lost = state.live_allocs(job).filter(|alloc| alloc.lost);
    let successors: Vec<AllocId> = all_lost.filter_map(|alloc| state.fenced_successor(job, alloc)).collect();

    ended.map(|(_, id)| *id).filter(|id| !successors.contains(id)).chain(lost.map(|alloc| alloc.id)).collect()
}
