//! System groups follow the set of eligible nodes.

use std::collections::BTreeMap;

use proto::ids::Generation;
use proto::model::{Condition, Dependency, Desired, JobType, Liveness, StopReason};

use super::*;
use crate::scheduler::{DesiredSlots, desired_slots};
use crate::state::{DrainStep, LivenessChange, read_snapshot, write_snapshot};
use crate::testing::system;

fn key() -> JobKey {
    JobKey::new("default", "web")
}

fn daemon() -> Job {
    system("web", JobType::System)
}

fn next_release(mut job: Job) -> Job {
    let tasks = job.groups.values_mut().flat_map(|group| group.tasks.values_mut());
    tasks.for_each(|task| drop(task.env.insert("RELEASE".into(), "2".into())));
    job
}

fn only_in(rack: &str, mut job: Job) -> Job {
    let rule = format!("meta.rack == '{rack}'");
    job.groups.values_mut().for_each(|group| group.placement.constraints = vec![rule.clone()]);
    job
}

fn node_in(world: &mut World, number: u64, rack: &str) {
    let mut identity = node_identity(number);
    identity.attributes.insert("meta.rack".into(), rack.to_owned());
    world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
}

/// Returns the slot of each active `web` allocation by node index.
fn slots(world: &World) -> BTreeMap<u64, u32> {
    let live = world.live("web").into_iter().map(|id| world.alloc(id));
    let wanted = live.filter(|alloc| alloc.is_active() && !alloc.is_held());
    let slots: Vec<(u64, u32)> = wanted.map(|alloc| (world.index_of(alloc.node), alloc.index)).collect();
    let by_node: BTreeMap<u64, u32> = slots.iter().copied().collect();
    assert_eq!(by_node.len(), slots.len(), "two on one node: {slots:?}");
    by_node
}

fn current_desired(world: &World) -> DesiredSlots {
    desired_slots(&world.state, world.state.jobs.get(&key()).expect("the job"), "web")
}

fn wait(world: &World) -> Option<(u32, String)> {
    let wait = world.state.jobs.get(&key())?.group("web")?.wait.as_ref()?;
    Some((wait.count, wait.message.clone()))
}

/// Reports the allocation on the given node as terminal.
fn finish_on(world: &mut World, node: u64, state: AllocState) {
    let id = world.live("web").into_iter().find(|id| world.alloc(*id).node == world.node(node)).expect("one");
    let task = world.alloc(id).tasks.first().cloned();
    let status = AllocStatus::new(id, 99, state, task.into_iter().collect());
    world.report(node, status);
}

#[test]
fn runs_on_every_node_including_new_ones() {
    let mut world = World::new(3);
    world.put(daemon());
    world.settle_healthy();
    assert_eq!(slots(&world), [(0, 0), (1, 1), (2, 2)].into());
    let applied =
        world.apply(Kind::RegisterNode { identity: node_identity(3), reported: vec![], seen: None });
    assert!(applied.changes.jobs.contains(&key()), "a new node marks the job as changed");
    world.settle_healthy();
    assert_eq!(slots(&world), [(0, 0), (1, 1), (2, 2), (3, 3)].into());
    assert_eq!(current_desired(&world), DesiredSlots { slots: 4, done: 0 });
    world.check();
}

#[test]
fn cordoned_node_keeps_its_allocation_but_gets_none() {
    let mut world = World::new(2);
    let cordon = |world: &mut World, node, eligibility| {
        world.apply(Kind::NodeEligibility { node: world.node(node), eligibility })
    };
    cordon(&mut world, 1, Eligibility::Cordoned);
    world.put(daemon());
    world.settle_healthy();
    assert_eq!((slots(&world), current_desired(&world).slots), ([(0, 0)].into(), 1));
    cordon(&mut world, 0, Eligibility::Cordoned);
    world.settle_healthy();
    assert_eq!((slots(&world), current_desired(&world).slots), ([(0, 0)].into(), 1));
    let applied = cordon(&mut world, 1, Eligibility::Eligible);
    assert!(applied.changes.jobs.contains(&key()), "an uncordon marks the job as changed");
    world.settle_healthy();
    assert_eq!(slots(&world), [(0, 0), (1, 1)].into());
}

#[test]
fn lost_node_keeps_its_slot_until_it_returns() {
    let mut world = World::new(2);
    world.put(daemon());
    world.settle_healthy();
    let id = world.live("web").into_iter().find(|id| world.alloc(*id).node == world.node(0)).expect("one");
    world.lose(world.node(0));
    world.settle_healthy();
    assert_eq!((slots(&world), current_desired(&world).slots), ([(1, 1)].into(), 1));
    node_in(&mut world, 7, "r1");
    world.settle_healthy();
    assert_eq!(slots(&world), [(1, 1), (7, 2)].into(), "slot 0 belongs to the lost node");
    let status = AllocStatus::new(id, 5000, AllocState::Running, vec![]);
    world.register(0, vec![(crate::testing::CLUSTER_EPOCH, status)]);
    world.settle_healthy();
    assert_eq!(slots(&world), [(0, 0), (1, 1), (7, 2)].into());
    assert!(world.live("web").contains(&id), "the original allocation is kept");
    world.check();
}

#[test]
fn wait_count_drops_when_a_node_becomes_ineligible() {
    let mut world = World::new(4);
    let other = Dependency { job: Some("db".into()), group: None, condition: Condition::Healthy };
    let mut job = daemon();
    job.groups.values_mut().for_each(|group| group.depends_on = vec![other.clone()]);
    world.put(job);
    world.settle_healthy();
    assert_eq!(wait(&world).map(|(count, _)| count), Some(4));
    let of = |world: &World, number| world.node(number);
    let steps = [
        Kind::NodeLiveness(vec![LivenessChange {
            node: of(&world, 0),
            generation: Generation(1),
            liveness: Liveness::Down,
        }]),
        Kind::NodeEligibility { node: of(&world, 1), eligibility: Eligibility::Cordoned },
        Kind::DrainNode {
            node: of(&world, 2),
            step: DrainStep::Begin { deadline: None, maintenance_timeout: None, message: String::new() },
        },
    ];
    for (step, left) in steps.into_iter().zip([3, 2, 1]) {
        let applied = world.apply(step);
        assert!(
            applied.changes.jobs.contains(&key()),
            "the job is marked as changed despite having no allocation on the node"
        );
        world.settle_healthy();
        assert_eq!(wait(&world).map(|(count, _)| count), Some(left));
    }
    world.check();
}

#[test]
fn slot_of_purged_node_is_reused() {
    let mut world = World::new(2);
    world.put(daemon());
    world.settle_healthy();
    world.lose(world.node(0));
    world.apply(Kind::PurgeNode { node: world.node(0) });
    node_in(&mut world, 5, "r1");
    world.settle_healthy();
    assert_eq!(slots(&world), [(1, 1), (5, 0)].into());
}

#[test]
fn allocation_stops_when_node_no_longer_matches() {
    let mut world = World::new(0);
    (0..3).for_each(|number| node_in(&mut world, number, "r1"));
    world.put(only_in("r1", daemon()));
    world.settle_healthy();
    assert_eq!(slots(&world).len(), 3);
    let id = world.live("web").into_iter().find(|id| world.alloc(*id).node == world.node(2)).expect("one");
    let held = AllocStatus::new(id, 5000, AllocState::Running, vec![]);
    let mut identity = node_identity(2);
    identity.attributes.insert("meta.rack".into(), "r2".to_owned());
    let reported = vec![(crate::testing::CLUSTER_EPOCH, held, Resources::default())];
    world.apply(Kind::RegisterNode { identity, reported, seen: None });
    world.settle();
    assert_eq!(world.alloc(id).desired, Desired::Stop(StopReason::NodeUnsuitable));
    world.settle_healthy();
    assert_eq!((slots(&world).len(), current_desired(&world).slots), (2, 2));
}

#[test]
fn reports_number_of_nodes_with_insufficient_capacity() {
    let mut world = World::new(2);
    world.put(with_resources(job("big", 1), 4000, 64 << 20));
    world.settle_healthy();
    world.put(daemon());
    world.settle_healthy();
    assert_eq!(slots(&world).len(), 1);
    assert_eq!(wait(&world), Some((1, "1 of 2 nodes lacks cpu (100m requested)".to_owned())));
    world.apply(Kind::StopJob { key: JobKey::new("default", "big"), purge: false });
    world.settle_healthy();
    world.settle_healthy();
    assert_eq!((slots(&world).len(), wait(&world)), (2, None));
}

#[test]
fn reports_when_no_node_matches() {
    let mut world = World::new(2);
    world.put(only_in("r9", daemon()));
    world.settle();
    let reason = "2 of 2 nodes are excluded by `meta.rack == 'r9'`".to_owned();
    assert_eq!((wait(&world), current_desired(&world).slots), (Some((0, reason)), 0));
    node_in(&mut world, 5, "r9");
    world.settle();
    assert_eq!((wait(&world), slots(&world)), (None, [(5, 0)].into()));
}

#[test]
fn new_version_rolls_out_node_by_node() {
    let mut world = World::new(4);
    world.put(daemon());
    world.settle_healthy();
    world.put(next_release(daemon()));
    for replaced in 0..4 {
        world.settle();
        let active = slots(&world).len();
        assert!(active >= 3, "{active} of 4 run while {replaced} are replaced");
        (0..3).for_each(|_| world.settle_healthy());
    }
    world.settle_healthy();
    let versions: Vec<u64> = world.live("web").iter().map(|id| world.alloc(*id).version.0).collect();
    assert_eq!(versions, [2; 4]);
    assert_eq!(slots(&world), [(0, 0), (1, 1), (2, 2), (3, 3)].into(), "every node keeps its slot");
}

#[test]
fn full_node_does_not_block_the_rolling_update() {
    let mut world = World::new(3);
    world.put(with_resources(job("big", 1), 4000, 64 << 20));
    world.settle_healthy();
    world.put(daemon());
    world.settle_healthy();
    world.put(next_release(daemon()));
    (0..8).for_each(|_| world.settle_healthy());
    let versions: Vec<u64> = world.live("web").iter().map(|id| world.alloc(*id).version.0).collect();
    assert_eq!(versions, [2, 2], "both allocations are replaced although the third node is full");
    assert!(world.state.jobs.get(&key()).expect("the job").current().deployment.is_successful());
}

#[test]
fn rolling_update_waits_for_placement_on_new_node() {
    let mut world = World::new(3);
    world.put(daemon());
    world.settle_healthy();
    world.put(next_release(daemon()));
    node_in(&mut world, 5, "r1");
    world.settle();
    let held = world.live("web").into_iter().find(|id| world.alloc(*id).is_held()).expect("a replacement");
    let prepared = AllocStatus::new(held, 1, AllocState::Prepared, vec![]);
    world.report_on(world.alloc(held).node, prepared);
    world.settle();
    assert_eq!(slots(&world).len(), 4, "nothing stops while the new node's allocation is not healthy");
}

#[test]
fn failed_allocation_is_rescheduled_on_the_same_node() {
    let mut world = World::new(2);
    world.put(daemon());
    world.settle_healthy();
    finish_on(&mut world, 1, AllocState::Failed);
    let decision = decide(&world.state);
    assert!(
        decision.plan.items.is_empty() && decision.wake_at.contains_key(&key()),
        "rescheduling is delayed: {decision:?}"
    );
    world.advance(600_000);
    world.settle_healthy();
    assert_eq!(slots(&world), [(0, 0), (1, 1)].into());
}

#[test]
fn sysbatch_runs_once_on_every_node_including_new_ones() {
    let mut world = World::new(2);
    world.put(system("web", JobType::SysBatch));
    world.settle_healthy();
    finish_on(&mut world, 0, AllocState::Complete);
    world.settle();
    assert_eq!(
        (slots(&world), current_desired(&world)),
        ([(1, 1)].into(), DesiredSlots { slots: 2, done: 1 })
    );
    finish_on(&mut world, 1, AllocState::Complete);
    world.settle();
    assert!(slots(&world).is_empty() && current_desired(&world) == DesiredSlots { slots: 2, done: 2 });
    let complete = |world: &World| {
        let key = key();
        let events = world.state.events_of_job(&key);
        events.filter(|event| event.kind == proto::model::EventKind::JobCompleted).count()
    };
    assert_eq!(complete(&world), 1);
    node_in(&mut world, 4, "r1");
    world.settle_healthy();
    assert_eq!(
        (slots(&world), current_desired(&world)),
        ([(4, 2)].into(), DesiredSlots { slots: 3, done: 2 })
    );
    finish_on(&mut world, 4, AllocState::Complete);
    world.settle();
    assert_eq!((slots(&world).len(), complete(&world)), (0, 2));
}

#[test]
fn group_converts_between_service_and_system() {
    let mut world = World::new(2);
    world.put(job("web", 3));
    world.settle_healthy();
    world.put(daemon());
    for _ in 0..6 {
        world.settle_healthy();
    }
    assert_eq!(slots(&world).len(), 2);
    assert!(world.live("web").iter().all(|id| world.alloc(*id).version.0 == 2));
    world.put(job("web", 3));
    for _ in 0..8 {
        world.settle_healthy();
    }
    let indexes: Vec<u32> = world.live("web").iter().map(|id| world.alloc(*id).index).collect();
    assert_eq!(indexes.iter().collect::<std::collections::BTreeSet<_>>().len(), 3, "{indexes:?}");
    world.check();
}

#[test]
fn groups_of_one_job_can_have_different_types() {
    let mut world = World::new(3);
    let mut mixed = job("web", 1);
    let mut agent = daemon().groups.remove("web").expect("a group");
    agent.count = 1;
    mixed.groups.insert("agent".to_owned(), agent);
    world.put(mixed);
    world.settle_healthy();
    let of_group = |name: &str| {
        let live = world.live("web").into_iter().map(|id| world.alloc(id));
        live.filter(|alloc| &*alloc.group == name).count()
    };
    assert_eq!((of_group("web"), of_group("agent")), (1, 3));
}

#[test]
fn node_table_order_does_not_affect_decisions() {
    let mut world = World::new(0);
    for number in [2, 0, 1] {
        world.apply(Kind::RegisterNode { identity: node_identity(number), reported: vec![], seen: None });
    }
    world.put(daemon());
    world.settle_healthy();
    world.apply(Kind::RestartJob { key: key(), group: None, at_once: true });
    world.settle();
    for node in 0..3 {
        finish_on(&mut world, node, AllocState::Stopped);
    }
    let mut bytes = Vec::new();
    write_snapshot(&world.state, &mut bytes).expect("writing to memory cannot fail");
    let restored = read_snapshot(&mut bytes.as_slice()).expect("the snapshot is valid");
    assert_eq!(decide(&world.state).placements.len(), 3);
    assert_eq!(decide(&world.state), decide(&restored));
}
