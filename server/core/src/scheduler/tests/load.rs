//! The default placement spreads the load of different jobs.

use super::*;

/// Returns the number of active allocations on each node.
pub(super) fn counts(world: &World) -> Vec<usize> {
    let on = |node| world.state.allocs.iter().filter(|(_, it)| it.is_active() && it.node == node).count();
    world.state.nodes.iter().map(|(id, _)| on(*id)).collect()
}

/// Returns a cluster with nodes of these numbers of cores, and 2 GiB per core.
pub(super) fn with_cores(cores: &[u64]) -> World {
    let mut world = World::new(0);
    for (number, cores) in (0..).zip(cores) {
        let mut identity = node_identity(number);
        identity.capacity = Resources { cpu_millis: cores * 1000, memory_bytes: cores << 31 };
        world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
    }
    world
}

fn put_singles(world: &mut World, numbers: std::ops::Range<u32>, cpu_millis: u64) {
    for number in numbers {
        world.put(with_resources(job(&format!("job-{number}"), 1), cpu_millis, cpu_millis << 20));
    }
    world.settle();
}

#[test]
fn jobs_of_one_decision_are_spread_with_and_without_reservations() {
    for cpu_millis in [0, 50, 1000] {
        let mut world = World::new(3);
        put_singles(&mut world, 0..11, cpu_millis);
        assert_eq!(counts(&world), [4, 4, 3], "{cpu_millis}m");
    }
}

#[test]
fn small_reservation_does_not_keep_jobs_without_one_off_its_node() {
    let mut world = World::new(3);
    put_singles(&mut world, 0..1, 10);
    put_singles(&mut world, 1..12, 0);
    assert_eq!(counts(&world), [4, 4, 4]);
}

#[test]
fn large_reservation_counts_for_more_than_small_ones() {
    let mut world = World::new(2);
    put_singles(&mut world, 0..1, 3000);
    put_singles(&mut world, 1..6, 100);
    assert_eq!(counts(&world), [1, 5]);
}

#[test]
fn every_node_is_used_and_larger_nodes_take_more() {
    for cpu_millis in [0, 100] {
        let mut world = with_cores(&[2, 4, 16]);
        put_singles(&mut world, 0..1, cpu_millis);
        assert_eq!(counts(&world), [0, 0, 1], "the largest empty node comes first");
        put_singles(&mut world, 1..3, cpu_millis);
        assert_eq!(counts(&world), [1, 1, 1]);
        put_singles(&mut world, 3..22, cpu_millis);
        assert_eq!(counts(&world), [2, 4, 16]);
    }
}

#[test]
fn colocated_jobs_are_spread() {
    let mut world = World::new(3);
    for name in ["a", "b", "c"] {
        world.put(Job { colocate: true, ..with_resources(job(name, 2), 0, 0) });
    }
    world.settle();
    assert_eq!(counts(&world), [2, 2, 2]);
}

#[test]
fn start_first_deployment_keeps_the_balance() {
    let mut world = World::new(3);
    for name in ["a", "b", "c"] {
        world.put(job(name, 1));
    }
    for name in ["d", "e", "f"] {
        let mut job = job(name, 1);
        job.groups.values_mut().for_each(|it| it.update.order = Some(proto::model::Order::StartFirst));
        world.put(job);
    }
    (0..3).for_each(|_| world.settle_healthy());
    let old = world.alloc(world.live("e")[0]).clone();
    let spec = world.state.jobs.get(&old.job).expect("the job").current().job.as_ref().clone();
    world.put(with_resources(spec, 101, 64 << 20));
    (0..4).for_each(|_| world.settle_healthy());
    let new = world.alloc(world.live("e")[0]);
    assert_eq!((new.id != old.id, new.node, counts(&world)), (true, old.node, vec![2, 2, 2]));
}
