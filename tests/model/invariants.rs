//! Invariants of every scheduling decision, checked over random histories.

use std::collections::{BTreeMap, BTreeSet};

use jobspec::expr::{NodeAttributes, Path};
use proptest::prelude::*;
use proto::ids::NodeId;
use proto::model::{Desired, Spread};
use server_core::scheduler::schedule;
use server_core::state::{Alloc, JobRecord, Outcome, State, read_snapshot, write_snapshot};

use crate::generators::{NodeParams, jobs, key, nodes};
use crate::history::{any_histories, cases, histories};
use crate::reference::{self, Reservations};
use crate::world::World;

/// Returns the value of a node attribute.
fn attribute(state: &State, node: NodeId, path: &str) -> Option<String> {
    let path: Path = path.parse().unwrap();
    NodeAttributes::new(&state.nodes.get(&node)?.identity).value(&path)
}

/// Returns the nodes that can fit another allocation of the group and are not reserved for another group.
fn available_nodes(world: &World, record: &JobRecord, group: &str) -> Vec<NodeId> {
    let mut feasible = reference::fitting_nodes(&world.state, record, group, &Reservations::default());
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
    fn second_decision_changes_nothing(history in histories()) {
        history.play(|_, _, after| {
            let again = after.decide().plan;
            // A wait message may change because a port has a new holder, but no allocation moves.
            prop_assert_eq!((again.items, again.stops, again.updates), Default::default());
            Ok(())
        })?;
    }

    #[test]
    fn distinct_allocations_never_share_a_value(history in histories()) {
        history.play(|_, decision, after| {
            for placed in &decision.placements {
                let record = after.state.jobs.get(&placed.job).unwrap();
                let Some(path) = &record.current().job.groups[&placed.group].placement.distinct else { continue };
                let value = attribute(&after.state, placed.node, path);
                prop_assert!(value.is_some(), "{} is on a node without {}", placed, path);
                let all = filled(&after.state);
                let group = &all[&(placed.job.name.clone(), placed.group.clone())];
                let others = group.iter().filter(|other| other.index != placed.index);
                for other in others {
                    prop_assert!(attribute(&after.state, other.node, path) != value, "{} shares its value with {}", placed, other.name());
                }
            }
            Ok(())
        })?;
    }

    #[test]
    fn system_group_runs_once_on_every_feasible_node(history in histories()) {
        history.play(|_, _, after| {
            for (key, record) in after.state.jobs.iter().filter(|(_, record)| !record.stopped) {
                for (name, _) in record.current().job.groups.iter().filter(|(_, group)| group.kind.is_per_node()) {
                    let all = filled(&after.state);
                    let here = all.get(&(key.name.clone(), name.clone())).cloned().unwrap_or_default();
                    // Stopping allocations may remain if the group had a count in an earlier version.
                    let active: Vec<NodeId> =
                        here.iter().filter(|alloc| alloc.desired == Desired::Run).map(|alloc| alloc.node).collect();
                    let nodes: BTreeSet<NodeId> = active.iter().copied().collect();
                    prop_assert_eq!(nodes.len(), active.len(), "{}.{} is twice on a node", key, name);
                    let Some(memory) = record.group(name) else { continue };
                    let is_held = memory.wait.as_ref().is_some_and(|wait| wait.message.starts_with("waiting for"));
                    for node in available_nodes(after, record, name) {
                        let slot = memory.node_slots.slot_of(node);
                        let has_ended = slot.is_some_and(|slot| {
                            memory.done.contains(&slot) || memory.failed.contains_key(&slot)
                        });
                        let is_here = here.iter().any(|alloc| alloc.node == node);
                        prop_assert!(is_here || has_ended || is_held, "{}.{} is not on {}", key, name, node);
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
                if wait.message.starts_with("its volumes are on") {
                    continue;
                }
                let record = after.state.jobs.get(&wait.job).unwrap();
                if !record.current().job.groups[&wait.group].kind.is_per_node() {
                    prop_assert_eq!(available_nodes(after, record, &wait.group), vec![], "{:?}", wait);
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
