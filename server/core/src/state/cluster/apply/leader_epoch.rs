//! Begins a leader epoch, and raises the cluster version.

use proto::ids::{ClusterEpoch, ServerId};
use proto::model::{EventKind, Subject};

use crate::state::history::events::EventDraft;
use crate::state::{Changes, LeaderEpochRecord, Outcome, State};

impl State {
    pub(in crate::state) fn establish_leadership(
        &mut self,
        server: ServerId,
        boot_nonce: u64,
        cluster_epoch: ClusterEpoch,
        changes: &mut Changes,
    ) -> Outcome {
        self.epochs.current.get_or_insert(cluster_epoch);
        // A recovered server may be started much later. Agents can register only from now on.
        if let (None, Some(restored)) = (self.leader_epoch, &mut self.epochs.restored) {
            restored.at = self.now;
        }
        self.leader_epoch = Some(LeaderEpochRecord { epoch: self.revision, server, boot_nonce });
        self.last_plan_seq = 0;
        self.interrupt_transfers("the leader has changed", changes);
        self.restart_deadlines();
        changes.jobs.extend(self.jobs.keys().cloned());
        let message = format!("server {server} became the leader");
        self.record(changes, EventDraft::info(EventKind::LeaderElected, Subject::default(), message));
        Outcome::Done
    }

    /// A version that is not higher than the current one changes nothing.
    pub(in crate::state) fn raise_cluster_version(&mut self, version: u32, changes: &mut Changes) -> Outcome {
        if version > self.cluster_version {
            self.cluster_version = version;
            let text = format!("cluster version raised to {version}");
            self.record(changes, EventDraft::info(EventKind::ClusterVersionRaised, Subject::default(), text));
        }
        Outcome::Done
    }
}
