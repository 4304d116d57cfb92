//! Decides which copy gets a connection, and which virtual addresses have such a copy.

use core::net::Ipv4Addr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::catalog::{Catalog, CopyEntry, CopyFault, GroupEntry, GroupKey, Target};
use proto::ids::{AllocId, NodeId};

/// A copy that may get a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub alloc: AllocId,
    pub node: NodeId,
    /// Lower is better. A copy of a group has rank 1 if it has a fault.
    pub rank: usize,
}

/// The health that the nodes have announced, with an index of the catalog. The cost of a change depends only on the
/// node and the groups that it affects.
#[derive(Debug, Default)]
pub struct Routes {
    /// The ready allocations of each reachable node.
    ready: BTreeMap<NodeId, BTreeSet<AllocId>>,
    /// The catalog's copies by node. No inner map is empty.
    hosts: BTreeMap<NodeId, BTreeMap<AllocId, Arc<GroupKey>>>,
    groups: BTreeMap<Arc<GroupKey>, Route>,
    /// The groups that the next refresh must visit.
    stale: BTreeSet<GroupKey>,
}

#[derive(Debug, Default)]
struct Route {
    /// The group's entries in `Routes::hosts`.
    copies: Vec<(NodeId, AllocId)>,
    /// The addresses of the group and its slots that have a candidate.
    live: Vec<Ipv4Addr>,
    /// The position in the round robin.
    turn: usize,
}

/// The addresses of the groups that a refresh has visited.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LiveChanges {
    /// The addresses that have a candidate now.
    pub live: BTreeSet<Ipv4Addr>,
    /// The addresses that have lost their last candidate.
    pub lost: BTreeSet<Ipv4Addr>,
}

impl Routes {
    /// Replaces the ready allocations of a node. `None` means that the node is unreachable.
    pub fn set_ready(&mut self, node: NodeId, ready: Option<BTreeSet<AllocId>>) {
        let before = self.ready.remove(&node);
        if let Some(copies) = self.hosts.get(&node) {
            let changed: Vec<_> = match (&before, &ready) {
                (Some(before), Some(now)) => {
                    before.symmetric_difference(now).filter_map(|id| copies.get(id)).collect()
                }
                (None, None) => Vec::new(),
                _ => copies.values().collect(),
            };
            self.stale.extend(changed.into_iter().map(|key| GroupKey::clone(key)));
        }

        if let Some(ready) = ready {
            self.ready.insert(node, ready);
        }
    }

    /// Returns the nodes that had a copy at the last refresh.
    pub fn hosts(&self) -> impl Iterator<Item = NodeId> {
        self.hosts.keys().copied()
    }

    /// Visits the groups in `changed`, and those that [`Self::set_ready`] has affected since the last call.
    pub fn refresh(&mut self, catalog: &Catalog, mut changed: BTreeSet<GroupKey>) -> LiveChanges {
        changed.append(&mut self.stale);

        let mut changes = LiveChanges::default();
        for key in changed {
            let before = self.groups.remove(&key).unwrap_or_default();
            changes.lost.extend(before.live);
            self.remove_from_hosts(&before.copies);

            let Some(entry) = catalog.groups().get(&key).filter(|entry| !entry.copies.is_empty()) else {
                continue;
            };
            let key = Arc::new(key);
            let copies: Vec<_> = entry.copies.iter().map(|(alloc, copy)| (copy.node, *alloc)).collect();
            for (node, alloc) in &copies {
                self.hosts.entry(*node).or_default().insert(*alloc, key.clone());
            }

            let live = self.live_addresses(entry);
            changes.live.extend(&live);
            self.groups.insert(key, Route { copies, live, turn: before.turn });
        }

        changes.lost.retain(|address| !changes.live.contains(address));
        changes
    }

    fn remove_from_hosts(&mut self, copies: &[(NodeId, AllocId)]) {
        for (node, alloc) in copies {
            let on_node = self.hosts.entry(*node).or_default();
            on_node.remove(alloc);
            if on_node.is_empty() {
                self.hosts.remove(node);
            }
        }
    }

    /// A slot needs only a copy on a reachable node. The group's own address needs a copy that serves.
    fn live_addresses(&self, entry: &GroupEntry) -> Vec<Ipv4Addr> {
        let mut live: Vec<Ipv4Addr> = entry
            .copies
            .values()
            .filter(|copy| self.is_reachable(copy))
            .filter_map(|copy| entry.slots.get(copy.slot as usize).copied())
            .collect();
        if entry.copies.iter().any(|(id, copy)| self.is_serving(*id, copy)) {
            live.extend(entry.address);
        }
        live
    }

    fn is_reachable(&self, copy: &CopyEntry) -> bool {
        self.ready.contains_key(&copy.node)
    }

    fn is_ready(&self, alloc: AllocId, copy: &CopyEntry) -> bool {
        self.ready.get(&copy.node).is_some_and(|ready| ready.contains(&alloc))
    }

    fn is_serving(&self, alloc: AllocId, copy: &CopyEntry) -> bool {
        copy.is_eligible && self.is_ready(alloc, copy)
    }

    /// Returns the eligible and ready copies of a group, or all copies of a slot, that are on reachable nodes.
    ///
    /// While a replacement overlaps, a slot prefers a ready copy, then an eligible one, and then the older one.
    #[must_use]
    pub fn candidates(&self, catalog: &Catalog, target: &Target) -> Vec<Candidate> {
        let copies = catalog.groups().get(&target.group).into_iter().flat_map(|entry| &entry.copies);
        let Some(slot) = target.slot else {
            return copies
                .filter(|(id, copy)| self.is_serving(**id, copy))
                .map(|(id, copy)| Candidate {
                    alloc: *id,
                    node: copy.node,
                    rank: usize::from(copy.fault.is_some()),
                })
                .collect();
        };

        let mut in_slot: Vec<_> =
            copies.filter(|(_, copy)| copy.slot == slot && self.is_reachable(copy)).collect();
        // The sort is stable, so equal copies stay in the order of their IDs.
        in_slot.sort_by_key(|(id, copy)| (!self.is_ready(**id, copy), !copy.is_eligible));
        in_slot
            .into_iter()
            .enumerate()
            .map(|(rank, (id, copy))| Candidate { alloc: *id, node: copy.node, rank })
            .collect()
    }

    /// Returns whether a group's address without a candidate is likely to get one soon. That is assumed if a
    /// reachable node has a copy that is not listed as failing its checks, because such a copy is probably
    /// stopping or starting. Always false for the address of a slot.
    #[must_use]
    pub fn expects_copy(&self, catalog: &Catalog, address: Ipv4Addr) -> bool {
        let Some(target) = catalog.target(address) else { return false };
        if target.slot.is_some() {
            return false;
        }

        let Some(entry) = catalog.groups().get(&target.group) else { return false };
        entry.copies.values().any(|copy| copy.fault != Some(CopyFault::Checks) && self.is_reachable(copy))
    }

    /// Returns the ready allocations that a node has announced.
    pub fn ready_on(&self, node: NodeId) -> impl Iterator<Item = AllocId> {
        self.ready.get(&node).into_iter().flatten().copied()
    }

    /// Counts a connection, and returns the `turn` for [`choose`]. Connections to slots do not shift the group's turns.
    pub fn next_turn(&mut self, target: &Target) -> usize {
        if target.slot.is_some() {
            return 0;
        }

        let Some(route) = self.groups.get_mut(&target.group) else { return 0 };
        route.turn = route.turn.wrapping_add(1);
        route.turn
    }
}

/// Returns the next candidate to try, in round-robin order among the best ones.
///
/// Within a rank, a copy comes last if its node is unreliable (`is_late`), or if the connection has already
/// tried another copy on that node.
#[must_use]
pub fn choose(
    candidates: &[Candidate],
    tried: &[Candidate],
    turn: usize,
    is_late: impl Fn(NodeId) -> bool,
) -> Option<Candidate> {
    let cost = |candidate: &Candidate| Cost {
        rank: candidate.rank,
        is_node_late: is_late(candidate.node),
        is_node_tried: tried.iter().any(|other| other.node == candidate.node),
    };
    let mut best: Vec<_> = candidates
        .iter()
        .filter(|candidate| tried.iter().all(|other| other.alloc != candidate.alloc))
        .map(|candidate| (cost(candidate), *candidate))
        .collect();

    let lowest = best.iter().map(|(cost, _)| *cost).min()?;
    best.retain(|(cost, _)| *cost == lowest);

    let (_, chosen) = best[turn % best.len()];
    Some(chosen)
}

/// Lower is better. The fields are compared in the order of their declaration.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    rank: usize,
    is_node_late: bool,
    is_node_tried: bool,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proto::catalog::Change;
    use proto::ids::JobKey;

    use super::*;

    fn key(number: u64) -> GroupKey {
        GroupKey { job: JobKey::new("default", format!("job{number}")), group: "main".into() }
    }

    /// Each copy is its allocation, node, slot and eligibility.
    fn entry(number: u64, copies: &[(u64, u64, u32, bool)]) -> GroupEntry {
        let address = |index| Ipv4Addr::from_bits(number as u32 * 4 + index);
        let copy = |&(alloc, node, slot, is_eligible)| {
            (
                AllocId(alloc),
                CopyEntry { node: NodeId(node), slot, is_eligible, fault: None, services: vec![] },
            )
        };
        let copies = copies.iter().map(copy).collect();
        GroupEntry {
            address: Some(address(0)),
            slots: vec![address(1), address(2)],
            copies,
            ..GroupEntry::default()
        }
    }

    fn ready(allocs: impl IntoIterator<Item = u64>) -> Option<BTreeSet<AllocId>> {
        Some(allocs.into_iter().map(AllocId).collect())
    }

    /// Returns the allocations in the order in which a connection would try them.
    fn order(candidates: &[Candidate], turn: usize, late: u64) -> Vec<u64> {
        let mut tried = Vec::new();
        while let Some(next) = choose(candidates, &tried, turn, |node| node.0 == late) {
            tried.push(next);
        }
        tried.iter().map(|it| it.alloc.0).collect()
    }

    #[test]
    fn group_takes_turns_and_slot_prefers_the_ready_copy() {
        let (mut catalog, mut routes) = (Catalog::default(), Routes::default());
        let copies = [
            (1, 1, 0, true),
            (2, 1, 1, true),
            (3, 2, 1, true),
            (4, 2, 0, false),
            (5, 2, 0, true),
            (6, 3, 0, true),
        ];
        catalog.apply(Change::Group(key(0), Some(entry(0, &copies))));
        routes.set_ready(NodeId(1), ready([1, 2, 6]));
        routes.set_ready(NodeId(2), ready([3, 4]));
        let of = |slot| routes.candidates(&catalog, &Target { group: key(0), slot });
        assert_eq!([0, 1, 2].map(|turn| order(&of(None), turn, 0)), [[1, 3, 2], [2, 3, 1], [3, 1, 2]]);
        assert_eq!(order(&of(None), 0, 1), [3, 1, 2]);
        for turn in 0..3 {
            assert_eq!(order(&of(Some(0)), turn, 1), [1, 4, 5]);
            assert_eq!(order(&of(Some(1)), turn, 0), [2, 3]);
        }
    }

    #[test]
    fn change_of_health_visits_one_group() {
        let (mut catalog, mut routes) = (Catalog::default(), Routes::default());
        (0..1_000).for_each(|it| catalog.apply(Change::Group(key(it), Some(entry(it, &[(it, 1, 0, true)])))));
        routes.set_ready(NodeId(1), ready(0..1_000));
        assert_eq!(routes.refresh(&catalog, (0..1_000).map(key).collect()).live.len(), 2_000);
        routes.set_ready(NodeId(1), ready(1..1_000));
        let expected =
            LiveChanges { live: [Ipv4Addr::from_bits(1)].into(), lost: [Ipv4Addr::from_bits(0)].into() };
        assert_eq!(routes.refresh(&catalog, BTreeSet::new()), expected);
    }

    proptest! {
        #[test]
        fn live_addresses_are_those_with_a_candidate(steps in prop::collection::vec((
            0..3u64,
            prop::option::of(prop::option::of(prop::collection::vec((0..3u64, 0..3u64, 0..2u32, any::<bool>()), 0..3))),
            prop::option::of(prop::collection::vec(0..9u64, 0..9)),
        ), 0..30)) {
            let (mut catalog, mut routes, mut live) = (Catalog::default(), Routes::default(), BTreeSet::new());
            for (number, change, allocs) in steps {
                let mut changed = BTreeSet::new();
                if let Some(mut copies) = change {
                    copies.iter_mut().flatten().for_each(|copy| copy.0 += number * 3);
                    catalog.apply(Change::Group(key(number), copies.map(|copies| entry(number, &copies))));
                    changed.insert(key(number));
                } else {
                    routes.set_ready(NodeId(number), allocs.and_then(ready));
                }
                let changes = routes.refresh(&catalog, changed);
                live = &(&live - &changes.lost) | &changes.live;
                let has_candidate = |it: &Ipv4Addr| catalog.target(*it).is_some_and(|it| !routes.candidates(&catalog, it).is_empty());
                prop_assert_eq!(&live, &(0..12).map(Ipv4Addr::from_bits).filter(has_candidate).collect());
                let hosts: BTreeSet<_> = catalog.groups().values().flat_map(|it| it.copies.values()).map(|it| it.node).collect();
                prop_assert_eq!(routes.hosts().collect::<BTreeSet<_>>(), hosts);
            }
        }
    }
}
