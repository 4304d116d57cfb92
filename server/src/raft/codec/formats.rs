//! The values that Raft stores and sends. The names of their fields and variants are the format.
//!
//! This module must not use a type of openraft, so that an upgrade of the library cannot change a format.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A candidate or a leader. Within one term, a higher server id supersedes a lower one.
#[derive(Serialize, Deserialize)]
pub(crate) struct LeaderId {
    pub(super) term: u64,
    pub(super) node_id: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LogId {
    /// The leader that created the entry.
    pub(super) leader_id: LeaderId,
    pub(super) index: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(super) leader_id: LeaderId,
    /// Whether a quorum has granted the vote.
    pub(super) committed: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(super) log_id: LogId,
    pub(super) payload: Payload,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Payload {
    /// The first entry of a new leader.
    Blank,
    Normal {
        #[serde(with = "proto::encoding::binary_list")]
        commands: Arc<[Bytes]>,
    },
    Membership(Membership),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Membership {
    /// The sets of voters: two during a change, and otherwise one.
    pub(super) configs: Vec<BTreeSet<u64>>,
    /// The voters and the learners.
    pub(super) nodes: BTreeMap<u64, Peer>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Peer {
    pub(super) addr: String,
    pub(super) name: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredMembership {
    /// The entry that contained the membership.
    pub(super) log_id: Option<LogId>,
    pub(super) membership: Membership,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotMeta {
    pub(super) last_log_id: Option<LogId>,
    pub(super) last_membership: StoredMembership,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct AppendRequest {
    pub(super) vote: Vote,
    pub(super) prev_log_id: Option<LogId>,
    pub(super) entries: Vec<Entry>,
    pub(super) leader_commit: Option<LogId>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    Conflict,
    HigherVote(Vote),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteRequest {
    pub(super) vote: Vote,
    pub(super) last_log_id: Option<LogId>,
    /// The vote of the leader that asked for this election. Its followers vote without waiting for its lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) transfer_from: Option<Vote>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteResponse {
    /// The responder's vote after it has handled the request.
    pub(super) vote: Vote,
    pub(super) vote_granted: bool,
    pub(super) last_log_id: Option<LogId>,
}
