//! Evaluates alerts and delivers notifications. `server_core::alerts` makes the decisions; this module runs
//! the loops and does the I/O.

mod cluster_checks;
mod evaluator;
mod heartbeat;
mod leaderless;
mod outbox;
pub mod receivers;
pub mod secrets;
mod server_checks;
mod telegram_buttons;

use std::sync::Arc;

use jobspec::alertfile::{self, Alerting as File};
use proto::ids::Revision;
use server_core::state::State;
use tokio::sync::watch as channel;
use tokio::task::JoinSet;

use crate::alerts::secrets::{SecretStore, Secrets};
use crate::backup::scheduled::Scheduled;
use crate::cluster::Cluster;
use crate::membership::Membership;

pub use leaderless::run as notify_when_leaderless;

/// What is needed for it. Clones are the same.
#[derive(Clone)]
pub struct Alerting {
    /// The state.
    pub cluster: Cluster,
    /// What opens secrets of channels.
    pub vault: SecretStore,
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
    pub fn new(cluster: Cluster, vault: SecretStore, forming: Option<Membership>, name: &str) -> Self {
        Self { cluster, vault, forming, name: name.into(), posted: channel::Sender::new(0) }
    }

    /// One for a server without others and without a key.
    #[cfg(test)]
    pub(crate) fn alone(cluster: Cluster) -> Self {
        Self::new(cluster, SecretStore::new(None, "token"), None, "s1")
    }

    /// Says that there are messages to hand over.
    fn posted(&self) {
        self.posted.send_modify(|count| *count += 1);
    }
}

/// Begins all that a leader does for it.
pub(crate) fn spawn(loops: &mut JoinSet<()>, alerting: &Alerting, snapshots: Option<&Scheduled>) {
    let servers = channel::Sender::new(server_checks::not_asked_yet(&alerting.cluster.snapshot()));
    loops.spawn(evaluator::run(alerting.clone(), servers.subscribe(), snapshots.cloned()));
    loops.spawn(outbox::run(alerting.clone()));
    loops.spawn(heartbeat::run(alerting.clone()));
    loops.spawn(telegram_buttons::run(alerting.clone()));
    loops.spawn(server_checks::run(alerting.clone(), servers));
}

/// What people have said, read once for each time that they said it.
#[derive(Default)]
struct ConfigCache {
    put: Option<Revision>,
    file: Arc<File>,
    secrets: Arc<Secrets>,
}

impl ConfigCache {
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
fn cluster_epoch(state: &State) -> String {
    state.incarnation.map(|id| id.to_string()).unwrap_or_default()
}

/// Returns a warning if no channel could deliver a notification now.
#[must_use]
pub fn no_channel_warning(state: &State) -> Option<String> {
    let channels = &state.alerts.channels;
    if channels.values().any(|outbox| outbox.failing.is_none()) {
        return None;
    }
    Some(match channels.is_empty() {
        true => "NOBODY WILL BE TOLD WHEN SOMETHING FAILS: `minijob alert add` names a channel".to_owned(),
        false => "NOBODY WILL BE TOLD WHEN SOMETHING FAILS: no channel takes messages; `minijob alert list` says why".to_owned(),
    })
}
