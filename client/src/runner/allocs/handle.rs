//! The handle of the allocation manager, and the messages that it sends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client_core::assignments::{AssignmentUpdate, ForeignClusterError, Position};
use client_core::task_machine::TaskEvent;
use proto::error::Error;
use proto::ids::{AllocId, ClusterEpoch, Revision};
use proto::model::RoleCheck;
use proto::time::BootTime;
use proto::wire::v1;
use tokio::sync::{mpsc, oneshot, watch};

use super::one_off::OneOffAlloc;
use super::role::RoleTrial;
use super::shutdown::ShutdownReason;
use super::view::View;
use crate::drivers::{AttemptId, AttemptInfo};
use crate::runner::checks::CheckOutcome;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the agent is shutting down")]
pub struct AgentStopping;

#[derive(Debug)]
pub enum ApplyOutcome {
    /// The message was applied. The next incremental update is based on this revision.
    Applied(Revision),
    /// The message contains nothing new.
    Duplicate,
    NeedFullSync,
    /// The message is from another cluster, or arrived before the handshake.
    Ignored,
}

pub(super) enum Message {
    Handshake(Position, Option<ClusterEpoch>, oneshot::Sender<Result<(), ForeignClusterError>>),
    Apply(AssignmentUpdate, Option<Revision>, oneshot::Sender<ApplyOutcome>),
    Confirmed(BootTime, Vec<u64>, oneshot::Sender<()>),
    Registration(oneshot::Sender<Registration>),
    Views(oneshot::Sender<BTreeMap<AllocId, View>>),
    Watch(AllocId, oneshot::Sender<Option<watch::Receiver<View>>>),
    TryRoleCheck(AllocId, RoleTrial),
    StopAll(ShutdownReason, oneshot::Sender<()>),
    StartOneOff(Box<v1::OpenExec>, oneshot::Sender<Result<OneOffAlloc, Error>>),
    OneOffEnded(AllocId),
    Task(AttemptId, TaskEvent),
    Swept(Sweep),
    OrphansStopped(BTreeSet<AllocId>),
    EarlierExecutors(Vec<String>),
    EarlierExecutorChecked,
    Refused(v1::Duplicate, oneshot::Sender<()>),
}

/// A comparison of the expected attempts with the driver's listing.
pub(super) struct Sweep {
    /// The attempts that were running before `listed` was requested. Attempts that start in between are thus
    /// not reported as lost.
    pub(super) expected: Vec<AttemptId>,
    pub(super) listed: Vec<AttemptInfo>,
    /// See [`crate::drivers::Containers::unreleased`].
    pub(super) unreleased: Vec<AllocId>,
}

#[derive(Clone, Debug)]
pub struct Registration {
    /// All unreleased allocations, and orphans.
    pub allocs: Vec<v1::ReportedAlloc>,
    pub position: Option<Position>,
}

#[derive(Clone, Debug)]
pub struct Handle {
    pub(super) inbox: mpsc::Sender<Message>,
    pub(super) orphans: watch::Receiver<BTreeSet<AllocId>>,
    pub(super) fence: watch::Receiver<Option<Duration>>,
}

impl Handle {
    /// Validates the position that a server sent in its registration response, and stores it if it is
    /// accepted.
    ///
    /// # Errors
    /// The outer error means that the agent is stopping. The inner error means that the server is rejected.
    pub async fn handshake(
        &self,
        server_position: Position,
        previous: Option<ClusterEpoch>,
    ) -> Result<Result<(), ForeignClusterError>, AgentStopping> {
        self.call(|reply| Message::Handshake(server_position, previous, reply)).await
    }

    /// Applies assignments from an accepted server. `base` is the revision that the previous message of this
    /// session resulted in.
    pub async fn apply(
        &self,
        assignments: AssignmentUpdate,
        base: Option<Revision>,
    ) -> Result<ApplyOutcome, AgentStopping> {
        self.call(|reply| Message::Apply(assignments, base, reply)).await
    }

    /// Records that the servers refused this agent as a duplicate. No task starts until they accept it.
    pub async fn refuse(&self, duplicate: v1::Duplicate) -> Result<(), AgentStopping> {
        self.call(|reply| Message::Refused(duplicate, reply)).await
    }

    /// Extends the fences of all allocations except `withheld` from a confirmed heartbeat that was sent at `sent`.
    pub async fn confirm_heartbeat(&self, sent: BootTime, withheld: Vec<u64>) -> Result<(), AgentStopping> {
        self.call(|reply| Message::Confirmed(sent, withheld, reply)).await
    }

    /// Looks for the tasks of the executors that the servers named in a registration response.
    pub async fn check_earlier_executors(&self, executors: Vec<String>) -> Result<(), AgentStopping> {
        self.inbox.send(Message::EarlierExecutors(executors)).await.map_err(|_| AgentStopping)
    }

    /// Subscribes to the shortest fence duration on this node. `None` if no allocation is fenced.
    pub fn fence(&self) -> watch::Receiver<Option<Duration>> {
        self.fence.clone()
    }

    pub async fn registration(&self) -> Result<Registration, AgentStopping> {
        self.call(Message::Registration).await
    }

    pub async fn views(&self) -> Result<BTreeMap<AllocId, View>, AgentStopping> {
        self.call(Message::Views).await
    }

    /// Subscribes to the snapshots of one allocation. Returns `None` if it is not on this node.
    pub async fn watch(&self, id: AllocId) -> Result<Option<watch::Receiver<View>>, AgentStopping> {
        self.call(|reply| Message::Watch(id, reply)).await
    }

    /// Runs a `primary` check once, without changing the role. Returns `None` if the allocation is not on this node.
    pub async fn try_role_check(&self, id: AllocId, check: RoleCheck) -> Option<CheckOutcome> {
        let check = Box::new(check);
        self.call(|reply| Message::TryRoleCheck(id, RoleTrial { check, reply })).await.ok()
    }

    /// Creates the allocation of a one-off task.
    ///
    /// # Errors
    /// If the agent is stopping or cannot decode the request.
    pub async fn start_one_off(&self, request: v1::OpenExec) -> Result<OneOffAlloc, Error> {
        let started = self.call(|reply| Message::StartOneOff(Box::new(request), reply)).await;
        started.map_err(|error| Error::unavailable(error.to_string()).hint("try again"))?
    }

    /// Stops all tasks without involving the servers, and waits for them to exit. No new task starts
    /// afterward.
    pub async fn stop_all(&self, reason: ShutdownReason) -> Result<(), AgentStopping> {
        self.call(|reply| Message::StopAll(reason, reply)).await
    }

    /// Subscribes to the allocations whose orphaned tasks are being stopped.
    pub fn orphans(&self) -> watch::Receiver<BTreeSet<AllocId>> {
        self.orphans.clone()
    }

    async fn call<T>(&self, message: impl FnOnce(oneshot::Sender<T>) -> Message) -> Result<T, AgentStopping> {
        let (reply, response) = oneshot::channel();
        self.inbox.send(message(reply)).await.map_err(|_| AgentStopping)?;
        response.await.map_err(|_| AgentStopping)
    }
}
