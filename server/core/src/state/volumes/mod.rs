//! Where the data of each slot is, and the commands that change that. See `docs/design/volumes.md`.

mod apply;
mod bindings;
mod lookup;
mod transfer;
mod unbound;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) use bindings::has_run;
use imbl::OrdMap;
pub use lookup::{BoundVolume, Slot};
use proto::ids::NodeId;
use serde::{Deserialize, Serialize};
pub use transfer::{Access, Phase, Step, Transfer, Writer};
pub use unbound::{Unbound, UnboundVolume};

use super::codec::rows;

/// The records about volumes that can outlive a job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Volumes {
    /// By the name or path of the volume, and by node.
    #[serde(with = "rows")]
    unbound: OrdMap<(String, NodeId), Arc<UnboundVolume>>,
}

/// The records about the volumes of one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobVolumes {
    /// The node that holds each slot's local volumes, by group.
    groups: BTreeMap<String, bindings::GroupBindings>,
    transfer: Option<Arc<Transfer>>,
}
