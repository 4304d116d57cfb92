//! The gRPC `Runs` service.

use proto::ids::JobKey;
use proto::wire::v1;
use tonic::Request;

use super::codec::{Reply, document, request_id, split_request, wait};
use crate::api::handlers::runs;
use crate::cluster::Cluster;

pub(in crate::api) struct Runs(pub(in crate::api) Cluster);

#[tonic::async_trait]
impl v1::runs_server::Runs for Runs {
    async fn list_runs(&self, request: Request<v1::ListRunsRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        document(&runs::list_runs(&self.0, &caller, &JobKey::new(body.namespace, body.name), body.limit)?)
    }

    async fn get_run(&self, request: Request<v1::GetRunRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        let key = JobKey::new(body.namespace, body.name);
        document(&runs::get_run(&self.0, &caller, &key, body.id, wait(body.wait)).await?)
    }

    async fn start_run(&self, request: Request<v1::StartRunRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        let (id, key) = (request_id(&body.request_id)?, JobKey::new(body.namespace, body.name));
        document(&runs::start_run(&self.0, &caller, id, &key, body.parameters, body.idempotency_key).await?)
    }
}
