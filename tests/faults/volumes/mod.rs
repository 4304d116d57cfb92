//! Moves, archives and backups of volumes on several hosts.

mod backups;
mod files;
mod identity;
mod postgres;
mod restores;

use faults::cluster::Cluster;

/// Starts hosts that have a disk each. A busy machine loses no node.
fn start(hosts: usize, prepare: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::for_names(hosts);
    cluster.add_disks();
    prepare(&mut cluster);
    cluster.bootstrap();
    ok(&cluster, "operator settings set node_timeout=10s");
    ok(&cluster, "alert add command /bin/true");
    cluster
}

#[track_caller]
fn ok(cluster: &Cluster, line: &str) -> String {
    cluster.run_ok(&Vec::from_iter(line.split(' ')))
}

#[track_caller]
fn refused(cluster: &Cluster, line: &str, reason: &str) {
    let output = cluster.run(&Vec::from_iter(line.split(' ')));
    assert!(output.code != 0 && output.stderr.contains(reason), "{line}: {output:?}");
}

/// Returns the rows of `volume list`, such as `db.0 n1 used`.
fn listed(cluster: &Cluster) -> Vec<String> {
    let list = cluster.run(&["volume", "list", "--json"]).json();
    let row = |it: &serde_json::Value| {
        ["name", "node_name", "state"].map(|key| it[key].as_str().expect("text")).join(" ")
    };
    list["items"].as_array().expect("a list").iter().map(row).collect()
}
