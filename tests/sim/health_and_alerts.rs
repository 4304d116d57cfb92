//! Runs the production job health, alert conditions and alert routing after every committed command.
//!
//! The alerts go into a separate state and not into the log, so they do not change the run of a seed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use jobspec::alertfile::{self, Alerting};
use proto::ids::JobKey;
use proto::model::{Action, AlertKind, AlertSubject, DeploymentStatus, Health, Liveness};
use proto::names::group_name;
use proto::time::Timestamp;
use server_core::alerts::conditions::subject_of_job;
use server_core::alerts::{Observed, routing};
use server_core::health::health_interval;
use server_core::scheduler::desired_slots;
use server_core::state::{AlertChange, Command, JobRecord, Kind, State};

use crate::group_count::present;
use crate::injected_bugs::Bug;
use crate::invariants::{Invariants, Step, ensure};
use crate::outages::{self, Outages};
use crate::sim::Violation;

const INVARIANT: &str = "health_and_alerts";
const CONFIG_TEXT: &str = "channels: {ops: {command: [/bin/true]}}";
static CONFIG: LazyLock<Alerting> = LazyLock::new(|| alertfile::read("alerts.yml", CONFIG_TEXT).unwrap());

/// The alerting of one simulated cluster.
#[derive(Default)]
pub struct HealthAndAlerts {
    pub alerter: Alerter,
    outages: Outages,
    seen_health: BTreeSet<Health>,
    seen_alerts: BTreeSet<AlertKind>,
}

/// The leader's part of alerting.
#[derive(Clone)]
pub struct Alerter {
    pub bug: Bug,
    observed: Observed,
    /// A separate state that holds only the alerts.
    alerting: State,
    /// The number of notifications of a new cause, by subject.
    notifications: BTreeMap<AlertSubject, u64>,
}

impl Default for Alerter {
    fn default() -> Self {
        let mut alerting = State::default();
        let channels = CONFIG.channels.keys().cloned().collect();
        let put =
            AlertChange::Put { text: CONFIG_TEXT.into(), secrets: BTreeMap::new(), channels, expected: None };
        alerting.apply(Command::internal(alerting.now, Kind::ChangeAlerts(Box::new(put))));
        Self { bug: Bug::None, observed: Observed::default(), alerting, notifications: BTreeMap::new() }
    }
}

impl Alerter {
    fn notifications_of(&self, key: &JobKey) -> u64 {
        self.notifications.get(&subject_of_job(key)).copied().unwrap_or(0)
    }

    /// Evaluates jobs and applies the routing decision. Checks that a second decision sends nothing more.
    fn route(&mut self, state: &State, jobs: &BTreeSet<JobKey>, now: Timestamp) -> Result<(), Violation> {
        jobs.iter().for_each(|key| self.observed.update_job(state, key, now));
        let mut state = state.clone();
        state.alerts = self.alerting.alerts.clone();
        self.observed.update_cluster(&state, Vec::new(), now);
        self.bug.after_evaluation(&mut self.observed);
        let now = self.alerting.now.max(now);
        for round in 0.. {
            let decision = routing::decide(&CONFIG, &self.alerting.alerts, &self.observed, "sim", now);
            let Some(change) = decision.change else { break };
            let AlertChange::Notify { messages, .. } = &change else { break };
            // The second decision may forget an old cause that the first one has reported.
            let holds = round == 0 || (round == 1 && messages.is_empty());
            ensure(INVARIANT, holds, || format!("a further decision proposes {change:?}"))?;
            let is_news = |action| matches!(action, Action::Firing | Action::SeverityRaised);
            for alert in messages.iter().filter(|(_, it)| is_news(it.action)).flat_map(|(_, it)| &it.alerts) {
                *self.notifications.entry(alert.subject.clone()).or_default() += 1;
            }
            self.alerting.apply_at(now, Kind::ChangeAlerts(Box::new(change)));
        }
        let open = &self.alerting.alerts.open;
        let subjects: BTreeSet<&AlertSubject> = open.values().map(|alert| &alert.subject).collect();
        ensure(INVARIANT, subjects.len() == open.len(), || format!("a subject has two open alerts: {open:?}"))
    }

    /// Returns whether the alert of a lost node lists a group as down.
    fn lists_as_down(&self, key: &JobKey, group: &str) -> bool {
        let line = format!("still down: {}.", group_name(&key.name, group));
        let notified = self.alerting.alerts.open.values().filter(|alert| alert.kind == AlertKind::NodeLost);
        notified
            .flat_map(|alert| &alert.details)
            .any(|it| it.starts_with(&line) || it.ends_with("more groups"))
    }

    /// Returns the alerting after the longest delay for an outage of a job.
    fn after_delays(&self, state: &State, key: &JobKey) -> Result<Self, Violation> {
        let (mut later, jobs) = (self.clone(), BTreeSet::from([key.clone()]));
        // An outage may be planned until the timeout of a maintenance.
        let ends = state.nodes.iter().filter_map(|(_, node)| node.maintenance_until);
        let start = ends.fold(state.now, Timestamp::max);
        for seconds in [40, 340, 380] {
            later.route(state, &jobs, start.plus(Duration::from_secs(seconds)))?;
        }
        Ok(later)
    }
}

impl HealthAndAlerts {
    /// Evaluates the jobs that a command has changed.
    pub fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let changes = &step.applied.changes;
        let with_events = changes.events.iter().filter_map(|event| event.subject.job_key());
        let mut jobs: BTreeSet<JobKey> = with_events.chain(changes.jobs.iter().cloned()).collect();
        if let Kind::StepClock { .. } = step.command.kind {
            self.alerter.alerting.apply(step.command.clone());
        }
        // A new leader knows only the replicated state, and a clock step restarts the leader's loops.
        if matches!(step.command.kind, Kind::EstablishLeadership { .. } | Kind::StepClock { .. }) {
            self.alerter.observed = Observed::default();
            jobs.extend(step.after.jobs.iter().map(|(key, _)| key.clone()));
        }
        self.evaluate(step.after, &jobs)
    }

    /// Checks that the open alerts cover every job and every node that is down at the end of a run.
    pub fn finish(&mut self, state: &State) -> Result<(), Violation> {
        let jobs = state.jobs.iter().map(|(key, _)| key.clone());
        self.evaluate(state, &jobs.chain(self.alerter.observed.jobs_to_recheck()).collect())?;
        // Let the waiting times of the default rules pass.
        self.alerter.alerting.now = state.now.plus(Duration::from_hours(2));
        self.alerter.route(state, &BTreeSet::new(), state.now)?;
        let open: BTreeSet<&AlertSubject> =
            self.alerter.alerting.alerts.open.values().map(|alert| &alert.subject).collect();
        for (key, record) in state.jobs.iter() {
            let (subject, health) = (subject_of_job(key), health_interval(state, record, state.now).health);
            let causes = self.alerter.observed.firing.get(&subject).into_iter().flat_map(|it| &it.causes);
            let mut explanations = causes.filter_map(|cause| cause.caused_by.as_ref());
            let holds = match health {
                Health::Failing | Health::Waiting => {
                    open.contains(&subject) || explanations.any(|it| open.contains(it))
                }
                // Missed and skipped runs raise alerts, but do not affect the health.
                Health::Healthy if record.current().job.has_runs() => true,
                Health::Healthy | Health::Complete | Health::Stopped => !open.contains(&subject),
                Health::Unknown | Health::Pending => true,
            };
            ensure(INVARIANT, holds, || format!("{key} is {health:?}, and the open alerts are {open:?}"))?;
        }
        for (_, node) in state.nodes.iter() {
            let (name, liveness) = (&node.identity.name, node.liveness);
            // A machine that lost its disk registers as a new node with the same name.
            if node.is_replaced() {
                continue;
            }
            let has_alert = open.contains(&AlertSubject::Node(name.clone()));
            let holds = has_alert == (liveness == Liveness::Down)
                || (!has_alert && open.contains(&AlertSubject::MassLoss));
            ensure(INVARIANT, holds, || format!("{name} is {liveness:?}, and the open alerts are {open:?}"))?;
        }
        Ok(())
    }

    fn evaluate(&mut self, state: &State, jobs: &BTreeSet<JobKey>) -> Result<(), Violation> {
        let mut down = Vec::new();
        for key in jobs {
            let Some(record) = state.jobs.get(key) else {
                self.outages.forget(key);
                continue;
            };
            let health = check_health(state, record)?;
            self.seen_health.insert(health);
            let groups = self.outages.step(state, record, health, self.alerter.notifications_of(key));
            down.extend(groups.into_iter().map(|group| (key, group)));
        }
        self.alerter.route(state, jobs, state.now)?;
        let open = &self.alerter.alerting.alerts.open;
        self.seen_alerts
            .extend(open.values().flat_map(|alert| alert.causes.values()).map(|cause| cause.kind));
        for (key, (group, before)) in down {
            let has_notified =
                |it: &Alerter| it.notifications_of(key) > before || it.lists_as_down(key, &group);
            let is_notified =
                has_notified(&self.alerter) || has_notified(&self.alerter.after_delays(state, key)?);
            ensure(outages::INVARIANT, is_notified, || {
                format!("group {group} of {key} is down without a notification; the open alerts are {open:?}")
            })?;
        }
        Ok(())
    }
}

/// Compares a job's health with its allocations.
fn check_health(state: &State, record: &JobRecord) -> Result<Health, Violation> {
    let interval = health_interval(state, record, state.now);
    let holds = match interval.health {
        Health::Stopped => record.stopped,
        Health::Healthy if record.current().job.has_runs() => !record.stopped,
        Health::Healthy | Health::Complete => {
            !record.stopped && record.current().job.groups.keys().all(|name| is_served(state, record, name))
        }
        Health::Failing | Health::Waiting | Health::Unknown | Health::Pending => {
            !record.stopped && !interval.message.is_empty()
        }
    };
    ensure(INVARIANT, holds, || format!("the allocations of {} contradict {interval:?}", record.key))?;
    Ok(interval.health)
}

/// Returns whether a group has enough allocations for its job to be healthy. A running deployment is no outage:
/// its steps may be unfinished, and it may take `max_parallel` allocations out of service, but not all.
fn is_served(state: &State, record: &JobRecord, name: &str) -> bool {
    let (group, deployment) = (&record.current().job.groups[name], &record.current().deployment);
    let allocs = || present(state, record).filter(|alloc| *alloc.group == *name);
    let desired = desired_slots(state, record, name);
    match deployment.groups.get(name).filter(|_| deployment.status() == DeploymentStatus::Running) {
        Some(_) if group.kind.is_batch() => true,
        Some(progress) if progress.healthy_at_start > 0 && desired.slots > desired.done => {
            let minimum =
                progress.healthy_at_start.min(desired.slots).saturating_sub(group.update.max_parallel);
            allocs().filter(|alloc| alloc.passing_since.is_some()).count() as u32 >= minimum.max(1)
        }
        _ => allocs().filter(|alloc| alloc.healthy).count() as u32 + desired.done >= desired.slots,
    }
}

/// Asserts that the runs together reach every health status and the main alert kinds.
pub fn assert_coverage(runs: &[Invariants]) {
    let alerts = BTreeSet::from([
        AlertKind::NodeLost,
        AlertKind::Unplaceable,
        AlertKind::TaskFailed,
        AlertKind::JobDown,
        AlertKind::RetriesExhausted,
    ]);
    let (mut seen_health, mut seen_alerts) = (BTreeSet::new(), BTreeSet::new());
    for run in runs {
        seen_health = &seen_health | &run.health_and_alerts.seen_health;
        seen_alerts = &seen_alerts | &run.health_and_alerts.seen_alerts;
    }
    assert!(
        seen_health.len() == 6 && seen_alerts.is_superset(&alerts),
        "the seeds reach only {seen_health:?} and {seen_alerts:?}"
    );
}
