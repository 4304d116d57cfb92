//! Evaluates alert conditions after each failure event, and periodically until they resolve. Proposes the
//! resulting notifications.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jobspec::alertfile::Alerting as File;
use proto::error::Kind as ErrorKind;
use proto::ids::JobKey;
use proto::model::{Alert, AlertKind, Event, EventKind, Reason, Severity};
use proto::time::Timestamp;
use server_core::alerts::Observed;
use server_core::alerts::conditions::{Condition, Finding, new_alert, subject_of_job};
use server_core::alerts::routing::decide;
use server_core::state::State;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep, timeout};

use super::{ConfigCache, Notifier, cluster_epoch, no_channel_warning, server_checks};
use crate::fsm::EventBatch;

/// Jobs that are evaluated before the loop yields.
const JOBS_PER_BATCH: usize = 200;

/// Evaluation waits until no failure has arrived for this long, so that related failures share a
/// notification.
const DEBOUNCE: Duration = Duration::from_millis(40);
/// Maximum delay from the first failure of a burst to its evaluation.
const MAX_DEBOUNCE: Duration = Duration::from_millis(500);
/// Interval between evaluations when no event triggers one.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a full recheck is at least this many times as long as the recheck took.
const PAUSE_FACTOR: u32 = 20;
/// Minimum interval between configuration checks while no channel is configured.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);

/// Runs until it is canceled, or until the events have ended and the final state is evaluated.
pub(super) async fn run(alerting: Notifier, servers: watch::Receiver<Vec<Finding>>) {
    let mut evaluator = Evaluator {
        alerting,
        servers,
        config: ConfigCache::default(),
        observed: Observed::default(),
        due: BTreeSet::new(),
        next_recheck: Instant::now(),
        clock_offset_ms: 0,
        is_closed: false,
    };
    loop {
        evaluator.wait_for_channel().await;
        let mut events = evaluator.alerting.store.events();
        evaluator.due = all_jobs(&evaluator.alerting.store.snapshot());
        while let Some(wake) = evaluator.evaluate().await {
            if evaluator.is_closed && evaluator.due.is_empty() {
                return;
            }
            if !evaluator.wait(&mut events, wake).await {
                evaluator.due = all_jobs(&evaluator.alerting.store.snapshot());
            }
        }
    }
}

fn all_jobs(state: &State) -> BTreeSet<JobKey> {
    state.jobs.keys().cloned().collect()
}

struct Evaluator {
    alerting: Notifier,
    servers: watch::Receiver<Vec<Finding>>,
    config: ConfigCache,
    observed: Observed,
    /// Jobs to evaluate in the next pass.
    due: BTreeSet<JobKey>,
    /// When to recheck all jobs that have a problem or an open alert.
    next_recheck: Instant,
    /// The sum of the clock steps when `observed` was begun.
    clock_offset_ms: i64,
    /// Whether there will be no further events.
    is_closed: bool,
}

impl Evaluator {
    async fn wait_for_channel(&mut self) {
        let mut revisions = self.alerting.store.revisions();
        self.observed = Observed::default();
        let mut warned = false;
        loop {
            let state = self.alerting.store.snapshot();
            if !self.config.get(&self.alerting, &state).channels.is_empty() {
                return;
            }
            if !warned && let Some(warning) = no_channel_warning(&state) {
                tracing::warn!("{warning}");
                warned = true;
            }
            sleep(IDLE_INTERVAL).await;
            // The state is gone. Wait until this task is canceled with its leader epoch.
            if revisions.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Evaluates the jobs that are due and proposes notifications. Returns the time of the next evaluation,
    /// or `None` if no channel is configured.
    async fn evaluate(&mut self) -> Option<Instant> {
        let started = Instant::now();
        if started >= self.next_recheck {
            self.due.extend(self.observed.jobs_to_recheck());
        }
        while !self.due.is_empty() {
            let (state, now) = (self.alerting.store.snapshot(), self.alerting.store.now());
            for _ in 0..JOBS_PER_BATCH {
                let Some(key) = self.due.pop_first() else { break };
                self.observed.update_job(&state, &key, now);
            }
            tokio::task::yield_now().await;
        }
        let wake = self.decide().await?;
        if started >= self.next_recheck {
            // Scale the pause so that thousands of failing jobs do not keep the leader busy.
            self.next_recheck = Instant::now() + RECHECK_INTERVAL.max(started.elapsed() * PAUSE_FACTOR);
        }
        Some(wake.min(self.next_recheck))
    }

    /// Proposes notifications until none is due. Returns the time of the next evaluation, or `None` if no
    /// channel is configured.
    async fn decide(&mut self) -> Option<Instant> {
        loop {
            let (state, now) = (self.alerting.store.snapshot(), self.alerting.store.now());
            let file = self.config.get(&self.alerting, &state);
            if file.channels.is_empty() {
                return None;
            }
            // The start times in `observed` do not move with a clock step, so evaluate everything again.
            if std::mem::replace(&mut self.clock_offset_ms, state.clock.offset_ms) != state.clock.offset_ms {
                (self.observed, self.due) = (Observed::default(), all_jobs(&state));
                return Some(Instant::now());
            }
            self.cluster_checks(&state, now);
            let decision = decide(&file, &state.alerts, &self.observed, &cluster_epoch(&state), now);
            self.observed.one_shots.clear();
            let Some(change) = decision.change else {
                let delay = decision
                    .wake_at
                    .map_or(RECHECK_INTERVAL, |at| at.since(now).clamp(DEBOUNCE, RECHECK_INTERVAL));
                return Some(Instant::now() + delay);
            };
            match self.alerting.store.propose(change).await {
                Ok(_) => self.alerting.wake_outbox(),
                Err(error) => {
                    if error.kind == ErrorKind::TooLarge {
                        tracing::error!(%error, "cannot queue alert notifications");
                    }
                    tracing::debug!(%error, "cannot commit alert notifications; retrying");
                    return Some(Instant::now() + RECHECK_INTERVAL);
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Evaluates all subjects other than jobs. There are few of them, so this runs on every pass.
    fn cluster_checks(&mut self, state: &State, now: Timestamp) {
        let mut found = self.servers.borrow().clone();
        found.extend(server_checks::upload_failing(state, now).map(Finding::from));
        self.observed.server_nodes = self.alerting.store.server_nodes(state);
        self.observed.update_cluster(state, found, now);
    }

    /// Waits for a failure event or until `wake`. Returns false if events were missed or have ended.
    async fn wait(&mut self, events: &mut broadcast::Receiver<EventBatch>, wake: Instant) -> bool {
        let mut until = wake;
        let mut first: Option<Instant> = None;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let batch = match timeout(left, events.recv()).await {
                Err(_) => return true,
                Ok(Ok(batch)) => batch,
                Ok(Err(RecvError::Lagged(_))) => return false,
                Ok(Err(RecvError::Closed)) => {
                    self.is_closed = true;
                    return false;
                }
            };
            let file = self.config.file.clone();
            if batch.iter().filter(|event| self.handle_event(&file, event)).count() > 0 {
                let first = *first.get_or_insert_with(Instant::now);
                until = (Instant::now() + DEBOUNCE).min(first + MAX_DEBOUNCE);
            }
        }
    }

    /// Marks the jobs that an event affects as due. Returns whether to evaluate them at once.
    fn handle_event(&mut self, file: &File, event: &Arc<Event>) -> bool {
        let is_one_shot = file.wants_one_off_alerts() && self.queue_one_shot(event);
        let is_failure = match event.kind {
            EventKind::TaskExited if event.severity == Severity::Info => {
                // Exit code 0 is a failure of a service, but the normal end of a run.
                let state = self.alerting.store.snapshot();
                let record = event.subject.job_key().and_then(|key| state.jobs.get(&key));
                event.reason != Reason::Stopped && record.is_none_or(|it| !it.current().job.has_runs())
            }
            EventKind::TaskExited | EventKind::RunEnded => event.severity > Severity::Info,
            EventKind::AllocFailed | EventKind::TaskUnhealthy | EventKind::Unplaceable => true,
            EventKind::DeploymentFailed | EventKind::RolloutHalted | EventKind::TaskOomKilled => true,
            EventKind::NodeLost | EventKind::MassLoss => true,
            EventKind::MonitoredDown | EventKind::ChannelDown => true,
            // A stop resolves the job's alert, so that a failure after the next start is a separate one.
            EventKind::JobStopped => true,
            // The node's Docker daemon may have become unavailable or available again.
            EventKind::NodeReturned => {
                let state = self.alerting.store.snapshot();
                let node = event.subject.node.and_then(|node| state.nodes.get(&node));
                let allocs = node.iter().flat_map(|node| &node.allocs).filter_map(|id| state.allocs.get(*id));
                self.due.extend(allocs.map(|alloc| alloc.job.as_ref().clone()));
                true
            }
            _ => false,
        };
        // Other events may begin an outage too, such as a drain. The next periodic pass evaluates their jobs.
        self.due.extend(event.subject.job_key());
        is_failure || is_one_shot
    }

    fn queue_one_shot(&mut self, event: &Event) -> bool {
        let state = self.alerting.store.snapshot();
        let Some(alert) = one_shot_alert(&state, event) else { return false };
        let record = event.subject.job_key().and_then(|key| state.jobs.get(&key));
        let job_alerts = record.map(|record| record.current().job.alerts.clone()).unwrap_or_default();
        self.observed.one_shots.push(Condition { job_alerts, ..alert.into() });
        true
    }
}

/// Returns the one-time `started` or `stopped` alert for a task event.
fn one_shot_alert(state: &State, event: &Event) -> Option<Alert> {
    let kind = match event.kind {
        EventKind::TaskStarted => AlertKind::Started,
        EventKind::TaskExited => AlertKind::Stopped,
        _ => return None,
    };
    let key = event.subject.job_key()?;
    let mut alert = new_alert(kind, subject_of_job(&key), event.time, event.message.clone());
    (alert.namespace, alert.job) = (Some(key.namespace), Some(key.name));
    alert.task.clone_from(&event.subject.task);
    alert.node =
        event.subject.node.and_then(|id| state.nodes.get(&id)).map(|node| node.identity.name.clone());
    if event.severity > Severity::Info {
        alert.reason = event.reason;
    }
    Some(alert)
}
