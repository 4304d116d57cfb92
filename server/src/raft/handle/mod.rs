//! Public handle of the Raft node: proposals, leadership, shutdown and metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, InitializeError, RaftError};
use server_core::state::COMMAND_BYTES_MAX;
use tokio::runtime::Runtime;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::snapshot::compaction;
use super::storage;
use crate::errors::causes;
use crate::raft::batcher::{self, PROPOSALS_QUEUED, Proposal};
use crate::raft::config::{Bootstrap, Config, openraft_config};
use crate::raft::election::Elections;
use crate::raft::election::leader_contact::LeaderContact;
use crate::raft::election::leadership::{self, Leadership};
use crate::raft::error::{ProposeError, StartError};
use crate::raft::fsm::Fsm;
use crate::raft::fsm::applier::Applier;
use crate::raft::snapshot::Snapshots;
use crate::raft::storage::log::Log;
use crate::raft::storage::writer::Writer;
use crate::raft::transport::links::Links;
use crate::raft::transport::route::LocalRoute;
use crate::raft::transport::service::Service;
use crate::raft::transport::{Heartbeats, Network};
use crate::raft::types::{LeaderId, Peer, Raft, TypeConfig};
use crate::raft::writes;

/// How long `snapshot_now` waits before it asks openraft again, which ignores a request while it writes a snapshot.
const SNAPSHOT_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long the start waits for the election of the only voter, which takes three syncs.
const SOLE_VOTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Threads of Raft's dedicated runtime, which keeps a busy API from delaying it.
const RUNTIME_THREADS: usize = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// The newest term seen.
    pub term: u64,
    pub last_log: Option<u64>,
    pub applied: Option<u64>,
    /// Index of the last entry in the newest snapshot.
    pub snapshot: Option<u64>,
    /// Index of the last entry purged from the log.
    pub purged: Option<u64>,
    pub log_bytes: u64,
    /// Number of log syncs since the server started.
    pub syncs: u64,
    /// Number of blob files that sled wrote outside its log. Any value other than 0 indicates a bug.
    pub blobs: u64,
}

/// A handle to the local Raft node. Cheap to clone.
///
/// Use [`Handle::stop`] for a clean shutdown. Dropping the last clone stops the node immediately, without a
/// final sync.
pub struct Handle<M: Fsm> {
    shared: Arc<Shared<M>>,
}

impl<M: Fsm> Clone for Handle<M> {
    fn clone(&self) -> Self {
        Handle { shared: self.shared.clone() }
    }
}

struct Shared<M: Fsm> {
    raft: Raft<M>,
    writer: Writer,
    proposals: mpsc::Sender<Proposal<M::Outcome>>,
    elections: Arc<Elections<M>>,
    service: Service<M>,
    leadership: watch::Receiver<Leadership>,
    has_joined: watch::Receiver<bool>,
    fatal: watch::Receiver<Option<String>>,
    stopping: watch::Sender<bool>,
    /// True while proposals are paused for a leadership transfer.
    pausing: watch::Sender<bool>,
    propose_timeout: Duration,
    /// An `Option` so that `drop` can shut it down in the background. Blocking is not allowed in async code.
    runtime: Option<Runtime>,
}

impl<M: Fsm> Drop for Shared<M> {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl<M: Fsm> Handle<M> {
    /// Opens the log and the snapshots, applies all entries known to be committed to `fsm`, and starts taking
    /// part in elections.
    ///
    /// An empty data directory is initialized according to [`Config::bootstrap`]. Leadership is reported
    /// later through [`Handle::leadership`]. The caller must serve [`Handle::service`] for other servers to
    /// reach this one.
    pub async fn start(config: Config, fsm: M) -> Result<Self, StartError> {
        let openraft = openraft_config(&config)?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(RUNTIME_THREADS)
            .thread_name("raft")
            .enable_all()
            .build()
            .map_err(StartError::Thread)?;
        let spawned = runtime.spawn(start(config, openraft, fsm));
        match spawned.await.unwrap_or_else(|panic| Err(StartError::Core(panic.into()))) {
            Ok(mut shared) => {
                shared.runtime = Some(runtime);
                Ok(Handle { shared: Arc::new(shared) })
            }
            Err(error) => {
                runtime.shutdown_background();
                Err(error)
            }
        }
    }

    /// Proposes a command and waits until it is applied, contact with the leader is lost, or the proposal
    /// times out.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`]. The command can still take effect only after [`ProposeError::Unknown`].
    pub async fn propose(&self, command: Bytes) -> Result<M::Outcome, ProposeError> {
        if command.len() > COMMAND_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes: command.len(), max: COMMAND_BYTES_MAX });
        }
        if *self.shared.stopping.borrow() {
            return Err(ProposeError::Stopped);
        }
        if self.shared.leadership.borrow().silent_since.is_some() {
            return Err(ProposeError::NotLeader { addr: None });
        }
        let (proposal, state, outcome) = Proposal::new(command);
        let reply = async {
            self.shared.pausing.subscribe().wait_for(|is_pausing| !is_pausing).await.ok()?;
            self.shared.proposals.send(proposal).await.ok()?;
            outcome.await.ok()
        };
        let error = tokio::select! {
            reply = reply => match reply {
                Some(outcome) => return outcome,
                None => ProposeError::Stopped,
            },
            () = self.leader_lost() => ProposeError::NotLeader { addr: None },
            () = sleep(self.shared.propose_timeout) => ProposeError::Unavailable,
        };
        // A command that is already in the log may still be committed by the next leader.
        Err(if state.abandon() { error } else { ProposeError::Unknown })
    }

    /// Waits until contact with the leader, or the leader's contact with its quorum, is lost. Pending
    /// requests cannot complete after that.
    async fn leader_lost(&self) {
        let mut leadership = self.leadership();
        if leadership.wait_for(|now| now.silent_since.is_some()).await.is_err() {
            // Raft has stopped. The pending request fails with its own error.
            std::future::pending().await
        }
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.leadership.clone()
    }

    /// Becomes true once the published state includes the entry that made this server a member.
    pub fn has_joined(&self) -> watch::Receiver<bool> {
        self.shared.has_joined.clone()
    }

    /// Simulates that no follower has responded for `silent_for`.
    #[cfg(test)]
    pub(crate) fn lose_followers(&self, silent_for: Duration) {
        let vote = self.shared.raft.server_metrics().borrow_watched().vote;
        self.shared.elections.contact.mark_lost(vote, silent_for);
    }

    /// Simulates a disk that hangs until the returned sender is dropped.
    #[cfg(test)]
    pub(crate) async fn stall_disk(&self) -> tokio::sync::oneshot::Sender<()> {
        let (resume, resumed) = tokio::sync::oneshot::channel();
        let done = Box::new(move |_| resumed.blocking_recv().unwrap_or_default());
        // The job removes nothing, and its callback blocks the writer thread.
        self.shared.writer.send(storage::writer::Job::TruncateFrom { index: u64::MAX, done }).await.unwrap();
        resume
    }

    /// Becomes `Some` with the cause when Raft or the log store fails. The process must then exit. A
    /// requested stop does not set it.
    pub fn fatal(&self) -> watch::Receiver<Option<String>> {
        self.shared.fatal.clone()
    }

    pub fn metrics(&self) -> Metrics {
        let counters = self.shared.writer.counters();
        let metrics = self.shared.raft.metrics();
        let metrics = metrics.borrow_watched();
        Metrics {
            term: metrics.current_term,
            last_log: metrics.last_log_index,
            applied: metrics.last_applied.map(|id| id.index),
            snapshot: metrics.snapshot.map(|id| id.index),
            purged: metrics.purged.map(|id| id.index),
            log_bytes: counters.log_bytes(),
            syncs: counters.syncs(),
            blobs: counters.blobs(),
        }
    }

    /// Takes a snapshot of the applied state and waits until it is durable. Returns the last index that it
    /// covers. Reuses the latest snapshot if nothing was applied since.
    ///
    /// # Errors
    ///
    /// [`ProposeError::Stopped`] if the server stops or fails first.
    pub async fn snapshot_now(&self) -> Result<Option<u64>, ProposeError> {
        let raft = &self.shared.raft;
        // The metrics can lag behind a write that was just acknowledged.
        let target = raft.with_raft_state(|state| state.local_committed().map(|id| id.index)).await;
        let target = target.map_err(|_| ProposeError::Stopped)?;

        let mut metrics = raft.data_metrics();
        loop {
            let taken = metrics.borrow_and_update().snapshot.map(|id| id.index);
            if taken >= target {
                return Ok(taken);
            }
            raft.trigger().snapshot().await.map_err(|_| ProposeError::Stopped)?;
            let retry_at = Instant::now() + SNAPSHOT_RETRY_INTERVAL;
            while let Ok(changed) = timeout_at(retry_at, metrics.changed()).await {
                changed.map_err(|_| ProposeError::Stopped)?;
                if metrics.borrow_and_update().snapshot.map(|id| id.index) >= target {
                    break;
                }
            }
        }
    }

    /// Stops accepting proposals and, on a leader with peers, transfers leadership. Takes at most
    /// `TRANSFER_TIMEOUT`. A second call does nothing.
    ///
    /// [`Handle::service`] must stay reachable until this returns, and [`Handle::stop`] must follow.
    pub async fn transfer_leadership(&self) {
        if !self.shared.stopping.send_replace(true) {
            self.shared.elections.transfer_leadership(None).await;
        }
    }

    /// Transfers leadership if necessary, stops Raft, and syncs and closes the log store. Returns once the
    /// data directory can be reopened. A second call waits for the same shutdown.
    ///
    /// [`Handle::service`] must stay reachable until this returns, because the successor needs this server's
    /// vote.
    pub async fn stop(&self) {
        self.transfer_leadership().await;
        if let Err(error) = self.shared.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not shut down cleanly");
        }
        self.shared.writer.stop().await;
    }
}

/// The part of startup that runs on Raft's runtime.
async fn start<M: Fsm>(
    config: Config,
    openraft: Arc<openraft::Config>,
    fsm: M,
) -> Result<Shared<M>, StartError> {
    let Config { server_id, propose_timeout, snapshots: policy, .. } = config;
    let opening = config.clone();
    // Reading a large log and its snapshots can block for seconds.
    let opened = tokio::task::spawn_blocking(move || open(&opening, fsm)).await;
    let (writer, applier, snapshots) = opened.map_err(|panic| StartError::Core(panic.into()))??;
    let has_joined = applier.has_joined();
    let own = LocalRoute { id: server_id, cluster: config.cluster.clone() };
    let links = Links::new(own.clone(), config.dial.clone());
    let log = Log::new(writer.clone());
    let heartbeats = Heartbeats { writer: writer.clone(), timeout: config.timings.heartbeat_timeout() };
    let network = Network { links: links.clone(), heartbeats };
    let raft = match start_openraft(&config, openraft, log.clone(), applier, network).await {
        Ok(raft) => raft,
        Err(error) => {
            writer.stop().await;
            return Err(error);
        }
    };

    let contact = LeaderContact::new();
    let (proposals, queue) = mpsc::channel(PROPOSALS_QUEUED);
    let (leadership_tx, leadership) = watch::channel(Leadership::default());
    let (fatal_tx, fatal) = watch::channel(None);
    let (stopping, stop) = watch::channel(false);
    let submitter = raft.clone();
    let order = Arc::new(Mutex::new(()));
    tokio::spawn(batcher::run(queue, move |batch| writes::submit(submitter.clone(), order.clone(), batch)));
    tokio::spawn(leadership::publish(raft.clone(), contact.clone(), leadership_tx));
    let timings = config.timings;
    let elections = Elections { own_id: server_id, raft: raft.clone(), log, links, contact, timings };
    let elections = Arc::new(elections);
    tokio::spawn(elections.clone().run());
    let service = Service::new(own, elections.clone(), snapshots.clone());
    tokio::spawn(compaction::run(raft.clone(), writer.clone(), snapshots, policy));
    tokio::spawn(watch_for_failure(raft.clone(), writer.clone(), stop, fatal_tx));
    tracing::info!(server = format_args!("{server_id:x}"), name = config.name, "opened the Raft log");
    Ok(Shared {
        raft,
        writer,
        proposals,
        elections,
        service,
        leadership,
        has_joined,
        fatal,
        stopping,
        pausing: watch::Sender::new(false),
        propose_timeout,
        runtime: None,
    })
}

type Opened<M> = (Writer, Applier<M>, Arc<Snapshots>);

/// Opens the log store and loads the newest snapshot. Blocks on disk I/O.
fn open<M: Fsm>(config: &Config, fsm: M) -> Result<Opened<M>, StartError> {
    let dir = config.data_dir.join("raft");
    let store = storage::open(&dir).map_err(StartError::Store)?;
    let purged = store.state().purged.map(|(index, _)| index);
    let opened = Snapshots::open(&dir.join("snapshots"));
    let (snapshots, damaged) = opened.map_err(|error| StartError::State(error.into()))?;
    let snapshots = Arc::new(snapshots);
    let applier = Applier::load(fsm, snapshots.clone(), damaged, purged, config.server_id);
    let applier = applier.map_err(|error| StartError::State(error.into()))?;
    let writer = Writer::start(store).map_err(StartError::Thread)?;
    Ok((writer, applier, snapshots))
}

/// Starts openraft, which replays the log. Bootstraps a single-server cluster if that is configured and the
/// log is new.
async fn start_openraft<M: Fsm>(
    config: &Config,
    openraft: Arc<openraft::Config>,
    log: Log<M>,
    applier: Applier<M>,
    network: Network,
) -> Result<Raft<M>, StartError> {
    let raft = Raft::new(config.server_id, openraft, network, log, applier).await;
    let raft = raft.map_err(|error| StartError::Core(error.into()))?;
    elect_sole_voter(&raft, config.server_id).await.map_err(|error| StartError::Core(error.into()))?;
    if config.bootstrap == Bootstrap::Wait {
        // Skip the membership check below. A learner may not have received the entry that adds it yet.
        return Ok(raft);
    }
    let initialized = raft.is_initialized().await.map_err(|error| StartError::Core(error.into()))?;
    if !initialized {
        let own = Peer { addr: config.addr.clone(), name: config.name.clone() };
        match raft.initialize(BTreeMap::from([(config.server_id, own)])).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => return Ok(raft),
            Err(error) => return Err(StartError::Core(error.into())),
        }
    }
    let members = raft.with_raft_state(|state| state.membership_state.effective().membership().clone()).await;
    let members = members.map_err(|error| StartError::Core(error.into()))?;
    if members.get_node(&config.server_id).is_none() {
        raft.shutdown().await.ok();
        return Err(StartError::OtherServer {
            path: config.data_dir.clone(),
            members: members.nodes().map(|(id, _)| format!("{id:x}")).collect(),
            server_id: config.server_id,
        });
    }
    Ok(raft)
}

/// Elects this server if it is the only voter, and waits until it has applied its whole log. A restarted single server
/// then accepts requests as soon as it has started.
async fn elect_sole_voter<M: Fsm>(raft: &Raft<M>, own_id: u64) -> Result<(), Fatal<TypeConfig<M>>> {
    let membership = raft.with_raft_state(|state| state.membership_state.effective().clone()).await?;
    if !membership.voter_ids().eq([own_id]) {
        return Ok(());
    }

    raft.trigger().elect(false).await?;
    // A failure of Raft ends the wait, and `watch_for_failure` reports it. After a timeout, the election
    // timer takes over.
    timeout(SOLE_VOTER_TIMEOUT, raft.metrics().wait_until(is_caught_up_leader)).await.ok();
    Ok(())
}

/// Returns whether this server is the leader and has applied an entry of its own term. Until then, its state can lack
/// acknowledged writes, because the commit index is saved with a delay.
fn is_caught_up_leader<M: Fsm>(metrics: &RaftMetrics<TypeConfig<M>>) -> bool {
    let own = LeaderId { term: metrics.current_term, node_id: metrics.id };
    metrics.state.is_leader() && metrics.last_applied.is_some_and(|id| id.leader_id == own)
}

/// Reports a failure of Raft or the log store, unless a stop was requested.
async fn watch_for_failure<M: Fsm>(
    raft: Raft<M>,
    writer: Writer,
    stop: watch::Receiver<bool>,
    fatal_tx: watch::Sender<Option<String>>,
) {
    let mut core = raft.metrics();
    let mut store = writer.failure();
    let core_died = async {
        loop {
            match &core.borrow_and_update().running_state {
                Ok(()) => {}
                Err(Fatal::Stopped) => break "Raft stopped unexpectedly".to_owned(),
                Err(error) => break format!("Raft failed: {error}"),
            }
            if core.changed().await.is_err() {
                break "the Raft task exited".to_owned();
            }
        }
    };
    let store_died = async {
        loop {
            if let Some(failure) = &*store.borrow_and_update() {
                break causes(failure);
            }
            if store.changed().await.is_err() {
                break "the log store exited".to_owned();
            }
        }
    };
    let reason = tokio::select! {
        // Check the store first. If both have failed, the store is the cause.
        biased;
        reason = store_died => reason,
        reason = core_died => reason,
    };
    if !*stop.borrow() {
        tracing::error!(reason, "fatal Raft error; this server must stop");
        fatal_tx.send_replace(Some(reason));
    }
}

mod peers;
#[cfg(test)]
mod tests;
