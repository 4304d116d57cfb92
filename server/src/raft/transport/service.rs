//! The gRPC service for Raft peers. It checks the route of each message, decodes it and passes it to openraft.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest};
use proto::wire::v1;
use proto::wire::v1::raft_server::RaftServer;
use tonic::{Request, Response, Status, Streaming};

use crate::errors::causes;
use crate::raft::codec;
use crate::raft::election::{Elections, is_leader_vote};
use crate::raft::fsm::Fsm;
use crate::raft::snapshot::Snapshots;
use crate::raft::snapshot::receive::{Incoming, ReceiveError};
use crate::raft::transport::RAFT_MESSAGE_BYTES;
use crate::raft::transport::route::LocalRoute;
use crate::raft::types::{AppendResponse, Snapshot, SnapshotFile, SnapshotMeta, TypeConfig, Vote};

/// The Raft gRPC service. It does no authentication, so the caller must restrict it to servers.
pub struct Service<M: Fsm> {
    own: LocalRoute,
    elections: Arc<Elections<M>>,
    incoming: Arc<Incoming>,
}

impl<M: Fsm> Clone for Service<M> {
    fn clone(&self) -> Self {
        Self { own: self.own.clone(), elections: self.elections.clone(), incoming: self.incoming.clone() }
    }
}

impl<M: Fsm> Service<M> {
    pub(crate) fn new(own: LocalRoute, elections: Arc<Elections<M>>, snapshots: Arc<Snapshots>) -> Self {
        Self { own, elections, incoming: Arc::new(Incoming::new(snapshots)) }
    }

    pub(crate) fn into_server(self) -> RaftServer<Self> {
        RaftServer::new(self)
            .max_decoding_message_size(RAFT_MESSAGE_BYTES)
            .max_encoding_message_size(RAFT_MESSAGE_BYTES)
    }

    /// Checks a message's routing header and returns the sender's id.
    fn accept(&self, route: Option<&v1::Route>) -> Result<u64, Status> {
        let from = self.own.accept(route).map_err(|error| Status::failed_precondition(error.to_string()))?;
        // A starting server sends no cluster id for a moment, and it may date from before a recovery.
        let is_unchecked = self.own.cluster.get().is_some() && route.is_some_and(|route| route.cluster == 0);
        let metrics = self.elections.raft.server_metrics();
        if is_unchecked && metrics.borrow_watched().membership_config.membership().get_node(&from).is_none() {
            return Err(Status::unavailable("the sender has no cluster id and is not a member"));
        }
        Ok(from)
    }

    /// Returns the latest durable vote. Reads it from the metrics, because openraft's main task may be blocked
    /// on the disk.
    fn current_vote(&self) -> Vote {
        self.elections.raft.server_metrics().borrow_watched().vote
    }

    /// Records contact with the leader of `vote`, unless a newer vote is known.
    fn record_leader_contact(&self, vote: &Vote) {
        if vote.committed && *vote >= self.current_vote() {
            self.elections.contact.record_contact();
        }
    }

    async fn install(&self, id: u64) -> Result<v1::InstallSnapshotResponse, Status> {
        let received = self.incoming.finish(id).await.map_err(receive_status)?;
        // The next transfer starts a new file, whether or not this installation succeeds.
        let (meta, vote, path) = (received.meta.clone(), received.vote, received.path.clone());
        let snapshot = Snapshot { meta, snapshot: SnapshotFile { path } };
        let installed = self.elections.raft.install_full_snapshot(vote, snapshot).await;
        let installed = installed.map_err(|fatal| stopping(&fatal))?;
        self.record_leader_contact(&vote);
        Ok(v1::InstallSnapshotResponse { vote: codec::encode(&installed.vote) })
    }
}

#[tonic::async_trait]
impl<M: Fsm> v1::raft_server::Raft for Service<M> {
    async fn append(&self, request: Request<v1::RaftRequest>) -> Result<Response<v1::RaftResponse>, Status> {
        let request = request.into_inner();
        self.accept(request.route.as_ref())?;
        let request: AppendEntriesRequest<TypeConfig<M>> = decode(&request.body)?;
        let vote = request.vote;
        let last_sent = request.last_log_id();

        // Record the contact before appending as well, so that a slow local disk does not trigger an
        // election.
        self.record_leader_contact(&vote);
        let result = self.elections.raft.append_entries(request).await.map_err(|error| stopping(&error))?;
        let response = match result {
            Ok(matched) if matched == last_sent => AppendResponse::Success,
            Ok(_) => return Err(Status::internal("only some of the entries were appended")),
            Err(AppendError::Conflict { .. }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        };

        if !matches!(response, AppendResponse::HigherVote(_)) {
            self.elections.contact.record_contact();
        }
        Ok(Response::new(v1::RaftResponse { body: codec::encode(&response) }))
    }

    async fn vote(&self, request: Request<v1::RaftRequest>) -> Result<Response<v1::RaftResponse>, Status> {
        let request = request.into_inner();
        let candidate = self.accept(request.route.as_ref())?;
        let request = decode(&request.body)?;
        let response = self.elections.raft.vote(request).await.map_err(|error| stopping(&error))?;
        if response.vote_granted {
            self.elections.contact.record_vote(candidate, self.elections.timings.vote_timeout());
        }
        Ok(Response::new(v1::RaftResponse { body: codec::encode(&response) }))
    }

    async fn pre_vote(
        &self,
        request: Request<v1::PreVoteRequest>,
    ) -> Result<Response<v1::PreVoteResponse>, Status> {
        let request = request.into_inner();
        let candidate = self.accept(request.route.as_ref())?;
        let candidate_log = decode(&request.last_log)?;
        let result = self.elections.handle_pre_vote(candidate, candidate_log).await;
        let result = result.map_err(|fatal| stopping(&fatal))?;
        let follows = self.current_vote().leader_id.node_id;
        Ok(Response::new(v1::PreVoteResponse { result: result.into(), follows }))
    }

    async fn begin_snapshot(
        &self,
        request: Request<v1::BeginSnapshotRequest>,
    ) -> Result<Response<v1::BeginSnapshotResponse>, Status> {
        let request = request.into_inner();
        self.accept(request.route.as_ref())?;
        let vote: Vote = decode(&request.vote)?;
        let meta: SnapshotMeta = decode(&request.meta)?;
        let current_vote = self.current_vote();
        let applied = self.elections.raft.data_metrics().borrow_watched().last_applied;
        let already_applied = meta.last_log_id <= applied;
        let own_vote = codec::encode(&current_vote);
        let mut begun = v1::BeginSnapshotResponse { vote: own_vote, already_applied, ..Default::default() };
        if already_applied || current_vote > vote {
            return Ok(Response::new(begun));
        }
        let transfer = self.incoming.begin(meta, vote, request.bytes).await.map_err(receive_status)?;
        (begun.transfer, begun.offset) = transfer;
        Ok(Response::new(begun))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<v1::RaftChunk>>,
    ) -> Result<Response<v1::InstallSnapshotResponse>, Status> {
        let mut chunks = request.into_inner();
        let mut transfer = None;
        // If the stream breaks, the received chunks are kept and the next stream resumes after them.
        while let Some(chunk) = chunks.message().await? {
            if transfer.is_none() {
                self.accept(chunk.route.as_ref())?;
            }
            let id = *transfer.get_or_insert(chunk.transfer);
            let vote = self.incoming.write(id, chunk.offset, chunk.data).await.map_err(receive_status)?;
            self.record_leader_contact(&vote);
        }
        let id = transfer.ok_or_else(|| Status::invalid_argument("the snapshot stream is empty"))?;
        // Spawn a task, so that the installation finishes even if the caller disconnects.
        let service = self.clone();
        let installed = tokio::spawn(async move { service.install(id).await }).await;
        let installed = installed.map_err(|_| Status::internal("the installation of a snapshot panicked"))?;
        Ok(Response::new(installed?))
    }

    async fn timeout_now(
        &self,
        request: Request<v1::TimeoutNowRequest>,
    ) -> Result<Response<v1::TimeoutNowResponse>, Status> {
        let request = request.into_inner();
        let from = self.accept(request.route.as_ref())?;
        let vote: Vote = decode(&request.vote)?;
        if !is_leader_vote(&vote, from) {
            return Ok(Response::new(v1::TimeoutNowResponse { campaigning: false }));
        }

        // openraft refuses unless this server follows the leader of `vote`.
        let transfer = TransferLeaderRequest::new(vote, self.own.id, None);
        let accepted = self.elections.raft.handle_transfer_leader(transfer).await;
        let campaigning = accepted.map_err(|fatal| stopping(&fatal))?.is_ok();
        Ok(Response::new(v1::TimeoutNowResponse { campaigning }))
    }
}

fn decode<T: codec::Encodable>(bytes: &[u8]) -> Result<T, Status> {
    codec::decode(bytes).map_err(|error| {
        Status::failed_precondition(format!("cannot decode the message: {}", causes(&error)))
    })
}

/// openraft returns an error only after it has stopped.
fn stopping(error: &(dyn std::error::Error + 'static)) -> Status {
    Status::unavailable(format!("the server is stopping: {error}"))
}

fn receive_status(error: ReceiveError) -> Status {
    let message = causes(&error);
    match error {
        ReceiveError::Superseded | ReceiveError::Busy | ReceiveError::Gap { .. } => Status::aborted(message),
        ReceiveError::Damaged(_) => Status::data_loss(message),
        ReceiveError::NoSpace { .. } | ReceiveError::Write(_) => Status::resource_exhausted(message),
    }
}
