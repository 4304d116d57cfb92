//! Properties of rollouts, written from `docs/design/deployments.md`.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use proto::ids::JobKey;
use proto::model::{AllocState, Group, Resources, StopReason};
use server_core::scheduler::{Decision, dependency_groups};
use server_core::state::{Alloc, JobRecord, PlanItem, Role, RolloutReason, RolloutStep, Stage, State};

use crate::history::{cases, rollout_histories};
use crate::world::World;

/// Returns whether the next decision may continue a rollout. That is so if this decision hands a slot over, changes a
/// deployment, refills a slot with an outdated version, stops an allocation in a slot that has a replacement, or begins
/// fewer replacements than `max_parallel` allows for one of the two reasons below.
pub fn advances_rollout(before: &World, decision: &Decision) -> bool {
    let mut stopped = decision.plan.stops.iter().map(|stop| before.state.allocs.get(stop.alloc).unwrap());
    let is_rolling =
        |alloc: &Alloc| record_of(&before.state, alloc).replacement_of(&alloc.group, alloc.index);
    let refills = decision.plan.items.iter().any(|item| item.fallback.is_some());
    // A slot that is busy already counts twice in the decision that begins its replacement.
    let is_busy = |old: &&Alloc| old.role == Role::Leaving || (old.is_passing() && !old.healthy);
    let retries = before.live().iter().filter(is_busy).any(|old| {
        let mut placed = decision.placements.iter();
        placed.any(|new| new.job == *old.job && *new.group == *old.group && new.index == old.index)
    });
    // A migration that finds no node counts toward `max_parallel`. Once other replacements of its group are in progress,
    // it is no longer attempted, so the next decision can begin one more replacement.
    let is_draining = |old: &&Alloc| old.is_occupant() && before.state.nodes.is_draining(old.node);
    let has_blocked_migration = before.live().iter().filter(is_draining).any(|old| {
        let items = decision.plan.items.iter().filter(|it| it.job == *old.job && *it.group == *old.group);
        let causes: Vec<RolloutReason> = items.filter_map(|item| Some(item.replacement?.cause)).collect();
        !causes.is_empty() && !causes.contains(&RolloutReason::Drain) && decision.blocked.contains(&old.job)
    });
    let stops = stopped.any(|alloc| is_rolling(alloc).is_some());
    !decision.plan.steps.is_empty() || retries || refills || has_blocked_migration || stops
}

/// Returns whether `item`, from the decision after `decision`, needed the result of that decision.
pub fn may_follow(before: &World, decision: &Decision, after: &World, item: &PlanItem) -> bool {
    // An update does not wait for those copies of a dependency that the first decision found no node for.
    let record = after.state.jobs.get(&item.job).unwrap();
    let dependencies = dependency_groups(&after.state, record, record.spec(&item.group).unwrap());
    let is_newly_short = dependencies.iter().any(|(other, group)| {
        other.unplaced_slots(group) > before.state.jobs.get(&other.key).unwrap().unplaced_slots(group)
    });

    // Preemption is decided last. If it stops the occupant that was chosen for a canary, another slot gets the canary.
    let preempted = decision.plan.stops.iter().filter(|stop| stop.reason == StopReason::Preempted);
    let mut victims = preempted.map(|stop| before.state.allocs.get(stop.alloc).unwrap());
    let is_canary = item.replacement.is_some_and(|it| it.stage == Stage::Canary);

    (is_newly_short && record.current().deployment.is_gated())
        || (is_canary && victims.any(|victim| *victim.job == item.job && *victim.group == *item.group))
        || is_delayed_replacement(decision, after, item)
}

/// Returns whether `item` is a replacement that may have waited for an empty slot.
///
/// A rollout waits for an empty slot that fits. If another placement takes the room, only the next decision stops waiting.
/// That decision must follow within a second.
fn is_delayed_replacement(decision: &Decision, after: &World, item: &PlanItem) -> bool {
    let group = after.state.jobs.get(&item.job).unwrap().group(&item.group);
    let is_short = group.is_some_and(|group| group.wait.is_some());
    let is_rechecked = is_rechecked(decision, after, &item.job);

    item.replacement.is_some() && is_short && is_rechecked && !decision.placements.is_empty()
}

/// Returns whether the job may wait for the capacity of a replacement that the decision withdrew, because it preempts an
/// occupant. The next decision must follow within a second.
pub fn awaits_withdrawn_capacity(decision: &Decision, after: &World, job: &JobKey) -> bool {
    let preempted = decision.plan.stops.iter().filter(|stop| stop.reason == StopReason::Preempted);
    let mut victims = preempted.map(|stop| after.state.allocs.get(stop.alloc).unwrap());
    let was_due = |victim: &Alloc| {
        !record_of(&after.state, victim).current().has_spec_of(victim)
            || after.state.nodes.is_draining(victim.node)
    };

    victims.any(was_due) && is_rechecked(decision, after, job)
}

fn is_rechecked(decision: &Decision, after: &World, job: &JobKey) -> bool {
    decision.wake_at.get(job).is_some_and(|at| at.since(after.state.now).as_millis() <= 1000)
}

fn record_of<'s>(state: &'s State, alloc: &Alloc) -> &'s JobRecord {
    state.jobs.get(&alloc.job).unwrap()
}

/// Returns the active occupant of an allocation's slot.
fn occupant_of<'s>(state: &'s State, alloc: &Alloc) -> Option<&'s Alloc> {
    let id = record_of(state, alloc).occupant_of(&alloc.group, alloc.index)?;
    state.allocs.get(id).filter(|occupant| occupant.is_active())
}

/// Returns the replacements that a decision hands over.
fn handovers<'s>(before: &'s World, decision: &Decision) -> Vec<&'s Alloc> {
    let handovers = decision.plan.steps.iter().filter_map(|step| match step.step {
        RolloutStep::HandOver(id) => before.state.allocs.get(id),
        _ => None,
    });
    handovers.collect()
}

/// Returns the cause of a replacement that is not a canary, if its occupant is healthy.
fn replaces_healthy(state: &State, new: &Alloc) -> Option<RolloutReason> {
    let replacement = new.replacement().filter(|it| it.stage != Stage::Canary)?;
    occupant_of(state, new)?.healthy.then_some(replacement.cause)
}

fn max_parallel(spec: &Group, cause: RolloutReason) -> usize {
    (if cause == RolloutReason::Drain { spec.migrate.max_parallel } else { spec.update.max_parallel })
        as usize
}

proptest! {
    #![proptest_config(cases(48))]

    #[test]
    fn rollout_begins_at_most_max_parallel_replacements(history in rollout_histories()) {
        history.play(|_, _, after| {
            let state = &after.state;
            for new in after.live().iter().filter(|alloc| alloc.created == state.revision) {
                let Some(cause) = replaces_healthy(state, new) else { continue };
                let record = record_of(state, new);
                let all = state.active_allocs(record, &new.group);
                let running = all.filter(|other| replaces_healthy(state, other) == Some(cause)).count();
                let limit = max_parallel(&record.current().job.groups[&*new.group], cause);
                prop_assert!(running <= limit, "{} is replacement {} of {}", new.name(), running, limit);
            }
            Ok(())
        })?;
    }

    #[test]
    fn occupant_stops_only_for_a_ready_replacement(history in rollout_histories()) {
        history.play(|before, decision, _| {
            let state = &before.state;
            for new in handovers(before, decision) {
                let (record, cause) = (record_of(state, new), new.replacement().unwrap().cause);
                prop_assert!(!new.is_canary(), "{} was not promoted", new.name());
                let Some(old) = occupant_of(state, new) else { continue };
                let is_paused = cause == RolloutReason::Deployment && record.current().deployment.is_paused();
                let spec = &record.current().job.groups[&*new.group];
                let time = if cause == RolloutReason::Drain { spec.migrate.min_healthy_time } else { spec.update.min_healthy_time };
                let is_available = new.passing_since.is_some_and(|since| since.plus(time) <= state.now);
                let is_ready = match new.is_held() {
                    true => new.state == AllocState::Prepared,
                    false => new.healthy && (is_available || !old.healthy),
                };
                // A scale-down or a restart may stop the occupant in the same decision.
                let stops = decision.plan.stops.iter().any(|stop| stop.alloc == old.id);
                prop_assert!(stops || (is_ready && !is_paused), "{:?}", new);
            }
            Ok(())
        })?;
    }

    #[test]
    fn deployment_keeps_the_healthy_minimum(history in rollout_histories()) {
        history.play(|before, decision, after| {
            let all = handovers(before, decision);
            for new in all.iter().filter(|new| replaces_healthy(&before.state, new) == Some(RolloutReason::Deployment)) {
                let record = record_of(&before.state, new);
                let spec = &record.current().job.groups[&*new.group];
                let in_group = |alloc: &&Alloc| alloc.job == new.job && alloc.group == new.group;
                // Scale-downs and preemption are not limited.
                let mut stopped = decision.plan.stops.iter().filter(|stop| stop.reason != StopReason::Abandoned);
                if stopped.any(|stop| in_group(&before.state.allocs.get(stop.alloc).unwrap())) {
                    continue;
                }
                let healthy_in = |state: &State| {
                    let active = state.active_allocs(record_of(state, new), &new.group);
                    active.filter(|alloc| alloc.is_occupant() && alloc.healthy).count()
                };
                let done = record.group(&new.group).map_or(0, |group| group.done.len());
                // A system group has no count, but must not lose healthy allocations either.
                let count = match spec.kind.is_per_node() {
                    true => healthy_in(&before.state),
                    false => (spec.count as usize).saturating_sub(done),
                };
                // Empty slots that this decision cannot fill lower the minimum.
                let filled = after.state.active_allocs(record_of(&after.state, new), &new.group).filter(|it| it.is_occupant());
                let stopping = after.live().iter().filter(in_group).filter(|it| it.is_occupant() && !it.lost && !it.is_active()).count();
                let waits = record_of(&after.state, new).group(&new.group).is_some_and(|group| group.wait.is_some());
                let count = if waits && !spec.kind.is_per_node() { count.min(filled.count() + stopping) } else { count };
                let held = all.iter().copied().filter(in_group).filter(|alloc| alloc.is_held());
                let gap = held.map(|alloc| max_parallel(spec, alloc.replacement().unwrap().cause)).max();
                let healthy = healthy_in(&after.state);
                prop_assert!(healthy + gap.unwrap_or(0) >= count, "{}: {} of {} are healthy", new.name(), healthy, count);
            }
            Ok(())
        })?;
    }

    #[test]
    fn only_a_held_replacement_shares_resources(history in rollout_histories()) {
        history.play(|_, _, after| {
            let state = &after.state;
            for alloc in after.live().iter().filter(|alloc| alloc.is_active()) {
                let Some(spec) = record_of(state, alloc).spec_of(alloc) else { continue };
                let old = alloc.previous.and_then(|id| state.allocs.get(id));
                let old = old.filter(|old| alloc.is_held() && old.node == alloc.node);
                let (needed, shared) = (spec.resources(), old.map(|old| old.resources).unwrap_or_default());
                let own = Resources {
                    cpu_millis: needed.cpu_millis.saturating_sub(shared.cpu_millis),
                    memory_bytes: needed.memory_bytes.saturating_sub(shared.memory_bytes),
                };
                prop_assert_eq!(alloc.resources, own, "{}", alloc.name());
                for port in spec.ports.values().filter_map(|port| port.number) {
                    prop_assert_ne!(alloc.holds_port(port), old.is_some_and(|old| old.holds_port(port)));
                }
            }
            Ok(())
        })?;
    }

    #[test]
    fn rollouts_converge(history in rollout_histories()) {
        history.final_world().settle_healthy();
    }
}

#[test]
fn random_histories_exercise_rollouts() {
    let mut runner = TestRunner::deterministic();
    let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
    for _ in 0..160 {
        let history = rollout_histories().new_tree(&mut runner).unwrap().current();
        let play = history.play(|before, decision, _| {
            let (items, handovers) = (&decision.plan.items, handovers(before, decision));
            let mut deployments = before.state.jobs.iter().map(|(_, record)| &record.current().deployment);
            let begun = || items.iter().filter_map(|item| item.replacement);
            for (name, occurs) in [
                ("start first", handovers.iter().any(|new| !new.is_held())),
                ("stop first", handovers.iter().any(|new| new.is_held())),
                ("drain", begun().any(|it| it.cause == RolloutReason::Drain)),
                ("canary", begun().any(|it| it.stage == Stage::Canary)),
                ("fallback", items.iter().any(|item| item.fallback.is_some())),
                ("rollback", deployments.any(|deployment| deployment.rollback_of.is_some())),
            ] {
                *seen.entry(name).or_default() += usize::from(occurs);
            }
            Ok(())
        });
        play.unwrap();
    }
    assert!(seen.values().all(|count| *count >= 10), "{seen:?}");
}
