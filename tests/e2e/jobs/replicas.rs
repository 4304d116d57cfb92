use support::cluster::{Cluster, live, pids};

#[test]
fn three_replicas_spread_over_three_nodes() {
    let cluster = Cluster::start(3);
    let result = cluster.submit_with(&support::job::shell("web", 3, "sleep 1000"), &["--json"]);
    assert_eq!(result.code, 0, "{result:?}\n{}", cluster.logs());
    let status = cluster.wait_job("web", "three allocations are healthy", |status| {
        status["running"] == 3 && status["healthy"] == 3
    });
    let nodes: std::collections::BTreeSet<String> =
        live(&status).map(|alloc| alloc["node_name"].to_string()).collect();
    assert_eq!(nodes.len(), 3, "{status}");
    assert!(pids(&status).iter().all(|pid| support::process::is_alive(*pid)));
}
