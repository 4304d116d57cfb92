//! Owns all allocations of the node, applies assignments, and tracks the newest position.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client_core::assignments::{self, Action, AssignmentUpdate, Decision, ForeignClusterError, Position};
use client_core::oom::OomReports;
use client_core::task_machine::TaskEvent;
use network::tick;
use proto::ids::{AllocId, ClusterEpoch, Revision};
use proto::model::{AllocState, AllocStatus};
use proto::time::BootTime;
use tokio::sync::{mpsc, watch};

use super::alloc::{self, Message as ToAlloc, Shared};
use super::alloc_handle;
use super::effects::SAVE_RETRY;
pub use super::handle::{AgentStopping, ApplyOutcome, Handle, Registration};
use super::handle::{Message, Sweep};
use super::orphans::{Orphans, UNIDENTIFIED};
use super::shutdown::ShutdownReason;
use super::view;
use super::{additions, one_off, orphans, reattach};
use crate::drivers::{AttemptId, ExitStream, Exited};
use crate::node::disk_usage::DiskUsage;
use crate::node::problems::Problem;
use crate::runner::tasks::perform::{self, to_attempt_exit};
use crate::store::data_dir::DataDir;
use crate::store::file::FileError;
use crate::store::position;
use crate::store::record::Record;
use crate::store::standing::Standing;

const MANAGER_INBOX: usize = 64;

/// How often terminal allocations are garbage collected. A disk can fill within minutes.
const GC_INTERVAL: Duration = Duration::from_secs(10);

/// How soon garbage is collected after an allocation has ended. Allocations that end together share one pass.
const GC_DELAY: Duration = Duration::from_millis(100);

const OOM_POLL_INTERVAL: Duration = Duration::from_secs(2);

pub struct ManagerConfig {
    pub shared: Arc<Shared>,
    /// Sender for `shared.may_start`.
    pub gate: watch::Sender<bool>,
    pub standing: Arc<Standing>,
    /// Whether any record was saved during an earlier boot.
    pub has_rebooted: bool,
    pub dir: Arc<DataDir>,
    pub newest: Option<Position>,
    pub boot_id: String,
    pub disk_usage: DiskUsage,
    pub sweep_interval: Duration,
    /// The loaded records, adjusted to the current boot, with the events that happened since each was saved.
    pub restored: Vec<(Record, Vec<(String, TaskEvent)>)>,
    pub orphans: Orphans,
}

pub(super) struct Manager {
    pub(super) shared: Arc<Shared>,
    gate: watch::Sender<bool>,
    standing: Arc<Standing>,
    /// Set until the first complete set of assignments if a record is from an earlier boot.
    has_rebooted: bool,
    dir: Arc<DataDir>,
    pub(super) newest: Option<Position>,
    /// Whether `newest` has been saved to disk.
    durable: watch::Sender<bool>,
    /// Unknown allocations to report as stopped once `newest` is saved. Bounded by the assignments received
    /// while the disk is unwritable.
    absent: BTreeSet<AllocId>,
    boot_id: String,
    pub(super) disk_usage: DiskUsage,
    sweep_interval: Duration,
    /// Terminal allocations whose logs were removed to free space, but whose record is still needed.
    pub(super) logs_removed: BTreeSet<AllocId>,
    pub(super) release_ages: client_core::retention::ReleaseAges,
    pub(super) allocs: BTreeMap<AllocId, alloc_handle::Handle>,
    pub(super) secrets: super::secrets::ReceivedSecrets,
    /// The orphaned attempts that were already asked to stop. Bounded by the driver's attempts.
    pub(super) seen_orphans: BTreeSet<AttemptId>,
    /// The allocations whose orphaned tasks are being stopped.
    pub(super) orphans: watch::Sender<BTreeSet<AllocId>>,
    /// The number of earlier executors whose tasks are being searched for or stopped.
    pub(super) unchecked_executors: usize,
    /// The shortest fence duration among non-terminal allocations.
    pub(super) fence: watch::Sender<Option<Duration>>,
    /// Send time of the last confirmed heartbeat.
    pub(super) confirmed: Option<BootTime>,
    inbox: mpsc::Receiver<Message>,
    /// Sender for the results of background tasks. It is weak, so that dropping the last handle stops the
    /// manager.
    pub(super) self_sender: mpsc::WeakSender<Message>,
    /// Set during shutdown, when no new allocation may start.
    pub(super) shutdown: Option<ShutdownReason>,
}

pub fn spawn(config: ManagerConfig, exits: ExitStream) -> Handle {
    let (sender, inbox) = mpsc::channel(MANAGER_INBOX);
    let ManagerConfig { shared, mut restored, orphans, .. } = config;
    let one_offs = one_off::stop_restored(&shared, restored.iter_mut().map(|(record, _)| record));
    for (record, _) in restored.iter().filter(|(record, _)| record.flags.stop_requested) {
        shared.stopping.add(record.id, &record.spec);
    }
    let spawn = |(record, events): (Record, _)| (record.id, alloc::spawn(shared.clone(), record, events));
    let allocs = restored.into_iter().map(spawn).collect();
    let self_sender = sender.downgrade();
    let (stopping_orphans, orphans_rx) = watch::channel(BTreeSet::new());
    let (fence, shortest) = watch::channel(None);
    let mut manager = Manager {
        fence,
        confirmed: None,
        shared,
        gate: config.gate,
        standing: config.standing,
        has_rebooted: config.has_rebooted,
        dir: config.dir,
        newest: config.newest,
        durable: watch::Sender::new(true),
        absent: BTreeSet::new(),
        boot_id: config.boot_id,
        disk_usage: config.disk_usage,
        sweep_interval: config.sweep_interval,
        logs_removed: BTreeSet::new(),
        release_ages: Default::default(),
        allocs,
        secrets: Default::default(),
        seen_orphans: BTreeSet::new(),
        orphans: stopping_orphans,
        unchecked_executors: 0,
        inbox,
        self_sender,
        shutdown: None,
    };
    let tracker = manager.shared.tracker.clone();
    manager.spawn_background(additions::poll(manager.shared.clone()));
    one_offs.into_iter().for_each(|id| manager.remove_one_off_after(id, async {}));
    manager.stop_orphans(orphans);
    manager.watch_oom_kills();
    manager.sync_gate();
    manager.publish_min_fence();
    tracker.spawn(manager.run(exits));
    Handle { inbox: sender, orphans: orphans_rx, fence: shortest }
}

impl Manager {
    async fn run(mut self, mut exits: ExitStream) {
        let token = self.shared.token.clone();
        let mut sweep = tokio::time::interval(self.sweep_interval);
        let mut gc = tokio::time::interval(GC_INTERVAL);
        let mut save = tick::interval(SAVE_RETRY);
        let (mut driver_alive, mut is_gc_due) = (true, false);
        loop {
            tokio::select! {
                () = token.cancelled() => return self.sync_secrets(BTreeSet::new()).await,
                message = self.inbox.recv() => match message {
                    Some(message) => self.handle_message(message).await,
                    None => return,
                },
                exit = exits.next(), if driver_alive => match exit {
                    Some(exit) => self.dispatch_exit(exit).await,
                    None => driver_alive = false,
                },
                _ = sweep.tick() => self.begin_sweep(),
                _ = gc.tick() => {
                    is_gc_due = false;
                    self.collect_garbage().await;
                }
                () = self.shared.gc_due.notified() => if !std::mem::replace(&mut is_gc_due, true) {
                    gc.reset_after(GC_DELAY);
                },
                _ = save.tick() => self.save().await,
            }
        }
    }

    async fn handle_message(&mut self, message: Message) {
        // The caller may no longer be waiting. The request takes effect regardless.
        match message {
            Message::Handshake(server_position, previous, reply) => {
                let _ = reply.send(self.handshake(server_position, previous).await);
            }
            Message::Apply(assignments, base, reply) => {
                let is_full_set = assignments.base.is_none();
                let outcome = self.apply(assignments, base).await;
                let reason = match outcome {
                    ApplyOutcome::Ignored => Some("they come from another cluster"),
                    ApplyOutcome::NeedFullSync if is_full_set => {
                        Some("the servers' state is older than the agent's")
                    }
                    _ => None,
                };
                let problem =
                    reason.map(|why| Problem::new(format!("the agent ignores its assignments: {why}")));
                self.shared.tasks.conditions.set("assignments", problem);
                let _ = reply.send(outcome);
            }
            Message::Confirmed(sent, withheld, reply) => {
                self.renew_fences(sent, &withheld).await;
                let _ = reply.send(());
            }
            // The agent is about to exit and reports no more statuses, so it does not register again.
            Message::Registration(_) if self.shutdown == Some(ShutdownReason::HostShutdown) => {}
            Message::Registration(reply) => {
                let allocs = self.allocs.values().map(alloc_handle::Handle::view);
                let allocs = allocs.filter(|view| view.released_at.is_none() && view.spec.one_off.is_none());
                let allocs = allocs.map(|view| view.to_wire());
                let orphans = self.orphans.borrow().clone();
                let unrecorded =
                    orphans.into_iter().filter(|id| *id != UNIDENTIFIED && !self.allocs.contains_key(id));
                let unrecorded =
                    unrecorded.filter_map(|id| Some(view::orphan_to_wire(id, self.newest?.cluster_epoch)));
                let _ = reply
                    .send(Registration { allocs: allocs.chain(unrecorded).collect(), position: self.newest });
            }
            Message::Views(reply) => {
                let _ = reply.send(self.allocs.iter().map(|(id, handle)| (*id, handle.view())).collect());
            }
            Message::Watch(id, reply) => {
                let _ = reply.send(self.allocs.get(&id).map(alloc_handle::Handle::watch));
            }
            Message::TryRoleCheck(id, trial) => self.send_to(id, ToAlloc::TryRoleCheck(trial)).await,
            Message::StartOneOff(request, reply) => drop(reply.send(self.start_one_off(*request).await)),
            Message::OneOffEnded(id) => self.remove_one_off(id).await,
            Message::Task(id, event) => self.send_to(AllocId(id.alloc), ToAlloc::Task(id.task, event)).await,
            Message::Swept(sweep) => self.reconcile(sweep).await,
            Message::OrphansStopped(ids) => {
                self.orphans.send_modify(|stopping| stopping.retain(|id| !ids.contains(id)));
                self.sync_gate();
            }
            Message::EarlierExecutors(executors) => self.check_earlier_executors(&executors),
            Message::EarlierExecutorChecked => {
                self.unchecked_executors -= 1;
                self.sync_gate();
            }
            Message::Refused(duplicate, reply) => {
                self.standing.refuse(duplicate);
                self.sync_gate();
                self.save_standing().await;
                let _ = reply.send(());
            }
            Message::StopAll(reason, reply) => self.stop_all(reason, reply),
        }
    }

    async fn handshake(
        &mut self,
        server_position: Position,
        previous: Option<ClusterEpoch>,
    ) -> Result<(), ForeignClusterError> {
        let position = assignments::accept_position(self.newest, server_position, previous)?;
        self.update_position(position).await;
        Ok(())
    }

    async fn apply(&mut self, mut assignments: AssignmentUpdate, base: Option<Revision>) -> ApplyOutcome {
        let Some(newest) = self.newest else { return ApplyOutcome::Ignored };
        let (position, completes) = (assignments.position, assignments.is_complete());
        let secrets = std::mem::take(&mut assignments.secrets);
        let named = assignments.desired.keys().chain(&assignments.released);
        let existing =
            named.filter_map(|id| Some((*id, self.allocs.get(id)?.view().to_existing()))).collect();
        let actions = match assignments::decide(newest, base, &existing, assignments) {
            Decision::Apply(actions) => actions,
            Decision::Duplicate => return ApplyOutcome::Duplicate,
            Decision::Resync => return ApplyOutcome::NeedFullSync,
            Decision::Ignore => return ApplyOutcome::Ignored,
        };
        self.receive_secrets(secrets, &actions).await;
        // Save the position before stopping anything (see `store::position`). Starts do not need to wait for
        // the disk. If the save fails, the stops still proceed (see `update_position`).
        let stops =
            |action: &Action| matches!(action, Action::Stop(..) | Action::Kill(_) | Action::ReportAbsent(_));
        let (after, before): (Vec<_>, Vec<_>) = actions.into_iter().partition(stops);
        for action in before {
            self.act(action, position.cluster_epoch).await;
        }
        self.update_position(position).await;
        self.announce_stops(after.iter().filter_map(|action| match action {
            Action::Stop(id, _) => Some(*id),
            _ => None,
        }));
        for action in after {
            self.act(action, position.cluster_epoch).await;
        }
        if completes {
            self.has_rebooted = false;
            self.standing.confirm();
            self.save_standing().await;
            self.sync_gate();
        }
        self.publish_min_fence();
        ApplyOutcome::Applied(position.revision)
    }

    /// Lets tasks start only while the servers have confirmed this agent and no orphan is stopping.
    pub(super) fn sync_gate(&self) {
        let is_confirmed = !self.has_rebooted && self.standing.verdict().borrow().is_confirmed();
        let is_open = is_confirmed && self.orphans.borrow().is_empty() && self.unchecked_executors == 0;
        self.gate.send_if_modified(|was_open| std::mem::replace(was_open, is_open) != is_open);
    }

    /// Saves the servers' verdict if it has changed. [`Self::save`] retries a failed write.
    async fn save_standing(&self) {
        let standing = self.standing.clone();
        if standing.needs_save()
            && let Ok(Err(error)) = self.shared.tracker.spawn_blocking(move || standing.save()).await
        {
            tracing::debug!(error = error.with_cause(), "cannot save the node's identity; will retry");
        }
    }

    /// Makes `position` the newest, and tries to save it.
    ///
    /// A disk can stay full for hours, and that must not block stops, so an unsaved position still takes
    /// effect in memory. If the agent then crashes, it could mistake an older server's assignments for new
    /// ones. An allocation without a record is therefore only reported as stopped once the position is saved.
    async fn update_position(&mut self, position: Position) {
        if self.newest == Some(position) {
            return;
        }
        self.newest = Some(position);
        self.write(position).await;
    }

    /// Retries saving the position if the last write failed.
    async fn save(&mut self) {
        self.save_standing().await;
        if let Some(newest) = self.newest.filter(|_| !*self.durable.borrow()) {
            self.write(newest).await;
        }
    }

    async fn write(&mut self, position: Position) {
        let dir = self.dir.clone();
        let saved = self.shared.tracker.spawn_blocking(move || position::save(&dir, position)).await;
        let saved = saved.unwrap_or_else(|error| {
            let source = std::io::Error::other(error);
            Err(FileError::Write { path: self.dir.root().join("position"), source })
        });
        let was_durable = self.durable.send_replace(saved.is_ok());
        match saved {
            Ok(()) if was_durable => {}
            Ok(()) => {
                self.absent.clear();
                tracing::info!("cluster position saved again");
            }
            Err(error) if was_durable => {
                self.shared.tasks.conditions.request_disk_check();
                let cause = std::error::Error::source(&error).map(ToString::to_string);
                tracing::error!(%error, cause, "cannot save the cluster position; still applying assignments");
            }
            Err(_) => {}
        }
    }

    pub(super) async fn act(&mut self, action: Action, cluster_epoch: ClusterEpoch) {
        match action {
            Action::Start(id, _) if self.shutdown.is_some() => {
                tracing::debug!(alloc = %id, "allocation not started: agent is shutting down");
            }
            // The agent registers again when the orphan has stopped, and the servers then decide again.
            Action::Start(id, _) | Action::ReportAbsent(id) if self.orphans.borrow().contains(&id) => {}
            Action::Start(id, spec) => {
                tracing::info!(alloc = %id, job = spec.job, group = spec.group_name, "allocation assigned");
                let record = Record::new(id, cluster_epoch, *spec, self.boot_id.clone());
                let fenced = record.spec.fence.is_some();
                let handle = alloc::spawn(self.shared.clone(), record, Vec::new());
                if let Some(sent) = self.confirmed.filter(|_| fenced) {
                    handle.send(ToAlloc::Confirmed(sent)).await;
                }
                self.allocs.insert(id, handle);
            }
            Action::Update(id, spec) => self.send_to(id, ToAlloc::Update(spec)).await,
            Action::Kill(id) => self.send_to(id, ToAlloc::Kill).await,
            Action::Stop(id, delay) => self.send_to(id, ToAlloc::Stop(delay)).await,
            Action::Release(id) => self.send_to(id, ToAlloc::Release).await,
            Action::ReportAbsent(id) => {
                let is_pending = !*self.durable.borrow() && !self.absent.insert(id);
                if !is_pending {
                    self.spawn_background(orphans::stop(self.shared.clone(), id, self.durable.subscribe()));
                }
            }
            Action::ReportUnreadable(id, error) => {
                let message =
                    format!("cannot decode an allocation, so the agent may need an upgrade: {error}");
                self.report(id, &message);
                self.shared.outbox.put(AllocStatus::new(id, 1, AllocState::Failed, Vec::new()));
            }
            Action::KeepConflicting(id) => {
                let message = format!("cannot start allocation {id}: a different one with this ID runs here");
                self.report(id, &message);
            }
        }
    }

    fn report(&self, id: AllocId, message: &str) {
        self.shared.tasks.conditions.of(id).raise("assignments", Problem::one_time(message));
    }

    /// Spawns a background task that is canceled when the agent stops.
    pub(super) fn spawn_background(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.shared.tracker.spawn(self.shared.token.clone().run_until_cancelled_owned(work));
    }

    pub(super) async fn send_to(&self, id: AllocId, message: ToAlloc) {
        if let Some(handle) = self.allocs.get(&id) {
            handle.send(message).await;
        }
    }

    async fn dispatch_exit(&self, exit: Exited) {
        let id = exit.id.clone();
        match self.allocs.get(&AllocId(id.alloc)) {
            Some(handle) => {
                let exit = to_attempt_exit(&self.shared.tasks, exit);
                handle.send(ToAlloc::Task(id.task, TaskEvent::Exited(exit))).await
            }
            None => {
                tracing::warn!(attempt = %id, "task without an allocation record exited");
                let tasks = self.shared.tasks.clone();
                self.spawn_background(async move {
                    perform::collect(tasks.clone(), id.clone()).await;
                    tasks.driver.containers().release(AllocId(id.alloc)).await;
                });
            }
        }
    }

    /// Passes the OOM kills of running attempts from the driver to their allocations.
    fn watch_oom_kills(&self) {
        let (shared, manager) = (self.shared.clone(), self.self_sender.clone());
        self.spawn_background(async move {
            let mut reports = OomReports::default();
            loop {
                tick::wait(OOM_POLL_INTERVAL).await;
                // The driver reports its own outages, and the counts are cumulative.
                let Ok(running) = shared.tasks.driver.oom_kills().await else { continue };
                let Some(manager) = manager.upgrade() else { return };
                for (id, kills) in reports.poll(running, shared.clock.boot()) {
                    let event = TaskEvent::OomKilled { attempt: id.attempt, kills };
                    manager.send(Message::Task(id, event)).await.ok();
                }
            }
        });
    }

    /// Lists the driver's attempts in the background. [`Self::reconcile`] handles the result.
    fn begin_sweep(&self) {
        let Some(own) = self.self_sender.upgrade() else { return };
        let expected = self.allocs.iter().flat_map(|(id, handle)| {
            let running = handle.view().running;
            running.into_iter().map(|(task, attempt)| perform::attempt_id(*id, &task, attempt))
        });
        let expected = expected.collect();
        let driver = self.shared.tasks.driver.clone();
        self.spawn_background(async move {
            if let Ok(listed) = driver.list().await {
                let unreleased = driver.containers().unreleased().await;
                let _ = own.send(Message::Swept(Sweep { expected, listed, unreleased })).await;
            }
        });
    }

    /// Compares the driver's attempts with the expected ones. Lost attempts are passed to their allocation.
    /// Orphans are stopped, and the remaining containers of ended allocations are removed.
    async fn reconcile(&mut self, sweep: Sweep) {
        self.seen_orphans.retain(|id| sweep.listed.iter().any(|info| info.id == *id));
        let attempts =
            reattach::find_orphans(&sweep.listed, |id| self.allocs.contains_key(&AllocId(id.alloc)));
        self.stop_orphans(Orphans { attempts, ..Orphans::default() });
        for id in sweep.unreleased {
            if self.allocs.get(&id).is_none_or(|handle| handle.view().released_at.is_some()) {
                let driver = self.shared.tasks.driver.clone();
                self.spawn_background(async move { driver.containers().release(id).await });
            }
        }
        for id in sweep.expected {
            if !sweep.listed.iter().any(|info| info.id == id) {
                let lost = TaskEvent::Unknown { attempt: id.attempt };
                self.send_to(AllocId(id.alloc), ToAlloc::Task(id.task, lost)).await;
            }
        }
    }
}
