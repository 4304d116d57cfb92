use support::cluster::Cluster;

/// A missing program or an unknown user fails without retries, and the error names the cause. `run`, `status`
/// and `why` give the same next step, even after the scheduler re-evaluates the job, and the suggested
/// command works.
#[test]
fn permanent_start_failure_is_reported_without_retries() {
    let cluster = Cluster::start(1);
    for (name, text, named) in [
        ("missing", "name: missing\ncommand: /no/such/program\n", "/no/such/program"),
        ("bad-user", "name: bad-user\ncommand: /bin/true\nuser: no-such-user\n", "no-such-user"),
    ] {
        let result = cluster.submit_with(text, &["--timeout", "20s"]);
        assert_eq!(result.code, 1, "{name}: {result:?}");
        assert_no_retry_announced(name, "run", &result.stderr);
        let status = cluster.status(name).expect("job status");
        let shown = cluster.run(&["status", name]).stdout;
        assert!(shown.contains(named), "{name} is not named: {shown}");
        let allocs = status["allocs"].as_array().expect("allocations");
        assert!(
            allocs.iter().all(|alloc| alloc["tasks"][0]["attempt"].as_u64() <= Some(1)),
            "the start must not be retried: {status}"
        );
        for command in ["status", "why"] {
            assert_no_retry_announced(name, command, &cluster.run(&[command, name]).stdout);
        }
    }
    // The scheduler re-evaluates the job when a replacement is due, and then reports that it cannot be
    // placed.
    cluster.wait_job("missing", "the scheduler has re-evaluated the job", |_| {
        cluster.run(&["events", "missing"]).stdout.contains("cannot be placed")
    });
    for command in ["status", "why"] {
        assert_no_retry_announced("missing", command, &cluster.run(&[command, "missing"]).stdout);
    }
    let restarted = cluster.run(&["restart", "missing"]);
    assert_eq!(restarted.code, 1, "the program is still missing: {restarted:?}");
    cluster.wait_job("missing", "a second allocation has failed", |status| {
        let allocs = status["allocs"].as_array().into_iter().flatten();
        allocs.filter(|alloc| alloc["state"] == "failed").count() == 2
    });
}

#[track_caller]
fn assert_no_retry_announced(job: &str, command: &str, output: &str) {
    let next = format!(
        "will not be retried: n0 is excluded for this version, and there is no other node; fix the cause, then run `minijob restart {job}`"
    );
    assert!(output.contains(&next), "{command} {job}: {output}");
    for phrase in ["restarting in", "rescheduling", "rescheduled", "as soon as", "ago  missing.0: will"] {
        assert!(!output.contains(phrase), "{command} {job} must not print `{phrase}`: {output}");
    }
}
