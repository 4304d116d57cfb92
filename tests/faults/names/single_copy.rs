//! The only copy of a group keeps its clients.

use faults::cluster::Cluster;
use faults::services::jobs;

use super::{assert_no_failure, deploy_with_caller};

const SINGLE: &str = "node: n1\nupdate: {order: stop_first, min_healthy_time: 1s}";

#[test]
fn copy_whose_check_times_out_is_the_last_resort() {
    let cluster = Cluster::start_for_names(2);
    let flag = cluster.shared_dir().join("slow");
    let script = format!("[ ! -e {} ] || sleep 60", flag.display());
    let job = jobs::checked_by("db", &script, SINGLE).replace("timeout: 20s", "timeout: 2s");
    let load = deploy_with_caller(&cluster, &[job]).load("db:80", 100, 0);

    std::fs::write(flag, "").expect("writable");
    cluster.wait_output(&["why", "db"], &["timed out after 2s"]);
    load.wait_answer("the slow copy", cluster.now() + 2_000_000, |_| true);
    assert_no_failure(&load.finish());
}

#[test]
fn restart_holds_new_connections_and_does_not_wait_for_a_busy_one() {
    let cluster = Cluster::start_for_names(2);
    let job = jobs::checked_by("db", "sleep 3", &format!("{SINGLE}\ndrain_timeout: 60s"));
    let caller = deploy_with_caller(&cluster, &[job]);
    let (mut pooled, load) = (caller.open("db:80", |_| true), caller.load("db:80", 100, 0));

    cluster.run_ok(&["restart", "db", "--detach"]);
    while pooled.echo().is_ok() {
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    load.wait_answer("the new copy", cluster.now(), |peer| peer.alloc != pooled.peer.alloc);
    assert_no_failure(&load.finish());
}
