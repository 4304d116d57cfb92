//! The procedures that the leader runs, with failures in their middle.

use faults::cluster::Cluster;

use super::files::{job, wiki};
use super::{listed, ok, refused, start};

/// Writes a restore file whose job behaves as its backup ID says, and returns the command without that ID.
fn restore_command(cluster: &Cluster) -> String {
    let script = "cd /mnt; test $MINIJOB_PARAM_BACKUP = nothing || echo $MINIJOB_PARAM_BACKUP >>log; \
                  case $MINIJOB_PARAM_BACKUP in broken) exit 1;; slow) until rm go; do sleep 0.1; done;; esac";
    let restore = job("restore", script, "of: wiki, restore: true", "parameters: {backup: {}}");
    let list = "name: list\ntype: batch\ncommand: /bin/echo\nargs: [monday tuesday]";

    let file = cluster.file("restore.yml");
    std::fs::write(&file, format!("{list}\n---\n{restore}")).expect("writable");
    format!("volume restore wiki --from {file}")
}

fn first_line(cluster: &Cluster, host: usize) -> String {
    cluster.on_disk(host, "head -1 wiki/log").trim().to_owned()
}

#[test]
fn each_restore_happens_or_puts_the_previous_data_back() {
    let cluster = &start(1, |_| {});
    cluster.deploy(&[wiki()]);
    let restore = restore_command(cluster);

    let before = cluster.pids_of("wiki");
    refused(cluster, &format!("{restore} --yes"), "no backup was chosen");
    refused(cluster, &format!("{restore} --backup monday"), "stops wiki.0");
    assert_eq!(cluster.pids_of("wiki"), before);

    for _ in 0..2 {
        assert!(ok(cluster, &format!("{restore} --yes --backup monday")).contains("monday tuesday"));
        assert_eq!(cluster.on_disk(0, "cat wiki/log"), "monday\nstart\n");
    }
    for (backup, reason) in [("broken", "did not succeed"), ("nothing", "still empty")] {
        refused(cluster, &format!("{restore} --yes --backup {backup}"), reason);
        cluster.wait_settled_elsewhere("wiki", &[0], 1);
        assert_eq!(first_line(cluster, 0), "monday");
    }

    let list = ok(cluster, "volume list");
    let copies: Vec<&str> = list.split_whitespace().filter(|word| word.contains('@')).collect();
    assert_eq!(copies.len(), 2, "{list}");
    ok(cluster, &format!("volume restore wiki --yes --from {}", copies[0]));
    assert_eq!(cluster.on_disk(0, "cat wiki/log"), "start\nstop\nstart\n");

    refused(cluster, &format!("volume rm {}", copies[1]), "may be the last copy");
    ok(cluster, &format!("volume rm {} --yes", copies[1]));
    assert_eq!(cluster.on_disk(0, "ls .minijob-old | wc -l"), "2\n");
}

#[test]
fn restore_and_drain_outlive_their_client_and_their_leader() {
    // The volume is a mount point, so its data cannot be set aside by renaming.
    let mut cluster = start(2, |cluster| {
        cluster.on_disk(0, "mkdir -m 777 wiki");
        let disk = cluster.disk(0).join("wiki");
        cluster.hosts[0].mounts.push((disk, "/srv/wiki".into()));
    });
    cluster.deploy(&[wiki()]);
    let restore = restore_command(&cluster);
    let begin = |cluster: &Cluster| {
        ok(cluster, &format!("{restore} --yes --backup slow --detach"));
        cluster.on_disk(0, "timeout 60 sh -c 'until grep -qs slow wiki/log; do sleep 0.1; done'");
    };

    begin(&cluster);
    ok(&cluster, "volume cancel wiki");
    assert_eq!(first_line(&cluster, 0), "start");

    begin(&cluster);
    cluster.kill_server(0);
    cluster.kill_agent(0);
    cluster.start_server(0);
    cluster.start_agent(0);
    cluster.on_disk(0, "touch wiki/go");
    cluster.wait_settled_elsewhere("wiki", &[0], 1);
    assert_eq!(first_line(&cluster, 0), "slow");

    ok(&cluster, "node drain n0 --move-volumes --detach");
    cluster.kill_server(0);
    cluster.start_server(0);
    cluster.wait_output(&["node", "status", "n0"], &["drained"]);
    cluster.wait_settled_elsewhere("wiki", &[1], 1);
    assert_eq!(first_line(&cluster, 1), "slow");

    ok(&cluster, "node uncordon n0");
    ok(&cluster, &format!("{restore} n0 --yes --backup tuesday"));
    assert_eq!([first_line(&cluster, 0), first_line(&cluster, 1)], ["tuesday", "slow"]);
    assert_eq!(listed(&cluster)[0], "wiki.0 n0 used");
}
