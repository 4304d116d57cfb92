use std::time::Duration;

use support::cluster::{Cluster, pids};
use support::job;
use support::wait::{DEFAULT_TIMEOUT, until};

/// A task that ignores SIGTERM is killed at its stop timeout, along with its children, including those in
/// their own session. The allocation is terminal only once all of them have exited.
#[test]
fn stop_kills_whole_process_tree() {
    let cluster = Cluster::start(1);
    let script = "trap '' TERM; (setsid sh -c 'trap \"\" TERM; while true; do sleep 0.05; done' &) ; sh -c 'while true; do sleep 0.05; done' & while true; do sleep 0.05; done";
    cluster.submit(&job::with("tree", "service", 1, script, "stop_timeout: 300ms"));
    let status = cluster.wait_job("tree", "the job is healthy", |status| status["healthy"] == 1);
    let main = pids(&status)[0];
    let marker = cluster.agent_dir(0).join("allocs");
    let task_pids = || support::process::mentioning(&marker);
    until(DEFAULT_TIMEOUT, "the main process and both children are running", || {
        let found = task_pids();
        if found.len() >= 3 { Ok(()) } else { Err(format!("{found:?}")) }
    });
    assert_eq!(cluster.run(&["stop", "tree"]).code, 0);
    cluster.wait_job_within(Duration::from_secs(15), "tree", "the allocation is terminal", |status| {
        status["allocs"][0]["state"] == "stopped"
    });
    assert!(!support::process::is_alive(main));
    assert_eq!(task_pids(), Vec::<u32>::new(), "all processes must be gone when the stop is reported");
}
