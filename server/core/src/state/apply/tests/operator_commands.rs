//! Scaling, starting, reverting and restarting jobs, and node administration.

use proto::error::Kind as ErrorKind;
use proto::ids::{AllocId, JobKey, JobVersion};
use proto::model::{AllocState, Desired, EventKind, ExitReason, Job, OnExhausted, StopReason, TaskPhase};

use super::status;
use crate::state::{Alloc, Kind, Outcome, Rejection};
use crate::testing::{World, batch, job};

fn key() -> JobKey {
    JobKey::new("default", "web")
}

#[track_caller]
fn apply_write(world: &mut World, kind: Kind) -> (bool, u64) {
    let outcome = world.apply(kind).outcome;
    world.check();
    match outcome {
        Outcome::Written { changed, version, .. } => (changed, version.0),
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn rejection(world: &mut World, kind: Kind) -> Rejection {
    match world.apply(kind).outcome {
        Outcome::Rejected(rejection) => rejection,
        other => panic!("{other:?}"),
    }
}

fn scale(count: u32) -> Kind {
    Kind::ScaleJob { key: key(), group: String::new(), count }
}

fn two_groups() -> Job {
    let mut shop = job("web", 1);
    let api = shop.groups["web"].clone();
    shop.groups.insert("api".into(), api);
    shop
}

/// Returns a world in which `job` is running and healthy.
fn running(job: Job) -> World {
    let mut world = World::new(3);
    world.put(job);
    for _ in 0..5 {
        world.settle_healthy();
    }
    world
}

fn end(world: &mut World, id: AllocId, state: AllocState, reason: ExitReason) {
    let node = world.alloc(id).node;
    world.report_on(node, status(id, 99_999, state, TaskPhase::Ended, Some(reason)));
}

fn events(world: &World, kind: EventKind) -> Vec<String> {
    let of_kind = world.state.all_events().filter(|event| event.kind == kind);
    of_kind.map(|event| event.message.clone()).collect()
}

#[test]
fn scaling_creates_version_and_keeps_running_allocs() {
    let mut world = running(job("web", 2));
    let before = world.live("web");
    assert_eq!(apply_write(&mut world, scale(3)), (true, 2));
    assert_eq!(apply_write(&mut world, scale(3)), (false, 2), "the same count changes nothing");
    world.settle_healthy();
    assert_eq!(world.live("web").len(), 3);
    assert!(before.iter().all(|id| world.alloc(*id).is_active()), "the allocations keep running");
    let record = world.state.jobs.get(&key()).expect("job");
    assert_eq!(record.current().message, "web scaled from 2 to 3");
    assert_eq!(apply_write(&mut world, scale(0)), (true, 3));
    world.settle_healthy();
    assert_eq!(world.live("web").len(), 0);
}

#[test]
fn scaling_errors_list_the_groups() {
    let mut world = running(two_groups());
    let unnamed = rejection(&mut world, scale(3));
    assert_eq!((unnamed.kind.as_str(), unnamed.hint.as_str()), ("invalid", "available groups: api, web"));
    let unknown = rejection(&mut world, Kind::ScaleJob { key: key(), group: "wbe".into(), count: 1 });
    assert_eq!(unknown.message, "job `default/web` has no group `wbe`".replace("default/", ""));
    assert_eq!(
        apply_write(&mut world, Kind::ScaleJob { key: key(), group: "api".into(), count: 2 }),
        (true, 2)
    );
    assert_eq!(world.state.jobs.get(&key()).expect("job").current().job.groups["web"].count, 1);
}

#[test]
fn group_with_container_name_cannot_be_scaled_up() {
    let mut world = World::new(1);
    let named = jobspec::jobfile::parse("", "name: web\nimage: web\ndocker: {name: web}\n");
    world.put(named.expect("valid").remove(0));
    let rejected = rejection(&mut world, scale(2));
    assert!(rejected.message.ends_with("only one container can have the `docker.name`"), "{rejected:?}");
}

#[test]
fn stopped_job_cannot_be_scaled_or_restarted() {
    let mut world = running(job("web", 1));
    let id = world.live("web")[0];
    world.apply(Kind::StopJob { key: key(), purge: false });
    let kinds = [
        scale(3),
        Kind::RestartJob { key: key(), group: None, at_once: false },
        Kind::RestartAlloc { alloc: id },
    ];
    for kind in kinds {
        let rejected = rejection(&mut world, kind);
        assert_eq!(rejected.kind.as_str(), "refused");
        assert!(rejected.message.starts_with("job `web` is stopped, so there is nothing to"), "{rejected:?}");
        assert_eq!(rejected.hint, "start it with `minijob start web`");
    }
    world.settle_healthy();
    assert_eq!(apply_write(&mut world, Kind::StartJob { key: key() }), (true, 1), "the version is unchanged");
    assert_eq!(
        apply_write(&mut world, Kind::StartJob { key: key() }),
        (false, 1),
        "the job is already running"
    );
    world.settle_healthy();
    assert_eq!(world.live("web").len(), 1);
}

#[test]
fn revert_copies_a_retained_version() {
    let mut world = running(job("web", 2));
    world.put(job("web", 3));
    assert_eq!(apply_write(&mut world, Kind::RevertJob { key: key(), to: Some(JobVersion(1)) }), (true, 3));
    let record = world.state.jobs.get(&key()).expect("job").clone();
    assert_eq!(
        (record.current().job.groups["web"].count, record.current().message.as_str()),
        (2, "reverted to version 1")
    );
    assert_eq!(
        record.current().spec_version["web"],
        JobVersion(1),
        "the spec version is unchanged, so nothing is replaced"
    );
    assert_eq!(apply_write(&mut world, Kind::RevertJob { key: key(), to: Some(JobVersion(3)) }), (false, 3));
    let rejected = rejection(&mut world, Kind::RevertJob { key: key(), to: Some(JobVersion(9)) });
    assert_eq!(rejected.kind, ErrorKind::NotFound);
    assert_eq!(rejected.message, "version 9 of job `web` not found; available versions: 1, 2, 3");
}

#[test]
fn restart_rolls_all_allocs_without_changing_the_job() {
    let mut world = running(job("web", 3));
    let before = world.live("web");
    assert_eq!(
        apply_write(&mut world, Kind::RestartJob { key: key(), group: None, at_once: false }),
        (true, 2)
    );
    world.settle();
    assert_eq!(world.live("web").len(), 4, "one at a time");
    for _ in 0..8 {
        world.settle_healthy();
    }
    assert!(before.iter().all(|id| world.alloc(*id).is_terminal()));
    let healthy = |id: &AllocId| world.alloc(*id).healthy && world.alloc(*id).spec_version == JobVersion(2);
    assert_eq!(world.live("web").iter().filter(|id| healthy(id)).count(), 3);
    let same = world.put(job("web", 3));
    assert!(matches!(same, Outcome::Written { changed: false, .. }), "{same:?}");
}

#[test]
fn restart_at_once_replaces_all_allocs_together() {
    let mut world = running(job("web", 3));
    let before = world.live("web");
    apply_write(&mut world, Kind::RestartJob { key: key(), group: None, at_once: true });
    world.settle();
    let reasons: Vec<Desired> = before.iter().map(|id| world.alloc(*id).desired).collect();
    assert_eq!(reasons, [Desired::Stop(StopReason::Replaced); 3]);
    world.settle_healthy();
    assert_eq!(world.live("web").len(), 3);
}

#[test]
fn restart_reruns_a_completed_batch_job() {
    let mut world = World::new(1);
    world.put(batch("web", 1));
    world.settle();
    let first = world.live("web")[0];
    end(&mut world, first, AllocState::Complete, ExitReason::Exit(0));
    world.settle();
    assert_eq!(world.live("web").len(), 0);
    apply_write(&mut world, Kind::RestartJob { key: key(), group: None, at_once: false });
    world.settle();
    let second = world.live("web")[0];
    end(&mut world, second, AllocState::Complete, ExitReason::Exit(0));
    assert_eq!(events(&world, EventKind::JobCompleted).len(), 2, "completion is recorded again");
    assert_eq!(apply_write(&mut world, Kind::RestartAlloc { alloc: second }), (true, 2));
    world.settle();
    assert_eq!(world.alloc(world.live("web")[0]).previous, Some(second));
}

#[test]
fn restarted_alloc_keeps_its_slot_and_node() {
    let mut world = running(job("web", 3));
    let alloc = |world: &World, index: u32| -> Alloc {
        let live = world.live("web").into_iter().map(|id| world.alloc(id).clone());
        live.into_iter().find(|alloc| alloc.index == index).expect("a slot that is filled")
    };
    let before = alloc(&world, 1);
    assert_eq!(apply_write(&mut world, Kind::RestartAlloc { alloc: before.id }), (true, 1), "no new version");
    assert_eq!(
        apply_write(&mut world, Kind::RestartAlloc { alloc: before.id }),
        (false, 1),
        "the restart is in progress"
    );
    assert_eq!(
        events(&world, EventKind::AllocStopRequested),
        ["stopping web.1: restart requested by a user"]
    );
    // Make the allocation's node the lowest-scoring one.
    let other = with_large_cpu(job("other", 1));
    world.put(other);
    for _ in 0..3 {
        world.settle_healthy();
    }
    let after = alloc(&world, 1);
    assert_ne!(after.id, before.id);
    assert_eq!((after.node, after.previous, after.replacements), (before.node, Some(before.id), 0));
    assert!(after.reason.preferred);
    assert!(
        world.state.jobs.get(&key()).expect("job").groups["web"].restarts.is_empty(),
        "the restart request is cleared"
    );
    let late = rejection(&mut world, Kind::RestartAlloc { alloc: before.id });
    assert!(late.message.contains("web.1 was replaced"), "{late:?}");
    assert_eq!(late.hint, "restart the replacement with `minijob restart web.1`");
}

fn with_large_cpu(mut job: Job) -> Job {
    for task in job.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
        task.resources.cpu_millis = 2000;
    }
    job
}

#[test]
fn restart_moves_alloc_off_a_cordoned_node() {
    let mut world = running(job("web", 1));
    let before = world.alloc(world.live("web")[0]).clone();
    let eligibility = proto::model::Eligibility::Cordoned;
    assert!(apply_write(&mut world, Kind::NodeEligibility { node: before.node, eligibility }).0);
    assert!(
        !apply_write(&mut world, Kind::NodeEligibility { node: before.node, eligibility }).0,
        "the node is already cordoned"
    );
    apply_write(&mut world, Kind::RestartAlloc { alloc: before.id });
    world.settle_healthy();
    let after = world.alloc(world.live("web")[0]).clone();
    assert_ne!(after.node, before.node);
    assert!(!after.reason.preferred);
}

#[test]
fn manual_restart_resets_exhausted_attempts() {
    let mut spec = job("web", 1);
    spec.groups.values_mut().for_each(|group| group.restart.on_exhausted = OnExhausted::Fail);
    let mut world = World::new(1);
    world.put(spec);
    world.settle();
    let first = world.live("web")[0];
    end(&mut world, first, AllocState::Failed, ExitReason::Exit(1));
    world.settle();
    assert_eq!(world.live("web").len(), 0, "the slot is not rescheduled");
    assert_eq!(apply_write(&mut world, Kind::RestartAlloc { alloc: first }), (true, 1));
    assert_eq!(
        apply_write(&mut world, Kind::RestartAlloc { alloc: first }),
        (false, 1),
        "the restart is in progress"
    );
    world.settle();
    let second = world.live("web")[0];
    assert_eq!((world.alloc(second).previous, world.alloc(second).replacements), (Some(first), 0));
}

#[test]
fn purge_requires_down_node_and_removes_its_allocs() {
    let mut world = running(job("web", 3));
    let lost = world.alloc(world.live("web")[0]).clone();
    let up = rejection(&mut world, Kind::PurgeNode { node: lost.node });
    assert!(up.message.contains("is up") && up.hint.contains("stop its agent"), "{up:?}");
    world.lose(lost.node);
    world.settle_healthy();
    assert!(apply_write(&mut world, Kind::PurgeNode { node: lost.node }).0);
    assert!(world.state.nodes.get(&lost.node).is_none() && world.state.allocs.get(lost.id).is_none());
    assert_eq!(world.state.events.of_node(lost.node).count(), 0);
    assert_eq!(events(&world, EventKind::NodePurged).len(), 1, "the purge is recorded");
    assert_eq!(rejection(&mut world, Kind::PurgeNode { node: lost.node }).kind.as_str(), "not_found");
    assert_eq!(world.live("web").len(), 3, "its replacement runs elsewhere");
    let number = world.index_of(lost.node);
    world.register(number, vec![]);
    world.check();
}
