//! The trait that implements an operation, and the request that a handler serves.

use std::sync::Arc;
use std::time::Duration;

use proto::api::{Access, Capability, DurationParam, Operation};
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{JobKey, RequestId, Revision, random_request_id};
use proto::units::show_duration;
use proto::view::WriteResult;
use proto::wire::v1::{self, agent_request};
use server_core::state::{Kind, Outcome, State};

use super::{Caller, resolve};
use crate::api::Context;
use crate::api::credential::Credential;
use crate::cluster::Cluster;

/// The implementation of an operation. Invoke it through [`Call::run`], which checks the declared capability. The
/// handler itself checks the caller's scope.
///
/// Any handler can fail with `forbidden`, one that names an object with `not_found`, and one that writes with an error
/// of [`Cluster::write`].
pub trait Handler: Operation {
    fn handle(self, call: Call<'_>) -> impl Future<Output = Result<Self::Response, Error>> + Send;
}

/// A request without its operation.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    pub(in crate::api) context: &'a Context,
    pub(in crate::api) cluster: &'a Cluster,
    pub(in crate::api) caller: &'a Caller,
    pub(super) request: RequestId,
    /// The credential of a gRPC client.
    pub(in crate::api) credential: Option<&'a Credential>,
}

impl<'a> Call<'a> {
    #[must_use]
    pub fn new(context: &'a Context, caller: &'a Caller, request: RequestId) -> Self {
        Self { context, cluster: &context.cluster, caller, request, credential: None }
    }

    /// Runs an operation.
    ///
    /// # Errors
    /// `forbidden` if the caller lacks the operation's capability, or the error of its handler.
    pub async fn run<O: Handler>(self, operation: O) -> Result<O::Response, Error> {
        if let Access::Needs(capability) | Access::NeedsOrKey(capability) = O::ACCESS {
            self.caller.require(capability)?;
        }
        operation.handle(self).await
    }

    /// Returns a request to an agent without an idempotency key.
    pub(super) fn agent_read(self, kind: agent_request::Kind) -> v1::AgentRequest {
        v1::AgentRequest { kind: Some(kind), requester: Some(self.caller.requester()), ..Default::default() }
    }

    /// Returns a request that an agent executes only once per request ID, unless that ID is the default.
    pub(super) fn agent_write(self, kind: agent_request::Kind) -> v1::AgentRequest {
        let id = if self.request.is_none() { Vec::new() } else { self.request.0.to_be_bytes().to_vec() };
        v1::AgentRequest { request_id: id.into(), ..self.agent_read(kind) }
    }

    /// Writes a command with the caller's name and the request ID.
    pub(super) async fn write(self, kind: Kind) -> Result<WriteResult, Error> {
        match self.cluster.write(self.caller, self.request, kind).await? {
            Outcome::Written { changed, version, revision } => {
                Ok(WriteResult { changed, version, revision, ..WriteResult::default() })
            }
            other => Err(Error::internal(format!("unexpected outcome of a write: {other:?}"))),
        }
    }

    /// Writes a command for an existing job. If the job does not exist, the error suggests the closest name.
    pub(super) async fn write_job(self, key: &JobKey, kind: Kind) -> Result<WriteResult, Error> {
        self.caller.require_job(Capability::Submit, key)?;
        match self.write(kind).await {
            Err(error) if error.kind == ErrorKind::NotFound => {
                Err(resolve::job(&self.cluster.snapshot(), self.caller, key).err().unwrap_or(error))
            }
            result => result,
        }
    }
}

impl Context {
    /// Returns a call without a request ID.
    pub(crate) fn call<'a>(&'a self, caller: &'a Caller) -> Call<'a> {
        Call::new(self, caller, RequestId::default())
    }

    #[cfg(test)]
    pub(crate) async fn run<O: Handler>(&self, caller: &Caller, operation: O) -> Result<O::Response, Error> {
        self.call(caller).run(operation).await
    }
}

/// Parses a request ID of 32 hexadecimal digits, not all zero. If there is none, generates one, so a retry
/// counts as a new write.
pub(in crate::api) fn parse_request_id(text: Option<&str>) -> Result<RequestId, Error> {
    let Some(text) = text else { return Ok(random_request_id()) };
    let id = u128::from_str_radix(text, 16).ok().filter(|id| *id != 0 && text.len() == 32);
    let bad = || Error::invalid("`request_id` must be 32 hexadecimal digits and not zero");
    id.map(RequestId).ok_or_else(bad)
}

/// Longest blocking read. Proxies tend to close a request that takes longer.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Returns the latest snapshot once the state is newer than `seen`, or after `wait`. Returns immediately without `wait`.
///
/// # Errors
/// `invalid` if `wait` exceeds `WAIT_MAX`, or if `seen` is set without it.
pub(super) async fn wait_for(
    cluster: &Cluster,
    seen: Revision,
    wait: Option<DurationParam>,
) -> Result<Arc<State>, Error> {
    match wait {
        Some(DurationParam(wait)) if wait > WAIT_MAX => {
            let message = format!(
                "`wait` is {}, but at most {} is allowed",
                show_duration(wait),
                show_duration(WAIT_MAX)
            );
            Err(Error::invalid(message).hint("repeat the request with the `revision` of its response"))
        }
        Some(DurationParam(wait)) if !wait.is_zero() => Ok(cluster.wait_for(seen, wait).await),
        None if seen != Revision::default() => {
            Err(Error::invalid("`revision` has no effect without `wait`").hint("add `wait=30s`"))
        }
        _ => Ok(cluster.snapshot()),
    }
}
