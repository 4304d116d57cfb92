//! The trait that implements an operation, and the request that a handler serves.

use proto::api::{Access, Capability, Operation};
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{JobKey, RequestId, random_request_id};
use proto::view::WriteResult;
use server_core::state::{Kind, Outcome};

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
    pub(super) context: &'a Context,
    pub(super) cluster: &'a Cluster,
    pub(super) caller: &'a Caller,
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

    /// Writes a command with the caller's name and the request ID.
    pub(super) async fn write(self, kind: Kind) -> Result<WriteResult, Error> {
        match self.cluster.write(self.caller, self.request, kind).await? {
            Outcome::Written { changed, version, revision } => {
                Ok(WriteResult { changed, version, revision, ..WriteResult::default() })
            }
            other => {
                Err(Error::new(ErrorKind::Internal, format!("unexpected outcome of a write: {other:?}")))
            }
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
    /// Runs an operation without a request ID. See [`Call::run`].
    pub(crate) async fn run<O: Handler>(&self, caller: &Caller, operation: O) -> Result<O::Response, Error> {
        Call::new(self, caller, RequestId::default()).run(operation).await
    }
}

/// Parses a request ID of 32 hexadecimal digits, not all zero. If there is none, generates one, so a retry
/// counts as a new write.
pub(in crate::api) fn parse_request_id(text: Option<&str>) -> Result<RequestId, Error> {
    let Some(text) = text else { return Ok(random_request_id()) };
    let id = u128::from_str_radix(text, 16).ok().filter(|id| *id != 0 && text.len() == 32);
    let bad = || Error::new(ErrorKind::Invalid, "`request_id` must be 32 hexadecimal digits and not zero");
    id.map(RequestId).ok_or_else(bad)
}
