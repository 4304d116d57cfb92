//! The alerts for OOM kills and for tasks near their memory limit. Each has a subject of its own, so that it neither
//! hides a failure of the job nor keeps the job's alert open.

use std::collections::BTreeMap;

use proto::ids::JobKey;
use proto::model::{Alert, AlertKind, AlertSubject, MonitoredKind, Reason};
use proto::time::Timestamp;

use super::conditions::{Condition, MAX_CAUSES, ObservedCause, new_alert, subject_of_job};
use crate::state::{JobRecord, OomSeries, State};

pub(super) fn oom_kills(state: &State, record: &JobRecord, now: Timestamp) -> Option<Condition> {
    let key = &record.key;
    let cause = |series: &OomSeries| {
        let subject = AlertSubject::OomKills(JobKey::clone(key));
        let node = state.node_name(series.node);
        let summary = format!("{key}: {}", series.describe(&node));
        let alert = Alert {
            namespace: Some(key.namespace.clone()),
            job: Some(key.name.clone()),
            alloc: Some(series.alloc_name.clone()),
            task: Some(series.task.clone()),
            node: Some(node.to_string()),
            reason: Reason::Oom,
            next: format!("minijob why {key}"),
            ..new_alert(AlertKind::OutOfMemory, subject, series.since, summary)
        };
        let id = format!("{}/{}: {}", series.group, series.task, series.kills.last);
        let caused_by = series.has_only_exits.then(|| subject_of_job(key));
        ObservedCause { caused_by, ..ObservedCause::new(alert, &id) }
    };
    let ongoing = record.oom_series.iter().rev().filter(|series| series.is_ongoing(now));
    let causes: Vec<ObservedCause> = ongoing.take(MAX_CAUSES).map(cause).collect();
    let alert = causes.first()?.alert.clone();
    Some(Condition { causes, job_alerts: record.current().job.alerts.clone(), ..alert.into() })
}

/// Returns one condition for each job that has a task near its memory limit, however many copies are.
pub(super) fn near_limits(state: &State) -> impl Iterator<Item = Condition> {
    let mut by_job = BTreeMap::new();
    for (_, node) in state.nodes.iter().filter(|(_, node)| node.is_up()) {
        for reported in node.monitored.iter().filter(|it| it.kind == MonitoredKind::Memory) {
            let mut allocs = reported.allocs.iter().filter_map(|id| state.allocs.get(*id));
            let alloc = allocs.find(|it| it.node == node.identity.id);
            let Some(record) = alloc.and_then(|alloc| state.jobs.get(&alloc.job)) else { continue };
            let (key, summary) = (&record.key, reported.down_message(&node.identity.name));
            let subject = AlertSubject::MemoryLimit(JobKey::clone(key));
            let alert = Alert {
                namespace: Some(key.namespace.clone()),
                job: Some(key.name.clone()),
                node: Some(node.identity.name.clone()),
                next: format!("minijob top {key} --since 24h"),
                ..new_alert(AlertKind::MemoryPressure, subject, reported.since, summary)
            };
            by_job
                .entry(key)
                .or_insert(Condition { job_alerts: record.current().job.alerts.clone(), ..alert.into() });
        }
    }
    by_job.into_values()
}
