use support::cluster::{Cluster, pids};
use support::job;

/// Resubmitting the same file is a no-op. A new count keeps running allocations, and a new command replaces
/// them.
#[test]
fn resubmit_replaces_only_changed_allocations() {
    let cluster = Cluster::start(1);
    let before = cluster.serve("app", 2, "exec sleep 1000");
    let again = cluster.submit_with(&job::shell("app", 2, "exec sleep 1000"), &["--detach", "--json"]);
    assert_eq!(again.json()["changed"], false, "{again:?}");

    let after = cluster.serve("app", 3, "exec sleep 1000");
    assert!(before.iter().all(|pid| after.contains(pid)), "{before:?} must still be among {after:?}");

    cluster.submit(&job::quick_updates(&job::shell("app", 3, "exec sleep 2000")));
    let status = cluster.wait_job_within(
        std::time::Duration::from_secs(60),
        "app",
        "all allocations run the new version",
        |status| {
            let is_new = |pid: &u32| !after.contains(pid);
            status["healthy"] == 3 && pids(status).len() == 3 && pids(status).iter().all(is_new)
        },
    );
    assert_eq!(status["version"], 3);
}
