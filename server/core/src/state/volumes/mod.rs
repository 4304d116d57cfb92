//! Where the data of each slot is, and the commands that change that. See `docs/design/volumes.md`.

mod apply;
mod bindings;
mod evacuation;
mod identity;
mod lookup;
mod transfer;
mod unbound;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) use bindings::has_run;
pub use evacuation::Evacuation;
use imbl::OrdMap;
pub use lookup::{BoundVolume, Slot};
use proto::ids::NodeId;
use proto::model::DataId;
use serde::{Deserialize, Serialize};
pub use transfer::{Access, Phase, Restore, Source, Step, Transfer, Writer};
pub use unbound::{Unbound, UnboundVolume};

use super::codec::rows;

/// The records about volumes that can outlive a job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Volumes {
    /// The data that no slot is bound to, by the name or path of the volume, and by node.
    #[serde(with = "rows")]
    unbound: OrdMap<(String, NodeId), Arc<UnboundVolume>>,
    /// The drains that wait until the volumes of their nodes have moved.
    #[serde(with = "rows")]
    evacuations: OrdMap<NodeId, Evacuation>,
}

/// The records about the volumes of one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobVolumes {
    /// The node that holds each slot's local volumes, by group.
    groups: BTreeMap<String, bindings::GroupBindings>,
    /// The data on which the job's tasks have run, by the name or path of the volume, and by node.
    #[serde(with = "rows")]
    ids: OrdMap<(String, NodeId), DataId>,
    /// The node that each released slot was bound to, until the slot has data again.
    #[serde(with = "rows")]
    released: OrdMap<Slot, NodeId>,
    /// The latest transfer. It stays after its end, so that clients can read the result.
    transfer: Option<Arc<Transfer>>,
}
