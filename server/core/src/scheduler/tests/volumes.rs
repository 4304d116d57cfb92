//! A slot with local volumes stays on its node until an operator releases it.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::ids::NodeId;
use proto::model::{Affinity, EventKind, Group, JobType, Mount, Volume, VolumeSource};

use super::*;
use crate::scheduler::{DataSearch, advice, simulate_loss};
use crate::state::{Alloc, Outcome};

pub(super) fn key() -> JobKey {
    JobKey::new("default", "db")
}

pub(super) fn with_volume(mut job: Job, volume: Volume) -> Job {
    for group in job.groups.values_mut() {
        group.volumes.insert("data".into(), volume.clone());
        for task in group.tasks.values_mut() {
            task.mounts = vec![Mount {
                volume: "data".into(),
                to: "/data".into(),
                read_only: false,
                options: Vec::new(),
            }];
        }
    }
    job
}

pub(super) fn db(count: u32) -> Job {
    with_volume(job("db", count), Volume::new(VolumeSource::Docker("db_data".into())))
}

pub(super) fn running(job: Job) -> World {
    let mut world = World::new(3);
    for number in 0..3 {
        let mut identity = node_identity(number);
        identity.attributes.insert("volume./srv".into(), "1".into());
        world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
    }
    world.put(job);
    for _ in 0..4 {
        world.settle_healthy();
    }
    world.check();
    world
}

/// Returns the node of the only active `db` allocation, or `None` if the slot is unplaced.
pub(super) fn db_node(world: &World) -> Option<NodeId> {
    let live = world.live("db").into_iter().map(|id| world.alloc(id)).filter(|alloc| alloc.is_active());
    let by_node: Vec<NodeId> = live.map(|alloc| alloc.node).collect();
    assert!(by_node.len() < 2, "{by_node:?}");
    by_node.first().copied()
}

pub(super) fn wait_message(world: &World) -> String {
    let record = world.state.jobs.get(&key()).expect("job");
    record
        .group("db")
        .and_then(|group| group.wait.as_ref())
        .map(|wait| wait.message.clone())
        .unwrap_or_default()
}

fn current_advice(world: &World) -> String {
    advice(&world.state, world.state.jobs.get(&key()).expect("job"), "db")
}

#[track_caller]
fn apply_changed(world: &mut World, kind: Kind) -> bool {
    let outcome = world.apply(kind).outcome;
    world.check();
    match outcome {
        Outcome::Written { changed, .. } => changed,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn apply_rejected(world: &mut World, kind: Kind) -> (String, String) {
    match world.apply(kind).outcome {
        Outcome::Rejected(refusal) => (refusal.message, refusal.hint),
        other => panic!("{other:?}"),
    }
}

fn release(index: Option<u32>) -> Kind {
    Kind::RebindVolume { key: key(), group: index.map(|_| "db".into()), index, to: None }
}

fn relocate(to: NodeId) -> Kind {
    Kind::RebindVolume { key: key(), group: None, index: None, to: Some(to) }
}

#[test]
fn slot_waits_for_lost_node_and_returns_to_it() {
    let mut world = running(db(1));
    let original_node = db_node(&world).expect("it runs");
    let first = world.live("db")[0];
    world.lose(original_node);
    world.settle();
    assert_eq!(
        (db_node(&world), wait_message(&world).as_str()),
        (None, "its volumes are on n0, which is down")
    );
    assert!(current_advice(&world).contains(
        "n0; if the host will not return, restore a backup with `minijob volume restore db --from FILE`"
    ));
    let loss = world.state.all_events().filter(|event| event.kind == EventKind::Unplaceable);
    assert_eq!(loss.count(), 1, "the wait is reported once");
    // The node returns without the allocation, as after a reboot.
    world.register(0, vec![]);
    world.settle_healthy();
    assert_eq!((db_node(&world), wait_message(&world).as_str()), (Some(original_node), ""));
    assert!(world.live("db").iter().all(|id| *id != first && world.alloc(*id).reason.has_data));
    world.check();
}

#[test]
fn every_replacement_is_placed_on_the_bound_node() {
    let mut world = running(db(1));
    let original_node = db_node(&world);
    let mut changed = db(1);
    changed.groups.values_mut().flat_map(|group| group.tasks.values_mut()).for_each(|task| {
        task.env.insert("A".into(), "b".into());
    });
    let others: Vec<Kind> = vec![
        Kind::RestartJob { key: key(), group: None, at_once: false },
        Kind::PutJob { job: Box::new(changed), expected: None, message: String::new(), found: Vec::new() },
        Kind::StopJob { key: key(), purge: false },
        Kind::StartJob { key: key() },
        Kind::ScaleJob { key: key(), group: String::new(), count: 0 },
        Kind::ScaleJob { key: key(), group: String::new(), count: 1 },
        // Remove the group, then restore it.
        Kind::PutJob {
            job: Box::new(renamed(db(1))),
            expected: None,
            message: String::new(),
            found: Vec::new(),
        },
        Kind::PutJob { job: Box::new(db(1)), expected: None, message: String::new(), found: Vec::new() },
    ];
    for kind in others {
        let command = format!("{kind:?}");
        // Make the bound node the least attractive node.
        world.put(filler_job(original_node.expect("it runs"), &world));
        assert!(apply_changed(&mut world, kind));
        for _ in 0..6 {
            world.settle_healthy();
        }
        world.check();
        let here =
            world.live("db").into_iter().map(|id| world.alloc(id)).filter(|alloc| &*alloc.group == "db");
        let by_node: BTreeSet<NodeId> =
            here.filter(|alloc| alloc.is_active()).map(|alloc| alloc.node).collect();
        assert!(by_node.is_subset(&original_node.into_iter().collect()), "{command}: {by_node:?}");
    }
    assert_eq!(db_node(&world), original_node);
}

fn renamed(mut job: Job) -> Job {
    let group = job.groups.remove("db").expect("the group exists");
    let other = Group { volumes: Default::default(), ..without_mounts(*group) };
    job.groups.insert("other".into(), Box::new(other));
    job
}

fn without_mounts(mut group: Group) -> Group {
    group.tasks.values_mut().for_each(|task| task.mounts.clear());
    group
}

/// A job that makes `node` the fullest node.
fn filler_job(node: NodeId, world: &World) -> Job {
    let mut job = job("filler", 1);
    for group in job.groups.values_mut() {
        group.placement.node = Some(node.to_string());
        group.tasks.values_mut().for_each(|task| task.resources.cpu_millis = 2000);
    }
    assert!(world.state.nodes.get(&node).is_some());
    job
}

#[test]
fn allocation_that_never_started_is_not_bound() {
    let mut world = World::new(3);
    world.put(db(1));
    world.settle();
    let first = world.alloc(world.live("db")[0]).clone();
    let failed = ExitReason::StartFailed {
        step: "image".into(),
        errno: 2,
        message: "no such image".into(),
        job_fault: true,
    };
    report_failed(&mut world, &first, failed);
    world.advance(60_000);
    world.settle();
    assert!(db_node(&world).is_some_and(|node| node != first.node));
    world.check();
}

#[test]
fn failed_allocation_is_rescheduled_on_the_bound_node() {
    let mut world = running(db(1));
    let original_node = db_node(&world);
    for _ in 0..3 {
        let alloc = world.alloc(world.live("db")[0]).clone();
        report_failed(&mut world, &alloc, ExitReason::Exit(1));
        world.advance(600_000);
        world.settle_healthy();
        assert_eq!(db_node(&world), original_node);
    }
    // The binding also holds if the task cannot start on that node.
    let alloc = world.alloc(world.live("db")[0]).clone();
    report_failed(
        &mut world,
        &alloc,
        ExitReason::StartFailed { step: "exec".into(), errno: 2, message: "gone".into(), job_fault: true },
    );
    world.advance(600_000);
    world.settle();
    assert_eq!(db_node(&world), original_node);
}

fn report_failed(world: &mut World, alloc: &Alloc, reason: ExitReason) {
    let last_end = TaskExit { reason, at: world.state.now, ran: Default::default(), tail: String::new() };
    let task = TaskStatus {
        name: "db".into(),
        phase: TaskPhase::Ended,
        attempt: 1,
        restart_attempt: 1,
        max_attempts: Some(4),
        pid: 0,
        started_at: None,
        last_exit: Some(last_end),
        health: None,
        templates_changed: false,
        kept_volumes: Vec::new(),
        oom_kills: None,
    };
    let status = AllocStatus::new(alloc.id, 99_999, AllocState::Failed, vec![task]);
    world.report_on(alloc.node, status);
}

#[test]
fn bound_allocation_drains_last_and_returns_after_uncordon() {
    let mut world = running(db(1));
    world.put(job("web", 3));
    for _ in 0..4 {
        world.settle_healthy();
    }
    let original_node = db_node(&world).expect("it runs");
    world.drain(0, Some(Duration::from_hours(1)));
    let is_here =
        |world: &World, name: &str| world.allocs_on(0).iter().any(|(alloc, _)| alloc.starts_with(name));
    let mut steps = 0;
    while is_here(&world, "db") {
        let is_stopping = world.allocs_on(0).iter().any(|(alloc, wanted)| alloc.starts_with("db") && !wanted);
        assert!(
            !is_stopping || !is_here(&world, "web"),
            "the database runs until all other allocations have left"
        );
        world.settle_healthy();
        steps += 1;
        assert!(steps < 30, "the drain does not wait for its deadline");
    }
    world.settle_healthy();
    let drain = world
        .state
        .nodes
        .get(&original_node)
        .and_then(|node| node.drain.clone())
        .expect("the node has a drain");
    assert!(drain.completed_at.is_some() && !drain.overdue);
    assert_eq!(
        (db_node(&world), wait_message(&world).as_str()),
        (None, "its volumes are on n0, which is cordoned")
    );
    assert!(
        current_advice(&world).starts_with("run `minijob node uncordon n0`"),
        "{}",
        current_advice(&world)
    );
    world.apply(Kind::NodeEligibility { node: original_node, eligibility: Eligibility::Eligible });
    world.settle_healthy();
    assert_eq!(db_node(&world), Some(original_node));
    world.check();
}

#[test]
fn waiting_job_is_reevaluated_when_its_drained_node_goes_down() {
    let mut world = running(db(1));
    world.drain(0, Some(Duration::from_hours(1)));
    for _ in 0..5 {
        world.settle_healthy();
    }
    assert_eq!(wait_message(&world), "its volumes are on n0, which is cordoned");
    let (node, liveness) = (world.node(0), proto::model::Liveness::Down);
    let generation = world.state.nodes.get(&node).expect("the node exists").generation;
    let down = Kind::NodeLiveness(vec![crate::state::LivenessChange { node, generation, liveness }]);
    assert!(world.apply(down).changes.jobs.contains(&key()));
    world.settle();
    assert_eq!(wait_message(&world), "its volumes are on n0, which is down");
}

#[test]
fn starting_empty_is_advised_only_after_the_host_was_replaced() {
    let mut world = running(db(1));
    let old = db_node(&world).expect("it runs");
    let new = world.state.nodes.iter().map(|(id, _)| *id).find(|id| *id != old).expect("another node");
    world.lose(old);
    world.settle();
    assert!(!current_advice(&world).contains("volume release"));

    world.apply(Kind::ReplaceNode { old, new });
    world.settle();
    let advice = current_advice(&world);
    assert!(
        advice.contains("`minijob volume release db.0`") && !advice.contains("restart the agent"),
        "{advice}"
    );
}

#[test]
fn release_is_manual_and_requires_an_unused_volume() {
    let mut world = running(db(1));
    let original_node = db_node(&world).expect("it runs");
    let (message, hint) = apply_rejected(&mut world, release(None));
    assert!(message.contains("are in use") && hint.contains("`minijob stop db`"), "{message} {hint}");
    world.lose(original_node);
    world.settle();
    let (message, hint) = apply_rejected(&mut world, Kind::PurgeNode { node: original_node });
    assert_eq!(message, "node n0 holds volumes of `db`, which would start on another node without that data");
    assert!(hint.contains("`minijob volume release db`"), "{hint}");
    assert!(!apply_changed(&mut world, release(Some(7))), "there is no such slot");
    assert!(apply_changed(&mut world, release(Some(0))));
    assert!(!apply_changed(&mut world, release(Some(0))), "the binding is already released");
    world.settle_healthy();
    let new = db_node(&world).expect("it runs elsewhere");
    assert_ne!(new, original_node);
    assert_eq!(world.state.all_events().filter(|event| event.kind == EventKind::DataMoved).count(), 1);
    assert!(
        apply_changed(&mut world, Kind::PurgeNode { node: original_node }),
        "no slot is bound to the node any more"
    );
    world.lose(new);
    world.settle();
    assert_eq!(db_node(&world), None, "the slot is bound to the new node");
}

#[test]
fn release_is_rejected_while_any_allocation_is_stopping() {
    let mut world = running(db(2));
    let slow = world.live("db")[1];
    assert!(apply_changed(&mut world, Kind::StopJob { key: key(), purge: false }));
    let quick = world.alloc(world.live("db")[0]).clone();
    report_failed(&mut world, &quick, ExitReason::Exit(0));
    let (message, hint) = apply_rejected(&mut world, release(None));
    let index = world.alloc(slow).index;
    assert_eq!(message, format!("db.{index} is still stopping: its volumes are in use"));
    assert!(hint.contains("`minijob status db`"), "{hint}");
    world.settle_healthy();
    assert!(apply_changed(&mut world, release(None)));
    assert_eq!(world.state.jobs.get(&key()).expect("job").volumes.iter().count(), 0);
}

#[test]
fn relocated_volume_binds_the_slot_to_the_new_node() {
    let mut world = running(db(1));
    let original_node = db_node(&world).expect("it runs");
    let new = NodeId(original_node.0 + 2);
    let (message, _) = apply_rejected(&mut world, relocate(new));
    assert!(message.contains("are in use"), "{message}");
    world.lose(original_node);
    world.settle();
    let unknown = NodeId(99);
    assert_eq!(apply_rejected(&mut world, relocate(unknown)).0, format!("node {unknown} not found"));
    assert!(!apply_changed(&mut world, relocate(original_node)), "the slot is already bound to that node");
    assert!(apply_changed(&mut world, relocate(new)));
    world.settle_healthy();
    assert_eq!(db_node(&world), Some(new));
    // The old node returns after its allocation was replaced.
    world.register(0, vec![]);
    world.settle_healthy();
    assert_eq!(db_node(&world), Some(new));
    world.check();
}

#[test]
fn each_slot_has_its_own_binding() {
    let mut world = running(db(3));
    let of =
        |world: &World, index: u32| world.state.jobs.get(&key()).and_then(|job| job.bound_node("db", index));
    let homes: BTreeSet<_> = (0..3).map(|index| of(&world, index)).collect();
    assert_eq!(homes.len(), 3);
    let (first, second) = (of(&world, 0).expect("slot 0 is bound"), of(&world, 1).expect("slot 1 is bound"));
    world.lose(first);
    world.lose(second);
    world.settle();
    assert_eq!(
        wait_message(&world),
        "its volumes are on n0, which is down; its volumes are on n1, which is down"
    );
    assert!(apply_changed(&mut world, release(Some(1))));
    world.register(3, vec![]);
    for _ in 0..3 {
        world.settle_healthy();
    }
    assert_eq!(
        (of(&world, 0), of(&world, 1)),
        (Some(first), Some(world.node(3))),
        "slot 0 waits and slot 1 is rescheduled"
    );
    // Bindings survive scaling down and up again.
    for count in [0, 3] {
        apply_changed(&mut world, Kind::ScaleJob { key: key(), group: String::new(), count });
        for _ in 0..4 {
            world.settle_healthy();
        }
    }
    let run = world.live("db").into_iter().filter(|id| world.alloc(*id).is_active()).count();
    assert_eq!((of(&world, 0), run), (Some(first), 2), "slot 0 still waits");
    world.check();
}

#[test]
fn loss_simulation_reports_bound_slots_as_unplaced() {
    let world = running(db(1));
    let lost = BTreeSet::from([db_node(&world).expect("it runs")]);
    let loss = simulate_loss(&world.state, vec![], &lost, world.state.now).expect("the simulation succeeds");
    let shortage = loss.jobs[&key()]["db"].unplaced.clone().expect("the slot would be unplaced");
    assert_eq!((loss.moves(), shortage.message.as_str()), (0, "its volumes are on n0, which is down"));
}

#[test]
fn shared_or_read_only_volumes_do_not_bind() {
    let path = || Volume::new(VolumeSource::Path("/srv".into()));
    let free = [
        Volume { shared: true, ..path() },
        Volume { read_only: true, ..path() },
        Volume { shared: true, ..Volume::new(VolumeSource::Docker("x".into())) },
    ];
    for volume in free {
        let mut world = running(with_volume(job("db", 1), volume.clone()));
        let before = db_node(&world).expect("it runs");
        world.lose(before);
        world.settle_healthy();
        assert!(db_node(&world).is_some_and(|node| node != before), "{volume:?}");
    }
    assert!(with_volume(job("db", 1), path()).groups["db"].has_local_data());
    assert!(
        !with_volume(crate::testing::system("db", JobType::System), path()).groups["db"].has_local_data()
    );
}

#[test]
fn reinstalled_node_does_not_inherit_volumes_silently() {
    let mut world = running(db(1));
    let old = db_node(&world).expect("it runs");
    world.lose(old);
    let identity = proto::model::NodeIdentity { id: NodeId(77), ..node_identity(world.index_of(old)) };
    let name = identity.name.clone();
    let events = world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None }).changes.events;
    assert!(events.iter().any(|event| event.message.contains("minijob volume move")), "{events:?}");
    assert_eq!(world.state.nodes.named(&name).map(|node| node.identity.id).collect::<Vec<_>>(), [NodeId(77)]);
    world.settle();
    assert_eq!(db_node(&world), None, "the data may be gone");

    let collect = |world: &World| {
        use crate::controllers::Controller as _;
        crate::controllers::GcController.decide(&world.state, world.state.now).proposals
    };
    assert_eq!(collect(&world), []);
    let to = Some(NodeId(77));
    assert!(apply_changed(&mut world, Kind::RebindVolume { key: key(), group: None, index: None, to }));
    assert_eq!(collect(&world), [Kind::PurgeNode { node: old }]);
    world.check();
}

#[test]
fn refused_clone_never_takes_over_a_node_with_volumes() {
    use crate::state::admission::{self, Admission, Claim, Duplicate, Presence};
    let mut world = running(db(1));
    let node = db_node(&world).expect("placed");
    world.lose(node);
    world.advance(60_000);
    let (clone, duplicate) = (node_identity(world.index_of(node)), Duplicate::NodeId);
    let claim = Claim { is_copy: false, refused: Some(duplicate) };
    let decision = admission::decide(&world.state, &clone, claim, world.state.now, |_| Presence::Absent);
    assert_eq!(decision, Admission::Refuse { node, duplicate, is_confirmed: false });
}

#[test]
fn released_slot_waits_for_a_node_without_another_replica() {
    let mut world = running(db(3));
    let node = world.state.jobs.get(&key()).unwrap().volumes.get("db", 0).unwrap();
    world.lose(node);
    world.settle();

    assert!(apply_changed(&mut world, release(Some(0))));
    world.settle_healthy();
    assert_eq!(world.live("db").into_iter().filter(|id| world.alloc(*id).is_active()).count(), 2);

    world.drain(1, None);
    (0..4).for_each(|_| world.settle_healthy());
    assert!(matches!(world.allocs_on(1)[..], [(_, true)]), "the released replica is still missing");

    world.register(3, vec![]);
    world.settle_healthy();
    assert_eq!(world.allocs_on(3), [("db.0".to_owned(), true)]);
}

#[test]
fn drain_keeps_a_replica_while_another_is_down_unless_it_is_forced() {
    for is_forced in [false, true] {
        let mut world = running(db(3));
        world.lose(world.node(0));
        world.drain(1, Some(Duration::from_secs(1)));
        (0..4).for_each(|_| world.settle_healthy());
        assert!(matches!(world.allocs_on(1)[..], [(_, true)]));

        if is_forced {
            world.drain(1, Some(Duration::ZERO));
        } else {
            world.register(0, vec![]);
        }
        (0..6).for_each(|_| world.settle_healthy());
        assert_eq!(world.allocs_on(1), []);
    }
}

#[test]
fn slots_of_a_purged_job_return_to_their_own_data() {
    let mut world = World::new(3);
    let found = vec![(("db".to_owned(), 0), world.node(2)), (("db".to_owned(), 1), world.node(0))];
    world.apply(Kind::PutJob {
        job: Box::new(db(2)),
        expected: None,
        message: String::new(),
        found: found.clone(),
    });
    world.settle_healthy();

    world.apply(Kind::StopJob { key: key(), purge: true });
    (0..2).for_each(|_| world.settle_healthy());
    assert_eq!(DataSearch::new(&world.state, &db(2)).bindings(&Default::default()).unwrap(), found);
}

#[test]
fn first_placement_is_refused_while_docker_is_stopped_on_a_node() {
    let mut world = World::new(3);
    let mut identity = node_identity(0);
    identity.attributes.insert(Group::DOCKER_CONSTRAINT.into(), "20.10".into());
    world.apply(Kind::RegisterNode { identity, reported: Vec::new(), seen: None });

    let mut job = db(1);
    for task in job.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
        task.program = proto::model::Program::Container(Box::new(proto::model::Container::new("db:1")));
    }
    let search = |world: &World| DataSearch::new(&world.state, &job).bindings(&Default::default());
    assert_eq!(search(&world), Ok(Vec::new()), "the other nodes have never had Docker");

    world.stop_docker(2);
    assert!(search(&world).unwrap_err().message.contains("on n2"));
}

#[test]
fn every_change_that_takes_data_from_a_running_group_is_found() {
    let at = |path: &str| Volume::new(VolumeSource::Path(path.into()));
    let db = |volume| with_volume(job("db", 1), volume);
    let renamed = |mut job: Job| {
        job.groups = job.groups.into_values().map(|group| ("other".to_owned(), group)).collect();
        job
    };
    let world = running(db(at("/srv")));

    for (job, expected) in [
        (db(at("/srv/sub")), 1),
        (job("db", 1), 1),
        (renamed(db(at("/new"))), 1),
        (renamed(db(at("/srv"))), 0),
        (renamed(job("db", 1)), 0),
    ] {
        assert_eq!(DataSearch::new(&world.state, &job).exchanged_volumes().len(), expected, "{job:?}");
    }

    let shared = db(Volume { shared: true, ..at("/srv") });
    assert!(DataSearch::new(&world.state, &shared).warnings()[0].contains("is now `shared`"));
}

#[test]
fn only_one_copy_at_a_time_gives_up_data_on_a_node_that_is_up() {
    let mut world = running(db(3));
    world.apply(Kind::StopJob { key: key(), purge: false });
    world.settle_healthy();
    let is_refused = |world: &World, count: usize| {
        let record = world.state.jobs.get(&key()).unwrap();
        world.state.reject_stranding_release(record, &world.state.bound_volumes(record)[..count]).is_some()
    };
    assert!(is_refused(&world, 3) && !is_refused(&world, 1));

    assert!(apply_changed(&mut world, release(Some(0))));
    assert!(is_refused(&world, 1));

    for number in 0..3 {
        world.lose(world.node(number));
    }
    assert!(!is_refused(&world, 2));
}

#[test]
fn released_slots_return_to_their_own_data_with_their_nodes() {
    let mut world = running(db(3));
    let bindings = |world: &World| {
        let record = world.state.jobs.get(&key()).unwrap();
        [0, 1, 2].map(|index| record.volumes.get("db", index))
    };
    let before = bindings(&world);

    (0..3).for_each(|number| world.lose(world.node(number)));
    world.settle();
    assert!(apply_changed(&mut world, release(None)));

    (0..3).for_each(|number| world.register(number, Vec::new()));
    (0..4).for_each(|_| world.settle_healthy());
    world.check();
    assert_eq!(bindings(&world), before);
    assert_eq!(world.live("db").into_iter().filter(|id| world.alloc(*id).is_active()).count(), 3);
}

#[test]
fn failed_slot_keeps_its_capacity_until_its_job_is_stopped() {
    use proto::model::{AllocState, AllocStatus};

    let fail = |world: &mut World| {
        let (id, node) = (world.live("db")[0], db_node(world).expect("it runs"));
        world.report_on(node, AllocStatus::new(id, 1 << 20, AllocState::Failed, Vec::new()));
        world.settle();
    };
    // Three nodes fit 120 allocations.
    let mut world = running(db(1));
    world.put(job("web", 120));
    world.settle_healthy();

    fail(&mut world);
    assert_eq!((world.live("web").len(), db_node(&world)), (119, None));
    world.advance(600_000);
    world.settle_healthy();

    fail(&mut world);
    world.apply(Kind::StopJob { key: key(), purge: false });
    world.settle();
    assert_eq!(world.live("web").len(), 120);
}

#[test]
fn failed_slot_keeps_its_capacity_against_another_group_of_its_job() {
    use proto::model::{AllocState, AllocStatus};

    let shop = |app_count| {
        let mut shop = db(1);
        shop.groups.extend(job("app", app_count).groups);
        shop
    };
    let db_alloc = |world: &World| world.live("db").into_iter().find(|id| *world.alloc(*id).group == *"db");

    // Three nodes fit 120 allocations.
    let mut world = running(shop(1));
    world.put(shop(120));
    world.settle_healthy();

    let id = db_alloc(&world).expect("it runs");
    world.report_on(world.alloc(id).node, AllocStatus::new(id, 1 << 20, AllocState::Failed, Vec::new()));
    world.settle();
    assert_eq!(db_alloc(&world), None);

    world.advance(60_000);
    world.settle();
    assert!(db_alloc(&world).is_some());
}

#[test]
fn failed_slot_keeps_its_capacity_while_docker_is_stopped() {
    use proto::model::{AllocState, AllocStatus, Container, Program};

    let mut world = World::new(1);
    let mut identity = node_identity(0);
    identity.attributes.insert(Group::DOCKER_CONSTRAINT.into(), "20.10".into());
    world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });

    let mut container = db(1);
    for task in container.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
        task.program = Program::Container(Box::new(Container::new("db:1")));
    }
    world.put(container);
    world.settle_healthy();

    // The node fits 40 allocations.
    world.put(job("web", 40));
    world.settle_healthy();

    world.stop_docker(0);
    world.report(0, AllocStatus::new(world.live("db")[0], 1 << 20, AllocState::Failed, Vec::new()));
    world.settle();
    assert_eq!((world.live("web").len(), db_node(&world)), (39, None));
}

#[test]
fn new_preferences_restart_only_a_group_that_can_move() {
    for (mut job, distinct, is_kept) in
        [(db(2), "node.name", true), (db(2), "node.version", false), (job("db", 2), "node.name", false)]
    {
        let mut world = running(job.clone());
        world.advance(60_000);
        world.settle_healthy();

        for group in job.groups.values_mut() {
            group.placement.distinct = Some(distinct.into());
            group.placement.affinities = vec![Affinity { when: r#"meta.rack == "a""#.into(), weight: 50 }];
        }
        let first = world.live("db")[0];
        world.put(job);

        let current = world.state.jobs.get(&key()).expect("job").current();
        assert_eq!(current.has_spec_of(world.alloc(first)), is_kept, "{distinct}");
    }
}

#[test]
fn blocked_update_names_its_cause_and_a_correction_restarts_nothing() {
    let mut world = running(db(2));
    let allocs = world.live("db");
    let deploy = |world: &mut World, distinct: &str| {
        world.advance(60_000);
        world.settle_healthy();

        let mut job = db(2);
        job.groups.values_mut().for_each(|group| group.placement.distinct = Some(distinct.into()));
        world.put(job);
        (0..4).for_each(|_| world.settle_healthy());
    };

    deploy(&mut world, "node.version");
    let text = wait_message(&world) + &current_advice(&world);
    assert!(text.contains("`node.version`") && !text.contains("multi_writer"), "{text}");

    deploy(&mut world, "node.name");
    assert_eq!(world.live("db"), allocs);
}
