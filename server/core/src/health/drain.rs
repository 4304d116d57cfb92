//! Explains why allocations are not leaving a draining node.

use std::collections::BTreeSet;

use proto::ids::AllocId;
use proto::model::AllocOrigin;
use proto::names::group_name;
use proto::view::DrainBlocker;

use super::{group_counts, halt_message};
use crate::format::one_line;
use crate::scheduler::advice;
use crate::state::{Alloc, JobRecord, NodeRecord, Orphan, RolloutReason, State, Wait};

/// Returns the wait of a group that has all its allocations, but cannot move one off a draining node.
pub(super) fn blocked_move<'r>(state: &State, record: &'r JobRecord, group: &str) -> Option<&'r Wait> {
    let wait = record.group(group)?.wait.as_ref()?;
    let occupants = || state.active_allocs(record, group).filter(|alloc| alloc.is_occupant());
    let is_full = occupants().count() >= record.count(group) as usize;
    let must_move = |alloc: &Alloc| state.nodes.is_draining(alloc.node) && !state.drains_last(alloc);
    (is_full && !record.current().job.has_runs() && occupants().any(must_move)).then_some(wait)
}

/// Returns the groups that hold up the drain of a node. Scans all nodes for each group that cannot be placed.
#[must_use]
pub fn drain_blockers(state: &State, node: &NodeRecord) -> Vec<DrainBlocker> {
    let allocs = node.allocs.iter().filter(|_| node.is_draining()).filter_map(|id| state.allocs.get(*id));
    let mut groups = BTreeSet::new();
    let staying = allocs.filter(|alloc| {
        alloc.is_active() && (!state.drains_last(alloc) || !state.awaited_replicas(alloc).is_empty())
    });
    let distinct = staying.filter(|alloc| groups.insert((&alloc.job, &alloc.group)));
    let unknown = node.unstopped_orphans().filter(|_| node.is_draining());
    let unknown = unknown.map(|(id, orphan)| unknown_blocker(*id, orphan, &node.identity.name));
    distinct.filter_map(|alloc| blocker(state, alloc, &node.identity.name)).chain(unknown).collect()
}

fn unknown_blocker(id: AllocId, orphan: &Orphan, node: &str) -> DrainBlocker {
    let origin = orphan.origin.as_ref();
    let name = origin.map_or(id.to_string(), AllocOrigin::name);
    let (namespace, job) =
        origin.map(|it| (it.job.namespace.clone(), it.job.name.clone())).unwrap_or_default();
    DrainBlocker {
        namespace,
        job,
        outlasts_deadline: true,
        message: format!("{name} cannot move: the servers do not know this allocation"),
        advice: format!(
            "submit the job file that you want to keep, then run `minijob node stop-unknown {node}`"
        ),
    }
}

fn blocker(state: &State, alloc: &Alloc, node: &str) -> Option<DrainBlocker> {
    let (record, key, group) = (state.jobs.get(&alloc.job)?, &alloc.job, &*alloc.group);
    let name = group_name(&key.to_string(), group);
    let force = format!("run `minijob node drain {node} --force` to stop it now");
    let halt = state.halts(record, group).find(|halt| halt.cause == RolloutReason::Drain);
    let wait = record.group(group).and_then(|group| group.wait.as_ref());
    let (message, advice) = if record.spec_of(alloc)?.kind.is_batch() {
        (format!("{name} is a batch job that is still running"), format!("wait until it ends, or {force}"))
    } else if let Some(message) = state.describe_awaited_replicas(alloc) {
        (message, format!("fix the cause that `minijob why {key}` shows, or {force}"))
    } else if let Some(halt) = halt {
        let advice = format!("fix the cause that `minijob events {key}` shows, or {force}");
        (halt_message(record, group, halt), advice)
    } else if let Some(wait) = wait.filter(|wait| wait.is_for_own_group) {
        (format!("{name} cannot move yet: {}", wait.message), format!("wait until it moves, or {force}"))
    } else if let Some(wait) = wait {
        (format!("{name} cannot move: {}", wait.message), advice(state, record, group))
    } else {
        // A replacement that is merely starting needs no explanation.
        let counts = *group_counts(state, record).get(group)?;
        let has_failed = record.group(group).is_some_and(|it| !it.failed.is_empty());
        let is_sick = |it: &Alloc| it.node != alloc.node && super::failing_check(it).is_some();
        let is_stalled = has_failed || state.active_allocs(record, group).any(is_sick);
        if !is_stalled || record.replacements.contains_key(group) {
            return None;
        }
        let message = format!(
            "{name} moves when its other copies are healthy: {} of {} are",
            counts.healthy, counts.desired
        );
        (message, format!("fix the cause that `minijob why {key}` shows, or {force}"))
    };
    let (namespace, job) = (key.namespace.clone(), key.name.clone());
    let outlasts_deadline = !state.awaited_replicas(alloc).is_empty();
    Some(DrainBlocker { namespace, job, message: one_line(&message), advice, outlasts_deadline })
}
