//! Raises the cluster version.

use proto::model::{EventKind, Subject};

use crate::state::events::Fact;
use crate::state::{Changes, Outcome, State};

impl State {
    /// A version that is not higher than the current one changes nothing.
    pub(super) fn raise_cluster_version(&mut self, version: u32, changes: &mut Changes) -> Outcome {
        if version > self.cluster_version {
            self.cluster_version = version;
            let said = format!("all servers know version {version} of the state: what is new in it begins");
            self.record(changes, Fact::info(EventKind::LevelRaised, Subject::default(), said));
        }
        Outcome::Done
    }
}
