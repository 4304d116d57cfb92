//! Canaries, the `deployment` commands, and invalid update policies.

use serde_json::{Value, json};
use support::cluster::{live, pids};
use support::markers::Markers;
use support::traefik::Traefik;

use super::fixtures::*;

#[test]
fn canary_has_its_own_route_until_it_is_promoted() {
    let Site { cluster, traefik, consul } = &Site::start();
    let before = deploy(cluster, &web("one", 2).routed());
    let load = traefik.load(HOST, "one");
    let mut job = web("two", 2).routed();
    job["update"]["canary"] = 1.into();
    let own_service = "traefik.consulcatalog.canary=true".to_owned();
    job["services"][0]["canary_tags"] = [Traefik::tags("canary"), vec![own_service]].concat().into();
    let output = run(cluster, &job);
    assert_eq!(output.code, 0, "{output:?}");
    traefik.wait_for("canary.example", "two");
    std::thread::sleep(QUIET_TIME);
    let waiting = status(cluster);
    assert_eq!(waiting["deployment"]["awaiting_promotion"], true, "{waiting}");
    assert!(before.iter().all(|pid| pids(&waiting).contains(pid)), "{waiting}");
    wait_serving(cluster, &["one", "one", "two"]);
    assert_no_failures(load, &["one"]);

    let load = traefik.load(HOST, "one");
    succeed(cluster, &["deployment", "promote", "web"]);
    let after = wait_stable(cluster);
    wait_serving(cluster, &["two"; 2]);
    assert_no_failures(load, &["one", "two"]);
    assert_eq!(
        pids(&waiting).iter().filter(|pid| after.contains(pid)).count(),
        1,
        "the canary keeps running"
    );
    let instances = consul.passing("web").expect("Consul responds");
    let tags: Vec<_> = instances.iter().map(|instance| &instance["Service"]["Tags"]).collect();
    assert_eq!(tags, [&json!(Traefik::tags("web")); 2]);
}

#[test]
fn auto_promote_needs_no_operator() {
    let cluster = &one_node(&[]);
    deploy(cluster, &web("one", 2));
    let update = json!({"update": {"min_healthy_time": "1s", "canary": 2, "auto_promote": true}});
    deploy(cluster, &web("two", 2).with(update));
    wait_serving(cluster, &["two"; 2]);
}

#[test]
fn deployment_can_be_paused_resumed_and_failed() {
    let cluster = &one_node(&[]);
    let markers = Markers::new(cluster.dir());
    // Submits a version that serves only after the marker with its name has been written.
    let submit_gated = |release: &str| {
        cluster.submit(&web_after(&wait_for_file(&markers.path(release)), release, 2).to_string());
        wait(cluster, "the first replacement has started", |status| pids(status).len() == 3);
    };
    deploy(cluster, &web("one", 2));
    submit_gated("two");
    succeed(cluster, &["deployment", "pause", "web"]);
    markers.write("two");
    wait_serving(cluster, &["one", "one", "two"]);
    std::thread::sleep(QUIET_TIME);
    let paused = status(cluster);
    let old = live(&paused).filter(|alloc| alloc["version"] == 1 && alloc["desired"] == "run").count();
    assert_eq!((&paused["deployment"]["status"], old, live(&paused).count()), (&json!("paused"), 2, 3));

    succeed(cluster, &["deployment", "resume", "web"]);
    let updated = wait_stable(cluster);
    wait_serving(cluster, &["two"; 2]);

    submit_gated("three");
    succeed(cluster, &["deployment", "fail", "web"]);
    wait_stable(cluster);
    assert_untouched(cluster, &updated);
    let list = succeed(cluster, &["deployment", "list", "web", "--json"]).json();
    let statuses: Vec<&Value> =
        list["items"].as_array().into_iter().flatten().map(|one| &one["status"]).collect();
    assert_eq!(statuses, ["successful", "rolled_back", "successful", "successful"]);
    assert_ne!(cluster.run(&["deployment", "promote", "web"]).code, 0, "there is nothing to promote");
}

#[test]
fn invalid_update_policy_changes_nothing() {
    let cluster = &one_node(&[]);
    let version = |release| web(release, 1).with(json!({"ports": {"http": {"static": 18080}}}));
    let before = deploy(cluster, &version("one"));
    for (keys, named) in [
        (json!({"update": {"max_parallel": 0}}), "max_parallel"),
        (json!({"update": {"order": "start_first"}, "singleton": true}), "singleton"),
        (json!({"update": {"healthy_deadline": "5s"}}), "healthy_deadline"),
        (json!({"update": {"healthy_deadline": "20m"}}), "progress_deadline"),
        (json!({"update": {"min_healthy_time": "1m", "progress_deadline": "30s"}}), "progress_deadline"),
        // The old allocation holds the static port on the only node.
        (json!({"update": {"canary": 1}}), "canar"),
    ] {
        let refused = run(cluster, &version("two").with(keys));
        assert!(refused.code != 0 && refused.stderr.contains(named), "{refused:?}");
        assert_eq!(status(cluster)["version"], 1, "{refused:?}");
    }
    assert_untouched(cluster, &before);
}
