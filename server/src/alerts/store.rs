//! The state that the evaluator and the senders work on.

use std::sync::Arc;

use jobspec::alertfile::{self, Alerting as File};
use proto::error::Error;
use proto::ids::{RequestId, Revision};
use proto::time::Timestamp;
use server_core::alerts::hosts::nodes_of_server;
use server_core::state::{AlertChange, Kind, Outcome, State};
use tokio::sync::{broadcast, watch};

use super::secrets::{self, Secrets};
use super::standalone::Memory;
use crate::cluster::Cluster;
use crate::errors::reject_as_error;
use crate::fsm::EventBatch;
use crate::secrets::SecretStore;

/// The replicated state of a cluster, or the in-memory state of `minijob supervise`.
#[derive(Clone)]
pub(super) enum Store {
    Cluster(Cluster, SecretStore),
    Memory(Arc<Memory>),
}

impl Store {
    pub(super) fn snapshot(&self) -> Arc<State> {
        match self {
            Self::Cluster(cluster, _) => cluster.snapshot(),
            Self::Memory(memory) => memory.snapshot(),
        }
    }

    pub(super) fn now(&self) -> Timestamp {
        match self {
            Self::Cluster(cluster, _) => cluster.now(),
            Self::Memory(memory) => memory.now(),
        }
    }

    /// Subscribes to future events. The subscription closes when a supervisor is about to exit.
    pub(super) fn events(&self) -> broadcast::Receiver<EventBatch> {
        match self {
            Self::Cluster(cluster, _) => cluster.events(),
            Self::Memory(memory) => memory.events(),
        }
    }

    pub(super) fn revisions(&self) -> watch::Receiver<Revision> {
        match self {
            Self::Cluster(cluster, _) => cluster.revisions(),
            Self::Memory(memory) => memory.revisions(),
        }
    }

    pub(super) async fn propose(&self, change: AlertChange) -> Result<Outcome, Error> {
        let kind = Kind::ChangeAlerts(Box::new(change));
        match self {
            Self::Cluster(cluster, _) => cluster.propose(kind).await,
            Self::Memory(memory) => Ok(memory.apply(kind)),
        }
    }

    /// Applies a user's change. A rejection is an error.
    pub(super) async fn write(&self, actor: &str, change: AlertChange) -> Result<Outcome, Error> {
        let kind = Kind::ChangeAlerts(Box::new(change));
        match self {
            Self::Cluster(cluster, _) => cluster.write(actor, RequestId::default(), kind).await,
            Self::Memory(memory) => reject_as_error(memory.apply(kind)),
        }
    }

    /// Returns the names of the nodes on the hosts of the other servers.
    pub(super) fn server_nodes(&self, state: &State) -> Vec<String> {
        let Self::Cluster(cluster, _) = self else { return Vec::new() };
        let members = cluster.raft().members();
        let others =
            members.iter().map(|status| &status.member).filter(|it| it.id != cluster.member().server.0);
        others
            .flat_map(|it| nodes_of_server(state, &it.name, &it.addr))
            .map(|it| it.identity.name.clone())
            .collect()
    }

    /// Returns false if this server has lost its quorum.
    pub(super) async fn is_leading(&self) -> bool {
        match self {
            Self::Cluster(cluster, _) => cluster.confirm_leadership().await.is_ok(),
            Self::Memory(_) => true,
        }
    }

    /// Returns the alert configuration of a state, with its decrypted secrets.
    pub(super) fn config(&self, state: &State) -> (Arc<File>, Arc<Secrets>) {
        let secret_store = match self {
            Self::Cluster(_, secret_store) => secret_store,
            Self::Memory(memory) => return memory.config(),
        };
        // The configuration was validated when it was applied, so only an older minijob version can fail to parse it.
        let file = alertfile::read_stored(&state.alerts.text).unwrap_or_else(|faults| {
            tracing::error!(%faults, "cannot parse the alert configuration; upgrade this server");
            File::default()
        });
        (Arc::new(file), Arc::new(secrets::open_all(secret_store, state)))
    }
}
