//! The cluster epochs and the cluster id.

use proto::ids::{ClusterEpoch, Revision};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::codec::rows;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Epochs {
    /// Identifies the cluster since its bootstrap or its last restore. `None` before the first leader is
    /// established.
    pub current: Option<ClusterEpoch>,
    /// The cluster epoch of the backup that this state was restored from.
    pub previous: Option<ClusterEpoch>,
    /// Earlier cluster epochs that this one was restored from or replaced, oldest first. Agents from these
    /// epochs are accepted.
    #[serde(with = "rows")]
    pub ancestors: imbl::Vector<ClusterEpoch>,
    /// The restore that started the current cluster epoch, if any.
    pub restored: Option<RestorePoint>,
    /// The cluster id that the servers use among themselves. Set by a restore; until then the id equals the
    /// cluster epoch.
    pub stable_id: Option<ClusterEpoch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    pub at: Timestamp,
    /// The backup knew every allocation of its cluster epoch with a lower ID.
    pub next_id: u64,
    pub revision: Revision,
}
