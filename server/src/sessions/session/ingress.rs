//! Sends the routes and their keys to an ingress node, and receives its traffic figures.

use std::sync::Arc;

use bytes::Bytes;
use proto::catalog::Update;
use proto::encoding::{decode, encode};
use proto::ingress::{Config, CopyState, TrafficReport, Value};
use server_core::catalog::Rows;
use server_core::state::State;

use super::Session;

/// The configuration that a node has, and the addresses of the servers that were added to it.
pub(super) type SentIngress = Option<(Arc<Config>, Vec<String>)>;

impl Session {
    /// Returns the encoded updates that follow those of the catalog `rows`.
    pub(super) fn ingress_updates(&mut self, state: &State, rows: &Rows) -> Vec<Bytes> {
        self.ingress.take_if(|_| rows.is_reset_since(&self.catalog));
        let servers =
            || self.hub.cluster().raft().members().into_iter().map(|status| status.member.addr).collect();
        let current = rows.ingress_of(self.node).map(|config| (config.clone(), servers()));
        if std::mem::replace(&mut self.ingress, current.clone()) == current {
            return Vec::new();
        }
        let Some((sealed, servers)) = current else { return vec![encode(&Update::Ingress(None)).into()] };
        let mut config = Config { servers, ..Config::clone(&sealed) };
        let routes = std::mem::take(&mut config.routes).into_iter().map(Update::Route);
        // The node reports a value that it cannot use.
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
        let (traffic, state) = (self.hub.cluster().traffic(), self.hub.cluster().snapshot());

        copies.0.retain(|id, verdict| {
            state.allocs.get(*id).is_some()
                && (self.ingress.is_some() || verdict.state == CopyState::Reachable)
        });
        traffic.record_verdicts(self.node, copies);
        if let Some((config, _)) = &self.ingress {
            traffic.record(routes, &config.routes);
        }
    }
}
