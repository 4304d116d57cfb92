//! The moves that precede a drain with `--move-volumes`.
//!
//! The node is not cordoned meanwhile, because a job must be able to start there again if its move fails.

use std::time::Duration;

use proto::encoding::optional_millis;
use proto::ids::{JobKey, NodeId};
use proto::names::alloc_name;
use serde::{Deserialize, Serialize};

use super::{BoundVolume, Volumes};
use crate::state::{Alloc, JobRecord, State};

/// A drain that begins when no volume is bound to its node anymore. All fields but `replace` are passed to
/// that drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evacuation {
    pub actor: String,
    /// Whether a move may replace an old copy.
    pub replace: bool,
    #[serde(with = "optional_millis")]
    pub deadline: Option<Duration>,
    #[serde(with = "optional_millis")]
    pub maintenance_timeout: Option<Duration>,
    pub message: String,
}

impl Volumes {
    #[must_use]
    pub fn evacuation(&self, node: NodeId) -> Option<&Evacuation> {
        self.evacuations.get(&node)
    }

    /// Returns the nodes whose volumes are being moved away.
    pub fn evacuated_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.evacuations.keys().copied()
    }
}

impl State {
    /// Returns the volumes that are bound to a node, ordered by job and slot. Scans all jobs.
    pub fn volumes_on(&self, node: NodeId) -> impl Iterator<Item = (&JobRecord, BoundVolume)> {
        self.jobs.values().flat_map(move |record| {
            let here = self.bound_volumes(record).into_iter().filter(move |bound| bound.node == node);
            here.map(move |bound| (&**record, bound))
        })
    }

    /// Explains why the next move off a node cannot begin yet.
    #[must_use]
    pub fn evacuation_wait(&self, node: NodeId) -> Option<String> {
        let (record, next) = self.volumes_on(node).next()?;
        if let Some(transfer) = record.active_transfer() {
            return Some(format!("{}: {}", record.key, transfer.message));
        }

        let (group, index) = &next.slot;
        let occupant = self.occupant(record, group, *index)?;
        self.describe_awaited_replicas(occupant)
    }

    /// Explains why `alloc` must keep running, by naming the first of its [`Self::awaited_replicas`], if any.
    #[must_use]
    pub fn describe_awaited_replicas(&self, alloc: &Alloc) -> Option<String> {
        let (index, node) = *self.awaited_replicas(alloc).first()?;
        let JobKey { namespace, name } = &*alloc.job;
        let [own, other] =
            [alloc.index, index].map(|index| JobKey::new(namespace, alloc_name(name, &alloc.group, index)));
        Some(format!(
            "{own} keeps running, because it has data and its replica {other} on {} is not healthy",
            self.node_name(node)
        ))
    }
}
