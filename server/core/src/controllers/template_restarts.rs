//! Restarts allocations whose templates changed, one per group at a time and only while the others are
//! healthy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::ids::{AllocId, JobKey};
use proto::model::Desired;

use crate::state::{Alloc, State};

/// Returns the allocations in `stale` that may restart now, at most one per group. Allocations that are no
/// longer active are skipped.
#[must_use]
pub fn next_template_restarts(state: &State, stale: &BTreeSet<AllocId>) -> Vec<AllocId> {
    let mut groups: BTreeMap<(&Arc<JobKey>, &Arc<str>), Vec<&Alloc>> = BTreeMap::new();
    for alloc in stale.iter().filter_map(|id| state.allocs.get(*id)).filter(|alloc| alloc.is_active()) {
        groups.entry((&alloc.job, &alloc.group)).or_default().push(alloc);
    }
    groups.into_values().filter_map(|waiting| next_of(state, &waiting)).map(|alloc| alloc.id).collect()
}

/// Picks the next allocation of one group to restart. Returns `None` while any other slot is empty, unhealthy
/// or stopping.
fn next_of<'s>(state: &State, waiting: &[&'s Alloc]) -> Option<&'s Alloc> {
    // Restart unhealthy allocations first, because that does not reduce availability.
    let next = waiting.iter().min_by_key(|alloc| (alloc.healthy, alloc.index))?;
    let record = state.jobs.get(next.job.as_ref()).filter(|record| !record.stopped)?;
    let group = record.current().job.groups.get(next.group.as_ref())?;
    let filled = record.filled.get(&next.group)?;
    let is_complete = record.current().job.kind.is_per_node() || filled.len() >= group.count as usize;
    let is_healthy = |id: &AllocId| {
        let alloc = state.allocs.get(*id);
        *id == next.id || alloc.is_some_and(|alloc| alloc.healthy && alloc.desired == Desired::Run)
    };
    (is_complete && filled.values().all(is_healthy)).then_some(*next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::schedule;
    use crate::state::Kind;
    use crate::testing::{World, job};

    /// Returns a world with one group of three healthy allocations.
    fn three_healthy() -> (World, BTreeSet<AllocId>) {
        let mut world = World::new(3);
        world.put(job("web", 3));
        world.settle_healthy();
        let all = world.live("web").into_iter().collect();
        (world, all)
    }

    #[test]
    fn template_restarts_run_one_at_a_time() {
        let (mut world, mut stale) = three_healthy();
        let mut restarted = Vec::new();
        while !stale.is_empty() {
            let next = next_template_restarts(&world.state, &stale);
            assert_eq!(next.len(), 1, "one after another");
            world.apply(Kind::RestartForTemplates(next.clone()));
            assert!(next_template_restarts(&world.state, &stale).is_empty(), "a restart is in progress");
            // The old allocation stops and its replacement starts.
            world.settle_healthy();
            world.settle_healthy();
            stale.remove(&next[0]);
            restarted.extend(next);
        }
        assert_eq!(restarted.len(), 3);
        let live = world.live("web");
        assert!(live.len() == 3 && live.iter().all(|id| !restarted.contains(id)), "all were replaced");
        assert!(
            schedule(&world.state, &[JobKey::new("default", "web")], world.state.now).plan.items.is_empty()
        );
    }

    #[test]
    fn template_restart_waits_until_group_is_complete() {
        let (mut world, stale) = three_healthy();
        world.apply(Kind::ScaleJob { key: JobKey::new("default", "web"), group: String::new(), count: 4 });
        assert!(next_template_restarts(&world.state, &stale).is_empty());
        world.settle_healthy();
        assert_eq!(next_template_restarts(&world.state, &stale).len(), 1);
    }

    #[test]
    fn stopped_job_gets_no_template_restart() {
        let (mut world, stale) = three_healthy();
        world.apply(Kind::StopJob { key: JobKey::new("default", "web"), purge: false });
        assert!(next_template_restarts(&world.state, &stale).is_empty());
    }
}
