//! What `disconnect` does when a node is lost and comes back.

use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::{Cluster, live, pids};
use support::markers::Markers;
use support::wait::until;
use support::{job, process};

const LONG: Duration = Duration::from_secs(40);

/// Freezes the agent of the job's only allocation until it is lost. Returns the PIDs of the agent and the task.
fn lose_node_of(cluster: &Cluster, name: &str) -> (u32, u32) {
    let status = cluster.wait_job(name, "the job is running", |status| status["running"] == 1);
    let node = status["allocs"][0]["node_name"].as_str().expect("a node name");
    let agent = cluster.agent_pid(node.trim_start_matches('n').parse().expect("a number"));
    process::signal(agent, Signal::SIGSTOP);
    cluster.wait_job_within(LONG, name, "the allocation is lost", |it| live(it).any(|it| it["lost"] == true));
    (agent, pids(&status)[0])
}

#[test]
fn batch_job_without_replacement_runs_once() {
    let cluster = Cluster::start(2);
    let markers = Markers::new(cluster.dir());
    let (runs, go) = (markers.path("runs"), markers.path("go"));
    let script = format!("echo $$ >> {runs}; until [ -e {go} ]; do sleep 0.1; done");
    let file = job::batch("once", &script) + "disconnect: {replace: false}\n";
    cluster.submit(&file);
    let (agent, _) = lose_node_of(&cluster, "once");
    until(LONG, "`why` explains the wait", || {
        let text = cluster.run(&["why", "once"]).stdout;
        if text.contains("`disconnect.replace`") { Ok(()) } else { Err(text) }
    });
    markers.write("go");
    process::signal(agent, Signal::SIGCONT);
    cluster.wait_job_within(LONG, "once", "the job is complete", |status| status["health"] == "complete");
    assert_eq!(markers.numbers("runs").len(), 1);
}

#[test]
fn keep_original_stops_the_replacement() {
    let cluster = Cluster::start(2);
    cluster.submit(&job::with(
        "web",
        "service",
        1,
        "exec sleep 600",
        "disconnect: {on_return: keep_original}",
    ));
    let (agent, original) = lose_node_of(&cluster, "web");
    let is_replaced = |status: &Value| live(status).any(|it| it["lost"] == false && it["state"] == "running");
    cluster.wait_job_within(LONG, "web", "a replacement runs", is_replaced);
    process::signal(agent, Signal::SIGCONT);
    let status = cluster.wait_job_within(LONG, "web", "one healthy copy remains", |status| {
        live(status).count() == 1 && status["health"] == "healthy"
    });
    assert_eq!(pids(&status), [original]);
}
