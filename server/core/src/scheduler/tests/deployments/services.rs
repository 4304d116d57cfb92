//! Jobs of several services that deploy as a compose project does.

use DeploymentStatus::{Paused, RolledBack, Running, Successful};
use proto::model::{JobType, OnCrash, OnExhausted, Order};

use super::*;
use crate::scheduler::tests::report_exit;

fn service(program: &str, order: Order) -> Job {
    with(web(program, 1), |group| {
        group.restart.on_exhausted = OnExhausted::Fail;
        let (min_healthy_time, healthy_deadline) = (Duration::from_secs(2), Duration::from_secs(30));
        let (order, on_crash) = (Some(order), OnCrash::Restart);
        group.update = Update { order, on_crash, min_healthy_time, healthy_deadline, ..group.update };
    })
}

/// Returns the services `db`, `api` and `web`, and the step `migrate`, which runs between `db` and `api`.
fn project(step: &str, api: &str, web: &str) -> Job {
    let group = |job: Job, after: Option<(&str, Condition)>| {
        let on = after.map(|(name, condition)| Dependency { job: None, group: Some(name.into()), condition });
        with(job, |group| group.depends_on.extend(on)).groups.remove("web").unwrap()
    };
    let service = |program| service(program, Order::StopFirst);
    let step = with(volume(service(step)), |it| {
        (it.kind, it.rerun, it.update) = (JobType::Batch, true, Update::default())
    });
    let mut job = service(web);
    job.groups.insert("db".into(), group(volume(service("db")), None));
    job.groups.insert("migrate".into(), group(step, Some(("db", Condition::Healthy))));
    job.groups.insert("api".into(), group(service(api), Some(("migrate", Condition::Completed))));
    job
}

#[test]
fn crashes_follow_the_restart_policy_until_the_deadline() {
    let cases = [
        ("flaky", [Successful, Successful], "flaky"),
        ("crash", [Running, RolledBack], "good"),
        ("dead", [RolledBack, RolledBack], "good"),
        ("missing", [RolledBack, RolledBack], "good"),
        ("quit", [RolledBack, RolledBack], "good"),
    ];
    for order in [Order::StopFirst, Order::StartFirst] {
        for (program, expected, running) in cases {
            let mut cluster = Cluster::new(1, service("good", order));
            cluster.put(service(program, order));
            let statuses = [20, 20].map(|seconds| {
                cluster.run(seconds);
                cluster.status(2)
            });
            assert_eq!((statuses, cluster.programs().as_str()), (expected, running), "{program} {order:?}");
            cluster.reset();
            cluster.run(1);
            assert_eq!(cluster.worst, Health::Healthy, "{program} {order:?}");
        }
    }
}

#[test]
fn by_default_a_replacement_that_exits_successfully_stops_nothing() {
    let mut cluster = Cluster::new(1, web("good", 1));
    let before = cluster.ids();
    cluster.put(web("quit", 1));
    cluster.run(5);
    assert_eq!((cluster.status(2), cluster.ids()), (RolledBack, before));
}

#[test]
fn service_may_exit_if_it_replaces_no_healthy_allocation() {
    let mut cluster = Cluster::new(1, service("good", Order::StopFirst));
    for (program, count) in [("good", 0), ("quit", 1)] {
        cluster.put(with(service(program, Order::StopFirst), |group| group.count = count));
        cluster.run(5);
    }
    assert_eq!(cluster.status(3), Successful);
}

#[test]
fn revert_restores_a_fallback_that_was_never_stable() {
    let mut cluster = Cluster::new(1, web("none", 0));
    for program in ["good", "quit"] {
        cluster.put(volume(web(program, 1)));
        cluster.run(4);
    }
    assert_eq!((cluster.status(2), cluster.status(3)), (DeploymentStatus::Superseded, Paused));
    assert_eq!(cluster.worst, Health::Failing);
    cluster.world.apply(Kind::RevertJob { key: key(), to: None });
    cluster.run(20);
    assert_eq!(cluster.programs(), "good");
}

#[test]
fn failed_rename_is_rolled_back() {
    for program in ["dead", "crash", "offline"] {
        let mut cluster = Cluster::new(1, Job { colocate: true, ..service("good", Order::StopFirst) });
        let mut job = Job { colocate: true, ..service(program, Order::StopFirst) };
        let group = job.groups.remove("web").unwrap();
        job.groups.insert("front".into(), group);
        cluster.put(job);
        cluster.run(40);
        assert_eq!((cluster.status(2), cluster.programs().as_str()), (RolledBack, "good"), "{program}");
    }
}

#[test]
fn step_may_crash_for_as_long_as_its_dependents_may() {
    // The changed step has run on a volume, so its failure pauses the deployment.
    for (step, expected) in [("flaky", [Successful, Successful]), ("crash", [Running, Paused])] {
        let mut cluster = Cluster::new(1, project("step", "api", "one"));
        cluster.put(project(step, "new", "one"));
        let statuses = [20, 20].map(|seconds| {
            cluster.run(seconds);
            cluster.status(2)
        });
        assert_eq!(statuses, expected, "{step}");
    }
}

#[test]
fn change_replaces_one_service_and_reruns_the_step_to_its_end() {
    for (program, expected) in [("two", Successful), ("crash", RolledBack), ("missing", RolledBack)] {
        let mut cluster = Cluster::new(1, project("step", "api", "one"));
        cluster.put(project("step", "api", program));
        cluster.run(45);
        let allocs = cluster.world.state.allocs.iter();
        let completed = allocs.filter(|(_, alloc)| alloc.state == AllocState::Complete).count();
        let counts = [cluster.placed("db"), cluster.placed("api"), completed];
        assert_eq!((cluster.status(2), counts), (expected, [1, 1, 2]), "{program}");
    }
}

#[test]
fn submission_starts_ended_services_and_touches_no_others() {
    for exit in [0, 1] {
        let job = project("step", "api", "one");
        let mut cluster = Cluster::new(1, job.clone());
        let id = cluster.ids()[0];
        report_exit(&mut cluster.world, id, ExitReason::Exit(exit));
        cluster.run(20);
        assert_eq!(cluster.programs(), "");
        cluster.world.put(job);
        cluster.run(10);
        assert_eq!(["db", "api", "one", "step"].map(|program| cluster.placed(program)), [1, 1, 2, 2]);
        assert_eq!(cluster.record().current().version, JobVersion(1));
    }
}

#[test]
fn version_whose_step_never_completed_is_no_fallback() {
    let mut cluster = Cluster::new(1, service("one", Order::StopFirst));
    cluster.world.apply(Kind::StopJob { key: key(), purge: true });
    cluster.world.settle_healthy();
    for api in ["api", "new"] {
        cluster.put(project("dead", api, "one"));
        cluster.run(10);
    }
    assert_eq!(["dead", "api", "new"].map(|program| cluster.placed(program)), [2, 0, 0]);
}

#[test]
fn restart_of_a_group_replaces_only_that_group() {
    let mut cluster = Cluster::new(1, project("step", "api", "one"));
    cluster.world.apply(Kind::RestartJob { key: key(), group: Some("API".into()), at_once: false });
    cluster.run(10);
    assert_eq!(["db", "api", "one", "step"].map(|program| cluster.placed(program)), [1, 2, 1, 1]);
    assert_eq!(cluster.status(2), Successful);
}

#[test]
fn version_that_is_serving_is_the_fallback_of_the_next_one() {
    let patient = |program| {
        with(service(program, Order::StopFirst), |it| {
            it.update.min_healthy_time = Update::default().min_healthy_time
        })
    };
    for (second, is_serving, restored) in
        [("two", true, "two"), ("flaky", false, "one"), ("crash", false, "one")]
    {
        let mut cluster = Cluster::new(1, patient("one"));
        cluster.put(patient(second));
        cluster.run(8);
        assert_eq!((cluster.status(2), cluster.view(2).serving), (Running, is_serving), "{second}");
        cluster.put(patient("dead"));
        cluster.run(30);
        assert_eq!(cluster.programs(), restored, "{second}");
    }
}
