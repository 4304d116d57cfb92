//! The production scheduler must match the reference model: the same node and version for every slot, the
//! same stops and the same wait counts.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proto::ids::{JobKey, NodeId};
use proto::model::StopReason;
use server_core::scheduler::{Decision, SchedulerState};

use crate::history::{History, cases, crowded_histories, histories, large_histories, rollout_histories};
use crate::reference::{Placement, Reservations, Summary, covers, decide, update_reservations};
use crate::world::World;

/// Converts a decision to the reference model's form. A plan omits unchanged waits, so those are read from
/// the state.
fn summarize(world: &World, decision: &Decision) -> Summary {
    let mut placements = BTreeSet::new();
    for item in &decision.plan.items {
        assert_eq!(item.replacement, None, "the model expects no rollout");
        let version = item.fallback.unwrap_or(item.version);
        for run in &item.ranges {
            let slots = (run.first_index..run.first_index + run.count)
                .map(|at| (item.job.clone(), item.group.clone(), at));
            placements.extend(slots.map(|slot| Placement { slot, node: run.node, version }));
        }
    }
    let is_preempted = |reason| reason == StopReason::Preempted;
    let stops = decision.plan.stops.iter();
    let stops = stops.filter(|stop| !is_preempted(stop.reason)).map(|stop| stop.alloc).collect();
    let preempted = decision.plan.stops.iter();
    let preempted = preempted.filter(|stop| is_preempted(stop.reason)).map(|stop| stop.alloc).collect();
    let mut waits = BTreeMap::new();
    for (key, record) in world.state.jobs.iter().filter(|(_, record)| !record.stopped) {
        for name in record.current().job.groups.keys() {
            let wait = record.group(name).and_then(|memory| memory.wait.as_ref());
            waits.insert((key.clone(), name.clone()), wait.map_or(0, |wait| wait.count));
        }
    }
    for wait in &decision.plan.waits {
        waits.insert((wait.job.clone(), wait.group.clone()), wait.count);
    }
    waits.retain(|_, count| *count > 0);
    Summary { placements, stops, preempted, waits, waiting: decision.blocked.clone() }
}

/// The reserved nodes, each with the job and group that it is reserved for.
type ReservedNodes = BTreeMap<NodeId, (JobKey, String)>;

fn leader_reservations(memory: &SchedulerState) -> ReservedNodes {
    memory.reservations().map(|(node, job, group)| (node, (job.clone(), group.to_owned()))).collect()
}

fn reference_reservations(reservations: &Reservations) -> ReservedNodes {
    reservations
        .0
        .iter()
        .map(|(node, reservation)| (*node, (reservation.job.clone(), reservation.group.clone())))
        .collect()
}

fn check_against_reference(history: &History) -> Result<(), TestCaseError> {
    let mut reservations = Reservations::default();
    let mut waiting = BTreeSet::new();
    let mut knows_reservations = true;
    history.play(|before, decision, after| {
        // The model follows the history again once the reservations that it has missed are released.
        if !covers(&before.state) || !knows_reservations {
            knows_reservations = !after.memory.has_reservations();
            (reservations, waiting) = (Reservations::default(), decision.blocked.clone());
            return Ok(());
        }
        if before.reservations_are_fresh {
            reservations = update_reservations(&before.state, &waiting, &reservations);
        }
        prop_assert_eq!(leader_reservations(&before.memory), reference_reservations(&reservations));
        let (expected, updated) = decide(&before.state, &before.queue_order(), &reservations);
        prop_assert_eq!(&summarize(before, decision), &expected);
        prop_assert_eq!(leader_reservations(&after.memory), reference_reservations(&updated));
        (reservations, waiting) = (updated, expected.waiting);
        Ok(())
    })
}

proptest! {
    #![proptest_config(cases(48))]

    #[test]
    fn decisions_match_reference(history in histories()) {
        check_against_reference(&history)?;
    }
}

proptest! {
    #![proptest_config(cases(8))]

    #[test]
    fn decisions_match_reference_in_large_cluster(history in large_histories()) {
        check_against_reference(&history)?;
    }
}

proptest! {
    #![proptest_config(cases(64))]

    #[test]
    fn decisions_match_reference_in_crowded_cluster(history in crowded_histories()) {
        check_against_reference(&history)?;
    }
}

proptest! {
    #![proptest_config(cases(48))]

    #[test]
    fn decisions_match_reference_between_rollouts(history in rollout_histories()) {
        check_against_reference(&history)?;
    }
}
