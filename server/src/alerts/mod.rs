//! Evaluates alerts and delivers notifications. `server_core::alerts` makes the decisions; this module runs
//! the loops and does the I/O.

mod clock_checks;
mod evaluator;
mod heartbeat;
mod leaderless;
mod outbox;
pub mod receivers;
mod route_checks;
pub mod secrets;
mod server_checks;
pub mod standalone;
mod state_checks;
mod store;
mod telegram_buttons;

use std::sync::Arc;

use jobspec::alertfile::Alerting as File;
use proto::ids::Revision;
use server_core::alerts::conditions::{Finding, evaluate_cluster};
use server_core::state::State;
use tokio::sync::watch as channel;
use tokio::task::JoinSet;

use crate::alerts::secrets::Secrets;
use crate::alerts::store::Store;
use crate::cluster::Cluster;
use crate::membership::Membership;
use crate::secrets::SecretStore;

pub use leaderless::run as notify_when_leaderless;

/// Shared dependencies of the alerting loops. Cheap to clone.
#[derive(Clone)]
pub struct Alerting {
    pub cluster: Cluster,
    /// Decrypts channel secrets.
    pub secret_store: SecretStore,
    /// Access to the other servers. `None` on a standalone server.
    pub membership: Option<Membership>,
    pub name: Arc<str>,
}

impl Alerting {
    #[must_use]
    pub fn new(
        cluster: Cluster,
        secret_store: SecretStore,
        membership: Option<Membership>,
        name: &str,
    ) -> Self {
        Self { cluster, secret_store, membership, name: name.into() }
    }

    /// Creates an instance for a standalone server without a cluster key.
    #[cfg(test)]
    pub(crate) fn standalone(cluster: Cluster) -> Self {
        Self::new(cluster, SecretStore::new(None, std::path::Path::new("/nonexistent")), None, "s1")
    }

    /// Evaluates the subjects other than jobs, clocks and the quorum once, and notifies nobody.
    pub(crate) async fn cluster_findings(&self) -> Vec<Finding> {
        let servers = crate::status::servers(&self.cluster, self.membership.as_ref(), &self.name, "").await;
        let now = self.cluster.now();
        let mut found = evaluate_cluster(&self.cluster.snapshot(), now);
        found.extend(servers.items.iter().flat_map(|server| server_checks::check_server(server, now)));
        found.extend(state_checks::compare(&servers.items, now));
        found.extend(route_checks::check(self));
        found
    }

    fn notifier(&self) -> Notifier {
        Notifier::new(Store::Cluster(self.cluster.clone(), self.secret_store.clone()))
    }
}

/// Shared dependencies of the loops that also run in `minijob supervise`.
#[derive(Clone)]
struct Notifier {
    store: Store,
    /// Incremented whenever notifications are queued, to wake the outbox.
    queued: channel::Sender<u64>,
}

impl Notifier {
    fn new(store: Store) -> Self {
        Self { store, queued: channel::Sender::new(0) }
    }

    /// Spawns the loops that contact the receivers.
    fn spawn_senders(&self, loops: &mut JoinSet<()>) {
        loops.spawn(outbox::run(self.clone()));
        loops.spawn(heartbeat::run(self.clone()));
        loops.spawn(telegram_buttons::run(self.clone()));
    }

    fn wake_outbox(&self) {
        self.queued.send_modify(|count| *count += 1);
    }
}

/// Spawns the alerting loops that run on the leader.
pub(crate) fn spawn(loops: &mut JoinSet<()>, alerting: &Alerting) {
    let servers = channel::Sender::new(server_checks::initial_findings(&alerting.cluster.snapshot()));
    let notifier = alerting.notifier();
    notifier.spawn_senders(loops);
    loops.spawn(evaluator::run(notifier, servers.subscribe()));
    loops.spawn(server_checks::run(alerting.clone(), servers));
}

/// The parsed alert configuration and its decrypted secrets, cached per revision.
#[derive(Default)]
struct ConfigCache {
    revision: Option<Revision>,
    file: Arc<File>,
    secrets: Arc<Secrets>,
}

impl ConfigCache {
    /// Returns the alert configuration of a state, parsing it again only if it has changed.
    fn get(&mut self, alerting: &Notifier, state: &State) -> Arc<File> {
        if self.revision != Some(state.alerts.config_revision) {
            (self.file, self.secrets) = alerting.store.config(state);
            self.revision = Some(state.alerts.config_revision);
        }
        self.file.clone()
    }
}

/// Returns the cluster epoch as a string, for use as the prefix of message ids.
pub(crate) fn cluster_epoch(state: &State) -> String {
    state.epochs.current.map(|id| id.to_string()).unwrap_or_default()
}

/// Returns a warning if no channel could deliver a notification now.
#[must_use]
pub fn no_channel_warning(state: &State) -> Option<String> {
    let channels = &state.alerts.channels;
    if channels.values().any(|outbox| outbox.failing.is_none()) {
        return None;
    }
    Some(match channels.is_empty() {
        true => "no alert channel is configured; add one with `minijob alert add`".to_owned(),
        false => "alerts cannot be delivered because every channel is failing; see `minijob alert list` for the cause".to_owned(),
    })
}
