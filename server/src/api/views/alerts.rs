//! The list of open and resolved alerts, channels and mutes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jobspec::alertfile;
use proto::ids::JobKey;
use proto::model::{Alert, AlertSubject};
use proto::view::{AlertList, ChannelKind, ChannelView};
use server_core::alerts::conditions::{SubjectStatus, evaluate_cluster, evaluate_job, subject_of_job};
use server_core::alerts::describe;
use server_core::state::State;

use crate::alerts::no_channel_warning;

/// Builds the list of all retained alerts, with channels and mutes.
#[must_use]
pub fn alert_list(state: &State) -> AlertList {
    let alerts = &state.alerts;
    let mut items: Vec<_> = alerts.open.values().map(|alert| alert.as_ref().clone()).collect();
    // A stored alert is not updated for every change of its text, so describe the current state.
    let others = if items.is_empty() { Vec::new() } else { evaluate_cluster(state, state.now) };
    let mut others: BTreeMap<AlertSubject, SubjectStatus> = others.into_iter().collect();
    for alert in &mut items {
        // The alerts of a deployment or a rollout do not depend on the health of the job.
        let key = job_of_alert(alert).filter(|key| alert.subject == subject_of_job(key));
        let record = key.and_then(|key| state.jobs.get(&key));
        let status = record.map(|record| evaluate_job(state, record, state.now));
        let has_recovered = match status.or_else(|| others.remove(&alert.subject)) {
            Some(SubjectStatus::Firing(condition)) => {
                describe(alert, Some(&condition), &[]);
                false
            }
            Some(SubjectStatus::Resolved(_)) => true,
            Some(SubjectStatus::Unknown) => false,
            None => alert.causes.values().all(|cause| cause.recovered),
        };
        if has_recovered {
            alert.summary.push_str("; recovered, and will be resolved if it stays healthy");
        }
    }
    items.sort_by_key(|alert| (Reverse(alert.severity), Reverse(alert.id)));
    items.extend(alerts.resolved.iter().rev().map(|alert| alert.as_ref().clone()));
    let file = alertfile::read_stored(&alerts.text).unwrap_or_default();
    let channels = alerts.channels.iter().map(|(name, outbox)| ChannelView {
        name: name.clone(),
        kind: file.channels.get(name).map_or(ChannelKind::Unknown, alertfile::Channel::kind),
        waiting: u32::try_from(outbox.queue.len()).unwrap_or(u32::MAX),
        dropped: outbox.dropped,
        delivered_at: outbox.delivered_at,
        failing_since: outbox.failing.as_ref().map(|(since, _)| *since),
        message: outbox.failing.as_ref().map(|(_, reason)| reason.clone()).unwrap_or_default(),
    });
    AlertList {
        items,
        channels: channels.collect(),
        mutes: alerts.mutes.iter().filter(|mute| mute.until > state.now).cloned().collect(),
        file: alerts.text.to_string(),
        version: alerts.config_revision.0,
        revision: state.revision,
        warnings: no_channel_warning(state).into_iter().collect(),
    }
}

#[must_use]
pub fn job_of_alert(alert: &Alert) -> Option<JobKey> {
    Some(JobKey::new(alert.namespace.as_ref()?, alert.job.as_ref()?))
}
