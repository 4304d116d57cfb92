//! Advice for groups that cannot be placed.

use proto::model::{Affinity, Placement, Spread};

use super::*;
use crate::scheduler::advice;
use crate::state::{DecidingScore, RunnerUp};

/// Submits the job, schedules it and returns the placement advice.
fn advice_for(world: &mut World, job: Job) -> String {
    let key = job.key.clone();
    world.put(job);
    world.settle();
    let record = world.state.jobs.get(&key).expect("the job");
    advice(&world.state, record, &key.name)
}

fn with_placement(job: Job, placement: Placement) -> Job {
    let mut job = job;
    job.groups.values_mut().for_each(|group| group.placement = placement.clone());
    job
}

#[test]
fn suggests_uncordoning_a_node_that_would_fit() {
    let mut world = World::new(2);
    cordon(&mut world, 0);
    cordon(&mut world, 1);
    assert_eq!(advice_for(&mut world, job("web", 1)), "n0 would fit: run `minijob node uncordon n0`");
}

#[test]
fn names_the_closest_node_when_capacity_is_insufficient() {
    let mut world = World::new(2);
    world.put(with_resources(job("a", 1), 1000, 6 << 30));
    world.put(with_resources(job("b", 1), 1000, 5 << 30));
    world.settle();
    let text = advice_for(&mut world, with_resources(job("web", 1), 100, 4 << 30));
    assert_eq!(
        text,
        "n1 is closest with 3GiB of memory free (see `minijob node status n1`); request less under `resources`, or add a node"
    );
    let text = advice_for(&mut world, with_resources(job("web", 3), 100, 3 << 30));
    assert!(text.ends_with("or scale down with `minijob scale web 1`"), "{text}");
}

#[test]
fn reports_request_larger_than_every_node() {
    let text = advice_for(&mut World::new(1), with_resources(job("web", 1), 9000, 1 << 20));
    assert_eq!(
        text,
        "no node is large enough: n0 has 4 cores in total; request less under `resources`, or add a larger node"
    );
}

#[test]
fn suggests_stopping_the_job_that_holds_the_port() {
    let mut world = World::new(1);
    world.put(on_port(job("old", 1), 8080));
    world.settle();
    let text = advice_for(&mut world, on_port(job("web", 1), 8080));
    assert_eq!(text, "free port 8080 on n0 with `minijob stop old`, or use another port");
    let mut alone = World::new(1);
    let text = advice_for(&mut alone, on_port(job("web", 2), 8080));
    assert!(
        text.contains("omit the number under `ports` to get a dynamic port")
            && text.contains("`minijob scale web 1`"),
        "{text}"
    );
}

#[test]
fn reports_matching_node_count_per_constraint() {
    let constraints = vec!["node.name == 'n1'".to_owned(), "meta.rack == 'r9'".to_owned()];
    let text = advice_for(
        &mut World::new(3),
        with_placement(job("web", 1), Placement { constraints, ..Placement::default() }),
    );
    assert_eq!(
        text,
        "`node.name == 'n1'` matches 1 of 3 nodes, `meta.rack == 'r9'` matches 0 of 3 nodes; `minijob node status NODE` shows a node's attributes"
    );
    let distinct = Placement { distinct: Some("node".into()), ..Placement::default() };
    let text = advice_for(&mut World::new(2), with_placement(job("web", 3), distinct));
    assert_eq!(text, "add a node with another value, or scale down with `minijob scale web 2`");
}

#[test]
fn suggests_restarting_the_agent_of_a_down_node() {
    let mut world = World::new(1);
    world.lose(world.node(0));
    let text = advice_for(&mut world, job("web", 1));
    assert_eq!(text, "restart the agent on n0; `minijob node status n0` shows when the node went down");
    assert_eq!(
        advice_for(&mut World::new(0), job("web", 1)),
        "add a node by running `minijob agent` on a host"
    );
}

#[test]
fn advice_changes_without_a_new_event() {
    let mut world = World::new(2);
    world.put(with_resources(job("a", 1), 1000, 6 << 30));
    world.put(with_resources(job("b", 1), 1000, 6 << 30));
    world.settle();
    let before = advice_for(&mut world, with_resources(job("web", 1), 100, 4 << 30));
    let revision = world.state.revision;
    let id = world.live("b")[0];
    world.apply(Kind::StopJob { key: JobKey::new("default", "b"), purge: false });
    world.settle();
    let status = AllocStatus::new(id, 9, AllocState::Stopped, vec![]);
    world.report_on(world.alloc(id).node, status);
    world.put(with_resources(job("c", 1), 1000, 5 << 30));
    world.settle();
    let record = world.state.jobs.get(&JobKey::new("default", "web")).expect("the job");
    assert_ne!(advice(&world.state, record, "web"), before);
    assert!(
        record
            .group("web")
            .and_then(|group| group.wait.as_ref())
            .is_some_and(|wait| wait.since <= world.state.now)
    );
    let event_count =
        world.state.events_of_job(&record.key).filter(|event| event.revision > revision).count();
    assert_eq!(event_count, 0, "no further event is emitted");
}

/// The runner-up of the first placement.
fn runner_up(world: &World) -> Option<(u64, DecidingScore)> {
    let decision = decide(&world.state);
    let next: Option<RunnerUp> = decision.placements[0].runner_up;
    next.map(|next| (world.index_of(next.node), next.deciding_score))
}

#[test]
fn runner_up_is_recorded_with_the_deciding_score() {
    let with = |nodes: u64, job: Job| {
        let mut world = World::new(nodes);
        world.put(job);
        runner_up(&world)
    };
    assert_eq!(with(1, job("web", 1)), None, "there is no other node");
    assert_eq!(with(3, job("web", 1)), Some((1, DecidingScore::Id)));
    let affinities = vec![Affinity { when: "node.name == 'n2'".into(), weight: 10 }];
    let with_affinity = with_placement(job("web", 1), Placement { affinities, ..Placement::default() });
    assert_eq!(with(3, with_affinity), Some((0, DecidingScore::Affinity)));
    for (mut filled, expected) in
        [(World::new(2), (0, DecidingScore::Load)), (World::packing(2), (1, DecidingScore::BinPack))]
    {
        filled.put(job("a", 1));
        filled.settle();
        filled.put(job("web", 1));
        assert_eq!(runner_up(&filled), Some(expected));
    }
    let mut more = World::new(2);
    more.put(job("web", 1));
    more.settle();
    more.put(job("web", 2));
    assert_eq!(runner_up(&more), Some((0, DecidingScore::AntiAffinity)));
}

#[test]
fn spread_and_failure_domain_are_reported_as_deciding_scores() {
    let racks = |by: fn(&mut proto::model::NodeIdentity, String)| {
        let mut world = World::new(0);
        for number in 0..3u64 {
            let mut identity = node_identity(number);
            by(&mut identity, format!("r{}", number / 2));
            world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
        }
        world
    };
    let grow = |world: &mut World, job: fn(u32) -> Job| {
        world.put(job(1));
        world.settle();
        world.put(job(2));
        runner_up(world)
    };
    let mut domains = racks(|identity, rack| identity.failure_domain = Some(rack));
    assert_eq!(grow(&mut domains, |count| job("web", count)), Some((1, DecidingScore::Domain)));
    let mut spread = racks(|identity, rack| drop(identity.attributes.insert("meta.rack".into(), rack)));
    let over_racks = |count| {
        let spread = Spread { over: "meta.rack".into(), weight: 50, targets: Default::default() };
        with_placement(job("web", count), Placement { spread: vec![spread], ..Placement::default() })
    };
    assert_eq!(grow(&mut spread, over_racks), Some((1, DecidingScore::Spread)));
}
