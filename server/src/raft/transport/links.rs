//! The connections to the other servers: one each for the log, heartbeats and snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::wire::v1;
use proto::wire::v1::raft_client::RaftClient;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::dial::{BadAddress, Dial, Purpose};
use crate::raft::codec;
use crate::raft::transport::RAFT_MESSAGE_BYTES;
use crate::raft::transport::route::LocalRoute;
use crate::raft::types::{Peer, Vote};

/// The connections to all other servers. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    own: LocalRoute,
    dial: Arc<dyn Dial>,
    /// Links by server id. Entries are never removed.
    links: Arc<Mutex<BTreeMap<u64, Link>>>,
}

/// The connections to one server. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) own: LocalRoute,
    pub(crate) target: u64,
    pub(crate) peer: Peer,
    pub(crate) log: RaftClient<Channel>,
    pub(crate) snapshots: RaftClient<Channel>,
    pub(super) heartbeats: RaftClient<Channel>,
    /// The send time of the last request that the peer acknowledged as a follower.
    acked_at: Arc<Mutex<Option<Instant>>>,
    /// The last logged rejection, kept to avoid logging it on every heartbeat.
    last_rejection: Arc<Mutex<Option<String>>>,
}

impl Links {
    pub(crate) fn new(own: LocalRoute, dial: Arc<dyn Dial>) -> Self {
        Self { own, dial, links: Arc::default() }
    }

    /// Returns the link to a server. It is reused until the server's address or name changes.
    pub(crate) fn get(&self, target: u64, peer: &Peer) -> Result<Link, BadAddress> {
        let mut links = self.links.lock();
        if let Some(link) = links.get(&target).filter(|link| link.peer == *peer) {
            return Ok(link.clone());
        }
        let client = |purpose| {
            let channel = self.dial.dial_server(target, &peer.addr, purpose)?;
            Ok(RaftClient::new(channel)
                .max_decoding_message_size(RAFT_MESSAGE_BYTES)
                .max_encoding_message_size(RAFT_MESSAGE_BYTES))
        };
        let link = Link {
            own: self.own.clone(),
            target,
            peer: peer.clone(),
            log: client(Purpose::Log)?,
            snapshots: client(Purpose::Snapshots)?,
            heartbeats: client(Purpose::Heartbeats)?,
            acked_at: Arc::default(),
            last_rejection: Arc::default(),
        };
        links.insert(target, link.clone());
        Ok(link)
    }

    /// Returns the time since each follower's last acknowledgment. Omits servers that have never
    /// acknowledged.
    pub(crate) fn ack_ages(&self) -> BTreeMap<u64, Duration> {
        let links = self.links.lock();
        links.iter().filter_map(|(id, link)| Some((*id, link.acked_at.lock().as_ref()?.elapsed()))).collect()
    }
}

impl Link {
    pub(crate) fn route(&self) -> v1::Route {
        self.own.route_to(self.target)
    }

    /// Addresses one of openraft's requests to the peer.
    pub(super) fn request(&self, request: &impl codec::Encodable) -> v1::RaftRequest {
        v1::RaftRequest { route: Some(self.route()), body: codec::encode(request) }
    }

    /// Asks the peer to succeed the leader of `vote`. Returns whether it has started an election.
    pub(crate) async fn request_election(&mut self, vote: &Vote) -> Result<bool, Status> {
        let request = v1::TimeoutNowRequest { route: Some(self.route()), vote: codec::encode(vote) };
        Ok(self.log.timeout_now(request).await?.into_inner().campaigning)
    }

    /// Records that the peer acknowledged a request that was sent at `sent_at`.
    pub(super) fn record_ack(&self, sent_at: Instant) {
        // A heartbeat can overtake a request with entries.
        let mut acked_at = self.acked_at.lock();
        *acked_at = (*acked_at).max(Some(sent_at));
    }

    /// Logs a rejection by the peer, unless it repeats the previous one. Connection failures are not logged
    /// here.
    pub(crate) fn log_rejection(&self, status: &Status) {
        if status.code() != Code::FailedPrecondition {
            return;
        }
        let (reason, mut last) = (status.message(), self.last_rejection.lock());
        if last.as_deref() != Some(reason) {
            let Peer { name, addr } = &self.peer;
            tracing::error!(
                peer = name,
                addr,
                reason,
                "another server is rejecting this server's Raft messages"
            );
            *last = Some(reason.to_owned());
        }
    }
}
