use support::cluster::Cluster;

/// When a service exits with code 0, `run` and `why` suggest making it a batch job.
#[test]
fn clean_service_exit_suggests_batch_job() {
    let cluster = Cluster::start(1);
    let result = cluster.run(&["run", "--restart-delay", "100ms", "--", "echo", "hi"]);
    assert_eq!(result.code, 1, "{result:?}");
    let reason = ": exit code 0, but a service is expected to keep running";
    assert!(result.stderr.contains("echo.0 ") && result.stderr.contains(reason), "{result:?}");
    let advice = "`type: batch` or `minijob run --batch -- CMD`";
    assert!(result.stderr.contains(advice), "{result:?}");
    let explanation = cluster.run(&["why", "echo"]).stdout;
    assert!(
        explanation.contains("`type: batch` in the job file or use `minijob run --batch -- CMD`"),
        "{explanation}"
    );
}
