//! Deployments of versions that do not work.

use proto::model::{AlertKind, JobType, Order};

use super::*;
use crate::alerts::conditions::{SubjectStatus, evaluate_cluster};
use crate::scheduler::tests::{report_exit, with_resources};

fn alerts(cluster: &Cluster) -> Vec<(AlertKind, String, String)> {
    let findings = evaluate_cluster(&cluster.world.state, cluster.world.state.now).into_iter();
    let firing = findings.filter_map(|(_, status)| match status {
        SubjectStatus::Firing(it) => Some((it.alert.kind, it.alert.summary, it.alert.tail)),
        _ => None,
    });
    firing.collect()
}

#[test]
fn bad_version_is_rolled_back_without_touching_the_old_allocations() {
    for (program, count) in [("crash", 1), ("late", 3), ("missing", 1), ("sick", 2)] {
        let mut cluster = Cluster::new(2, web("good", count));
        let before = cluster.ids();
        cluster.put(web(program, count));
        cluster.run(310);
        assert_eq!(
            (cluster.status(2), cluster.status(3)),
            (DeploymentStatus::RolledBack, DeploymentStatus::Successful)
        );
        assert_eq!(
            (cluster.ids(), cluster.placed(program), cluster.worst),
            (before, 1, Health::Healthy),
            "{program}"
        );
    }
}

#[test]
fn rollback_restores_the_counts_and_raises_one_alert() {
    let mut cluster = Cluster::new(1, web("good", 1));
    cluster.put(web("crash", 2));
    cluster.run(20);
    assert_eq!(cluster.programs(), "good");
    let [(kind, summary, tail)] = &alerts(&cluster)[..] else { panic!("{:?}", alerts(&cluster)) };
    assert_eq!((*kind, tail.as_str()), (AlertKind::RolledBack, "boom"));
    assert_eq!(summary, "web: v2 failed and was rolled back to v1: web.1 on n0: exit code 1");
    cluster.put(web("fixed", 2));
    cluster.run(30);
    assert_eq!(alerts(&cluster), []);
}

#[test]
fn without_a_stable_version_the_healthy_one_is_restored() {
    let mut cluster = Cluster::new(1, web("good", 0));
    cluster.world.apply(Kind::StopJob { key: key(), purge: true });
    cluster.put(static_port(web("good", 1)));
    cluster.run(3);
    cluster.put(static_port(web("crash", 1)));
    cluster.run(20);
    assert_eq!((cluster.programs().as_str(), cluster.view(3).rollback_of), ("good", Some(JobVersion(2))));
    assert!(cluster.view(3).groups["web"].downtime_ms > cluster.view(2).groups["web"].downtime_ms);
    assert_ne!(cluster.worst, Health::Failing, "the rollback's alert is the only one");
}

#[test]
fn version_that_cannot_be_placed_or_prepared_stops_nothing() {
    let constrained = |job| with(job, |group| group.placement.constraints.push("os == 'linx'".into()));
    let versions = [
        with_resources(web("new", 1), 1, 512 << 30),
        constrained(web("new", 1)),
        web("missing", 1),
        web("offline", 1),
    ];
    for (bad, kind) in versions.iter().flat_map(|bad| [(bad, JobType::Service), (bad, JobType::System)]) {
        let shape = |job| with(static_port(job), |group| group.kind = kind);
        let mut cluster = Cluster::new(1, shape(web("old", 1)));
        let before = cluster.ids();
        cluster.put(shape(bad.clone()));
        cluster.run(5);
        let is_waiting = cluster.record().group("web").unwrap().wait.is_some();
        assert_eq!(cluster.view(2).message.contains("; the only node"), is_waiting, "{bad:?}");
        cluster.run(605);
        assert_eq!((cluster.ids(), cluster.worst), (before, Health::Healthy), "{bad:?}");
        assert_eq!(cluster.status(2), DeploymentStatus::RolledBack, "{bad:?}");
    }
}

#[test]
fn registry_outage_is_retried_with_a_backoff_until_the_progress_deadline() {
    let mut cluster = Cluster::new(2, web("old", 1));
    cluster.put(web("offline", 1));
    cluster.run(590);
    assert_eq!((cluster.status(2), cluster.placed("offline")), (DeploymentStatus::Running, 7));
    cluster.run(20);
    let failure = cluster.view(2).failure.unwrap();
    assert!(
        failure.message.starts_with("web made no progress for 10m (`progress_deadline`): web.0 on n"),
        "{failure:?}"
    );
}

#[test]
fn stuck_rollout_refills_slots_with_the_stable_version() {
    for order in [Order::StartFirst, Order::StopFirst] {
        let job = |program| with(web(program, 3), |group| group.update.order = Some(order));
        let mut cluster = Cluster::new(4, job("good"));
        cluster.put(job("sick"));
        cluster.run(5);
        cluster.sick = vec![cluster.ids()[1]];
        cluster.run(2);
        cluster.sick.clear();
        let killed = cluster.ids()[1];
        report_exit(&mut cluster.world, killed, ExitReason::Signal(9));
        cluster.run(10);
        let node = cluster.node_of(2).identity.id;
        cluster.world.lose(node);
        cluster.run(30);
        assert!(cluster.programs().ends_with(" good good"), "{order:?}: {}", cluster.programs());
        assert_eq!(cluster.placed("sick"), 1, "{order:?}");
    }
}

#[test]
fn single_copy_that_is_lost_during_a_stuck_rollout_returns_as_the_stable_version() {
    let mut cluster = Cluster::new(3, static_port(web("good", 1)));
    cluster.put(static_port(web("sick", 1)));
    cluster.run(5);
    let node = cluster.node_of(0).identity.id;
    cluster.world.lose(node);
    cluster.run(5);
    assert_eq!(cluster.programs(), "good");
}

#[test]
fn without_auto_revert_the_failed_version_is_not_placed_again() {
    let job = |program, count| with(web(program, count), |group| group.update.auto_revert = Some(false));
    let mut cluster = Cluster::new(2, job("good", 2));
    cluster.put(job("crash", 2));
    cluster.run(5);
    cluster.world.apply(Kind::ScaleJob { key: key(), group: String::new(), count: 3 });
    cluster.run(700);
    assert_eq!((cluster.programs().as_str(), cluster.placed("crash")), ("good good good", 1));
    assert_eq!((cluster.status(3), alerts(&cluster).len()), (DeploymentStatus::Failed, 1));
    cluster.put(job("crash", 3));
    cluster.run(5);
    assert_eq!(cluster.placed("crash"), 2, "submitting it again is a retry");
}

#[test]
fn version_that_ran_on_a_volume_pauses_unless_the_job_accepts_the_risk() {
    let mut cluster = Cluster::new(1, volume(web("old", 1)));
    cluster.put(volume(web("missing", 1)));
    cluster.run(20);
    assert_eq!(cluster.status(2), DeploymentStatus::RolledBack, "it never ran");
    cluster.put(volume(web("late", 1)));
    cluster.run(20);
    assert_eq!(
        (cluster.status(4), alerts(&cluster)[0].0),
        (DeploymentStatus::Paused, AlertKind::DeploymentFailed)
    );
    cluster.put(volume(web("missing", 1)));
    cluster.run(20);
    assert_eq!(
        (cluster.status(5), cluster.placed("old")),
        (DeploymentStatus::Paused, 1),
        "the data is still new"
    );
    cluster.put(with(volume(web("crash", 1)), |group| group.update.auto_revert = Some(true)));
    cluster.run(20);
    assert_eq!((cluster.status(6), cluster.programs().as_str()), (DeploymentStatus::RolledBack, "old"));
}

#[test]
fn restart_halts_instead_of_rolling_back() {
    let mut cluster = Cluster::new(2, web("good", 2));
    let before = cluster.ids();
    cluster.world.apply(Kind::RestartJob { key: key(), group: None, at_once: false });
    cluster.run(2);
    let new = cluster.record().replacement_of("web", 0).unwrap();
    report_exit(&mut cluster.world, new, ExitReason::Exit(1));
    cluster.run(60);
    assert_eq!((cluster.status(2), cluster.ids()), (DeploymentStatus::Failed, before));
    assert_eq!(cluster.record().current().version, JobVersion(2));
}

/// Adds a step whose specification stays the same as long as `program` does.
pub(super) fn with_step(job: Job, program: &str) -> Job {
    let dependency = Dependency { job: None, group: Some("migrate".into()), condition: Condition::Completed };
    let mut job = with(job, |group| group.depends_on.push(dependency));
    let step = with(web(program, 1), |group| group.kind = JobType::Batch).groups.remove("web").unwrap();
    job.groups.insert("migrate".into(), step);
    job
}

#[test]
fn step_runs_once_per_deployment_and_not_for_a_rollback() {
    let mut cluster = Cluster::new(1, with_step(web("old", 1), "step"));
    cluster.put(with_step(web("new", 1), "step"));
    cluster.run(2);
    assert_eq!((cluster.placed("step"), cluster.placed("new")), (2, 0));
    cluster.run(20);
    assert_eq!((cluster.status(2), cluster.worst), (DeploymentStatus::Successful, Health::Healthy));

    cluster.put(with_step(web("crash", 1), "step"));
    cluster.run(20);
    cluster.world.apply(Kind::RevertJob { key: key(), to: None });
    cluster.run(20);
    assert_eq!((cluster.programs().as_str(), cluster.placed("step")), ("old", 3));
    assert!(
        cluster.view(3).notes[0].contains("does not undo")
            && cluster.view(5).notes[0].contains("does not undo")
    );
}

#[test]
fn failed_step_touches_nothing() {
    let mut cluster = Cluster::new(1, with_step(static_port(web("old", 1)), "step"));
    let before = cluster.ids();
    cluster.put(with_step(static_port(web("new", 1)), "crash"));
    cluster.run(60);
    assert_eq!((cluster.status(2), cluster.ids()), (DeploymentStatus::RolledBack, before));
    assert_eq!([cluster.placed("step"), cluster.placed("crash"), cluster.placed("new")], [1, 1, 0]);
    assert_eq!((cluster.world.live("web").len(), cluster.worst), (1, Health::Healthy));
}

#[test]
fn step_without_its_image_fails_the_deployment_after_its_last_attempt() {
    let mut cluster = Cluster::new(1, with_step(web("old", 1), "step"));
    let (before, mut next) = (cluster.ids(), with_step(web("new", 1), "offline"));
    next.groups.get_mut("migrate").unwrap().reschedule.attempts = Some(1);
    cluster.put(next);
    cluster.run(1);
    assert_eq!(cluster.status(2), DeploymentStatus::Running, "another node may have the image");
    cluster.run(60);
    assert_eq!((cluster.status(2), cluster.ids()), (DeploymentStatus::RolledBack, before));
    assert_eq!([cluster.placed("offline"), cluster.placed("new")], [2, 0]);
}

#[test]
fn running_step_is_not_interrupted_by_the_next_version() {
    let mut cluster = Cluster::new(1, with_step(web("old", 1), "step"));
    cluster.put(with_step(web("new", 1), "second"));
    cluster.run(1);
    cluster.put(with_step(web("newer", 1), "third"));
    cluster.run(25);
    let second = cluster.world.state.allocs.iter().find(|(_, alloc)| cluster.program(alloc) == "second");
    assert_eq!((second.unwrap().1.state, cluster.programs().as_str()), (AllocState::Complete, "newer"));
}

#[test]
fn renamed_group_keeps_running_until_its_successor_works() {
    let renamed = |mut job: Job| {
        let group = job.groups.remove("web").unwrap();
        job.groups.insert("api".into(), group);
        job
    };
    let mut cluster = Cluster::new(1, web("old", 1));
    let before = cluster.ids();
    cluster.put(renamed(web("late", 1)));
    cluster.run(20);
    assert_eq!((cluster.status(2), cluster.ids()), (DeploymentStatus::RolledBack, before));
    cluster.put(renamed(web("new", 1)));
    cluster.run(20);
    assert_eq!((cluster.status(4), cluster.ids()), (DeploymentStatus::Successful, vec![]));
}

#[test]
fn version_that_was_submitted_at_count_zero_is_tested_when_it_is_scaled_up() {
    let mut cluster = Cluster::new(1, web("good", 1));
    cluster.put(web("crash", 0));
    cluster.run(5);
    cluster.world.apply(Kind::ScaleJob { key: key(), group: String::new(), count: 2 });
    cluster.run(20);
    assert_eq!((cluster.status(3), cluster.programs().as_str()), (DeploymentStatus::RolledBack, "good good"));
}

#[test]
fn stop_and_start_do_not_let_a_bad_version_past_its_deployment() {
    for (auto_revert, seconds) in [(Some(false), 5), (None, 0)] {
        let job = |program| with(web(program, 2), |group| group.update.auto_revert = auto_revert);
        let mut cluster = Cluster::new(1, job("good"));
        cluster.put(job("crash"));
        cluster.run(seconds);
        cluster.world.apply(Kind::StopJob { key: key(), purge: false });
        cluster.run(2);
        cluster.world.apply(Kind::StartJob { key: key() });
        cluster.run(30);
        assert_eq!(
            (cluster.programs().as_str(), alerts(&cluster).len()),
            ("good good", 1),
            "{auto_revert:?}"
        );
    }
}

#[test]
fn halted_restart_succeeds_if_the_service_recovers() {
    let mut cluster = Cluster::new(1, static_port(web("good", 1)));
    cluster.world.apply(Kind::RestartJob { key: key(), group: None, at_once: false });
    cluster.run(3);
    let new = cluster.ids()[0];
    report_exit(&mut cluster.world, new, ExitReason::Exit(1));
    assert_eq!((cluster.status(2), alerts(&cluster).len()), (DeploymentStatus::Failed, 1));
    cluster.run(30);
    assert_eq!((cluster.status(2), alerts(&cluster).len()), (DeploymentStatus::Successful, 0));
}

#[test]
fn failing_template_restart_halts_and_says_so() {
    let mut cluster = Cluster::new(1, web("good", 2));
    cluster.stale = cluster.ids();
    cluster.run(2);
    let new = cluster.record().replacement_of("web", 0).unwrap();
    report_exit(&mut cluster.world, new, ExitReason::Exit(1));
    cluster.run(2);
    assert_eq!((cluster.ids(), alerts(&cluster)[0].0), (cluster.stale.clone(), AlertKind::RolloutHalted));
    let (state, record) = (&cluster.world.state, cluster.record());
    let message = job_health(state, record, &group_counts(state, record), state.now).message;
    assert!(message.starts_with("web cannot be restarted for a changed template"), "{message}");
}

#[test]
fn scoped_token_reverts_only_to_a_version_with_the_default_priority() {
    use proto::model::access::{Role, Scope};

    use crate::state::{Command, TokenSpec};

    let mut cluster = Cluster::new(1, Job { priority: 90, ..web("first", 1) });
    let scopes = vec![Scope { namespace: "default".into(), jobs: None }];
    let spec = TokenSpec { name: "ci".into(), role: Role::Deployer, scopes, ttl: None };
    cluster.world.apply(Kind::CreateToken { hash: [1; 32], spec });
    for (program, is_allowed) in [("second", false), ("third", true)] {
        cluster.put(web(program, 1));
        cluster.run(60);
        let state = &mut cluster.world.state;
        let revert = Command::internal(state.steady_time(), Kind::RevertJob { key: key(), to: None });
        let outcome = state.apply(Command { actor: "ci".into(), ..revert }).outcome;
        assert_eq!(matches!(outcome, Outcome::Written { .. }), is_allowed, "{outcome:?}");
    }
}
