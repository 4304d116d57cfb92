//! Properties of reservations and preemption.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use proto::ids::{JobKey, NodeId};
use proto::model::{Desired, JobType, StopReason};
use server_core::scheduler::{Decision, SchedulerState};
use server_core::state::{Alloc, State};

use crate::history::{cases, crowded_histories};
use crate::reference;
use crate::rollouts::{advances_rollout, may_follow};
use crate::world::World;

/// The minimum priority difference between a job and an allocation that it preempts.
const MIN_PRIORITY_GAP: u8 = 10;

/// Returns the allocations that a decision preempts.
fn victims<'s>(before: &'s World, decision: &Decision) -> Vec<&'s Alloc> {
    let stops = decision.plan.stops.iter().filter(|stop| stop.reason == StopReason::Preempted);
    stops.map(|stop| before.state.allocs.get(stop.alloc).unwrap()).collect()
}

/// Returns the job and group that each node is reserved for.
fn reservations(memory: &SchedulerState) -> BTreeMap<NodeId, (JobKey, String)> {
    memory.reservations().map(|(node, job, group)| (node, (job.clone(), group.to_owned()))).collect()
}

fn priority(state: &State, job: &JobKey) -> u8 {
    state.jobs.get(job).unwrap().current().job.priority
}

/// Returns a node's free CPU and memory once all stopping allocations have stopped.
fn free_after_stops(state: &State, node: NodeId) -> (u64, u64) {
    let record = state.nodes.get(&node).unwrap();
    let running = state.allocs.iter().map(|(_, alloc)| alloc);
    let running =
        running.filter(|alloc| alloc.node == node && alloc.holds_resources && alloc.desired == Desired::Run);
    let used = running.map(|alloc| alloc.resources).chain(record.orphans.values().map(|it| it.resources));
    let all = record.identity.capacity;
    used.fold((all.cpu_millis, all.memory_bytes), |free, one| {
        (free.0 - one.cpu_millis, free.1 - one.memory_bytes)
    })
}

proptest! {
    #![proptest_config(cases(48))]

    #[test]
    fn no_preemption_while_disabled(history in crowded_histories()) {
        history.play(|before, decision, _| {
            let is_allowed = before.state.settings.preemption;
            prop_assert!(is_allowed || victims(before, decision).is_empty());
            Ok(())
        })?;
    }

    #[test]
    fn victims_have_lower_priority_than_the_preemptor(history in crowded_histories()) {
        history.play(|before, decision, after| {
            let reserved = reservations(&after.memory);
            for alloc in victims(before, decision) {
                let (job, _) = &reserved[&alloc.node];
                let (lower, higher) = (priority(&before.state, &alloc.job), priority(&before.state, job));
                prop_assert!(lower + MIN_PRIORITY_GAP <= higher, "{} is preempted by {}", alloc.name(), job);
            }
            Ok(())
        })?;
    }

    #[test]
    fn victims_are_necessary_and_sufficient(history in crowded_histories()) {
        history.play(|before, decision, after| {
            let reserved = reservations(&after.memory);
            for alloc in victims(before, decision) {
                let (job, group) = &reserved[&alloc.node];
                let request = after.state.jobs.get(job).unwrap().current().job.groups[group].resources();
                let free = free_after_stops(&after.state, alloc.node);
                prop_assert!(request.cpu_millis <= free.0 && request.memory_bytes <= free.1, "the victims do not free enough capacity");
                let held = reference::held_against(&after.state, after.state.jobs.get(job).unwrap(), alloc.node);
                let free = held.iter().fold(free, |free, one| (free.0 - one.cpu_millis, free.1 - one.memory_bytes));
                let without = (free.0 - alloc.resources.cpu_millis, free.1 - alloc.resources.memory_bytes);
                // Several waiting allocations of the group may share the node.
                let wait = after.state.jobs.get(job).unwrap().group(group).unwrap().wait.as_ref();
                let waiting = wait.map_or(1, |wait| u64::from(wait.count));
                let times = |free: (u64, u64)| {
                    (free.0 / request.cpu_millis).min(free.1 / request.memory_bytes).min(waiting)
                };
                prop_assert!(times(without) < times(free), "{} was preempted unnecessarily", alloc.name());
            }
            Ok(())
        })?;
    }

    #[test]
    fn no_preemption_for_a_group_that_fits(history in crowded_histories()) {
        history.play(|before, decision, after| {
            let reserved = reservations(&after.memory);
            for alloc in victims(before, decision) {
                let (job, group) = &reserved[&alloc.node];
                let record = after.state.jobs.get(job).unwrap();
                let fitting = reference::fitting_nodes(&after.state, record, group, record.current().version);
                let open = fitting.iter().any(|candidate| match reference::is_bound(record, group) {
                    true => *candidate == alloc.node,
                    false => reserved.get(candidate).is_none_or(|reservation| *reservation == (job.clone(), group.clone())),
                });
                prop_assert!(!open, "{} is preempted by {}", alloc.name(), job);
            }
            Ok(())
        })?;
    }

    #[test]
    fn preemption_uses_at_most_one_node_per_unplaced_allocation(history in crowded_histories()) {
        history.play(|before, decision, after| {
            let reserved = reservations(&after.memory);
            let mut nodes: BTreeMap<&(JobKey, String), BTreeSet<NodeId>> = BTreeMap::new();
            for alloc in victims(before, decision) {
                nodes.entry(&reserved[&alloc.node]).or_default().insert(alloc.node);
            }
            for ((job, group), nodes) in nodes {
                let memory = after.state.jobs.get(job).unwrap().group(group).unwrap();
                let unplaced = memory.wait.as_ref().map_or(0, |wait| wait.count as usize);
                prop_assert!(nodes.len() <= unplaced, "{}.{}: {:?} for {}", job, group, nodes, unplaced);
            }
            Ok(())
        })?;
    }

    #[test]
    fn reserved_node_rejects_groups_of_lower_precedence(history in crowded_histories()) {
        history.play(|before, decision, _| {
            let reserved = reservations(&before.memory);
            for placed in &decision.placements {
                let Some((job, group)) = reserved.get(&placed.node) else { continue };
                let precedence = |job: &JobKey, group: &String| {
                    let record = before.state.jobs.get(job)?;
                    Some((u8::MAX - record.current().job.priority, record.created, group.clone()))
                };
                // A reservation keeps its old precedence after a priority change until the reservations are
                // updated.
                let is_fresh = before.reservations_are_fresh;
                let comes_first = precedence(&placed.job, &placed.group) <= precedence(job, group);
                // A service's empty slot uses the capacity that is held for it, unless a higher priority is waiting.
                let record = before.state.jobs.get(&placed.job).unwrap();
                let is_held = placed.has_data
                    && record.spec(&placed.group).is_some_and(|spec| spec.kind == JobType::Service)
                    && record.occupant_of(&placed.group, placed.index).is_none()
                    && precedence(job, group).is_some_and(|_| priority(&before.state, job) <= priority(&before.state, &placed.job));
                prop_assert!(comes_first || is_held || !is_fresh, "{}, although the node is reserved for {}.{}", placed, job, group);
            }
            Ok(())
        })?;
    }

    #[test]
    fn updating_reservations_is_idempotent(history in crowded_histories()) {
        history.play(|before, _, _| {
            if before.reservations_are_fresh {
                let mut again = before.memory.clone();
                let released = again.update_reservations(&before.state, &before.waiting, before.state.now);
                prop_assert_eq!((reservations(&again), released.len()), (reservations(&before.memory), 0));
            }
            Ok(())
        })?;
    }

    #[test]
    fn second_decision_preempts_nothing(history in crowded_histories()) {
        history.play(|before, decision, after| {
            if advances_rollout(before, decision) {
                return Ok(());
            }
            let again = after.decide();
            let preempts = again.plan.stops.iter().any(|stop| stop.reason == StopReason::Preempted);
            let has_placements = again.plan.items.iter().any(|item| !may_follow(before, decision, after, item));
            prop_assert!(!preempts && !has_placements, "{:?}", again.plan);
            Ok(())
        })?;
    }

    #[test]
    fn preemption_converges(history in crowded_histories()) {
        let mut world = history.final_world();
        world.allow_preemption(true);
        world.settle_healthy();
    }
}

#[test]
fn random_histories_exercise_reservations_and_preemption() {
    let mut runner = TestRunner::deterministic();
    let (mut reserving, mut preempts, mut multiple) = (0, 0, 0);
    for _ in 0..130 {
        let history = crowded_histories().new_tree(&mut runner).unwrap().current();
        let play = history.play(|before, decision, after| {
            reserving += usize::from(before.reservations_are_fresh && before.memory.has_reservations());
            preempts += usize::from(!victims(before, decision).is_empty());
            multiple += usize::from(reservations(&after.memory).len() > 1);
            Ok(())
        });
        play.unwrap();
    }
    assert!(reserving > 40 && preempts > 40 && multiple > 40, "{reserving} {preempts} {multiple}");
}
