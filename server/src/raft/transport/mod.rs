//! Raft's gRPC transport: the client that openraft calls, and the service that peers call.
//!
//! Calls to an unreachable peer are retried with exponential backoff.

pub(super) mod auth;
pub(super) mod dial;
mod in_flight;
pub(super) mod links;
pub(super) mod route;
pub(super) mod service;

use std::future::Future;
use std::time::Duration;

use openraft::error::{
    Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, Snapshot};
use proto::wire::v1;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tonic::{Response, Status};

use self::dial::BadAddress;
use self::links::{Link, Links};
use crate::raft::codec::{self, DecodeError};
use crate::raft::fsm::Fsm;
use crate::raft::fsm::applier::to_any_error;
use crate::raft::storage::RECORD_BYTES_MAX;
use crate::raft::types::{Peer, TypeConfig, Vote};

/// The largest message between servers: one record and its envelope.
const RAFT_MESSAGE_BYTES: usize = RECORD_BYTES_MAX + (64 << 10);

const BACKOFF_MIN: Duration = Duration::from_millis(50);

/// Below the election timeout, so that a returning follower is contacted before it campaigns.
const BACKOFF_MAX: Duration = Duration::from_millis(400);

/// The term of the election that openraft starts on every bootstrap call, without a pre-vote. A server that
/// bootstraps late could depose a leader with a lower id in this term. Vote requests for it are therefore
/// never sent, and the first leader is elected normally.
const BOOTSTRAP_TERM: u64 = 1;

pub(crate) struct Network(pub(crate) Links);

/// The link to one server, or the error that its address is invalid.
pub(crate) struct Connection(Result<Link, BadAddress>);

type RpcError = RPCError<u64, Peer, RaftError<u64>>;

impl Connection {
    fn link(&mut self) -> Result<&mut Link, Unreachable> {
        self.0.as_mut().map_err(|error| Unreachable::new(error))
    }
}

impl<M: Fsm> RaftNetworkFactory<TypeConfig<M>> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> Connection {
        Connection(self.0.get(target, peer))
    }
}

impl<M: Fsm> RaftNetwork<TypeConfig<M>> for Connection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig<M>>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        let link = self.link()?;
        let sent_at = Instant::now();
        let result = match request.entries.last().map(|entry| entry.log_id) {
            Some(last) => link.in_flight.send(link, &request, last).await,
            // A request without entries confirms current leadership, so it cannot reuse an earlier call's
            // response.
            None => {
                let request = link.request(&request);
                decode_response(link.log.append(request).await)
            }
        };
        let response = result.map_err(|error| error.into_rpc_error(link))?;
        if !matches!(response, AppendEntriesResponse::HigherVote(_)) {
            link.record_ack(sent_at);
        }
        Ok(response)
    }

    async fn vote(&mut self, request: VoteRequest<u64>, _: RPCOption) -> Result<VoteResponse<u64>, RpcError> {
        if request.vote.leader_id.term == BOOTSTRAP_TERM {
            return Ok(VoteResponse::new(request.vote, None, false));
        }
        let link = self.link()?;
        let request = link.request(&request);
        decode_response(link.log.vote(request).await).map_err(|error| error.into_rpc_error(link))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<TypeConfig<M>>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig<M>, Fatal<u64>>> {
        let link = self.link()?.clone();
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = crate::raft::snapshot::send::send(&link, vote, &snapshot.meta, &snapshot.snapshot) => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(error) => {
                    let reason = to_any_error(&error).to_string();
                    tracing::warn!(peer = link.peer.name, reason, "cannot send a snapshot");
                    Err(StreamingError::Unreachable(Unreachable::new(&error)))
                }
            },
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(backoff_delays())
    }
}

fn decode_response<T: DeserializeOwned>(
    result: Result<Response<v1::RaftResponse>, Status>,
) -> Result<T, CallError> {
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
}

impl CallError {
    fn into_rpc_error(self, link: &Link) -> RpcError {
        match self {
            CallError::Transport(status) => {
                link.log_rejection(&status);
                RPCError::Unreachable(Unreachable::new(&status))
            }
            CallError::Decode(error) => RPCError::Network(NetworkError::new(&to_any_error(&error))),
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
