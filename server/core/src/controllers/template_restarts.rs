//! Restarts allocations whose templates changed, one per group at a time and only while the others are
//! healthy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::ids::{AllocId, JobKey};
use proto::model::Desired;

use crate::state::{Alloc, State};

/// Returns which of them may be told to end now, at most one of each group. Those that are not there any more have had their turn.
#[must_use]
pub fn next_template_restarts(state: &State, stale: &BTreeSet<AllocId>) -> Vec<AllocId> {
    let mut groups: BTreeMap<(&Arc<JobKey>, &Arc<str>), Vec<&Alloc>> = BTreeMap::new();
    for alloc in stale.iter().filter_map(|id| state.allocs.get(*id)).filter(|alloc| alloc.is_active()) {
        groups.entry((&alloc.job, &alloc.group)).or_default().push(alloc);
    }
    groups.into_values().filter_map(|waiting| next_of(state, &waiting)).map(|alloc| alloc.id).collect()
}

/// Returns whose turn it is among the waiting of one group; none while another one is on its way, or missing.
fn next_of<'s>(state: &State, waiting: &[&'s Alloc]) -> Option<&'s Alloc> {
    // What is unwell anyway first: nobody misses it.
    let next = waiting.iter().min_by_key(|alloc| (alloc.healthy, alloc.index))?;
    let record = state.jobs.get(next.job.as_ref()).filter(|record| !record.stopped)?;
    let group = record.current().job.groups.get(next.group.as_ref())?;
    let filled = record.filled.get(&next.group)?;
    let is_complete = record.current().job.kind.is_per_node() || filled.len() >= group.count as usize;
    let is_well = |id: &AllocId| {
        let alloc = state.allocs.get(*id);
        *id == next.id || alloc.is_some_and(|alloc| alloc.healthy && alloc.desired == Desired::Run)
    };
    (is_complete && filled.values().all(is_well)).then_some(*next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::schedule;
    use crate::state::Kind;
    use crate::testing::{World, job};

    /// Three of one group that are well.
    fn three() -> (World, BTreeSet<AllocId>) {
        let mut world = World::new(3);
        world.put(job("web", 3));
        world.settle_healthy();
        let all = world.live("web").into_iter().collect();
        (world, all)
    }

    #[test]
    fn one_has_its_turn_and_the_next_when_that_was_replaced_and_is_well() {
        let (mut world, mut stale) = three();
        let mut turns = Vec::new();
        while !stale.is_empty() {
            let next = next_template_restarts(&world.state, &stale);
            assert_eq!(next.len(), 1, "one after another");
            world.apply(Kind::RefreshAllocs(next.clone()));
            assert!(next_template_restarts(&world.state, &stale).is_empty(), "it is on its way");
            // It ends, and the next one begins.
            world.settle_healthy();
            world.settle_healthy();
            stale.remove(&next[0]);
            turns.extend(next);
        }
        assert_eq!(turns.len(), 3);
        let live = world.live("web");
        assert!(live.len() == 3 && live.iter().all(|id| !turns.contains(id)), "all were replaced");
        assert!(
            schedule(&world.state, &[JobKey::new("default", "web")], world.state.now).plan.items.is_empty()
        );
    }

    #[test]
    fn nobody_has_a_turn_while_one_of_the_group_is_missing() {
        let (mut world, stale) = three();
        world.apply(Kind::ScaleJob { key: JobKey::new("default", "web"), group: String::new(), count: 4 });
        assert!(next_template_restarts(&world.state, &stale).is_empty());
        world.settle_healthy();
        assert_eq!(next_template_restarts(&world.state, &stale).len(), 1);
    }

    #[test]
    fn what_ended_meanwhile_needs_no_turn() {
        let (mut world, stale) = three();
        world.apply(Kind::StopJob { key: JobKey::new("default", "web"), purge: false });
        assert!(next_template_restarts(&world.state, &stale).is_empty());
    }
}
