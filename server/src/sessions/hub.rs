//! The registry of connected agents. It keeps the newest session of each node.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{Generation, NodeId};
use proto::model::Liveness;
use proto::wire::MESSAGE_BYTES;
use proto::wire::v1::{self, agent_server::AgentServer, answer, server_message};
use server_core::state::NodeRecord;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::agent_rpc::{self, AgentRequest, PendingCalls};
use super::exec::{ExecAgentSide, ExecChannels, ExecSpec};
use super::leases::LeaseTable;
use super::logs::{self, LogsSpec};
use super::node_reports::{ExternalServiceReports, PendingRestarts};
use super::pending_changes::PendingChanges;
use super::reverse_conn::{PendingConn, ReverseConns};
use super::service::Service;
use crate::cluster::Cluster;

/// How long a call waits for the agent to reconnect. A restart or a leader change takes about a second.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for an agent to open a reverse connection.
const REVERSE_CONN_TIMEOUT: Duration = Duration::from_secs(10);
/// Queued `exec` messages in each direction. A full queue slows the sender down.
const EXEC_QUEUED: usize = 8;
/// Queued log chunks per reader. A full queue slows the agent down.
const LOG_CHUNKS_QUEUED: usize = 16;

/// What waits for one agent.
pub(super) type Outgoing = mpsc::Sender<Result<v1::ServerMessage, Status>>;

/// The sessions of this server. Clones are the same hub.
#[derive(Clone)]
pub struct Hub {
    shared: Arc<Shared>,
}

struct Shared {
    cluster: Cluster,
    leases: LeaseTable,
    turns: PendingRestarts,
    neighbours: ExternalServiceReports,
    sessions: Mutex<HashMap<NodeId, SessionHandle>>,
    /// Told whenever a session is open to requests.
    arrivals: Notify,
    calls: PendingCalls,
    log_conns: ReverseConns<logs::Reader>,
    exec_conns: ReverseConns<ExecAgentSide>,
    closing: CancellationToken,
}

/// A session's place in the hub.
#[derive(Clone)]
pub(super) struct SessionHandle {
    pub(super) generation: Generation,
    /// The state may want something else of the node.
    pub(super) changes: Arc<PendingChanges>,
    /// A newer session has taken the place.
    pub(super) close: CancellationToken,
    /// The way for requests; none until the agent has the answer to its registration, before which it takes nothing else.
    out: Option<Outgoing>,
}

impl Hub {
    /// Makes a hub without sessions. [`Hub::run`] must be driven.
    #[must_use]
    pub fn new(cluster: Cluster, leases: LeaseTable) -> Self {
        let shared = Shared {
            cluster,
            leases,
            turns: PendingRestarts::default(),
            neighbours: ExternalServiceReports::default(),
            sessions: Mutex::default(),
            arrivals: Notify::new(),
            calls: PendingCalls::default(),
            log_conns: ReverseConns::default(),
            exec_conns: ReverseConns::default(),
            closing: CancellationToken::new(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Wakes the sessions of nodes whose agent must be told something, until it is dropped.
    pub async fn run(self) {
        loop {
            let (touches, state) = self.shared.cluster.view().changed_nodes().await;
            let sessions = self.sessions();
            for (node, touched) in touches {
                if let Some(entry) = sessions.get(&node) {
                    entry.changes.add(touched, &state);
                }
            }
        }
    }

    /// Returns the gRPC service that agents dial.
    #[must_use]
    pub fn service(&self) -> AgentServer<Service> {
        AgentServer::new(Service::new(self.clone())).max_decoding_message_size(MESSAGE_BYTES)
    }

    /// Returns how many agents are connected here.
    #[must_use]
    pub fn connected(&self) -> usize {
        self.sessions().len()
    }

    /// Ends all sessions, and those that begin from here on.
    pub fn close(&self) {
        self.shared.closing.cancel();
    }

    /// Asks an agent for the output of a task and returns it chunk by chunk, as soon as the agent has dialled. The last chunk
    /// may carry an error; dropping the receiver ends the reading on the agent too.
    ///
    /// # Errors
    /// `unavailable` when the agent is not connected here, does not dial within 10 s, or too many readers wait.
    pub async fn open_logs(&self, node: NodeId, spec: LogsSpec) -> Result<mpsc::Receiver<v1::LogsUp>, Error> {
        let (reader, chunks) = mpsc::channel(LOG_CHUNKS_QUEUED);
        let dial = self.shared.log_conns.expect(reader)?;
        let ask = server_message::Kind::OpenLogs(spec.ask(dial.ticket));
        self.dialled(node, dial, ask).await?;
        Ok(chunks)
    }

    /// Asks an agent to run a command beside a task, and returns the way to it as soon as the agent has dialled. Whether it began
    /// is the first thing that the command's output says. A second call runs it a second time.
    ///
    /// # Errors
    /// `unavailable` when the agent is not connected here, does not dial within 10 s, or too many wait.
    pub async fn open_exec(&self, node: NodeId, spec: ExecSpec) -> Result<ExecChannels, Error> {
        let (output_in, output) = mpsc::channel(EXEC_QUEUED);
        let (input, input_out) = mpsc::channel(EXEC_QUEUED);
        let dial = self.shared.exec_conns.expect(ExecAgentSide { output: output_in, input: input_out })?;
        let ask = server_message::Kind::OpenExec(spec.ask(dial.ticket));
        self.dialled(node, dial, ask).await?;
        Ok(ExecChannels { input, output })
    }

    /// Asks an agent something and returns what it answers.
    ///
    /// # Errors
    /// The agent's refusal; `unavailable` when it is not connected here, goes away, or does not answer within `within`: what was
    /// asked may be done all the same, and the same request id asks for the same thing.
    pub async fn ask(
        &self,
        node: NodeId,
        question: &AgentRequest,
        within: Duration,
    ) -> Result<answer::Kind, Error> {
        let (generation, out) = self.wait_for_session(node, within).await?;
        let mut asked = self.shared.calls.expect(node, generation)?;
        let ask = server_message::Kind::Ask(question.to_wire(asked.number));
        self.send(node, &out, ask)?;
        match timeout(within, &mut asked.answer).await {
            Ok(Ok(answer::Kind::Refused(refused))) => Err(agent_rpc::refusal(refused)),
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => Err(self.unavailable(node, "went away before it answered")),
            Err(_) => Err(self.unavailable(node, "did not answer in time")),
        }
    }

    /// Sends what makes an agent dial, and waits until it has.
    async fn dialled<T>(
        &self,
        node: NodeId,
        mut dial: PendingConn<T>,
        ask: server_message::Kind,
    ) -> Result<(), Error> {
        let (_, out) = self.wait_for_session(node, RECONNECT_TIMEOUT).await?;
        self.send(node, &out, ask)?;
        match timeout(REVERSE_CONN_TIMEOUT, &mut dial.dialled).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(self.unavailable(node, "did not answer in time")),
        }
    }

    /// Returns a node's session and its queue. As long as its lease holds its agent is on its way: it was started again, or looks for the server that leads.
    async fn wait_for_session(
        &self,
        node: NodeId,
        within: Duration,
    ) -> Result<(Generation, Outgoing), Error> {
        let seated = async {
            loop {
                let arrival = self.shared.arrivals.notified();
                tokio::pin!(arrival);
                arrival.as_mut().enable();
                if let Some(SessionHandle { generation, out: Some(out), .. }) = self.sessions().get(&node) {
                    return (*generation, out.clone());
                }
                arrival.await;
            }
        };
        let is_up = |node: &NodeRecord| node.liveness == Liveness::Up;
        let comes = self.shared.cluster.snapshot().nodes.get(&node).is_some_and(|node| is_up(node));
        let within = if comes { within.min(RECONNECT_TIMEOUT) } else { Duration::ZERO };
        timeout(within, seated).await.map_err(|_| {
            self.unavailable(node, "is not connected")
                .hint("`minijob status` shows the nodes; its agent comes back by itself if it can")
        })
    }

    /// Takes a node's place for a session; an older session of the node is closed. None when a newer one has the place.
    pub(super) fn insert_session(&self, node: NodeId, generation: Generation) -> Option<SessionHandle> {
        let mut sessions = self.sessions();
        if sessions.get(&node).is_some_and(|entry| entry.generation > generation) {
            return None;
        }
        let entry =
            SessionHandle { generation, changes: Arc::default(), close: CancellationToken::new(), out: None };
        if let Some(older) = sessions.insert(node, entry.clone()) {
            older.close.cancel();
        }
        Some(entry)
    }

    /// Lets requests reach the agent of a session, unless a newer one has its place.
    pub(super) fn mark_registered(&self, node: NodeId, generation: Generation, out: Outgoing) {
        if let Some(entry) = self.sessions().get_mut(&node).filter(|entry| entry.generation == generation) {
            entry.out = Some(out);
        }
        self.shared.arrivals.notify_waiters();
    }

    /// Gives a place back, unless another session has it.
    pub(super) fn remove_session(&self, node: NodeId, generation: Generation) {
        let mut sessions = self.sessions();
        if sessions.get(&node).is_some_and(|entry| entry.generation == generation) {
            sessions.remove(&node);
        }
        drop(sessions);
        self.shared.turns.forget(node, generation);
        self.shared.neighbours.forget(node, generation);
        self.shared.calls.abandon(node, generation);
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.shared.cluster
    }

    pub(super) fn leases(&self) -> &LeaseTable {
        &self.shared.leases
    }

    /// Returns who waits for a restart, by the word of the agents here.
    #[must_use]
    pub fn turns(&self) -> &PendingRestarts {
        &self.shared.turns
    }

    /// Returns what the nodes of the agents here run beside the servers' work.
    #[must_use]
    pub fn neighbours(&self) -> &ExternalServiceReports {
        &self.shared.neighbours
    }

    pub(super) fn calls(&self) -> &PendingCalls {
        &self.shared.calls
    }

    pub(super) fn log_conns(&self) -> &ReverseConns<logs::Reader> {
        &self.shared.log_conns
    }

    pub(super) fn exec_conns(&self) -> &ReverseConns<ExecAgentSide> {
        &self.shared.exec_conns
    }

    pub(super) fn closing(&self) -> &CancellationToken {
        &self.shared.closing
    }

    fn sessions(&self) -> MutexGuard<'_, HashMap<NodeId, SessionHandle>> {
        self.shared.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(&self, node: NodeId, out: &Outgoing, kind: server_message::Kind) -> Result<(), Error> {
        let sent = out.try_send(Ok(v1::ServerMessage { kind: Some(kind) }));
        sent.map_err(|_| self.unavailable(node, "does not read what it is sent"))
    }

    fn unavailable(&self, node: NodeId, what: &str) -> Error {
        let state = self.shared.cluster.snapshot();
        let known = state.nodes.get(&node).map(|record| record.identity.name.clone());
        let name = known.unwrap_or_else(|| node.to_string());
        Error::new(ErrorKind::Unavailable, format!("node {name} {what}"))
    }
}

#[cfg(test)]
mod tests {
    use proto::ids::ServerId;

    use super::*;
    use crate::identity::Member;
    use crate::raft::Config;

    #[tokio::test]
    async fn no_request_overtakes_the_answer_to_a_registration() {
        let dir = tempfile::tempdir().unwrap();
        let member = Member { server: ServerId(1), boot_nonce: 1 };
        let cluster = Cluster::start(Config::new(dir.path(), 1, "127.0.0.1:1", "s1"), member).await.unwrap();
        let (hub, node) = (Hub::new(cluster, LeaseTable::default()), NodeId(1));
        let reached =
            async || hub.wait_for_session(node, Duration::ZERO).await.ok().map(|(generation, _)| generation);
        let (out, _agent) = mpsc::channel(1);
        hub.insert_session(node, Generation(2)).unwrap();
        assert_eq!(reached().await, None);
        hub.mark_registered(node, Generation(1), out.clone());
        assert_eq!(reached().await, None, "that was the session before");
        hub.mark_registered(node, Generation(2), out);
        assert_eq!(reached().await, Some(Generation(2)));
    }
}
