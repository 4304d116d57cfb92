//! Evaluates alert conditions after each failure event, and periodically until they resolve. Proposes the
//! resulting notifications.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jobspec::alertfile::Alerting as File;
use proto::error::Kind as ErrorKind;
use proto::ids::JobKey;
use proto::model::{Alert, AlertKind, Event, EventKind, Severity};
use proto::time::Timestamp;
use server_core::alerts::Observed;
use server_core::alerts::conditions::{Condition, Finding, new_alert, subject_of_job};
use server_core::alerts::routing::decide;
use server_core::state::{Kind, State};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep, timeout};

use super::{Alerting, ConfigCache, cluster_checks, cluster_epoch, no_channel_warning};
use crate::backup::scheduled::Scheduled;
use crate::fsm::Facts;

/// Jobs that are evaluated before the loop yields.
const JOBS_PER_BATCH: usize = 200;

/// What fails together is told together: so long after a failure nothing else fails any more, mostly.
const TOGETHER: Duration = Duration::from_millis(40);
/// But nobody waits longer for the first of many.
const TOGETHER_MOST: Duration = Duration::from_millis(500);
/// Between two looks at what is wrong, while something is.
const AGAIN: Duration = Duration::from_secs(1);
/// How many times as long as a look at all of that the pause behind it is at least.
const REST: u32 = 20;
/// Between two looks while nobody is to be told of anything.
const IDLE: Duration = Duration::from_millis(250);

pub(super) async fn run(
    alerting: Alerting,
    servers: watch::Receiver<Vec<Finding>>,
    snapshots: Option<Scheduled>,
) {
    let mut watch = Evaluator {
        alerting,
        servers,
        snapshots,
        said: ConfigCache::default(),
        seen: Observed::default(),
        due: BTreeSet::new(),
        tick: Instant::now(),
    };
    loop {
        watch.until_somebody_listens().await;
        let mut facts = watch.alerting.cluster.facts();
        watch.due = all(&watch.alerting.cluster.snapshot());
        while let Some(wake) = watch.look().await {
            if !watch.wait(&mut facts, wake).await {
                watch.due = all(&watch.alerting.cluster.snapshot());
            }
        }
    }
}

fn all(state: &State) -> BTreeSet<JobKey> {
    state.jobs.iter().map(|(key, _)| key.clone()).collect()
}

struct Evaluator {
    alerting: Alerting,
    servers: watch::Receiver<Vec<Finding>>,
    snapshots: Option<Scheduled>,
    said: ConfigCache,
    seen: Observed,
    /// Jobs to look at.
    due: BTreeSet<JobKey>,
    /// When to look again at all that is not as it should be.
    tick: Instant,
}

impl Evaluator {
    async fn until_somebody_listens(&mut self) {
        let mut revisions = self.alerting.cluster.revisions();
        self.seen = Observed::default();
        let mut warned = false;
        loop {
            let state = self.alerting.cluster.snapshot();
            if !self.said.of(&self.alerting, &state).channels.is_empty() {
                return;
            }
            if let Some(warning) = no_channel_warning(&state).filter(|_| !warned) {
                tracing::warn!("{warning}");
                warned = true;
            }
            sleep(IDLE).await;
            // Who is dropped with its reign sees no end of this.
            if revisions.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Looks at what is due, and has people told. Returns when to look again; none: nobody listens any more.
    async fn look(&mut self) -> Option<Instant> {
        let began = Instant::now();
        if began >= self.tick {
            self.due.extend(self.seen.jobs_to_recheck());
        }
        while !self.due.is_empty() {
            let (state, now) = (self.alerting.cluster.snapshot(), self.alerting.cluster.now());
            for _ in 0..JOBS_PER_BATCH {
                let Some(key) = self.due.pop_first() else { break };
                self.seen.update_job(&state, &key, now);
            }
            tokio::task::yield_now().await;
        }
        let wake = self.decide().await?;
        if began >= self.tick {
            // Thousands of jobs that fail shall not keep the leader busy.
            self.tick = Instant::now() + AGAIN.max(began.elapsed() * REST);
        }
        Some(wake.min(self.tick))
    }

    /// Has people told until there is nothing to say; returns when there may be. None: nobody listens any more.
    async fn decide(&mut self) -> Option<Instant> {
        loop {
            let (state, now) = (self.alerting.cluster.snapshot(), self.alerting.cluster.now());
            let file = self.said.of(&self.alerting, &state);
            if file.channels.is_empty() {
                return None;
            }
            self.cluster_checks(&state, now);
            let decision = decide(&file, &state.alerts, &self.seen, &cluster_epoch(&state), now);
            self.seen.moments.clear();
            let Some(change) = decision.change else {
                let left = decision.wake_at.map_or(AGAIN, |at| at.since(now).clamp(TOGETHER, AGAIN));
                return Some(Instant::now() + left);
            };
            match self.alerting.cluster.propose(Kind::ChangeAlerts(Box::new(change))).await {
                Ok(_) => self.alerting.posted(),
                Err(error) => {
                    if error.kind == ErrorKind::TooLarge {
                        tracing::error!(%error, "people cannot be told of what goes wrong");
                    }
                    tracing::debug!(%error, "what people are told is not decided; the next look tries again");
                    return Some(Instant::now() + AGAIN);
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Looks at what is no job, all of it: there is little, and most of it is well.
    fn cluster_checks(&mut self, state: &State, now: Timestamp) {
        let mut found = self.servers.borrow().clone();
        let snapshots = cluster_checks::of_snapshots(&self.alerting.name, self.snapshots.as_ref(), now);
        found.extend(snapshots.map(Finding::from));
        self.seen.update_cluster(state, found, now);
    }

    /// Waits until something fails, or it is time. Returns false when facts were missed.
    async fn wait(&mut self, facts: &mut broadcast::Receiver<Facts>, wake: Instant) -> bool {
        let mut until = wake;
        let mut first: Option<Instant> = None;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let batch = match timeout(left, facts.recv()).await {
                Err(_) => return true,
                Ok(Ok(batch)) => batch,
                Ok(Err(RecvError::Lagged(_))) => return false,
                Ok(Err(RecvError::Closed)) => return std::future::pending().await,
            };
            let file = self.said.file.clone();
            if batch.iter().filter(|event| self.take(&file, event)).count() > 0 {
                let first = *first.get_or_insert_with(Instant::now);
                until = (Instant::now() + TOGETHER).min(first + TOGETHER_MOST);
            }
        }
    }

    /// Notes what an event is about; returns whether it is worth a look.
    fn take(&mut self, file: &File, event: &Arc<Event>) -> bool {
        let is_moment = file.wants_moments() && self.take_moment(event);
        let fails = match event.kind {
            EventKind::TaskEnded => event.reason != "stopped",
            EventKind::AllocFailed | EventKind::TaskUnhealthy | EventKind::Unplaceable => true,
            EventKind::NodeLost | EventKind::MassLoss => true,
            EventKind::NeighbourDown | EventKind::ChannelDown => true,
            // Its container engine may be away, or be back.
            EventKind::NodeReturned => {
                let state = self.alerting.cluster.snapshot();
                let node = event.subject.node.and_then(|node| state.nodes.get(&node));
                let here = node.iter().flat_map(|node| &node.allocs).filter_map(|id| state.allocs.get(*id));
                self.due.extend(here.map(|alloc| alloc.job.as_ref().clone()));
                true
            }
            _ => false,
        };
        if fails {
            self.due.extend(event.subject.job_key());
        }
        fails || is_moment
    }

    fn take_moment(&mut self, event: &Event) -> bool {
        let Some(alert) = moment(event) else { return false };
        let state = self.alerting.cluster.snapshot();
        let record = event.subject.job_key().and_then(|key| state.jobs.get(&key));
        let own = record.map(|record| record.current().job.alerts.clone()).unwrap_or_default();
        self.seen.moments.push(Condition { own, ..alert.into() });
        true
    }
}

/// What a plain supervisor tells: that a program runs, and that it does not.
fn moment(event: &Event) -> Option<Alert> {
    let kind = match event.kind {
        EventKind::TaskStarted => AlertKind::Started,
        EventKind::TaskEnded => AlertKind::Stopped,
        _ => return None,
    };
    let key = event.subject.job_key()?;
    let mut alert = new_alert(kind, subject_of_job(&key), event.time, event.message.clone());
    (alert.namespace, alert.job) = (Some(key.namespace), Some(key.name));
    alert.task.clone_from(&event.subject.task);
    alert.node.clone_from(&event.subject.node_name);
    if event.severity > Severity::Info {
        alert.reason.clone_from(&event.reason);
    }
    Some(alert)
}
