//! Deployments that have no working version to protect.

use proto::model::OnCrash;

use super::*;

fn first(job: Job) -> Cluster {
    let mut cluster = Cluster::new(1, web("good", 0));
    cluster.world.apply(Kind::StopJob { key: key(), purge: true });
    cluster.put(job);
    cluster
}

fn with_deadlines(job: Job) -> Job {
    with(job, |group| {
        group.update.healthy_deadline = Duration::from_secs(20);
        group.update.progress_deadline = Duration::from_secs(30);
    })
}

fn cause(cluster: &Cluster) -> String {
    assert_eq!(cluster.status(1), DeploymentStatus::Failed);
    cluster.view(1).failure.unwrap().message
}

#[test]
fn failed_allocation_fails_the_deployment_at_once() {
    for (program, expected) in [("missing", "missing"), ("dead", "exit code 1")] {
        let mut cluster = first(web(program, 1));
        cluster.run(2);
        assert!(cause(&cluster).contains(expected), "{}", cause(&cluster));
    }
}

#[test]
fn unhealthy_allocation_fails_the_deployment_at_its_deadline_and_keeps_running() {
    for (program, expected) in [("sick", "did not become healthy within 20s"), ("crash", "exit code 1")] {
        let job = with(with_deadlines(web(program, 1)), |group| group.update.on_crash = OnCrash::Restart);
        let mut cluster = first(job);
        cluster.run(18);
        assert_eq!(cluster.status(1), DeploymentStatus::Running);

        cluster.run(5);
        assert!(cause(&cluster).contains(expected), "{}", cause(&cluster));
        assert_eq!(cluster.programs(), program);
    }
}

#[test]
fn failed_deployment_succeeds_when_its_allocations_recover() {
    let mut cluster = first(with_deadlines(web("good", 1)));
    cluster.world.settle();
    cluster.sick = cluster.ids();
    cluster.run(25);
    assert_eq!(cluster.status(1), DeploymentStatus::Failed);

    cluster.sick.clear();
    cluster.run(15);
    assert_eq!(cluster.status(1), DeploymentStatus::Successful);
}

#[test]
fn repeated_submission_gets_an_outcome_of_its_own() {
    let job = with_deadlines(web("sick", 1));
    let mut cluster = first(job.clone());
    cluster.run(25);
    let ids = cluster.ids();

    assert!(matches!(cluster.world.put(job), Outcome::Written { changed: false, .. }));
    cluster.run(10);
    assert_eq!(cluster.status(1), DeploymentStatus::Running);

    cluster.run(15);
    assert_eq!(cluster.status(1), DeploymentStatus::Failed);
    assert_eq!(cluster.ids(), ids);
}

#[test]
fn deployment_without_room_is_paused_until_a_node_joins() {
    let mut cluster = first(with_deadlines(static_port(web("good", 2))));
    cluster.run(28);
    assert_eq!(cluster.status(1), DeploymentStatus::Running);

    cluster.run(5);
    assert_eq!(cluster.status(1), DeploymentStatus::Paused);
    assert!(cluster.view(1).message.contains("web cannot be placed: "), "{}", cluster.view(1).message);

    cluster.world.register(1, Vec::new());
    cluster.run(15);
    assert_eq!(cluster.status(1), DeploymentStatus::Successful);
}

#[test]
fn retried_task_fails_the_deployment_if_it_is_misconfigured_or_on_its_last_attempt() {
    let start_failed = |job_fault| ExitReason::StartFailed {
        step: "exec".into(),
        errno: 2,
        message: "/no/such".into(),
        job_fault,
    };
    for (reason, attempt, max_attempts, has_failed) in [
        (start_failed(true), 2, Some(4), true),
        (start_failed(false), 2, Some(4), false),
        (start_failed(false), 4, Some(4), true),
        (ExitReason::Exit(7), 3, Some(4), false),
        (ExitReason::Exit(7), 4, Some(4), true),
        (ExitReason::Exit(7), 3, None, false),
        (ExitReason::Exit(7), 4, None, true),
    ] {
        let mut cluster = first(web("crash", 1));
        cluster.world.settle();
        let alloc = cluster.occupants()[0].clone();

        let mut status = cluster.next_status(&alloc);
        let task = &mut status.tasks[0];
        task.attempt = attempt;
        task.restart_attempt = attempt;
        task.max_attempts = max_attempts;
        task.last_exit.as_mut().unwrap().reason = reason.clone();
        cluster.world.report_on(alloc.node, status);
        cluster.world.settle();

        let state = &cluster.world.state;
        let failed_starts = crate::scheduler::failed_starts(state, cluster.record(), state.now);
        assert_eq!(failed_starts == [alloc.id], has_failed, "{reason:?} {attempt}");
        assert_eq!(cluster.status(1) == DeploymentStatus::Failed, has_failed, "{reason:?} {attempt}");
        if has_failed {
            assert_eq!(cause(&cluster), format!("web.0 on n0: {reason}"));
        }
    }
}

#[test]
fn crash_loop_fails_the_deployment_at_its_crash_deadline() {
    let mut cluster = first(with(web("crash", 1), |group| {
        group.update.on_crash = OnCrash::Restart;
        group.update.crash_deadline = Some(Duration::from_secs(25));
    }));
    cluster.world.settle();

    for (attempt, seconds, expected) in [
        (1, 1, DeploymentStatus::Running),
        (5, 20, DeploymentStatus::Running),
        (6, 6, DeploymentStatus::Failed),
    ] {
        let alloc = cluster.occupants()[0].clone();
        let mut status = cluster.next_status(&alloc);
        status.tasks[0].attempt = attempt;
        status.tasks[0].last_exit.as_mut().unwrap().ran = Duration::ZERO;
        cluster.world.report_on(alloc.node, status);

        cluster.world.advance(seconds * 1000);
        cluster.world.settle();
        assert_eq!(cluster.status(1), expected, "attempt {attempt}");
    }
}
