//! The parts of a server that a transfer uses. The tests replace them with a state and agents in memory.

use std::sync::Arc;

use futures::future::BoxFuture;
use proto::error::Error;
use proto::ids::{LeaderEpoch, NodeId, Revision};
use proto::wire::v1;
use server_core::state::{Kind, Outcome, State, VersionRecord};
use tokio::sync::watch;

use crate::cluster::Cluster;
use crate::sessions::{ExecChannels, Hub};

/// Each method is that of [`Cluster`] or [`Hub`] with the same name.
pub(super) trait Leader: Send + Sync {
    fn snapshot(&self) -> Arc<State>;

    fn revisions(&self) -> watch::Receiver<Revision>;

    fn leader_epoch(&self) -> Option<LeaderEpoch>;

    fn leader_epochs(&self) -> watch::Receiver<Option<LeaderEpoch>>;

    fn propose(&self, kind: Kind) -> BoxFuture<'_, Result<Outcome, Error>>;

    fn open_exec(&self, node: NodeId, request: v1::OpenExec) -> BoxFuture<'_, Result<ExecChannels, Error>>;

    fn one_off_assignment(
        &self,
        state: &State,
        version: &VersionRecord,
        group_and_task: (&str, &str),
        slot_and_node: (u32, NodeId),
    ) -> v1::Assignment;
}

pub(super) struct ThisServer {
    pub(super) cluster: Cluster,
    pub(super) hub: Hub,
}

impl Leader for ThisServer {
    fn snapshot(&self) -> Arc<State> {
        self.cluster.snapshot()
    }

    fn revisions(&self) -> watch::Receiver<Revision> {
        self.cluster.revisions()
    }

    fn leader_epoch(&self) -> Option<LeaderEpoch> {
        self.cluster.leader_epoch()
    }

    fn leader_epochs(&self) -> watch::Receiver<Option<LeaderEpoch>> {
        self.cluster.leader_epochs()
    }

    fn propose(&self, kind: Kind) -> BoxFuture<'_, Result<Outcome, Error>> {
        Box::pin(self.cluster.propose(kind))
    }

    fn open_exec(&self, node: NodeId, request: v1::OpenExec) -> BoxFuture<'_, Result<ExecChannels, Error>> {
        Box::pin(self.hub.open_exec(node, request))
    }

    fn one_off_assignment(
        &self,
        state: &State,
        version: &VersionRecord,
        group_and_task: (&str, &str),
        slot_and_node: (u32, NodeId),
    ) -> v1::Assignment {
        self.hub.one_off_assignment(state, version, group_and_task, slot_and_node)
    }
}
