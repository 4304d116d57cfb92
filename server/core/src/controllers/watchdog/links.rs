//! Finds the nodes that are up, but whose tasks the clients may not reach.

use std::collections::{BTreeMap, BTreeSet};

use proto::catalog::NEIGHBORS;
use proto::ids::NodeId;

use super::Pass;
use crate::state::{FLAP_WINDOW, LinkFault, NodeRecord, WatchdogStep};

/// An operator may restart an agent twice.
const FLAPPING_LOSSES: u8 = 3;

/// The report of a single peer does not show which end has the fault.
const MIN_WITNESSES: usize = 2;

impl Pass<'_> {
    pub(super) fn watch_links(&mut self) {
        let nodes = &self.state.nodes;
        let reports = self.state.link_reports();
        let witnesses = |node: &NodeRecord| -> BTreeSet<NodeId> {
            let peers =
                reports.get(node.identity.name.as_str()).into_iter().flatten().map(|report| report.peer);
            peers.filter(|peer| peer.is_up() && node.is_up()).map(|peer| peer.identity.id).collect()
        };

        let mut faults = BTreeMap::new();
        for (id, node) in nodes.iter() {
            if node.losses >= FLAPPING_LOSSES && self.now.since(node.since) < FLAP_WINDOW {
                faults.insert(*id, LinkFault::Flapping);
            } else if self.is_isolated(node, &witnesses(node)) {
                faults.insert(*id, LinkFault::Isolated);
            }
        }

        // The cause is then the servers or a common firewall, and moves would only add load.
        if faults.len() > nodes.len() / 2 {
            faults.clear();
        }

        for (id, node) in nodes.iter() {
            let is_partitioned = witnesses(node).iter().any(|peer| !faults.contains_key(peer));
            let fault = faults.get(id).copied().or(is_partitioned.then_some(LinkFault::Partitioned));
            if fault != node.link_fault() {
                self.steps.push(WatchdogStep::SetLinkFault(*id, fault));
            }
        }
    }

    fn is_isolated(&self, node: &NodeRecord, witnesses: &BTreeSet<NodeId>) -> bool {
        if witnesses.is_empty() {
            return false;
        }

        let peers = || self.state.nodes.iter().filter(|(id, peer)| peer.is_up() && **id != node.identity.id);
        // An idle node has no links.
        let busy = peers().filter(|(id, peer)| peer.alloc_count > 0 || witnesses.contains(id));
        let mut busy = Vec::from_iter(busy.map(|(id, _)| *id));
        let is_majority = witnesses.len() > busy.len() / 2;

        // In a larger cluster, only the neighbors are sure to have a link.
        busy.sort_by_key(|id| node.identity.id.0.wrapping_sub(id.0));
        let neighbors_agree = busy.iter().take(NEIGHBORS).all(|id| witnesses.contains(id));

        witnesses.len() >= MIN_WITNESSES.min(peers().count()) && (is_majority || neighbors_agree)
    }
}
