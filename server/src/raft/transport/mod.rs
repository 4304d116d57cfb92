//! Raft's gRPC transport: the client that openraft calls, and the service that peers call.
//!
//! Calls to an unreachable peer are retried with exponential backoff.

pub(super) mod auth;
pub(super) mod dial;
mod in_flight;
pub(super) mod links;
pub(super) mod route;
pub(super) mod service;
pub(super) mod wire;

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
use tokio::time::Instant;
use tonic::Status;

use self::dial::BadAddress;
use self::links::{Link, Links};
use crate::raft::codec::DecodeError;
use crate::raft::fsm::Fsm;
use crate::raft::fsm::applier::any;
use crate::raft::storage::RECORD_BYTES_MAX;
use crate::raft::types::{Peer, TypeConfig, Vote};

/// The largest message between servers: one record and its envelope.
const RAFT_MESSAGE_BYTES: usize = RECORD_BYTES_MAX + (64 << 10);

const BACKOFF_MIN: Duration = Duration::from_millis(50);

/// Below the election timeout, so that a returning follower is contacted before it campaigns.
const BACKOFF_MAX: Duration = Duration::from_millis(400);

/// The term in which openraft lets every server stand that makes a cluster, whenever it comes to that and without asking anybody. One that
/// comes late would depose a leader of this term with a lower id: so nobody is asked for a vote in it, and the first leader is elected as all are.
const FOUNDING_TERM: u64 = 1;

/// Makes connections.
pub(crate) struct Network(pub(crate) Links);

/// The way to one server, or why there is none.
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
        Connection(self.0.to(target, peer))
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
        let answered = match request.entries.last().map(|entry| entry.log_id) {
            Some(last) => link.in_flight.send(link, &request, last).await,
            // Without entries it asks whether we lead at this moment, which no earlier answer tells.
            None => match link.log.append(wire::append(link.route(), &request)).await {
                Ok(response) => wire::appended_from(response.get_ref()).map_err(Failed::from),
                Err(status) => Err(status.into()),
            },
        };
        let response = answered.map_err(|error| error.of(link))?;
        if !matches!(response, AppendEntriesResponse::HigherVote(_)) {
            link.follows(sent_at);
        }
        Ok(response)
    }

    async fn vote(&mut self, request: VoteRequest<u64>, _: RPCOption) -> Result<VoteResponse<u64>, RpcError> {
        if request.vote.leader_id.term == FOUNDING_TERM {
            return Ok(VoteResponse::new(request.vote, None, false));
        }
        let link = self.link()?;
        let answered = link.log.vote(wire::vote(link.route(), &request)).await;
        let response = answered.map_err(|status| Failed::from(status).of(link))?.into_inner();
        wire::voted_from(&response).map_err(|error| Failed::from(error).of(link))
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
                    let reason = any(&error).to_string();
                    tracing::warn!(peer = link.peer.name, reason, "a snapshot could not be sent");
                    Err(StreamingError::Unreachable(Unreachable::new(&error)))
                }
            },
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(pauses())
    }
}

/// The pauses between tries to reach a server, for ever.
fn pauses() -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(BACKOFF_MIN), |pause| Some((*pause * 2).min(BACKOFF_MAX)))
}

/// Why a message has no answer.
#[derive(Debug)]
enum Failed {
    /// The connection or the other server failed: a reason to wait a moment.
    Call(Box<Status>),
    /// The answer cannot be read.
    Answer(DecodeError),
}

impl From<Status> for Failed {
    fn from(status: Status) -> Self {
        Failed::Call(Box::new(status))
    }
}

impl From<DecodeError> for Failed {
    fn from(error: DecodeError) -> Self {
        Failed::Answer(error)
    }
}

impl Failed {
    fn of(self, link: &Link) -> RpcError {
        match self {
            Failed::Call(status) => {
                link.note(&status);
                RPCError::Unreachable(Unreachable::new(&*status))
            }
            Failed::Answer(error) => RPCError::Network(NetworkError::new(&any(&error))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_and_stay_bounded() {
        let pauses: Vec<_> = pauses().take(6).map(|pause| pause.as_millis()).collect();
        assert_eq!(pauses, [50, 100, 200, 400, 400, 400]);
    }
}
