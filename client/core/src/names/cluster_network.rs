//! Resolves the names on cluster networks, as Docker Swarm does on its overlay networks.

use core::net::Ipv4Addr;
use std::collections::BTreeSet;

use proto::catalog::{Catalog, CopyEntry, DOMAIN, GroupEntry, GroupKey};
use proto::ids::JobKey;

/// A container's host name with this placeholder refers to one slot.
const SLOT_NUMBER: &str = "${alloc.number}";
/// A host name with one of these placeholders refers to the copies on one node.
const NODE_HOSTNAME: &str = "${attr.hostname}";
const NODE_NAME: &str = "${node.name}";

/// Returns the addresses of a name, or `None` if no group on the caller's cluster networks has it. The caller's job
/// takes precedence over the other jobs of its namespace.
pub(super) fn resolve(catalog: &Catalog, caller: &GroupKey, labels: &[&str]) -> Option<Vec<Ipv4Addr>> {
    let joined = &catalog.groups().get(caller)?.cluster_networks;
    // An alias must not replace the full name of another service.
    if joined.is_empty() || matches!(labels, [_, _, .., DOMAIN]) {
        return None;
    }

    let name = labels.join(".");
    let namespace = &caller.job.namespace;
    let first = GroupKey { job: JobKey::new(namespace, ""), group: String::new() };
    let in_namespace = catalog.groups().range(first..).take_while(|(key, _)| key.job.namespace == *namespace);

    // An empty set means that an alias matches, but has no address.
    let mut of_own_job: Option<BTreeSet<Ipv4Addr>> = None;
    let mut of_others: Option<BTreeSet<Ipv4Addr>> = None;
    for (key, entry) in in_namespace {
        let found = if key.job == caller.job { &mut of_own_job } else { &mut of_others };
        let common_networks =
            entry.cluster_networks.iter().filter(|(network, _)| joined.contains_key(*network));
        for (network, aliases) in common_networks {
            let spellings = [Some(name.as_str()), without_network(&name, network)].into_iter().flatten();
            let pairs = spellings.flat_map(|name| aliases.iter().map(move |alias| (name, alias)));
            for addresses in pairs.filter_map(|(name, alias)| addresses(catalog, entry, alias, name)) {
                found.get_or_insert_default().extend(addresses);
            }
        }
    }

    of_own_job.or(of_others).map(Vec::from_iter)
}

/// Returns the first part of `NAME.NETWORK`.
fn without_network<'n>(name: &'n str, network: &str) -> Option<&'n str> {
    name.rsplit_once('.').filter(|(_, last)| last.eq_ignore_ascii_case(network)).map(|(name, _)| name)
}

/// Returns the addresses that a name has through one alias of a group, or `None` if the alias does not match.
fn addresses(catalog: &Catalog, entry: &GroupEntry, alias: &str, name: &str) -> Option<Vec<Ipv4Addr>> {
    if name == alias {
        return Some(Vec::from_iter(entry.address));
    }

    if name.strip_prefix("tasks.") == Some(alias) {
        let copies = entry.copies.values().filter(|copy| copy.is_eligible);
        return Some(copies.filter_map(|copy| entry.slots.get(copy.slot as usize).copied()).collect());
    }

    if alias.contains(NODE_HOSTNAME) || alias.contains(NODE_NAME) {
        return addresses_by_node(catalog, entry, alias, name);
    }

    let (before, after) = alias.split_once(SLOT_NUMBER)?;
    let number: usize = name.strip_prefix(before)?.strip_suffix(after)?.parse().ok()?;
    // The numbers start at 1, and the slots at 0.
    let slot = number.checked_sub(1)?;
    Some(vec![*entry.slots.get(slot)?])
}

/// Returns the slots of the copies whose host name, which depends on their node, is `name`.
fn addresses_by_node(
    catalog: &Catalog,
    entry: &GroupEntry,
    hostname: &str,
    name: &str,
) -> Option<Vec<Ipv4Addr>> {
    let has_name = |copy: &&CopyEntry| {
        let Some(node) = catalog.nodes().get(&copy.node) else { return false };
        let on_node = hostname.replace(NODE_HOSTNAME, &node.hostname).replace(NODE_NAME, &node.name);
        on_node.replace(SLOT_NUMBER, &(copy.slot + 1).to_string()).eq_ignore_ascii_case(name)
    };

    let copies = entry.copies.values().filter(has_name);
    let slots: Vec<Ipv4Addr> =
        copies.filter_map(|copy| entry.slots.get(copy.slot as usize).copied()).collect();
    (!slots.is_empty()).then_some(slots)
}

#[cfg(test)]
mod tests {
    use proto::catalog::{Change, NodeEntry};
    use proto::ids::{AllocId, NodeId};

    use super::*;

    fn key(path: &str) -> GroupKey {
        let [namespace, job, group] = path.split('/').collect::<Vec<_>>()[..] else { panic!("{path}") };
        GroupKey { job: JobKey::new(namespace, job), group: group.into() }
    }

    /// Each group has the three slots after its address. The copy in the last slot is stopping.
    fn catalog() -> Catalog {
        let mut catalog = Catalog::default();
        for id in 0..4 {
            let node =
                NodeEntry { name: format!("n{id}"), hostname: format!("VM{id}"), ..NodeEntry::default() };
            catalog.apply(Change::Node(NodeId(id), Some(node)));
        }
        for (address, path, networks, aliases) in [
            (10, "prod/shop/web", "back proxy", "web shop_web"),
            (20, "prod/shop/db", "back", "db shop_db pg${alloc.number}"),
            (30, "prod/blog/web", "proxy", "web blog_web db.prod.internal"),
            (40, "prod/edge/nginx", "proxy", "nginx"),
            (50, "test/wiki/web", "proxy", "web wiki_web"),
            (70, "prod/shop/peer", "back", "${attr.hostname} on-${node.name}"),
            (60, "prod/plain/plain", "", ""),
        ] {
            let network = |name: &str| (name.to_owned(), aliases.split(' ').map(str::to_owned).collect());
            let copy = |slot| CopyEntry {
                node: NodeId(u64::from(slot)),
                slot,
                is_eligible: slot < 2,
                fault: None,
                services: vec![],
            };
            let entry = GroupEntry {
                address: Some(Ipv4Addr::from_bits(address)),
                slots: (1..=3).map(|slot| Ipv4Addr::from_bits(address + slot)).collect(),
                cluster_networks: networks.split_whitespace().map(network).collect(),
                copies: (0..3).map(|slot| (AllocId(u64::from(slot)), copy(slot))).collect(),
                ..GroupEntry::default()
            };
            catalog.apply(Change::Group(key(path), Some(entry)));
        }
        catalog
    }

    #[test]
    fn names_resolve_on_common_networks_of_a_namespace() {
        for (caller, name, expected) in [
            ("prod/shop/web", "web", &[10][..]),
            ("prod/shop/web", "shop_db", &[20]),
            ("prod/shop/web", "db.back", &[20]),
            ("prod/shop/web", "db.proxy", &[]),
            ("prod/shop/web", "tasks.db", &[21, 22]),
            ("prod/shop/web", "tasks.blog_web", &[31, 32]),
            ("prod/shop/web", "db.prod.internal", &[]),
            ("prod/shop/db", "pg3", &[23]),
            ("prod/shop/db", "pg0", &[]),
            ("prod/shop/db", "vm1", &[72]),
            ("prod/shop/db", "on-n0", &[71]),
            ("prod/shop/db", "vm3", &[]),
            ("prod/edge/nginx", "vm1", &[]),
            ("prod/shop/db", "blog_web", &[]),
            ("prod/edge/nginx", "web", &[10, 30]),
            ("prod/edge/nginx", "shop_db", &[]),
            ("prod/edge/nginx", "wiki_web", &[]),
            ("prod/plain/plain", "shop_web", &[]),
        ] {
            let found = resolve(&catalog(), &key(caller), &Vec::from_iter(name.split('.')));
            let found = Vec::from_iter(found.into_iter().flatten().map(Ipv4Addr::to_bits));
            assert_eq!(found, expected, "{name} for {caller}");
        }
    }

    #[test]
    fn jobs_without_a_common_cluster_network_are_separated() {
        let separates = |caller, address| catalog().separates(&key(caller), Ipv4Addr::from_bits(address));
        assert_eq!([10, 20, 21, 60].map(|it| separates("prod/blog/web", it)), [false, true, true, false]);
        assert!(!separates("prod/plain/plain", 20) && !separates("test/wiki/web", 20), "`Access` decides");
    }
}
