//! Connections to other servers.
//!
//! What is on its way to a follower fits into one heartbeat on a usual link ([`crate::limits::REPLICATION_BYTES_MAX`]), and goes on where
//! it does not. A server that cannot be reached is tried again after pauses that grow, each server for itself.

/// How a server connects to another one.
pub mod dial;
mod in_flight;
/// All connections of one server.
pub(crate) mod links;
/// Sending a snapshot.
mod snapshot;
/// Messages as openraft's types.
pub(crate) mod wire;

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
use super::applier::any;
use super::codec::DecodeError;
use super::machine::Machine;
use super::types::{Peer, TypeConfig, Vote};
use crate::limits::{PEER_PAUSE_MAX, PEER_PAUSE_MIN};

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

impl<M: Machine> RaftNetworkFactory<TypeConfig<M>> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> Connection {
        Connection(self.0.to(target, peer))
    }
}

impl<M: Machine> RaftNetwork<TypeConfig<M>> for Connection {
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
            sent = snapshot::send(&link, vote, &snapshot.meta, &snapshot.snapshot) => match sent {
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
    std::iter::successors(Some(PEER_PAUSE_MIN), |pause| Some((*pause * 2).min(PEER_PAUSE_MAX)))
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
