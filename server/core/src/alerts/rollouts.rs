//! Alert conditions for failed deployments, halted rollouts and secrets that were not deployed.
//!
//! They have subjects of their own, so that an open one never hides a later failure of the job itself.

use std::time::Duration;

use proto::ids::JobKey;
use proto::model::{Alert, AlertKind, AlertSubject, DeploymentStatus};
use proto::time::Timestamp;

use super::conditions::{Condition, Finding, SubjectStatus, new_alert};
use crate::health::{deployment_view, halt_message, reported_halts};
use crate::state::secrets::{SecretId, service_pins};
use crate::state::{Halt, JobRecord, Phase, State, truncate_tail};

/// How long the alert about a rollback stays open if no later deployment succeeds.
const ROLLBACK_ALERT_TIME: Duration = Duration::from_hours(24);

pub(super) fn conditions<'s>(
    state: &'s State,
    record: &'s JobRecord,
    now: Timestamp,
) -> impl Iterator<Item = Condition> + 's {
    let halted = reported_halts(state, record).map(|(group, halt)| halted_rollout(record, group, halt));
    let blocked = blocked_deployment(state, record, now).map(|it| (it, planned_until(state, record, now)));
    let unplanned = failed_deployment(state, record, now).into_iter().chain(halted);
    unplanned.map(|alert| (alert, None)).chain(blocked).map(|(mut alert, planned_until)| {
        (alert.namespace, alert.job) = (Some(record.key.namespace.clone()), Some(record.key.name.clone()));
        // A deployment that fails again after an operator resumed it is reported at once.
        let is_deployment = alert.kind != AlertKind::RolloutHalted;
        let condition = Condition { job_alerts: record.current().job.alerts.clone(), ..alert.into() };
        condition.outage(is_deployment).planned_until(planned_until)
    })
}

/// Returns the end of the maintenance for which the job's deployment is blocked, if there is one.
fn planned_until(state: &State, record: &JobRecord, now: Timestamp) -> Option<Timestamp> {
    let Phase::Blocked(blocked) = &record.current().deployment.phase else { return None };
    state.nodes.get(&blocked.node?)?.planned_until(now)
}

/// Returns a finding if a job uses an older version of a secret. A running deployment may change that, so it neither
/// opens nor resolves the alert.
pub(super) fn outdated_secrets(state: &State, record: &JobRecord, now: Timestamp) -> Option<Finding> {
    let (key, current) = (&record.key, record.current());
    let is_behind = |name: &&str| {
        state.secrets.get(&key.namespace, name).is_some_and(|it| state.is_behind(record, name, it.latest()))
    };
    let names: Vec<&str> = service_pins(&current.job).into_keys().filter(is_behind).collect();
    let first = SecretId::new(&key.namespace, *names.first()?);
    let subject = AlertSubject::Secrets(JobKey::clone(key));
    if current.deployment.status() == DeploymentStatus::Running {
        return Some((subject, SubjectStatus::Unknown));
    }
    let summary = format!("{key} still uses an older version of secret {}", names.join(", "));
    let mut alert = new_alert(AlertKind::SecretOutdated, subject, now, summary);
    (alert.namespace, alert.job) = (Some(key.namespace.clone()), Some(key.name.clone()));
    let retry = || "set the current value again to deploy it".to_owned();
    alert.details = vec![state.secret_deployment_blocker(record).unwrap_or_else(retry)];
    alert.next = format!("minijob secret set {first}");
    let mut condition =
        Condition { job_alerts: current.job.alerts.clone(), ..Condition::with_causes(alert, names) };
    let failed = failed_deployment(state, record, now).map(|alert| alert.subject);
    condition.causes.iter_mut().for_each(|cause| cause.caused_by.clone_from(&failed));
    Some(condition.planned_until(planned_until(state, record, now)).into())
}

fn failed_deployment(state: &State, record: &JobRecord, now: Timestamp) -> Option<Alert> {
    let version = record.version(record.failed_version?)?;
    let (deployment, key) = (&version.deployment, &record.key);
    let failure = deployment.failure()?;
    let since = deployment.ended_at.unwrap_or(deployment.progress_at);
    let kind = match deployment.status() {
        DeploymentStatus::RolledBack if now.since(since) >= ROLLBACK_ALERT_TIME => return None,
        DeploymentStatus::RolledBack => AlertKind::RolledBack,
        _ => AlertKind::DeploymentFailed,
    };
    let view = deployment_view(state, record, version, now);
    let subject = AlertSubject::Deployment { job: JobKey::clone(key), version: version.version };
    let mut alert = new_alert(kind, subject, since, format!("{key}: {}: {}", view.message, failure.message));
    alert.details = view.notes;
    alert.tail = truncate_tail(&failure.tail).to_owned();
    alert.next = format!("minijob deployment status {key} {}", version.version);
    Some(alert)
}

fn blocked_deployment(state: &State, record: &JobRecord, now: Timestamp) -> Option<Alert> {
    let key = &record.key;
    let current = record.current();
    if !current.deployment.is_blocked() {
        return None;
    }

    let view = deployment_view(state, record, current, now);
    let subject = AlertSubject::BlockedDeployment(JobKey::clone(key));
    let summary = format!("{key}: {}", view.message);
    let mut alert = new_alert(AlertKind::RolloutHalted, subject, current.deployment.progress_at, summary);
    alert.details = view.notes;
    alert.next = format!("minijob deployment status {key}");
    Some(alert)
}

fn halted_rollout(record: &JobRecord, group: &str, halt: &Halt) -> Alert {
    let key = &record.key;
    let summary = halt_message(record, group, halt);
    let subject = AlertSubject::Rollout { job: JobKey::clone(key), group: group.to_owned() };
    let mut alert = new_alert(AlertKind::RolloutHalted, subject, halt.since, summary);
    alert.tail = truncate_tail(&halt.failure.tail).to_owned();
    alert.next = format!("minijob events {key}");
    alert
}
