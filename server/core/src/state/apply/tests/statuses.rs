//! Status reports only move forward.

use super::*;

#[test]
fn observed_state_never_goes_back_and_old_reports_change_nothing() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    world.settle();
    let id = world.live("web")[0];
    world.report(0, status(id, 2, AllocState::Running, TaskPhase::Running, None));
    world.report(0, status(id, 1, AllocState::Starting, TaskPhase::Starting, None));
    world.report(0, status(id, 3, AllocState::Starting, TaskPhase::Starting, None));
    assert_eq!(world.alloc(id).state, AllocState::Running);
    world.report(0, status(id, 4, AllocState::Failed, TaskPhase::Ended, Some(ExitReason::Exit(7))));
    world.report(0, status(id, 5, AllocState::Running, TaskPhase::Running, None));
    assert_eq!(world.alloc(id).state, AllocState::Failed, "a terminal state is final");
}

#[test]
fn task_that_waits_after_a_reboot_is_not_healthy_although_its_start_was_never_saved() {
    for phase in [TaskPhase::Stopping, TaskPhase::Waiting] {
        let mut world = World::new(1);
        world.put(job("web", 1));
        world.settle();
        let id = world.live("web")[0];
        world.report(0, status(id, 1, AllocState::Running, TaskPhase::Running, None));
        assert!(world.alloc(id).is_passing());

        world.report(0, status(id, 2, AllocState::Starting, phase, Some(ExitReason::NodeRebooted)));
        assert_eq!(world.alloc(id).state, AllocState::Running);
        assert!(!world.alloc(id).is_passing());
    }
}

#[test]
fn report_from_old_session_is_rejected() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    world.settle();
    let id = world.live("web")[0];
    world.register(0, vec![]);
    let statuses = vec![status(id, 9, AllocState::Running, TaskPhase::Running, None)];
    let put = Kind::AllocStatus { node: world.node(0), generation: Generation(1), statuses };
    assert!(matches!(world.apply(put).outcome, Outcome::Rejected(_)));
}

#[test]
fn a_failure_is_replaced_after_its_delay_by_the_reschedule_policy() {
    let mut world = World::new(2);
    world.put(job("web", 1));
    world.settle();
    let first = world.live("web")[0];
    let on = world.alloc(first).node;
    world.report_on(on, status(first, 1, AllocState::Failed, TaskPhase::Ended, Some(ExitReason::Exit(7))));
    world.settle();
    assert!(world.live("web").is_empty(), "the delay is not over");
    let due = schedule(&world.state, &[JobKey::new("default", "web")], world.state.now).wake_at;
    assert_eq!(
        due.values().copied().collect::<Vec<_>>(),
        [world.state.now.plus(std::time::Duration::from_secs(5))]
    );
    world.advance(5000);
    world.settle();
    let second = world.alloc(world.live("web")[0]);
    assert_ne!(second.node, on, "another node fits");
    assert_eq!((second.previous, second.replacements), (Some(first), 1));
    world.check();
}

#[test]
fn on_exhausted_fail_does_not_reschedule() {
    let mut world = World::new(2);
    let mut spec = job("web", 1);
    spec.groups.get_mut("web").expect("group").restart.on_exhausted = OnExhausted::Fail;
    world.put(spec);
    world.settle();
    let id = world.live("web")[0];
    let on = world.alloc(id).node;
    world.report_on(on, status(id, 1, AllocState::Failed, TaskPhase::Ended, Some(ExitReason::Exit(1))));
    world.advance(3_600_000);
    world.settle();
    assert!(world.live("web").is_empty());
}

#[test]
fn failure_event_names_the_first_failed_task() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    world.settle();
    let id = world.live("web")[0];
    let end = |name: &str, at: u64, reason: ExitReason| {
        let end = TaskExit { reason, at: Timestamp(at), ran: Default::default(), tail: String::new() };
        let one = status(id, 1, AllocState::Failed, TaskPhase::Ended, None);
        TaskStatus { name: name.into(), last_exit: Some(end), ..one.tasks[0].clone() }
    };
    let missing = ExitReason::StartFailed {
        step: "exec".into(),
        errno: 2,
        message: "no such file".into(),
        job_fault: true,
    };
    let tasks = vec![
        end("after", 9, missing),
        end("beside", 6, ExitReason::Stopped),
        end("web", 5, ExitReason::Exit(7)),
    ];
    world.report(0, AllocStatus::new(id, 1, AllocState::Failed, tasks));
    let failure =
        world.state.all_events().find(|event| event.kind == EventKind::AllocFailed).expect("a failure event");
    assert_eq!(failure.message, "web.0 failed: task web: exit code 7");
    world.advance(6000);
    world.settle();
    assert_eq!(world.live("web").len(), 1, "the node can start it");
}

#[test]
fn service_failed_after_clean_exit_reports_the_exit() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    world.settle_healthy();
    let id = world.live("web")[0];
    world.report(0, status(id, 60, AllocState::Failed, TaskPhase::Ended, Some(ExitReason::Exit(0))));
    let key = JobKey::new("default", "web");
    let failed = world.state.events_of_job(&key);
    let failed = failed.filter(|event| event.kind == EventKind::AllocFailed).last().expect("it failed");
    assert_eq!(failed.message, "web.0 failed: task web: exit code 0");
    assert_eq!(failed.reason, proto::model::Reason::Exit);
}
