//! Sends requests about the data of volumes to agents.

use bytes::Bytes;
use proto::encoding;
use proto::error::{Error, Kind};
use proto::ids::NodeId;
use proto::model::Volume;
use proto::volumes::{Operation, Request};
use proto::wire::v1::{self, exec_end, exec_input, exec_output};
use serde::de::DeserializeOwned;
use server_core::state::State;
use tokio::sync::mpsc;

use super::RETRY_INTERVAL;
use crate::cluster::Cluster;
use crate::sessions::{ExecChannels, Hub};

/// Makes requests for one caller in one namespace.
#[derive(Clone)]
pub struct Agents {
    pub cluster: Cluster,
    pub hub: Hub,
    pub requester: v1::Requester,
    pub namespace: String,
    /// The ID of the transfer that the requests belong to.
    pub transfer: Option<u64>,
}

/// A request that an agent is working on. Dropping it cancels the work.
pub struct Running {
    node: String,
    pub(super) input: mpsc::Sender<Result<v1::ExecInput, tonic::Status>>,
    output: mpsc::Receiver<v1::ExecOutput>,
}

impl Agents {
    #[must_use]
    pub fn in_namespace(&self, namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), ..self.clone() }
    }

    pub async fn start(
        &self,
        node: NodeId,
        volumes: &[Volume],
        operation: Operation,
    ) -> Result<Running, Error> {
        tracing::debug!(node = self.name(node), operation = operation.name(), "sending a volume request");
        let request = Request {
            namespace: self.namespace.clone(),
            volumes: volumes.to_vec(),
            operation,
            transfer: self.transfer,
        };
        let volumes = encoding::encode(&request).into();
        self.open(node, v1::OpenExec { volumes, ..Default::default() }).await
    }

    /// Runs an operation that has one reply.
    pub async fn ask<T: DeserializeOwned>(
        &self,
        node: NodeId,
        volumes: &[Volume],
        operation: Operation,
    ) -> Result<T, Error> {
        self.start(node, volumes, operation).await?.reply().await
    }

    /// Runs an operation that has no reply.
    pub async fn run(&self, node: NodeId, volumes: &[Volume], operation: Operation) -> Result<(), Error> {
        self.start(node, volumes, operation).await?.next().await.map(drop)
    }

    pub(super) async fn open(&self, node: NodeId, request: v1::OpenExec) -> Result<Running, Error> {
        let request = v1::OpenExec { requester: Some(self.requester.clone()), ..request };
        let ExecChannels { input, output } = self.hub.open_exec(node, request).await?;
        Ok(Running { node: self.name(node), input, output })
    }

    /// Waits until the state has what `find` looks for.
    pub(super) async fn until<T>(&self, find: impl Fn(&State) -> Option<T>) -> T {
        let mut state = self.cluster.snapshot();
        loop {
            if let Some(found) = find(&state) {
                return found;
            }
            state = self.cluster.wait_for(state.revision, RETRY_INTERVAL).await;
            // A stopped cluster returns at once.
            tokio::task::yield_now().await;
        }
    }

    pub fn name(&self, node: NodeId) -> String {
        self.cluster.snapshot().node_name(node)
    }
}

impl Running {
    /// Returns the next output, or `None` if the request has succeeded. Cancel safe.
    ///
    /// # Errors
    /// `refused` if the agent reports a failure, and `unavailable` if its work was interrupted.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let end = match self.output.recv().await.and_then(|output| output.kind) {
            Some(exec_output::Kind::Stdout(bytes)) => return Ok(Some(bytes)),
            Some(exec_output::Kind::End(end)) => end.kind,
            _ => None,
        };
        let (kind, message) = match end {
            Some(exec_end::Kind::Code(0)) => return Ok(None),
            Some(exec_end::Kind::NotStarted(it)) => (Kind::Refused, it.error.unwrap_or_default().message),
            Some(exec_end::Kind::Aborted(error)) => (Kind::Unavailable, error.message),
            _ => (Kind::Unavailable, "the agent disconnected".to_owned()),
        };
        Err(Error::new(kind, format!("on {}: {message}", self.node)))
    }

    pub(super) async fn reply<T: DeserializeOwned>(&mut self) -> Result<T, Error> {
        let reply = encoding::decode(&self.next().await?.unwrap_or_default());
        reply.map_err(|error| Error::internal(format!("cannot decode the reply of {}: {error}", self.node)))
    }

    /// Ends standard input, and waits until the agent has finished.
    pub(super) async fn close(mut self) -> Result<(), Error> {
        let kind = Some(exec_input::Kind::StdinEnd(v1::StdinEnd {}));
        // If the connection is gone, `next` reports that.
        self.input.send(Ok(v1::ExecInput { kind })).await.ok();
        self.next().await.map(drop)
    }

    /// If this fails, [`Self::next`] has the cause.
    pub(super) async fn send(&self, message: &impl serde::Serialize) {
        let kind = Some(exec_input::Kind::Stdin(encoding::encode(message).into()));
        self.input.send(Ok(v1::ExecInput { kind })).await.ok();
    }
}
