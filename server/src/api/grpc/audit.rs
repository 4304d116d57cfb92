//! The gRPC `Audit` service.

use futures::StreamExt as _;
use proto::error::{Error, Kind as ErrorKind};
use proto::wire::v1;
use server_core::state::Kind;
use tonic::{Request, Response};

use super::Streamed;
use super::codec::{Reply, document, json, split_request};
use crate::api::handlers::{self, Capability};
use crate::cluster::Cluster;

pub(in crate::api) struct Audit(pub(in crate::api) Cluster);

#[tonic::async_trait]
impl v1::audit_server::Audit for Audit {
    type ListStream = Streamed<v1::Document>;

    async fn list(&self, request: Request<v1::AuditRequest>) -> Reply<Self::ListStream> {
        let (caller, query) = split_request(request)?;
        let lists = handlers::list_audit(&self.0, &caller, query)?;
        Ok(Response::new(Box::pin(lists.map(|list| Ok(v1::Document { json: json(&list?)? })))))
    }

    async fn append(&self, request: Request<v1::Document>) -> Reply<v1::Document> {
        let (caller, batch) = split_request(request)?;
        caller.require(Capability::Peer)?;
        let entries = serde_json::from_slice(&batch.json);
        let entries = entries.map_err(|error| Error::new(ErrorKind::Invalid, error.to_string()))?;
        self.0.propose(Kind::Audit(entries)).await?;
        document(&())
    }
}
