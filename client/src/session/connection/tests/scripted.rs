//! A server that says what a test tells it to, and shows it what the agent says.

use std::net::SocketAddr;

use proto::wire::v1::agent_server::{Agent as Service, AgentServer};
use proto::wire::v1::{AgentMessage, LogsDown, LogsUp};
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

use super::{CLUSTER, Down, ServerMessage, Up, at, v1, within};

/// One session as the server sees it.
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

/// A command as the server sees it: what comes from it, and what goes to it.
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
        // Kept open until the agent has sent everything.
        tokio::spawn(async move { open.closed().await });
        Ok(Response::new(ReceiverStream::new(stream)))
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
    sessions: mpsc::Receiver<Peer>,
    pub(super) logs: mpsc::Receiver<Streaming<LogsUp>>,
    pub(super) execs: mpsc::Receiver<ExecPeer>,
}

impl Server {
    pub(super) async fn new() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("it has one");
        let (sessions, accepted) = mpsc::channel(16);
        let (logs, log_streams) = mpsc::channel(16);
        let (execs, exec_streams) = mpsc::channel(64);
        let service = AgentServer::new(Scripted { sessions, logs, execs });
        tokio::spawn(
            tonic::transport::Server::builder()
                .add_service(service)
                .serve_with_incoming(TcpListenerStream::new(listener)),
        );
        Self { address, sessions: accepted, logs: log_streams, execs: exec_streams }
    }

    pub(super) async fn session(&mut self) -> (Peer, v1::Register) {
        let mut peer = within(self.sessions.recv(), "a session").await.expect("the server lives");
        peer.say(Down::Hello(v1::Hello { revision: 11 })).await;
        match peer.next("a registration").await {
            Up::Register(register) => (peer, register),
            other => panic!("the first message is {other:?}"),
        }
    }

    /// Accepts a session and registers it at this position.
    pub(super) async fn registered(&mut self, reign: u64, revision: u64) -> (Peer, v1::Register) {
        let (peer, register) = self.session().await;
        peer.register(CLUSTER, 0, reign, revision).await;
        (peer, register)
    }
}

impl Peer {
    pub(super) async fn next(&mut self, what: &str) -> Up {
        loop {
            let message = within(self.up.message(), what).await.expect("the agent speaks");
            match message.expect("the agent goes on speaking").kind.expect("it says something") {
                Up::Heartbeat(_) if what != "a heartbeat" => {}
                Up::Neighbours(_) => {}
                kind => return kind,
            }
        }
    }

    pub(super) async fn say(&self, kind: Down) {
        self.down.send(Ok(ServerMessage { kind: Some(kind) })).await.expect("the agent listens");
    }

    pub(super) async fn register(&self, cluster: u64, previous_incarnation: u64, reign: u64, revision: u64) {
        self.say(Down::Registered(v1::Registered {
            position: at(cluster, reign, revision),
            previous_incarnation,
            heartbeat_ms: 50,
            node_timeout_ms: 30_000,
        }))
        .await;
    }

    pub(super) async fn complete(&self, reign: u64, revision: u64, assignments: Vec<v1::Assignment>) {
        let position = at(CLUSTER, reign, revision);
        self.say(Down::Complete(v1::CompleteSet { position, assignments, released: vec![], more: false }))
            .await;
    }

    pub(super) async fn increment(&self, base: u64, revision: u64, assignments: Vec<v1::Assignment>) {
        let position = at(CLUSTER, 1, revision);
        self.say(Down::Increment(v1::Increment { position, base, assignments, released: vec![] })).await;
    }

    /// Reads statuses, without acknowledging them, until one holds.
    pub(super) async fn status(&mut self, what: &str, holds: impl Fn(&v1::AllocStatus) -> bool) -> u64 {
        loop {
            if let Up::Status(batch) = self.next(what).await
                && batch.statuses.iter().any(&holds)
            {
                return batch.batch;
            }
        }
    }
}
