//! Bad versions never take a working service down.

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::{Cluster, live};
use support::markers::Markers;
use support::process::signal;

use super::fixtures::*;

/// The job has no `update` block.
#[test]
fn version_that_exits_at_once_is_rolled_back_with_one_alert() {
    let Site { cluster, traefik, .. } = &Site::start();
    let defaults = |job: Value| job.routed().with(json!({"update": null}));
    let before = deploy(cluster, &defaults(web("one", 1)));
    let (load, hook) = (traefik.load(HOST, "one"), add_webhook(cluster));

    let failed = assert_rolled_back(cluster, &defaults(crashing(1)));
    assert_eq!((&failed["fallback"], &failed["groups"]["web"]["downtime_ms"]), (&json!(1), &json!(0)));
    assert_untouched(cluster, &before);
    assert_no_failures(load, &["one"]);

    let alert = wait_alert(&hook, "rolled_back");
    assert!(alert.to_string().contains("exit code 1"), "the alert names the cause: {alert}");
    assert!(alert["tail"].as_str().is_some_and(|tail| tail.contains("no database")), "{alert}");
    std::thread::sleep(QUIET_TIME);
    assert_eq!(fired(&hook), [alert]);
    let history = succeed(cluster, &["history", "web", "--json"]).json();
    let stable: Vec<_> = (0..3).map(|age| history["items"][age]["stable"].as_bool()).collect();
    assert_eq!(stable, [Some(true), Some(false), Some(true)], "{history}");
}

/// The job has no `update` block, and its first version has been healthy for too short a time to be stable.
#[test]
fn version_that_exits_after_four_seconds_replaces_nothing() {
    let cluster = &one_node(&[]);
    let before = cluster.serve("web", 3, "exec sleep 1000");
    wait(cluster, "all allocations are healthy", |status| status["healthy"] == 3);
    let output = cluster.submit_with(&support::job::shell("web", 3, "sleep 4; exit 1"), &[]);
    assert_eq!(output.code, 1, "{output:?}");
    assert_eq!(deployment(cluster, 2)["status"], "rolled_back");
    assert_untouched(cluster, &before);
}

#[test]
fn auto_revert_decides_whether_a_failed_version_is_rolled_back() {
    let cluster = &one_node(&[]);
    let before = deploy(cluster, &web("one", 2));
    let bad = |auto_revert: bool| crashing(2).with(json!({"update": {"auto_revert": auto_revert}}));
    assert_rolled_back(cluster, &bad(true));

    assert_eq!(run(cluster, &bad(false)).code, 1);
    assert_untouched(cluster, &before);
    let failed = status(cluster);
    assert_eq!((&failed["version"], &failed["deployment"]["status"]), (&json!(4), &json!("failed")));
}

#[test]
fn version_that_cannot_be_placed_stops_nothing() {
    let cluster = &one_node(&["--meta", "rack=r1"]);
    let before = deploy(cluster, &web("one", 1).with(json!({"constraints": ["meta.rack == 'r1'"]})));
    for keys in [json!({"resources": {"memory": "512GiB"}}), json!({"constraints": ["meta.rakc == 'r1'"]})] {
        assert_rolled_back(cluster, &web("two", 1).with(keys).with_short_deadlines());
        assert_untouched(cluster, &before);
    }
}

/// A changed check that applied in place would make all old allocations unhealthy at once.
#[test]
fn wrong_check_path_is_rolled_back_without_a_failed_request() {
    let Site { cluster, traefik, .. } = &Site::start();
    let before = deploy(cluster, &web("one", 2).routed());
    let load = traefik.load(HOST, "one");
    let mut mistyped = web("one", 2).routed().with_short_deadlines();
    mistyped["services"][0]["checks"][0]["http"] = "/helth".into();
    assert_rolled_back(cluster, &mistyped);
    assert_untouched(cluster, &before);
    assert_no_failures(load, &["one"]);
}

#[test]
fn stuck_deployment_refills_slots_with_the_stable_version() {
    let mut cluster = with_two_nodes(Cluster::start(0));
    let policy = || json!({"restart": {"attempts": 0}, "reschedule": {"delay": "100ms"}});
    deploy(&cluster, &web("one", 3).with(policy()));
    cluster.submit(&web_after("rm health", "bad", 3).with(policy()).to_string());
    let stuck = wait(&cluster, "the bad version has an allocation", |status| active(status, 2).len() == 1);
    let bad = active(&stuck, 2)[0];
    let wait_healthy = |cluster: &Cluster, count: usize, without: &dyn Fn(&Value) -> bool| {
        wait(cluster, &format!("{count} allocations of the stable version are healthy"), |status| {
            assert!(active(status, 2).len() <= 1, "the bad version must not spread: {status}");
            let old = active(status, 1);
            let healthy = old.iter().filter(|alloc| alloc["healthy"] == true).count();
            healthy == count && !old.into_iter().any(without)
        })
    };
    let pid = |alloc: &Value| alloc["tasks"][0]["pid"].as_u64().expect("the task runs") as u32;

    let away = usize::from(bad["node_name"] == "n0");
    cluster.kill_agent(away);
    wait_healthy(&cluster, 3, &|alloc| alloc["node_name"] == format!("n{away}"));
    cluster.start_agent_with(away, &["--advertise", &node_address(away)]);
    cluster.wait_for_nodes(2);

    let now = wait_healthy(&cluster, 3, &|_| false);
    let other =
        active(&now, 1).into_iter().find(|alloc| alloc["index"] != bad["index"]).expect("three slots");
    let health = format!("/proc/{}/cwd/health", pid(other));
    std::fs::remove_file(&health).expect("remove the file");
    wait_healthy(&cluster, 2, &|_| false);
    std::thread::sleep(std::time::Duration::from_secs(2));
    std::fs::write(&health, "").expect("the task with the failing check still runs");

    // One of the three shares its slot with the allocation of the bad version.
    for killed in active(&wait_healthy(&cluster, 3, &|_| false), 1) {
        signal(pid(killed), Signal::SIGKILL);
        wait_healthy(&cluster, 3, &|alloc| alloc["id"] == killed["id"]);
    }
    assert_eq!(deployment(&cluster, 2)["status"], "running");
}

/// Returns the allocations of a version that are meant to run on a live node.
fn active(status: &Value, version: u64) -> Vec<&Value> {
    let is_active = |alloc: &&Value| alloc["desired"] == "run" && alloc["lost"] == false;
    live(status).filter(is_active).filter(|alloc| alloc["version"] == version).collect()
}

#[test]
fn revert_replaces_only_the_allocations_that_differ() {
    let cluster = &one_node(&[]);
    let markers = Markers::new(cluster.dir());
    let before = deploy(cluster, &web("one", 3));
    let only_first_is_healthy = format!("mkdir {} || rm health", markers.path("first"));
    cluster.submit(&web_after(&only_first_is_healthy, "two", 3).to_string());
    wait(cluster, "one allocation is updated", |status| {
        status["deployment"]["groups"]["web"]["updated"] == 1
    });
    wait_serving(cluster, &["one", "one", "two", "two"]);

    succeed(cluster, &["revert", "web"]);
    let after = wait_stable(cluster);
    wait_serving(cluster, &["one"; 3]);
    assert_eq!(before.iter().filter(|pid| after.contains(pid)).count(), 2, "{before:?} {after:?}");
    assert_eq!(deployment(cluster, 2)["status"], "superseded");
}
