//! A scripted agent for tests that speaks the wire protocol over a real connection.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use proto::model::{AllocState, AllocStatus, NodeIdentity, TaskPhase, TaskStatus};
use proto::time::boottime;
use proto::wire::v1::agent_client::AgentClient;
use proto::wire::v1::{self, agent_message, server_message};
use proto::wire::{WIRE_VERSION, agent, job, status};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

/// How long a test waits for a message before it fails.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A server's address and API token.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    pub(crate) addr: SocketAddr,
    pub(crate) token: String,
}

impl Connector {
    /// Adds the token to a request.
    pub(crate) fn request<T>(&self, body: T) -> Request<T> {
        let mut request = Request::new(body);
        let bearer = format!("Bearer {}", self.token).parse().expect("a token is visible characters");
        request.metadata_mut().insert("authorization", bearer);
        request
    }
}

pub(crate) struct Agent {
    pub(crate) connector: Connector,
    pub(crate) identity: NodeIdentity,
    pub(crate) registered: v1::Registered,
    /// The latest assignment of each allocation that has not been released.
    pub(crate) assignments: BTreeMap<u64, v1::Assignment>,
    pub(crate) released: Vec<u64>,
    pub(crate) catalog: Vec<proto::catalog::Update>,
    pub(crate) acks: Vec<u64>,
    pub(crate) log_requests: Vec<v1::OpenLogs>,
    pub(crate) exec_requests: Vec<v1::OpenExec>,
    pub(crate) requests: Vec<v1::AgentRequest>,
    pub(crate) base: u64,
    pub(crate) client: AgentClient<Channel>,
    up: mpsc::Sender<v1::AgentMessage>,
    down: Streaming<v1::ServerMessage>,
    heartbeat_task: Option<AbortHandle>,
    seq: u64,
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.stop_heartbeats();
    }
}

impl Agent {
    /// Registers with the given allocations and waits for the complete set.
    pub(crate) async fn register(
        connector: &Connector,
        identity: NodeIdentity,
        held: Vec<v1::ReportedAlloc>,
    ) -> Result<Self, Status> {
        Self::register_from(connector, identity, held, None).await
    }

    /// Registers as an agent that has already seen a cluster up to `position`.
    pub(crate) async fn register_from(
        connector: &Connector,
        identity: NodeIdentity,
        allocs: Vec<v1::ReportedAlloc>,
        position: Option<v1::Position>,
    ) -> Result<Self, Status> {
        let (up, mut down, client) = connect(connector).await;
        let Some(server_message::Kind::Hello(hello)) = next(&mut down).await? else {
            panic!("the server's first message must be `Hello`")
        };
        let register = v1::Register {
            wire: WIRE_VERSION,
            identity: Some(agent::identity_to_wire(&identity)),
            allocs,
            position,
            hello_revision: hello.revision,
            claim: None,
        };
        send(&up, agent_message::Kind::Register(register)).await;
        let registered = match next(&mut down).await? {
            Some(server_message::Kind::Registered(registered)) => registered,
            Some(server_message::Kind::Refused(refused)) => return Err(Status::aborted(refused.message)),
            other => panic!("unexpected response to a registration: {other:?}"),
        };
        let mut agent = Self {
            connector: connector.clone(),
            identity,
            registered,
            assignments: BTreeMap::new(),
            released: Vec::new(),
            acks: Vec::new(),
            log_requests: Vec::new(),
            exec_requests: Vec::new(),
            requests: Vec::new(),
            catalog: Vec::new(),
            base: 0,
            client,
            up,
            down,
            heartbeat_task: None,
            seq: 0,
        };
        agent.receive().await?;
        assert_ne!(agent.base, 0, "the complete set follows");
        agent.start_heartbeats();
        Ok(agent)
    }

    fn start_heartbeats(&mut self) {
        let (up, every) = (self.up.clone(), Duration::from_millis(self.registered.heartbeat_ms));
        let beating = tokio::spawn(async move {
            loop {
                let heartbeat = v1::Heartbeat { boottime_ms: boottime().0, ..Default::default() };
                let message =
                    v1::AgentMessage { kind: Some(agent_message::Kind::Heartbeat(heartbeat)), wall_ms: 0 };
                if up.send(message).await.is_err() {
                    return;
                }
                tokio::time::sleep(every).await;
            }
        });
        self.heartbeat_task = Some(beating.abort_handle());
    }

    /// Stops sending heartbeats but keeps the connection open.
    pub(crate) fn stop_heartbeats(&mut self) {
        self.heartbeat_task.take().inspect(AbortHandle::abort);
    }

    /// Receives and processes one message, skipping heartbeat acknowledgments and catalog updates.
    pub(crate) async fn receive(&mut self) -> Result<(), Status> {
        loop {
            match next(&mut self.down).await? {
                Some(server_message::Kind::HeartbeatAck(_)) => continue,
                Some(server_message::Kind::Catalog(part)) => {
                    self.catalog.extend(part.updates.iter().map(|row| proto::encoding::decode(row).unwrap()));
                    continue;
                }
                Some(server_message::Kind::Complete(set)) => {
                    self.apply_set(set.position, set.assignments, set.released);
                }
                Some(server_message::Kind::Increment(step)) => {
                    assert_eq!(step.base, self.base, "an increment builds on the set before it");
                    self.apply_set(step.position, step.assignments, step.released);
                }
                Some(server_message::Kind::StatusAck(ack)) => self.acks.push(ack.batch),
                Some(server_message::Kind::OpenLogs(ask)) => self.log_requests.push(ask),
                Some(server_message::Kind::OpenExec(ask)) => self.exec_requests.push(ask),
                Some(server_message::Kind::Request(ask)) => self.requests.push(ask),
                other => panic!("unexpected: {other:?}"),
            }
            return Ok(());
        }
    }

    fn apply_set(
        &mut self,
        position: Option<v1::Position>,
        assignments: Vec<v1::Assignment>,
        released: Vec<u64>,
    ) {
        let position = position.expect("every set has a position");
        let registered = self.registered.position.expect("the registration has a position");
        assert_eq!(position.cluster_epoch, registered.cluster_epoch);
        self.base = position.revision;
        self.assignments.extend(assignments.into_iter().map(|order| (order.alloc_id, order)));
        for id in &released {
            self.assignments.remove(id);
        }
        self.released.extend(released);
    }

    /// Receives messages until the predicate holds.
    pub(crate) async fn receive_until(&mut self, description: &str, predicate: impl Fn(&Self) -> bool) {
        while !predicate(self) {
            if let Err(status) = self.receive().await {
                panic!("waiting until {description}: {status}; assignments: {:?}", self.assignments);
            }
        }
    }

    /// Receives messages until the session ends, and returns its status.
    pub(crate) async fn receive_until_closed(&mut self) -> Status {
        loop {
            if let Err(status) = self.receive().await {
                return status;
            }
        }
    }

    /// Returns the allocations that this agent should run.
    pub(crate) fn to_run(&self) -> Vec<u64> {
        let runs = self.assignments.values().filter(|order| order.desired_status() == v1::DesiredStatus::Run);
        runs.map(|order| order.alloc_id).collect()
    }

    /// Returns the allocations that this agent should stop.
    pub(crate) fn to_stop(&self) -> Vec<u64> {
        let stops =
            self.assignments.values().filter(|order| order.desired_status() == v1::DesiredStatus::Stop);
        stops.map(|order| order.alloc_id).collect()
    }

    /// Reports allocations in one batch, and returns the batch's number.
    pub(crate) async fn report(&mut self, ids: &[u64], state: AllocState) -> u64 {
        let statuses = ids.iter().map(|id| self.status(*id, state)).collect();
        let batch = self.seq;
        self.send(agent_message::Kind::Status(v1::StatusBatch { batch, statuses })).await;
        batch
    }

    fn status(&mut self, id: u64, state: AllocState) -> v1::AllocStatus {
        self.seq += 1;
        status::to_wire(&observed(id, self.seq, state))
    }

    pub(crate) async fn send(&self, kind: agent_message::Kind) {
        send(&self.up, kind).await;
    }

    /// Builds the registration entry for an allocation of the current cluster epoch.
    pub(crate) fn reported_alloc(&self, id: u64, state: AllocState) -> v1::ReportedAlloc {
        let resources = proto::model::Resources { cpu_millis: 100, memory_bytes: 64 << 20 };
        v1::ReportedAlloc {
            cluster_epoch: self.registered.position.map_or(0, |position| position.cluster_epoch),
            status: Some(status::to_wire(&observed(id, 1, state))),
            resources: Some(job::resources_to_wire(resources)),
        }
    }
}

/// Opens a control stream without sending anything.
pub(crate) async fn connect(
    connector: &Connector,
) -> (mpsc::Sender<v1::AgentMessage>, Streaming<v1::ServerMessage>, AgentClient<Channel>) {
    let mut client =
        AgentClient::connect(format!("http://{}", connector.addr)).await.expect("the server listens");
    let (up, messages) = mpsc::channel(16);
    let down =
        client.session(connector.request(ReceiverStream::new(messages))).await.expect("the stream opens");
    (up, down.into_inner(), client)
}

pub(crate) async fn send(up: &mpsc::Sender<v1::AgentMessage>, kind: agent_message::Kind) {
    // If the stream is closed, the test fails when it waits for the response.
    up.send(v1::AgentMessage { kind: Some(kind), wall_ms: 0 }).await.ok();
}

/// Returns the next message. The end of the stream is reported as a `cancelled` error.
pub(crate) async fn next(
    down: &mut Streaming<v1::ServerMessage>,
) -> Result<Option<server_message::Kind>, Status> {
    let message = timeout(TIMEOUT, down.message()).await.expect("a message comes in time")?;
    let message = message.ok_or_else(|| Status::cancelled("the stream ended"))?;
    Ok(message.kind)
}

fn observed(id: u64, seq: u64, state: AllocState) -> AllocStatus {
    let phase = if state.is_terminal() { TaskPhase::Ended } else { TaskPhase::Running };
    let task = TaskStatus {
        name: "web".into(),
        phase,
        attempt: 1,
        restart_attempt: 1,
        max_attempts: None,
        pid: 42,
        started_at: None,
        last_exit: None,
        health: None,
        templates_changed: false,
        kept_volumes: Vec::new(),
        oom_kills: None,
    };
    AllocStatus::new(proto::ids::AllocId(id), seq, state, vec![task])
}
