//! Deployments that meet a second event: a changed count, a lost node or an automatic promotion.

use serde_json::json;
use support::cluster::Cluster;

use super::fixtures::*;

#[test]
fn failed_version_keeps_the_scaled_count() {
    let cluster = &one_node(&[]);
    deploy(cluster, &web("one", 1).with(json!({"count": null})));
    succeed(cluster, &["scale", "web", "3"]);
    wait_serving(cluster, &["one"; 3]);
    let before = wait_stable(cluster);
    std::fs::write(cluster.dir().join("web.yml"), web("one", 1).with(json!({"count": null})).to_string())
        .expect("writable");
    succeed(cluster, &["plan", "--exit-code", "web.yml"]);
    assert!(!succeed(cluster, &["plan", "web.yml"]).stdout.contains("count"));
    for bad in [crashing(1).with(json!({"count": null})), crashing(1)] {
        assert_rolled_back(cluster, &bad);
        assert_untouched(cluster, &before);
    }
    deploy(cluster, &web("two", 1));
    wait_serving(cluster, &["two"]);
}

#[test]
fn run_waits_for_the_outcome_of_an_automatic_promotion() {
    let cluster = &one_node(&[]);
    deploy(cluster, &web("one", 2));
    let update = json!({"update": {"min_healthy_time": "1s", "canary": 1, "auto_promote": true}});
    let output = run(cluster, &web("two", 2).with(update));
    assert!(output.code == 0 && output.stdout.contains("v2 is stable"), "{output:?}");
}

#[test]
fn reachable_copies_are_updated_while_a_node_is_down() {
    let mut cluster = Cluster::start(3);
    let job = |release: &str| {
        json!({
            "name": "web", "count": 3, "distinct": "node", "command": "/bin/sleep", "args": ["1000"],
            "env": {"RELEASE": release}, "update": {"min_healthy_time": "1s"},
        })
    };
    deploy(&cluster, &job("one"));
    cluster.kill_agent(2);
    wait(&cluster, "one copy is lost", |status| status["health"] == "waiting");
    for output in [run(&cluster, &job("two")), cluster.run(&["revert", "web"])] {
        assert!(output.code == 0 && output.stdout.contains("while node n2 is down"), "{output:?}");
    }
    cluster.start_agent(2);
    wait(&cluster, "all copies are healthy", |status| status["health"] == "healthy");
}
