//! Connections during deployments, drains and stops.

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::services::jobs::{self, OFF_N0};
use support::cluster::live;
use support::wait::until;

use super::{assert_no_failure, deploy_with_caller, sample};

/// moby/moby#38841
#[test]
fn stopping_copy_gets_no_connections_and_waits_for_the_open_ones() {
    let cluster = Cluster::start_for_names(2);
    let jobs = [
        jobs::server("web", "count: 2\nnode: n1\ndrain_timeout: 10m"),
        jobs::server("hasty", "drain_timeout: 1s"),
    ];
    let caller = deploy_with_caller(&cluster, &jobs);
    let mut open = caller.open("web:80", |peer| peer.slot == 1);
    cluster.run_ok(&["scale", "web", "1"]);
    until(LONG_TIMEOUT, "only slot 0 gets connections", || sample(&caller, "web:80", |peer| peer.slot == 0));

    let ignored = caller.open("hasty:80", |_| true);
    cluster.run_ok(&["stop", "hasty", "--wait"]);
    ignored.wait_closed();

    assert_eq!(sample(&caller, "web:80", |peer| peer.slot == 0), Ok(()));
    assert_eq!(open.echo(), Ok(()), "the stop must wait for the connection");
    drop(open);
    cluster.wait_job("web", "the copy stops after its last connection", |status| live(status).count() == 1);
}

/// The servers exit at once on SIGTERM, and the job sets no `shutdown_delay`.
#[test]
fn no_connection_fails_during_a_deployment_and_a_drain() {
    let cluster = Cluster::start_for_names(3);
    let job = |name, count, version| {
        jobs::server(name, &format!("count: {count}\n{}\n{}", jobs::FIRST_ON_N1, jobs::version(version, "")))
    };
    let caller = deploy_with_caller(&cluster, &[job("web", 3, 1), job("single", 1, 1)]);
    let loads = ["web:80", "single:80"].map(|target| caller.load(target, 50, 300));
    cluster.deploy(&[job("web", 3, 2), job("single", 1, 2)]);
    cluster.run_ok(&["node", "drain", "n1"]);
    for load in loads {
        load.wait_answer("version 2 on n2", cluster.now(), |peer| peer.version == 2 && peer.node == "n2");
        assert_no_failure(&load.finish());
    }
}

#[test]
fn canary_gets_its_share_unless_it_is_blue_green_or_has_canary_tags() {
    let cluster = Cluster::start_for_names(2);
    let all = |version| {
        [("share", 1, ""), ("blue-green", 2, ""), ("tagged", 1, "canary_tags: [preview]")].map(
            |(name, canaries, tags)| {
                let update = jobs::version(version, &format!("canary: {canaries}"));
                jobs::unchecked(
                    name,
                    &format!("count: 2\n{OFF_N0}\nservices: [{{port: main, {tags}}}]\n{update}"),
                )
            },
        )
    };
    let caller = deploy_with_caller(&cluster, &all(1));
    cluster.submit(&all(2).join("---\n"));
    for (job, copies) in [("share", 3), ("blue-green", 4), ("tagged", 3)] {
        cluster.wait_job(job, "the canaries are healthy", |status| {
            live(status).filter(|alloc| alloc["healthy"] == true).count() == copies
        });
    }
    let canaries = caller.reach_all("share:80", 3).into_iter().filter(|peer| peer.version == 2);
    assert_eq!(canaries.count(), 1);
    for job in ["blue-green", "tagged"] {
        for name in [job.to_owned(), format!("{job}-0"), format!("{job}-1")] {
            assert_eq!(sample(&caller, &format!("{name}:80"), |peer| peer.version == 1), Ok(()));
        }
    }
    for job in ["blue-green", "tagged"] {
        cluster.run_ok(&["deployment", "promote", job]);
        let target = format!("{job}:80");
        until(LONG_TIMEOUT, "version 2 gets all connections", || {
            sample(&caller, &target, |peer| peer.version == 2)
        });
    }
}
