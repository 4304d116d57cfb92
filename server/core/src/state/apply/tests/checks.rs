//! An allocation is healthy when its tasks run and pass their checks.

use std::time::Duration;

use proto::model::{Checked, Verdict};

use super::*;
use crate::controllers::{AllocHealthController, Controller};

/// A world with one allocation of `web`.
fn world() -> (World, AllocId) {
    let mut world = World::new(1);
    // Time 0 is none in a snapshot.
    world.pass(1000);
    world.put(job("web", 1));
    world.settle();
    let id = world.live("web")[0];
    (world, id)
}

/// A report that the task runs and its checks say this.
fn checked(id: AllocId, seq: u64, verdict: Verdict) -> AllocStatus {
    let mut status = status(id, seq, AllocState::Running, TaskPhase::Running, None);
    let why = if verdict == Verdict::Failing { "GET /health: 503" } else { "" };
    status.tasks[0].checked = Some(Checked { verdict, since: Timestamp(1), why: why.into() });
    status
}

/// Two seconds pass, and the rule has its turn. Returns whether the allocation is healthy.
fn after_a_while(world: &mut World, id: AllocId) -> bool {
    world.pass(2000);
    for kind in AllocHealthController.decide(&world.state, world.state.now).proposals {
        world.apply(kind);
    }
    world.check();
    world.alloc(id).healthy
}

fn told(world: &World, kind: EventKind) -> Vec<String> {
    world.state.all_events().filter(|event| event.kind == kind).map(|event| event.message.clone()).collect()
}

#[test]
fn it_is_healthy_when_its_checks_pass_and_as_long_as_they_do() {
    let (mut world, id) = world();
    world.report(0, checked(id, 1, Verdict::Starting));
    assert!(!after_a_while(&mut world, id), "it runs, and has not passed");
    world.report(0, checked(id, 2, Verdict::Passing));
    assert!(!world.alloc(id).healthy, "it has to go on a moment");
    assert!(after_a_while(&mut world, id));
    let running_since = world.alloc(id).running_since;
    world.report(0, checked(id, 3, Verdict::Failing));
    assert!(!world.alloc(id).healthy && !after_a_while(&mut world, id));
    assert_eq!(world.alloc(id).running_since, running_since, "it runs on");
    world.report(0, checked(id, 4, Verdict::Passing));
    assert!(after_a_while(&mut world, id));
    let bad = told(&world, EventKind::TaskUnhealthy);
    assert_eq!(bad, ["task web of web.web.0 is unhealthy: GET /health: 503"]);
    assert_eq!(told(&world, EventKind::TaskHealthy), ["task web of web.web.0 is healthy again"]);
}

#[test]
fn an_agent_that_begins_to_ask_anew_takes_nothing_back() {
    let (mut world, id) = world();
    world.report(0, checked(id, 1, Verdict::Passing));
    assert!(after_a_while(&mut world, id));
    world.register(0, vec![(INCARNATION, checked(id, 1, Verdict::Unknown))]);
    assert!(world.alloc(id).healthy);
    world.report(0, checked(id, 2, Verdict::Passing));
    assert!(world.alloc(id).healthy);
    world.report(0, checked(id, 3, Verdict::Failing));
    world.register(0, vec![(INCARNATION, checked(id, 1, Verdict::Unknown))]);
    assert!(!after_a_while(&mut world, id), "what failed has not passed by that");
    let mut second = checked(id, 2, Verdict::Unknown);
    second.tasks[0].attempt = 2;
    world.report(0, second);
    assert!(!after_a_while(&mut world, id), "nothing is known of another try");
}

#[test]
fn a_check_that_is_new_to_a_running_task_has_to_fail_before_it_counts() {
    let (mut world, id) = world();
    world.report(0, status(id, 1, AllocState::Running, TaskPhase::Running, None));
    assert!(after_a_while(&mut world, id), "nobody asks");
    world.report(0, checked(id, 2, Verdict::Unknown));
    assert!(world.alloc(id).healthy, "it was well, and nothing else is known");
    world.report(0, checked(id, 3, Verdict::Failing));
    assert!(!world.alloc(id).healthy);
}

#[test]
fn a_task_that_was_never_seen_running_is_not_well_before_it_was_asked() {
    let (mut world, id) = world();
    world.report(0, status(id, 1, AllocState::Starting, TaskPhase::Starting, None));
    world.report(0, checked(id, 2, Verdict::Unknown));
    assert!(!after_a_while(&mut world, id));
}

#[test]
fn a_snapshot_remembers_since_when_it_is_well() {
    let (mut world, id) = world();
    let again = |world: &World| {
        let mut bytes = Vec::new();
        write_snapshot(&world.state, &mut bytes).unwrap();
        let state = read_snapshot(&mut bytes.as_slice()).unwrap();
        assert_eq!(state.check(), []);
        state.allocs.get(id).map(|alloc| (alloc.running_since, alloc.well_since))
    };
    world.report(0, checked(id, 1, Verdict::Starting));
    let running = Some(world.state.now);
    assert_eq!(again(&world), Some((running, None)));
    world.pass(5000);
    world.report(0, checked(id, 2, Verdict::Passing));
    let well = running.map(|at| at.plus(Duration::from_secs(5)));
    assert_eq!(again(&world), Some((running, well)));
}
