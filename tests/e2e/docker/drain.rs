//! The move of a colocated job with containers during a drain.

use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::{Cluster, live, pids};
use support::docker::DockerDaemon;
use support::markers::Markers;
use support::process::signal;
use support::wait::until;

/// Covers the scheduler's delay before it tries a node again.
const TIMEOUT: Duration = Duration::from_secs(90);

const SHOP: &str = "name: shop
x-b: &b {pull_policy: never, stop_grace_period: 100ms, restart: always, command: sleep 1000}
services:
  cache: {<<: *b, image: 'cache:1', container_name: the-cache}
  web: {<<: *b, image: 'web:1', depends_on: [cache], ports: ['18080:80']}
";

/// Two nodes with a Docker daemon each. Both have the image `cache:1`, and only `n0` has `web:1`.
struct World {
    cluster: Cluster,
    nodes: [DockerDaemon; 2],
}

impl World {
    fn start(agent_flags: &[&str]) -> Self {
        let nodes = [DockerDaemon::start(&[]), DockerDaemon::start(&[])];
        let mut cluster = Cluster::start_with_long_timeout(0);
        for docker in &nodes {
            docker.image("cache:1", &json!({}));
            cluster.add_agent_with(&[&["--docker-socket", socket(docker)], agent_flags].concat());
        }
        cluster.wait_for_nodes(2);

        nodes[0].image("web:1", &json!({}));
        Self { cluster, nodes }
    }

    #[track_caller]
    fn run(&self, args: &[&str]) {
        let output = self.cluster.run(args);
        assert_eq!(output.code, 0, "{output:?}");
    }

    /// Starts the job `shop` on `n0`, and returns its status.
    fn deploy(&self, file: &str, text: &str) -> Value {
        std::fs::write(self.cluster.dir().join(file), text).expect("writable");
        self.run(&["node", "cordon", "n1"]);
        self.run(&["run", "--docker-socket", socket(&self.nodes[0]), file]);
        self.run(&["node", "uncordon", "n1"]);
        self.wait_until_healthy_on("n0")
    }

    fn wait_until_healthy_on(&self, node: &str) -> Value {
        self.cluster.wait_job_within(TIMEOUT, "shop", &format!("it runs on {node}"), |status| {
            status["healthy"] == status["desired"] && live(status).all(|alloc| alloc["node_name"] == node)
        })
    }

    /// Waits until the drain of `n0` reports all `phrases`, while the tasks of `before` keep running.
    fn wait_for_blocker(&self, before: &Value, phrases: &[&str]) {
        until(TIMEOUT, "the drain names its blocker", || {
            let status = self.cluster.status("shop")?;
            assert_eq!(pids(&status), pids(before), "the job must keep running: {status}");

            let blockers = self.cluster.http("/v1/nodes/n0")?["drain_blockers"].to_string();
            if phrases.iter().all(|phrase| blockers.contains(phrase)) { Ok(()) } else { Err(blockers) }
        });
    }
}

fn socket(docker: &DockerDaemon) -> &str {
    docker.socket().to_str().expect("valid UTF-8")
}

#[test]
fn compose_project_keeps_running_until_the_next_node_has_its_images() {
    let world = World::start(&[]);
    let before = world.deploy("compose.yml", SHOP);

    world.run(&["node", "drain", "--detach", "n0"]);
    world.wait_for_blocker(&before, &["would not start on n1", "web:1"]);

    world.nodes[1].image("web:1", &json!({}));
    world.wait_until_healthy_on("n1");
    world.run(&["node", "drain", "n0"]);
}

#[test]
fn compose_project_keeps_running_while_docker_hangs_on_the_next_node() {
    let world = World::start(&[]);
    world.nodes[1].image("web:1", &json!({}));
    let before = world.deploy("compose.yml", SHOP);

    world.nodes[1].freeze();
    world.run(&["node", "drain", "--detach", "n0"]);
    world.wait_for_blocker(&before, &["waiting for node n1"]);

    world.nodes[1].kill();
    world.nodes[1].ensure_running();
    world.wait_until_healthy_on("n1");
}

#[test]
fn built_compose_project_moves_when_its_agent_shuts_down() {
    let world = World::start(&["--drain-on-shutdown", "10m"]);
    std::fs::create_dir(world.cluster.dir().join("app")).expect("writable");
    std::fs::write(world.cluster.dir().join("app/Dockerfile"), "FROM web:1\nRUN echo built > /page\n")
        .expect("writable");
    let project =
        "name: shop\nservices:\n  web: {build: app, command: sleep 1000, stop_grace_period: 100ms}\n";
    world.deploy("compose.yml", project);

    signal(world.cluster.agent_pid(0), Signal::SIGTERM);
    world.wait_until_healthy_on("n1");
}

#[test]
fn image_is_checked_although_a_hook_must_still_write_an_environment_file() {
    let world = World::start(&[]);
    let file = Markers::new(world.cluster.dir()).path("web.env");
    let job = format!(
        "name: shop\ncolocate: true\nupdate: {{min_healthy_time: 100ms}}\ngroups:\n  web:\n    tasks:
      configure: {{command: /bin/touch, args: ['{file}'], lifecycle: {{hook: prestart}}}}
      server: {{image: 'web:1', docker: {{pull: never}}, args: [sleep, '1000'], env_files: [{{path: '{file}', on_node: true}}]}}\n"
    );
    let before = world.deploy("shop.yml", &job);

    std::fs::remove_file(&file).expect("the hook has written the file");
    world.run(&["node", "drain", "--detach", "n0"]);
    world.wait_for_blocker(&before, &["would not start on n1", "web:1"]);
}
