use std::collections::BTreeMap;

use support::cluster::{Cluster, live};
use support::wait::{DEFAULT_TIMEOUT, until};

/// Starts a cluster with one agent per rack, in the given order.
fn cluster_with_racks(cluster_with_racks: &[&str]) -> Cluster {
    let mut cluster = Cluster::start(0);
    for rack in cluster_with_racks {
        cluster.add_agent_with(&["--meta", &format!("rack={rack}")]);
    }
    cluster.wait_for_nodes(cluster_with_racks.len());
    cluster
}

fn job(name: &str, count: u32, rules: &str) -> String {
    support::job::with(name, "service", count, "exec sleep 100000", rules)
}

/// Waits until `count` allocations are running, and returns the number on each node.
fn wait_for_placements(cluster: &Cluster, name: &str, count: u64) -> BTreeMap<String, usize> {
    let status = cluster.wait_job(name, "all allocations are running", |status| status["running"] == count);
    let mut placements = BTreeMap::new();
    for alloc in live(&status) {
        *placements.entry(alloc["node_name"].as_str().expect("a name").to_owned()).or_default() += 1;
    }
    placements
}

/// Covers constraints, affinities, `node`, spread and `distinct`.
#[test]
fn placement_follows_rules() {
    let cluster = cluster_with_racks(&["r1", "r2", "r2", "r3"]);
    let on = |pairs: &[(&str, usize)]| -> BTreeMap<String, usize> {
        pairs.iter().map(|(node, count)| ((*node).to_owned(), *count)).collect()
    };
    cluster.submit(&job("kept-out", 2, "constraints: [meta.rack != \"r2\"]"));
    assert_eq!(wait_for_placements(&cluster, "kept-out", 2), on(&[("n0", 1), ("n3", 1)]));
    cluster.submit(&job("liked", 2, "affinities: [{if: meta.rack == \"r3\", weight: 50}]"));
    assert_eq!(wait_for_placements(&cluster, "liked", 2), on(&[("n3", 2)]));
    cluster.submit(&job("pinned", 1, "node: n2"));
    assert_eq!(wait_for_placements(&cluster, "pinned", 1), on(&[("n2", 1)]));
    cluster.submit(&job("spread", 9, "spread: [{over: meta.rack}]"));
    let spread = wait_for_placements(&cluster, "spread", 9);
    assert_eq!((spread["n0"], spread["n1"] + spread["n2"], spread["n3"]), (3, 3, 3), "{spread:?}");

    cluster.submit(&job("apart", 5, "distinct: node"));
    let apart = cluster.wait_job("apart", "four allocations are running and one is waiting", |status| {
        status["running"] == 4 && status["groups"]["apart"]["waiting"]["count"] == 1
    });
    assert_eq!(
        apart["groups"]["apart"]["waiting"]["message"],
        "4 of 4 nodes already have an allocation of the group",
        "{apart}"
    );
}

/// A job that no node satisfies names the constraint, and is placed as soon as a matching node registers.
#[test]
fn constrained_job_waits_for_matching_node() {
    let mut cluster = cluster_with_racks(&["r1", "r1"]);
    cluster.submit(&job("picky", 1, "constraints: [meta.rack == \"r9\"]"));
    let status = cluster.wait_job("picky", "the job is waiting", |status| status["health"] == "waiting");
    let reason = "2 of 2 nodes are excluded by `meta.rack == \"r9\"`";
    assert_eq!(status["groups"]["picky"]["waiting"]["message"], reason, "{status}");
    assert!(cluster.run(&["why", "picky"]).stdout.contains("excluded by"), "`why` must name the constraint");
    cluster.add_agent_with(&["--meta", "rack=r9"]);
    assert_eq!(wait_for_placements(&cluster, "picky", 1).keys().next().map(String::as_str), Some("n2"));
}

/// A constraint that cannot be evaluated is a job file error, reported at submission.
#[test]
fn invalid_constraint_is_rejected_at_submission() {
    let cluster = Cluster::start(1);
    let file = cluster.dir().join("wrong.yml");
    std::fs::write(&file, job("wrong", 1, "constraints:\n  - mta.rack == \"r1\"\n  - meta.disks > 4"))
        .expect("written");
    let result = cluster.run(&["run", "--detach", file.to_str().expect("UTF-8")]);
    assert_eq!(result.code, 2, "{result:?}");
    assert!(result.stderr.contains("unknown name `mta`"), "{result:?}");
    assert!(result.stderr.contains("did you mean `meta`?"), "{result:?}");
    assert!(result.stderr.contains("`>` cannot be applied to string and int"), "{result:?}");
    until(DEFAULT_TIMEOUT, "nothing was submitted", || match cluster.status("wrong") {
        Err(_) => Ok(()),
        Ok(status) => Err(status.to_string()),
    });
}
