use std::path::Path;
use std::process::Command;

use faults::cluster::Cluster;
use nix::sys::signal::Signal;

use crate::writer::{Writer, empty_job};

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status().expect("there is cp");
    assert!(copied.success());
}

/// A server restarts from an old copy of its data directory, under load. It catches up, and forms a quorum
/// with the other follower when the leader is killed. No task stops, and no acknowledged write is lost.
#[test]
fn server_with_old_data_copy_catches_up_safely() {
    let mut cluster = Cluster::start_three();
    cluster.serve("web", 3);
    let leader = cluster.leader();
    let old = cluster.others(leader)[0];
    let (data, aside) = (cluster.hosts[old].server_dir(), cluster.hosts[old].dir().join("aside"));
    cluster.stop_server(old, Signal::SIGTERM);
    copy(&data, &aside);
    cluster.start_server(old);
    cluster.wait_for_servers(3);

    let writer = Writer::start(cluster.user_on(leader));
    cluster.submit(&support::job::shell("late", 3, "exec sleep 100000"));
    cluster.wait_job("late", "all allocations are healthy", |status| status["healthy"] == 3);
    let running = cluster.task_pids();
    assert_eq!(running.len(), 6);
    cluster.kill_server(old);
    std::fs::remove_dir_all(&data).expect("remove the data directory");
    copy(&aside, &data);
    cluster.start_server(old);
    cluster.wait_for_servers(3);
    let writes = writer.finish();
    assert_eq!(writes.refused, [""; 0], "the other two servers keep accepting writes");

    cluster.kill_server(leader);
    let after = cluster.user_on(old).submit(&empty_job("after"));
    assert_eq!(after.code, 0, "the restored server must count toward the quorum: {after:?}");
    cluster.wait_for_nodes(3);
    writes.assert_durable(&cluster);
    for job in ["web", "late"] {
        cluster.wait_job(job, "all allocations are healthy", |status| status["healthy"] == 3);
    }
    assert_eq!(cluster.task_pids(), running, "no task may stop or restart");
}
