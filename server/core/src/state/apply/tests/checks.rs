//! An allocation is healthy when its tasks run and pass their checks.

use std::time::Duration;

use proto::model::{CheckResult, CheckStatus};

use super::*;
use crate::controllers::{AllocHealthController, Controller};

/// Returns a world with one allocation of `web`.
fn world() -> (World, AllocId) {
    let mut world = World::new(1);
    // A snapshot encodes time 0 as `None`.
    world.advance(1000);
    world.put(job("web", 1));
    world.settle();
    let id = world.live("web")[0];
    (world, id)
}

/// Returns a report of a running task with the given check status.
fn check_report(id: AllocId, seq: u64, verdict: CheckStatus) -> AllocStatus {
    let mut status = status(id, seq, AllocState::Running, TaskPhase::Running, None);
    let reason = if verdict == CheckStatus::Failing { "GET /health: 503" } else { "" };
    status.tasks[0].health =
        Some(CheckResult { status: verdict, since: Timestamp(1), message: reason.into() });
    status
}

/// Advances time by two seconds, runs the health controller, and returns whether the allocation is healthy.
fn healthy_after_delay(world: &mut World, id: AllocId) -> bool {
    world.advance(2000);
    for kind in AllocHealthController.decide(&world.state, world.state.now).proposals {
        world.apply(kind);
    }
    world.check();
    world.alloc(id).healthy
}

fn event_messages(world: &World, kind: EventKind) -> Vec<String> {
    world.state.all_events().filter(|event| event.kind == kind).map(|event| event.message.clone()).collect()
}

#[test]
fn alloc_is_healthy_only_while_checks_pass() {
    let (mut world, id) = world();
    world.report(0, check_report(id, 1, CheckStatus::Starting));
    assert!(!healthy_after_delay(&mut world, id), "the task runs but has not passed its checks");
    world.report(0, check_report(id, 2, CheckStatus::Passing));
    assert!(!world.alloc(id).healthy, "the minimum healthy time has not elapsed");
    assert!(healthy_after_delay(&mut world, id));
    let running_since = world.alloc(id).running_since;
    world.report(0, check_report(id, 3, CheckStatus::Failing));
    assert!(!world.alloc(id).healthy && !healthy_after_delay(&mut world, id));
    assert_eq!(world.alloc(id).running_since, running_since, "the task keeps running");
    world.report(0, check_report(id, 4, CheckStatus::Passing));
    assert!(healthy_after_delay(&mut world, id));
    let bad = event_messages(&world, EventKind::TaskUnhealthy);
    assert_eq!(bad, ["task web of web.0 is unhealthy: GET /health: 503"]);
    assert_eq!(event_messages(&world, EventKind::TaskHealthy), ["task web of web.0 is healthy again"]);
}

#[test]
fn agent_restart_keeps_previous_check_result() {
    let (mut world, id) = world();
    world.report(0, check_report(id, 1, CheckStatus::Passing));
    assert!(healthy_after_delay(&mut world, id));
    world.register(0, vec![(CLUSTER_EPOCH, check_report(id, 1, CheckStatus::Unknown))]);
    assert!(world.alloc(id).healthy);
    world.report(0, check_report(id, 2, CheckStatus::Passing));
    assert!(world.alloc(id).healthy);
    world.report(0, check_report(id, 3, CheckStatus::Failing));
    world.register(0, vec![(CLUSTER_EPOCH, check_report(id, 1, CheckStatus::Unknown))]);
    assert!(!healthy_after_delay(&mut world, id), "a failing check stays failing");
    let mut second = check_report(id, 2, CheckStatus::Unknown);
    second.tasks[0].attempt = 2;
    world.report(0, second);
    assert!(!healthy_after_delay(&mut world, id), "a new attempt has no check result");
}

#[test]
fn overdue_check_makes_health_unknown_and_hides_no_failure() {
    let (mut world, id) = world();
    let overdue = |seq| {
        let mut report = check_report(id, seq, CheckStatus::Unknown);
        report.tasks[0].health.as_mut().expect("a result").message = "Docker is unavailable".into();
        report
    };
    world.report(0, check_report(id, 1, CheckStatus::Passing));
    assert!(healthy_after_delay(&mut world, id));
    world.report(0, overdue(2));
    assert!(!healthy_after_delay(&mut world, id) && world.alloc(id).has_unknown_health());
    assert!(world.alloc(id).is_passing(), "a deployment must not treat it as broken and stop it at once");
    world.report(0, check_report(id, 3, CheckStatus::Failing));
    world.report(0, overdue(4));
    assert!(!world.alloc(id).is_passing() && !world.alloc(id).has_unknown_health());
}

#[test]
fn new_check_on_running_task_counts_only_after_failing() {
    let (mut world, id) = world();
    world.report(0, status(id, 1, AllocState::Running, TaskPhase::Running, None));
    assert!(healthy_after_delay(&mut world, id), "the task has no checks");
    world.report(0, check_report(id, 2, CheckStatus::Unknown));
    assert!(world.alloc(id).healthy, "an unknown result keeps the allocation healthy");
    world.report(0, check_report(id, 3, CheckStatus::Failing));
    assert!(!world.alloc(id).healthy);
}

#[test]
fn new_task_is_not_healthy_before_its_first_check() {
    let (mut world, id) = world();
    world.report(0, status(id, 1, AllocState::Starting, TaskPhase::Starting, None));
    world.report(0, check_report(id, 2, CheckStatus::Unknown));
    assert!(!healthy_after_delay(&mut world, id));
}

#[test]
fn snapshot_preserves_passing_since() {
    let (mut world, id) = world();
    let round_trip = |world: &World| {
        let mut bytes = Vec::new();
        write_snapshot(&world.state, &mut bytes).unwrap();
        let state = read_snapshot(&mut bytes.as_slice()).unwrap();
        assert_eq!(state.check(), []);
        state.allocs.get(id).map(|alloc| (alloc.running_since, alloc.passing_since))
    };
    world.report(0, check_report(id, 1, CheckStatus::Starting));
    let running = Some(world.state.now);
    assert_eq!(round_trip(&world), Some((running, None)));
    world.advance(5000);
    world.report(0, check_report(id, 2, CheckStatus::Passing));
    let passing = running.map(|at| at.plus(Duration::from_secs(5)));
    assert_eq!(round_trip(&world), Some((running, passing)));
}
