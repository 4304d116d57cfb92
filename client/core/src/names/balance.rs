//! Decides which copy gets a connection, and which virtual addresses have such a copy.

use core::net::Ipv4Addr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::catalog::{Catalog, CopyEntry, CopyFault, GroupEntry, GroupKey, Selector, Target};
use proto::ids::{AllocId, NodeId};
use proto::model::{ReplicationRole, claimants};

use super::{CopyStatus, CopyStatuses, changed_statuses};

/// A copy that may get a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub alloc: AllocId,
    pub node: NodeId,
    /// Lower is better. A copy of a group has rank 1 if it has a fault.
    pub rank: usize,
    /// Whether the copy is chosen for being the primary, so that its demotion ends the connection.
    pub is_primary: bool,
}

/// The health that the nodes have announced, with an index of the catalog. The cost of a change depends only on the
/// node and the groups that it affects.
#[derive(Debug, Default)]
pub struct Routes {
    /// The allocations of each reachable node.
    announced: BTreeMap<NodeId, CopyStatuses>,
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
    /// The last copy that was the only claimant.
    last_primary: Option<AllocId>,
    /// The position in the round robin.
    turn: usize,
    replica_turn: usize,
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
    /// Replaces the announced allocations of a node. `None` means that the node is unreachable.
    pub fn set_statuses(&mut self, node: NodeId, statuses: Option<CopyStatuses>) {
        let before = self.announced.remove(&node);
        if let Some(copies) = self.hosts.get(&node) {
            let changed: Vec<_> = match (&before, &statuses) {
                (Some(before), Some(now)) => {
                    changed_statuses(before, now).filter_map(|(id, _)| copies.get(&id)).collect()
                }
                (None, None) => Vec::new(),
                _ => copies.values().collect(),
            };
            self.stale.extend(changed.into_iter().map(|key| GroupKey::clone(key)));
        }

        if let Some(statuses) = statuses {
            self.announced.insert(node, statuses);
        }
    }

    /// Returns whether a node had a copy at the last refresh.
    #[must_use]
    pub fn has_copies(&self, node: NodeId) -> bool {
        self.hosts.contains_key(&node)
    }

    #[must_use]
    pub fn has_statuses(&self, node: NodeId) -> bool {
        self.announced.contains_key(&node)
    }

    /// Returns the groups whose copy on this node claims to be the primary.
    pub fn claims_on(&self, node: NodeId) -> impl Iterator<Item = &GroupKey> {
        let claims =
            self.announced.get(&node).into_iter().flatten().filter(|(_, status)| status.claims_primary());
        claims.filter_map(move |(id, _)| Some(&**self.hosts.get(&node)?.get(id)?))
    }

    /// Visits the groups in `changed`, and those that [`Self::set_statuses`] has affected since the last call.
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

            let last_primary = match self.claimants(entry, before.last_primary)[..] {
                [only] => Some(only),
                _ => before.last_primary,
            };
            let live = self.live_addresses(entry, last_primary);
            changes.live.extend(&live);
            self.groups.insert(key, Route { copies, live, last_primary, ..before });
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

    /// A slot needs only a copy on a reachable node. The other addresses need a candidate.
    fn live_addresses(&self, entry: &GroupEntry, last_primary: Option<AllocId>) -> Vec<Ipv4Addr> {
        let mut live: Vec<Ipv4Addr> = entry
            .copies
            .values()
            .filter(|copy| self.is_reachable(copy))
            .filter_map(|copy| entry.slots.get(copy.slot as usize).copied())
            .collect();
        if !self.group_candidates(entry, last_primary).is_empty() {
            live.extend(entry.address);
        }
        if !self.serving(entry, Some(ReplicationRole::Replica)).is_empty() {
            live.extend(entry.replicas);
        }
        live
    }

    fn is_reachable(&self, copy: &CopyEntry) -> bool {
        self.announced.contains_key(&copy.node)
    }

    fn status(&self, alloc: AllocId, copy: &CopyEntry) -> CopyStatus {
        self.announced.get(&copy.node).and_then(|statuses| statuses.get(&alloc)).copied().unwrap_or_default()
    }

    fn last_primary(&self, group: &GroupKey) -> Option<AllocId> {
        self.groups.get(group)?.last_primary
    }

    fn claimants(&self, entry: &GroupEntry, last_primary: Option<AllocId>) -> Vec<AllocId> {
        let roles = entry.copies.iter().filter_map(|(id, copy)| Some((*id, self.status(*id, copy).role?)));
        claimants(&Vec::from_iter(roles), last_primary)
    }

    /// Returns whether a copy must lose the connections that it got as the primary. With two claimants, both keep theirs,
    /// because one of them is right.
    #[must_use]
    pub fn is_demoted(&self, catalog: &Catalog, group: &GroupKey, alloc: AllocId) -> bool {
        let entry = catalog.groups().get(group);
        entry.is_none_or(|entry| !self.claimants(entry, self.last_primary(group)).contains(&alloc))
    }

    /// Returns the copies on reachable nodes to which a name leads.
    #[must_use]
    pub fn candidates(&self, catalog: &Catalog, target: &Target) -> Vec<Candidate> {
        let Some(entry) = catalog.groups().get(&target.group) else { return Vec::new() };
        match target.selector {
            Selector::Group => self.group_candidates(entry, self.last_primary(&target.group)),
            Selector::Replicas => self.serving(entry, Some(ReplicationRole::Replica)),
            Selector::Slot(slot) => self.slot_candidates(entry, slot),
        }
    }

    /// A primary gets connections until it stops, even if it is unhealthy. While a deployment adds the `primary` check,
    /// the copies without it serve until another one claims the role.
    fn group_candidates(&self, entry: &GroupEntry, last_primary: Option<AllocId>) -> Vec<Candidate> {
        match self.claimants(entry, last_primary)[..] {
            [] => self.serving(entry, None),
            [alloc] => vec![Candidate { alloc, node: entry.copies[&alloc].node, rank: 0, is_primary: true }],
            _ => Vec::new(),
        }
    }

    /// Returns the eligible and ready copies that have this role.
    fn serving(&self, entry: &GroupEntry, role: Option<ReplicationRole>) -> Vec<Candidate> {
        let wanted = CopyStatus { is_ready: true, role };
        let copies =
            entry.copies.iter().filter(|(id, copy)| copy.is_eligible && self.status(**id, copy) == wanted);
        copies
            .map(|(id, copy)| Candidate {
                alloc: *id,
                node: copy.node,
                rank: usize::from(copy.fault.is_some()),
                is_primary: false,
            })
            .collect()
    }

    /// While a replacement overlaps, a slot prefers a ready copy, then an eligible one, and then the older one.
    fn slot_candidates(&self, entry: &GroupEntry, slot: u32) -> Vec<Candidate> {
        let mut in_slot: Vec<_> =
            entry.copies.iter().filter(|(_, copy)| copy.slot == slot && self.is_reachable(copy)).collect();
        // The sort is stable, so equal copies stay in the order of their IDs.
        in_slot.sort_by_key(|(id, copy)| (!self.status(**id, copy).is_ready, !copy.is_eligible));
        in_slot
            .into_iter()
            .enumerate()
            .map(|(rank, (id, copy))| Candidate { alloc: *id, node: copy.node, rank, is_primary: false })
            .collect()
    }

    /// Returns whether a group's address without a candidate is likely to get one soon. That is assumed if a
    /// reachable node has a copy that is not listed as failing its checks, because such a copy is probably
    /// stopping or starting, or a copy that could be promoted. Always false for the address of a slot or of the replicas.
    #[must_use]
    pub fn expects_copy(&self, catalog: &Catalog, address: Ipv4Addr) -> bool {
        let Some(target) = catalog.target(address) else { return false };
        if target.selector != Selector::Group {
            return false;
        }

        let Some(entry) = catalog.groups().get(&target.group) else { return false };
        let mut reachable = entry.copies.iter().filter(|(_, copy)| self.is_reachable(copy));
        reachable
            .any(|(id, copy)| copy.fault != Some(CopyFault::Checks) || self.status(*id, copy).role.is_some())
    }

    /// Returns the ready allocations that a node has announced. In a group with roles, only the primary counts.
    pub fn serving_on(&self, node: NodeId) -> impl Iterator<Item = AllocId> {
        let last_primary = move |id: &AllocId| self.last_primary(self.hosts.get(&node)?.get(id)?);
        let serves = move |(id, status): &(&AllocId, &CopyStatus)| {
            **status == CopyStatus::READY || (status.claims_primary() && last_primary(id) == Some(**id))
        };
        self.announced.get(&node).into_iter().flatten().filter(serves).map(|(id, _)| *id)
    }

    /// Counts a connection, and returns the `turn` for [`choose`]. Connections to a slot or to the primary do not shift
    /// the turns of the other copies.
    pub fn next_turn(&mut self, target: &Target) -> usize {
        let Some(route) = self.groups.get_mut(&target.group) else { return 0 };
        let turn = match target.selector {
            Selector::Group => &mut route.turn,
            Selector::Replicas => &mut route.replica_turn,
            Selector::Slot(_) => return 0,
        };

        *turn = turn.wrapping_add(1);
        *turn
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

    fn ready(allocs: impl IntoIterator<Item = u64>) -> Option<CopyStatuses> {
        Some(allocs.into_iter().map(|id| (AllocId(id), CopyStatus::READY)).collect())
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
        routes.set_statuses(NodeId(1), ready([1, 2, 6]));
        routes.set_statuses(NodeId(2), ready([3, 4]));
        let of = |selector| routes.candidates(&catalog, &Target { group: key(0), selector });
        assert_eq!(
            [0, 1, 2].map(|turn| order(&of(Selector::Group), turn, 0)),
            [[1, 3, 2], [2, 3, 1], [3, 1, 2]]
        );
        assert_eq!(order(&of(Selector::Group), 0, 1), [3, 1, 2]);
        for turn in 0..3 {
            assert_eq!(order(&of(Selector::Slot(0)), turn, 1), [1, 4, 5]);
            assert_eq!(order(&of(Selector::Slot(1)), turn, 0), [2, 3]);
        }
    }

    #[test]
    fn change_of_health_visits_one_group() {
        let (mut catalog, mut routes) = (Catalog::default(), Routes::default());
        (0..1_000).for_each(|it| catalog.apply(Change::Group(key(it), Some(entry(it, &[(it, 1, 0, true)])))));
        routes.set_statuses(NodeId(1), ready(0..1_000));
        assert_eq!(routes.refresh(&catalog, (0..1_000).map(key).collect()).live.len(), 2_000);
        routes.set_statuses(NodeId(1), ready(1..1_000));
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
                    routes.set_statuses(NodeId(number), allocs.and_then(ready));
                }
                let changes = routes.refresh(&catalog, changed);
                live = &(&live - &changes.lost) | &changes.live;
                let has_candidate = |it: &Ipv4Addr| catalog.target(*it).is_some_and(|it| !routes.candidates(&catalog, it).is_empty());
                prop_assert_eq!(&live, &(0..12).map(Ipv4Addr::from_bits).filter(has_candidate).collect());
                let hosts: BTreeSet<_> = catalog.groups().values().flat_map(|it| it.copies.values()).map(|it| it.node).collect();
                prop_assert_eq!(routes.hosts.keys().copied().collect::<BTreeSet<_>>(), hosts);
            }
        }
    }
}
