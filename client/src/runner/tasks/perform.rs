//! Sends requests to the driver and retries until it answers. Every request names its attempt, so retries are
//! safe.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client_core::retention::{DISK_FREE_ENOUGH, WORK_DIRS_MAX};
use client_core::spec::Spec;
use client_core::task_machine::{AttemptExit, TaskEvent};
use executor::protocol::TAIL_BYTES_MAX;
use pool::Owner;
use proto::ids::{AllocId, JobKey};
use proto::model::{ExitReason, Oom};
use proto::time::{BootTime, Timestamp};
use tokio::sync::watch;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::node_settings::NodeSettings;
use super::prepare::prepare;
use super::secrets::{self, TaskSecrets};
use super::{artifacts, one_off, templates};
use crate::artifacts::Cache;
use crate::discovery::lookup::Resolver;
use crate::drivers::convert::to_attempt_kills;
use crate::drivers::{
    AttemptId, DRIVER_RETRY_FIRST, DRIVER_RETRY_MAX, Driver, ExitCause, Exited, Program, RefusalKind,
    StartSpec, Started, Unavailable, unix_sockets,
};
use crate::names::LocalAllocs;
use crate::names::catalog::SharedCatalog;
use crate::node::data_watch::DataWatcher;
use crate::node::disk_usage::DiskUsage;
use crate::node::limits::Limits;
use crate::node::problems::{Conditions, Problem};
use crate::store::allocs::AllocStore;

/// The longest time that the removal of an ended allocation's files delays starts on a nearly full disk.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Context {
    pub driver: Arc<dyn Driver>,
    pub store: AllocStore,
    pub settings: watch::Receiver<Arc<NodeSettings>>,
    /// Tracks background work, including blocking threads. The data directory is in use until all of it has
    /// finished.
    pub tracker: TaskTracker,
    pub artifacts: Cache,
    /// Service and key lookups for templates.
    pub lookup: Resolver,
    /// The names, addresses and copies of all groups. Empty until the first session, and under `supervise`.
    pub catalog: SharedCatalog,
    pub local_allocs: LocalAllocs,
    /// The traffic of the routes that the leader has not received yet, and that the history has not.
    pub traffic: network::tables::UnreportedTraffic,
    pub unrecorded_traffic: network::tables::UnreportedTraffic,
    pub limits: Limits,
    pub conditions: Conditions,
    pub data_watcher: DataWatcher,
    /// The allocations whose secrets this agent process has received, even if it could not store them.
    pub secrets_received: watch::Sender<BTreeSet<AllocId>>,
    /// The one-off tasks that may still run.
    pub one_offs: watch::Sender<BTreeMap<AllocId, Arc<Spec>>>,
    /// The ended allocations whose working directories are still to be measured or removed.
    pub cleanups: watch::Sender<BTreeSet<AllocId>>,
}

impl Context {
    #[must_use]
    pub fn new(
        driver: Arc<dyn Driver>,
        store: AllocStore,
        settings: watch::Receiver<Arc<NodeSettings>>,
        tracker: TaskTracker,
        lookup: Resolver,
        limits: Limits,
    ) -> Self {
        let conditions = driver.conditions();
        let (secrets_received, one_offs, cleanups) = Default::default();
        let artifacts = Cache::new(store.root().with_file_name("artifacts"), limits.artifacts.clone());
        Self {
            driver,
            store,
            settings,
            tracker,
            artifacts,
            lookup,
            catalog: SharedCatalog::default(),
            local_allocs: LocalAllocs::default(),
            traffic: Default::default(),
            unrecorded_traffic: Default::default(),
            limits,
            conditions,
            data_watcher: DataWatcher::default(),
            secrets_received,
            one_offs,
            cleanups,
        }
    }

    /// Runs the agent's own blocking I/O on another thread. For the work of a job, use [`Self::run_for`].
    ///
    /// # Errors
    /// If `work` panics.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let span = tracing::Span::current();
        self.tracker.spawn_blocking(move || span.in_scope(work)).await
    }

    /// Runs blocking I/O on another thread, once the job's share of the disk operations allows it.
    ///
    /// # Errors
    /// If `work` panics.
    pub async fn run_for<T: Send + 'static>(
        &self,
        job: JobKey,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        self.limits.run_disk_operation(&self.tracker, Owner::Job(job), work).await
    }
}

/// Starts one attempt and returns the resulting event. `deadline` is its fence deadline. `is_pulled` means
/// that the allocation has already pulled the image.
///
/// `cancel` signals a stop request. No further start request is sent after it, and the driver is queried for
/// one that may already have arrived.
pub async fn start(
    context: Arc<Context>,
    spec: Arc<Spec>,
    id: AttemptId,
    deadline: Option<BootTime>,
    is_pulled: bool,
    cancel: CancellationToken,
) -> TaskEvent {
    let attempt = id.attempt;
    if spec.group.has_secrets() {
        tokio::select! {
            () = secrets::wait_until_received(&context, &spec, AllocId(id.alloc), &id.task) => {}
            () = cancel.cancelled() => return find(&context, &id).await,
        }
        let (spec, task) = (spec.clone(), id.task.clone());
        let refreshed = with_node(&context, AllocId(id.alloc), spec.job_key(), move |_, dir| {
            TaskSecrets::load(&spec, dir, &task).refresh().map_err(|error| error.reason())
        });
        if let Err(reason) = refreshed.await {
            return TaskEvent::StartFailed { attempt, reason };
        }
    }
    let slow_steps = async {
        let has_waited = wait_for_space(&context, spec.job_key()).await;
        let has_waited = artifacts::install(&context, &spec, &id).await? || has_waited;
        Ok(one_off::wait_for_volumes(&context, &spec, AllocId(id.alloc), &id.task).await || has_waited)
    };
    tracing::debug!(attempt = %id, "waiting for the task's prerequisites");
    match cancel.run_until_cancelled(slow_steps).await {
        Some(Err(reason)) => return TaskEvent::StartFailed { attempt, reason },
        Some(Ok(has_waited)) if !has_waited || deadline.is_none() => {}
        // A wait can outlast the fence deadline. The start is requested again, with the current one.
        _ => {
            cancel.cancel();
            return find(&context, &id).await;
        }
    }
    tracing::debug!(attempt = %id, "checking volumes and rendering templates");
    match cancel.run_until_cancelled(check_volumes(&context, &spec, &id.task)).await {
        Some(Ok(())) => {}
        Some(Err(reason)) => return TaskEvent::StartFailed { attempt, reason },
        None => return find(&context, &id).await,
    }
    let rendered = tokio::select! {
        rendered = templates::render_for_start(&context, &spec, &id) => rendered,
        () = cancel.cancelled() => return find(&context, &id).await,
    };
    let rendered = match rendered {
        Ok(rendered) => rendered,
        Err(error) => return TaskEvent::StartFailed { attempt, reason: error.into() },
    };
    let prepared = with_node(&context, AllocId(id.alloc), spec.job_key(), move |node_settings, dir| {
        let start =
            prepare(&id, &spec, node_settings, dir, &rendered.files).map_err(|error| error.reason())?;
        // The template watcher repeats this write, and reports its failure.
        templates::save_services(&TaskSecrets::load(&spec, dir, &id.task), rendered.services.as_deref()).ok();
        Ok(Box::new(StartSpec { deadline_boot_ms: deadline.map(|at| at.0), ..start }))
    });
    let mut start = match prepared.await {
        Ok(start) => start,
        Err(reason) => return TaskEvent::StartFailed { attempt, reason },
    };
    if is_pulled && let Program::Container(container) = &mut start.program {
        container.mark_pulled();
    }
    cancel.run_until_cancelled(context.local_allocs.wait_until_serving()).await;
    request_start(&context, &start, &cancel).await
}

/// Verifies the data in the volumes, once Docker is available.
pub(super) async fn check_volumes(context: &Context, spec: &Spec, task: &str) -> Result<(), ExitReason> {
    // A container may also mount Docker's socket, which is missing until Docker has started.
    let has_volumes = !spec.group.volumes.is_empty() || !spec.data.is_empty();
    if has_volumes && spec.group.tasks[task].container().is_some() {
        context.driver.containers().await_docker().await?;
    }
    super::data::verify(context, spec, task).await
}

async fn request_start(context: &Context, start: &StartSpec, cancel: &CancellationToken) -> TaskEvent {
    let (id, attempt, mut backoff) = (&start.id, start.id.attempt, DRIVER_RETRY_FIRST);
    loop {
        if cancel.is_cancelled() {
            return find(context, id).await;
        }
        tracing::debug!(attempt = %id, "sending the start request to the driver");
        let mut result = context.driver.start(start.clone());
        let result = tokio::select! {
            result = &mut result => result,
            () = cancel.cancelled() => {
                context.driver.containers().cancel_start(id);
                result.await
            }
        };
        match result {
            Ok(Ok(Started { pid, started_at_ms })) => {
                return TaskEvent::Started { attempt, pid, at: Timestamp(started_at_ms) };
            }
            Ok(Err(failure)) => return TaskEvent::StartFailed { attempt, reason: failure.into() },
            Err(error) => {
                tracing::warn!(attempt = %id, error = %error, "driver did not respond to a start request");
                let _ = tokio::time::timeout(backoff, cancel.cancelled()).await;
                backoff = (backoff * 2).min(DRIVER_RETRY_MAX);
            }
        }
    }
}

/// Waits for the current [`Context::cleanups`], unless the disk has plenty of space. Returns whether it had to wait.
async fn wait_for_space(context: &Context, job: JobKey) -> bool {
    let (mut cleanups, root) = (context.cleanups.subscribe(), context.store.root());
    let awaited = cleanups.borrow().clone();
    let is_scarce = move || {
        DiskUsage::Host.read(&root).is_some_and(|space| space.total > 0 && space.free < DISK_FREE_ENOUGH)
            || DiskUsage::free_inodes(&root).is_some_and(|free| free < WORK_DIRS_MAX.inodes)
    };
    if awaited.is_empty() || !context.run_for(job, is_scarce).await.unwrap_or(false) {
        return false;
    }
    let finished = cleanups.wait_for(|pending| pending.is_disjoint(&awaited));
    if tokio::time::timeout(CLEANUP_TIMEOUT, finished).await.is_err() {
        context.cleanups.send_modify(|pending| pending.retain(|id| !awaited.contains(id)));
    }
    true
}

/// Runs blocking work with the node's settings for a job, and with the allocation's directory.
pub(super) async fn with_node<T: Send + 'static>(
    context: &Context,
    alloc: AllocId,
    job: JobKey,
    work: impl FnOnce(&NodeSettings, &Path) -> Result<T, ExitReason> + Send + 'static,
) -> Result<T, ExitReason> {
    let mut node_settings = context.settings.borrow().for_namespace(&job.namespace);
    node_settings.volumes.protected.extend(context.driver.containers().container_root());
    let dir = context.store.alloc_dir(alloc);
    // The work depends on the job, so a panic must not stop the agent: the job would stop the next agent too.
    let result = context.run_for(job, move || proto::panic::contain(|| work(&node_settings, &dir))).await;
    result.ok().flatten().unwrap_or_else(|| {
        let message = "internal error; see the agent's log".to_owned();
        Err(ExitReason::StartFailed { step: "prepare".into(), errno: 0, message, job_fault: false })
    })
}

/// Checks whether the driver has an attempt whose start request may or may not have arrived.
async fn find(context: &Context, id: &AttemptId) -> TaskEvent {
    let attempt = id.attempt;
    let listed = retry_until_available(|| context.driver.list()).await;
    match listed.into_iter().find(|info| info.id == *id) {
        Some(info) => TaskEvent::Started { attempt, pid: info.pid, at: Timestamp(info.started_at_ms) },
        None => TaskEvent::Canceled { attempt },
    }
}

/// Requests a stop of one attempt. Returns [`TaskEvent::Unknown`] if the driver does not know it. Otherwise
/// the exit arrives through the driver's exit stream.
pub async fn stop(context: Arc<Context>, id: AttemptId, signal: i32, timeout: Duration) -> Option<TaskEvent> {
    let rejection = retry_until_available(|| context.driver.stop(id.clone(), signal, timeout)).await.err()?;
    if rejection.kind == RefusalKind::Unknown {
        return Some(TaskEvent::Unknown { attempt: id.attempt });
    }
    tracing::error!(attempt = %id, error = %rejection, "driver rejected a stop request");
    None
}

/// Extends the fence deadline of one attempt. A failure is not retried, because the next heartbeat extends it
/// again.
pub async fn renew(context: Arc<Context>, id: AttemptId, deadline: BootTime) {
    match context.driver.set_deadline(id.clone(), Some(deadline.0)).await {
        Ok(Ok(())) => {}
        // The attempt has exited, or is still starting with its own deadline.
        Ok(Err(rejection)) => {
            tracing::debug!(attempt = %id, error = %rejection, "cannot extend fence deadline")
        }
        Err(error) => tracing::warn!(attempt = %id, error = %error, "cannot extend fence deadline"),
    }
}

/// Tells the driver to discard an attempt whose exit has been saved.
pub async fn collect(context: Arc<Context>, id: AttemptId) {
    if let Err(rejection) = retry_until_available(|| context.driver.collect(id.clone())).await {
        let problem = Problem::one_time(format!("cannot clean up after an exited task: {rejection}"));
        context.conditions.of(AllocId(id.alloc)).raise("cleanup", problem);
    }
}

#[must_use]
pub fn attempt_id(alloc: AllocId, task: &str, attempt: u32) -> AttemptId {
    AttemptId { alloc: alloc.0, task: task.to_owned(), attempt }
}

/// Converts a driver's exit report for the task state machine. If a task without Unix sockets has failed, the last line of
/// its output says why it has none.
#[must_use]
pub fn to_attempt_exit(context: &Context, mut exit: Exited) -> AttemptExit {
    let has_failed =
        !exit.stop_requested && matches!(exit.cause, ExitCause::Exit(1..) | ExitCause::Signal(_));
    let dir = context.store.alloc_dir(AllocId(exit.id.alloc));
    if let Some(line) = has_failed.then(|| unix_sockets::denial(&dir, &exit.id.task)).flatten() {
        exit.tail = exit.tail.lines().chain([line.as_str()]).map(|line| format!("{line}\n")).collect();
        let excess = exit.tail.len().saturating_sub(TAIL_BYTES_MAX);
        exit.tail.drain(..exit.tail.ceil_char_boundary(excess));
    }
    let reason = match exit.cause {
        _ if exit.stop_requested => ExitReason::Stopped,
        ExitCause::Exit(code) => ExitReason::Exit(code),
        ExitCause::Signal(number) => ExitReason::Signal(number),
        // The task state machine adds the circumstances.
        ExitCause::Oom => ExitReason::Oom(Oom::default()),
        ExitCause::Killed => ExitReason::Stopped,
        ExitCause::Lease => ExitReason::Lease,
        ExitCause::Removed => ExitReason::Removed,
        ExitCause::DockerRestarted => ExitReason::DockerRestarted,
        ExitCause::Lost => ExitReason::Unknown,
    };
    AttemptExit {
        attempt: exit.id.attempt,
        reason,
        at: Timestamp(exit.at_ms),
        ran: Duration::from_millis(exit.ran_ms),
        tail: exit.tail,
        oom_kills: to_attempt_kills(exit.oom_kills),
    }
}

/// Repeats a driver request with backoff until the driver responds.
pub async fn retry_until_available<T, F>(mut request: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, Unavailable>>,
{
    let mut backoff = DRIVER_RETRY_FIRST;
    loop {
        match request().await {
            Ok(response) => return response,
            Err(error) => tracing::warn!(error = %error, "driver did not respond; retrying"),
        }
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(DRIVER_RETRY_MAX);
    }
}
