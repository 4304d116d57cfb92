//! The actor of one allocation. It owns the record and handles the allocation's events sequentially.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use client_core::alloc_status::alloc_state;
use client_core::hold::PrepareFailure;
use client_core::lifecycle::{self, has_ended};
use client_core::retention::Leftovers;
use client_core::role::role_of;
use client_core::spec::Spec;
use client_core::starts::{Inputs, Starts};
use client_core::task_machine::{self, Now, Phase, TaskEvent, TaskPolicy};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use proto::ids::NodeId;
use proto::model::{AllocStatus, DataIds, TaskStatus};
use proto::time::BootTime;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tracing::Instrument as _;

use super::alloc_handle::Handle;
use super::health::{self, AllocChecks};
use super::log;
use super::outbox::Outbox;
use super::ports::ReservedPorts;
use super::role::{self, RoleWatch};
use super::templates::WatcherGuard;
use super::view::{View, differs};
use crate::clock::Clock;
use crate::discovery::desired::DesiredServices;
use crate::runner::checks::CheckRunner;
use crate::runner::tasks::perform::Context;
use crate::store::record::Record;

/// Capacity of an allocation's message queue. Senders wait when it is full.
const ALLOC_INBOX: usize = 16;

#[derive(Debug)]
pub enum Message {
    Task(String, TaskEvent),
    /// Stop the allocation. Holds the shutdown delay for a group that sets none.
    Stop(Duration),
    /// Stop the allocation at once, because its data has been superseded.
    Kill,
    /// The identities of volumes that took long to mark.
    Marked(DataIds),
    /// The tasks have run for `delay` since their volumes were marked.
    MarkAgain {
        attempts: u32,
        delay: Duration,
    },
    /// The host is shutting down. Stop the tasks without reporting or persisting that.
    Halt,
    /// Apply an in-place update of the spec, which may release a hold.
    Update(Box<Spec>),
    TryRoleCheck(role::RoleTrial),
    Prepared(Result<(), PrepareFailure>),
    /// The servers confirmed the heartbeat that was sent at this time, which extends the fence deadline.
    Confirmed(BootTime),
    /// The servers have recorded that the allocation is terminal.
    Release,
    /// Delete the working directories of the ended allocation.
    RemoveWorkDirs,
    Measured(Leftovers),
    /// Delete the allocation's data and end the actor.
    Remove,
}

pub struct Shared {
    pub tasks: Arc<Context>,
    pub check_runner: CheckRunner,
    /// Statuses waiting to be sent to the servers.
    pub outbox: Arc<Outbox>,
    pub ports: ReservedPorts,
    pub stopping: super::stop_order::StoppingDependents,
    pub views: super::resume::Views,
    /// The node ID and desired services for registration. `None` if no registry is configured.
    pub registry: Option<(NodeId, Arc<DesiredServices>)>,
    pub clock: Clock,
    /// Signals that the files of an ended allocation have changed.
    pub gc_due: Notify,
    /// False after a reboot, until the servers have sent a complete set of assignments. No task starts until
    /// then.
    pub may_start: watch::Receiver<bool>,
    /// Stops all actors. Tasks keep running.
    pub token: CancellationToken,
    /// Tracks the actors, so that shutdown can wait for them.
    pub tracker: TaskTracker,
}

impl Shared {
    pub(super) fn now(&self) -> Now {
        Now { boot: self.clock.boot(), wall: self.clock.wall() }
    }

    pub(super) fn start_inputs<'a>(&self, record: &'a Record) -> Inputs<'a> {
        record.start_inputs(*self.may_start.borrow(), self.clock.boot())
    }
}

/// Lets an allocation's background tasks send messages without keeping its actor alive.
#[derive(Clone)]
pub(super) struct WeakHandle(mpsc::WeakSender<Message>);

impl WeakHandle {
    pub(super) async fn send(&self, message: Message) {
        if let Some(inbox) = self.0.upgrade() {
            let _ = inbox.send(message).await;
        }
    }
}

/// A background operation that may produce an event for a task.
pub(super) type Operation = BoxFuture<'static, Option<(String, TaskEvent)>>;

pub(super) struct Alloc {
    pub(super) shared: Arc<Shared>,
    pub(super) record: Record,
    /// A copy of the record's spec that background operations can share.
    pub(super) spec: Arc<Spec>,
    seq: u64,
    pub(super) reported: Option<AllocStatus>,
    inbox: mpsc::Receiver<Message>,
    pub(super) sender: WeakHandle,
    pub(super) view: watch::Sender<View>,
    pub(super) operations: FuturesUnordered<Operation>,
    pub(super) timers: BTreeMap<String, BootTime>,
    pub(super) starts: Starts<CancellationToken>,
    /// The attempts that the driver must keep until the record with their exits is saved.
    pub(super) unsaved_exits: Vec<(String, u32)>,
    pub(super) retry_save_at: Option<BootTime>,
    /// Whether the lifecycle state has changed since the last save.
    pub(super) lifecycle_dirty: bool,
    reevaluate_at: Option<BootTime>,
    pub(super) resuming: Option<super::resume::Resuming>,
    /// Health check state. `None` if no task has checks.
    pub(super) health: Option<Box<AllocChecks>>,
    pub(super) role_watch: Option<RoleWatch>,
    /// Template watchers by task.
    pub(super) guard: BTreeMap<String, WatcherGuard>,
    /// Whether the running tasks were reattached instead of started by this agent process.
    pub(super) is_reattaching: bool,
    /// Whether [`Message::Kill`] has arrived. The servers repeat it in each session.
    pub(super) is_superseded: bool,
    pub(super) volumes_in_use: super::data::VolumesInUse,
    /// Cancels the preparation of a held allocation when dropped.
    pub(super) preparation: Option<DropGuard>,
    pub(super) leftovers: Option<Leftovers>,
    /// Whether a [`Message::Measured`] is outstanding.
    pub(super) is_measuring: bool,
    /// Whether clients may have used the allocation. An earlier agent process may have seen its checks pass.
    pub(super) may_have_served: bool,
    /// Signals that a registry has accepted or refused a service, or that a stop is no longer delayed.
    pub(super) report_due: Arc<Notify>,
    /// The cgroups of the running tasks in the host's network, by PID.
    pub(super) cgroups: BTreeMap<u32, Option<String>>,
}

/// Spawns the actor of an allocation. It applies `events` first.
pub fn spawn(shared: Arc<Shared>, record: Record, events: Vec<(String, TaskEvent)>) -> Handle {
    let span = tracing::error_span!("allocation", alloc = %record.id, job = %record.spec.job_key());
    let _entered = span.enter();

    let (sender, inbox) = mpsc::channel(ALLOC_INBOX);
    let spec = Arc::new(record.spec.clone());
    let (view, view_rx) = watch::channel(View {
        cluster_epoch: record.cluster_epoch,
        spec: spec.clone(),
        status: AllocStatus::new(record.id, 0, record.state, Vec::new()),
        before_halt: None,
        running: BTreeMap::new(),
        released_at: record.released_at,
        leftovers: None,
    });
    shared.views.lock().insert(record.id, view_rx.clone());
    shared.tasks.local_allocs.announce(record.id);
    let mut alloc = Alloc {
        may_have_served: record.tasks.values().any(|task| task.attempt > 0),
        shared,
        record,
        spec,
        seq: 0,
        reported: None,
        inbox,
        sender: WeakHandle(sender.downgrade()),
        view,
        operations: FuturesUnordered::new(),
        timers: BTreeMap::new(),
        starts: Starts::default(),
        unsaved_exits: Vec::new(),
        retry_save_at: None,
        lifecycle_dirty: false,
        reevaluate_at: None,
        resuming: None,
        health: None,
        role_watch: None,
        guard: BTreeMap::new(),
        is_reattaching: true,
        is_superseded: false,
        volumes_in_use: Arc::default(),
        preparation: None,
        leftovers: None,
        is_measuring: false,
        report_due: Arc::default(),
        cgroups: BTreeMap::new(),
    };
    alloc.reserve_ports();
    // Publish the first status before returning, and include the checks so that running tasks do not appear
    // unchecked.
    alloc.update_checks();
    alloc.watch_registries();
    alloc.report();
    let tracker = alloc.shared.tracker.clone();
    tracker.spawn(alloc.run(events).instrument(span.clone()));
    Handle { inbox: sender, view: view_rx }
}

impl Alloc {
    async fn run(mut self, events: Vec<(String, TaskEvent)>) {
        let shared = self.shared.clone();
        let (mut may_start, mut settings) = (shared.may_start.clone(), shared.tasks.settings.clone());
        self.apply_events(events).await;
        self.is_reattaching = false;
        loop {
            self.sync_role_check();
            let describe_at = self.publish_description();
            self.advance_starts().await;
            let check_at = self.health.as_ref().and_then(|health| health.next_at());
            let deadlines =
                [self.retry_save_at, self.reevaluate_at, check_at, describe_at].into_iter().flatten();
            let wake_at = self.timers.values().copied().chain(deadlines).min();
            tokio::select! {
                // Messages come first, so that a stop that arrived before a timer is handled before it.
                biased;
                () = shared.token.cancelled() => return,
                message = self.inbox.recv() => match message {
                    Some(Message::Remove) => return self.remove().await,
                    Some(message) => self.handle_message(message).await,
                    None => return,
                },
                Some(outcome) = self.operations.next() => self.handle_outcome(outcome).await,
                finished = health::next(&mut self.health) => self.handle_check_result(finished).await,
                (at, outcome) = role::next(&mut self.role_watch) => self.handle_role_result(at, outcome).await,
                () = self.report_due.notified() => self.report(),
                // The node's address may have changed.
                Ok(()) = settings.changed() => { self.publish_services(); }
                () = shared.clock.sleep_until_some(wake_at) => self.handle_timers().await,
                () = wait_until_may_start(&mut may_start), if self.starts.awaits_assignments() => {
                    self.starts.assignments_received();
                }
            }
        }
    }

    async fn handle_message(&mut self, message: Message) {
        match message {
            Message::Task(task, event) => {
                self.halt_if_host_shuts_down(&event).await;
                self.apply_events(vec![(task, event)]).await;
            }
            Message::Stop(default_shutdown_delay) => {
                if self.record.flags.request_stop(default_shutdown_delay) {
                    tracing::info!("stop requested");
                    self.lifecycle_dirty = true;
                }
                self.apply_events(Vec::new()).await;
            }
            Message::Kill => self.kill().await,
            Message::MarkAgain { attempts, delay } => self.mark_data_again(attempts, delay).await,
            Message::Marked(ids) => {
                self.add_data(ids);
                self.apply_events(Vec::new()).await;
            }
            Message::Halt => {
                self.record.flags.node_shutdown = true;
                self.apply_events(Vec::new()).await;
            }
            Message::Update(newer) => {
                self.record.update(&newer);
                self.spec = Arc::new(self.record.spec.clone());
                self.update_checks();
                // After a release, the save that precedes the first start also saves the spec.
                self.lifecycle_dirty = true;
                self.apply_events(Vec::new()).await;
            }
            Message::TryRoleCheck(trial) => self.try_role_check(trial),
            Message::Prepared(result) => self.finish_preparation(result).await,
            Message::Confirmed(sent) => self.renew_fence(sent),
            Message::Release if self.record.released_at.is_some() => {}
            Message::Release => {
                self.record.released_at = Some(self.shared.clock.wall());
                self.save().await;
                // The containers may be what fills the disk, and the servers have recorded the end.
                if !self.is_saved() {
                    self.remove_containers();
                }
                self.shared.outbox.remove(self.record.id);
                self.publish();
            }
            Message::RemoveWorkDirs => self.measure(true),
            Message::Measured(leftovers) => {
                (self.leftovers, self.is_measuring) = (Some(leftovers), false);
                self.publish();
                self.shared.gc_due.notify_one();
            }
            // Handled by the main loop.
            Message::Remove => {}
        }
    }

    async fn handle_outcome(&mut self, outcome: Option<(String, TaskEvent)>) {
        let Some((task, event)) = outcome else { return };
        self.starts.finish(&task, &event);
        self.apply_events(vec![(task, event)]).await;
    }

    async fn handle_timers(&mut self) {
        self.run_due_checks();
        let now = self.shared.clock.boot();
        if self.retry_save_at.is_some_and(|at| now >= at) {
            self.save().await;
        }
        let due: Vec<String> =
            self.timers.iter().filter(|(_, at)| now >= **at).map(|(task, _)| task.clone()).collect();
        if due.is_empty() && self.reevaluate_at.is_some_and(|at| now >= at) {
            self.apply_events(Vec::new()).await;
        }
        for task in due {
            self.timers.remove(&task);
            self.apply_events(vec![(task, TaskEvent::Timer)]).await;
        }
    }

    /// Applies events to the tasks and performs the effects, until no more events result.
    ///
    /// The lifecycle is evaluated before each event, so a task that must stop because of a request or a
    /// failed sibling is not started again.
    pub(super) async fn apply_events(&mut self, events: Vec<(String, TaskEvent)>) {
        let mut events = VecDeque::from(events);
        loop {
            let comes_first = events.front().is_some_and(|(_, event)| lifecycle::comes_first(event));
            let transitions = if comes_first { Vec::new() } else { self.evaluate_lifecycle() };
            if transitions.is_empty() {
                let Some((task, event)) = events.pop_front() else { break };
                self.step(&task, event).await;
            }
            for (task, event) in transitions {
                self.step(&task, event).await;
            }
        }
        if self.lifecycle_dirty {
            self.save().await;
        }
        self.report();
        self.sync_preparation();
        self.release_if_ended();
    }

    /// Evaluates the lifecycle, updates the allocation's lifecycle state, and returns the resulting task
    /// events.
    fn evaluate_lifecycle(&mut self) -> Vec<(String, TaskEvent)> {
        let record = &mut self.record;
        let mut decision =
            lifecycle::decide(&self.spec.group, &record.tasks, record.flags, self.shared.now());
        if decision.flags.timed_out && !record.flags.timed_out {
            tracing::warn!("allocation exceeded max_run");
        }
        self.lifecycle_dirty |= decision.flags != record.flags;
        record.flags = decision.flags;
        self.reevaluate_at =
            self.delay_starts(&mut decision.commands).into_iter().chain(decision.wake_at).min();
        decision.commands
    }

    async fn step(&mut self, name: &str, mut event: TaskEvent) {
        self.redact(name, &mut event);
        let has_process = self.record.tasks.get(name).is_some_and(|task| task.pid != 0);
        log::task_event(name, &event, has_process);
        let is_start = matches!(event, TaskEvent::Started { .. });
        let has_run = is_start || matches!(event, TaskEvent::Exited(_));
        let (spec, timed_out) = (self.spec.clone(), self.record.flags.timed_out);
        let rules = TaskPolicy::for_task(self.record.id, name, spec.kind, &spec.group, timed_out);
        let (Some(rules), Some(task)) = (rules, self.record.tasks.get_mut(name)) else { return };
        let (next, effects) = task_machine::step(std::mem::take(task), event, rules, self.shared.now());
        *task = next;
        if has_run {
            self.mark_data(is_start).await;
        }
        self.free_names_if_ended().await;
        self.sync_checks(name);
        self.sync_template_watcher(name);
        self.publish_description();
        for effect in effects {
            self.perform(name, effect).await;
        }
    }

    /// Queues a status for the servers if it has changed, and publishes a new snapshot.
    pub(super) fn report(&mut self) {
        self.note_kept_volumes();
        let record = &mut self.record;
        record.state = alloc_state(record.state, &self.spec.group, &record.tasks, record.flags);
        let now = self.shared.now();
        let group = &self.spec.group;
        let tasks = record.tasks.iter().map(|(name, task)| {
            let status = task_machine::status(name, task, group.restart_of(name), now);
            // The servers place a stopped run again only if it has made no attempt.
            let is_unstarted = self.spec.run.is_some() && task.was_stopped_unstarted();
            if is_unstarted { TaskStatus { attempt: 0, ..status } } else { status }
        });
        let ports = record.spec.ports.clone();
        let data = record.spec.data.clone();
        let replication_role = role_of(group, &record.tasks);
        let status = AllocStatus {
            ports,
            data,
            replication_role,
            ..AllocStatus::new(record.id, 0, record.state, tasks.collect())
        };
        let status = self.with_registrations(status);
        self.watch_stops();
        self.release_dependencies();
        if self.reported.as_ref().is_none_or(|before| differs(before, &status)) {
            self.seq += 1;
            self.reported = Some(AllocStatus { seq: self.seq, ..status.clone() });
            let is_assigned = self.record.released_at.is_none() && self.spec.one_off.is_none();
            if is_assigned && !self.record.flags.node_shutdown {
                self.shared.outbox.put(AllocStatus { seq: self.seq, ..status });
            } else if is_assigned && replication_role.is_some() {
                // A halt is not reported. But the primary hands over, and the servers must not see two.
                let before_halt = self.view.borrow().lasting_status().clone();
                self.shared.outbox.put(AllocStatus { seq: self.seq, replication_role, ..before_halt });
            }
        }
        self.publish();
        if has_ended(&self.record.tasks) {
            self.shared.ports.release(self.record.id);
            self.timers.clear();
            self.reevaluate_at = None;
        }
    }

    fn publish(&self) {
        let Some(status) = self.reported.clone() else { return };
        let running = |phase: Phase| matches!(phase, Phase::Running | Phase::Stopping);
        let tasks = self.record.tasks.iter().filter(|(_, task)| running(task.phase) && task.pid != 0);
        let tasks = tasks.filter(|(name, _)| !self.starts.is_requested(name));
        let before_halt =
            self.record.flags.node_shutdown.then(|| Arc::new(self.view.borrow().lasting_status().clone()));
        self.view.send_replace(View {
            before_halt,
            cluster_epoch: self.record.cluster_epoch,
            spec: self.spec.clone(),
            status,
            running: tasks.map(|(name, task)| (name.clone(), task.attempt)).collect(),
            released_at: self.record.released_at,
            leftovers: self.leftovers,
        });
    }
}

async fn wait_until_may_start(may_start: &mut watch::Receiver<bool>) {
    if may_start.wait_for(|may| *may).await.is_err() {
        std::future::pending::<()>().await;
    }
}
