//! Ends the script of a job with a volume: restores a snapshot from an earlier step, and stops the unknown copies.
//!
//! The history of versions does not describe the restored job, so only the events of this module are checked.

use std::time::Duration;

use proto::ids::ClusterEpoch;
use server_core::state::backup::{self, Meta};
use server_core::state::{Kind, Outcome, State};

use crate::agents::{Link, node_id};
use crate::promises::Event;
use crate::world::World;

/// The time between the registrations of two nodes. The scheduler acts on each report before it has the next.
const REGISTRATION_GAP: Duration = Duration::from_secs(7);
const SETTLE_TIME: Duration = Duration::from_secs(200);

impl World {
    pub fn restore(&mut self, saved: &State) {
        self.trace(|_| "minijob operator snapshot restore".into());
        self.is_restored = true;
        self.following.clear();
        let file = backup::write(saved, &Meta::new(saved, saved.now), Vec::new()).unwrap();
        let (bytes, cluster_epoch) = (file.len() as u64, ClusterEpoch(2));
        self.servers.apply(Kind::RestoreChunk { upload: 1, offset: 0, data: file.into() });
        let restore =
            Kind::Restore { upload: 1, bytes, cluster_epoch, force: false, secrets: Default::default() };
        assert!(matches!(self.servers.apply(restore), Outcome::Written { .. }));
        self.servers.elect_leader();
        let mut at = self.now();
        for node in self.nodes.iter_mut().rev() {
            node.link = Link::Registering(at);
            at = at.plus(REGISTRATION_GAP);
        }
        self.sleep(SETTLE_TIME);
        self.check(&Event::RestoreSettled { has_stopped_unknown: false });

        for node in 0..self.nodes.len() {
            self.trace(|_| format!("minijob node stop-unknown n{node}"));
            self.servers.apply(Kind::StopUnknown { node: node_id(node), job: None });
        }
        self.sleep(SETTLE_TIME);
        self.check(&Event::RestoreSettled { has_stopped_unknown: true });
    }
}
