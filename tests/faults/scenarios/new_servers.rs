use faults::cluster::{Cluster, LONG_TIMEOUT};
use support::daemon::is_enrolled;
use support::wait::until;

use crate::writer::empty_job;

/// A snapshot is saved and all three servers lose their disks. Three new servers with the same cluster key
/// restore the snapshot. Jobs and allocations are unchanged, and agents reconnect without restarting tasks.
#[test]
fn restore_onto_new_servers_restarts_no_task() {
    let mut cluster = Cluster::start_three();
    cluster.serve("web", 6);
    cluster.submit(&empty_job("kept"));
    let (before, ids_before) = (cluster.task_pids(), ids(&cluster));
    let file = cluster.net.dir().join("kept.snapshot").display().to_string();
    let saved = cluster.run(&["operator", "snapshot", "save", &file]);
    assert_eq!(saved.code, 0, "{saved:?}");
    let ca_files: Vec<_> = (0..3).map(|number| cluster.hosts[number].server_dir().join("ca.pem")).collect();
    let old_ca = std::fs::read_to_string(&ca_files[0]).expect("the server has a CA");

    for number in 0..3 {
        cluster.kill_server(number);
        std::fs::remove_dir_all(cluster.hosts[number].server_dir()).expect("remove the data directory");
    }
    cluster.credentials.clear_cache();
    (0..3).for_each(|number| cluster.start_server(number));
    cluster.wait_for_servers(3);
    until(LONG_TIMEOUT, "the new servers are enrolled", || {
        let pending = (0..3).find(|number| !is_enrolled(&cluster.hosts[*number].server_dir()));
        pending.map_or(Ok(()), |number| Err(format!("server {number}")))
    });
    assert_eq!(cluster.run(&["status", "web"]).code, 3, "the new servers have no jobs");
    assert_eq!(cluster.task_pids(), before, "the new servers must not stop any task");

    let restored = cluster.run(&["operator", "snapshot", "restore", "--yes", &file]);
    assert_eq!(restored.code, 0, "{restored:?}");
    until(LONG_TIMEOUT, "the servers have adopted the snapshot's CA", || {
        let other = ca_files.iter().find(|file| std::fs::read_to_string(file).is_ok_and(|ca| ca != old_ca));
        other.map_or(Ok(()), |file| Err(file.display().to_string()))
    });
    cluster.credentials.clear_cache();
    cluster.wait_for_nodes(3);
    cluster.wait_settled("web", &[0, 1, 2], 6);
    assert_eq!((cluster.task_pids(), ids(&cluster)), (before.clone(), ids_before), "the same as before");
    assert!(cluster.status("kept").is_ok());

    // Scaling up after the restore adds an allocation and leaves the others running.
    assert_eq!(cluster.run(&["scale", "web", "7"]).code, 0);
    cluster.wait_settled("web", &[0, 1, 2], 7);
    let after = cluster.task_pids();
    assert!(before.iter().all(|pid| after.contains(pid)), "{before:?} {after:?}");
}

#[test]
fn server_at_a_new_address_takes_a_name_only_when_its_owner_is_gone() {
    let mut cluster = Cluster::new(4, 3);
    cluster.bootstrap();

    let mut flags = cluster.credentials.server_flags();
    flags.extend(["--join", &cluster.addresses(), "--name", "s2"].map(str::to_owned));
    cluster.hosts[3].start_server(&flags);
    until(LONG_TIMEOUT, "the new server is refused", || {
        let logs = cluster.hosts[3].server.as_ref().expect("it runs").logs();
        if logs.contains("server s2 is running at") { Ok(()) } else { Err(logs) }
    });

    cluster.kill_host(2);
    cluster.wait_output(&["server", "members"], &[&cluster.hosts[3].server_address()]);
    cluster.wait_for_servers(3);
}

/// Returns the sorted IDs of the service's non-terminal allocations.
fn ids(cluster: &Cluster) -> Vec<String> {
    let status = cluster.status("web").expect("the job exists");
    let mut ids: Vec<_> = support::cluster::live(&status).map(|alloc| alloc["id"].to_string()).collect();
    ids.sort_unstable();
    ids
}
