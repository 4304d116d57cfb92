//! The registry of connected agents. It keeps the newest session of each node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pool::{Exhausted, Permit, Pool};
use proto::error::Error;
use proto::ids::{Generation, NodeId, random_u64};
use proto::wire::MESSAGE_BYTES;
use proto::wire::v1::{self, agent_response, agent_server::AgentServer, server_message};
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::agent_rpc::{self, PendingCalls};
use super::catalog::CatalogFeed;
use super::duplicates::Duplicates;
use super::exec::{ExecAgentSide, ExecChannels};
use super::leases::LeaseTable;
use super::logs;
use super::node_reports::ExternalServiceReports;
use super::pending_changes::PendingChanges;
use super::reverse_conn::{PendingConn, ReverseConns};
use super::service::Service;
use crate::cluster::Cluster;
use crate::secrets::SecretStore;
use crate::sync_arc::SyncArc;

/// How long a call waits for the agent to reconnect. A restart or a leader change takes about a second.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for an agent to open a reverse connection.
const REVERSE_CONN_TIMEOUT: Duration = Duration::from_secs(10);
/// Queued `exec` messages in each direction. A full queue slows the sender down.
const EXEC_QUEUED: usize = 8;
/// Queued log chunks per reader. A full queue slows the agent down.
const LOG_CHUNKS_QUEUED: usize = 2;
/// Open log streams from all agents. Each one uses a connection.
const MAX_LOG_STREAMS: usize = 4096;
/// Other requests that wait for an agent's response or connection.
const MAX_AGENT_REQUESTS: usize = 2048;
/// A request waits while a session's queue has this many messages. A full queue would end the session.
const REQUESTS_QUEUED: usize = 32;
/// Time between two checks of that queue.
const QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) type Outgoing = mpsc::Sender<Result<v1::ServerMessage, Status>>;

/// The agent sessions of this server. Cheap to clone.
#[derive(Clone)]
pub struct Hub {
    pub(super) shared: SyncArc<Shared>,
}

pub(super) struct Shared {
    cluster: Cluster,
    pub(super) leases: LeaseTable,
    secret_store: SecretStore,
    pub(super) catalog: CatalogFeed,
    monitored: ExternalServiceReports,
    sessions: Mutex<HashMap<NodeId, SessionHandle>>,
    /// Notified whenever a session becomes ready for requests.
    arrivals: Notify,
    pub(super) calls: PendingCalls,
    requests: Pool,
    log_streams: Pool,
    pub(super) image_relays: Pool,
    pub(super) duplicates: Duplicates,
    pub(super) log_conns: ReverseConns<logs::Reader>,
    pub(super) exec_conns: ReverseConns<ExecAgentSide>,
    pub(super) closing: CancellationToken,
}

#[derive(Clone)]
pub(super) struct SessionHandle {
    pub(super) generation: Generation,
    /// Identifies the agent process.
    instance: u64,
    /// State changes that affect this node.
    pub(super) changes: Arc<PendingChanges>,
    /// Notified when the service catalog has changed.
    pub(super) catalog_changed: Arc<Notify>,
    /// Canceled when a newer session replaces this one.
    pub(super) close: CancellationToken,
    /// The queue for requests. `None` until the registration response is queued, because the agent must
    /// receive that first.
    out: Option<Outgoing>,
}

impl Hub {
    /// Creates an empty hub. The caller must then run [`Hub::run`].
    #[must_use]
    pub fn new(cluster: Cluster, leases: LeaseTable, secret_store: SecretStore) -> Self {
        let shared = Shared {
            cluster,
            leases,
            secret_store,
            catalog: CatalogFeed::default(),
            monitored: ExternalServiceReports::default(),
            sessions: Mutex::default(),
            arrivals: Notify::new(),
            calls: PendingCalls::default(),
            requests: Pool::new("the leader's requests to agents", MAX_AGENT_REQUESTS),
            log_streams: Pool::new("the leader's log streams", MAX_LOG_STREAMS),
            image_relays: Pool::new("copies of images between nodes", super::images::MAX_RELAYS),
            duplicates: Duplicates::default(),
            log_conns: ReverseConns::default(),
            exec_conns: ReverseConns::default(),
            closing: CancellationToken::new(),
        };
        Self { shared: SyncArc::new(shared) }
    }

    /// Passes state changes to the sessions of the affected nodes, and clears the conditions of duplicate
    /// agents that are gone. Runs until canceled.
    pub async fn run(self) {
        let Shared { cluster, catalog, duplicates, .. } = &*self.shared;
        let announce = || self.sessions().values().for_each(|entry| entry.catalog_changed.notify_one());
        tokio::join!(self.pass_changes(), catalog.follow(cluster, announce), duplicates.expire(cluster));
    }

    async fn pass_changes(&self) {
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

    #[must_use]
    pub fn secret_store(&self) -> &SecretStore {
        &self.shared.secret_store
    }

    #[must_use]
    pub fn service(&self) -> AgentServer<Service> {
        AgentServer::new(Service { hub: self.clone() }).max_decoding_message_size(MESSAGE_BYTES)
    }

    #[cfg(test)]
    pub fn connected(&self) -> usize {
        self.sessions().len()
    }

    /// Ends all current and future sessions.
    pub fn close(&self) {
        self.shared.closing.cancel();
    }

    /// Streams a task's output from its agent. Returns once the agent has connected. The last chunk may carry
    /// an error. Dropping the receiver also stops the agent's reader. The request's ticket is ignored.
    ///
    /// # Errors
    /// `unavailable` if the agent has no session here or does not connect within 10 s, or `refused` if a
    /// limit is reached.
    pub async fn open_logs(
        &self,
        node: NodeId,
        request: v1::OpenLogs,
    ) -> Result<mpsc::Receiver<v1::LogsUp>, Error> {
        let (reader, chunks) = mpsc::channel(LOG_CHUNKS_QUEUED);
        let permit = acquire(&self.shared.log_streams, request.requester.clone().unwrap_or_default())?;
        let conn = self.shared.log_conns.register(logs::Reader { chunks: reader, permit });
        let message = server_message::Kind::OpenLogs(v1::OpenLogs { ticket: conn.ticket, ..request });
        self.open_reverse_conn(node, conn, message).await?;
        Ok(chunks)
    }

    /// Runs a command in a task's environment. Returns its channels once the agent has connected. The first
    /// output message reports whether the command started. Not idempotent.
    ///
    /// # Errors
    /// `unavailable` if the agent has no session here or does not connect within 10 s, or `refused` if a
    /// limit is reached.
    pub async fn open_exec(&self, node: NodeId, request: v1::OpenExec) -> Result<ExecChannels, Error> {
        let _permit = acquire(&self.shared.requests, request.requester.clone().unwrap_or_default())?;
        let (output_in, output) = mpsc::channel(EXEC_QUEUED);
        let (input, input_out) = mpsc::channel(EXEC_QUEUED);
        let conn = self.shared.exec_conns.register(ExecAgentSide { output: output_in, input: input_out });
        let message = server_message::Kind::OpenExec(v1::OpenExec { ticket: conn.ticket, ..request });
        self.open_reverse_conn(node, conn, message).await?;
        Ok(ExecChannels { input, output })
    }

    /// Sends a request to an agent and returns its response. The request's number is ignored.
    ///
    /// # Errors
    /// The agent's error, or `unavailable` if the agent is not connected, disconnects or exceeds
    /// `time_limit`. The request may still have been executed, so retry with the same request id.
    pub async fn call(
        &self,
        node: NodeId,
        request: v1::AgentRequest,
        time_limit: Duration,
    ) -> Result<agent_response::Kind, Error> {
        let _permit = acquire(&self.shared.requests, request.requester.clone().unwrap_or_default())?;
        let (generation, out) = self.wait_for_session(node, time_limit).await?;
        let mut pending = self.shared.calls.register(node, generation, random_u64());
        let message = server_message::Kind::Request(v1::AgentRequest { number: pending.number, ..request });
        self.send(node, &out, message, time_limit).await?;
        match timeout(time_limit, &mut pending.response).await {
            Ok(Ok(agent_response::Kind::Error(refused))) => Err(agent_rpc::to_api_error(refused)),
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => {
                Err(self.unavailable(node, "disconnected before it responded").with_unknown_outcome())
            }
            Err(_) => Err(self.unavailable(node, "did not respond in time").with_unknown_outcome()),
        }
    }

    /// Asks an agent to open a reverse connection and waits until it has.
    async fn open_reverse_conn<T>(
        &self,
        node: NodeId,
        mut conn: PendingConn<T>,
        message: server_message::Kind,
    ) -> Result<(), Error> {
        let (generation, out) = self.wait_for_session(node, RECONNECT_TIMEOUT).await?;
        let mut refusal = self.shared.calls.register(node, generation, conn.ticket);
        self.send(node, &out, message, REVERSE_CONN_TIMEOUT).await?;
        tokio::select! {
            connected = timeout(REVERSE_CONN_TIMEOUT, &mut conn.connected) => match connected {
                Ok(Ok(())) => Ok(()),
                Ok(Err(_)) | Err(_) => Err(self.unavailable(node, "did not respond in time")),
            },
            Ok(agent_response::Kind::Error(refused)) = &mut refusal.response => {
                Err(agent_rpc::to_api_error(refused))
            }
        }
    }

    /// Returns the generation and queue of a node's session. If the node is up but has no session, waits
    /// briefly, because its agent may be restarting or looking for the leader.
    async fn wait_for_session(
        &self,
        node: NodeId,
        time_limit: Duration,
    ) -> Result<(Generation, Outgoing), Error> {
        let connected = async {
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
        let may_reconnect = self.shared.cluster.snapshot().nodes.is_up(node);
        let time_limit = if may_reconnect { time_limit.min(RECONNECT_TIMEOUT) } else { Duration::ZERO };
        timeout(time_limit, connected).await.map_err(|_| {
            self.unavailable(node, "is not connected")
                .hint("check the node with `minijob status`; its agent reconnects automatically when it can")
        })
    }

    /// Adds a session and closes any older session of the node. Returns `None` if a newer session exists.
    pub(super) fn insert_session(
        &self,
        node: NodeId,
        generation: Generation,
        instance: u64,
    ) -> Option<SessionHandle> {
        let mut sessions = self.sessions();
        if sessions.get(&node).is_some_and(|entry| entry.generation > generation) {
            return None;
        }
        let entry = SessionHandle {
            generation,
            instance,
            changes: Arc::default(),
            catalog_changed: Arc::default(),
            close: CancellationToken::new(),
            out: None,
        };
        if let Some(older) = sessions.insert(node, entry.clone()) {
            older.close.cancel();
        }
        Some(entry)
    }

    /// Makes a session available for requests, unless a newer one has replaced it.
    pub(super) fn mark_registered(&self, node: NodeId, generation: Generation, out: Outgoing) {
        if let Some(entry) = self.sessions().get_mut(&node).filter(|entry| entry.generation == generation) {
            entry.out = Some(out);
        }
        self.shared.arrivals.notify_waiters();
    }

    /// Removes a session and its reports and pending calls. Leaves a newer session of the node untouched.
    pub(super) fn remove_session(&self, node: NodeId, generation: Generation) {
        let mut sessions = self.sessions();
        if sessions.get(&node).is_some_and(|entry| entry.generation == generation) {
            sessions.remove(&node);
            self.shared.cluster.usage().remove(node);
        }
        drop(sessions);
        self.shared.monitored.remove(node, generation);
        self.shared.calls.abandon(node, generation);
    }

    /// Returns the agent process that has the node's session.
    pub(super) fn instance_of(&self, node: NodeId) -> Option<u64> {
        self.sessions().get(&node).map(|entry| entry.instance)
    }

    /// Returns whether the agent of the node's current session responds within `time_limit`. Returns early if
    /// the session ends.
    pub(super) async fn ping(&self, node: NodeId, time_limit: Duration) -> bool {
        let entry = self.sessions().get(&node).cloned();
        let Some(SessionHandle { generation, out: Some(out), .. }) = entry else { return false };
        let mut pending = self.shared.calls.register(node, generation, random_u64());
        let kind = Some(v1::agent_request::Kind::Ping(v1::Ping {}));
        let request = v1::AgentRequest { number: pending.number, kind, ..Default::default() };
        self.send(node, &out, server_message::Kind::Request(request), time_limit).await.is_ok()
            && matches!(timeout(time_limit, &mut pending.response).await, Ok(Ok(_)))
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.shared.cluster
    }

    /// Returns the external services and node conditions that agents have reported.
    #[must_use]
    pub fn monitored(&self) -> &ExternalServiceReports {
        &self.shared.monitored
    }

    fn sessions(&self) -> MutexGuard<'_, HashMap<NodeId, SessionHandle>> {
        self.shared.sessions.lock()
    }

    /// Queues a request, and leaves most of the queue to assignments and acknowledgments.
    async fn send(
        &self,
        node: NodeId,
        out: &Outgoing,
        kind: server_message::Kind,
        time_limit: Duration,
    ) -> Result<(), Error> {
        let queued = async {
            while out.max_capacity() - out.capacity() >= REQUESTS_QUEUED && !out.is_closed() {
                sleep(QUEUE_POLL_INTERVAL).await;
            }
            out.try_send(Ok(v1::ServerMessage { kind: Some(kind) })).ok()
        };
        let sent = timeout(time_limit, queued).await.ok().flatten();
        sent.ok_or_else(|| self.unavailable(node, "is not reading messages from the server"))
    }

    fn unavailable(&self, node: NodeId, problem: &str) -> Error {
        let name = self.shared.cluster.snapshot().node_name(node);
        Error::unavailable(format!("node {name} {problem}"))
    }
}

fn acquire(pool: &Pool, requester: v1::Requester) -> Result<Permit, Error> {
    pool.try_acquire(&requester.into(), 1).map_err(Exhausted::into_refusal)
}

#[cfg(test)]
mod tests {
    use proto::ids::ServerId;

    use super::*;
    use crate::identity::Member;
    use crate::raft::Config;

    #[tokio::test]
    async fn requests_wait_until_registration_is_answered() {
        let dir = tempfile::tempdir().unwrap();
        let member = Member { server: ServerId(1), boot_nonce: 1 };
        let cluster = Cluster::start(Config::new(dir.path(), 1, "127.0.0.1:1", "s1"), member).await.unwrap();
        let (hub, node) =
            (Hub::new(cluster, LeaseTable::default(), SecretStore::new(None, dir.path())), NodeId(1));
        let reached =
            async || hub.wait_for_session(node, Duration::ZERO).await.ok().map(|(generation, _)| generation);
        let (out, _agent) = mpsc::channel(1);
        hub.insert_session(node, Generation(2), 0).unwrap();
        assert_eq!(reached().await, None);
        hub.mark_registered(node, Generation(1), out.clone());
        assert_eq!(reached().await, None, "an older generation does not make the session ready");
        hub.mark_registered(node, Generation(2), out);
        assert_eq!(reached().await, Some(Generation(2)));
    }
}
