//! The move of a Compose project during a drain.

use std::time::Duration;

use serde_json::{Value, json};
use support::cluster::{Cluster, live, pids};
use support::docker::DockerDaemon;
use support::wait::until;

/// Covers the scheduler's delay before it tries a node again.
const TIMEOUT: Duration = Duration::from_secs(90);

const SHOP: &str = "name: shop
x-b: &b {pull_policy: never, stop_grace_period: 100ms, restart: always, command: sleep 1000}
services:
  cache: {<<: *b, image: 'cache:1', container_name: the-cache}
  web: {<<: *b, image: 'web:1', depends_on: [cache], ports: ['18080:80']}
";

#[test]
fn compose_project_keeps_running_until_the_next_node_has_its_images() {
    let nodes = [DockerDaemon::start(&[]), DockerDaemon::start(&[])];
    let mut cluster = Cluster::start_with_long_timeout(0);
    for docker in &nodes {
        docker.image("cache:1", &json!({}));
        cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    }
    cluster.wait_for_nodes(2);
    let run = |args: &[&str]| {
        let output = cluster.run(args);
        assert_eq!(output.code, 0, "{output:?}");
    };
    let runs_on = |status: &Value, node: &str| {
        status["healthy"] == 2 && live(status).all(|alloc| alloc["node_name"] == node)
    };

    nodes[0].image("web:1", &json!({}));
    std::fs::write(cluster.dir().join("compose.yml"), SHOP).expect("writable");
    run(&["node", "cordon", "n1"]);
    run(&["run", "--wait", "compose.yml"]);
    run(&["node", "uncordon", "n1"]);
    let before = cluster.wait_job("shop", "it runs on n0", |status| runs_on(status, "n0"));

    run(&["node", "drain", "--detach", "n0"]);
    until(TIMEOUT, "the drain names the missing image", || {
        let status = cluster.status("shop")?;
        assert_eq!(pids(&status), pids(&before), "the project must keep running: {status}");

        let blockers = cluster.http("/v1/nodes/n0")?["drain_blockers"].to_string();
        let is_named = blockers.contains("would not start on n1") && blockers.contains("web:1");
        if is_named { Ok(()) } else { Err(blockers) }
    });

    nodes[1].image("web:1", &json!({}));
    cluster.wait_job_within(TIMEOUT, "shop", "it runs on n1", |status| runs_on(status, "n1"));
    run(&["node", "drain", "n0"]);
}
