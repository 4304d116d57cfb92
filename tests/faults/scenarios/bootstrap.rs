use faults::cluster::Cluster;
use faults::user::{allocs_on, healthy_on};

/// Three servers on separate hosts form one cluster, every agent registers, and allocations are spread
/// evenly. Each server advertises its own address.
#[test]
fn three_hosts_form_a_cluster_and_spread_allocations() {
    let cluster = Cluster::start_three();
    let status = cluster.serve("web", 6);
    let nodes = ["n0", "n1", "n2"];
    assert!(nodes.iter().all(|node| allocs_on(&status, node).count() == 2), "two each: {status}");
    assert!(healthy_on(&status, &nodes.map(str::to_owned), 6));
    assert_eq!(cluster.task_pids().len(), 6);
    for number in 0..3 {
        let output = cluster.user_on(number).run(&["status", "web", "--json"]);
        assert_eq!(
            (output.code, &output.json()["healthy"]),
            (0, &6.into()),
            "every server answers: {output:?}"
        );
    }
    let members = cluster.members().expect("a list");
    let mut addresses: Vec<_> = members.iter().filter_map(|one| one["address"].as_str()).collect();
    addresses.sort_unstable();
    assert_eq!(addresses, ["10.79.0.2:4650", "10.79.0.3:4650", "10.79.0.4:4650"]);
}
