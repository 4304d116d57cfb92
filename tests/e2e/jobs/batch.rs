use support::cluster::Cluster;
use support::job;

/// Exit code 0 completes the job. Any other code fails it, and `status` shows the code and the last output.
#[test]
fn batch_job_reports_success_or_failure() {
    let cluster = Cluster::start(1);
    let good = cluster.submit_with(&job::batch("good", "echo done"), &["--wait"]);
    assert_eq!(good.code, 0, "{good:?}");
    cluster.wait_job("good", "complete", |status| status["health"] == "complete");

    let bad = cluster.submit_with(&job::batch("bad", "echo it broke >&2; exit 7"), &["--wait"]);
    assert_eq!(bad.code, 1, "{bad:?}");
    let status = cluster.wait_job("bad", "failing", |status| status["health"] == "failing");
    let task = &status["allocs"][0]["tasks"][0];
    assert_eq!(task["last_exit"]["reason"]["exit"], 7, "{status}");
    assert!(task["last_exit"]["tail"].as_str().is_some_and(|tail| tail.contains("it broke")), "{status}");
    let shown = cluster.run(&["status", "bad"]);
    assert!(shown.stdout.contains("exit code 7") && shown.stdout.contains("it broke"), "{}", shown.stdout);

    let code = cluster.submit_with(&job::batch("code", "exit 9"), &["--wait", "--exit-code"]);
    assert_eq!(code.code, 9, "`--exit-code` must return the task's exit code: {code:?}");
}
