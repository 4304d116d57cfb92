//! The text of the nftables rules.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::Ipv4Addr;

use client_core::names::resolve::{BARE_FIRST_NAME_SERVER, NAME_SERVER};
use ipnet::Ipv4Net;

use super::host::Host;
use crate::cgroups::{PARENT_LEVEL, TASK_LEVEL, hash_expression};

pub(super) const TABLE: &str = "minijob";
/// The set of the virtual addresses and ports to which a task has recently sent UDP.
pub(super) const REFUSED_UDP: &str = "refused_udp";

/// Redirects apply only while this set has elements, which expire unless the network process renews them.
const LEASED: &str = "meta nfproto @lease";
pub(super) const LEASE_SECONDS: u64 = 6;
const DNS: &str = "meta l4proto { tcp, udp } th dport 53";
const DROP_INVALID: &str = "ct state invalid drop";
/// A UDP socket that gets the port of a recent one inherits its tracked connection, with or without a redirect. A
/// separate zone keeps the redirected queries apart from all others.
const ZONE: u16 = 4653;

/// The local ports to which connections are redirected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    pub proxy: u16,
    pub dns: u16,
}

/// The inputs that the routes decide.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Routing {
    /// `None` if the range is not known yet, or overlaps a route.
    pub(super) range: Option<Ipv4Net>,
    pub(super) uplinks: BTreeSet<String>,
}

/// Returns a script that replaces the table, and renews the lease.
pub(super) fn install(ports: Ports, host: &Host, routing: &Routing, live: &BTreeSet<Ipv4Addr>) -> String {
    let Ports { proxy, dns } = ports;
    let task = format!("{LEASED} {} {}", hash_expression(PARENT_LEVEL), set(&host.parents));
    let container = from_container(&routing.uplinks);
    let redirected = host.redirected_servers();
    let skipped = &host.name_servers - &redirected;

    let mut rules = Vec::new();
    let mut add = |chain: &str, rule: String| rules.push(format!("add rule inet {TABLE} {chain} {rule}\n"));

    // Queries of containers. Without a lease, the last rule sends them to the fallback server.
    let to_name_server = format!("ip daddr {} {container}", set([NAME_SERVER, BARE_FIRST_NAME_SERVER]));
    add("prerouting_zone", format!("udp dport 53 {to_name_server} {LEASED} ct original zone set {ZONE}"));
    add("prerouting_nat", format!("{DNS} {to_name_server} {LEASED} redirect to :{dns}"));
    add("prerouting_nat", format!("{DNS} {to_name_server} dnat ip to {}", host.fallback_server));

    // Queries of processes.
    if let Some(first) = redirected.first() {
        let to_server = format!("{} daddr {}", if first.is_ipv4() { "ip" } else { "ip6" }, set(&redirected));
        add("output_zone", format!("{to_server} udp dport 53 {task} ct original zone set {ZONE}"));
        add("output_nat", format!("{to_server} {DNS} {task} redirect to :{dns}"));
    }

    // While the process restarts, its port is closed. A resolver gives up after an ICMP error, but retries after a timeout.
    add("output_filter", format!("icmp type destination-unreachable ct original zone {ZONE} drop"));
    add("output_filter", format!("icmpv6 type destination-unreachable ct original zone {ZONE} drop"));
    if !redirected.is_empty() && !skipped.is_empty() {
        // The resolver continues with a redirected server.
        add("output_filter", format!("ip6 daddr {} {DNS} {task} goto refuse", set(&skipped)));
    }

    // The kernel does not translate a packet that conntrack finds invalid, such as a late retransmission. The caller would
    // reset the proxy's socket in response, and then wait forever on its own. See kubernetes/kubernetes#74839.
    add("output_filter", format!("tcp sport {{ {proxy}, {dns} }} {DROP_INVALID}"));

    // Connections to virtual addresses. Those that are not redirected are refused.
    if let Some(range) = routing.range {
        let live = "ip daddr @live meta l4proto tcp";
        add("prerouting_nat", format!("{live} {container} {LEASED} redirect to :{proxy}"));
        add("output_nat", format!("{live} {task} redirect to :{proxy}"));
        let record_udp = format!("ip daddr @live update @{REFUSED_UDP} {{ ip daddr . udp dport }}");
        add("output_filter", record_udp.clone());
        add("forward_filter", format!("{container} {record_udp}"));

        // Refusing an invalid packet would reset a working connection.
        add("output_filter", format!("ip daddr {range} {DROP_INVALID}"));
        add("forward_filter", format!("ip daddr {range} {container} {DROP_INVALID}"));
        add("output_filter", format!("ip daddr {range} goto refuse"));
        add("forward_filter", format!("ip daddr {range} {container} goto refuse"));
    }

    let not_redirected = "ct state new ct status & dnat == 0 iifname != \"lo\"";
    format!(
        "{replace}table inet {TABLE} {{
            set lease {{ type nf_proto; flags timeout; }}
            set live {{ type ipv4_addr; }}
            set {REFUSED_UDP} {{ type ipv4_addr . inet_service; flags dynamic, timeout; timeout 10m; size 64; }}
            chain refuse {{ meta l4proto tcp reject with tcp reset; reject; }}
            chain prerouting_zone {{ type filter hook prerouting priority -300; }}
            chain prerouting_nat {{ type nat hook prerouting priority -110; }}
            chain forward_filter {{ type filter hook forward priority -10; }}
            chain input_filter {{
                type filter hook input priority -10;
                meta nfproto ipv4 tcp dport {{ {proxy}, {dns} }} {not_redirected} goto refuse
                meta nfproto ipv4 udp dport {dns} {not_redirected} drop
            }}
            chain output_zone {{ type filter hook output priority -300; }}
            chain output_nat {{ type nat hook output priority -110; }}
            chain output_filter {{
                type filter hook output priority -10;
                ip daddr 127.0.0.1 th dport {{ {proxy}, {dns} }} ct status dnat ct mark set {mark}
                ip6 daddr ::1 th dport {dns} ct status dnat ct mark set {mark}
            }}
        }}\n{rules}{lease}{live}",
        replace = delete_table(),
        mark = hash_expression(TASK_LEVEL),
        rules = rules.concat(),
        lease = lease_elements(),
        live = live_elements(live),
    )
}

/// Returns a script that leaves only the rule that running containers need to reach a name server.
pub(super) fn fallback_only(server: Ipv4Addr, uplinks: &BTreeSet<String>) -> String {
    format!(
        "{}table inet {TABLE} {{
            chain prerouting_nat {{
                type nat hook prerouting priority -110;
                ip daddr {} {DNS} {} dnat ip to {server}
            }}
        }}\n",
        delete_table(),
        set([NAME_SERVER, BARE_FIRST_NAME_SERVER]),
        from_container(uplinks),
    )
}

fn live_elements(live: &BTreeSet<Ipv4Addr>) -> String {
    if live.is_empty() {
        return String::new();
    }
    format!("add element inet {TABLE} live {}\n", set(live))
}

fn lease_elements() -> String {
    let elements = ["ipv4", "ipv6"].map(|family| format!("{family} timeout {LEASE_SECONDS}s"));
    format!("add element inet {TABLE} lease {}\n", set(elements))
}

/// Returns a script that deletes the table. It adds the table first, because deleting a missing table fails.
fn delete_table() -> String {
    format!("add table inet {TABLE}\ndelete table inet {TABLE}\n")
}

/// Matches the packets from a local bridge whose source address belongs to that bridge. `uplinks` are excluded, because
/// they have a default route and carry outside traffic.
fn from_container(uplinks: &BTreeSet<String>) -> String {
    let not_uplink: String = uplinks.iter().map(|name| format!("iifname != \"{name}\" ")).collect();
    format!("meta iifkind \"bridge\" {not_uplink}fib saddr . iif oif exists")
}

fn set(elements: impl IntoIterator<Item = impl Display>) -> String {
    let elements: Vec<String> = elements.into_iter().map(|element| element.to_string()).collect();
    format!("{{ {} }}", elements.join(", "))
}
