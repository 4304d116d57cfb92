//! Sends requests about the data of volumes to agents.

use std::sync::Arc;

use bytes::Bytes;
use proto::error::{Error, Kind};
use proto::ids::NodeId;
use proto::model::Volume;
use proto::volumes::{FromReply, Input, Operation, Reply, Request};
use proto::wire::v1::{self, exec_end, exec_input, exec_output};
use proto::wire::volumes::{input_to_wire, reply_from_wire, request_to_wire};
use server_core::state::{State, VersionRecord, follows_step_after_move};
use tokio::sync::mpsc;

use super::leader::{Leader, ThisServer};
use crate::cluster::Cluster;
use crate::sessions::{ExecChannels, Hub};

/// Makes requests for one caller in one namespace.
#[derive(Clone)]
pub struct Agents {
    pub(super) leader: Arc<dyn Leader>,
    pub requester: v1::Requester,
    pub namespace: String,
    /// The ID of the transfer that the requests belong to.
    pub transfer: Option<u64>,
}

/// A request that an agent is working on. Dropping it cancels the work.
pub struct Running {
    node_name: String,
    /// The number of volumes in the request.
    volumes: usize,
    pub(super) input: InputSender,
    output: mpsc::Receiver<v1::ExecOutput>,
}

/// Sends the input of a running request.
#[derive(Clone)]
pub(super) struct InputSender(mpsc::Sender<Result<v1::ExecInput, tonic::Status>>);

impl Agents {
    #[must_use]
    pub fn new(cluster: Cluster, hub: Hub, requester: v1::Requester, namespace: String) -> Self {
        Self { leader: Arc::new(ThisServer { cluster, hub }), requester, namespace, transfer: None }
    }

    /// Makes requests that the leader needs for its own work.
    #[must_use]
    pub fn for_leader(cluster: Cluster, hub: Hub) -> Self {
        let requester = v1::Requester { token: "leader".to_owned(), is_admin: true };
        Self::new(cluster, hub, requester, String::new())
    }

    #[must_use]
    pub fn in_namespace(&self, namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), ..self.clone() }
    }

    /// Sends a request to the agent of `node`, and returns once that agent has opened a connection for it.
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
        let volumes = Some(request_to_wire(request));
        self.open(node, v1::OpenExec { volumes, ..Default::default() }).await
    }

    /// Runs an operation that has one reply.
    pub async fn ask<T: FromReply>(
        &self,
        node: NodeId,
        volumes: &[Volume],
        operation: Operation,
    ) -> Result<T, Error> {
        self.start(node, volumes, operation).await?.reply().await
    }

    /// Runs an operation until its first reply, which is discarded, or until it ends.
    pub async fn run(&self, node: NodeId, volumes: &[Volume], operation: Operation) -> Result<(), Error> {
        self.start(node, volumes, operation).await?.next().await.map(drop)
    }

    /// Lets `node` pull the images of a slot, and check the users, programs and permissions of its tasks.
    pub async fn prepare_group(
        &self,
        state: &State,
        version: &VersionRecord,
        (group, index): (&str, u32),
        node: NodeId,
    ) -> Result<(), Error> {
        let Some(spec) = version.job.groups.get(group).filter(|spec| spec.count > 0) else { return Ok(()) };

        for task in spec.tasks.keys() {
            let assignment = self.leader.one_off_assignment(state, version, (group, task), (index, node));
            let alloc_id = assignment.alloc_id;
            let one_off = Some(v1::OneOffTask {
                assignment: Some(assignment),
                prepare_only: true,
                follows_step: follows_step_after_move(&version.job, group),
                is_active: true,
                ..Default::default()
            });
            let request = v1::OpenExec { alloc_id, task: task.clone(), one_off, ..Default::default() };

            let prepared = self.open(node, request).await?.next().await;
            prepared
                .map_err(|error| Error::new(error.kind, format!("task `{task}` would not start {error}")))?;
        }
        Ok(())
    }

    pub(super) async fn open(&self, node: NodeId, request: v1::OpenExec) -> Result<Running, Error> {
        let request = v1::OpenExec { requester: Some(self.requester.clone()), ..request };
        let volumes = request.volumes.as_ref().map_or(0, |request| request.volumes.len());
        let ExecChannels { input, output } = self.leader.open_exec(node, request).await?;
        Ok(Running { node_name: self.name(node), volumes, input: InputSender(input), output })
    }

    /// Calls `find` now and whenever the state changes, until it returns a value.
    pub(super) async fn until<T>(&self, find: impl Fn(&State) -> Option<T>) -> T {
        let mut revisions = self.leader.revisions();
        loop {
            if let Some(found) = find(&self.snapshot()) {
                return found;
            }
            revisions.changed().await.expect("the leader owns the sender");
        }
    }

    /// Waits until the state meets a condition.
    pub(super) async fn until_true(&self, condition: impl Fn(&State) -> bool) {
        self.until(|state| condition(state).then_some(())).await;
    }

    #[must_use]
    pub fn snapshot(&self) -> Arc<State> {
        self.leader.snapshot()
    }

    pub fn name(&self, node: NodeId) -> String {
        self.snapshot().node_name(node)
    }
}

impl Running {
    /// Returns the next reply, or `None` if the request has succeeded. Cancel safe.
    ///
    /// # Errors
    /// `refused` if the agent reports a failure, and `unavailable` if its work was interrupted.
    pub(super) async fn next(&mut self) -> Result<Option<Reply>, Error> {
        let end = match self.output.recv().await.and_then(|output| output.kind) {
            Some(exec_output::Kind::Volume(reply)) => {
                return reply_from_wire(reply).map(Some).map_err(|error| self.bad_reply(&error.to_string()));
            }
            Some(exec_output::Kind::End(end)) => end.kind,
            _ => None,
        };

        let (kind, message) = match end {
            Some(exec_end::Kind::Code(0)) => return Ok(None),
            Some(exec_end::Kind::NotStarted(failure)) => {
                (Kind::Refused, failure.error.unwrap_or_default().message)
            }
            Some(exec_end::Kind::Aborted(error)) => (Kind::Unavailable, error.message),
            _ => (Kind::Unavailable, "the agent disconnected".to_owned()),
        };
        Err(Error::new(kind, format!("on {}: {message}", self.node_name)))
    }

    /// Returns the next reply, which must have this type. Cancel safe.
    pub(super) async fn reply<T: FromReply>(&mut self) -> Result<T, Error> {
        let reply = self.next().await?;

        // A caller would skip its checks for the volumes without an entry.
        if reply.as_ref().and_then(Reply::entries).is_some_and(|entries| entries != self.volumes) {
            return Err(self.bad_reply("it does not have one entry for each volume"));
        }
        reply.and_then(T::from_reply).ok_or_else(|| self.bad_reply("it is missing or has another type"))
    }

    /// Returns the next part of an export, or `None` after the last one.
    pub(super) async fn archive_part(&mut self) -> Result<Option<Bytes>, Error> {
        match self.next().await? {
            Some(Reply::Archive(bytes)) => Ok(Some(bytes)),
            Some(_) => Err(self.bad_reply("it is not a part of an archive")),
            None => Ok(None),
        }
    }

    /// Ends the input, and waits until the agent has finished.
    pub(super) async fn close(mut self) -> Result<(), Error> {
        self.input.send(Input::End).await;
        self.next().await.map(drop)
    }

    fn bad_reply(&self, problem: &str) -> Error {
        Error::internal(format!("cannot decode the reply of {}: {problem}", self.node_name))
    }
}

impl InputSender {
    /// Waits while the queue to the agent is full.
    pub(super) async fn send(&self, input: Input) {
        let kind = Some(exec_input::Kind::Volume(input_to_wire(input)));
        // If the connection is gone, `Running::next` reports the cause.
        self.0.send(Ok(v1::ExecInput { kind })).await.ok();
    }
}
