use support::cluster::Cluster;

/// A job that cannot be placed waits and reports the reason. It is placed once the cause is removed.
#[test]
fn blocked_job_reports_reason_and_is_placed_later() {
    let mut cluster = Cluster::start(1);
    let text = "name: greedy\ncommand: /bin/sleep\nargs: ['1000']\nresources: {memory: 900TiB}\n";
    cluster.submit(text);
    let status = cluster.wait_job("greedy", "the job is waiting", |status| status["health"] == "waiting");
    assert_eq!(
        status["groups"]["greedy"]["waiting"]["message"], "the only node lacks memory (900TiB requested)",
        "{status}"
    );
    let shown = cluster.run(&["status", "greedy"]).stdout;
    assert!(shown.contains("lacks memory"), "{shown}");

    let none = Cluster::start(0);
    none.submit(&support::job::shell("early", 1, "exec sleep 1000"));
    none.wait_job("early", "the job is waiting", |status| status["health"] == "waiting");
    drop(none);

    cluster.submit(&support::job::shell("greedy", 1, "exec sleep 1000"));
    cluster.wait_job("greedy", "the job is running", |status| status["running"] == 1);
    cluster.add_agent();
    cluster.wait_for_nodes(2);
}

#[test]
fn waiting_job_is_placed_when_first_node_registers() {
    let mut cluster = Cluster::start(0);
    cluster.submit(&support::job::shell("early", 1, "exec sleep 1000"));
    cluster.wait_job("early", "the job is waiting", |status| status["health"] == "waiting");
    cluster.add_agent();
    cluster.wait_job("early", "the job is running", |status| status["running"] == 1);
}

/// A job whose static port is in use waits and names the holder. It starts only after the holder has exited.
#[test]
fn job_waits_for_static_port_to_be_released() {
    let cluster = Cluster::start(1);
    let job = |name: &str| {
        support::job::with(
            name,
            "service",
            1,
            "trap 'sleep 0.5; exit 0' TERM; while true; do sleep 0.05; done",
            "ports: {http: {static: 18080}}",
        )
    };
    cluster.submit(&job("first"));
    cluster.wait_job("first", "the job is healthy", |status| status["healthy"] == 1);
    cluster.submit(&job("second"));
    let status = cluster.wait_job("second", "the job is waiting", |status| status["health"] == "waiting");
    let reason = status["groups"]["second"]["waiting"]["message"].as_str().unwrap_or_default();
    assert!(reason.contains("port 18080") && reason.contains("first.0"), "{reason}");
    assert_eq!(cluster.run(&["stop", "first"]).code, 0);
    cluster.wait_job("second", "the job is running", |status| status["running"] == 1);
    let first = cluster.status("first").expect("job status");
    assert_eq!(
        first["allocs"][0]["state"], "stopped",
        "the first job must stop before the second starts: {first}"
    );
}
