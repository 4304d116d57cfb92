//! The gRPC `Tokens` service.

use std::time::Duration;

use proto::error::{Error, Kind};
use proto::wire::v1;
use server_core::state::TokenSpec;
use tonic::Request;

use super::codec::{Reply, document, reply, request_id, split_request};
use crate::api::Context;
use crate::api::credential::Credential;
use crate::api::handlers::tokens;
use crate::api::ui::login;

pub(in crate::api) struct Tokens(pub(in crate::api) Context);

#[tonic::async_trait]
impl v1::tokens_server::Tokens for Tokens {
    async fn create_token(&self, request: Request<v1::CreateTokenRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        let invalid = |message: String| Error::new(Kind::Invalid, message);
        let spec = TokenSpec {
            name: body.name,
            role: body.role.parse().map_err(invalid)?,
            scopes: body
                .scopes
                .iter()
                .map(|scope| scope.parse())
                .collect::<Result<_, _>>()
                .map_err(invalid)?,
            ttl: body.ttl_ms.map(Duration::from_millis),
        };
        document(
            &tokens::create(&self.0.cluster, &caller, request_id(&body.request_id)?, spec, body.token)
                .await?,
        )
    }

    async fn list_tokens(&self, request: Request<v1::ListTokensRequest>) -> Reply<v1::Document> {
        document(&tokens::list(&self.0.cluster, &split_request(request)?.0)?)
    }

    async fn revoke_token(&self, request: Request<v1::RevokeTokenRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        reply(tokens::revoke(&self.0.cluster, &caller, request_id(&body.request_id)?, body.name).await?)
    }

    async fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> Reply<v1::Document> {
        document(&tokens::find(&self.0.cluster, &split_request(request)?.0.actor)?)
    }

    async fn create_login_code(&self, request: Request<v1::CreateLoginCodeRequest>) -> Reply<v1::Document> {
        let credential = request.extensions().get::<Credential>().cloned();
        let credential = credential.ok_or_else(|| Error::new(Kind::Forbidden, "a token is required"))?;
        document(&login::create_code(&self.0, credential))
    }
}
