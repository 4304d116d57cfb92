use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::{Cluster, live, pids};
use support::command::CommandOutput;
use support::job;
use support::process::is_alive;
use support::wait::{DEFAULT_TIMEOUT, until};

fn snapshot(cluster: &Cluster, args: &[&str]) -> CommandOutput {
    cluster.run(&[&["operator", "snapshot"], args].concat())
}

fn ids(status: &Value) -> BTreeSet<String> {
    live(status).map(|alloc| alloc["id"].to_string()).collect()
}

/// Replaces the server with an empty one at the same address. The token is preserved, as it would be on
/// servers that share a cluster key.
fn replace_server(cluster: &mut Cluster) {
    let token = cluster.token();
    cluster.kill_server(Signal::SIGKILL);
    let dir = cluster.server_dir();
    let mut suffix = 0;
    let backup_dir = |number| cluster.dir().join(format!("lost{number}"));
    while backup_dir(suffix).exists() {
        suffix += 1;
    }
    std::fs::rename(&dir, backup_dir(suffix)).expect("writable");
    std::fs::create_dir(&dir).expect("writable");
    std::fs::write(dir.join("token"), token).expect("writable");
    cluster.start_server();
}

/// Restoring a snapshot on a new single server brings back the same jobs and allocations, and agents reattach
/// without restarting tasks.
///
/// A corrupt file or an unconfirmed restore changes nothing. Finally, the snapshot is restored again over
/// newer changes: the newer allocation is reported as unknown and keeps running.
#[test]
fn snapshot_restore_on_a_new_server_keeps_tasks_running() {
    let mut cluster = Cluster::start(1);
    let before = cluster.serve("web", 2, "exec sleep 1000");
    let alloc_ids = ids(&cluster.wait_job("web", "the job exists", |_| true));
    let saved = snapshot(&cluster, &["save", "kept.snapshot"]);
    assert_eq!(saved.code, 0, "{saved:?}");
    assert!(saved.stdout.starts_with("kept.snapshot: 1 job, 1 node, 2 allocations"), "{saved:?}");
    let again = snapshot(&cluster, &["save", "kept.snapshot"]);
    assert!(again.code == 1 && again.stderr.contains("already exists"), "{again:?}");
    let inspected = snapshot(&cluster, &["inspect", "--json", "kept.snapshot"]).json();
    assert_eq!((&inspected["jobs"], &inspected["allocations"]), (&1.into(), &2.into()), "{inspected}");

    replace_server(&mut cluster);
    until(DEFAULT_TIMEOUT, "the new server has no jobs", || {
        let jobs = cluster.http("/v1/jobs")?;
        if jobs["items"].as_array().is_some_and(Vec::is_empty) { Ok(()) } else { Err(jobs.to_string()) }
    });
    let unconfirmed = snapshot(&cluster, &["restore", "kept.snapshot"]);
    assert!(unconfirmed.code == 1 && unconfirmed.stderr.contains("--yes"), "{unconfirmed:?}");
    assert_invalid_snapshots_are_rejected(&cluster, &cluster.dir().join("kept.snapshot"));
    assert_eq!(cluster.run(&["status", "web"]).code, 3, "nothing has changed");

    let restored = snapshot(&cluster, &["restore", "--yes", "kept.snapshot"]);
    assert_eq!(restored.code, 0, "{restored:?}");
    cluster.wait_for_nodes(1);
    let status = cluster.wait_job("web", "the agent reports the tasks", |status| {
        status["running"] == 2 && pids(status) == before
    });
    assert_eq!(ids(&status), alloc_ids, "the allocation IDs are unchanged");
    assert!(before.iter().all(|pid| is_alive(*pid)));

    // The restored cluster accepts changes.
    assert_eq!(cluster.run(&["scale", "web", "3"]).code, 0);
    let status = cluster.wait_job("web", "a third allocation is running", |status| status["running"] == 3);
    let more: Vec<u32> = pids(&status).into_iter().filter(|pid| !before.contains(pid)).collect();
    assert_eq!(more.len(), 1, "the other tasks were not restarted: {status}");

    // Restore again. The agent now comes from a cluster epoch that the snapshot does not know.
    let restored = snapshot(&cluster, &["restore", "--yes", "kept.snapshot"]);
    assert_eq!(restored.code, 0, "{restored:?}");
    until(DEFAULT_TIMEOUT, "the unknown allocation is reported", || {
        let events = cluster.run(&["events", "--json"]).stdout;
        if events.contains("alloc_unknown") { Ok(()) } else { Err(events) }
    });
    cluster.wait_job("web", "the job matches the snapshot", |status| {
        status["running"] == 2 && pids(status) == before
    });
    assert!(more.iter().chain(&before).all(|pid| is_alive(*pid)), "nothing was stopped");
}

/// A restore never starts the old version of a database beside the running one. The user keeps the newer version of
/// one job, and goes back to the restored version of the other.
#[test]
fn restore_starts_no_second_writer() {
    let mut cluster = Cluster::start(0);
    let data = cluster.dir().join("data");
    std::fs::create_dir(&data).expect("writable");
    std::fs::set_permissions(&data, std::os::unix::fs::PermissionsExt::from_mode(0o777)).expect("permitted");
    cluster.add_agent_with(&["--volume", &format!("pg={}", data.display())]);
    cluster.wait_for_nodes(1);
    let file = |name: &str, version: u32| {
        let volume = "volumes: {data: {host: pg}}\nmounts: [{volume: data, to: /tmp/data}]";
        let keys = if name == "db" { volume } else { "singleton: true" };
        let keys = format!("{keys}\nupdate: {{min_healthy_time: 1s}}");
        job::with(name, "service", 1, &format!("echo version {version}; exec sleep 1000"), &keys)
    };
    let wait_for = |name: &str, version: u32| {
        let status = cluster.wait_job(name, "it is healthy", |status| {
            status["health"] == "healthy" && live(status).all(|alloc| alloc["version"] == version)
        });
        pids(&status)[0]
    };
    let deploy = |version| {
        for name in ["db", "cron"] {
            cluster.submit(&file(name, version));
        }
        ["db", "cron"].map(|name| wait_for(name, version))
    };
    deploy(1);
    assert_eq!(snapshot(&cluster, &["save", "kept"]).code, 0);
    let [db, cron] = deploy(2);

    let restored = snapshot(&cluster, &["restore", "--yes", "kept"]);
    assert!(restored.code == 0 && restored.stderr.contains("db.0 (version 2)"), "{restored:?}");
    for name in ["db", "cron"] {
        let remedy = format!("minijob node stop-unknown n0 --job {name}");
        let status =
            cluster.wait_job(name, "it waits", |status| status["message"].to_string().contains(&remedy));
        assert!(status["health"] == "waiting" && live(&status).count() == 0, "{status}");
        let shown = cluster.run(&["status", name]).stdout;
        assert!(shown.contains(&remedy) && !shown.contains("volume release"), "{shown}");
    }
    assert_eq!(cluster.run(&["node", "stop-unknown", "n0", "--job", "typo"]).code, 3);

    cluster.submit(&file("db", 2));
    assert_eq!(cluster.run(&["node", "stop-unknown", "n0", "--job", "db"]).code, 0);
    wait_for("db", 2);
    assert!(!is_alive(db) && is_alive(cron));
    assert!(!cluster.run(&["logs", "db"]).stdout.ends_with("version 1\n"));

    assert_eq!(cluster.run(&["stop", "cron", "--wait"]).code, 0);
    assert!(!is_alive(cron), "`stop` includes the unknown allocation");
    assert_eq!(cluster.run(&["start", "cron"]).code, 0);
    wait_for("cron", 1);
}

fn assert_invalid_snapshots_are_rejected(cluster: &Cluster, file: &Path) {
    let mut bytes = std::fs::read(file).expect("the snapshot exists");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(cluster.dir().join("bad.snapshot"), &bytes).expect("writable");
    for args in [&["restore", "--yes", "bad.snapshot"][..], &["inspect", "bad.snapshot"]] {
        let refused = snapshot(cluster, args);
        assert_eq!(refused.code, 2, "{refused:?}");
        assert!(refused.stderr.contains("bad.snapshot cannot be used: the file is corrupt"), "{refused:?}");
    }
    let foreign = cluster.dir().join("web.yml");
    std::fs::write(&foreign, job::shell("web", 1, "true")).expect("writable");
    let refused = snapshot(cluster, &["restore", "--yes", "web.yml"]);
    assert!(
        refused.code == 2 && refused.stderr.contains("the file is not a minijob snapshot"),
        "{refused:?}"
    );
}

/// The leader writes snapshots periodically, keeps the configured number, and does not delete other files.
#[test]
fn scheduled_snapshots_are_written_and_pruned() {
    let mut cluster = Cluster::start(0);
    let to = cluster.dir().join("backups");
    std::fs::create_dir(&to).expect("writable");
    std::fs::write(to.join("mine.snapshot"), "mine").expect("writable");
    cluster.kill_server(Signal::SIGTERM);
    let dir = to.display().to_string();
    cluster.start_server_with(&[
        ("MINIJOB_SNAPSHOTS_TO", &dir),
        ("MINIJOB_SNAPSHOTS_EVERY", "1s"),
        ("MINIJOB_SNAPSHOTS_KEEP", "2"),
    ]);
    let mut inspected = BTreeSet::new();
    until(DEFAULT_TIMEOUT, "four snapshots were written and two remain", || {
        let own = scheduled_snapshots(&to);
        inspected.extend(own.iter().cloned());
        if inspected.len() >= 4 && own.len() == 2 { Ok(()) } else { Err(format!("{own:?} of {inspected:?}")) }
    });
    assert!(to.join("mine.snapshot").exists());
    cluster.kill_server(Signal::SIGTERM);
    let newest = scheduled_snapshots(&to).pop().expect("two snapshots remain");
    cluster.start_server();
    let inspected = snapshot(&cluster, &["inspect", &newest.to_string_lossy()]);
    assert!(
        inspected.code == 0 && inspected.stdout.contains("0 jobs, 0 nodes, 0 allocations"),
        "{inspected:?}"
    );
}

fn scheduled_snapshots(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).expect("exists").map(|entry| entry.expect("readable").path());
    let is_own =
        |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("minijob-"));
    let mut own: Vec<PathBuf> = paths.filter(is_own).collect();
    own.sort();
    own
}
