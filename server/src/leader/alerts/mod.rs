//! Tells people what goes wrong. `core::rules::alerting` decides what; this looks at the state, proposes, and hands messages over.

/// An address that is called while all of this works.
mod heartbeat;
/// When nobody leads.
mod leaderless;
/// Messages leave.
mod outbox;
/// Buttons that people press.
mod presses;
/// The servers of the cluster.
mod servers;
/// What is wrong and is no job.
mod survey;
/// What is wrong now.
mod watch;

use std::sync::Arc;

use jobspec::alertfile::{self, Alerting as File};
use proto::ids::Revision;
use server_core::state::State;
use tokio::sync::watch as channel;
use tokio::task::JoinSet;

use super::Scheduled;
use crate::channels::{Secrets, Vault};
use crate::cluster::Cluster;
use crate::membership::Membership;

pub use leaderless::run as tell_that_nobody_leads;

/// What is needed for it. Clones are the same.
#[derive(Clone)]
pub struct Alerting {
    /// The state.
    pub cluster: Cluster,
    /// What opens secrets of channels.
    pub vault: Vault,
    /// The other servers; none: there are none.
    pub forming: Option<Membership>,
    /// What people call this server.
    pub name: Arc<str>,
    /// Counts up when there are messages to hand over.
    posted: channel::Sender<u64>,
}

impl Alerting {
    /// Brings it together.
    #[must_use]
    pub fn new(cluster: Cluster, vault: Vault, forming: Option<Membership>, name: &str) -> Self {
        Self { cluster, vault, forming, name: name.into(), posted: channel::Sender::new(0) }
    }

    /// One for a server without others and without a key.
    #[cfg(test)]
    pub(crate) fn alone(cluster: Cluster) -> Self {
        Self::new(cluster, Vault::new(None, "token"), None, "s1")
    }

    /// Says that there are messages to hand over.
    fn posted(&self) {
        self.posted.send_modify(|count| *count += 1);
    }
}

/// Begins all that a leader does for it.
pub(super) fn spawn(loops: &mut JoinSet<()>, alerting: &Alerting, snapshots: Option<&Scheduled>) {
    let servers = channel::Sender::new(servers::not_asked_yet(&alerting.cluster.snapshot()));
    loops.spawn(watch::run(alerting.clone(), servers.subscribe(), snapshots.cloned()));
    loops.spawn(outbox::run(alerting.clone()));
    loops.spawn(heartbeat::run(alerting.clone()));
    loops.spawn(presses::run(alerting.clone()));
    loops.spawn(servers::run(alerting.clone(), servers));
}

/// What people have said, read once for each time that they said it.
#[derive(Default)]
struct Said {
    put: Option<Revision>,
    file: Arc<File>,
    secrets: Arc<Secrets>,
}

impl Said {
    /// Returns it as it is in a state.
    fn of(&mut self, alerting: &Alerting, state: &State) -> Arc<File> {
        if self.put != Some(state.alerts.put) {
            let read = alertfile::read("alerts.yml", &state.alerts.text);
            // It was read before it was put; only an older version can stumble over it.
            self.file = Arc::new(read.unwrap_or_else(|faults| {
                tracing::error!(%faults, "this server cannot read who is told what: update it");
                File::default()
            }));
            self.secrets = Arc::new(alerting.vault.open_all(state));
            self.put = Some(state.alerts.put);
        }
        self.file.clone()
    }
}

/// Returns what the messages of a cluster's life are named after.
fn life(state: &State) -> String {
    state.incarnation.map(|id| id.to_string()).unwrap_or_default()
}
