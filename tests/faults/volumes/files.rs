//! The commands, with a process that has a path volume.

use std::fs::File;
use std::process::Stdio;

use faults::cluster::Cluster;
use faults::services::jobs::SMALL;
use support::disk::Disk;

use super::{listed, ok, refused, start};

pub(super) fn job(name: &str, script: &str, volume: &str, more: &str) -> String {
    format!(
        "name: {name}\ncommand: /bin/sh\nargs: [-c, '{script}']\n{SMALL}\n{more}\n\
         volumes: {{data: {{{volume}}}}}\nmounts: [{{volume: data, to: /mnt}}]"
    )
}

/// Returns a job on `n0` that writes its last line while it stops.
pub(super) fn wiki() -> String {
    let script = r#"trap "echo stop >>/mnt/log; exit" TERM; echo start >>/mnt/log; sleep 999 & wait"#;
    job("wiki", script, "path: /srv/wiki, create: true", "node: n0")
}

#[test]
fn move_refuses_before_the_stop_waits_for_a_backup_and_keeps_the_old_copy() {
    let mut small = None;
    let cluster = &start(2, |cluster| small = Some(Disk::mount(&cluster.disk(1), 16 << 20)));
    cluster.deploy(&[wiki(), job("other", "sleep 999", "path: /srv/wiki, create: true", "node: n0")]);
    let before = cluster.pids_of("wiki");
    refused(cluster, "volume move wiki n1", "other.0 also uses /srv/wiki on n0");
    ok(cluster, "stop --purge --wait other");
    cluster.on_disk(1, "mkdir wiki; touch wiki/foreign");
    refused(cluster, "volume move wiki n1", "has other data");
    cluster.on_disk(1, "rm wiki/foreign");
    cluster.on_disk(0, "head -c 20M /dev/zero >wiki/big");
    refused(cluster, "volume move wiki n1", "too little space");
    cluster.on_disk(0, "truncate -s 3M wiki/big");
    cluster.on_disk(0, "ln -s wiki link");
    cluster.deploy(&[job("alias", "sleep 999", "path: /srv/link", "node: n0\ntype: system")]);
    refused(cluster, "volume move wiki n1", "job `alias` can write");
    ok(cluster, "stop --purge --wait alias");
    assert_eq!(cluster.pids_of("wiki"), before);

    let script = "! touch /mnt/x && until test -e /mnt/go; do sleep 0.1; done";
    cluster.deploy(&[job("backup", script, "of: wiki", "schedule: {every: 24h}")]);
    ok(cluster, "trigger backup");
    ok(cluster, "volume move wiki n1 --detach");
    cluster.wait_output(&["volume", "release", "wiki"], &["waiting for backup"]);
    ok(cluster, "volume cancel wiki");
    assert!(listed(cluster).contains(&"wiki.0 n1 incomplete copy".to_owned()));
    refused(cluster, "volume move wiki n1 --no-copy", "incomplete");
    assert_eq!(cluster.pids_of("wiki"), before);
    cluster.on_disk(0, "touch wiki/go");
    ok(cluster, "volume move wiki n1");
    assert_eq!(cluster.on_disk(1, "cat wiki/log"), "start\nstop\nstart\n");
    assert_eq!(listed(cluster), ["wiki.0 n1 used", "wiki.0 n0 old copy"]);
    assert!(
        ok(cluster, "volume list").contains("MiB")
            && ok(cluster, "volume move wiki n1").contains("already on n1")
    );
    ok(cluster, "trigger backup --wait");

    refused(cluster, "volume move wiki n0", "old copy");
    ok(cluster, "node drain n1 --move-volumes --yes");
    assert_eq!(cluster.on_disk(0, "grep -c start wiki/log"), "3\n");
    ok(cluster, "volume rm /srv/wiki");
    assert_eq!(cluster.on_disk(1, "ls wiki"), "");
    refused(cluster, "volume rm /srv/wiki", "in use");
    ok(cluster, "stop --purge --wait wiki");
    cluster.wait_output(&["volume", "list"], &["purged"]);
}

/// Runs a command with a file as its input or output, and returns its success and its standard error.
fn piped(cluster: &Cluster, line: &str, file: &str) -> (bool, String) {
    let (mut command, path) =
        (cluster.user().command(&Vec::from_iter(line.split(' '))), cluster.disk(0).join(file));
    match line.contains("import") {
        true => command.stdin(File::open(path).expect("the archive")),
        false => command.stdout(File::create(path).expect("writable")),
    };
    let output = command.stderr(Stdio::piped()).output().expect("it runs");
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn archive_restores_a_volume_and_a_bad_one_changes_nothing() {
    // Without the network process, the receiver of a move listens itself.
    let cluster =
        &start(2, |cluster| cluster.hosts[0].environment.push(("MINIJOB_NAMES".into(), "off".into())));
    let check = |line, file, succeeds, text: &str| {
        let (has_succeeded, stderr) = piped(cluster, line, file);
        assert!(has_succeeded == succeeds && stderr.contains(text), "{line}: {stderr}");
    };
    cluster.deploy(&[wiki()]);
    cluster.on_disk(0, "head -c 3M /dev/urandom >wiki/big");
    check("volume export wiki nothing", "a.tar", false, "only data of wiki.0");
    check("volume export wiki", "a.tar", true, "may be inconsistent");
    check("volume export wiki data --stop", "a.tar", true, "stopping wiki.0");
    assert_eq!(cluster.on_disk(0, "head -c 1M a.tar >cut.tar; tar -xOf a.tar log"), "start\nstop\n");
    cluster.wait_settled_elsewhere("wiki", &[0], 1);
    check("volume import wiki --replace", "a.tar", false, "in use by wiki.0");
    ok(cluster, "stop --wait wiki");
    check("volume import wiki", "a.tar", false, "not empty");
    check("volume import wiki --replace", "cut.tar", false, "truncated");
    assert_eq!(cluster.on_disk(0, "ls -A wiki; grep -c start wiki/log"), "big\nlog\n2\n");
    check("volume import wiki --replace", "a.tar", true, "");
    assert_eq!(cluster.on_disk(0, "grep -c start wiki/log"), "1\n");

    ok(cluster, "volume restore wiki n1");
    ok(cluster, "start wiki --detach");
    cluster.wait_output(&["why", "wiki"], &["being restored"]);
    assert!(cluster.user().submit(&wiki().replace("/srv/wiki", "/srv/new")).stderr.contains("busy"));
    refused(cluster, "volume restore wiki --finish", "still empty");
    check("volume import wiki", "a.tar", true, "--finish");
    ok(cluster, "volume restore wiki --finish");
    assert_eq!(cluster.on_disk(1, "cat wiki/log"), "start\nstop\nstart\n");
    ok(cluster, "volume move wiki n0 --yes");
    assert_eq!(cluster.on_disk(0, "grep -c start wiki/log"), "3\n");

    ok(cluster, "stop --wait wiki");
    cluster.on_disk(0, "rm wiki/*");
    refused(cluster, "volume move wiki n1 --yes", "may be the only data");
    ok(cluster, "volume move wiki n1 --no-copy");
    ok(cluster, "start wiki");

    let token = ok(cluster, "token create ci --role deployer");
    for line in ["volume export wiki", "volume move wiki n1"] {
        refused(cluster, &format!("{line} --token {}", token.trim()), "exec");
    }
    cluster.wait_output(&["audit"], &["volume export", "volume import", "volume restore", "volume move"]);
}
