use faults::cluster::Cluster;

/// The agent starts while the host has only a public address, whose default route does not lead to the servers.
#[test]
fn agent_advertises_a_private_address_that_appears_after_its_start() {
    let mut cluster = Cluster::new(2, 1);
    let (netns, private) = (cluster.hosts[1].netns.clone(), cluster.hosts[1].address());
    netns.sh("ip addr flush dev eth0; ip addr add 192.0.2.7/24 dev eth0; ip route add default via 192.0.2.1");
    cluster.start_server(0);
    cluster.wait_for_servers(1);
    cluster.start_agent(1);

    std::thread::sleep(std::time::Duration::from_secs(3));
    netns.sh(&format!("ip addr add {private}/24 dev eth0"));
    cluster.wait_for_nodes(1);
    assert_eq!(cluster.run(&["node", "--json"]).json()["items"][0]["address"], private);
}
