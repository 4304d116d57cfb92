//! Raises the cluster version.

use proto::model::{EventKind, Subject};

use crate::state::events::EventDraft;
use crate::state::{Changes, Outcome, State};

impl State {
    /// A version that is not higher than the current one changes nothing.
    pub(super) fn raise_cluster_version(&mut self, version: u32, changes: &mut Changes) -> Outcome {
        if version > self.cluster_version {
            self.cluster_version = version;
            let text = format!("cluster version raised to {version}");
            self.record(changes, EventDraft::info(EventKind::ClusterVersionRaised, Subject::default(), text));
        }
        Outcome::Done
    }
}
