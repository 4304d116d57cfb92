//! Raft's gRPC transport: the client that openraft calls, and the service that peers call.
//!
//! Calls to an unreachable peer are retried with exponential backoff.

pub(super) mod auth;
pub(super) mod dial;
pub(super) mod links;
pub(super) mod route;
pub(super) mod service;

use std::future::Future;
use std::time::Duration;

use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use proto::wire::v1;
use tokio::time::{Instant, timeout};
use tonic::{Response, Status};

use self::dial::BadAddress;
use self::links::{Link, Links};
use crate::errors::causes;
use crate::raft::codec::{self, DecodeError, Encodable};
use crate::raft::error::to_io_error;
use crate::raft::fsm::Fsm;
use crate::raft::storage::RECORD_BYTES_MAX;
use crate::raft::storage::writer::Writer;
use crate::raft::types::{AppendResponse, Peer, Snapshot, SnapshotFile, TypeConfig, Vote};

/// The largest message between servers: one record and its envelope.
const RAFT_MESSAGE_BYTES: usize = RECORD_BYTES_MAX + (64 << 10);

/// Long enough for 256 KiB at 200 kbit/s. openraft itself never cancels a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

const BACKOFF_MIN: Duration = Duration::from_millis(50);

/// Below the election timeout, so that a returning follower is contacted before it campaigns.
const BACKOFF_MAX: Duration = Duration::from_millis(400);

/// The term of the election that openraft starts on every bootstrap call, without a pre-vote. A server that
/// bootstraps late could depose a leader with a lower id in this term. Vote requests for it are therefore
/// never sent, and the first leader is elected normally.
const BOOTSTRAP_TERM: u64 = 1;

pub(crate) struct Network {
    pub(crate) links: Links,
    pub(crate) heartbeats: Heartbeats,
}

/// Sends the leader's heartbeats.
#[derive(Clone)]
pub(crate) struct Heartbeats {
    pub(crate) writer: Writer,
    pub(crate) timeout: Duration,
}

impl Heartbeats {
    /// Waits until the local log store responds, and then sends the heartbeat. A leader whose disk hangs cannot
    /// commit anything, and its heartbeats would keep the followers from replacing it.
    async fn send(&self, link: &mut Link, request: v1::RaftRequest) -> Result<AppendResponse, CallError> {
        self.writer.state().await.map_err(|error| Status::unavailable(error.to_string()))?;
        await_response(self.timeout, link.heartbeats.append(request)).await
    }
}

/// The client of one openraft task for one server.
pub(crate) struct Connection {
    link: Result<Link, BadAddress>,
    /// Set if the task sends only heartbeats.
    heartbeats: Option<Heartbeats>,
}

type RpcError<M> = RPCError<TypeConfig<M>>;

impl<M: Fsm> RaftNetworkFactory<TypeConfig<M>> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> Connection {
        Connection { link: self.links.get(target, peer), heartbeats: None }
    }

    async fn new_heartbeat_client(&mut self, target: u64, peer: &Peer) -> Connection {
        Connection { link: self.links.get(target, peer), heartbeats: Some(self.heartbeats.clone()) }
    }
}

impl<M: Fsm> RaftNetworkV2<TypeConfig<M>> for Connection {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig<M>>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig<M>>, RpcError<M>> {
        let link = self.link.as_mut().map_err(|error| Unreachable::new(error))?;
        let message = link.request(&request);
        let sent_at = Instant::now();
        let response = match &self.heartbeats {
            Some(heartbeats) => heartbeats.send(link, message).await,
            None => await_response(CALL_TIMEOUT, link.log.append(message)).await,
        };

        let result = match response.map_err(|error| error.into_rpc_error(link))? {
            AppendResponse::Success => Ok(request.last_log_id()),
            AppendResponse::Conflict => match request.prev_log_id {
                Some(log_id) => Err(AppendError::Conflict { log_id, hint: None }),
                None => return Err(CallError::ImpossibleConflict.into_rpc_error(link)),
            },
            AppendResponse::HigherVote(vote) => return Ok(Err(AppendError::HigherVote(vote))),
        };
        link.record_ack(sent_at);
        Ok(result)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig<M>>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig<M>>, RpcError<M>> {
        if request.vote.leader_id.term == BOOTSTRAP_TERM {
            return Ok(VoteResponse::new(request.vote, None, false));
        }

        let link = self.link.as_mut().map_err(|error| Unreachable::new(error))?;
        let request = link.request(&request);
        await_response(CALL_TIMEOUT, link.log.vote(request)).await.map_err(|error| error.into_rpc_error(link))
    }

    /// openraft calls this for every voter after the leader has removed itself from the cluster.
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig<M>>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig<M>>, RpcError<M>> {
        let link = self.link.as_mut().map_err(|error| Unreachable::new(error))?;
        if link.target == *request.to_node_id() {
            // If the request fails, the voters elect a leader after their election timeout.
            timeout(CALL_TIMEOUT, link.request_election(request.from_leader())).await.ok();
        }
        Ok(Ok(()))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig<M>>, StreamingError<TypeConfig<M>>> {
        let link = self.link.as_ref().map_err(Unreachable::new)?;
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = crate::raft::snapshot::send::send(link, vote, &snapshot.meta, &snapshot.snapshot) => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(error) => {
                    let reason = causes(&error);
                    tracing::warn!(peer = link.peer.name, reason, "cannot send a snapshot");
                    Err(StreamingError::Unreachable(Unreachable::new(&error)))
                }
            },
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(backoff_delays()))
    }
}

async fn await_response<T: Encodable>(
    time_limit: Duration,
    call: impl Future<Output = Result<Response<v1::RaftResponse>, Status>>,
) -> Result<T, CallError> {
    let result = timeout(time_limit, call).await;
    let result = result.map_err(|_| Status::deadline_exceeded("the server did not respond in time"))?;
    Ok(codec::decode(&result?.get_ref().body)?)
}

/// Returns the endless sequence of retry delays for an unreachable server.
fn backoff_delays() -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(BACKOFF_MIN), |pause| Some((*pause * 2).min(BACKOFF_MAX)))
}

#[derive(Debug, thiserror::Error)]
enum CallError {
    /// The connection or the other server failed. Triggers a backoff.
    #[error(transparent)]
    Transport(#[from] Status),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("the follower reported a conflict before the first entry of the log")]
    ImpossibleConflict,
}

impl CallError {
    fn into_rpc_error<M: Fsm>(self, link: &Link) -> RpcError<M> {
        match self {
            CallError::Transport(status) => {
                link.log_rejection(&status);
                RPCError::Unreachable(Unreachable::new(&status))
            }
            error => RPCError::Network(NetworkError::new(&to_io_error(error))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_and_is_bounded() {
        let pauses: Vec<_> = backoff_delays().take(6).map(|pause| pause.as_millis()).collect();
        assert_eq!(pauses, [50, 100, 200, 400, 400, 400]);
    }
}
