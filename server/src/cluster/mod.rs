//! The interface to the replicated state for the rest of the server: proposing commands, reading and waiting
//! for changes.

mod audit;
mod clock;
mod disk;
mod skew;
pub(crate) mod traffic;
mod usage;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use pool::Owner;
use proto::error::Error;
use proto::ids::{JobKey, LeaderEpoch, RequestId, Revision};
use proto::time::Timestamp;
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, timeout_at};

pub use audit::Actor;
pub use clock::Clock;
pub use skew::ClockSkew;

use server_core::membership::recovery::RECOVERY_ADVICE;
use server_core::state::{COMMAND_BYTES_MAX, Command, Kind, Outcome, State, encode_command};

use crate::errors::{reject_as_error, stopping};
use crate::fsm::{EventBatch, StateMachine, View};
use crate::identity::Member;
use crate::limits::Limits;
use crate::raft::{self, Leadership, ProposeError};
use crate::sync_arc::SyncArc;

/// How long a write waits for its share of the pending writes.
const WRITE_WAIT: Duration = Duration::from_secs(3);

/// A handle to the replicated state and the local Raft node. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    shared: SyncArc<Shared>,
}

struct Shared {
    raft: raft::Handle<StateMachine>,
    view: Arc<View>,
    member: Member,
    clock: Clock,
    skew: ClockSkew,
    usage: usage::Usage,
    traffic: traffic::RouteTraffic,
    disk: disk::Disk,
    snapshot_failure: Mutex<Option<String>>,
    audit: Mutex<audit::Queue>,
    limits: Limits,
    /// This server's leader epoch while its leader loops run. Only `leader::epoch` sets it.
    leader_epoch: watch::Sender<Option<LeaderEpoch>>,
}

impl Cluster {
    /// Opens the Raft log and replays it into the state. The leader loops are started separately by
    /// [`crate::leader`].
    pub async fn start(config: raft::Config, member: Member) -> Result<Self, raft::StartError> {
        let (fsm, view) = StateMachine::new();
        let disk = disk::Disk::new(&config.data_dir);
        let raft = raft::Handle::start(config, fsm).await?;
        let shared = Shared {
            raft,
            clock: Clock::new(view.clone()),
            view,
            member,
            skew: ClockSkew::default(),
            usage: Default::default(),
            traffic: Default::default(),
            disk,
            snapshot_failure: Mutex::default(),
            audit: Mutex::default(),
            limits: Limits::default(),
            leader_epoch: watch::Sender::new(None),
        };
        Ok(Self { shared: SyncArc::new(shared) })
    }

    /// Proposes an internal command and waits until it is applied. A rejection by the state machine is
    /// returned as an `Ok` outcome.
    ///
    /// # Errors
    /// The same as [`Cluster::write`], except for rejections.
    pub async fn propose(&self, kind: Kind) -> Result<Outcome, Error> {
        self.try_propose(kind).await.map_err(to_api_error)
    }

    /// Like [`Cluster::propose`], but the error shows whether a failed command may still be applied.
    pub(crate) async fn try_propose(&self, kind: Kind) -> Result<Outcome, ProposeError> {
        let command = Command::internal(self.command_time().await, kind);
        self.shared.raft.propose(Bytes::from(encode_command(&command))).await
    }

    /// Proposes a client's write and waits until it is applied. A repeated request with the same id and body
    /// is applied once and returns the first outcome. The state machine records the write in the audit log.
    ///
    /// # Errors
    /// - The state machine's error if it rejects the write.
    /// - `not_leader`, with the leader's address as the hint if it is known.
    /// - `unavailable` if the queue or the disk is full, the server is stopping, or the outcome is unknown.
    ///   Retry with the same request id.
    /// - `too_large` if the command exceeds the size limit.
    pub async fn write(
        &self,
        actor: impl Into<Actor>,
        request: RequestId,
        kind: Kind,
    ) -> Result<Outcome, Error> {
        let actor = actor.into();
        let Actor { name, source, .. } = actor.clone();
        self.shared.disk.accepts_writes()?;
        let command = Command { now: self.command_time().await, request, actor: name, source, kind };
        reject_as_error(self.send_for(&actor, &command).await?)
    }

    /// Like [`Cluster::propose`], for a command that a client can cause at will.
    pub(crate) async fn propose_for(&self, actor: &Actor, kind: Kind) -> Result<Outcome, Error> {
        self.send_for(actor, &Command::internal(self.command_time().await, kind)).await
    }

    /// Proposes a command within the actor's share of the pending writes. The pool is only a few log entries large,
    /// so that status reports and plans never wait long in the proposal queue.
    async fn send_for(&self, actor: &Actor, command: &Command) -> Result<Outcome, Error> {
        let bytes = Bytes::from(encode_command(command));
        let name = actor.name.clone();
        let owner = if actor.is_admin { Owner::Admin(name) } else { Owner::Token(name) };
        let kib = bytes.len().min(COMMAND_BYTES_MAX).div_ceil(1 << 10);
        let permit = self.limits().pending_writes.acquire_within(&owner, kib, WRITE_WAIT).await?;
        // The task owns the permit, because the command stays queued if the client disconnects.
        let cluster = self.clone();
        let proposal = tokio::spawn(async move {
            let _permit = permit;
            cluster.shared.raft.propose(bytes).await
        });
        proposal.await.unwrap_or(Err(ProposeError::Unknown)).map_err(to_api_error)
    }

    /// Returns the timestamp for a new command. Only the first command of a cluster takes the wall clock.
    pub(crate) async fn command_time(&self) -> Timestamp {
        if self.shared.clock.steady().is_none() {
            // The log may hold commands that are not applied yet. If this fails, the proposal fails too.
            self.confirm_leadership().await.ok();
        }
        self.shared.clock.steady().unwrap_or_else(proto::time::now)
    }

    /// Returns the current state time on the leader, and the wall-clock time on other servers.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.shared.clock.now()
    }

    /// Returns an immutable snapshot of the latest state. Never blocks.
    #[must_use]
    pub fn snapshot(&self) -> Arc<State> {
        self.shared.view.snapshot()
    }

    #[must_use]
    pub fn revisions(&self) -> watch::Receiver<Revision> {
        self.shared.view.revisions()
    }

    /// Subscribes to future events, in batches. A subscriber that lags can catch up with
    /// [`State::all_events`].
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<EventBatch> {
        self.shared.view.events()
    }

    /// Waits until the revision exceeds `after` or `max_wait` elapses, then returns the latest state.
    pub async fn wait_for(&self, after: Revision, max_wait: Duration) -> Arc<State> {
        let mut revisions = self.revisions();
        // A timeout is not an error here, and the sender lives as long as `self`.
        tokio::time::timeout(max_wait, revisions.wait_for(|now| *now > after)).await.ok();
        self.snapshot()
    }

    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.raft.leadership()
    }

    /// Returns this server's leader epoch, or `None` unless it is the leader and the epoch's first command is
    /// applied. Agent sessions and scheduling require an epoch.
    #[must_use]
    pub fn leader_epoch(&self) -> Option<LeaderEpoch> {
        let ours = (*self.shared.leader_epoch.borrow())?;
        let now = self.snapshot().leader_epoch.map(|record| record.epoch);
        (now == Some(ours)).then_some(ours)
    }

    #[must_use]
    pub fn leader_epochs(&self) -> watch::Receiver<Option<LeaderEpoch>> {
        self.shared.leader_epoch.subscribe()
    }

    /// Waits until the scheduler has evaluated a job at `revision` or later and the resulting plan is
    /// applied, then returns the state. Returns `None` on timeout or if this server is not the leader.
    pub async fn wait_until_evaluated(
        &self,
        job: &JobKey,
        revision: Revision,
        max_wait: Duration,
    ) -> Option<Arc<State>> {
        let deadline = Instant::now() + max_wait;
        let dirty_jobs = self.shared.view.dirty_jobs();
        loop {
            self.leader_epoch()?;
            if dirty_jobs.is_evaluated(job, revision) {
                return Some(self.snapshot());
            }
            timeout_at(deadline, dirty_jobs.wait_for_progress(job, revision)).await.ok()?;
        }
    }

    #[must_use]
    pub fn member(&self) -> Member {
        self.shared.member
    }

    /// Takes a snapshot and waits until it is durable. Returns the last log index that it covers.
    ///
    /// # Errors
    /// `unavailable` if the server stops first.
    pub async fn snapshot_to_disk(&self) -> Result<Option<u64>, Error> {
        self.shared.raft.snapshot_now().await.map_err(to_api_error)
    }

    /// Stops accepting writes and transfers leadership to another server. Does nothing on a sole voter. Must
    /// be followed by [`Cluster::stop`].
    pub async fn transfer_leadership(&self) {
        if !self.shared.raft.is_sole_leader() {
            self.shared.raft.transfer_leadership().await;
        }
    }

    /// Confirms leadership with a quorum and waits until all previously acknowledged writes are readable
    /// here.
    ///
    /// # Errors
    /// `not_leader` on a follower. `unavailable` if no quorum confirms the leadership or the server is
    /// stopping.
    pub async fn confirm_leadership(&self) -> Result<(), Error> {
        if self.shared.raft.is_sole_leader() {
            return Ok(());
        }
        self.shared.raft.read_index().await.map(drop).map_err(|error| match error {
            raft::ReadError::NotLeader { addr } => to_api_error(ProposeError::NotLeader { addr }),
            raft::ReadError::Stopped => stopping(),
            raft::ReadError::Unconfirmed => Error::unavailable(error.to_string())
                .hint(format!("run `minijob server members` to see which servers are down, or use --stale to read this server's local state; {RECOVERY_ADVICE}")),
        })
    }

    /// Returns the free bytes on the file system of the Raft log, or `None` if that is unknown.
    #[must_use]
    pub fn free_disk(&self) -> Option<u64> {
        self.shared.disk.free()
    }

    /// Returns why this server's scheduled snapshots are overdue. The leader asks each server for it.
    pub(crate) fn snapshot_failure(&self) -> Option<String> {
        self.shared.snapshot_failure.lock().clone()
    }

    pub(crate) fn set_snapshot_failure(&self, failure: Option<String>) {
        *self.shared.snapshot_failure.lock() = failure;
    }

    /// Stops the Raft node and returns once the data directory can be reopened. A second call waits for the
    /// same shutdown.
    pub async fn stop(&self) {
        self.shared.raft.stop().await;
    }

    /// Proposes raw bytes, which need not be a valid command.
    #[cfg(test)]
    pub(crate) async fn propose_bytes(&self, bytes: &'static [u8]) -> Result<Outcome, ProposeError> {
        self.shared.raft.propose(Bytes::from_static(bytes)).await
    }

    pub(crate) fn raft(&self) -> &raft::Handle<StateMachine> {
        &self.shared.raft
    }

    pub(crate) fn view(&self) -> &Arc<View> {
        &self.shared.view
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.shared.limits
    }

    pub(crate) fn skew(&self) -> &ClockSkew {
        &self.shared.skew
    }

    pub(crate) fn usage(&self) -> &usage::Usage {
        &self.shared.usage
    }

    pub(crate) fn traffic(&self) -> &traffic::RouteTraffic {
        &self.shared.traffic
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.shared.clock
    }

    pub(crate) fn set_leader_epoch(&self, leader_epoch: Option<LeaderEpoch>) {
        self.shared.leader_epoch.send_replace(leader_epoch);
    }
}

fn to_api_error(error: ProposeError) -> Error {
    match error {
        ProposeError::NotLeader { addr: Some(addr) } => {
            Error::not_leader("this server is not the leader").hint(addr)
        }
        ProposeError::NotLeader { addr: None } => Error::not_leader("the cluster has no leader"),
        ProposeError::Unavailable => {
            Error::unavailable("too many pending writes").hint("try again in a moment")
        }
        ProposeError::Unknown => {
            let message = "the write was not confirmed in time and may or may not have been applied";
            Error::unavailable(message).hint("try again with the same request id").with_unknown_outcome()
        }
        ProposeError::TooLarge { bytes, max } => {
            Error::too_large(format!("the write is {bytes} bytes, which exceeds the limit of {max}"))
        }
        ProposeError::Stopped => stopping(),
    }
}
