//! The gRPC `JoinTokens` service.

use std::time::Duration;

use proto::wire::v1;
use tonic::Request;

use super::codec::{Reply, document, reply, request_id, split_request};
use crate::api::Context;
use crate::api::handlers::{self, JoinTokenLimits};

pub(in crate::api) struct JoinTokens(pub(in crate::api) Context);

#[tonic::async_trait]
impl v1::join_tokens_server::JoinTokens for JoinTokens {
    async fn create(&self, request: Request<v1::CreateJoinTokenRequest>) -> Reply<v1::Document> {
        let (caller, create) = split_request(request)?;
        let (id, ttl) = (request_id(&create.request_id)?, create.ttl_ms.map(Duration::from_millis));
        let limits = JoinTokenLimits { ttl, uses: create.uses, node: create.node };
        let cluster = (&self.0.cluster, self.0.enrollment.as_ref());
        document(&handlers::create_join_token(cluster, &caller, id, limits).await?)
    }

    async fn list(&self, request: Request<v1::ListJoinTokensRequest>) -> Reply<v1::Document> {
        document(&handlers::list_join_tokens(&self.0.cluster, &split_request(request)?.0)?)
    }

    async fn revoke(&self, request: Request<v1::RevokeJoinTokenRequest>) -> Reply<v1::WriteReply> {
        let (caller, revoke) = split_request(request)?;
        let id = request_id(&revoke.request_id)?;
        reply(handlers::revoke_join_token(&self.0.cluster, &caller, id, revoke.id).await?)
    }
}
