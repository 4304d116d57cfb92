//! A scripted server that lets a test send messages to the agent and inspect its replies.

use std::net::SocketAddr;

use proto::wire::v1::agent_server::{Agent as Service, AgentServer};
use proto::wire::v1::{AgentMessage, LogsDown, LogsUp};
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

use super::{CLUSTER, Down, ServerMessage, Up, position, v1, with_timeout};

/// The server's side of one session.
pub(super) struct Peer {
    pub(super) token: Option<String>,
    pub(super) up: Streaming<AgentMessage>,
    down: mpsc::Sender<Result<ServerMessage, Status>>,
}

struct Scripted {
    sessions: mpsc::Sender<Peer>,
    logs: mpsc::Sender<Streaming<LogsUp>>,
    execs: mpsc::Sender<ExecPeer>,
}

/// The server's side of an exec stream: the command's output and its input.
pub(super) type ExecPeer = (Streaming<v1::ExecUp>, mpsc::Sender<Result<v1::ExecInput, Status>>);

#[tonic::async_trait]
impl Service for Scripted {
    type SessionStream = ReceiverStream<Result<ServerMessage, Status>>;
    type LogsStream = ReceiverStream<Result<LogsDown, Status>>;
    type ExecStream = ReceiverStream<Result<v1::ExecInput, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let token = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
        let token = token.map(str::to_owned);
        let (down, stream) = mpsc::channel(16);
        let peer = Peer { token, up: request.into_inner(), down };
        self.sessions.send(peer).await.map_err(|_| Status::unavailable("the test is over"))?;
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn logs(&self, request: Request<Streaming<LogsUp>>) -> Result<Response<Self::LogsStream>, Status> {
        self.logs.send(request.into_inner()).await.map_err(|_| Status::unavailable("the test is over"))?;
        let (open, stream) = mpsc::channel(1);
        // Keep the stream open until the agent has sent everything.
        tokio::spawn(async move { open.closed().await });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn fetch_image(&self, _: Request<v1::FetchImageRequest>) -> Result<Response<v1::Done>, Status> {
        Err(Status::not_found("there is no other node"))
    }

    async fn exec(
        &self,
        request: Request<Streaming<v1::ExecUp>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        let (down, stream) = mpsc::channel(1);
        let taken = self.execs.send((request.into_inner(), down)).await;
        taken.map_err(|_| Status::unavailable("the test is over"))?;
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

pub(super) struct Server {
    pub(super) address: SocketAddr,
    /// The leader epoch in the greeting.
    pub(super) leader_epoch: u64,
    sessions: mpsc::Receiver<Peer>,
    pub(super) logs: mpsc::Receiver<Streaming<LogsUp>>,
    pub(super) execs: mpsc::Receiver<ExecPeer>,
}

impl Server {
    pub(super) async fn new() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("listener has an address");
        let (sessions, accepted) = mpsc::channel(16);
        let (logs, log_streams) = mpsc::channel(16);
        let (execs, exec_streams) = mpsc::channel(64);
        let service = AgentServer::new(Scripted { sessions, logs, execs });
        tokio::spawn(
            tonic::transport::Server::builder()
                .add_service(service)
                .serve_with_incoming(TcpListenerStream::new(listener)),
        );
        Self { address, leader_epoch: 1, sessions: accepted, logs: log_streams, execs: exec_streams }
    }

    /// Accepts a stream and sends the greeting.
    pub(super) async fn greet(&mut self) -> Peer {
        let peer = with_timeout(self.sessions.recv(), "a session").await.expect("server is running");
        peer.send(Down::Hello(v1::Hello { revision: 11, leader_epoch: self.leader_epoch })).await;
        peer
    }

    pub(super) async fn session(&mut self) -> (Peer, v1::Register) {
        let mut peer = self.greet().await;
        match peer.next("a registration").await {
            Up::Register(register) => (peer, register),
            other => panic!("the first message is {other:?}"),
        }
    }

    /// Accepts a session and registers the agent at this position.
    pub(super) async fn registered(&mut self, leader_epoch: u64, revision: u64) -> (Peer, v1::Register) {
        let (peer, register) = self.session().await;
        peer.register(CLUSTER, 0, leader_epoch, revision).await;
        (peer, register)
    }
}

impl Peer {
    pub(super) async fn next(&mut self, description: &str) -> Up {
        loop {
            let message = with_timeout(self.up.message(), description).await.expect("stream is healthy");
            match message.expect("stream is open").kind.expect("kind is set") {
                Up::Heartbeat(_) if description != "a heartbeat" => {}
                Up::Monitored(_) => {}
                kind => return kind,
            }
        }
    }

    pub(super) async fn send(&self, kind: Down) {
        self.down.send(Ok(ServerMessage { kind: Some(kind) })).await.expect("agent is connected");
    }

    pub(super) async fn register(
        &self,
        cluster: u64,
        previous_cluster_epoch: u64,
        leader_epoch: u64,
        revision: u64,
    ) {
        self.send(Down::Registered(v1::Registered {
            replaced_nodes: Vec::new(),
            earlier_executors: Vec::new(),
            position: position(cluster, leader_epoch, revision),
            previous_cluster_epoch,
            heartbeat_ms: 50,
            node_timeout_ms: 30_000,
        }))
        .await;
    }

    pub(super) async fn complete(&self, leader_epoch: u64, revision: u64, assignments: Vec<v1::Assignment>) {
        let position = position(CLUSTER, leader_epoch, revision);
        self.send(Down::Complete(v1::CompleteSet { position, assignments, released: vec![], more: false }))
            .await;
    }

    pub(super) async fn increment(&self, base: u64, revision: u64, assignments: Vec<v1::Assignment>) {
        let position = position(CLUSTER, 1, revision);
        self.send(Down::Increment(v1::Increment { position, base, assignments, released: vec![] })).await;
    }

    /// Reads statuses without acknowledging them until one matches. Returns its batch number.
    pub(super) async fn status(
        &mut self,
        description: &str,
        predicate: impl Fn(&v1::AllocStatus) -> bool,
    ) -> u64 {
        loop {
            if let Up::Status(batch) = self.next(description).await
                && batch.statuses.iter().any(&predicate)
            {
                return batch.batch;
            }
        }
    }
}
