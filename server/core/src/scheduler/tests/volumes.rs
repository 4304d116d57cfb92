//! A slot with local volumes stays on its node until an operator releases it.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::ids::NodeId;
use proto::model::{EventKind, Group, JobType, Mount, Volume, VolumeSource};

use super::*;
use crate::scheduler::{advice, simulate_loss};
use crate::state::{Alloc, Outcome};

fn key() -> JobKey {
    JobKey::new("default", "db")
}

fn with_volume(mut job: Job, volume: Volume) -> Job {
    for group in job.groups.values_mut() {
        group.volumes.insert("data".into(), volume.clone());
        for task in group.tasks.values_mut() {
            task.mounts = vec![Mount { volume: "data".into(), to: "/data".into(), read_only: false }];
        }
    }
    job
}

fn db(count: u32) -> Job {
    with_volume(job("db", count), Volume::of(VolumeSource::Docker("db_data".into())))
}

fn running(job: Job) -> World {
    let mut world = World::new(3);
    for number in 0..3 {
        let mut identity = node_identity(number);
        identity.attributes.insert("volume./srv".into(), "1".into());
        world.apply(Kind::RegisterNode { identity, held: vec![], seen: None });
    }
    world.put(job);
    for _ in 0..4 {
        world.settle_healthy();
    }
    world.check();
    world
}

/// Where the only one that fills its slot is; none: it waits.
fn place(world: &World) -> Option<NodeId> {
    let live = world.live("db").into_iter().map(|id| world.alloc(id)).filter(|alloc| alloc.is_active());
    let places: Vec<NodeId> = live.map(|alloc| alloc.node).collect();
    assert!(places.len() < 2, "{places:?}");
    places.first().copied()
}

fn why(world: &World) -> String {
    let record = world.state.jobs.get(&key()).expect("job");
    record.group("db").and_then(|group| group.wait.as_ref()).map(|wait| wait.why.clone()).unwrap_or_default()
}

fn advised(world: &World) -> String {
    advice(&world.state, world.state.jobs.get(&key()).expect("job"), "db")
}

#[track_caller]
fn ask(world: &mut World, kind: Kind) -> bool {
    let outcome = world.apply(kind).outcome;
    world.check();
    match outcome {
        Outcome::Written { changed, .. } => changed,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn refused(world: &mut World, kind: Kind) -> (String, String) {
    match world.apply(kind).outcome {
        Outcome::Refused(refusal) => (refusal.message, refusal.hint),
        other => panic!("{other:?}"),
    }
}

fn forget(index: Option<u32>) -> Kind {
    Kind::MoveData { key: key(), group: index.map(|_| "db".into()), index, to: None }
}

fn relocate(to: NodeId) -> Kind {
    Kind::MoveData { key: key(), group: None, index: None, to: Some(to) }
}

#[test]
fn a_lost_node_s_data_is_waited_for_and_found_when_it_is_back() {
    let mut world = running(db(1));
    let home = place(&world).expect("it runs");
    let first = world.live("db")[0];
    world.lose(home);
    world.settle();
    assert_eq!((place(&world), why(&world).as_str()), (None, "its data is on n0, which is down"));
    assert_eq!(
        advised(&world),
        "start the agent of n0 again; `minijob volume forget db` lets it begin elsewhere, without its data"
    );
    let told = world.state.all_events().filter(|event| event.kind == EventKind::Unplaceable);
    assert_eq!(told.count(), 1, "somebody is told");
    // It comes back without it: a machine that was rebooted.
    world.register(0, vec![]);
    world.settle_healthy();
    assert_eq!((place(&world), why(&world).as_str()), (Some(home), ""));
    assert!(world.live("db").iter().all(|id| *id != first && world.alloc(*id).reason.has_data));
    world.check();
}

#[test]
fn whatever_follows_begins_where_the_data_is() {
    let mut world = running(db(1));
    let home = place(&world);
    let mut changed = db(1);
    changed.groups.values_mut().flat_map(|group| group.tasks.values_mut()).for_each(|task| {
        task.env.insert("A".into(), "b".into());
    });
    let others: Vec<Kind> = vec![
        Kind::RestartJob { key: key(), at_once: false },
        Kind::PutJob { job: Box::new(changed), expected: None, message: String::new() },
        Kind::StopJob { key: key(), purge: false },
        Kind::StartJob { key: key() },
        Kind::ScaleJob { key: key(), group: String::new(), count: 0 },
        Kind::ScaleJob { key: key(), group: String::new(), count: 1 },
        // Without its group, and back.
        Kind::PutJob { job: Box::new(renamed(db(1))), expected: None, message: String::new() },
        Kind::PutJob { job: Box::new(db(1)), expected: None, message: String::new() },
    ];
    for kind in others {
        let said = format!("{kind:?}");
        // What is there now is the worst place for it.
        world.put(filling(home.expect("it runs"), &world));
        assert!(ask(&mut world, kind));
        for _ in 0..6 {
            world.settle_healthy();
        }
        world.check();
        let here = world.live("db").into_iter().map(|id| world.alloc(id)).filter(|one| &*one.group == "db");
        let places: BTreeSet<NodeId> = here.filter(|one| one.is_active()).map(|one| one.node).collect();
        assert!(places.is_subset(&home.into_iter().collect()), "{said}: {places:?}");
    }
    assert_eq!(place(&world), home);
}

fn renamed(mut job: Job) -> Job {
    let group = job.groups.remove("db").expect("it has it");
    let other = Group { volumes: Default::default(), ..without_mounts(*group) };
    job.groups.insert("other".into(), Box::new(other));
    job
}

fn without_mounts(mut group: Group) -> Group {
    group.tasks.values_mut().for_each(|task| task.mounts.clear());
    group
}

/// A job that makes a node the fullest of all.
fn filling(node: NodeId, world: &World) -> Job {
    let mut job = job("filler", 1);
    for group in job.groups.values_mut() {
        group.placement.node = Some(node.to_string());
        group.tasks.values_mut().for_each(|task| task.resources.cpu_millis = 2000);
    }
    assert!(world.state.nodes.get(&node).is_some());
    job
}

#[test]
fn what_never_began_has_no_data_and_goes_elsewhere() {
    let mut world = World::new(3);
    world.put(db(1));
    world.settle();
    let first = world.alloc(world.live("db")[0]).clone();
    let failed = EndReason::StartFailed { step: "image".into(), errno: 2, message: "no such image".into() };
    end(&mut world, &first, failed);
    world.pass(60_000);
    world.settle();
    assert!(place(&world).is_some_and(|node| node != first.node));
    world.check();
}

#[test]
fn what_failed_begins_again_beside_its_data() {
    let mut world = running(db(1));
    let home = place(&world);
    for _ in 0..3 {
        let one = world.alloc(world.live("db")[0]).clone();
        end(&mut world, &one, EndReason::Exit(1));
        world.pass(600_000);
        world.settle_healthy();
        assert_eq!(place(&world), home);
    }
    // Also where it cannot start there: that is said, not avoided.
    let one = world.alloc(world.live("db")[0]).clone();
    end(&mut world, &one, EndReason::StartFailed { step: "exec".into(), errno: 2, message: "gone".into() });
    world.pass(600_000);
    world.settle();
    assert_eq!(place(&world), None);
    assert!(why(&world).starts_with("its data is on n0, which cannot start it"), "{}", why(&world));
    assert!(advised(&world).starts_with("mend the cause, then `minijob restart db`"), "{}", advised(&world));
}

fn end(world: &mut World, alloc: &Alloc, reason: EndReason) {
    let last_end = TaskEnd { reason, at: world.state.now, ran: Default::default(), tail: String::new() };
    let task = TaskStatus {
        name: "db".into(),
        phase: TaskPhase::Ended,
        attempt: 1,
        window_try: 1,
        window_tries: Some(4),
        pid: 0,
        started_at: None,
        last_end: Some(last_end),
        checked: None,
    };
    let status = AllocStatus { id: alloc.id, seq: 99_999, state: AllocState::Failed, tasks: vec![task] };
    world.report_on(alloc.node, status);
}

#[test]
fn what_has_data_leaves_a_drained_node_last_and_returns_to_it() {
    let mut world = running(db(1));
    world.put(job("web", 3));
    for _ in 0..4 {
        world.settle_healthy();
    }
    let home = place(&world).expect("it runs");
    world.drain(0, Some(Duration::from_secs(3600)));
    let is_here = |world: &World, name: &str| world.on(0).iter().any(|(alloc, _)| alloc.starts_with(name));
    let mut steps = 0;
    while is_here(&world, "db") {
        let goes = world.on(0).iter().any(|(alloc, wanted)| alloc.starts_with("db") && !wanted);
        assert!(!goes || !is_here(&world, "web"), "it serves until the others have left");
        world.settle_healthy();
        steps += 1;
        assert!(steps < 30, "the drain does not wait for its deadline");
    }
    world.settle_healthy();
    let drain = world.state.nodes.get(&home).and_then(|node| node.drain.clone()).expect("it is drained");
    assert!(drain.complete.is_some() && !drain.overdue);
    assert_eq!((place(&world), why(&world).as_str()), (None, "its data is on n0, which is cordoned"));
    assert!(advised(&world).starts_with("`minijob node uncordon n0`"), "{}", advised(&world));
    world.apply(Kind::NodeEligibility { node: home, eligibility: Eligibility::Eligible });
    world.settle_healthy();
    assert_eq!(place(&world), Some(home));
    world.check();
}

#[test]
fn data_is_given_up_by_people_only_and_only_where_nobody_uses_it() {
    let mut world = running(db(1));
    let home = place(&world).expect("it runs");
    let (message, hint) = refused(&mut world, forget(None));
    assert!(message.contains("is in use") && hint.contains("`minijob stop db`"), "{message} {hint}");
    world.lose(home);
    world.settle();
    let (message, hint) = refused(&mut world, Kind::PurgeNode { node: home });
    assert_eq!(message, "node n0 has data of `db`, which would begin elsewhere without it");
    assert!(hint.contains("`minijob volume forget db`"), "{hint}");
    assert!(!ask(&mut world, forget(Some(7))), "there is no such slot");
    assert!(ask(&mut world, forget(Some(0))));
    assert!(!ask(&mut world, forget(Some(0))), "it is forgotten");
    world.settle_healthy();
    let new = place(&world).expect("it runs elsewhere");
    assert_ne!(new, home);
    assert_eq!(world.state.all_events().filter(|event| event.kind == EventKind::DataMoved).count(), 1);
    assert!(ask(&mut world, Kind::PurgeNode { node: home }), "nobody asks for what it has");
    world.lose(new);
    world.settle();
    assert_eq!(place(&world), None, "its data is there now");
}

#[test]
fn data_is_given_up_whole_or_not_at_all_while_some_of_it_still_stops() {
    let mut world = running(db(2));
    let slow = world.live("db")[1];
    assert!(ask(&mut world, Kind::StopJob { key: key(), purge: false }));
    let quick = world.alloc(world.live("db")[0]).clone();
    end(&mut world, &quick, EndReason::Exit(0));
    let (message, hint) = refused(&mut world, forget(None));
    let index = world.alloc(slow).index;
    assert_eq!(message, format!("db.db.{index} still stops: its data is in use"));
    assert!(hint.contains("`minijob status db`"), "{hint}");
    world.settle_healthy();
    assert!(ask(&mut world, forget(None)));
    assert_eq!(world.state.jobs.get(&key()).expect("job").homes.iter().count(), 0);
}

#[test]
fn data_that_was_copied_is_followed_to_its_new_node() {
    let mut world = running(db(1));
    let home = place(&world).expect("it runs");
    let new = NodeId(home.0 + 2);
    let (message, _) = refused(&mut world, relocate(new));
    assert!(message.contains("is in use"), "{message}");
    world.lose(home);
    world.settle();
    let unknown = NodeId(99);
    assert_eq!(refused(&mut world, relocate(unknown)).0, format!("there is no node {unknown}"));
    assert!(!ask(&mut world, relocate(home)), "it is there");
    assert!(ask(&mut world, relocate(new)));
    world.settle_healthy();
    assert_eq!(place(&world), Some(new));
    // What ran beside the old data has been replaced.
    world.register(0, vec![]);
    world.settle_healthy();
    assert_eq!(place(&world), Some(new));
    world.check();
}

#[test]
fn each_slot_has_its_own_data() {
    let mut world = running(db(3));
    let of =
        |world: &World, index: u32| world.state.jobs.get(&key()).and_then(|job| job.home_of("db", index));
    let homes: BTreeSet<_> = (0..3).map(|index| of(&world, index)).collect();
    assert_eq!(homes.len(), 3);
    let (first, second) = (of(&world, 0).expect("it began"), of(&world, 1).expect("it began"));
    world.lose(first);
    world.lose(second);
    world.settle();
    assert_eq!(why(&world), "its data is on n0, which is down; its data is on n1, which is down");
    assert!(ask(&mut world, forget(Some(1))));
    for _ in 0..3 {
        world.settle_healthy();
    }
    assert_eq!((of(&world, 0), of(&world, 1)), (Some(first), of(&world, 2)), "one waits, one begins anew");
    // Fewer, and as many again: each is where it was.
    for count in [0, 3] {
        ask(&mut world, Kind::ScaleJob { key: key(), group: String::new(), count });
        for _ in 0..4 {
            world.settle_healthy();
        }
    }
    let run = world.live("db").into_iter().filter(|id| world.alloc(*id).is_active()).count();
    assert_eq!((of(&world, 0), run), (Some(first), 2), "one waits");
    world.check();
}

#[test]
fn what_would_wait_is_told_before_the_node_is_lost() {
    let world = running(db(1));
    let lost = BTreeSet::from([place(&world).expect("it runs")]);
    let told = simulate_loss(&world.state, vec![], &lost, world.state.now).expect("it is told");
    let short = told.jobs[&key()]["db"].without_place.clone().expect("it would wait");
    assert_eq!((told.moves(), short.why.as_str()), (0, "its data is on n0, which is down"));
}

#[test]
fn what_is_shared_or_only_read_begins_anywhere() {
    let path = || Volume::of(VolumeSource::Path("/srv".into()));
    let free = [
        Volume { shared: true, ..path() },
        Volume { read_only: true, ..path() },
        Volume { shared: true, ..Volume::of(VolumeSource::Docker("x".into())) },
    ];
    for volume in free {
        let mut world = running(with_volume(job("db", 1), volume.clone()));
        let before = place(&world).expect("it runs");
        world.lose(before);
        world.settle_healthy();
        assert!(place(&world).is_some_and(|node| node != before), "{volume:?}");
    }
    assert!(with_volume(job("db", 1), path()).groups["db"].keeps_data());
    assert!(!with_volume(crate::testing::system("db", JobType::System), path()).groups["db"].keeps_data());
}
