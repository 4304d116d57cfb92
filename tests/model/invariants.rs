//! Invariants of every scheduling decision, checked over random histories.

use std::collections::{BTreeMap, BTreeSet};

use jobspec::expr::{NodeAttributes, Path};
use proptest::prelude::*;
use proto::ids::{JobKey, JobVersion, NodeId};
use proto::model::{Desired, Spread};
use server_core::scheduler::schedule;
use server_core::state::{Alloc, JobRecord, Outcome, State, read_snapshot, write_snapshot};

use crate::generators::{NodeParams, jobs, key, nodes};
use crate::history::{any_histories, cases, uncrowded_histories};
use crate::reference;
use crate::rollouts::{advances_rollout, awaits_withdrawn_capacity, may_follow};
use crate::world::World;

/// Returns the value of a node attribute.
fn attribute(state: &State, node: NodeId, path: &str) -> Option<String> {
    let path: Path = path.parse().unwrap();
    NodeAttributes::new(&state.nodes.get(&node)?.identity).value(&path)
}

/// Returns the nodes that can fit another allocation of the group and are not reserved for another group.
fn available_nodes(world: &World, record: &JobRecord, group: &str, version: JobVersion) -> Vec<NodeId> {
    let mut feasible = reference::fitting_nodes(&world.state, record, group, version);
    for (node, job, other) in world.memory.reservations() {
        feasible.retain(|candidate| *candidate != node || (job, other) == (&*record.key, group));
    }
    feasible
}

/// Returns the allocations that are neither terminal nor lost, by job and group.
fn filled(state: &State) -> BTreeMap<(String, String), Vec<&Alloc>> {
    let mut filled: BTreeMap<_, Vec<&Alloc>> = BTreeMap::new();
    for (_, alloc) in state.allocs.iter().filter(|(_, alloc)| !alloc.is_terminal() && !alloc.lost) {
        filled.entry((alloc.job.name.clone(), alloc.group.to_string())).or_default().push(alloc);
    }
    filled
}

proptest! {
    #![proptest_config(cases(64))]

    #[test]
    fn plans_never_overcommit_and_are_never_rejected(history in any_histories()) {
        history.play(|before, decision, after| {
            prop_assert_eq!(after.state.check(), vec![]);
            let outcome = before.clone().plan(decision.plan.clone());
            prop_assert_eq!(outcome, Outcome::Planned { rejected: vec![] });
            Ok(())
        })?;
    }

    #[test]
    fn decisions_are_deterministic_across_snapshots(history in any_histories()) {
        history.play(|before, decision, _| {
            prop_assert_eq!(decision, &before.decide());
            let mut bytes = Vec::new();
            write_snapshot(&before.state, &mut bytes).unwrap();
            let restored = read_snapshot(&mut bytes.as_slice()).unwrap();
            // A server that starts from a snapshot has no scheduler memory.
            let decide_fresh = |state: &State| schedule(state, &before.queue_order(), before.state.now);
            prop_assert_eq!(decide_fresh(&restored), decide_fresh(&before.state));
            Ok(())
        })?;
    }

    #[test]
    fn second_decision_changes_nothing(history in uncrowded_histories()) {
        history.play(|before, decision, after| {
            if advances_rollout(before, decision) {
                return Ok(());
            }
            let mut again = after.decide().plan;
            again.items.retain(|item| !may_follow(before, decision, after, item));
            // A wait message may change because a port has a new holder, but no allocation moves.
            prop_assert_eq!((again.items, again.stops, again.updates), Default::default());
            Ok(())
        })?;
    }

    #[test]
    fn distinct_allocations_never_share_a_value(history in uncrowded_histories()) {
        history.play(|before, decision, after| {
            for placed in &decision.placements {
                let record = after.state.jobs.get(&placed.job).unwrap();
                let all = filled(&after.state);
                let group = &all[&(placed.job.name.clone(), placed.group.clone())];
                let new = group.iter().rfind(|alloc| alloc.index == placed.index).unwrap();
                let Some(path) = &record.spec_of(new).unwrap().placement.distinct else { continue };
                let value = attribute(&after.state, placed.node, path);
                prop_assert!(value.is_some(), "{} is on a node without {}", placed, path);
                // A decision places the fallback version first. The current version follows, under its own rules.
                let follows_without_the_rule = |other: &Alloc| {
                    let is_later = before.state.allocs.get(other.id).is_none() && other.version > new.version;
                    is_later && record.spec_of(other).unwrap().placement.distinct.as_ref() != Some(path)
                };
                let others = group.iter().filter(|other| other.index != placed.index && !follows_without_the_rule(other));
                for other in others {
                    prop_assert!(attribute(&after.state, other.node, path) != value, "{} shares its value with {}", placed, other.name());
                }
            }
            Ok(())
        })?;
    }

    #[test]
    fn system_group_runs_once_on_every_feasible_node(history in uncrowded_histories()) {
        history.play(|_, decision, after| {
            // A step can change the version that a node needs, so the placement may follow in the next decision.
            let has_step = |key: &JobKey| decision.plan.steps.iter().any(|step| step.job == *key);
            for (key, record) in after.state.jobs.iter().filter(|(key, record)| !record.stopped && !has_step(key)) {
                for (name, _) in record.current().job.groups.iter().filter(|(_, group)| group.kind.is_per_node()) {
                    let all = filled(&after.state);
                    let here = all.get(&(key.name.clone(), name.clone())).cloned().unwrap_or_default();
                    // Stopping allocations may remain if the group had a count in an earlier version.
                    let active: Vec<NodeId> =
                        here.iter().filter(|alloc| alloc.desired == Desired::Run && alloc.is_occupant()).map(|alloc| alloc.node).collect();
                    let nodes: BTreeSet<NodeId> = active.iter().copied().collect();
                    prop_assert_eq!(nodes.len(), active.len(), "{}.{} is twice on a node", key, name);
                    let Some(memory) = record.group(name) else { continue };
                    let is_held = memory.wait.as_ref().is_some_and(|wait| wait.message.starts_with("waiting for"));
                    let empty_slots = BTreeMap::from_iter(reference::empty_slots(&after.state, record, name));
                    for node in available_nodes(after, record, name, record.current().version) {
                        let slot = memory.node_slots.slot_of(node);
                        let has_ended = slot.is_some_and(|slot| {
                            memory.done.contains(&slot) || memory.failed.contains_key(&slot)
                        });
                        // During a deployment, a slot may receive the fallback, or nothing if its version has failed.
                        let index = slot.or(empty_slots.get(&node).copied()).unwrap_or(u32::MAX);
                        let version = record.slot_version(name, index);
                        let fits = version.is_some_and(|it| available_nodes(after, record, name, it.version).contains(&node));
                        let is_here = here.iter().any(|alloc| alloc.node == node);
                        let is_held = is_held || reference::awaits_removed_writer(&after.state, record, name, Some(node));
                        prop_assert!(is_here || has_ended || is_held || !fits, "{}.{} is not on {}", key, name, node);
                    }
                }
            }
            Ok(())
        })?;
    }

    #[test]
    fn no_group_waits_while_a_node_fits(history in any_histories()) {
        history.play(|_, decision, after| {
            for wait in decision.plan.waits.iter().filter(|wait| wait.count > 0 && !wait.message.starts_with("waiting for")) {
                // A slot with a volume binding waits for its node even if other nodes fit.
                if wait.message.contains("its volumes are on") || wait.message.contains("has failed and is not started") {
                    continue;
                }
                let record = after.state.jobs.get(&wait.job).unwrap();
                if !record.current().job.groups[&wait.group].kind.is_per_node() {
                    // The waiting slot may need the fallback of an unfinished deployment.
                    let progress = record.current().deployment.groups.get(&wait.group);
                    let slots = progress.into_iter().flat_map(|it| it.slots.keys().copied()).chain([u32::MAX]);
                    let versions = slots.filter_map(|index| record.slot_version(&wait.group, index));
                    let mut versions = versions.chain([record.current()]);
                    let is_full = versions.any(|it| available_nodes(after, record, &wait.group, it.version).is_empty());
                    prop_assert!(is_full || awaits_withdrawn_capacity(decision, after, &wait.job), "{:?}", wait);
                }
            }
            Ok(())
        })?;
    }

    #[test]
    fn even_spread_differs_by_at_most_one(nodes in nodes(1..13), job in jobs(), count in 1u32..30) {
        let world = spread_over_racks(&nodes, &job, count);
        let mut held: BTreeMap<String, u32> = BTreeMap::new();
        for number in 0..nodes.len() as u64 {
            let value = attribute(&world.state, crate::generators::node_id(number), "meta.rack");
            held.extend(value.map(|value| (value, 0)));
        }
        let has_no_racks = held.is_empty();
        for alloc in world.live() {
            if let Some(value) = attribute(&world.state, alloc.node, "meta.rack") {
                *held.get_mut(&value).unwrap() += 1;
            } else {
                prop_assert!(has_no_racks, "{} is on a node without a rack", alloc.name());
            }
        }
        prop_assert_eq!(world.live().len(), count as usize);
        let (least, most) = (held.values().min().copied(), held.values().max().copied());
        prop_assert!(most <= least.map(|least| least + 1), "{:?}", held);
    }
}

/// Creates a world in which one decision has placed a group that is spread over racks and fits on every node.
fn spread_over_racks(nodes: &[NodeParams], job: &crate::generators::JobParams, count: u32) -> World {
    let mut world = World::new();
    for (number, node) in nodes.iter().enumerate() {
        let mut identity = node.identity(number as u64);
        identity.capacity.cpu_millis = 64_000;
        identity.capacity.memory_bytes = 64 << 30;
        world.register(identity, vec![]);
    }
    let mut job = job.job(0);
    job.kind = proto::model::JobType::Service;
    let mut group = job.groups.remove("a").unwrap();
    (group.kind, group.count) = (job.kind, count);
    group.ports.clear();
    group.depends_on.clear();
    let spread = Spread { over: "meta.rack".into(), weight: 50, targets: BTreeMap::new() };
    group.placement = proto::model::Placement { spread: vec![spread], ..Default::default() };
    job.groups = BTreeMap::from([("a".to_owned(), group)]);
    job.key = key(0);
    world.put(job);
    let plan = world.decide().plan;
    world.plan(plan);
    world
}
