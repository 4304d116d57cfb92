//! Named networks in native job files.

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::{Cluster, pids};
use support::docker::DockerDaemon;
use support::wait::{DEFAULT_TIMEOUT, until};

const IMAGE: &str = "e2e/box:1";

fn cluster(docker: &DockerDaemon) -> Cluster {
    docker.image(IMAGE, &json!({}));
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    cluster
}

/// Returns a job whose container serves its name on port 80.
fn server(name: &str, networks: Value, docker: Value) -> Value {
    let script = format!("echo {name} > /tmp/index.html; exec httpd -f -h /tmp -p 80");
    json!({
        "name": name, "image": IMAGE, "args": ["sh", "-c", script], "resources": {"cpu": "1m"},
        "restart": {"delay": "100ms"}, "update": {"min_healthy_time": "100ms"},
        "networks": networks, "docker": docker,
    })
}

fn run(cluster: &Cluster, job: &Value) {
    let run = cluster.submit_with(&job.to_string(), &[]);
    assert_eq!(run.code, 0, "{run:?}");
}

fn fetch(cluster: &Cluster, from: &str, host: &str) -> String {
    cluster.run(&["exec", from, "--", "wget", "-qO-", &format!("http://{host}/")]).stdout
}

fn run_fails(cluster: &Cluster, job: &Value, text: &str) {
    let run = cluster.submit_with(&job.to_string(), &[]);
    assert!(run.code == 1 && run.stderr.contains(text), "{run:?}");
}

#[test]
fn jobs_share_networks_and_a_failed_change_keeps_the_old_container() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let cluster = cluster(docker);
    let back = json!({"internal": true, "subnets": [{"subnet": "172.29.81.0/24"}]});
    let endpoint = json!({"ipv4_address": "172.29.81.10", "aliases": ["store"]});
    let db = |back| {
        let mut db = server("db", json!({"net-back": back}), json!({"networks": {"net-back": endpoint}}));
        db["ports"] = json!({"http": {"to": 80}});
        db["services"] = json!([{"name": "db", "port": "http", "checks": [{"http": "/"}]}]);
        db
    };
    run(&cluster, &db(&back));
    let networks = json!({"net-a": {}, "net-back": back});
    let app = server("app", networks, json!({"networks": ["net-a", "net-back"]}));
    run(&cluster, &app);
    for host in ["db", "store", "172.29.81.10"] {
        assert_eq!(fetch(&cluster, "app", host), "db\n", "{host}");
    }
    let before = ["db", "app"].map(|job| pids(&cluster.status(job).expect("job status")));

    run_fails(&cluster, &db(&json!({"subnets": back["subnets"]})), "of another job uses it");
    let edge = json!({"net-edge": {"external": true}});
    let app = server("app", edge, json!({"networks": ["net-edge"], "network": "shared"}));
    run_fails(&cluster, &app, "docker network create net-edge");
    assert!(before.concat().into_iter().all(support::process::is_alive));

    docker.call("POST /networks/create", &json!({"Name": "net-edge"})).expect("a network");
    run(&cluster, &app);
    until(DEFAULT_TIMEOUT, "the new version has joined the external network", || {
        let network = docker.call("GET /networks/net-edge", &Value::Null)?;
        let page = fetch(&cluster, "app", "app");
        (network["Containers"] != json!({}) && page == "app\n").then_some(()).ok_or(network.to_string())
    });
}

#[test]
fn changed_network_is_recreated_and_a_restart_finds_it() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let mut cluster = cluster(docker);
    let job = |subnet: &str| {
        let networks = json!({"net-own": {"subnets": [{"subnet": subnet}]}, "net-other": {}});
        let mut job = server("web", networks, json!({"networks": ["net-other", "net-own"]}));
        job["count"] = json!(2);
        job["update"]["canary"] = json!(1);
        job.to_string()
    };
    let wait_for_members = |count: usize, prefix: &str| {
        until(DEFAULT_TIMEOUT, "the containers are connected", || {
            let network = docker.call("GET /networks/net-own", &Value::Null)?;
            let is_complete = network["Containers"].to_string().matches(prefix).count() == count;
            is_complete.then_some(()).ok_or(network.to_string())
        });
    };
    assert_eq!(cluster.submit_with(&job("172.29.82.0/24"), &[]).code, 0);
    let old = pids(&cluster.status("web").expect("job status"));

    // An agent that dies while it recreates a network leaves the containers disconnected.
    cluster.kill_agent(0);
    let network = docker.call("GET /networks/net-own", &Value::Null).expect("the network exists");
    for id in network["Containers"].as_object().expect("a map").keys() {
        docker.call("POST /networks/net-own/disconnect", &json!({"Container": id})).expect("it is connected");
    }
    docker.call("DELETE /networks/net-own", &Value::Null).expect("the network is unused");
    cluster.start_agent_with(0, &["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    wait_for_members(2, "172.29.82.");

    // Docker's default bridge has this subnet.
    let bridge = docker.call("GET /networks/bridge", &Value::Null).expect("the network exists");
    let failed =
        cluster.submit_with(&job(bridge["IPAM"]["Config"][0]["Subnet"].as_str().expect("a subnet")), &[]);
    assert!(failed.code == 1 && format!("{failed:?}").contains("overlaps"), "{failed:?}");
    wait_for_members(2, "172.29.82.");

    // The old containers keep running beside the canary.
    cluster.submit(&job("172.29.83.0/24"));
    wait_for_members(3, "172.29.83.");
    assert!(old.iter().all(|pid| support::process::is_alive(*pid)));

    // A restart needs the settings of its own version.
    support::process::signal(old[0], Signal::SIGKILL);
    wait_for_members(3, "172.29.82.");
}
