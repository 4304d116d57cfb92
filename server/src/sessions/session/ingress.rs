//! Sends the routes and their keys to an ingress node, and receives its traffic figures.

use std::sync::Arc;

use bytes::Bytes;
use proto::catalog::Update;
use proto::encoding::{decode, encode};
use proto::ingress::{Config, CopyState, TrafficReport, Value};
use server_core::catalog::Rows;
use server_core::state::State;

use super::Session;

/// The configuration that a node has received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SentIngress {
    /// Its values are encrypted, and it lacks the servers.
    sealed: Arc<Config>,
    /// The addresses of the servers that were added to the configuration.
    servers: Vec<String>,
}

impl Session {
    /// Returns the encoded updates that follow those of the catalog `rows`.
    pub(super) fn ingress_updates(&mut self, state: &State, rows: &Rows) -> Vec<Bytes> {
        // A reset of the catalog also removes the node's configuration.
        if rows.is_reset_since(&self.catalog) {
            self.ingress = None;
        }

        let current = rows.ingress_of(self.node).map(|config| {
            let members = self.hub.cluster().raft().members();
            let servers = members.into_iter().map(|status| status.member.addr).collect();
            SentIngress { sealed: config.clone(), servers }
        });
        let before = std::mem::replace(&mut self.ingress, current.clone());
        if before == current {
            return Vec::new();
        }
        let Some(SentIngress { sealed, servers }) = current else {
            return vec![encode(&Update::Ingress(None)).into()];
        };

        // Each route and each value is an update of its own, which bounds the size of a message.
        let mut config = Config { servers, ..Config::clone(&sealed) };
        let routes = std::mem::take(&mut config.routes).into_iter().map(Update::Route);
        // A value that cannot be decrypted is sent empty, and the node then reports it as unusable.
        let values = std::mem::take(&mut config.values).into_iter().map(|(label, Value(sealed))| {
            let value = self.hub.secret_store().open(state, &label, &sealed);
            let value = value.inspect_err(|error| tracing::error!(%error, "cannot decrypt {label}"));
            Update::RouteValue(label, Value(value.unwrap_or_default()))
        });

        let updates = [Update::Ingress(Some(config))].into_iter().chain(routes).chain(values);
        updates.map(|update| encode(&update).into()).collect()
    }

    /// A node without an ingress can only report that it reaches a lost copy.
    pub(super) fn handle_traffic(&self, report: &[u8]) {
        let Ok(TrafficReport { routes, mut copies }) = decode(report) else { return };
        let traffic = self.hub.cluster().traffic();
        let state = self.hub.cluster().snapshot();

        copies.0.retain(|id, verdict| {
            state.allocs.get(*id).is_some()
                && (self.ingress.is_some() || verdict.state == CopyState::Reachable)
        });
        traffic.record_verdicts(self.node, copies);

        if let Some(sent) = &self.ingress {
            traffic.record(routes, &sent.sealed.routes);
        }
    }
}
