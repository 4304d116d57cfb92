//! The type configuration for openraft.

use std::fmt;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use openraft::RaftTypeConfig;
use tokio::sync::watch;

use super::fsm::Fsm;
use super::fsm::applier::Applier;

/// The openraft type configuration for state machine `M`. It is generic so that outcomes can be returned in
/// openraft's own response. A side channel could not tell which outcomes are still awaited.
pub(crate) struct TypeConfig<M>(PhantomData<fn() -> M>);

impl<M: Fsm> RaftTypeConfig for TypeConfig<M> {
    type D = Batch;
    type R = Outcomes<M::Outcome>;
    type NodeId = u64;
    type Node = Peer;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, Peer>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = openraft::TokioRuntime;
    type Responder<T: Send + 'static> = openraft::impls::ProgressResponder<Self, T>;
    type Batch<T: Send + 'static> = openraft::impls::InlineBatch<T>;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub(crate) type Raft<M> = openraft::Raft<TypeConfig<M>, Applier<M>>;
pub(crate) type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
pub(crate) type Payload = openraft::EntryPayload<Batch, Membership>;
pub(crate) type Entry = openraft::Entry<LeaderId, Payload>;
pub(crate) type LogId = openraft::LogId<LeaderId>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type Membership = openraft::Membership<u64, Peer>;
pub(crate) type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;
pub(crate) type Snapshot = openraft::Snapshot<LeaderId, Membership, SnapshotFile>;

/// A follower's response to entries or to a heartbeat.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AppendResponse {
    /// The follower's log matches and is durable through the end of the request.
    Success,
    /// The follower does not have the entry that precedes the request.
    Conflict,
    /// The sender is no longer the leader.
    HigherVote(Vote),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Peer {
    /// The advertised address.
    pub(crate) addr: String,
    pub(crate) name: String,
}

/// The payload of a log entry: a list of commands that are opaque to Raft. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Batch {
    pub(crate) commands: Arc<[Bytes]>,
    /// Set when the batch is appended to the log. A failure before that is final. Afterward, the entry may
    /// still be committed even if this server loses leadership and discards it.
    pub(crate) appended: watch::Sender<bool>,
}

impl Batch {
    pub(crate) fn new(commands: impl Into<Arc<[Bytes]>>) -> Self {
        Batch { commands: commands.into(), appended: watch::Sender::new(false) }
    }

    pub(crate) fn mark_appended(&self) {
        self.appended.send_replace(true);
    }
}

/// Omits the commands, because they can contain secrets and openraft logs entries.
impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commands", self.commands.len())
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl PartialEq for Batch {
    fn eq(&self, other: &Self) -> bool {
        self.commands == other.commands
    }
}

/// One outcome per command of the entry; none for an entry without commands.
pub(crate) struct Outcomes<O>(pub(crate) Vec<O>);

impl<O> fmt::Debug for Outcomes<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} outcomes", self.0.len())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) path: PathBuf,
}

// Implemented by hand, because deriving would require the same traits of `M`, which is only a marker.
impl<M> Clone for TypeConfig<M> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<M> Copy for TypeConfig<M> {}
impl<M> Default for TypeConfig<M> {
    fn default() -> Self {
        TypeConfig(PhantomData)
    }
}
impl<M> fmt::Debug for TypeConfig<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TypeConfig")
    }
}
impl<M> PartialEq for TypeConfig<M> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
impl<M> Eq for TypeConfig<M> {}
impl<M> PartialOrd for TypeConfig<M> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl<M> Ord for TypeConfig<M> {
    fn cmp(&self, _: &Self) -> std::cmp::Ordering {
        std::cmp::Ordering::Equal
    }
}
