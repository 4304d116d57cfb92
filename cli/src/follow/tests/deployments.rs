//! Following a health-gated deployment from version 1 to version 2, and its rollback as version 3.

use proto::model::RolloutFailure;
use proto::view::{DesiredState, GroupDeploymentView};

use super::*;

/// Builds a healthy job with two slots and a health-gated deployment of version 2.
fn deploying(status: DeploymentStatus, updated: u32, allocs: Vec<AllocView>) -> JobStatus {
    let group = GroupDeploymentView { desired: 2, updated, ..GroupDeploymentView::default() };
    let deployment = DeploymentView {
        status,
        message: format!("{} v2: {updated} of 2 updated", status.as_str()),
        health_gated: true,
        fallback: Some(JobVersion(1)),
        groups: BTreeMap::from([("web".to_owned(), group)]),
        ..deployment()
    };
    JobStatus { deployment, ..job(Health::Healthy, 2, allocs) }
}

fn with_failure(mut status: JobStatus) -> JobStatus {
    let failure = RolloutFailure { message: "web.0 on n1: exit code 7".into(), tail: "one\ntwo\n".into() };
    status.deployment.failure = Some(failure);
    status
}

fn rolling_back(status: DeploymentStatus, health_gated: bool, allocs: Vec<AllocView>) -> JobStatus {
    let mut job = with_failure(deploying(DeploymentStatus::RolledBack, 0, allocs));
    let failed = job.deployment.clone();
    job.summary.version = JobVersion(3);
    job.deployment = DeploymentView {
        version: JobVersion(3),
        status,
        message: "rolling back".into(),
        health_gated,
        fallback: None,
        rollback_of: Some(JobVersion(2)),
        failure: None,
        ..failed.clone()
    };
    JobStatus { rolled_back: Some(failed), ..job }
}

fn old(index: u32) -> AllocView {
    AllocView { version: JobVersion(1), healthy: true, ..alloc(index, AllocState::Running) }
}

fn replacement(index: u32, state: AllocState) -> AllocView {
    let (id, replaces) = (AllocId(u64::from(index) + 10), Some(old(index).id));
    AllocView { id, replaces, role: AllocRole::Replacement, ..alloc(index, state) }
}

fn running(updated: u32, allocs: Vec<AllocView>) -> JobStatus {
    deploying(DeploymentStatus::Running, updated, allocs)
}

#[test]
fn healthy_job_is_followed_until_its_deployment_succeeds() {
    let mut follower = Follower::new(goal());
    let update =
        follower.observe(running(0, vec![old(0), old(1), replacement(0, AllocState::Prepared)]), NOW);
    let expected = [
        "web: running v2: 0 of 2 updated",
        "web: replacing 1 of 2",
        "web.0 (v2): placed on n1",
        "web.0 (v2): prepared on n1",
    ];
    assert_eq!((texts(&update), &update.outcome), (expected.to_vec(), &FollowState::InProgress));
    assert!(follower.has_server_deadline());

    let stopped = AllocView {
        role: AllocRole::Leaving,
        state: AllocState::Stopped,
        stop_reason: "replaced".into(),
        ..old(0)
    };
    let new = |index| AllocView {
        role: AllocRole::Occupant,
        healthy: true,
        ..replacement(index, AllocState::Running)
    };
    let leaving = AllocView { role: AllocRole::Leaving, desired: DesiredState::Stop, ..old(1) };
    let status = running(1, vec![new(0), stopped, leaving, new(1)]);
    let expected = [
        "web: running v2: 1 of 2 updated",
        "web: replacing 2 of 2",
        "web.0 (v2): healthy on n1",
        "web.0 (v1): stopped (replaced)",
        "web.1 (v2): placed on n1",
        "web.1 (v2): healthy on n1",
    ];
    assert_eq!(texts(&follower.observe(status.clone(), NOW)), expected);
    assert_eq!(live_lines(&status, NOW)[0].text, "web  2 desired, 3 running, 4 healthy, 1 updated");
    assert_eq!(follower.observe(status.clone(), NOW).lines, []);

    let update = follower.observe(deploying(DeploymentStatus::Successful, 2, status.allocs), NOW);
    assert_eq!(outcome(&update), &Outcome::Healthy);
    assert_eq!((follower.has_server_deadline(), follower.downtime()), (false, vec![]));
}

#[test]
fn unchanged_submission_follows_only_an_unfinished_deployment() {
    let unchanged = || Follower::new(Goal { changed: false, ..goal() });
    assert_eq!(unchanged().observe(running(0, vec![old(0)]), NOW).outcome, FollowState::InProgress);

    let mut broken_since = deploying(DeploymentStatus::Successful, 2, vec![failed(0)]);
    broken_since.summary.health = Health::Failing;
    assert!(matches!(outcome(&unchanged().observe(broken_since, NOW)), Outcome::Failed(_)));
}

#[test]
fn failed_allocation_does_not_end_a_running_deployment() {
    let mut status = running(0, vec![old(0), failed(1)]);
    status.deployment.notes = vec!["retrying on another node".into()];
    let mut follower = Follower::new(goal());
    let update = follower.observe(status.clone(), NOW);
    assert_eq!(update.outcome, FollowState::InProgress);
    assert!(texts(&update).contains(&"web: retrying on another node"), "{update:?}");
    assert_eq!(follower.observe(status, NOW).lines, []);
}

#[test]
fn healthy_canaries_end_following() {
    let canary = AllocView { canary: true, ..replacement(0, AllocState::Pending) };
    let mut status = running(0, vec![old(0), canary]);
    let mut follower = Follower::new(goal());
    let update = follower.observe(status.clone(), NOW);
    assert_eq!(texts(&update), ["web: running v2: 0 of 2 updated", "web.0 (v2): placed as a canary on n1"]);
    status.deployment.awaiting_promotion = true;
    assert_eq!(outcome(&follower.observe(status, NOW)), &Outcome::AwaitingPromotion);
}

#[test]
fn failed_or_paused_deployment_ends_following_without_repeating_the_cause() {
    for state in [DeploymentStatus::Failed, DeploymentStatus::Paused] {
        let status = with_failure(deploying(state, 0, vec![old(1), failed(0)]));
        let update = Follower::new(goal()).observe(status.clone(), NOW);
        assert_eq!(
            (texts(&update), outcome(&update)),
            (vec![], &Outcome::Halted(Box::new(status.deployment)))
        );
    }
}

#[test]
fn rollback_reports_the_cause_at_once_and_is_followed() {
    let mut follower = Follower::new(goal());
    follower.observe(running(0, vec![old(1)]), NOW);
    let status = rolling_back(DeploymentStatus::Running, true, vec![old(1), failed(0)]);
    let update = follower.observe(status.clone(), NOW);
    assert_eq!(texts(&update), ["web: v2 failed: web.0 on n1: exit code 7", "web: rolling back"]);
    assert_eq!(update.lines[0].tail, ["one", "two"]);
    assert_eq!(update.outcome, FollowState::InProgress);
    assert_eq!(follower.observe(status, NOW).lines, []);
    for state in [DeploymentStatus::Successful, DeploymentStatus::Failed] {
        let update = follower.clone().observe(rolling_back(state, true, vec![]), NOW);
        assert!(matches!(outcome(&update), Outcome::RolledBack { rollback, .. } if rollback.status == state));
    }
}

#[test]
fn rollback_that_is_not_health_gated_ends_when_the_job_is_healthy() {
    let mut status = rolling_back(DeploymentStatus::Running, false, vec![]);
    status.summary.health = Health::Pending;
    let mut follower = Follower::new(goal());
    assert_eq!(follower.observe(status.clone(), NOW).outcome, FollowState::InProgress);
    assert!(!follower.has_server_deadline());
    status.summary.health = Health::Healthy;
    assert!(matches!(outcome(&follower.observe(status, NOW)), Outcome::RolledBack { .. }));
}

#[test]
fn downtime_covers_the_failed_deployment_and_its_rollback() {
    let downtime = |is_rollback_gated| {
        let mut status = rolling_back(DeploymentStatus::Running, is_rollback_gated, vec![]);
        let failed = status.rolled_back.iter_mut().flat_map(|failed| failed.groups.values_mut());
        failed.for_each(|group| group.downtime_ms = 500);
        status
            .deployment
            .groups
            .values_mut()
            .for_each(|group| (group.downtime_ms, group.down) = (1_500, true));
        let mut follower = Follower::new(goal());
        follower.observe(status, NOW);
        follower.downtime().remove(0).text
    };
    assert_eq!(downtime(true), "web: no healthy copy for 1.5s, and still down");
    assert_eq!(downtime(false), "web: no healthy copy for 0.5s");
}

#[test]
fn newer_version_or_stop_ends_following_a_deployment() {
    let mut follower = Follower::new(goal());
    let mut status = running(0, vec![]);
    follower.observe(status.clone(), NOW);
    status.summary.health = Health::Stopped;
    assert_eq!(outcome(&follower.clone().observe(status.clone(), NOW)), &Outcome::Stopped);
    (status.summary.version, status.deployment.version) = (JobVersion(3), JobVersion(3));
    assert_eq!(outcome(&follower.observe(status, NOW)), &Outcome::Superseded(JobVersion(3)));
}

#[test]
fn wait_follows_a_first_version_that_may_crash_until_it_is_stable() {
    for (wait, status, is_finished) in [
        (false, DeploymentStatus::Running, true),
        (true, DeploymentStatus::Running, false),
        (true, DeploymentStatus::Successful, true),
    ] {
        let mut job =
            job(Health::Healthy, 1, vec![AllocView { healthy: true, ..alloc(0, AllocState::Running) }]);
        job.groups.values_mut().for_each(|group| group.crash_tolerance_ms = Some(300_000));
        job.deployment.status = status;
        let outcome = Follower::new(Goal { wait_for_completion: wait, ..goal() }).observe(job, NOW).outcome;
        assert_eq!(outcome == FollowState::Finished(Outcome::Healthy), is_finished, "{wait} {status:?}");
    }
}

#[test]
fn first_deployment_ends_following_when_it_fails() {
    let running = job(Health::Waiting, 1, vec![]);
    let mut failed = running.clone();
    failed.deployment.status = DeploymentStatus::Failed;
    let mut follower = Follower::new(goal());

    assert_eq!(follower.observe(failed.clone(), NOW).outcome, FollowState::InProgress, "an earlier failure");
    assert_eq!(follower.observe(running, NOW).outcome, FollowState::InProgress);
    assert!(matches!(outcome(&follower.observe(failed, NOW)), Outcome::Halted(_)));
}
