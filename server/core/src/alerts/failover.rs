//! The notification of an unplanned change of a primary. It has a subject of its own, because the job may be healthy.

use std::time::Duration;

use proto::ids::JobKey;
use proto::model::{Alert, AlertKind, AlertSubject};
use proto::time::Timestamp;

use super::conditions::{Condition, ObservedCause, new_alert};
use crate::state::{JobRecord, State};

/// How long the alert stays open. A leader that is elected within this time still sends it.
const ALERT_TIME: Duration = Duration::from_secs(300);

pub(super) fn condition(state: &State, record: &JobRecord, now: Timestamp) -> Option<Condition> {
    let key = &record.key;

    let mut causes = Vec::new();
    for (name, group) in &record.groups {
        let failover = group.roles.as_ref().and_then(|roles| roles.failover.as_ref());
        let Some(failover) = failover.filter(|failover| now.since(failover.at) < ALERT_TIME) else {
            continue;
        };

        let subject = AlertSubject::Failover(JobKey::clone(key));
        let summary = format!("{key}: {}", state.describe_failover(failover));
        let alert = Alert {
            namespace: Some(key.namespace.clone()),
            job: Some(key.name.clone()),
            next: format!("minijob status {key}"),
            ..new_alert(AlertKind::Failover, subject, failover.at, summary)
        };
        causes.push(ObservedCause::new(alert, &format!("{name}: {}", failover.number)));
    }

    let alert = causes.first()?.alert.clone();
    Some(Condition { causes, job_alerts: record.current().job.alerts.clone(), ..alert.into() })
}
