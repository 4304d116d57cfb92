//! The gRPC `Control` service, which the CLI uses: one method for each operation of [`proto::api`], and the streams.

mod exec;

use std::pin::Pin;

use axum::extract::State;
use axum::routing::{MethodRouter, post};
use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use proto::api::grpc::{self, REQUEST_ID, decode, encode};
use proto::error::Error;
use proto::key::ClusterKey;
use proto::view::WriteResult;
use proto::wire::v1::{self, Document};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use super::Context;
use crate::api::handlers::{self, Call, Caller, Handler, RESTORE_PART_TIMEOUT, parse_request_id};

type Reply<T> = Result<Response<T>, Status>;
type Streamed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
/// [`run`] for one operation. With this pointer, all operations share one copy of tonic's code.
type Run = fn(Context, Request<Document>) -> BoxFuture<'static, Reply<Document>>;

pub(super) fn method<O: Handler>() -> MethodRouter<Context> {
    unary(|context, request| Box::pin(run::<O>(context, request)))
}

fn unary(run: Run) -> MethodRouter<Context> {
    post(move |State(context): State<Context>, request: axum::extract::Request| {
        let service = tower::service_fn(move |request| run(context.clone(), request));
        grpc::serve(service, request.map(tonic::body::Body::new))
    })
}

async fn run<O: Handler>(context: Context, request: Request<Document>) -> Reply<Document> {
    let id = request.metadata().get(REQUEST_ID).map(|value| value.to_str().unwrap_or_default());
    let mut call = Call::new(&context, caller_of(&request)?, parse_request_id(id)?);
    call.credential = request.extensions().get();
    let response = call.run(decode::<O>(request.get_ref())?).await?;
    Ok(Response::new(encode(&response)?))
}

/// Returns the caller that the access middleware has added. Denies the request if it is missing.
fn caller_of<T>(request: &Request<T>) -> Result<&Caller, Error> {
    let caller = request.extensions().get();
    caller.ok_or_else(|| Error::forbidden("the request has no authenticated caller"))
}

/// The methods that `control.proto` declares.
pub(super) struct Streams(pub(super) Context);

#[tonic::async_trait]
impl v1::control_server::Control for Streams {
    type EventsStream = Streamed<Document>;
    type ListAuditStream = Streamed<Document>;
    type LogsStream = Streamed<v1::LogChunk>;
    type ExecStream = Streamed<v1::ExecOutput>;
    type UploadImageStream = Streamed<v1::ExecOutput>;
    type GetSnapshotStream = Streamed<v1::SnapshotPart>;

    async fn events(&self, request: Request<Document>) -> Reply<Self::EventsStream> {
        let lists = handlers::events(self.0.call(caller_of(&request)?), decode(request.get_ref())?)?;
        Ok(Response::new(Box::pin(lists.map(|list| Ok(encode(&list)?)))))
    }

    async fn list_audit(&self, request: Request<Document>) -> Reply<Self::ListAuditStream> {
        let lists = handlers::list_audit(self.0.call(caller_of(&request)?), decode(request.get_ref())?)?;
        Ok(Response::new(Box::pin(lists.map(|list| Ok(encode(&list?)?)))))
    }

    async fn logs(&self, request: Request<Document>) -> Reply<Self::LogsStream> {
        let query = decode(request.get_ref())?;
        let chunks = handlers::logs::read_or_search(self.0.call(caller_of(&request)?), query)?;
        Ok(Response::new(Box::pin(chunks.map(Ok))))
    }

    async fn exec(&self, request: Request<Streaming<v1::ExecRequest>>) -> Reply<Self::ExecStream> {
        let caller = caller_of(&request)?.clone();
        Ok(Response::new(Box::pin(
            exec::run(self.0.call(&caller), exec::Method::Exec, request.into_inner()).await?,
        )))
    }

    async fn upload_image(
        &self,
        request: Request<Streaming<v1::ExecRequest>>,
    ) -> Reply<Self::UploadImageStream> {
        let caller = caller_of(&request)?.clone();
        let output = exec::run(self.0.call(&caller), exec::Method::UploadImage, request.into_inner()).await?;
        Ok(Response::new(Box::pin(output)))
    }

    async fn get_snapshot(&self, request: Request<v1::GetSnapshotRequest>) -> Reply<Self::GetSnapshotStream> {
        let parts = handlers::save_snapshot(&self.0.cluster, caller_of(&request)?).await?;
        Ok(Response::new(Box::pin(parts.map(|part| Ok(v1::SnapshotPart { data: part? })))))
    }

    async fn restore_snapshot(
        &self,
        request: Request<Streaming<v1::RestoreSnapshotRequest>>,
    ) -> Reply<Document> {
        let caller = caller_of(&request)?.clone();
        Ok(Response::new(encode(&restore(&self.0, &caller, request.into_inner()).await?)?))
    }
}

/// Restores a backup. The first message carries the options, and every message carries a part of the backup.
///
/// # Errors
/// The errors of [`handlers::restore_snapshot`], or `invalid` if no message arrives.
async fn restore(
    context: &Context,
    caller: &Caller,
    mut inbound: Streaming<v1::RestoreSnapshotRequest>,
) -> Result<WriteResult, Status> {
    let first = timeout(RESTORE_PART_TIMEOUT, inbound.message()).await;
    let no_snapshot = || Error::invalid("no snapshot was received");
    let first = first.map_err(|_| no_snapshot())??.ok_or_else(no_snapshot)?;
    let old_keys = first.old_keys.iter().map(|line| ClusterKey::parse(line)).collect::<Option<_>>();
    let old_keys = old_keys.ok_or_else(|| Error::invalid("`old_keys` contains an invalid key"))?;
    let options =
        handlers::RestoreOptions { force: first.force, old_keys, discard_secrets: first.discard_secrets };
    let id = parse_request_id(first.request_id.as_deref())?;
    // A broken stream is an error, so that a partial upload is never treated as complete.
    let broken =
        |status: Status| Error::invalid(format!("the snapshot upload was interrupted: {}", status.message()));
    let rest = inbound.map(|part| part.map(|part| part.data).map_err(broken));
    let parts = futures::stream::once(async { Ok(first.data) }).chain(rest);
    Ok(handlers::restore_snapshot(Call::new(context, caller, id), options, parts).await?)
}
