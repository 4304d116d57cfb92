//! Clusters on IPv6 and behind 1:1 NAT.

use faults::net::address;

use super::world::World;

/// Runs a checked service on one node, and calls it by name from a process on another.
fn call_across_nodes(world: &World) {
    world.type_ok(
        r#"cat >web.yml <<'END'
name: web
node: a
command: python3
args: [-m, http.server, --bind, "::", "${port.http}"]
ports: {http: {to: 80}}
services: [{port: http, checks: [{http: /}]}]
END
minijob run web.yml
minijob run --batch --wait --node b -- curl --fail --silent --show-error http://web/"#,
    );
}

#[test]
#[ignore = "three minutes: tests/run --long laptop"]
fn cluster_with_only_ipv6_grows_from_one_server_to_three() {
    let world = World::create(3);
    for (number, host) in (1..).zip(world.hosts.iter().chain([&world.laptop])) {
        host.run_ok(&format!(
            "set -e; link=$(ip route show default | cut -d ' ' -f 5)
            ip -4 address flush dev $link; echo 0 >/proc/sys/net/ipv6/conf/$link/disable_ipv6
            ip address add 2001:db8::{number}/64 dev $link nodad; echo nameserver 2001:db8::4 >/etc/resolv.conf"
        ));
    }
    world.laptop.run_ok("dnsmasq --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ --host-record=example.com,2001:db8::9");

    assert!(world.type_ok("minijob up --ssh ops@2001:db8::1").contains("1 server and 1 node"));
    assert!(
        world
            .type_ok("minijob up --ssh ops@2001:db8::1,ops@2001:db8::2,ops@2001:db8::3")
            .contains("3 servers")
    );
    call_across_nodes(&world);
    world.type_ok("minijob run --batch --wait --node b -- getent hosts example.com");
}

#[test]
#[ignore = "three minutes: tests/run --long laptop"]
fn cluster_forms_behind_nat_that_leads_no_host_back_to_itself() {
    let world = World::create(4);
    for (number, host) in (1..).zip(&world.hosts) {
        let (private, public) = (address(number), format!("203.0.113.{number}"));
        world.outside.net.admin_netns().sh(&format!(
            "echo 1 >/proc/sys/net/ipv4/ip_forward; for file in /proc/sys/net/ipv4/conf/*/send_redirects; do echo 0 >$file; done
            iptables -t raw -A PREROUTING -s {private} -d {public} -j DROP
            iptables -t nat -A PREROUTING -d {public} -j DNAT --to {private}
            iptables -t nat -A POSTROUTING -s {private} -j SNAT --to {public}
            iptables -t nat -A POSTROUTING -s {} -j MASQUERADE",
            address(5)
        ));
        host.run_ok(&format!(
            "iptables -A INPUT ! -i lo -m iprange --src-range {}-{} -j DROP",
            address(1),
            address(4)
        ));
    }

    let output =
        world.type_ok("minijob up --ssh ops@203.0.113.1,ops@203.0.113.2,ops@203.0.113.3,ops@203.0.113.4");
    assert!(output.contains("worker d at 203.0.113.4") && output.contains("3 servers and 4 nodes"));
    call_across_nodes(&world);

    // At least one of these restarts moves the leadership, and each agent must then find its own host's server.
    world.download_release(2);
    world.type_ok("minijob up --yes --ssh ops@203.0.113.1,ops@203.0.113.2,ops@203.0.113.3");
    let events = world.type_ok("minijob events --json");
    assert!(!events.contains("node_lost"), "no node may be marked as lost: {events}");

    for host in &world.hosts[2..] {
        host.run_ok("systemctl stop minijob-agent; systemctl stop minijob-server; pkill -9 ^minijob; rm -rf /etc/minijob /var/lib/minijob");
    }
    let output = world.type_ok(
        "until [ $(minijob events --kind node_lost | grep -c 'node [cd] ') -ge 2 ]; do sleep 1; done
        minijob up --yes --ssh ops@203.0.113.3,ops@203.0.113.4,ops@203.0.113.1",
    );
    assert!(output.matches("replace the lost node").count() == 2 && output.contains("3 servers and 4 nodes"));
}
