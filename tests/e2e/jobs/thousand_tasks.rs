use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use support::cluster::{Cluster, pids};
use support::markers::Markers;
use support::wait::until;
use support::{job, process};

/// Maximum number of allocations on a node.
const TASKS: u32 = 1000;

/// Timeout for operations on all tasks, generous enough for a small shared host.
const TIMEOUT: Duration = Duration::from_secs(180);

/// The agent is killed once while the tasks start and once while all are running. No task may be lost or
/// started twice, and the stop must leave no processes or cgroups.
#[test]
fn agent_crash_with_thousand_tasks_starts_none_twice() {
    let mut cluster = Cluster::start_with_long_timeout(1);
    let notes = Markers::new(cluster.dir());
    let script = format!("echo $$ >> {}; exec sleep 100000", notes.path("starts"));
    cluster.submit(&job::shell("many", TASKS, &script));
    until(TIMEOUT, "at least 200 tasks have started", || match started_pids(&notes).len() {
        found if found >= 200 => Ok(()),
        found => Err(found.to_string()),
    });
    cluster.kill_agent(0);
    cluster.start_agent(0);
    let status = wait_all_running(&cluster);
    let before = pids(&status);
    assert_eq!(
        before.iter().collect::<BTreeSet<_>>().len(),
        TASKS as usize,
        "every task must have a distinct PID"
    );
    until(TIMEOUT, "every task has recorded its start", || match started_pids(&notes) {
        all if all.len() >= before.len() => Ok(()),
        some => Err(some.len().to_string()),
    });

    cluster.kill_agent(0);
    assert!(before.iter().all(|pid| process::is_alive(*pid)), "tasks must outlive the agent");
    cluster.start_agent(0);
    for last in ["many.0", "many.999"] {
        until(TIMEOUT, "the new agent can signal recovered tasks", || {
            let result = cluster.run(&["signal", last, "-s", "CONT"]);
            if result.code == 0 { Ok(()) } else { Err(format!("{result:?}")) }
        });
    }
    let status = wait_all_running(&cluster);
    assert_eq!(pids(&status), before, "the same processes");
    for alloc in status["allocs"].as_array().expect("allocations") {
        assert_eq!(alloc["tasks"][0]["attempt"], 1, "{alloc}");
    }
    assert_eq!(started_pids(&notes), before, "every task must start exactly once");

    let groups: Vec<PathBuf> = before.iter().flat_map(|pid| cgroup_dirs(*pid)).collect();
    assert_eq!(cluster.run(&["stop", "many"]).code, 0);
    until(TIMEOUT, "all tasks have exited", || {
        let left = before.iter().filter(|pid| process::is_alive(**pid)).count();
        let job = summary(&cluster)?;
        if left == 0 && job["health"] == "stopped" { Ok(()) } else { Err(format!("{left} live; {job}")) }
    });
    until(TIMEOUT, "the tasks' cgroups are removed", || match groups.iter().find(|group| group.is_dir()) {
        None => Ok(()),
        Some(group) => Err(group.display().to_string()),
    });
    assert_eq!(process::mentioning(&cluster.agent_dir(0).join("allocs")), [0u32; 0]);
    assert_eq!(started_pids(&notes), before, "no task may start during the stop");
}

/// Returns the sorted PIDs that the tasks recorded at startup.
fn started_pids(notes: &Markers) -> Vec<u32> {
    let mut pids: Vec<u32> =
        notes.numbers("starts").into_iter().filter_map(|pid| pid.try_into().ok()).collect();
    pids.sort_unstable();
    pids
}

fn wait_all_running(cluster: &Cluster) -> Value {
    until(TIMEOUT, "all allocations are running", || {
        let job = summary(cluster)?;
        if job["running"] == TASKS { Ok(()) } else { Err(job.to_string()) }
    });
    cluster.status("many").expect("job status")
}

/// Returns the job's entry in the job list. The full status lists every allocation, which is too expensive to
/// poll.
fn summary(cluster: &Cluster) -> Result<Value, String> {
    let jobs = cluster.http("/v1/jobs")?;
    jobs["items"].get(0).cloned().ok_or_else(|| jobs.to_string())
}

/// Returns the cgroup directories of a process, except those that it shares with the agent.
fn cgroup_dirs(pid: u32) -> Vec<PathBuf> {
    let read_cgroups = |pid: &str| std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    let (theirs, ours) = (read_cgroups(&pid.to_string()), read_cgroups("self"));
    let own = theirs.lines().filter(|line| !ours.lines().any(|other| other == *line));
    let paths = own.filter_map(|line| line.rsplit(':').next()?.strip_prefix('/'));
    let roots =
        || std::fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten().map(|entry| entry.path());
    let found =
        paths.flat_map(|path| roots().chain(["/sys/fs/cgroup".into()]).map(move |root| root.join(path)));
    found.filter(|path| path.is_dir()).collect()
}
