//! Tests of the API documents on small states.

use std::time::Duration;

use proto::ids::{JobKey, NodeId};
use proto::images::LOST_IMAGE_CONDITION;
use proto::model::{
    AllocState, AllocStatus, Container, ExitReason, MonitoredKind, MonitoredResource, MonitoredState,
    Program, Service, StopReason, TaskPhase, TaskStatus, Volume, VolumeSource,
};
use proto::view::{Health, JobStatus};
use serde_json::{Value, json};
use server_core::state::{Kind, Plan, PlanStop};

use super::*;
use crate::testing::{World, batch, identity, job, running, task_exit};

fn status(world: &World, name: &str) -> JobStatus {
    let record = world.state.jobs.get(&JobKey::new("default", name)).expect("the job");
    job_status(&world.state, record, world.now)
}

/// Returns the health and the desired, running and healthy counts.
fn brief(world: &World, name: &str) -> (Health, [u32; 3]) {
    let summary = status(world, name).summary;
    (summary.health, [summary.desired, summary.running, summary.healthy])
}

fn as_json(document: &impl serde::Serialize) -> Value {
    serde_json::to_value(document).expect("a document")
}

/// Returns a task that is waiting to restart.
fn backoff(world: &World, name: &str, reason: ExitReason, attempt: u32) -> TaskStatus {
    TaskStatus {
        phase: TaskPhase::Backoff(world.now.plus(Duration::from_secs(2))),
        attempt,
        restart_attempt: attempt,
        pid: 0,
        last_exit: Some(task_exit(reason, world.now, Duration::from_millis(2345))),
        ..running(name, world.now)
    }
}

#[test]
fn new_job_is_pending_until_all_allocations_are_healthy() {
    let mut world = World::new(2);
    world.put(&job("web", 2));
    assert_eq!(brief(&world, "web"), (Health::Pending, [2, 0, 0]));
    assert_eq!(status(&world, "web").summary.message, "web: 2 of 2 not placed yet");
    assert_eq!(status(&world, "web").summary.down_since, None, "it has never been up");
    let first = world.place("web", 0, 1);
    let second = world.place("web", 1, 2);
    world.healthy(first);
    assert_eq!(brief(&world, "web"), (Health::Pending, [2, 1, 1]));
    assert_eq!(status(&world, "web").summary.message, "web: 1 of 2 not healthy yet");
    world.healthy(second);
    assert_eq!(brief(&world, "web"), (Health::Healthy, [2, 2, 2]));
    assert_eq!(status(&world, "web").summary.message, "");
}

#[test]
fn healthy_job_serializes_to_expected_json() {
    let mut world = World::new(1);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    world.healthy(id);
    let expected = r#"{
        "uid": 1888611296,
        "namespace": "default", "name": "web", "type": "service", "version": 1,
        "health": "healthy", "desired": 1, "running": 1, "healthy": 1, "message": "",
        "created_at": "2023-11-14T22:13:20.000Z", "submitted_at": "2023-11-14T22:13:20.000Z", "revision": 6,
        "groups": {"web": {"desired": 1, "running": 1, "healthy": 1, "complete": 0, "failed": 0, "count": 1,
            "reserved": {"cpu_millis": 50, "memory_bytes": 33554432}}},
        "allocs": [{
            "id": "ALLOC", "name": "web.0", "namespace": "default", "job": "web", "version": 1,
            "group": "web", "index": 0, "node": "NODE", "node_name": "n1",
            "desired": "run", "state": "running", "healthy": true, "lost": false,
            "created_at": "2023-11-14T22:13:20.000Z", "ports": {"http": 20000}, "replacements": 0,
            "addresses": {"http": "10.0.0.1:20000"},
            "role": "occupant", "reserved": {"cpu_millis": 50, "memory_bytes": 33554432},
            "tasks": [{
                "name": "web", "phase": "running", "attempt": 1, "restart_attempt": 1, "max_attempts": 4, "pid": 4711,
                "started_at": "2023-11-14T22:13:20.000Z", "last_exit_text": ""
            }]
        }],
        "deployment": {
            "namespace": "default", "job": "web", "version": 1, "status": "running", "health_gated": false,
            "message": "deploying v1: 0 of 1 updated", "started_at": "2023-11-14T22:13:20.000Z", "awaiting_promotion": false,
            "groups": {"web": {"desired": 1, "updated": 0, "canaries": 0, "healthy_canaries": 0, "missing": 0, "downtime_ms": 0, "down": false}}
        }
    }"#;
    let expected = expected.replace("ALLOC", &id.to_string()).replace("NODE", &NodeId(1).to_string());
    let expected: Value = serde_json::from_str(&expected).expect("JSON");
    assert_eq!(as_json(&status(&world, "web")), expected);
}

#[test]
fn crash_loop_is_failing_since_first_crash() {
    let mut world = World::new(1);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    world.healthy(id);
    world.advance(3600);
    let first_crash = world.now;
    for attempt in 1..=2 {
        let down = backoff(&world, "web", ExitReason::Exit(7), attempt);
        world.report(id, AllocState::Running, vec![down.clone()]);
        assert_eq!(brief(&world, "web"), (Health::Failing, [1, 0, 0]), "while waiting to restart");
        world.advance(2);
        let again = TaskStatus {
            phase: TaskPhase::Running,
            attempt: attempt + 1,
            restart_attempt: attempt + 1,
            pid: 5000,
            started_at: Some(world.now),
            ..down
        };
        world.report(id, AllocState::Running, vec![again]);
        assert_eq!(brief(&world, "web").0, Health::Failing, "not yet marked healthy");
        assert_eq!(status(&world, "web").summary.down_since, Some(first_crash));
        world.advance(3);
    }
    let shown = status(&world, "web");
    let why = "web.0 on n1 is in a crash loop: 2 exits in the last minute, last: exit code 7; attempt 3 of 4";
    assert_eq!(shown.summary.message, why);
    let task = &shown.allocs[0].tasks[0];
    assert_eq!(task.last_exit_text, "exit code 7 after 2.3s");
    assert_eq!(task.last_exit.as_ref().map(|end| end.tail.as_str()), Some("boom\n"));
    world.apply(server_core::state::Kind::PutHealth { healthy: vec![id] });
    assert_eq!(brief(&world, "web"), (Health::Failing, [1, 1, 0]), "earlier attempts ran just as long");
    world.advance(1);
    assert_eq!(brief(&world, "web"), (Health::Healthy, [1, 1, 1]), "it has outlasted the earlier attempts");
    assert_eq!(status(&world, "web").summary.down_since, None);
}

/// Makes the task of `web` exit after `seconds` and restart immediately.
fn dies_after(world: &mut World, id: proto::ids::AllocId, seconds: u64, attempt: u32) {
    world.advance(seconds);
    let down = backoff(world, "web", ExitReason::Exit(1), attempt);
    world.report(id, AllocState::Running, vec![down.clone()]);
    let again = TaskStatus { phase: TaskPhase::Running, started_at: Some(world.now), ..down };
    world.report(id, AllocState::Running, vec![again]);
}

/// Advances the time by a second and marks the allocation healthy.
fn mark_healthy(world: &mut World, id: proto::ids::AllocId) {
    world.advance(1);
    world.apply(server_core::state::Kind::PutHealth { healthy: vec![id] });
}

#[test]
fn short_lived_task_never_looks_healthy_between_crashes() {
    let mut world = World::new(1);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    world.healthy(id);
    world.advance(1);
    let first = world.now;
    dies_after(&mut world, id, 0, 2);
    for attempt in 3..6 {
        mark_healthy(&mut world, id);
        let summary = status(&world, "web").summary;
        assert_eq!((summary.health, summary.healthy), (Health::Failing, 0), "attempt {attempt}");
        assert_eq!(summary.down_since, Some(first));
        dies_after(&mut world, id, 1, attempt);
    }
    let why = status(&world, "web").summary.message;
    assert!(why.contains(" is in a crash loop: 4 exits in the last minute, last: exit code 1"), "{why}");
    mark_healthy(&mut world, id);
    world.advance(3);
    assert_eq!(brief(&world, "web").0, Health::Healthy, "it has outlasted all earlier attempts");
    world.advance(600);
    let again = world.now;
    dies_after(&mut world, id, 0, 2);
    mark_healthy(&mut world, id);
    assert_eq!(brief(&world, "web").0, Health::Healthy, "one exit after a long run is not a crash loop");
    dies_after(&mut world, id, 1, 3);
    assert_eq!(
        status(&world, "web").summary.down_since,
        Some(again),
        "down since the end of the last long run"
    );
}

#[test]
fn crash_loop_persists_across_rescheduling() {
    let mut world = World::new(1);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    world.healthy(id);
    dies_after(&mut world, id, 1, 2);
    world.advance(2);
    let exited = TaskStatus { phase: TaskPhase::Ended, ..backoff(&world, "web", ExitReason::Exit(1), 4) };
    world.report(id, AllocState::Failed, vec![exited]);
    world.advance(6);
    let next = world.place("web", 0, 1);
    world.healthy(next);
    let shown = status(&world, "web").summary;
    assert_eq!(shown.health, Health::Failing, "{}", shown.message);
    world.advance(3);
    assert_eq!(brief(&world, "web").0, Health::Healthy);
}

#[test]
fn a_service_that_exits_with_0_is_failing_too() {
    let mut world = World::new(1);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    world.healthy(id);
    let down = backoff(&world, "web", ExitReason::Exit(0), 2);
    world.report(id, AllocState::Running, vec![down]);
    let shown = status(&world, "web");
    assert_eq!(shown.summary.health, Health::Failing);
    assert_eq!(shown.summary.message, "web.0 on n1: exit code 0; attempt 2 of 4");
    assert_eq!(as_json(&shown.summary)["next_at"], "2023-11-14T22:13:23.000Z");
    assert_eq!(as_json(&shown.allocs[0].tasks[0])["next_start_at"], "2023-11-14T22:13:23.000Z");
}

#[test]
fn failed_slot_reports_reschedule_time() {
    let mut world = World::new(1);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    world.healthy(id);
    let failed_at = world.now;
    let ended = TaskStatus { phase: TaskPhase::Ended, ..backoff(&world, "web", ExitReason::Signal(9), 4) };
    world.report(id, AllocState::Failed, vec![ended]);
    let shown = status(&world, "web");
    assert_eq!((shown.summary.health, shown.summary.running), (Health::Failing, 0));
    assert_eq!(shown.summary.down_since, Some(failed_at));
    let why = "web.0 failed on n1: killed by signal 9 (SIGKILL); rescheduling";
    assert_eq!((shown.summary.message.as_str(), shown.summary.next_at), (why, shown.groups["web"].next_at));
    assert_eq!(shown.groups["web"].next_at, Some(failed_at.plus(Duration::from_secs(5))));
    world.advance(6);
    let replacement = world.place("web", 0, 1);
    let shown = status(&world, "web");
    assert_eq!(shown.summary.health, Health::Pending, "being replaced");
    assert_eq!(shown.summary.down_since, Some(failed_at), "and down since it failed");
    assert_eq!((shown.allocs[0].id, shown.allocs[0].replaces), (replacement, Some(id)), "live ones first");
    assert_eq!(shown.allocs[1].state, AllocState::Failed);
}

/// Returns a task that failed to start.
fn cannot_start(world: &World, name: &str) -> TaskStatus {
    let message = "/no/such: No such file or directory".to_owned();
    let reason = ExitReason::StartFailed { job_fault: true, step: "exec".into(), errno: 2, message };
    TaskStatus { phase: TaskPhase::Ended, ..backoff(world, name, reason, 1) }
}

#[test]
fn start_failure_without_attempts_is_not_retried() {
    let mut world = World::new(1);
    let mut spec = job("web", 1);
    spec.groups.values_mut().for_each(|group| group.reschedule.attempts = Some(0));
    world.put(&spec);
    let id = world.place("web", 0, 1);
    let task = cannot_start(&world, "web");
    world.report(id, AllocState::Failed, vec![task]);
    let next = "will not be retried: fix the cause, then run `minijob restart web.0`";
    let why = format!("web.0 failed on n1: could not start: /no/such: No such file or directory; {next}");
    for due in [false, true] {
        let shown = status(&world, "web");
        assert_eq!((shown.summary.health, &shown.summary.message), (Health::Failing, &why), "due: {due}");
        assert_eq!((shown.groups["web"].next_at, &shown.groups["web"].waiting), (None, &None), "due: {due}");
        assert_eq!(shown.allocs[0].next, next);
        let list = job_list(&world.state, |_| true, world.now);
        let cause = "web.0 failed on n1: could not start: /no/such: No such file or directory";
        assert_eq!(
            list.items[0].message,
            format!("{cause}; will not be retried"),
            "the list omits the advice"
        );
        world.advance(60);
    }
}

#[test]
fn exit_that_was_not_observed_has_no_duration() {
    for reason in [ExitReason::NodeRebooted, ExitReason::DockerRestarted, ExitReason::Unknown] {
        let mut world = World::new(1);
        world.put(&job("web", 1));
        let (id, mut task) = (world.place("web", 0, 1), cannot_start(&world, "web"));
        let exit = task.last_exit.as_mut().expect("a failed start is an exit");
        (exit.reason, exit.ran) = (reason.clone(), Duration::ZERO);
        world.report(id, AllocState::Failed, vec![task]);
        assert_eq!(status(&world, "web").allocs[0].tasks[0].last_exit_text, reason.to_string());
    }
}

#[test]
fn common_next_step_is_stated_once() {
    let mut world = World::new(1);
    world.put(&job("web", 3));
    let ids: Vec<_> = (0..3).map(|index| world.place("web", index, 1)).collect();
    for id in ids {
        let task = cannot_start(&world, "web");
        world.report(id, AllocState::Failed, vec![task]);
    }
    let shown = status(&world, "web");
    let why = &shown.summary.message;
    assert_eq!((why.matches("rescheduling").count(), why.matches("failed on n1").count()), (1, 2));
    assert!(why.contains("; and 1 more; rescheduling"), "{why}");
    let text = "could not start: /no/such: No such file or directory";
    assert_eq!(shown.allocs[0].tasks[0].last_exit_text, text, "a failed start has no duration");
    let record = world.state.jobs.get(&JobKey::new("default", "web")).expect("the job");
    let next = of_job(&world.state, record, world.now).next;
    assert_eq!(next.len(), 1, "{next:?}");
    assert!(next[0].text.starts_with("3 allocations of web: rescheduling"), "{next:?}");
}

#[test]
fn start_failure_is_rescheduled_even_on_the_only_node() {
    let mut world = World::new(1);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    let task = cannot_start(&world, "web");
    world.report(id, AllocState::Failed, vec![task]);
    let shown = status(&world, "web");
    let at = shown.groups["web"].next_at.expect("a reschedule is planned");
    let next = "rescheduling";
    assert_eq!((shown.allocs[0].next.as_str(), shown.allocs[0].next_at), (next, Some(at)));
    assert!(shown.summary.message.ends_with(next), "{}", shown.summary.message);
    world.lose(1);
    let shown = status(&world, "web");
    let why = "the only node is down";
    assert_eq!(shown.allocs[0].next, format!("rescheduling as soon as a node is available: {why}"));
    assert_eq!(shown.groups["web"].next_at, None, "no reschedule time is known");
    assert_eq!(shown.groups["web"].waiting.as_ref().map(|waiting| waiting.count), Some(1));
}

#[test]
fn completed_hook_is_not_a_failure() {
    let mut world = World::new(1);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    let hook = TaskStatus { phase: TaskPhase::Ended, ..backoff(&world, "prepare", ExitReason::Exit(0), 1) };
    world.report(id, AllocState::Running, vec![hook, running("web", world.now)]);
    assert_eq!(brief(&world, "web").0, Health::Pending, "{}", status(&world, "web").summary.message);
}

#[test]
fn hook_that_completes_in_each_allocation_is_not_a_crash_loop() {
    let mut world = World::new(1);
    let mut spec = job("web", 1);
    for group in spec.groups.values_mut() {
        let mut hook = group.tasks["web"].clone();
        hook.lifecycle = proto::model::Lifecycle::Prestart { sidecar: false };
        group.tasks.insert("prepare".into(), hook);
    }
    world.put(&spec);
    let ended = |world: &World, name, reason| TaskStatus {
        phase: TaskPhase::Ended,
        ..backoff(world, name, reason, 1)
    };
    let first = world.place("web", 0, 1);
    let tasks =
        vec![ended(&world, "prepare", ExitReason::Exit(0)), ended(&world, "web", ExitReason::Signal(9))];
    world.report(first, AllocState::Failed, tasks);
    world.advance(6);
    let second = world.place("web", 0, 1);
    let tasks = vec![ended(&world, "prepare", ExitReason::Exit(0)), running("web", world.now)];
    world.report(second, AllocState::Running, tasks);
    let message = status(&world, "web").summary.message;
    assert!(!message.contains("prepare"), "{message}");
}

#[test]
fn exhausted_batch_job_reports_no_retry() {
    let mut world = World::new(1);
    let mut work = batch("sum", 1);
    work.groups.values_mut().for_each(|group| group.reschedule.attempts = Some(0));
    world.put(&work);
    let id = world.place("sum", 0, 1);
    let task = TaskStatus {
        phase: TaskPhase::Ended,
        ..backoff(
            &world,
            "sum",
            ExitReason::Oom(proto::model::Oom { limit_bytes: Some(64 << 20), node_exhausted: false }),
            4,
        )
    };
    world.report(id, AllocState::Failed, vec![task]);
    let shown = status(&world, "sum");
    assert_eq!(shown.summary.health, Health::Failing);
    assert!(
        shown
            .summary
            .message
            .ends_with("will not be retried: fix the cause, then run `minijob restart sum.0`")
    );
    assert_eq!(shown.groups["sum"].next_at, None);
}

#[test]
fn a_batch_job_is_complete_when_every_slot_is_done() {
    let mut world = World::new(1);
    world.put(&batch("sum", 2));
    for index in 0..2 {
        assert_ne!(brief(&world, "sum").0, Health::Complete);
        let id = world.place("sum", index, 1);
        world.report(id, AllocState::Complete, vec![running("sum", world.now)]);
    }
    assert_eq!(brief(&world, "sum").0, Health::Complete);
    assert_eq!(status(&world, "sum").groups["sum"].complete, 2);
}

#[test]
fn unplaced_job_is_waiting_with_reason() {
    let mut world = World::new(1);
    world.put(&job("web", 3));
    world.advance(5);
    let since = world.now;
    world.wait("web", 3, "1 of 1 nodes lacks memory");
    world.advance(60);
    let shown = status(&world, "web");
    assert_eq!(shown.summary.health, Health::Waiting);
    assert_eq!(shown.summary.message, "3 allocations of web cannot be placed: 1 of 1 nodes lacks memory");
    assert_eq!(shown.summary.down_since, Some(since));
    let waiting = as_json(&shown.groups["web"].waiting);
    assert_eq!(waiting, json!({"count": 3, "message": "1 of 1 nodes lacks memory"}));
    let record = world.state.jobs.get(&JobKey::new("default", "web")).expect("the job");
    let group = &placement(&world.state, record, world.state.revision).groups["web"];
    assert_eq!((group.desired, group.placed.len()), (3, 0));
    assert!(group.waiting.is_some());
}

#[test]
fn job_is_pending_since_its_node_was_lost() {
    let mut world = World::new(2);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    world.healthy(id);
    world.advance(100);
    let lost_at = world.now;
    world.lose(1);
    let shown = status(&world, "web");
    assert_eq!(shown.summary.health, Health::Pending);
    assert_eq!(shown.summary.message, "web: 1 of 1 not placed yet, 1 lost with node n1");
    assert_eq!(shown.summary.down_since, Some(lost_at));
    assert!(shown.allocs[0].lost);
    let next = world.place("web", 0, 2);
    world.advance(1);
    assert_eq!(status(&world, "web").summary.down_since, Some(lost_at), "until the replacement is healthy");
    world.healthy(next);
    assert_eq!(brief(&world, "web"), (Health::Healthy, [1, 1, 1]));
    let nodes = node_list(&world.state);
    let shown: Vec<_> =
        nodes.items.iter().map(|node| (node.name.as_str(), as_json(&node.liveness), node.allocs)).collect();
    assert_eq!(shown, [("n1", json!("down"), 1), ("n2", json!("up"), 1)]);
}

#[test]
fn volume_state_is_used_pending_or_released() {
    let mut world = World::new(2);
    let mut db = job("db", 2);
    for group in db.groups.values_mut() {
        group.volumes.insert("data".into(), Volume::new(VolumeSource::Docker("db_data".into())));
    }
    world.put(&db);
    for index in 0..2 {
        let id = world.place("db", index, u64::from(index) + 1);
        world.healthy(id);
    }
    let shown = |world: &World| {
        let rows = volume_list(&world.state, |_| true).items.into_iter();
        let rows = rows.map(|row| format!("{} {} {} {}", row.name, row.node_name, row.volumes[0], row.state));
        rows.collect::<Vec<_>>()
    };
    assert_eq!(shown(&world), ["db.0 n1 db_data used", "db.1 n2 db_data used"]);
    world.lose(1);
    assert_eq!(shown(&world), ["db.0 n1 db_data pending", "db.1 n2 db_data used"]);
    world.stop("db");
    assert_eq!(shown(&world)[0], "db.0 n1 db_data released");
}

#[test]
fn running_service_with_metrics_is_a_scrape_target() {
    let mut world = World::new(2);
    let mut web = job("web", 2);
    let meta = [("metrics_path".to_owned(), "/metrics".to_owned()), ("team".to_owned(), "a".to_owned())];
    let service = Service { port: Some("http".into()), meta: meta.into(), ..Service::new("web") };
    web.groups.values_mut().for_each(|group| group.services.push(service.clone()));
    world.put(&web);
    world.put(&job("plain", 1));
    let first = world.place("web", 0, 1);
    world.place("web", 1, 2);
    let other = world.place("plain", 0, 1);
    assert_eq!(targets(&world.state, |_| true), [], "nothing runs");
    world.healthy(first);
    world.healthy(other);
    let found = targets(&world.state, |_| true);
    assert_eq!(found.len(), 1, "{found:?}");
    assert_eq!(found[0].targets, ["10.0.0.1:20000"]);
    let label = |key: &str| found[0].labels.get(key).map(String::as_str);
    assert_eq!((label("__metrics_path__"), label("job")), (Some("/metrics"), Some("web")));
    assert_eq!(
        (label("__meta_minijob_alloc"), label("__meta_minijob_meta_team")),
        (Some("web.0"), Some("a"))
    );
}

#[test]
fn unavailable_docker_is_a_failure_only_for_a_container_that_does_not_run() {
    let mut world = World::new(1);
    let mut web = job("web", 1);
    for task in web.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
        task.program = Program::Container(Box::new(Container::new("web:1")));
    }
    world.put(&web);
    let id = world.place("web", 0, 1);
    world.healthy(id);
    assert_eq!(brief(&world, "web").0, Health::Healthy);
    let mut away = identity(1);
    away.attributes.insert("docker.error".into(), "/run/d.sock: Connection refused".into());
    let alloc = world.state.allocs.get(id).expect("the allocation");
    let held = AllocStatus::new(id, 0, alloc.state, alloc.tasks.to_vec());
    let reported = vec![(world.state.epochs.current.expect("a cluster"), held, alloc.resources)];
    world.apply(Kind::RegisterNode { identity: away, reported, seen: None });
    assert_eq!(brief(&world, "web").0, Health::Healthy);

    let task = world.state.allocs.get(id).expect("the allocation").tasks[0].clone();
    world.report(id, AllocState::Running, vec![TaskStatus { phase: TaskPhase::Starting, ..task }]);
    let shown = status(&world, "web").summary;
    let why = "web.0 on n1: the Docker daemon is not responding: /run/d.sock: Connection refused";
    assert_eq!((shown.health, shown.message.as_str()), (Health::Failing, why));
}

#[test]
fn old_allocation_keeps_the_job_healthy_during_a_deployment() {
    let mut world = World::new(1);
    let mut work = job("web", 1);
    world.put(&work);
    let id = world.place("web", 0, 1);
    world.healthy(id);
    for task in work.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
        task.env.insert("COLOR".into(), "blue".into());
    }
    world.put(&work);
    let shown = status(&world, "web");
    assert_eq!((shown.summary.version.0, shown.summary.health), (2, Health::Healthy));
    assert_eq!(shown.summary.message, "deploying v2: 0 of 1 updated");
    let record = world.state.jobs.get(&JobKey::new("default", "web")).expect("the job");
    assert!(
        placement(&world.state, record, world.state.revision).groups["web"].placed.is_empty(),
        "no allocation of the new version is placed yet"
    );
}

#[test]
fn placement_counts_stopped_and_unchanged_allocations() {
    let mut world = World::new(1);
    let mut work = job("web", 3);
    world.put(&work);
    let ids: Vec<_> = (0..3).map(|index| world.place("web", index, 1)).collect();
    work.groups.values_mut().for_each(|group| group.count = 1);
    world.put(&work);
    let write = world.state.revision;
    let stop = |id| PlanStop { alloc: id, reason: StopReason::ScaledDown };
    world.plan(Plan { stops: ids[1..].iter().copied().map(stop).collect(), ..Plan::default() });
    world.report(ids[2], AllocState::Stopped, vec![]);
    let record = world.state.jobs.get(&JobKey::new("default", "web")).expect("the job");
    let group = &placement(&world.state, record, write).groups["web"];
    assert_eq!(
        (group.stopped, group.unchanged, group.placed["n1"]),
        (2, 1, 1),
        "terminal allocations are also counted"
    );
    let group = &placement(&world.state, record, world.state.revision).groups["web"];
    assert_eq!((group.stopped, group.unchanged), (0, 1), "a later write has stopped nothing");
}

#[test]
fn stopped_job_has_zero_desired_and_is_not_down() {
    let mut world = World::new(1);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    world.healthy(id);
    world.stop("web");
    let shown = status(&world, "web");
    assert_eq!((shown.summary.health, shown.summary.desired), (Health::Stopped, 0));
    assert_eq!((shown.summary.down_since, shown.summary.message.as_str()), (None, "1 still stopping"));
    assert_eq!(shown.summary.running, 1, "it still runs");
}

#[test]
fn unhealthy_jobs_are_listed_first() {
    let mut world = World::new(1);
    for name in ["a", "b", "c", "d"] {
        world.put(&job(name, 1));
    }
    world.stop("a");
    let healthy = world.place("b", 0, 1);
    world.healthy(healthy);
    world.wait("d", 1, "insufficient capacity");
    let names: Vec<String> =
        job_list(&world.state, |_| true, world.now).items.into_iter().map(|job| job.name).collect();
    assert_eq!(names, ["d", "c", "b", "a"]);
    assert_eq!(job_list(&world.state, |record| record.key.name == "b", world.now).items.len(), 1);
}

#[test]
fn large_job_status_is_bounded_and_keeps_unhealthy_allocations() {
    let mut world = World::new(1);
    let mut large = job("web", 60);
    large.groups.values_mut().for_each(|group| group.ports.clear());
    world.put(&large);
    let ids: Vec<_> = (0..60).map(|index| world.place("web", index, 1)).collect();
    ids[5..].iter().for_each(|id| world.healthy(*id));
    for id in &ids[..5] {
        world.report(*id, AllocState::Running, vec![backoff(&world, "web", ExitReason::Exit(7), 1)]);
    }
    let record = world.state.jobs.get(&JobKey::new("default", "web")).expect("the job");
    let tail = "boom\n".len();
    let shown = super::job::allocs(&world.state, record, 10, 2 * tail);
    assert_eq!(shown.len(), 10);
    let down: Vec<u32> = shown.iter().filter(|alloc| !alloc.healthy).map(|alloc| alloc.index).collect();
    assert_eq!(down, [0, 1, 2, 3, 4], "unhealthy allocations are kept");
    let ends = shown.iter().filter_map(|alloc| alloc.tasks[0].last_exit.as_ref());
    assert_eq!(ends.map(|end| end.tail.len()).sum::<usize>(), 2 * tail, "only two outputs fit in the budget");
    let summary = status(&world, "web").summary;
    assert_eq!((summary.desired, summary.healthy), (60, 55), "the counts cover all allocations");
    assert!(summary.message.ends_with("; and 3 more; attempt 1 of 4"), "{}", summary.message);
    assert!(summary.next_at.is_some());
}

#[test]
fn lost_image_of_an_ended_allocation_is_shown_until_the_job_is_redeployed() {
    let mut world = World::new(1);
    let mut web = job("web", 1);
    world.put(&web);
    let id = world.place("web", 0, 1);
    world.report(id, AllocState::Failed, vec![]);

    let (name, message) = (LOST_IMAGE_CONDITION.to_owned(), "another build ran".to_owned());
    let mut condition =
        MonitoredResource::new(MonitoredKind::Agent, name, MonitoredState::Down, message, world.now);
    condition.allocs = vec![id];
    assert_eq!(jobs_with_condition(&world.state, &condition).len(), 1);

    for task in web.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
        task.args.push("new".into());
    }
    world.put(&web);
    assert!(world.state.allocs.get(id).is_some());
    assert!(jobs_with_condition(&world.state, &condition).is_empty());
}
