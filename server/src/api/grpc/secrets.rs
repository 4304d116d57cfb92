//! The gRPC `Secrets` service.

use proto::wire::v1;
use server_core::state::secrets::SecretId;
use tonic::Request;

use super::codec::{Reply, document, reply, request_id, split_request};
use crate::api::Context;
use crate::api::handlers::secrets::{self, SetSecret};

pub(in crate::api) struct Secrets(pub(in crate::api) Context);

#[tonic::async_trait]
impl v1::secrets_server::Secrets for Secrets {
    async fn set_secret(&self, request: Request<v1::SetSecretRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        let (request, id) = (request_id(&body.request_id)?, SecretId::new(body.namespace, body.name));
        let set = SetSecret { request, id, value: body.value, no_rollback: body.no_rollback };
        document(&secrets::set((&self.0.cluster, &self.0.secret_store), &caller, set).await?)
    }

    async fn remove_secret(&self, request: Request<v1::RemoveSecretRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let (request, id) = (request_id(&body.request_id)?, SecretId::new(body.namespace, body.name));
        reply(secrets::remove(&self.0.cluster, &caller, request, id).await?)
    }

    async fn list_secrets(&self, request: Request<v1::ListSecretsRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        document(&secrets::list(&self.0.cluster, &caller, &body.namespace)?)
    }

    async fn secret_history(&self, request: Request<v1::SecretHistoryRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        document(&secrets::history(&self.0.cluster, &caller, SecretId::new(body.namespace, body.name))?)
    }

    async fn get_secret(&self, request: Request<v1::GetSecretRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        let id = SecretId::new(body.namespace, body.name);
        document(&secrets::get((&self.0.cluster, &self.0.secret_store), &caller, id, body.version).await?)
    }
}
