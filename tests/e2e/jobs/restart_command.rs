use support::cluster::{Cluster, pids};
use support::job;

/// `restart` replaces a whole job, a single allocation or a failed allocation. For a stopped job, it fails
/// and suggests `minijob start`.
#[test]
fn restart_handles_jobs_allocations_and_failed_allocations() {
    let cluster = Cluster::start(1);
    cluster.submit(&job::quick_updates(&job::shell("app", 2, "exec sleep 1000")));
    let before =
        pids(&cluster.wait_job("app", "both allocations are running", |status| status["running"] == 2));
    assert_eq!(cluster.run(&["restart", "app", "--at-once"]).code, 0);
    let is_new = |status: &serde_json::Value, old: &[u32]| {
        status["healthy"] == 2 && pids(status).len() == 2 && pids(status).iter().all(|pid| !old.contains(pid))
    };
    let status = cluster.wait_job("app", "all allocations are replaced", |status| is_new(status, &before));
    let before = pids(&status);

    let result = cluster.run(&["restart", "app.1", "--json"]);
    assert_eq!((result.code, &result.json()["changed"]), (0, &true.into()), "{result:?}");
    let status = cluster.wait_job("app", "one allocation is replaced", |status| {
        status["healthy"] == 2 && pids(status).iter().filter(|pid| before.contains(pid)).count() == 1
    });
    assert_eq!(status["version"], 2, "restarting an allocation must not create a version");
    let reason = cluster.run(&["why", "app.1"]).stdout;
    assert!(reason.contains("it stays on its previous node"), "{reason}");

    let fail = "restart: {attempts: 0, on_exhausted: fail}";
    cluster.submit(&job::with("bad", "service", 1, "test -e /nonexistent", fail));
    cluster.wait_job("bad", "the job has failed permanently", |status| status["health"] == "failing");
    let output = cluster.run(&["why", "bad.0"]).stdout;
    assert!(output.contains("fix the cause, then run `minijob restart bad.0`"), "{output}");
    assert_eq!(cluster.run(&["restart", "bad.0"]).code, 0);
    cluster.wait_job("bad", "the allocation is replaced", |status| {
        status["allocs"].as_array().is_some_and(|allocs| allocs.len() == 2)
    });

    assert_eq!(cluster.run(&["stop", "app"]).code, 0);
    let refused = cluster.run(&["restart", "app"]);
    assert_eq!(refused.code, 1);
    assert!(refused.stderr.contains("start it with `minijob start app`"), "{refused:?}");
    assert_eq!(cluster.run(&["start", "app"]).code, 0);
    cluster.wait_job("app", "the job is running again", |status| status["healthy"] == 2);
}
