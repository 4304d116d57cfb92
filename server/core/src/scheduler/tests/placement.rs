//! Constraints, affinities and spreads.

use std::collections::BTreeMap;

use std::collections::BTreeSet;

use proto::model::{Affinity, Placement, Spread, Volume, VolumeSource};

use super::*;
use crate::scheduler::{SchedulerState, may_fit, schedule_with};

/// Creates one node per entry, in the rack of that name. An empty name means no rack.
fn racks(racks: &[&str]) -> World {
    let mut world = World::new(0);
    for (number, rack) in racks.iter().enumerate() {
        let mut identity = node_identity(number as u64);
        if !rack.is_empty() {
            identity.attributes.insert("meta.rack".into(), (*rack).to_owned());
        }
        world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
    }
    world
}

fn with_placement(count: u32, placement: Placement) -> Job {
    let mut job = job("web", count);
    job.groups.values_mut().for_each(|group| group.placement = placement.clone());
    job
}

fn constrained(count: u32, text: &str) -> Job {
    with_placement(count, Placement { constraints: vec![text.to_owned()], ..Placement::default() })
}

/// Returns the number of `web` allocations by node index.
fn allocs_per_node(world: &World) -> BTreeMap<u64, usize> {
    let mut by_node = BTreeMap::new();
    for id in world.live("web") {
        *by_node.entry(world.alloc(id).node.0 - world.node(0).0).or_default() += 1;
    }
    by_node
}

fn place_job(mut world: World, job: Job) -> (BTreeMap<u64, usize>, String) {
    world.put(job);
    world.settle();
    let record = world.state.jobs.get(&JobKey::new("default", "web")).expect("the job");
    let wait = record.group("web").and_then(|group| group.wait.clone());
    (allocs_per_node(&world), wait.map_or_else(String::new, |wait| wait.message))
}

#[test]
fn constraint_excludes_nodes_and_is_reported() {
    let world = || racks(&["r1", "r1", "r2"]);
    assert_eq!(place_job(world(), constrained(2, "meta.rack == 'r2'")).0, [(2, 2)].into());
    let (none, reason) = place_job(world(), constrained(1, "meta.rack == 'r9'"));
    assert_eq!((none.len(), reason.as_str()), (0, "3 of 3 nodes are excluded by `meta.rack == 'r9'`"));
    assert_eq!(
        place_job(world(), constrained(1, "node.name == 'n1'")).0,
        [(1, 1)].into(),
        "name constraints are evaluated per node"
    );
}

#[test]
fn blocked_job_is_placed_when_a_node_matches() {
    let mut world = racks(&["r1"]);
    world.put(constrained(1, "meta.rack == 'r2'"));
    world.settle();
    let mut identity = node_identity(0);
    identity.attributes.insert("meta.rack".into(), "r2".into());
    world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
    let key = JobKey::new("default", "web");
    let gained = BTreeSet::from([world.node(0)]);
    assert!(may_fit(&world.state, &key, &gained, world.state.now, &mut SchedulerState::default()));
    world.settle();
    assert_eq!(allocs_per_node(&world), [(0, 1)].into());
}

#[test]
fn job_is_pinned_by_node_name_or_id() {
    let pin =
        |node: &str| with_placement(1, Placement { node: Some(node.to_owned()), ..Placement::default() });
    assert_eq!(place_job(racks(&["", "", ""]), pin("n2")).0, [(2, 1)].into());
    let id = node_identity(1).id.to_string();
    assert_eq!(place_job(racks(&["", "", ""]), pin(&id)).0, [(1, 1)].into());
    let (_, reason) = place_job(racks(&["", ""]), pin("n7"));
    assert_eq!(reason, "2 of 2 nodes are not `n7`, the node that the job is pinned to");
}

#[test]
fn host_volume_requires_a_node_that_declares_it() {
    let mut world = racks(&["", ""]);
    let mut identity = node_identity(1);
    identity.attributes.insert("volume.pgdata".into(), "/srv/pg".into());
    world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
    let with_volume = |name: &str| {
        let mut job = job("web", 1);
        let volume = Volume::new(VolumeSource::Host(name.to_owned()));
        job.groups.values_mut().for_each(|group| drop(group.volumes.insert("data".into(), volume.clone())));
        job
    };
    let (by_node, reason) = place_job(world, with_volume("pgdata"));
    assert_eq!((by_node, reason.as_str()), ([(1, 1)].into(), ""));
    let (_, reason) = place_job(racks(&[""]), with_volume("pgdata"));
    assert_eq!(reason, "the only node does not have all of the volumes pgdata");
}

#[test]
fn path_volume_requires_a_node_that_allows_it() {
    let mut world = racks(&["", ""]);
    let mut identity = node_identity(1);
    identity.attributes.insert("volume./srv".into(), "1".into());
    world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
    let with_path = |path: &str| {
        let mut job = job("web", 1);
        let volume = Volume::new(VolumeSource::Path(path.to_owned()));
        job.groups.values_mut().for_each(|group| drop(group.volumes.insert("data".into(), volume.clone())));
        job
    };
    let mut identity = node_identity(1);
    identity.attributes.insert("volume./srv".into(), "namespaces=blog,shop".into());
    let mut limited = racks(&["", ""]);
    limited.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
    assert!(place_job(limited, with_path("/srv/shop/data")).0.is_empty(), "the job has another namespace");
    let (by_node, reason) = place_job(world, with_path("/srv/shop/data"));
    assert_eq!((by_node, reason.as_str()), ([(1, 1)].into(), ""));
    let (_, reason) = place_job(racks(&[""]), with_path("/srv/shop"));
    assert_eq!(reason, "the only node does not allow mounting /srv/shop");
}

#[test]
fn affinity_prefers_nodes_without_excluding_others() {
    let with_affinity = |when: &str, weight: i8| {
        let affinities = vec![Affinity { when: when.to_owned(), weight }];
        with_placement(2, Placement { affinities, ..Placement::default() })
    };
    let world = || racks(&["r1", "r2", "r1"]);
    assert_eq!(place_job(world(), with_affinity("meta.rack == 'r2'", 50)).0, [(1, 2)].into());
    assert_eq!(place_job(world(), with_affinity("meta.rack == 'r1'", -50)).0, [(1, 2)].into());
    let large = |job: Job| with_resources(job, 3000, 1 << 20);
    assert_eq!(
        place_job(world(), large(with_affinity("meta.rack == 'r2'", 100))).0.len(),
        2,
        "the second allocation goes to a node with free capacity"
    );
}

#[test]
fn spread_is_even_or_follows_its_targets() {
    let spread = |count: u32, targets: &[(&str, u8)]| {
        let targets = targets.iter().map(|(rack, share)| ((*rack).to_owned(), *share)).collect();
        let spread = vec![Spread { over: "meta.rack".into(), weight: 50, targets }];
        with_placement(count, Placement { spread, ..Placement::default() })
    };
    let all = ["r1", "r2", "r2", "r2", "r3", "r3"];
    let by_rack = |by_node: BTreeMap<u64, usize>| {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        by_node.into_iter().for_each(|(node, count)| *counts.entry(all[node as usize]).or_default() += count);
        counts.into_values().collect::<Vec<_>>()
    };
    assert_eq!(by_rack(place_job(racks(&all), spread(9, &[])).0), [3, 3, 3]);
    assert_eq!(by_rack(place_job(racks(&all), spread(10, &[("r1", 50), ("r2", 30)])).0), [5, 3, 2]);
    let mut world = racks(&all);
    world.put(spread(3, &[]));
    world.settle();
    assert_eq!(by_rack(place_job(world, spread(6, &[])).0), [2, 2, 2], "existing allocations are counted");
}

#[test]
fn distinct_allocations_never_share_a_value() {
    let distinct = |count: u32, attribute: &str| {
        with_placement(count, Placement { distinct: Some(attribute.to_owned()), ..Placement::default() })
    };
    let world = || racks(&["r1", "r1", "r2", ""]);
    let (by_node, reason) = place_job(world(), distinct(3, "meta.rack"));
    assert_eq!(by_node.len(), 2);
    assert_eq!(
        reason,
        "3 of 4 nodes have the same `meta.rack` as another allocation of the group, 1 of 4 nodes has no `meta.rack`, which must be distinct"
    );
    let (by_node, reason) = place_job(world(), distinct(5, "node"));
    assert_eq!((by_node.len(), by_node.values().max()), (4, Some(&1)));
    assert_eq!(reason, "4 of 4 nodes already have an allocation of the group");
}

#[test]
fn feasibility_cache_does_not_change_decisions() {
    let mut world = racks(&["r1", "r2"]);
    world.put(constrained(2, "meta.rack == 'r2'"));
    let keys = [JobKey::new("default", "web")];
    let mut memory = SchedulerState::default();
    let first = schedule_with(&world.state, &keys, world.state.now, &mut memory);
    assert_eq!(first, schedule_with(&world.state, &keys, world.state.now, &mut memory));
    assert_eq!(first, schedule(&world.state, &keys, world.state.now));
    // Changing a node's rack invalidates the cache.
    let mut identity = node_identity(1);
    identity.attributes.insert("meta.rack".into(), "r1".into());
    world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
    let after = schedule_with(&world.state, &keys, world.state.now, &mut memory);
    assert!(after.placements.is_empty() && after == schedule(&world.state, &keys, world.state.now));
}

#[test]
fn affinity_and_spread_of_equal_weight_cancel_out() {
    let affinities = vec![Affinity { when: "meta.rack == 'r1'".to_owned(), weight: 50 }];
    let spread = vec![Spread { over: "meta.rack".into(), weight: 50, targets: BTreeMap::new() }];
    let job = with_placement(2, Placement { affinities, spread, ..Placement::default() });
    // A second allocation in r1 has a spread penalty of 50, which cancels the affinity. The lower node ID
    // wins the tie.
    assert_eq!(place_job(racks(&["r1", "r2", "r1"]), job).0, [(0, 1), (1, 1)].into());
}

#[test]
fn spread_prefers_nodes_that_have_the_attribute() {
    let spread = vec![Spread { over: "meta.rack".into(), weight: 50, targets: BTreeMap::new() }];
    let job = with_placement(2, Placement { spread, ..Placement::default() });
    assert_eq!(place_job(racks(&["", "r1", "r2", "r3", "r4"]), job).0, [(1, 1), (2, 1)].into());
}

#[test]
fn drained_allocation_moves_within_its_distinct_value() {
    let mut world = racks(&["a", "b", "b", "a"]);
    world.put(with_placement(2, Placement { distinct: Some("meta.rack".into()), ..Placement::default() }));
    world.settle_healthy();
    assert_eq!(allocs_per_node(&world), [(0, 1), (1, 1)].into());

    world.drain(0, None);
    for _ in 0..10 {
        world.advance(5000);
        world.settle_healthy();
    }
    assert_eq!(allocs_per_node(&world), [(1, 1), (3, 1)].into());
}

#[test]
fn new_constraints_replace_only_a_group_that_violates_them() {
    let deploy = |world: &mut World, count: u32, constraint: &str| {
        world.put(constrained(count, constraint));
        for _ in 0..10 {
            world.advance(11_000);
            world.settle_healthy();
        }
        world.live("web")
    };
    let mut world = racks(&["a", "b"]);
    let first = deploy(&mut world, 1, r#"meta.rack == "a""#);
    assert_eq!(deploy(&mut world, 1, r#"meta.rack != "c""#), first);

    deploy(&mut world, 2, r#"meta.rack != "c""#);
    assert_eq!(allocs_per_node(&world), [(0, 1), (1, 1)].into());
    deploy(&mut world, 2, r#"meta.rack == "a""#);
    assert_eq!(allocs_per_node(&world), [(0, 2)].into());
}
