//! Decides to which nodes a node keeps a link, so that its idle cost depends on the services that its tasks use.

use core::net::Ipv4Addr;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use proto::catalog::{Catalog, GroupKey, NEIGHBORS};
use proto::ids::NodeId;
use proto::time::BootTime;

/// A daily job still finds its links open.
const RETENTION: Duration = Duration::from_hours(25);

/// The groups that this node uses.
#[derive(Debug, Default)]
pub struct Interest {
    used: BTreeMap<GroupKey, Use>,
    /// This node, and the nodes whose links have answered or failed.
    known: BTreeSet<NodeId>,
}

#[derive(Debug)]
struct Use {
    last: BootTime,
    /// Whether all nodes of the group have been known at some time since the first use.
    is_settled: bool,
}

impl Interest {
    pub fn record_use(&mut self, group: &GroupKey, now: BootTime) {
        match self.used.get_mut(group) {
            Some(used) => used.last = now,
            None => {
                self.used.insert(group.clone(), Use { last: now, is_settled: false });
            }
        }
    }

    /// Returns whether the health of a used group is known.
    #[must_use]
    pub fn is_settled(&self, group: &GroupKey) -> bool {
        self.used.get(group).is_some_and(|used| used.is_settled)
    }

    /// Returns the nodes of the used groups, and the neighbors.
    #[must_use]
    pub fn wanted_nodes(&self, catalog: &Catalog, own: NodeId) -> BTreeSet<NodeId> {
        // These links reveal a closed firewall before a task meets it, and whether the copies of a lost node still serve.
        let neighbors = |is_up: bool| {
            let ring = catalog.nodes().range(own..).chain(catalog.nodes().range(..own));
            let busy =
                ring.filter(move |(id, node)| **id != own && node.is_up == is_up && !node.jobs.is_empty());
            busy.map(|(id, _)| *id).take(NEIGHBORS)
        };

        let of_groups = self.used.keys().flat_map(|group| nodes_of(catalog, group));
        of_groups.chain(neighbors(true)).chain(neighbors(false)).collect()
    }

    /// Sets the known nodes, and forgets old uses. Returns whether that affects [`Self::presumed_live`].
    pub fn update(&mut self, catalog: &Catalog, known: BTreeSet<NodeId>, now: BootTime) -> bool {
        let count = self.used.len();
        self.used.retain(|_, used| now.since(used.last) < RETENTION);
        let mut is_changed = self.used.len() != count || self.known != known;
        self.known = known;

        for (group, used) in self.used.iter_mut().filter(|(_, used)| !used.is_settled) {
            used.is_settled = nodes_of(catalog, group).all(|node| self.known.contains(&node));
            is_changed |= used.is_settled;
        }
        is_changed
    }

    /// Returns the addresses of the groups whose health is unknown. They must accept connections, because a client may
    /// have resolved them before this process started.
    pub fn presumed_live(&self, catalog: &Catalog) -> impl Iterator<Item = Ipv4Addr> {
        let unknown = catalog.groups().iter().filter(|(group, entry)| {
            entry.copies.values().any(|copy| !self.known.contains(&copy.node)) && !self.is_settled(group)
        });
        unknown
            .flat_map(|(_, entry)| entry.address.iter().chain(&entry.replicas).chain(&entry.slots))
            .copied()
    }
}

/// A node that has left the catalog gets no link.
fn nodes_of(catalog: &Catalog, group: &GroupKey) -> impl Iterator<Item = NodeId> {
    let copies = catalog.groups().get(group).into_iter().flat_map(|entry| entry.copies.values());
    copies.map(|copy| copy.node).filter(|node| catalog.nodes().contains_key(node))
}

#[cfg(test)]
mod tests {
    use proto::catalog::{Change, CopyEntry, GroupEntry, NodeEntry};
    use proto::ids::{AllocId, JobKey};

    use super::*;

    #[test]
    fn links_follow_the_use_of_a_group_and_its_copies() {
        let group = GroupKey { job: JobKey::new("default", "db"), group: "db".into() };
        let place = |node| {
            let copy =
                CopyEntry { node: NodeId(node), slot: 0, is_eligible: true, fault: None, services: vec![] };
            let entry = GroupEntry {
                address: Some([198, 18, 0, 1].into()),
                copies: [(AllocId(1), copy)].into(),
                ..GroupEntry::default()
            };
            Change::Group(group.clone(), Some(entry))
        };
        let mut catalog = Catalog::default();
        for id in 0..100 {
            let entry =
                NodeEntry { is_up: id != 70, jobs: [group.job.clone()].into(), ..NodeEntry::default() };
            catalog.apply(Change::Node(NodeId(id), Some(entry)));
        }
        let view = |interest: &Interest, catalog: &Catalog| {
            let nodes = interest.wanted_nodes(catalog, NodeId(98)).into_iter().map(|node| node.0);
            (Vec::from_iter(nodes), interest.presumed_live(catalog).count())
        };

        let mut interest = Interest::default();
        catalog.apply(place(50));
        assert_eq!(view(&interest, &catalog), (vec![0, 1, 70, 99], 1));

        interest.record_use(&group, BootTime(0));
        assert_eq!(view(&interest, &catalog), (vec![0, 1, 50, 70, 99], 1));

        assert!(interest.update(&catalog, [NodeId(50)].into(), BootTime(0)));
        catalog.apply(place(60));
        assert_eq!(
            view(&interest, &catalog),
            (vec![0, 1, 60, 70, 99], 0),
            "a new copy is not presumed to be ready"
        );

        assert!(interest.update(&catalog, [NodeId(50)].into(), BootTime(0).plus(RETENTION)));
        assert_eq!(view(&interest, &catalog), (vec![0, 1, 70, 99], 1));
    }
}
