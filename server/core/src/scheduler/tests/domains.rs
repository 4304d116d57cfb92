//! Spreading over failure domains.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proto::model::{Affinity, Placement, Spread};

use super::*;

/// Creates one node per entry, in the failure domain of that name. An empty name means no domain.
fn domains(domains: &[&str]) -> World {
    let mut world = World::new(0);
    for (number, domain) in domains.iter().enumerate() {
        let mut identity = node_identity(number as u64);
        identity.failure_domain = Some((*domain).to_owned()).filter(|domain| !domain.is_empty());
        world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
    }
    world
}

/// Submits the job and returns the number of `web` allocations on each node.
fn allocs_per_node(world: &mut World, job: Job) -> Vec<usize> {
    world.put(job);
    world.settle();
    let mut counts = vec![0; world.state.nodes.len()];
    for id in world.live("web").into_iter().filter(|id| world.alloc(*id).is_active()) {
        counts[world.index_of(world.alloc(id).node) as usize] += 1;
    }
    counts
}

fn with_placement(job: Job, placement: Placement) -> Job {
    let mut job = job;
    job.groups.values_mut().for_each(|group| group.placement = placement.clone());
    job
}

#[test]
fn group_spreads_over_domains_before_nodes() {
    assert_eq!(allocs_per_node(&mut domains(&["a", "a", "a", "b"]), job("web", 2)), [1, 0, 0, 1]);
    assert_eq!(
        allocs_per_node(&mut domains(&["a", "a", "a", "b"]), job("web", 4)),
        [1, 1, 0, 2],
        "no domain holds more than half"
    );
    assert_eq!(allocs_per_node(&mut domains(&["a", "a", "b", "b"]), job("web", 5)), [2, 1, 1, 1]);
}

#[test]
fn node_without_domain_counts_as_its_own_domain() {
    let half_named = || domains(&["a", "a", "a", "", "", ""]);
    assert_eq!(allocs_per_node(&mut half_named(), job("web", 4)), [1, 0, 0, 1, 1, 1]);
    assert_eq!(
        allocs_per_node(&mut half_named(), job("web", 8)),
        [1, 1, 0, 2, 2, 2],
        "each node without a domain gets as many allocations as the named domain"
    );
}

#[test]
fn spread_counts_existing_allocations_and_survives_domain_loss() {
    let mut world = domains(&["a", "a", "b", "b", "c", "c"]);
    assert_eq!(allocs_per_node(&mut world, job("web", 3)), [1, 0, 1, 0, 1, 0]);
    assert_eq!(allocs_per_node(&mut world, job("web", 6)), [1; 6]);
    for number in 0..2 {
        world.lose(world.node(number));
    }
    assert_eq!(allocs_per_node(&mut world, job("web", 6)), [0, 0, 2, 1, 2, 1]);
    world.check();
}

#[test]
fn full_domain_overflows_into_other_domains() {
    let large = with_resources(job("web", 4), 3000, 1 << 20);
    assert_eq!(allocs_per_node(&mut domains(&["a", "b", "b", "b"]), large), [1; 4]);
}

#[test]
fn job_placement_rules_override_domain_spreading() {
    let spread = Spread { over: "node".into(), weight: 50, targets: BTreeMap::new() };
    let over_nodes =
        with_placement(job("web", 4), Placement { spread: vec![spread], ..Placement::default() });
    assert_eq!(allocs_per_node(&mut domains(&["a", "a", "a", "b"]), over_nodes), [1; 4]);
    let affinities = vec![Affinity { when: "node.failure_domain == 'a'".into(), weight: 10 }];
    let with_affinity = with_placement(job("web", 3), Placement { affinities, ..Placement::default() });
    assert_eq!(allocs_per_node(&mut domains(&["a", "a", "b"]), with_affinity), [2, 1, 0]);
    let distinct = Placement { distinct: Some("failure_domain".into()), ..Placement::default() };
    assert_eq!(
        allocs_per_node(&mut domains(&["a", "a", "b"]), with_placement(job("web", 3), distinct)),
        [1, 0, 1]
    );
}

proptest! {
    #[test]
    fn domain_counts_differ_by_at_most_one(named in proptest::collection::vec(0usize..4, 1..12), count in 2u32..40) {
        let names = ["", "a", "b", "c"];
        let nodes: Vec<&str> = named.iter().map(|number| names[*number]).collect();
        let counts = allocs_per_node(&mut domains(&nodes), job("web", count));
        let mut held: BTreeMap<String, usize> = BTreeMap::new();
        for (number, (domain, count)) in nodes.iter().zip(&counts).enumerate() {
            let domain = if domain.is_empty() { format!("node {number}") } else { (*domain).to_owned() };
            *held.entry(domain).or_default() += count;
        }
        // Every node has capacity for 40 of these allocations.
        let (least, most) = (held.values().min().copied(), held.values().max().copied());
        prop_assert!(most <= least.map(|least| least + 1), "{:?}: {:?}", nodes, counts);
        prop_assert_eq!(counts.iter().sum::<usize>(), count as usize);
    }

    #[test]
    fn single_node_domains_behave_like_no_domains(count in 2u32..20) {
        let mut named = domains(&["a", "b", "c", "d"]);
        let mut unnamed = domains(&["", "", "", ""]);
        prop_assert_eq!(allocs_per_node(&mut named, job("web", count)), allocs_per_node(&mut unnamed, job("web", count)));
    }
}
