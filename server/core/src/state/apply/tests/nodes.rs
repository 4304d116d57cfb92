//! Node registration, loss and recovery.

use super::*;

#[test]
fn lost_alloc_is_replaced_and_stopped_when_node_returns() {
    let mut world = World::new(2);
    world.put(job("web", 1));
    world.settle();
    let first = world.live("web")[0];
    let on = world.alloc(first).node;
    world.report_on(on, status(first, 1, AllocState::Running, TaskPhase::Running, None));
    world.lose(on);
    world.settle();
    let second = *world.live("web").iter().find(|id| **id != first).expect("replaced");
    assert_ne!(world.alloc(second).node, on);
    assert_eq!(world.alloc(second).replacements, 0, "a lost node does not use an attempt");
    world.report_on(
        world.alloc(second).node,
        status(second, 1, AllocState::Running, TaskPhase::Running, None),
    );
    world.check();

    let at = world.index_of(on);
    world
        .register(at, vec![(CLUSTER_EPOCH, status(first, 1, AllocState::Running, TaskPhase::Running, None))]);
    assert_eq!(world.alloc(first).desired, Desired::Stop(StopReason::NodeLost));
    assert!(world.alloc(first).holds_resources, "it really runs there");
    world.settle();
    assert_eq!(world.live("web").len(), 2, "no more are placed while the old one stops");
    world.report_on(on, status(first, 2, AllocState::Stopped, TaskPhase::Ended, Some(ExitReason::Stopped)));
    assert_eq!(world.live("web"), [second]);
    world.check();
}

#[test]
fn a_lost_allocation_that_was_not_replaced_is_found_again() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    world.settle();
    let id = world.live("web")[0];
    world.report(0, status(id, 1, AllocState::Running, TaskPhase::Running, None));
    let node = world.node(0);
    world.lose(node);
    world.settle();
    world.register(0, vec![(CLUSTER_EPOCH, status(id, 1, AllocState::Running, TaskPhase::Running, None))]);
    world.settle();
    assert_eq!(world.live("web"), [id], "the same allocation, with no replacement");
    assert!(!world.alloc(id).lost);
    assert_eq!(world.alloc(id).desired, Desired::Run);
    world.check();
}

#[test]
fn alloc_missing_from_registration_is_replaced() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    world.settle();
    let id = world.live("web")[0];
    world.report(0, status(id, 1, AllocState::Running, TaskPhase::Running, None));
    world.register(0, vec![]);
    assert!(world.alloc(id).is_terminal());
    world.settle();
    assert_eq!(world.live("web").len(), 1);
    assert_ne!(world.live("web")[0], id);
    world.check();
}

#[test]
fn undelivered_alloc_survives_registration() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    world.settle();
    let id = world.live("web")[0];
    world.register(0, vec![]);
    world.settle();
    assert_eq!(world.live("web"), [id]);
}

#[test]
fn orphan_holds_resources_until_it_exits() {
    let mut world = World::new(1);
    let orphan = status(AllocId(999), 1, AllocState::Running, TaskPhase::Running, None);
    let identity = node_identity(0);
    let resources = Resources { cpu_millis: 3950, memory_bytes: 1 };
    let reported = vec![(ClusterEpoch(1234), orphan, resources)];
    world.apply(Kind::RegisterNode { identity, reported, seen: None });
    world.put(job("web", 1));
    world.settle();
    assert!(world.live("web").is_empty(), "no cpu left");
    world.report(
        0,
        status(AllocId(999), 2, AllocState::Complete, TaskPhase::Ended, Some(ExitReason::Exit(0))),
    );
    world.settle();
    assert_eq!(world.live("web").len(), 1);
    world.check();
}

#[test]
fn orphan_reported_twice_is_counted_once() {
    let mut world = World::new(1);
    let orphan = |seq| status(AllocId(999), seq, AllocState::Running, TaskPhase::Running, None);
    let taken = |cpu_millis| Resources { cpu_millis, memory_bytes: 1 };
    let reported =
        vec![(ClusterEpoch(1234), orphan(1), taken(2000)), (ClusterEpoch(1235), orphan(2), taken(1000))];
    world.apply(Kind::RegisterNode { identity: node_identity(0), reported, seen: None });
    world.check();
    world.report(
        0,
        status(AllocId(999), 3, AllocState::Complete, TaskPhase::Ended, Some(ExitReason::Exit(0))),
    );
    world.check();
    assert_eq!(world.state.nodes.get(&world.node(0)).expect("known").used, Resources::default());
}

#[test]
fn cloned_host_and_duplicate_name_are_rejected() {
    let mut world = World::new(2);
    let mut clone = node_identity(0);
    clone.machine_id = "another".into();
    let Outcome::Rejected(rejection) =
        world.apply(Kind::RegisterNode { identity: clone, reported: vec![], seen: None }).outcome
    else {
        panic!("accepted a clone");
    };
    assert!(rejection.message.contains("cloned VM"), "{}", rejection.message);
    let mut twin = node_identity(1);
    (twin.id, twin.machine_id) = (NodeId(77), "m77".into());
    let Outcome::Rejected(rejection) =
        world.apply(Kind::RegisterNode { identity: twin, reported: vec![], seen: None }).outcome
    else {
        panic!("accepted a taken name");
    };
    assert!(rejection.message.contains("--name"), "{}", rejection.message);
}

#[test]
fn lease_expiry_of_old_session_is_ignored() {
    let mut world = World::new(1);
    world.register(0, vec![]);
    let change = LivenessChange { node: world.node(0), generation: Generation(1), liveness: Liveness::Down };
    world.apply(Kind::NodeLiveness(vec![change]));
    assert_eq!(world.state.nodes.get(&world.node(0)).expect("node").liveness, Liveness::Up);
}

#[test]
fn slot_lost_twice_tracks_both_allocs() {
    let mut world = World::new(3);
    world.put(job("web", 1));
    let mut lost = Vec::new();
    for _ in 0..2 {
        world.settle();
        let id = *world.live("web").last().expect("placed");
        world.lose(world.alloc(id).node);
        lost.push(id);
    }
    let number = world.index_of(world.alloc(lost[1]).node);
    world.register(number, vec![]);
    let record = world.state.jobs.get(&JobKey::new("default", "web")).expect("job");
    assert_eq!(record.lost_of("web", 0), Some(lost[0]), "the result matches a state loaded from a snapshot");
}

#[test]
fn stale_registration_is_rejected() {
    let of_boot = |boot: &str| proto::model::NodeIdentity { boot_id: boot.into(), ..node_identity(0) };
    for boot in ["the same", "the one before"] {
        let mut world = World::new(1);
        let seen = Some(world.state.revision);
        world.apply(Kind::RegisterNode { identity: of_boot("the same"), reported: vec![], seen });
        world.put(job("web", 1));
        world.settle();
        let id = world.live("web")[0];
        world.report(0, status(id, 1, AllocState::Running, TaskPhase::Running, None));

        let late =
            world.apply(Kind::RegisterNode { identity: of_boot(boot), reported: vec![], seen }).outcome;
        assert!(matches!(late, Outcome::Rejected(_)), "{boot}: {late:?}");
        assert!(!world.alloc(id).is_terminal(), "the allocation keeps running");
        let seen = Some(world.state.revision);
        let fresh =
            world.apply(Kind::RegisterNode { identity: of_boot(boot), reported: vec![], seen }).outcome;
        assert!(matches!(fresh, Outcome::Registered { .. }), "{boot}: {fresh:?}");
    }
}

#[test]
fn shrunken_node_keeps_allocs_and_accepts_no_more() {
    let mut world = World::new(1);
    world.put(job("web", 2));
    world.settle();
    let allocs: Vec<AllocId> = world.state.allocs.iter().map(|(id, _)| id).collect();
    let reported = allocs.iter().map(|id| {
        let status = status(*id, 1, AllocState::Running, TaskPhase::Running, None);
        (CLUSTER_EPOCH, status, Resources { cpu_millis: 100, memory_bytes: 64 << 20 })
    });
    let mut identity = node_identity(0);
    identity.capacity = Resources { cpu_millis: 150, memory_bytes: 1 << 30 };
    world.apply(Kind::RegisterNode { identity, reported: reported.collect(), seen: None });
    assert_eq!(world.state.check(), []);
    assert_eq!(
        world.state.allocs.iter().filter(|(_, alloc)| alloc.holds_resources).count(),
        2,
        "both keep running"
    );

    world.put(job("late", 1));
    world.settle();
    assert_eq!(world.state.allocs.iter().count(), 2, "the node has no free capacity");
    let mut written = Vec::new();
    write_snapshot(&world.state, &mut written).expect("writing to memory succeeds");
    assert_eq!(read_snapshot(&mut written.as_slice()).expect("the snapshot is readable").check(), []);
}
