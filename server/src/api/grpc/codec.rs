//! Decodes the parts that gRPC requests share, and encodes responses.

use std::time::Duration;

use bytes::Bytes;
use proto::error::{Error, Kind};
use proto::ids::{RequestId, Revision};
use proto::view::WriteResult;
use proto::wire::v1;
use serde::Serialize;
use server_core::state::DeploymentAction;
use tonic::{Request, Response, Status};

use crate::api::handlers::logs::LogChunk;
use crate::api::handlers::{Caller, Wait};

pub(super) type Reply<T> = Result<Response<T>, Status>;

pub(super) fn reply(result: WriteResult) -> Reply<v1::WriteReply> {
    let placement_json = result.placement.as_ref().map(json).transpose()?.unwrap_or_default();
    Ok(Response::new(v1::WriteReply {
        changed: result.changed,
        version: result.version.0,
        revision: result.revision.0,
        placement_json,
    }))
}

/// Splits a request into its caller and its message.
pub(super) fn split_request<T>(request: Request<T>) -> Result<(Caller, T), Status> {
    let (_, extensions, message) = request.into_parts();
    // The access middleware adds the caller. Deny the request if it is missing.
    let caller = extensions.get::<Caller>().cloned();
    let caller =
        caller.ok_or_else(|| Error::new(Kind::Forbidden, "the request has no authenticated caller"))?;
    Ok((caller, message))
}

/// Parses a request ID. Empty input means that the write has no ID.
pub(super) fn request_id(bytes: &[u8]) -> Result<RequestId, Error> {
    if bytes.is_empty() {
        return Ok(RequestId::default());
    }
    let id = <[u8; 16]>::try_from(bytes).map_err(|_| {
        Error::new(Kind::Invalid, format!("`request_id` must have 16 bytes, but has {}", bytes.len()))
    })?;
    Ok(RequestId(u128::from_be_bytes(id)))
}

pub(super) fn wait(wait: Option<v1::Wait>) -> Wait {
    wait.map_or(Wait::NONE, |wait| Wait {
        after: Revision(wait.revision),
        timeout: Duration::from_millis(wait.wait_ms),
    })
}

pub(super) fn document(document: &impl Serialize) -> Reply<v1::Document> {
    Ok(Response::new(v1::Document { json: json(document)? }))
}

pub(super) fn json(document: &impl Serialize) -> Result<Bytes, Error> {
    let encoded = serde_json::to_vec(document);
    encoded.map(Bytes::from).map_err(|error| Error::new(Kind::Internal, error.to_string()))
}

pub(super) fn chunk(piece: LogChunk) -> v1::LogChunk {
    v1::LogChunk {
        alloc_id: piece.alloc.0,
        group: piece.group,
        index: piece.index,
        task: piece.task,
        stderr: piece.stderr,
        data: piece.data,
        notice: piece.notice,
        at_ms: piece.time.map(|time| time.0),
        node: piece.node,
        missing: piece.missing,
    }
}

pub(super) fn deployment_action(action: v1::DeploymentAction) -> Result<DeploymentAction, Error> {
    match action {
        v1::DeploymentAction::Promote => Ok(DeploymentAction::Promote),
        v1::DeploymentAction::Pause => Ok(DeploymentAction::Pause),
        v1::DeploymentAction::Resume => Ok(DeploymentAction::Resume),
        v1::DeploymentAction::Fail => Ok(DeploymentAction::Fail),
        v1::DeploymentAction::Unspecified => {
            Err(Error::new(Kind::Invalid, "the request has no known action"))
        }
    }
}
