//! The node's address appears late or changes. Each test replays a public bug report against Nomad.

use std::process::Command;

use nix::sched::{CloneFlags, unshare};
use support::cluster::Cluster;
use support::consul::Consul;
use support::disk::with_own_mounts;
use support::job;
use support::markers::Markers;
use support::wait::{DEFAULT_TIMEOUT, until};

fn sh(script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).status().expect("sh runs").success(), "{script}");
}

/// Runs a test in its own network and mount namespaces.
fn with_own_network(test: impl FnOnce() + Send + 'static) {
    with_own_mounts(|| {
        unshare(CloneFlags::CLONE_NEWNET).expect("create a network namespace");
        sh("ip link set lo up");
        test();
    });
}

/// Adds an address and makes it the source of connections to the server, which listens on loopback.
fn add_address(address: &str) {
    sh(&format!(
        "ip address add {address}/32 dev lo; ip route replace table local local 127.0.0.1 dev lo src {address}"
    ));
}

/// Runs a service on an agent with `flags`, replaces the host's address, and waits for the registration to follow.
fn service_follows_address(flags: &'static [&'static str]) {
    with_own_network(move || {
        add_address("10.1.0.1");
        let consul = Consul::start();
        let mut cluster = Cluster::start(0);
        cluster.add_agent_with(&[&["--consul", consul.addr().as_str()], flags].concat());
        cluster.submit(&format!("{}services: [{{checks: none}}]\n", job::shell("web", 1, "exec sleep 1000")));
        let wait_address = |expected: &str| {
            until(DEFAULT_TIMEOUT * 2, "the node and its service have the address", || {
                let (services, nodes) = (consul.get("/v1/catalog/service/web")?, cluster.http("/v1/nodes")?);
                let seen = [&services[0]["ServiceAddress"], &nodes["items"][0]["address"]];
                if seen.iter().all(|address| *address == expected) {
                    Ok(())
                } else {
                    Err(format!("{seen:?}"))
                }
            });
        };
        wait_address("10.1.0.1");
        add_address("10.1.0.2");
        sh("ip address del 10.1.0.1/32 dev lo");
        wait_address("10.1.0.2");
    });
}

/// <https://github.com/hashicorp/nomad/issues/8732>
#[test]
fn services_follow_a_detected_address() {
    service_follows_address(&[]);
}

/// <https://github.com/hashicorp/nomad/issues/8732>
#[test]
fn services_follow_a_selected_network() {
    service_follows_address(&["--network", "private=10.1.0.0/16"]);
}

/// <https://github.com/hashicorp/nomad/issues/23526>
#[test]
fn agent_that_starts_before_the_network_gets_the_real_address() {
    with_own_network(|| {
        let mut cluster = Cluster::start(0);
        let markers = Markers::new(cluster.dir());
        cluster.submit(&job::batch(
            "first",
            &format!("echo $MINIJOB_NODE_ADDRESS > {}", markers.path("address")),
        ));
        sh("ip route replace table local unreachable 127.0.0.1");
        cluster.add_agent();
        until(DEFAULT_TIMEOUT, "the agent fails to connect", || {
            if cluster.logs().contains("no session") { Ok(()) } else { Err(cluster.logs()) }
        });
        add_address("10.1.0.1");
        cluster.wait_job("first", "the job is complete", |status| status["health"] == "complete");
        assert_eq!(
            std::fs::read_to_string(markers.path("address")).expect("the task wrote it"),
            "10.1.0.1\n"
        );
    });
}
