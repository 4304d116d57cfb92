//! Groups whose old and new allocations cannot run at the same time.

use std::time::Duration;

use serde_json::{Value, json};
use support::cluster::{Cluster, live};
use support::markers::Markers;

use super::fixtures::*;

fn on_static_port(job: Value) -> Value {
    job.with(json!({"ports": {"http": {"static": 18080}}}))
}

#[test]
fn static_port_causes_one_announced_gap() {
    let Site { cluster, traefik, .. } = &Site::start();
    let version = |release| on_static_port(web(release, 1).routed()).with(json!({"shutdown_delay": "500ms"}));
    deploy(cluster, &version("one"));
    std::fs::write(cluster.dir().join("web.yml"), version("two").to_string()).expect("write the file");
    let plan = succeed(cluster, &["plan", "web.yml", "--json"]).json();
    let rollout = &plan["items"][0]["groups"]["web"]["rollout"];
    assert_eq!((&rollout["order"], &rollout["downtime"]), (&json!("stop_first"), &json!(true)), "{plan}");

    let load = traefik.load(HOST, "one");
    deploy(cluster, &version("two"));
    traefik.wait_for(HOST, "two");
    let report = load.finish();
    // The benchmark measures the length of the gap. This limit only rules out waiting for a retry or a poll.
    assert!(report.failed > 0 && report.longest_gap < Duration::from_secs(10), "{report:?}");
    let finished = deployment(cluster, 2);
    assert!(finished["groups"]["web"]["downtime_ms"].as_u64() > Some(0), "{finished}");
}

#[test]
fn failed_preparation_stops_nothing() {
    let Site { cluster, traefik, .. } = &Site::start();
    let version = |release| on_static_port(web(release, 1).routed());
    let before = deploy(cluster, &version("one"));
    let load = traefik.load(HOST, "one");
    let template = |content: &str| json!({"templates": [{"to": "config", "content": content}]});
    for bad in [
        version("two").with(json!({"command": "/no/such/program"})),
        version("two").with(template("{{ 1 // 0 }}")),
        version("two").with(template("{{ key('absent') }}")).with_short_deadlines(),
    ] {
        assert_rolled_back(cluster, &bad);
        assert_untouched(cluster, &before);
    }
    assert_no_failures(load, &["one"]);
}

#[test]
fn crash_after_the_old_copy_stopped_restores_the_old_version() {
    let cluster = &one_node(&[]);
    deploy(cluster, &on_static_port(web("one", 1)));
    assert_rolled_back(cluster, &on_static_port(crashing(1)));
    wait_serving(cluster, &["one"]);
    let rollback = deployment(cluster, 3);
    assert!(rollback["groups"]["web"]["downtime_ms"].as_u64() > Some(0), "{rollback}");
}

/// The second copy cannot take the lock, and would exit, while the first one runs.
#[test]
fn single_copy_without_ports_never_runs_twice() {
    let cluster = &one_node(&[]);
    let lock = Markers::new(cluster.dir()).path("lock");
    let bot = |seconds: &str| {
        let args = ["--nonblock", "--no-fork", &lock, "sleep", seconds];
        web("", 1).with(json!({"command": "flock", "args": args, "ports": null, "services": null}))
    };
    let before = deploy(cluster, &bot("1000"));
    assert_ne!(deploy(cluster, &bot("2000")), before);
}

#[test]
fn failure_on_a_writable_volume_pauses_unless_auto_revert_is_set() {
    let mut cluster = Cluster::start_with_long_timeout(0);
    let markers = Markers::new(cluster.dir());
    cluster.add_agent_with(&["--volume", &format!("data={}", markers.path(""))]);
    cluster.wait_for_nodes(1);
    let cluster = &cluster;
    let volume =
        || json!({"volumes": {"data": {"host": "data"}}, "mounts": [{"volume": "data", "to": "/mnt"}]});
    deploy(cluster, &web("one", 1).with(volume()));
    let hook = add_webhook(cluster);

    let upgrade = web_after("echo 2 >> /mnt/schema; exit 1", "bad", 1).with(volume());
    assert_eq!(run(cluster, &upgrade).code, 1);
    wait_alert(&hook, "deployment_failed");
    std::thread::sleep(QUIET_TIME);
    let paused = status(cluster);
    assert_eq!((&paused["version"], &paused["deployment"]["status"]), (&json!(2), &json!("paused")));
    assert!(paused["deployment"]["failure"].is_object(), "{paused}");
    assert!(!markers.numbers("schema").is_empty(), "the new version has written to the volume");
    assert!(live(&paused).all(|alloc| alloc["version"] == 2), "the old version must not start: {paused}");

    succeed(cluster, &["revert", "web"]);
    wait_stable(cluster);
    wait_serving(cluster, &["one"]);
    assert_rolled_back(cluster, &upgrade.with(json!({"update": {"auto_revert": true}})));
    wait_serving(cluster, &["one"]);
}
