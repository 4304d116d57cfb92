//! Finds the nodes that are up, but whose tasks the clients may not reach.

use std::collections::{BTreeMap, BTreeSet};

use proto::catalog::UNREACHABLE_PREFIX;
use proto::ids::NodeId;

use super::Pass;
use crate::state::{FLAP_WINDOW, LinkFault, NodeRecord, WatchdogStep};

/// An operator may restart an agent twice.
const FLAPPING_LOSSES: u8 = 3;

/// The report of a single peer does not show which end has the fault.
const MIN_WITNESSES: usize = 2;

impl<'s> Pass<'s> {
    pub(super) fn watch_links(&mut self) {
        let nodes = &self.state.nodes;
        let witnesses = self.witnesses();

        let mut faults = BTreeMap::new();
        for (id, node) in nodes.iter() {
            if node.losses >= FLAPPING_LOSSES && self.now.since(node.since) < FLAP_WINDOW {
                faults.insert(*id, LinkFault::Flapping);
            } else if witnesses
                .get(node.identity.name.as_str())
                .is_some_and(|peers| self.is_isolated(node, peers))
            {
                faults.insert(*id, LinkFault::Isolated);
            }
        }

        // The cause is then the servers or a common firewall, and moves would only add load.
        if faults.len() > nodes.len() / 2 {
            faults.clear();
        }

        for (id, node) in nodes.iter() {
            let fault = faults.get(id).copied();
            if fault != node.link_fault() {
                self.steps.push(WatchdogStep::SetLinkFault(*id, fault));
            }
        }
    }

    /// Returns the peers that cannot reach a node, by the name of that node.
    fn witnesses(&self) -> BTreeMap<&'s str, BTreeSet<NodeId>> {
        let mut witnesses = BTreeMap::<_, BTreeSet<_>>::new();
        for (id, peer) in self.state.nodes.iter().filter(|(_, peer)| peer.is_up()) {
            for (_, name) in
                peer.monitored.iter().filter_map(|condition| condition.name.split_once(UNREACHABLE_PREFIX))
            {
                witnesses.entry(name).or_default().insert(*id);
            }
        }
        witnesses
    }

    fn is_isolated(&self, node: &NodeRecord, witnesses: &BTreeSet<NodeId>) -> bool {
        let peers = || self.state.nodes.iter().filter(|(id, peer)| peer.is_up() && **id != node.identity.id);
        // An idle node has no links.
        let linked = peers().filter(|(id, peer)| peer.alloc_count > 0 || witnesses.contains(id)).count();

        node.is_up() && witnesses.len() >= MIN_WITNESSES.min(peers().count()) && witnesses.len() > linked / 2
    }
}
