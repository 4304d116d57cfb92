use std::path::PathBuf;
use std::time::Duration;

use support::cluster::Cluster;
use support::command::CommandOutput;
use support::disk::with_own_mounts;
use support::job;
use support::wait::until;

/// The agent checks terminal allocations for cleanup every ten seconds.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The logs of a terminal allocation are removed after `logs.retain`, and `logs` then reports the removal.
#[test]
fn logs_of_terminal_allocation_expire_after_retention() {
    let cluster = Cluster::start(1);
    let brief = "restart: {attempts: 0}\nreschedule: {attempts: 0}\nlogs: {retain: 1s}";
    for (name, extra) in [("brief", brief), ("usual", "restart: {attempts: 0}\nreschedule: {attempts: 0}")] {
        let done =
            cluster.submit_with(&job::with(name, "batch", 1, "echo the last words", extra), &["--wait"]);
        assert_eq!(done.code, 0, "{done:?}");
        let result = cluster.run(&["logs", name]);
        assert_eq!((result.code, result.stdout.as_str()), (0, "the last words\n"), "{result:?}");
    }
    cluster.submit(&job::with("report", "batch", 1, "echo done", "parameters: {}\nlogs: {retain: 1s}"));
    assert_eq!(cluster.run(&["trigger", "report", "--wait"]).code, 0);
    until(CLEANUP_TIMEOUT, "the expired logs are removed", || {
        if log_dirs(&cluster, 0).len() == 1 { Ok(()) } else { Err(format!("{:?}", log_dirs(&cluster, 0))) }
    });
    assert_eq!(cluster.run(&["logs", "usual"]).stdout, "the last words\n");
    let gone = cluster.run(&["logs", "brief"]);
    let notices = gone.stderr.matches("not found on its node: logs are deleted").count();
    assert_eq!((gone.code, gone.stdout.as_str(), notices), (0, "", 1), "{gone:?}");
    let run = cluster.run(&["logs", "report", "--run", "1"]);
    assert!(run.code == 1 && run.stderr.contains("the logs of run 1 have expired"), "{run:?}");
    let status = cluster.status("brief").expect("job status");
    assert_eq!(status["allocs"][0]["state"], "complete", "{status}");
}

/// When the disk is nearly full, the logs of terminal allocations are removed so that running tasks keep
/// theirs.
#[test]
fn low_disk_removes_only_logs_of_terminal_allocations() {
    with_own_mounts(|| {
        let mut cluster = Cluster::start_with_long_timeout(0);
        let disk = cluster.add_agent_on_disk(16 << 20);
        cluster.wait_for_nodes(1);
        cluster.serve("runs", 1, "echo it runs; exec sleep 100000");
        for name in ["first", "second"] {
            let done =
                cluster.submit_with(&job::batch(name, "head -c 100000 /dev/zero | tr '\\0' x"), &["--wait"]);
            assert_eq!(done.code, 0, "{done:?}");
        }
        assert_eq!(log_dirs(&cluster, 0).len(), 3, "all logs must be kept while there is free space");
        disk.fill();
        until(CLEANUP_TIMEOUT, "the logs of terminal allocations are removed", || {
            let left = log_dirs(&cluster, 0);
            if left.len() == 1 { Ok(()) } else { Err(format!("{left:?}")) }
        });
        let result: CommandOutput = cluster.run(&["logs", "runs"]);
        assert_eq!((result.code, result.stdout.as_str()), (0, "it runs\n"), "{result:?}");
        until(CLEANUP_TIMEOUT, "the agent logs the removal", || {
            let output = cluster.logs();
            let notices =
                output.matches("low disk space; removing the logs of a terminal allocation").count();
            if notices >= 2 { Ok(()) } else { Err(output) }
        });
        disk.empty();
    });
}

/// Each run needs more than half of the disk, and one fills it completely.
#[test]
fn ended_runs_leave_room_for_the_next_and_keep_their_logs() {
    with_own_mounts(|| {
        let mut cluster = Cluster::start_with_long_timeout(0);
        let _disk = cluster.add_agent_on_disk(32 << 20);
        cluster.wait_for_nodes(1);
        let script = "echo started; head -c $MINIJOB_PARAM_SIZE /dev/zero > big";
        cluster.submit(&job::with("report", "batch", 1, script, "parameters: {size: {}}"));
        for (size, code) in [("20M", 0), ("20M", 0), ("40M", 1), ("20M", 0)] {
            let run = cluster.run(&["dispatch", "report", "--wait", &format!("size={size}")]);
            assert_eq!(run.code, code, "{run:?}");
            until(Duration::from_secs(5), "the working directory is removed", || {
                let left = log_dirs(&cluster, 0).iter().any(|logs| logs.with_file_name("tasks").exists());
                if left { Err("it exists".to_owned()) } else { Ok(()) }
            });
        }
        assert_eq!(cluster.run(&["logs", "report", "--run", "2"]).stdout, "started\n");
    });
}

/// Returns the log directories on a node.
fn log_dirs(cluster: &Cluster, agent: usize) -> Vec<PathBuf> {
    let allocs = std::fs::read_dir(cluster.agent_dir(agent).join("allocs")).into_iter().flatten().flatten();
    allocs.map(|alloc| alloc.path().join("logs")).filter(|logs| logs.is_dir()).collect()
}
