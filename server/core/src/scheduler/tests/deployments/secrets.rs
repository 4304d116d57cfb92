//! Deployments that a changed secret causes.

use proto::model::SecretRef;

use super::*;
use crate::alerts::conditions::{SubjectStatus, evaluate_cluster};
use crate::scheduler::tests::report_exit;
use crate::state::secrets::{DataKey, SealedValue, SecretId};
use crate::testing::batch;

fn id() -> SecretId {
    SecretId::new("default", "db")
}

/// Sets the secret to one byte, and returns whether anything changed.
fn set(world: &mut World, value: u8, no_rollback: bool) -> bool {
    set_named(world, "db", value, no_rollback)
}

fn set_named(world: &mut World, name: &str, value: u8, no_rollback: bool) -> bool {
    let key = DataKey { id: 1, wrapped_by: 2, wrapped: "key".into() };
    world.apply(Kind::PutDataKey { key, replaces: None });
    let value = SealedValue { key_id: 1, digest: [value; 32], sealed: vec![value].into() };
    match world
        .apply(Kind::PutSecrets { values: vec![(SecretId::new("default", name), value)], no_rollback })
        .outcome
    {
        Outcome::Written { changed, .. } => changed,
        other => panic!("{other:?}"),
    }
}

fn using(mut job: Job) -> Job {
    let secret = SecretRef { name: "db".into(), env: Some("DB".into()), file: None, mode: None, owner: None };
    job.groups
        .values_mut()
        .flat_map(|group| group.tasks.values_mut())
        .for_each(|task| task.secrets = vec![secret.clone()]);
    job
}

/// Returns a cluster in which version 2 of `job` runs with the value 1.
fn start(job: Job) -> Cluster {
    let mut cluster = Cluster::new(2, job.clone());
    let refused = cluster.world.put(using(job.clone()));
    assert!(matches!(&refused, Outcome::Rejected(it) if it.hint.contains("secret set db")), "{refused:?}");
    set(&mut cluster.world, 1, false);
    cluster.put(using(job));
    cluster.run(60);
    cluster.reset();
    cluster
}

fn values(world: &World, job: &str) -> Vec<u8> {
    let received = world.live(job).into_iter().flat_map(|alloc| world.state.secrets_of(world.alloc(alloc)));
    received.map(|(_, version)| version.unwrap().sealed.as_ref().unwrap()[0]).collect()
}

#[test]
fn new_value_is_deployed_one_copy_at_a_time() {
    let mut cluster = start(web("good", 2));
    assert!(!set(&mut cluster.world, 1, false) && set(&mut cluster.world, 2, false));
    cluster.run(60);
    assert_eq!((values(&cluster.world, "web"), cluster.fewest, cluster.most), (vec![2, 2], 2, 3));
    assert_eq!(cluster.record().current().message, "secret db: version 1 -> 2");
    cluster.world.apply(Kind::RevertJob { key: key(), to: Some(JobVersion(2)) });
    assert_eq!(cluster.record().current().version, JobVersion(3), "a revert uses the current value");
    cluster.world.apply(Kind::StopJob { key: key(), purge: false });
    cluster.run(5);
    set(&mut cluster.world, 3, false);
    assert!(matches!(cluster.world.apply(Kind::RemoveSecret { id: id() }).outcome, Outcome::Rejected(_)));
    cluster.world.apply(Kind::StartJob { key: key() });
    cluster.run(5);
    assert_eq!(values(&cluster.world, "web"), [3, 3]);
    cluster.world.apply(Kind::RevertJob { key: key(), to: None });
    cluster.run(60);
    assert!(matches!(cluster.world.apply(Kind::RemoveSecret { id: id() }).outcome, Outcome::Written { .. }));
}

#[test]
fn failed_deployment_keeps_the_old_value_unless_it_was_destroyed() {
    for (job, no_rollback, status, value) in [
        (web("good", 1), false, DeploymentStatus::RolledBack, 1),
        (volume(web("good", 1)), false, DeploymentStatus::RolledBack, 1),
        (web("good", 1), true, DeploymentStatus::Failed, 2),
    ] {
        let mut cluster = start(job);
        set(&mut cluster.world, 2, no_rollback);
        cluster.run(3);
        cluster.act(DeploymentAction::Fail);
        cluster.run(30);
        assert_eq!((cluster.status(3), values(&cluster.world, "web")), (status, vec![value]));
        assert!(cluster.world.state.is_behind(cluster.record(), "db", 2));
        assert!(set(&mut cluster.world, 2, false), "the same value retries the job");
        cluster.run(30);
        assert!(!cluster.world.state.is_behind(cluster.record(), "db", 2));
    }
}

#[test]
fn job_that_is_behind_alerts_until_it_has_the_current_value() {
    let status = |cluster: &Cluster| {
        let mut findings = evaluate_cluster(&cluster.world.state, cluster.world.state.now).into_iter();
        match findings.find(|(subject, _)| subject.to_string() == "secrets default/web") {
            Some((_, SubjectStatus::Firing(it))) if it.causes[0].caused_by.is_some() => {
                "part of the rollback"
            }
            Some((_, SubjectStatus::Firing(_))) => "firing",
            Some(_) => "unchanged",
            None => "resolved",
        }
    };
    let mut cluster = start(web("good", 1));
    set(&mut cluster.world, 2, false);
    cluster.run(3);
    assert_eq!(status(&cluster), "unchanged");
    cluster.act(DeploymentAction::Fail);
    cluster.run(30);
    assert_eq!(status(&cluster), "part of the rollback");
    set(&mut cluster.world, 2, false);
    cluster.act(DeploymentAction::Pause);
    set(&mut cluster.world, 3, false);
    cluster.act(DeploymentAction::Resume);
    cluster.run(60);
    assert_eq!(status(&cluster), "firing", "a deployment of an older value has succeeded");
    set(&mut cluster.world, 3, false);
    cluster.run(60);
    assert_eq!(status(&cluster), "resolved");
}

#[test]
fn paused_job_is_skipped_and_its_value_is_retained() {
    let mut cluster = start(web("good", 1));
    cluster.put(using(web("better", 1)));
    cluster.act(DeploymentAction::Pause);
    (2..20).for_each(|value| assert!(set(&mut cluster.world, value, false)));
    assert_eq!((cluster.record().current().version, values(&cluster.world, "web")), (JobVersion(3), vec![1]));
    assert_eq!(cluster.world.state.secrets.all[&id()].versions.len(), 11);
}

#[test]
fn batch_job_gets_the_new_value_without_a_new_version() {
    let mut world = World::new(1);
    set(&mut world, 1, false);
    world.put(using(batch("report", 1)));
    world.settle();
    let before = world.live("report");
    set(&mut world, 2, false);
    assert!(matches!(world.put(using(batch("report", 1))), Outcome::Written { changed: false, .. }));
    world.settle();
    assert_eq!((world.live("report"), values(&world, "report")), (before, vec![2]));
}

#[test]
fn job_is_skipped_while_its_step_runs() {
    let mut cluster = start(failures::with_step(web("old", 1), "step"));
    cluster.put(using(failures::with_step(web("new", 1), "step")));
    cluster.run(1);
    let blocker = cluster.world.state.secret_deployment_blocker(cluster.record());
    assert!(blocker.is_some_and(|reason| reason.contains("step `migrate` is running")));
    set(&mut cluster.world, 2, false);
    assert_eq!(cluster.record().current().version, JobVersion(3));
    cluster.run(60);
    assert!(set(&mut cluster.world, 2, false), "the same value deploys the job after the step");
    assert_eq!(cluster.record().current().message, "secret db: version 1 -> 2");
}

#[test]
fn each_namespace_has_a_quota_of_secrets_and_bytes() {
    for (count, bytes) in [(1000, 1), (256, 64 << 10)] {
        let mut world = World::new(0);
        set(&mut world, 1, false);
        let mut put = |namespace: &str, number: u32| {
            let value = SealedValue { key_id: 1, digest: [1; 32], sealed: vec![1; bytes].into() };
            let id = SecretId::new(namespace, format!("s{number}"));
            !matches!(
                world.apply(Kind::PutSecrets { values: vec![(id, value)], no_rollback: false }).outcome,
                Outcome::Rejected(_)
            )
        };
        assert!((0..count).all(|number| put("shop", number)), "{count}");
        assert_eq!([put("shop", count), put("shop", 0), put("other", count)], [false, true, true], "{count}");
    }
}

#[test]
fn revert_skips_a_version_that_changed_only_secrets() {
    let mut cluster = start(web("good", 1));
    cluster.put(using(web("buggy", 1)));
    cluster.run(30);
    set(&mut cluster.world, 2, false);
    cluster.run(30);
    cluster.world.apply(Kind::RevertJob { key: key(), to: None });
    cluster.run(30);
    assert_eq!((cluster.programs().as_str(), values(&cluster.world, "web")), ("good", vec![2]));
}

#[test]
fn deployment_that_a_user_starts_uses_all_current_values() {
    for restarts in [false, true] {
        let mut cluster = start(web("good", 1));
        set_named(&mut cluster.world, "key", 1, false);
        cluster.put(with(using(web("good", 1)), |group| {
            let key = SecretRef {
                name: "key".into(),
                env: Some("KEY".into()),
                file: None,
                mode: None,
                owner: None,
            };
            group.tasks.values_mut().for_each(|task| task.secrets.push(key.clone()));
        }));
        cluster.run(30);
        set(&mut cluster.world, 2, false);
        cluster.act(DeploymentAction::Fail);
        cluster.run(30);
        assert_eq!(values(&cluster.world, "web"), [1, 1]);
        if restarts {
            cluster.world.apply(Kind::RestartJob { key: key(), group: None, at_once: false });
        } else {
            set_named(&mut cluster.world, "key", 2, false);
        }
        cluster.run(30);
        assert_eq!(values(&cluster.world, "web"), [2, if restarts { 1 } else { 2 }]);
    }
}

#[test]
fn rerun_group_completes_only_with_the_current_value() {
    let mut world = World::new(1);
    set(&mut world, 1, false);
    let secret = SecretRef { name: "db".into(), env: Some("A".into()), file: None, mode: None, owner: None };
    world.put(with(batch("web", 1), |group| {
        (group.rerun, group.reschedule.attempts) = (true, Some(0));
        group.tasks.values_mut().for_each(|task| task.secrets.push(secret.clone()));
    }));
    // Returns whether an allocation was running.
    let end_run = |world: &mut World, code| {
        world.settle_healthy();
        let running = world.live("web").pop();
        running.inspect(|id| report_exit(world, *id, ExitReason::Exit(code))).is_some()
    };

    world.settle_healthy();
    set(&mut world, 2, false);
    assert_eq!([0, 0, 0].map(|code| end_run(&mut world, code)), [true, true, false], "set during a run");

    assert!(!set(&mut world, 2, false), "the same value does not repeat a success");
    set(&mut world, 3, false);
    assert_eq!([1, 0].map(|code| end_run(&mut world, code)), [true, false]);

    assert!(set(&mut world, 3, false), "the same value repeats a failure");
    assert!(end_run(&mut world, 0));
}
