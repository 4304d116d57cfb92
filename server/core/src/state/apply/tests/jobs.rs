//! Submitting, scaling, stopping and purging jobs.

use super::*;

#[test]
fn identical_job_is_noop_and_stale_version_is_rejected() {
    let mut world = World::new(1);
    assert!(matches!(
        world.put(job("web", 1)),
        Outcome::Written { changed: true, version: JobVersion(1), .. }
    ));
    assert!(matches!(
        world.put(job("web", 1)),
        Outcome::Written { changed: false, version: JobVersion(1), .. }
    ));
    world.put(job("web", 2));
    let mut reject = |name: &str, expected: u64| {
        let (job, expected) = (Box::new(job(name, 3)), Some(JobVersion(expected)));
        let put = Kind::PutJob { job, expected, message: String::new(), found: Vec::new() };
        let Outcome::Rejected(rejection) = world.apply(put).outcome else { panic!("accepted a stale base") };
        assert_eq!(rejection.kind, proto::error::Kind::Conflict);
        rejection.message
    };
    assert_eq!(reject("web", 1), "job `web` is at version 2, not 1: it was changed concurrently");
    assert_eq!(reject("web", 99), "job `web` has no version 99 yet: it is at version 2");
    assert_eq!(reject("web", 0), "job `web` already exists at version 2");
    assert_eq!(reject("api", 1), "job `api` not found: expected version 1");
}

#[test]
fn origin_follows_the_latest_submission_without_a_new_version() {
    let mut world = World::new(1);
    for set in [Some("a"), Some("b"), None] {
        let mut web = job("web", 1);
        web.origin.get_or_insert_default().set = set.map(str::to_owned);
        let key = web.key.clone();
        assert!(matches!(world.put(web), Outcome::Written { version: JobVersion(1), .. }));
        let record = world.state.jobs.get(&key).expect("the job exists");
        assert_eq!(record.origin.as_ref().and_then(|origin| origin.set.as_deref()), set);
    }
}

#[test]
fn duplicate_write_is_applied_once_with_same_outcome() {
    let mut world = World::new(1);
    let command = |count| Command {
        now: Timestamp(5),
        request: RequestId(42),
        actor: "me".into(),
        source: String::new(),
        kind: Kind::PutJob {
            job: Box::new(job("web", count)),
            expected: None,
            message: String::new(),
            found: Vec::new(),
        },
    };
    let first = world.state.apply(command(1)).outcome;
    assert_eq!(world.state.apply(command(1)).outcome, first);
    assert!(
        matches!(world.state.apply(command(2)).outcome, Outcome::Rejected(_)),
        "the same id with another body"
    );
    let audited: Vec<_> = world.state.audit.after(0).map(|it| [&it.actor, &it.action, &it.target]).collect();
    assert_eq!(audited, [["me", "job run", "default/web"]]);
    assert_eq!(world.state.jobs.len(), 1);
}

#[test]
fn batch_job_completes_once_and_records_one_event() {
    let mut world = World::new(1);
    world.put(crate::testing::batch("sum", 2));
    world.settle();
    for id in world.live("sum") {
        let mut done = status(id, 1, AllocState::Complete, TaskPhase::Ended, Some(ExitReason::Exit(0)));
        done.tasks[0].name = "sum".into();
        world.report(0, done);
    }
    world.settle();
    assert!(world.live("sum").is_empty(), "nothing is run again");
    let key = JobKey::new("default", "sum");
    let completions =
        world.state.events_of_job(&key).filter(|event| event.kind == EventKind::JobCompleted).count();
    assert_eq!(completions, 1);
    let ended: Vec<AllocId> = world.state.jobs.get(&key).expect("job").terminal.iter().copied().collect();
    world.apply(Kind::Gc(crate::state::Gc { allocs: ended }));
    world.settle();
    assert!(world.live("sum").is_empty(), "garbage collection keeps completed slots");
    world.check();
}

#[test]
fn scaling_keeps_allocs_and_env_change_rolls_them() {
    let mut world = World::new(3);
    world.put(job("web", 2));
    world.settle_healthy();
    let before = world.live("web");
    world.put(job("web", 3));
    world.settle_healthy();
    assert_eq!(world.live("web")[..2], before[..]);
    let mut changed = job("web", 3);
    let task = changed.groups.get_mut("web").and_then(|group| group.tasks.get_mut("web")).expect("task");
    task.env.insert("A".into(), "b".into());
    world.put(changed);
    world.settle();
    assert_eq!(world.live("web").len(), 4, "one at a time");
    for _ in 0..10 {
        world.settle_healthy();
    }
    let versions: Vec<u64> = world.live("web").iter().map(|id| world.alloc(*id).spec_version.0).collect();
    assert_eq!(versions, [3, 3, 3]);
    world.check();
}

#[test]
fn scaling_down_stops_the_unhealthy_first() {
    let mut world = World::new(3);
    world.put(job("web", 3));
    world.settle_healthy();
    let victim = world.live("web")[1];
    let on = world.alloc(victim).node;
    let until = TaskPhase::Backoff(Timestamp(9));
    world.report_on(on, status(victim, 50, AllocState::Running, until, Some(ExitReason::Exit(1))));
    world.put(job("web", 2));
    world.settle();
    assert_eq!(world.alloc(victim).desired, Desired::Stop(StopReason::ScaledDown));
    world.check();
}

#[test]
fn purge_removes_job_after_its_allocs_stop() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    world.settle_healthy();
    let id = world.live("web")[0];
    let key = JobKey::new("default", "web");
    world.apply(Kind::StopJob { key: key.clone(), purge: true });
    world.settle();
    assert!(world.state.jobs.get(&key).is_some(), "it still runs");
    world.report(0, status(id, 60, AllocState::Stopped, TaskPhase::Ended, Some(ExitReason::Stopped)));
    assert!(world.state.jobs.get(&key).is_none());
    assert!(world.state.allocs.is_empty());
    world.check();
}

#[test]
fn job_is_marked_dirty_when_alloc_becomes_healthy() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    world.settle();
    let id = world.live("web")[0];
    world.report(0, status(id, 1, AllocState::Running, TaskPhase::Running, None));
    let early = world.apply(Kind::PutHealth { healthy: vec![id] });
    assert!(
        early.changes.jobs.is_empty() && !world.alloc(id).healthy,
        "the minimum healthy time has not elapsed"
    );
    world.advance(1000);
    let applied = world.apply(Kind::PutHealth { healthy: vec![id] });
    assert!(
        applied.changes.jobs.contains(&JobKey::new("default", "web")),
        "otherwise a rolling update stalls after its first replacement"
    );
}

#[test]
fn scale_down_stops_newest_on_fullest_node() {
    let mut world = World::new(2);
    world.put(job("web", 7));
    world.settle_healthy();
    let before = world.live("web");
    world.put(job("web", 2));
    world.settle();
    let kept: Vec<AllocId> = before.iter().filter(|id| world.alloc(**id).is_active()).copied().collect();
    assert_eq!(kept.len(), 2);
    assert_ne!(world.alloc(kept[0]).node, world.alloc(kept[1]).node, "one on each node");
    let is_oldest = |id: &AllocId| {
        let node = world.alloc(*id).node;
        before.iter().filter(|other| world.alloc(**other).node == node).min() == Some(id)
    };
    assert!(kept.iter().all(is_oldest), "the oldest on each node: {kept:?} of {before:?}");
}
