//! Runs the production job health, alert conditions and alert routing after every committed command.
//!
//! The alerts go into a separate state and not into the log, so they do not change the run of a seed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use jobspec::alertfile::{self, Alerting};
use proto::ids::JobKey;
use proto::model::{AlertKind, DeploymentStatus, Health, Liveness};
use server_core::alerts::conditions::subject_of_job;
use server_core::alerts::{Observed, routing};
use server_core::health::health_interval;
use server_core::scheduler::desired_slots;
use server_core::state::{AlertChange, Command, JobRecord, Kind, State};

use crate::group_count::present;
use crate::injected_bugs::Bug;
use crate::invariants::{Step, ensure};
use crate::sim::{Sim, Violation};

const INVARIANT: &str = "health_and_alerts";
const CONFIG_TEXT: &str = "channels: {ops: {command: [/bin/true]}}";
static CONFIG: LazyLock<Alerting> = LazyLock::new(|| alertfile::read("alerts.yml", CONFIG_TEXT).unwrap());

/// The alerting of one simulated cluster.
pub struct HealthAndAlerts {
    observed: Observed,
    /// A separate state that holds only the alerts.
    alerting: State,
    seen_health: BTreeSet<Health>,
    seen_alerts: BTreeSet<AlertKind>,
}

impl Default for HealthAndAlerts {
    fn default() -> Self {
        let mut alerting = State::default();
        let channels = CONFIG.channels.keys().cloned().collect();
        let put =
            AlertChange::Put { text: CONFIG_TEXT.into(), secrets: BTreeMap::new(), channels, expected: None };
        alerting.apply(Command::internal(alerting.now, Kind::ChangeAlerts(Box::new(put))));
        Self {
            observed: Observed::default(),
            alerting,
            seen_health: BTreeSet::new(),
            seen_alerts: BTreeSet::new(),
        }
    }
}

impl HealthAndAlerts {
    /// Evaluates the jobs that a command has changed.
    pub fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let changes = &step.applied.changes;
        let with_events = changes.events.iter().filter_map(|event| event.subject.job_key());
        self.evaluate(step.after, &with_events.chain(changes.jobs.iter().cloned()).collect())
    }

    /// Checks that the open alerts cover every job and every node that is down at the end of a run.
    pub fn finish(&mut self, state: &State) -> Result<(), Violation> {
        let jobs = state.jobs.iter().map(|(key, _)| key.clone());
        self.evaluate(state, &jobs.chain(self.observed.jobs_to_recheck()).collect())?;
        // Let the waiting times of the default rules pass.
        self.alerting.now = state.now.plus(std::time::Duration::from_secs(2 * 3600));
        self.route(state)?;
        let open: BTreeSet<&str> = self.alerting.alerts.open.values().map(|alert| &*alert.subject).collect();
        for (key, record) in state.jobs.iter() {
            let (subject, health) = (subject_of_job(key), health_interval(state, record, state.now).health);
            let cause =
                self.observed.firing.get(&subject).and_then(|condition| condition.caused_by.as_deref());
            let holds = match health {
                Health::Failing | Health::Waiting => {
                    open.contains(&*subject) || cause.is_some_and(|it| open.contains(it))
                }
                Health::Healthy | Health::Complete | Health::Stopped => !open.contains(&*subject),
                Health::Pending => true,
            };
            ensure(INVARIANT, holds, || format!("{key} is {health:?}, and the open alerts are {open:?}"))?;
        }
        for (_, node) in state.nodes.iter() {
            let (name, liveness) = (&node.identity.name, node.liveness);
            // A machine that lost its disk registers as a new node with the same name.
            if state.nodes.named(name).any(|other| other.registered_at > node.registered_at) {
                continue;
            }
            let has_alert = open.contains(&*format!("node {name}"));
            let holds =
                has_alert == (liveness == Liveness::Down) || (!has_alert && open.contains("cluster nodes"));
            ensure(INVARIANT, holds, || format!("{name} is {liveness:?}, and the open alerts are {open:?}"))?;
        }
        Ok(())
    }

    fn evaluate(&mut self, state: &State, jobs: &BTreeSet<JobKey>) -> Result<(), Violation> {
        for key in jobs {
            if let Some(record) = state.jobs.get(key) {
                self.seen_health.insert(check_health(state, record)?);
            }
            self.observed.update_job(state, key, state.now);
        }
        self.route(state)
    }

    /// Applies one routing decision, and checks that a second one has nothing to add.
    fn route(&mut self, state: &State) -> Result<(), Violation> {
        let now = self.alerting.now.max(state.now);
        let mut state = state.clone();
        state.alerts = self.alerting.alerts.clone();
        self.observed.update_cluster(&state, Vec::new(), state.now);
        let decide =
            |alerting: &State| routing::decide(&CONFIG, &alerting.alerts, &self.observed, "sim", now).change;
        let Some(change) = decide(&self.alerting) else { return Ok(()) };
        self.alerting.apply(Command::internal(now, Kind::ChangeAlerts(Box::new(change))));
        let again = decide(&self.alerting);
        ensure(INVARIANT, again.is_none(), || format!("a second decision proposes {again:?}"))?;
        let open = &self.alerting.alerts.open;
        self.seen_alerts.extend(open.values().map(|alert| alert.kind));
        let subjects: BTreeSet<&String> = open.values().map(|alert| &alert.subject).collect();
        ensure(INVARIANT, subjects.len() == open.len(), || format!("a subject has two open alerts: {open:?}"))
    }
}

/// Compares a job's health with its allocations.
fn check_health(state: &State, record: &JobRecord) -> Result<Health, Violation> {
    let interval = health_interval(state, record, state.now);
    let holds = match interval.health {
        Health::Stopped => record.stopped,
        Health::Healthy | Health::Complete => {
            !record.stopped && record.current().job.groups.keys().all(|name| is_served(state, record, name))
        }
        Health::Failing | Health::Waiting | Health::Pending => {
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
    match deployment.groups.get(name).filter(|_| deployment.status == DeploymentStatus::Running) {
        Some(_) if group.kind.is_batch() => true,
        Some(progress) if progress.healthy_at_start > 0 && desired.slots > 0 => {
            let minimum =
                progress.healthy_at_start.min(desired.slots).saturating_sub(group.update.max_parallel);
            allocs().filter(|alloc| alloc.passing_since.is_some()).count() as u32 >= minimum.max(1)
        }
        _ => allocs().filter(|alloc| alloc.healthy).count() as u32 + desired.done >= desired.slots,
    }
}

#[test]
fn simulation_reaches_every_health_status_and_the_main_alert_kinds() {
    let alerts = BTreeSet::from([
        AlertKind::NodeLost,
        AlertKind::Unplaceable,
        AlertKind::TaskFailed,
        AlertKind::RetriesExhausted,
    ]);
    let (mut seen_health, mut seen_alerts) = (BTreeSet::new(), BTreeSet::new());
    for seed in 0..200 {
        let mut sim = Sim::new(seed, Bug::None, false);
        assert_eq!(sim.run(), None, "seed {seed}");
        seen_health.append(&mut sim.invariants.health_and_alerts.seen_health);
        seen_alerts.append(&mut sim.invariants.health_and_alerts.seen_alerts);
        if seen_health.len() == 6 && seen_alerts.is_superset(&alerts) {
            return;
        }
    }
    panic!("200 seeds reach only {seen_health:?} and {seen_alerts:?}");
}
