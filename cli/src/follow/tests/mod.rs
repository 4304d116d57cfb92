mod deployments;

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::{AllocId, JobVersion, NodeId, Revision};
use proto::model::{AllocState, ExitReason, JobType, TaskExit};
use proto::view::{
    AllocRole, DeploymentView, DesiredState, Health, ImagePull, JobSummary, TaskPhaseView, Waiting,
};

use super::*;

const NOW: Timestamp = Timestamp(1_000_000);

fn goal() -> Goal {
    Goal {
        version: JobVersion(2),
        revision: Revision(10),
        changed: true,
        wait_for_completion: false,
        skip_min_healthy_time: false,
    }
}

/// Builds the status of job `web` with a single group, at revision 10.
fn job(health: Health, desired: u32, allocs: Vec<AllocView>) -> JobStatus {
    let running = allocs.iter().filter(|alloc| alloc.state == AllocState::Running).count() as u32;
    let healthy = allocs.iter().filter(|alloc| alloc.healthy).count() as u32;
    let group = GroupStatus { desired, running, healthy, ..GroupStatus::default() };
    JobStatus {
        summary: JobSummary {
            updated: None,
            next_at: None,
            namespace: "default".into(),
            name: "web".into(),
            kind: JobType::Service,
            version: JobVersion(2),
            health,
            desired,
            running,
            healthy,
            down_since: None,
            message: String::new(),
            origin: None,
            runs: None,
        },
        recent_runs: Vec::new(),
        routes: Vec::new(),
        created_at: Timestamp(0),
        submitted_at: Timestamp(0),
        revision: Revision(10),
        images: BTreeMap::new(),
        deployment: deployment(),
        rolled_back: None,
        rollback_target: None,
        parameters: BTreeMap::new(),
        colocation: None,
        volume_note: None,
        uid: None,
        warnings: Vec::new(),
        groups: BTreeMap::from([("web".to_owned(), group)]),
        allocs,
        unknown_allocs: Vec::new(),
        failed_starts: Vec::new(),
    }
}

/// Returns a first deployment, which is not health-gated.
fn deployment() -> DeploymentView {
    DeploymentView {
        namespace: "default".into(),
        job: "web".into(),
        version: JobVersion(2),
        status: DeploymentStatus::Running,
        message: String::new(),
        health_gated: false,
        started_at: Timestamp(0),
        ended_at: None,
        fallback: None,
        rollback_of: None,
        failure: None,
        notes: Vec::new(),
        awaiting_promotion: false,
        serving: false,
        groups: BTreeMap::new(),
    }
}

fn alloc(index: u32, state: AllocState) -> AllocView {
    AllocView {
        next_at: None,
        id: AllocId(u64::from(index) + 1),
        name: format!("web.{index}"),
        namespace: "default".into(),
        job: "web".into(),
        version: JobVersion(2),
        group: "web".into(),
        index,
        role: AllocRole::Occupant,
        replication_role: None,
        canary: false,
        held: false,
        node: NodeId(1),
        node_name: "n1".into(),
        desired: DesiredState::Run,
        stop_reason: String::new(),
        state,
        healthy: false,
        lost: false,
        draining: false,
        created_at: Timestamp(0),
        ended_at: state.is_terminal().then_some(Timestamp(5)),
        ports: BTreeMap::new(),
        addresses: BTreeMap::new(),
        replaces: None,
        replacements: 0,
        reserved: Default::default(),
        next: String::new(),
        tasks: vec![task(TaskPhaseView::Running)],
    }
}

fn task(phase: TaskPhaseView) -> TaskView {
    TaskView {
        name: "web".into(),
        phase,
        attempt: 1,
        restart_attempt: 1,
        max_attempts: Some(4),
        pid: None,
        started_at: None,
        next_start_at: None,
        last_exit: None,
        last_exit_text: String::new(),
        oom_kills: None,
        health: None,
        usage: None,
        pull: None,
    }
}

fn exit_at(reason: ExitReason, at: u64) -> TaskExit {
    TaskExit { reason, at: Timestamp(at), ran: Duration::from_secs(2), tail: "one\ntwo\n".into() }
}

/// Builds an allocation whose task has exited and is waiting for the given restart attempt.
fn in_backoff(restart_attempt: u32, max_attempts: Option<u32>) -> AllocView {
    let dead = TaskView {
        attempt: restart_attempt,
        restart_attempt,
        max_attempts,
        next_start_at: Some(NOW.plus(Duration::from_secs(4))),
        last_exit: Some(exit_at(ExitReason::Exit(7), 100 + u64::from(restart_attempt))),
        ..task(TaskPhaseView::Backoff)
    };
    AllocView { tasks: vec![dead], ..alloc(0, AllocState::Running) }
}

/// Marks the job's first allocation as a failed start, as the servers would.
fn with_failed_start(mut status: JobStatus) -> JobStatus {
    status.failed_starts = vec![status.allocs[0].id];
    status
}

#[test]
fn failed_start_ends_the_wait_only_if_the_servers_report_it() {
    for kind in [JobType::Service, JobType::Batch] {
        let mut status = job(Health::Failing, 1, vec![in_backoff(4, Some(4))]);
        status.summary.kind = kind;
        let mut follower = Follower::new(Goal { wait_for_completion: true, ..goal() });

        assert_eq!(follower.observe(status.clone(), NOW).outcome, FollowState::InProgress);
        assert!(matches!(outcome(&follower.observe(with_failed_start(status), NOW)), Outcome::Failed(_)));
    }
}

fn failed(index: u32) -> AllocView {
    let ended = TaskView {
        attempt: 4,
        restart_attempt: 4,
        last_exit: Some(exit_at(ExitReason::Exit(7), 100)),
        ..task(TaskPhaseView::Ended)
    };
    AllocView { tasks: vec![ended], ..alloc(index, AllocState::Failed) }
}

fn batch(mut status: JobStatus) -> JobStatus {
    status.summary.kind = JobType::Batch;
    status
}

fn texts(update: &FollowUpdate) -> Vec<&str> {
    update.lines.iter().map(|line| line.text.as_str()).collect()
}

fn outcome(update: &FollowUpdate) -> &Outcome {
    match &update.outcome {
        FollowState::Finished(outcome) => outcome,
        other => panic!("not finished: {other:?}"),
    }
}

#[test]
fn service_is_followed_until_healthy() {
    let mut follower = Follower::new(goal());
    let update = follower.observe(job(Health::Pending, 2, vec![alloc(0, AllocState::Pending)]), NOW);
    assert_eq!((texts(&update), &update.outcome), (vec![], &FollowState::InProgress));

    let both = vec![alloc(0, AllocState::Running), alloc(1, AllocState::Running)];
    let update = follower.observe(job(Health::Pending, 2, both.clone()), NOW);
    assert_eq!(texts(&update), ["web.0: running on n1", "web.1: running on n1"]);
    assert_eq!(update.outcome, FollowState::InProgress);

    let healthy = both.into_iter().map(|alloc| AllocView { healthy: true, ..alloc }).collect();
    let update = follower.observe(job(Health::Healthy, 2, healthy), NOW);
    assert_eq!(texts(&update), ["web.0: healthy on n1", "web.1: healthy on n1"]);
    assert_eq!(outcome(&update), &Outcome::Healthy);
}

#[test]
fn repeated_status_prints_nothing() {
    let mut follower = Follower::new(goal());
    let mut status = job(Health::Pending, 3, vec![in_backoff(2, Some(4)), failed(1)]);
    status.groups.get_mut("web").expect("group exists").waiting =
        Some(Waiting { count: 1, message: "no node".into(), advice: String::new(), is_for_own_group: false });
    assert!(!follower.observe(status.clone(), NOW).lines.is_empty());
    assert_eq!(follower.observe(status, NOW).lines, []);
}

#[test]
fn status_older_than_submission_is_ignored() {
    let mut follower = Follower::new(goal());
    let mut lagging = job(Health::Healthy, 1, vec![]);
    lagging.revision = Revision(9);
    assert_eq!(follower.observe(lagging, NOW).outcome, FollowState::InProgress);
    let mut older = job(Health::Healthy, 1, vec![]);
    older.summary.version = JobVersion(1);
    assert_eq!(follower.observe(older, NOW).outcome, FollowState::InProgress);
    assert!(follower.last().is_none());
}

#[test]
fn failed_attempt_is_reported_once_with_reason_and_output() {
    let mut follower = Follower::new(goal());
    let update = follower.observe(job(Health::Failing, 1, vec![in_backoff(2, Some(4))]), NOW);
    assert_eq!(
        texts(&update),
        ["web.0: exit code 7 after 2s; next attempt (2 of 4) in 4s", "web.0: running on n1"]
    );
    assert_eq!(update.lines[0].tail, ["one", "two"]);
    assert_eq!(update.outcome, FollowState::InProgress, "attempts remain");
    let update = follower.observe(job(Health::Failing, 1, vec![in_backoff(3, Some(4))]), NOW);
    assert_eq!(texts(&update), ["web.0: exit code 7 after 2s; next attempt (3 of 4) in 4s"]);
}

#[test]
fn failed_allocation_reports_reason_and_reschedule_time() {
    let mut follower = Follower::new(goal());
    let next = "rescheduling";
    let status = job(Health::Failing, 1, vec![AllocView { next: next.into(), ..failed(0) }]);
    let update = follower.observe(status, NOW);
    assert_eq!(texts(&update), [""; 0], "the failure is reported with the outcome");
    let Outcome::Failed(failure) = outcome(&update) else { panic!("{update:?}") };
    assert_eq!(failure.alloc, "web.0");
    assert_eq!(failure.message, "exit code 7 (attempt 4 of 4)");
    assert_eq!(failure.tail, "one\ntwo\n");
    assert_eq!((failure.next.as_str(), failure.next_at), (next, None));
}

#[test]
fn exhausted_attempts_fail_even_if_allocation_keeps_running() {
    let mut follower = Follower::new(goal());
    let update =
        follower.observe(with_failed_start(job(Health::Failing, 1, vec![in_backoff(4, Some(4))])), NOW);
    let Outcome::Failed(failure) = outcome(&update) else { panic!("{update:?}") };
    assert_eq!(
        (failure.message.as_str(), failure.failed_attempts),
        ("exit code 7", Some(3)),
        "the fourth attempt has not started"
    );
}

#[test]
fn service_that_exits_with_zero_is_a_failure() {
    let exit = |alloc: AllocView| {
        let last_end = Some(exit_at(ExitReason::Exit(0), 100));
        let tasks = alloc.tasks.into_iter().map(|task| TaskView { last_exit: last_end.clone(), ..task });
        AllocView { tasks: tasks.collect(), ..alloc }
    };
    for (alloc, attempts) in [(exit(failed(0)), " (attempt 4 of 4)"), (exit(in_backoff(4, Some(4))), "")] {
        let update =
            Follower::new(goal()).observe(with_failed_start(job(Health::Failing, 1, vec![alloc])), NOW);
        let Outcome::Failed(failure) = outcome(&update) else { panic!("{update:?}") };
        let reason = format!("exit code 0, but a service is expected to keep running{attempts}");
        assert_eq!((&failure.message, &failure.reason), (&reason, &Some(ExitReason::Exit(0))));
    }
}

#[test]
fn first_failed_task_explains_the_allocation_failure() {
    let ended = |name: &str, reason: ExitReason, at: u64| TaskView {
        name: name.into(),
        last_exit: Some(exit_at(reason, at)),
        ..task(TaskPhaseView::Ended)
    };
    let tasks = vec![
        ended("server", ExitReason::Stopped, 300),
        ended("shipper", ExitReason::Exit(7), 100),
        ended("tail", ExitReason::Signal(9), 200),
    ];
    let failure = alloc_failure(&AllocView { tasks, ..alloc(0, AllocState::Failed) });
    assert_eq!(failure.message, "shipper: exit code 7");
}

#[test]
fn waiting_reason_from_submission_is_not_repeated() {
    let waits = Waiting {
        count: 3,
        message: "1 of 1 nodes lacks memory".into(),
        advice: String::new(),
        is_for_own_group: false,
    };
    let group = proto::view::GroupPlacement { waiting: Some(waits.clone()), ..Default::default() };
    let placement = Placement { groups: BTreeMap::from([("web".to_owned(), group)]) };
    let mut status = job(Health::Waiting, 3, vec![]);
    status.groups.get_mut("web").expect("group exists").waiting = Some(waits);
    let mut follower = Follower::new(goal()).with_placement(Some(&placement));
    assert_eq!(texts(&follower.observe(status, NOW)), [""; 0]);
    let update = follower.observe(job(Health::Pending, 3, vec![]), NOW);
    assert_eq!(texts(&update), ["web: no longer waiting"]);
}

#[test]
fn crash_loop_with_unlimited_attempts_is_a_failure() {
    let mut follower = Follower::new(goal());
    let update = follower.observe(job(Health::Failing, 1, vec![in_backoff(3, None)]), NOW);
    assert_eq!(update.outcome, FollowState::InProgress);
    let update = follower.observe(with_failed_start(job(Health::Failing, 1, vec![in_backoff(4, None)])), NOW);
    let Outcome::Failed(failure) = outcome(&update) else { panic!("{update:?}") };
    assert_eq!((failure.message.as_str(), failure.failed_attempts), ("exit code 7", Some(4)));
}

#[test]
fn failures_of_older_versions_are_ignored() {
    let mut follower = Follower::new(goal());
    let old = AllocView { version: JobVersion(1), ..failed(0) };
    let update = follower.observe(job(Health::Pending, 1, vec![old]), NOW);
    assert_eq!((texts(&update), &update.outcome), (vec![], &FollowState::InProgress));
}

#[test]
fn existing_allocations_are_reported_only_when_they_change() {
    let old = AllocView { version: JobVersion(1), healthy: true, ..alloc(0, AllocState::Running) };
    let dead = AllocView { version: JobVersion(1), id: AllocId(8), ..in_backoff(2, Some(4)) };
    let mut follower = Follower::new(goal());
    let update = follower.observe(job(Health::Pending, 1, vec![old.clone(), dead]), NOW);
    assert_eq!(texts(&update), [""; 0], "these allocations predate the submission");

    let new = AllocView { id: AllocId(9), ..alloc(0, AllocState::Running) };
    let stopped = AllocView { state: AllocState::Stopped, stop_reason: "replaced".into(), ..old };
    let update = follower.observe(job(Health::Pending, 1, vec![new, stopped]), NOW);
    assert_eq!(texts(&update), ["web.0: running on n1", "web.0: stopped (replaced)"]);
}

#[test]
fn failure_before_stop_is_ignored_after_start() {
    let mut follower = Follower::new(goal());
    let restarted = AllocView { id: AllocId(9), ..alloc(0, AllocState::Starting) };
    let update = follower.observe(job(Health::Pending, 1, vec![restarted, failed(0)]), NOW);
    assert_eq!((texts(&update), &update.outcome), (vec![], &FollowState::InProgress));

    let replacement =
        AllocView { id: AllocId(9), replaces: Some(AllocId(1)), ..alloc(0, AllocState::Starting) };
    let update = Follower::new(goal()).observe(job(Health::Failing, 1, vec![replacement, failed(0)]), NOW);
    assert!(
        matches!(outcome(&update), Outcome::Failed(_)),
        "a failure that was already replaced still counts: {update:?}"
    );
}

#[test]
fn unchanged_submission_fails_only_if_job_is_failing() {
    let unchanged = Goal { changed: false, ..goal() };
    let update = Follower::new(unchanged).observe(job(Health::Failing, 1, vec![failed(0)]), NOW);
    assert!(matches!(outcome(&update), Outcome::Failed(_)));
    let mut follower = Follower::new(unchanged);
    assert_eq!(
        follower.observe(job(Health::Pending, 1, vec![failed(0)]), NOW).outcome,
        FollowState::InProgress
    );
    let update = follower.observe(job(Health::Failing, 1, vec![failed(0), failed(1)]), NOW);
    assert!(matches!(outcome(&update), Outcome::Failed(failure) if failure.alloc == "web.1"));
}

#[test]
fn batch_job_finishes_when_running_unless_waiting_for_completion() {
    let running = || batch(job(Health::Healthy, 1, vec![alloc(0, AllocState::Running)]));
    assert_eq!(outcome(&Follower::new(goal()).observe(running(), NOW)), &Outcome::Healthy);
    let mut follower = Follower::new(Goal { wait_for_completion: true, ..goal() });
    assert_eq!(follower.observe(running(), NOW).outcome, FollowState::InProgress);
    let update = follower.observe(batch(job(Health::Complete, 1, vec![alloc(0, AllocState::Complete)])), NOW);
    assert_eq!(texts(&update), ["web.0: complete"]);
    assert_eq!(outcome(&update), &Outcome::Complete);
}

#[test]
fn batch_job_fails_only_without_replacement() {
    let mut follower = Follower::new(Goal { wait_for_completion: true, ..goal() });
    let update = follower.observe(batch(job(Health::Failing, 1, vec![failed(0)])), NOW);
    assert!(
        matches!(update.outcome, FollowState::Unconfirmed(_)),
        "the servers may not have decided yet: {update:?}"
    );

    let again = AllocView { id: AllocId(9), replaces: Some(AllocId(1)), ..alloc(0, AllocState::Starting) };
    let update = follower.observe(batch(job(Health::Pending, 1, vec![again.clone(), failed(0)])), NOW);
    assert_eq!(
        (texts(&update), &update.outcome),
        (vec!["web.0: rescheduled on n1"], &FollowState::InProgress)
    );

    let last = AllocView { id: AllocId(9), ended_at: Some(Timestamp(9)), ..failed(0) };
    let end = batch(job(Health::Failing, 1, vec![last, failed(0)]));
    assert!(matches!(follower.observe(end.clone(), NOW).outcome, FollowState::Unconfirmed(_)));
    assert!(matches!(follower.observe(end, NOW).outcome, FollowState::Finished(Outcome::Failed(_))));
}

#[test]
fn waiting_reason_is_reported_when_it_changes() {
    let waiting = |reason: Option<&str>| {
        let mut status = job(Health::Waiting, 3, vec![]);
        let group = status.groups.get_mut("web").expect("group exists");
        group.waiting = reason.map(|reason| Waiting {
            count: 2,
            message: reason.into(),
            advice: String::new(),
            is_for_own_group: false,
        });
        status
    };
    let mut follower = Follower::new(goal());
    let update = follower.observe(waiting(Some("2 of 2 nodes lack memory")), NOW);
    assert_eq!(texts(&update), ["web: 2 of 3 not placed: 2 of 2 nodes lack memory"]);
    assert_eq!(update.outcome, FollowState::InProgress);
    assert_eq!(
        texts(&follower.observe(waiting(Some("no node is up")), NOW)),
        ["web: 2 of 3 not placed: no node is up"]
    );
    assert_eq!(texts(&follower.observe(waiting(None), NOW)), ["web: no longer waiting"]);
}

#[test]
fn stopped_or_superseded_job_ends_following() {
    let update = Follower::new(goal()).observe(job(Health::Stopped, 0, vec![]), NOW);
    assert_eq!(outcome(&update), &Outcome::Stopped);
    let mut newer = job(Health::Healthy, 1, vec![]);
    newer.summary.version = JobVersion(3);
    assert_eq!(outcome(&Follower::new(goal()).observe(newer, NOW)), &Outcome::Superseded(JobVersion(3)));
}

#[test]
fn many_similar_changes_collapse_into_one_line() {
    let many = (0..1000).map(|index| alloc(index, AllocState::Running)).collect();
    let update = Follower::new(goal()).observe(job(Health::Pending, 1000, many), NOW);
    assert_eq!(texts(&update), ["web: 1000 running, such as web.0: running on n1"]);
}

#[test]
fn lost_node_and_replacement_are_reported() {
    let mut follower = Follower::new(goal());
    let running = alloc(0, AllocState::Running);
    follower.observe(job(Health::Pending, 1, vec![running.clone()]), NOW);
    let lost = AllocView { lost: true, ..running };
    let again = AllocView {
        id: AllocId(7),
        replaces: Some(lost.id),
        node_name: "n2".into(),
        ..alloc(0, AllocState::Pending)
    };
    let update = follower.observe(job(Health::Pending, 1, vec![again, lost]), NOW);
    assert_eq!(texts(&update), ["web.0: rescheduled on n2", "web.0: node n1 is lost"]);
}

#[test]
fn live_lines_show_counts_and_detail() {
    let texts = |status: &JobStatus| -> Vec<String> {
        live_lines(status, NOW).into_iter().map(|line| line.text).collect()
    };
    let status = job(Health::Failing, 1, vec![in_backoff(2, Some(4))]);
    assert_eq!(
        texts(&status),
        ["web  1 desired, 1 running, 0 healthy - exit code 7; next attempt (2 of 4) in 4s"]
    );
    let mut status = job(Health::Failing, 1, vec![failed(0)]);
    status.groups.get_mut("web").expect("group exists").next_at = Some(NOW.plus(Duration::from_secs(5)));
    assert_eq!(texts(&status), ["web  1 desired, 0 running, 0 healthy - rescheduling in 5s"]);
    let pull = ImagePull {
        layers_done: 2,
        layers: 5,
        bytes_done: 41_000_000,
        bytes: 120_000_000,
        is_artifact: false,
    };
    let starting = TaskView { pull: Some(pull), ..task(TaskPhaseView::Starting) };
    let alloc = AllocView { tasks: vec![starting], ..alloc(0, AllocState::Pending) };
    let expected = "web  1 desired, 0 running, 0 healthy - pulling image: 2 of 5 layers, 41 of 120 MB";
    assert_eq!(texts(&job(Health::Pending, 1, vec![alloc])), [expected]);
}
