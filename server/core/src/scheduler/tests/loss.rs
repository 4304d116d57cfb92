//! Simulation of node loss.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proto::model::Placement;

use super::*;
use crate::scheduler::{Loss, simulate_loss};

fn simulate_without(world: &World, nodes: &[u64], first: Vec<Job>) -> Loss {
    let lost: BTreeSet<_> = nodes.iter().map(|number| world.node(*number)).collect();
    let revision = world.state.revision;
    let loss = simulate_loss(&world.state, first, &lost, world.state.now).expect("the simulation succeeds");
    assert_eq!(world.state.revision, revision, "nothing is written");
    loss
}

/// Creates three nodes. Each runs one allocation and has capacity for two.
fn busy() -> World {
    let mut world = World::new(3);
    world.put(with_resources(job("web", 3), 1500, 3 << 30));
    for _ in 0..3 {
        world.settle_healthy();
    }
    world
}

#[test]
fn predicted_moves_match_the_real_rescheduling() {
    let mut world = busy();
    let loss = simulate_without(&world, &[0], vec![]);
    assert_eq!((loss.moves(), loss.unplaced()), (1, 0));
    let group = &loss.jobs[&JobKey::new("default", "web")]["web"];
    let (index, from, to) = group.moves[0];
    assert_eq!((world.index_of(from), group.unplaced.is_none()), (0, true));
    // Now lose the node for real.
    world.lose(world.node(0));
    world.settle();
    let live = world.live("web").into_iter().map(|id| world.alloc(id));
    let nodes_after = live.filter(|alloc| alloc.is_active() && alloc.index == index).map(|alloc| alloc.node);
    assert_eq!(nodes_after.collect::<Vec<_>>(), [to], "the simulation and the scheduler agree");
}

#[test]
fn unplaced_allocations_are_reported_with_cause_and_advice() {
    let loss = simulate_without(&busy(), &[0, 1], vec![]);
    assert_eq!((loss.moves(), loss.unplaced()), (1, 1));
    let group = &loss.jobs[&JobKey::new("default", "web")]["web"];
    let shortage = group.unplaced.as_ref().expect("one allocation is unplaced");
    assert!(
        shortage.message.contains("1 of 3 nodes lacks cpu")
            && shortage.message.contains("2 of 3 nodes are down"),
        "{shortage:?}"
    );
    assert!(shortage.advice.contains("`minijob scale web 2`"), "{shortage:?}");
}

#[test]
fn already_unplaced_jobs_are_not_attributed_to_the_loss() {
    let mut world = busy();
    world.put(with_resources(job("big", 1), 4000, 8 << 30));
    world.settle();
    let loss = simulate_without(&world, &[2], vec![]);
    assert_eq!((loss.moves(), loss.unplaced(), loss.jobs.len()), (1, 0, 1));
}

#[test]
fn simulation_includes_jobs_not_yet_submitted() {
    let world = busy();
    let more = with_resources(job("more", 3), 1500, 3 << 30);
    assert_eq!(simulate_without(&world, &[0], vec![]).unplaced(), 0);
    let loss = simulate_without(&world, &[0], vec![more]);
    assert_eq!(loss.unplaced(), 2, "six allocations fill all three nodes, so two are unplaced");
}

#[test]
fn pinned_job_is_unplaced_without_its_node() {
    let mut world = World::new(2);
    let mut pinned = job("web", 1);
    let placement = Placement { node: Some("n1".into()), ..Placement::default() };
    pinned.groups.values_mut().for_each(|group| group.placement = placement.clone());
    world.put(pinned);
    world.settle_healthy();
    assert_eq!(simulate_without(&world, &[1], vec![]).unplaced(), 1);
    assert_eq!(simulate_without(&world, &[0], vec![]), Loss::default(), "nothing runs there");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn every_lost_allocation_is_moved_or_unplaced(counts in proptest::collection::vec((1u32..5, 200u64..1500), 1..6), lost in proptest::collection::btree_set(0u64..4, 1..4)) {
        let mut world = World::new(4);
        for (number, (count, cpu)) in counts.iter().enumerate() {
            world.put(with_resources(job(&format!("j{number}"), *count), *cpu, 64 << 20));
        }
        for _ in 0..3 {
            world.settle_healthy();
        }
        let nodes: Vec<u64> = lost.into_iter().collect();
        let mut affected: BTreeMap<String, u64> = BTreeMap::new();
        for (_, alloc) in world.state.allocs.iter().filter(|(_, alloc)| alloc.is_active()) {
            if nodes.contains(&world.index_of(alloc.node)) {
                *affected.entry(alloc.job.name.clone()).or_default() += 1;
            }
        }
        let loss = simulate_without(&world, &nodes, vec![]);
        let accounted: BTreeMap<String, u64> = loss.jobs.iter().map(|(key, groups)| {
            let of = |group: &crate::scheduler::GroupLoss| group.moves.len() as u64 + group.unplaced.as_ref().map_or(0, |shortage| u64::from(shortage.count));
            (key.name.clone(), groups.values().map(of).sum())
        }).collect();
        prop_assert_eq!(accounted, affected);
    }
}
