//! The data that no slot is bound to: old copies, incomplete copies, and the volumes of purged jobs.

use std::collections::BTreeSet;

use proto::ids::{JobKey, NodeId};
use proto::model::{Group, Volume};
use serde::{Deserialize, Serialize};

use super::{Slot, Volumes};
use crate::state::State;

/// Data on a node that no slot is bound to. It stays until `minijob volume rm`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnboundVolume {
    pub job: JobKey,
    pub slot: Slot,
    pub volume: Volume,
    pub reason: Unbound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unbound {
    /// The slot has moved to another node.
    Old,
    /// A move or a restore to this node has not finished.
    Incomplete,
    /// The job was purged. A new job may use the data.
    Purged,
}

impl Volumes {
    /// Returns the unbound data with this name on a node.
    #[must_use]
    pub fn unbound(&self, name: &str, node: NodeId) -> Option<&UnboundVolume> {
        self.unbound.get(&(name.to_owned(), node)).map(AsRef::as_ref)
    }

    /// Returns all unbound data, ordered by name and node.
    pub fn all_unbound(&self) -> impl Iterator<Item = (&str, NodeId, &UnboundVolume)> {
        self.unbound.iter().map(|((name, node), copy)| (name.as_str(), *node, copy.as_ref()))
    }
}

impl State {
    /// Returns the nodes on which `spec` would start with an old or incomplete copy of its data.
    #[must_use]
    pub fn nodes_with_stale_data(&self, namespace: &str, spec: &Group) -> BTreeSet<NodeId> {
        let names = spec.data_volumes().map(|volume| volume.source.name().to_owned());
        let copies = names.flat_map(|name| {
            self.volumes.unbound.range((name.clone(), NodeId(0))..=(name, NodeId(u64::MAX)))
        });
        let stale = copies.filter(|(_, it)| it.reason != Unbound::Purged && it.job.namespace == namespace);
        stale.filter(|_| !spec.kind.is_per_node()).map(|((_, node), _)| *node).collect()
    }
}
