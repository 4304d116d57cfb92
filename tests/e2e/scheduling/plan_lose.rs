use std::collections::BTreeMap;

use serde_json::Value;
use support::cluster::{Cluster, live};
use support::wait::{DEFAULT_TIMEOUT, until};

/// Starts a cluster with one node per failure domain entry, each with one core and 1 GiB.
fn cluster_with_domains(cluster_with_domains: &[&str]) -> Cluster {
    let mut cluster = Cluster::start(0);
    for domain in cluster_with_domains {
        cluster.add_agent_with(&["--failure-domain", domain, "--capacity", "cpu=1,memory=1GiB"]);
    }
    cluster.wait_for_nodes(cluster_with_domains.len());
    cluster
}

/// Returns the number of live allocations on each node.
fn allocs_per_node(status: &Value) -> BTreeMap<String, usize> {
    let mut placements = BTreeMap::new();
    for alloc in live(status).filter(|alloc| alloc["lost"] == false) {
        *placements.entry(alloc["node_name"].as_str().expect("a name").to_owned()).or_default() += 1;
    }
    placements
}

fn node_counts(pairs: &[(&str, usize)]) -> BTreeMap<String, usize> {
    pairs.iter().map(|(node, count)| ((*node).to_owned(), *count)).collect()
}

/// A group spreads over failure domains by default. `plan --lose` predicts which allocations would move and
/// which could not be placed, without writing anything. The prediction matches a real node loss.
#[test]
fn plan_lose_predicts_node_loss() {
    let mut cluster = cluster_with_domains(&["sm1", "sm1", "sm2"]);
    let resources = "resources: {cpu: 300m, memory: 32MiB, memory_limit: none}";
    cluster.submit(&format!("name: web\ncount: 4\ncommand: /bin/sleep\nargs: ['100000']\n{resources}\n"));
    let status = cluster.wait_job("web", "all allocations are running", |status| status["running"] == 4);
    assert_eq!(
        allocs_per_node(&status),
        node_counts(&[("n0", 1), ("n1", 1), ("n2", 2)]),
        "expected two per failure domain: {status}"
    );

    let plan = cluster.run(&["plan", "--lose", "n2"]);
    assert_eq!(plan.code, 0, "{plan:?}");
    let expected = "without n2:\nweb: 2 would move: n2 to n0 (1), n2 to n1 (1)\neverything fits: 2 allocations of 1 job would move\n";
    assert_eq!(plan.stdout, expected);

    let plan = cluster.run(&["plan", "--lose-domain", "sm1"]);
    assert_eq!(plan.code, 1, "not everything should fit: {plan:?}");
    for part in [
        "without n0, n1:\n",
        "web: 1 would move: ",
        "web: 1 could not be placed: 2 of 3 nodes are down, 1 of 3 nodes lacks cpu (300m requested); n2 is closest with 100m of cpu free",
        "`minijob scale web 3`",
        "1 allocation of 1 job could not be placed, 1 allocation of 1 job would move\n",
    ] {
        assert!(plan.stdout.contains(part), "{part}: {plan:?}");
    }
    let plan: Value =
        serde_json::from_str(&cluster.run(&["plan", "--json", "--lose", "n0", "--lose", "n1"]).stdout)
            .expect("JSON");
    assert_eq!((&plan["fits"], &plan["unplaced"]), (&Value::Bool(false), &1.into()), "{plan}");
    let unknown = cluster.run(&["plan", "--lose", "n9"]);
    assert_eq!(unknown.code, 3, "{unknown:?}");
    assert_eq!(cluster.status("web").expect("job status")["version"], 1, "`plan` must not change the job");

    cluster.kill_node(2);
    let status = cluster.wait_job("web", "the lost allocations are rescheduled", |status| {
        allocs_per_node(status) == node_counts(&[("n0", 2), ("n1", 2)])
    });
    let moved = live(&status).find(|alloc| !alloc["replaces"].is_null()).expect("a replacement allocation");
    let reason = cluster.run(&["why", moved["name"].as_str().expect("a name")]).stdout;
    assert!(reason.contains("; the runner-up was n"), "`why` must name the runner-up node: {reason}");

    until(DEFAULT_TIMEOUT, "only the connected nodes have a measured usage", || {
        let [up, lost] = ["n0", "n2"].map(|name| cluster.run(&["node", "status", name]).stdout);
        if up.contains("\nin use ") && !lost.contains("\nin use ") { Ok(()) } else { Err(up + &lost) }
    });
}
