use nix::sys::signal::Signal;
use support::cluster::{Cluster, pids};
use support::job;

/// An external SIGKILL and a requested stop have different exit reasons. A stop that escalates to SIGKILL
/// still counts as a stop.
#[test]
fn external_kill_and_stop_have_different_exit_reasons() {
    let cluster = Cluster::start(1);
    cluster.submit(&job::with("victim", "service", 1, "exec sleep 1000", "restart: {delay: 30s}"));
    let status = cluster.wait_job("victim", "the job is running", |status| status["running"] == 1);
    support::process::signal(pids(&status)[0], Signal::SIGKILL);
    let status = cluster.wait_job("victim", "the exit is reported", |status| {
        status["allocs"][0]["tasks"][0]["last_exit"].is_object()
    });
    assert_eq!(status["allocs"][0]["tasks"][0]["last_exit"]["reason"]["signal"], 9, "{status}");

    let stubborn = "trap '' TERM; while true; do sleep 0.05; done";
    cluster.submit(&job::with("stubborn", "service", 1, stubborn, "stop_timeout: 500ms"));
    cluster.wait_job("stubborn", "the job is running", |status| status["healthy"] == 1);
    assert_eq!(cluster.run(&["stop", "stubborn"]).code, 0);
    let status = cluster.wait_job("stubborn", "the allocation is terminal", |status| {
        status["allocs"][0]["state"] == "stopped"
    });
    assert_eq!(status["allocs"][0]["tasks"][0]["last_exit"]["reason"], "stopped", "{status}");
}

/// OOM kills and `max_run` timeouts have their own exit reasons, which `status` displays.
#[test]
fn oom_and_timeout_have_distinct_exit_reasons() {
    let cluster = Cluster::start(1);
    let once = "restart: {attempts: 0}\nreschedule: {attempts: 0}";
    let late = cluster.submit_with(
        &job::with(
            "late",
            "batch",
            1,
            "exec sleep 1000",
            &format!("{once}\nmax_run: 1s\nstop_timeout: 200ms"),
        ),
        &["--wait", "--exit-code"],
    );
    assert_eq!(late.code, 124, "{late:?}");
    let status = cluster.status("late").expect("job status");
    assert_eq!(status["allocs"][0]["tasks"][0]["last_exit"]["reason"], "timeout", "{status}");
    assert!(cluster.run(&["status", "late"]).stdout.contains("max_run"), "{status}");

    support::process::require_root();
    let greedy = "text=x; while true; do text=$text$text; done";
    let greedy = format!(
        "name: greedy\ntype: batch\ncommand: /bin/sh\nargs: [-c, '{greedy}']\nresources: {{cpu: 1m, memory: 16MiB}}\n{once}\n"
    );
    let greedy = cluster.submit_with(&greedy, &["--wait", "--exit-code"]);
    assert_eq!(greedy.code, 137, "{greedy:?}");
    let status = cluster.status("greedy").expect("job status");
    assert_eq!(
        status["allocs"][0]["tasks"][0]["last_exit"]["reason"]["oom"]["node_exhausted"], false,
        "{status}"
    );
    let shown = cluster.run(&["status", "greedy"]).stdout;
    assert!(shown.contains("memory"), "{shown}");
}
