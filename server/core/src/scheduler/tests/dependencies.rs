//! Dependencies delay the first start and do not affect running allocations.

use proto::ids::JobVersion;
use proto::model::{Condition, Dependency, Group, JobType};
use proto::view::Waiting;

use super::*;
use crate::scheduler::{dry_run, with_progress};
use crate::state::{Changes, Kind, Outcome, read_snapshot, write_snapshot};
use crate::testing::system;

fn dependency_on(job: Option<&str>, group: Option<&str>, condition: Condition) -> Dependency {
    Dependency { job: job.map(str::to_owned), group: group.map(str::to_owned), condition }
}

/// A service job `shop` whose group `web` depends on its group `db`.
fn shop(condition: Condition) -> Job {
    let mut shop = job("shop", 1);
    let group = shop.groups.remove("shop").expect("its group");
    shop.groups.insert("db".into(), group.clone());
    let depends_on = vec![dependency_on(None, Some("db"), condition)];
    shop.groups.insert("web".into(), Box::new(Group { depends_on, ..*group }));
    shop
}

fn with_dependency(mut job: Job, dependency: Dependency) -> Job {
    job.groups.values_mut().for_each(|group| group.depends_on.push(dependency.clone()));
    job
}

fn key(name: &str) -> JobKey {
    JobKey::new("default", name)
}

/// Reports that all tasks of the allocation are running.
fn report_running(world: &mut World, id: AllocId) {
    let alloc = world.alloc(id).clone();
    let task = TaskStatus {
        name: alloc.group.to_string(),
        phase: TaskPhase::Running,
        attempt: 1,
        restart_attempt: 1,
        max_attempts: None,
        pid: 1,
        started_at: None,
        last_exit: None,
        health: None,
        templates_changed: false,
        kept_volumes: Vec::new(),
        oom_kills: None,
    };
    world.report_on(alloc.node, AllocStatus::new(id, 1, AllocState::Running, vec![task]));
}

/// Returns the job's active allocations as sorted `group.index` strings.
fn active(world: &World, job: &str) -> Vec<String> {
    let live = world.live(job).into_iter().map(|id| world.alloc(id)).filter(|alloc| alloc.is_active());
    let mut names: Vec<String> = live.map(|alloc| format!("{}.{}", alloc.group, alloc.index)).collect();
    names.sort();
    names
}

fn alloc_of_group(world: &World, job: &str, group: &str) -> AllocId {
    let found = world.live(job).into_iter().find(|id| *world.alloc(*id).group == *group);
    found.expect("an allocation of the group")
}

/// Returns the group's current wait message, or an empty string if the group is not waiting.
fn wait_message(world: &World, job: &str, group: &str) -> String {
    let record = world.state.jobs.get(&key(job)).expect("the job");
    let wait = record.group(group).and_then(|memory| memory.wait.as_ref());
    wait.map(|wait| with_progress(&world.state, record, group, &wait.message)).unwrap_or_default()
}

/// A decision that plans nothing, and only watches the allocations that have not started.
const START_DEADLINE: &str = "reevaluate shop at 600000";

#[test]
fn group_waits_until_its_dependency_has_started() {
    let mut world = World::new(1);
    world.put(shop(Condition::Started));
    world.settle();
    assert_eq!(active(&world, "shop"), ["db.0"]);
    assert_eq!(wait_message(&world, "shop", "web"), "waiting for group `db` to be started: 0 of 1 ready");
    check(&world, START_DEADLINE);
    let db = alloc_of_group(&world, "shop", "db");
    report_running(&mut world, db);
    world.settle();
    assert_eq!((active(&world, "shop").len(), wait_message(&world, "shop", "web")), (2, String::new()));
    world.check();
}

#[test]
fn healthy_condition_requires_all_allocations_to_be_healthy() {
    let mut world = World::new(2);
    let mut shop = shop(Condition::Healthy);
    shop.groups.get_mut("db").expect("there").count = 2;
    world.put(shop);
    world.settle();
    for id in world.live("shop") {
        report_running(&mut world, id);
    }
    world.settle();
    assert_eq!(wait_message(&world, "shop", "web"), "waiting for group `db` to be healthy: 0 of 2 ready");
    world.settle_healthy();
    assert_eq!(active(&world, "shop"), ["db.0", "db.1", "web.0"]);
}

#[test]
fn dependency_progress_does_not_produce_new_plans() {
    let mut world = World::new(2);
    let mut shop = shop(Condition::Started);
    shop.groups.get_mut("db").expect("there").count = 3;
    world.put(shop);
    world.settle();
    for (ready, id) in world.live("shop").into_iter().enumerate().take(2) {
        assert_eq!(
            wait_message(&world, "shop", "web"),
            format!("waiting for group `db` to be started: {ready} of 3 ready")
        );
        report_running(&mut world, id);
        check(&world, START_DEADLINE);
    }
}

#[test]
fn completed_condition_waits_for_a_job_submitted_later() {
    let mut world = World::new(1);
    world.put(with_dependency(job("web", 2), dependency_on(Some("migrate"), None, Condition::Completed)));
    check(&world, "2 of web.web wait: waiting for job `migrate`, which does not exist");
    world.settle();
    let mut changes = Changes::default();
    let put = Kind::PutJob {
        job: Box::new(batch("migrate", 1)),
        expected: None,
        message: String::new(),
        found: Vec::new(),
    };
    changes.merge(world.apply(put).changes);
    assert!(changes.jobs.contains(&key("web")), "the dependent job is marked as changed");
    world.settle_healthy();
    assert_eq!(wait_message(&world, "web", "web"), "waiting for job `migrate` to be completed: 0 of 1 ready");
    let id = world.live("migrate")[0];
    report_exit(&mut world, id, ExitReason::Exit(0));
    world.settle();
    assert_eq!(active(&world, "web"), ["web.0", "web.1"]);
    world.apply(Kind::StopJob { key: key("migrate"), purge: false });
    world.put(with_dependency(job("web", 3), dependency_on(Some("migrate"), None, Condition::Completed)));
    world.settle();
    assert_eq!(active(&world, "web").len(), 3, "a completed dependency stays satisfied");
    world.check();
}

#[test]
fn permanently_failed_dependency_is_reported() {
    let mut world = World::new(1);
    world.put(batch("migrate", 1));
    world.put(with_dependency(
        job("web", 1),
        dependency_on(Some("migrate"), Some("migrate"), Condition::Completed),
    ));
    world.settle_healthy();
    let mut no_retries = batch("migrate", 1);
    no_retries.groups.values_mut().for_each(|group| group.reschedule.attempts = Some(0));
    world.put(no_retries);
    world.settle();
    let id = world.live("migrate")[0];
    report_exit(&mut world, id, ExitReason::Exit(1));
    world.settle();
    assert_eq!(
        wait_message(&world, "web", "web"),
        "waiting for group `migrate` of job `migrate` to be completed: 0 of 1 ready, 1 has failed permanently"
    );
}

#[test]
fn replacements_do_not_wait_for_dependencies() {
    let mut world = World::new(3);
    world.put(shop(Condition::Healthy));
    (0..3).for_each(|_| world.settle_healthy());
    assert_eq!(active(&world, "shop"), ["db.0", "web.0"]);
    let (db, web) = (alloc_of_group(&world, "shop", "db"), alloc_of_group(&world, "shop", "web"));
    report_exit(&mut world, db, ExitReason::Exit(1));
    world.settle();
    assert_eq!(active(&world, "shop"), ["web.0"], "the running allocation is not stopped");
    report_exit(&mut world, web, ExitReason::Exit(1));
    world.advance(5000);
    world.settle();
    assert_eq!(active(&world, "shop"), ["db.0", "web.0"], "both groups restart without ordering");
    let node = world.alloc(alloc_of_group(&world, "shop", "web")).node;
    world.lose(node);
    world.settle();
    assert!(active(&world, "shop").contains(&"web.0".to_owned()), "{:?}", active(&world, "shop"));
    let web = active_alloc_of_group(&world, "web");
    world.apply(Kind::RestartAlloc { alloc: web });
    world.report_on(world.alloc(web).node, AllocStatus::new(web, 50, AllocState::Stopped, vec![]));
    world.settle();
    assert!(active(&world, "shop").contains(&"web.0".to_owned()), "a requested restart does not wait");
    world.check();
}

fn active_alloc_of_group(world: &World, group: &str) -> AllocId {
    let mut live = world.live("shop").into_iter();
    live.find(|id| *world.alloc(*id).group == *group && world.alloc(*id).is_active())
        .expect("an active allocation")
}

#[test]
fn scale_up_waits_while_dependency_is_unavailable() {
    let mut world = World::new(2);
    world.put(job("db", 1));
    let web = |count| with_dependency(job("web", count), dependency_on(Some("db"), None, Condition::Started));
    world.put(web(1));
    (0..3).for_each(|_| world.settle_healthy());
    world.apply(Kind::ScaleJob { key: key("db"), group: String::new(), count: 0 });
    world.put(web(2));
    (0..3).for_each(|_| world.settle_healthy());
    assert_eq!(active(&world, "web"), ["web.0"], "the running allocation is not stopped");
    assert_eq!(wait_message(&world, "web", "web"), "waiting for job `db`, which is scaled to 0");
    world.apply(Kind::ScaleJob { key: key("db"), group: String::new(), count: 1 });
    world.apply(Kind::StopJob { key: key("db"), purge: false });
    world.settle();
    assert_eq!(wait_message(&world, "web", "web"), "waiting for job `db`, which is stopped");
    let started = world.apply(Kind::StartJob { key: key("db") });
    assert!(started.changes.jobs.contains(&key("web")), "the dependent job is marked as changed");
    (0..2).for_each(|_| world.settle_healthy());
    assert_eq!(active(&world, "web"), ["web.0", "web.1"]);
    world.check();
}

#[test]
fn update_replaces_dependency_first_and_keeps_dependent_running() {
    let mut world = World::new(2);
    world.put(shop(Condition::Healthy));
    (0..3).for_each(|_| world.settle_healthy());
    let mut next = shop(Condition::Healthy);
    for task in next.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
        task.env.insert("RELEASE".into(), "2".into());
    }
    world.put(next);
    world.settle();
    let web = alloc_of_group(&world, "shop", "web");
    assert!(world.alloc(web).is_active(), "an allocation keeps running until its replacement can start");
    assert_eq!(wait_message(&world, "shop", "web"), "waiting for group `db` to be healthy: 0 of 1 ready");
    let replacements = &world.state.jobs.iter().next().expect("job").1.replacements;
    assert_eq!(replacements.keys().map(|group| &**group).collect::<Vec<_>>(), ["db"]);
    (0..7).for_each(|_| world.settle_healthy());
    assert_eq!(active(&world, "shop"), ["db.0", "web.0"]);
    assert_eq!(world.alloc(alloc_of_group(&world, "shop", "web")).spec_version, JobVersion(2));
}

#[test]
fn changing_dependencies_replaces_no_allocation() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    (0..2).for_each(|_| world.settle_healthy());
    let before = world.live("web");
    world.put(with_dependency(job("web", 1), dependency_on(Some("nobody"), None, Condition::Healthy)));
    (0..2).for_each(|_| world.settle_healthy());
    assert_eq!((world.live("web"), wait_message(&world, "web", "web")), (before.clone(), String::new()));
    assert_eq!(world.alloc(before[0]).version, JobVersion(2));
}

#[test]
fn dry_run_reports_groups_that_would_wait() {
    let mut world = World::new(1);
    let preview =
        dry_run(&world.state, shop(Condition::Healthy), world.state.now).expect("the dry run succeeds");
    let message = "waiting for group `db` to be healthy: 0 of 1 ready".to_owned();
    let shortage = Waiting { count: 1, message, advice: String::new(), is_for_own_group: true };
    assert_eq!(
        (preview.groups["web"].waiting.clone(), preview.groups["db"].placed.len()),
        (Some(shortage), 1)
    );
    world.put(job("db", 1));
    (0..2).for_each(|_| world.settle_healthy());
    let web = with_dependency(job("web", 1), dependency_on(Some("db"), None, Condition::Healthy));
    let preview = dry_run(&world.state, web, world.state.now).expect("the dry run succeeds");
    assert_eq!((preview.groups["web"].waiting.clone(), preview.groups["web"].placed.len()), (None, 1));
}

#[test]
fn dependents_index_tracks_job_changes_and_survives_snapshots() {
    let mut world = World::new(1);
    let dependents = |state: &State| state.job_indexes.dependents.of(&key("db")).cloned().collect::<Vec<_>>();
    world.put(with_dependency(job("web", 1), dependency_on(Some("db"), None, Condition::Healthy)));
    world.put(with_dependency(job("api", 1), dependency_on(Some("db"), Some("db"), Condition::Healthy)));
    assert_eq!(dependents(&world.state), [key("api"), key("web")]);
    let mut bytes = Vec::new();
    write_snapshot(&world.state, &mut bytes).expect("writing to memory cannot fail");
    let read = read_snapshot(&mut &*bytes).expect("a snapshot");
    assert_eq!((dependents(&read), read.check()), (vec![key("api"), key("web")], vec![]));
    world.put(job("web", 1));
    assert_eq!(dependents(&world.state), [key("api")]);
    world.apply(Kind::RevertJob { key: key("web"), to: Some(JobVersion(1)) });
    world.apply(Kind::StopJob { key: key("api"), purge: true });
    assert_eq!(dependents(&world.state), [key("web")]);
    world.put(job("db", 1));
    let purged = world.apply(Kind::StopJob { key: key("db"), purge: true });
    assert!(purged.changes.jobs.contains(&key("web")));
    assert_eq!(dependents(&world.state), [key("web")], "a dependency on a missing job stays indexed");
    assert!(matches!(purged.outcome, Outcome::Written { changed: true, .. }));
    world.check();
}

#[test]
fn system_group_keeps_waiting_across_evaluations() {
    let mut world = World::new(2);
    let daemon = system("daemon", JobType::System);
    world.put(with_dependency(daemon, dependency_on(Some("db"), None, Condition::Started)));
    for _ in 0..3 {
        world.settle();
        assert_eq!(active(&world, "daemon"), Vec::<String>::new());
    }
    world.put(job("db", 1));
    world.settle();
    let db = world.live("db")[0];
    report_running(&mut world, db);
    world.settle();
    assert_eq!(active(&world, "daemon"), ["daemon.0", "daemon.1"]);
}

#[test]
fn dependency_that_has_ended_or_is_scaled_to_zero_does_not_block() {
    for (condition, count, is_met) in
        [(Condition::Started, 1, true), (Condition::Healthy, 1, false), (Condition::Healthy, 0, true)]
    {
        let (mut world, mut job) = (World::new(1), shop(condition));
        job.groups.get_mut("db").expect("the group").count = count;
        world.put(job);
        world.settle();
        if count > 0 {
            let db = alloc_of_group(&world, "shop", "db");
            report_exit(&mut world, db, ExitReason::Exit(1));
            world.settle();
        }
        assert_eq!(active(&world, "shop") == ["web.0"], is_met, "{condition:?} {count}");
    }
}
