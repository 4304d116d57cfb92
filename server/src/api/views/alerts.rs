//! The list of open and resolved alerts, channels and mutes.

use std::cmp::Reverse;

use jobspec::alertfile;
use proto::ids::JobKey;
use proto::view::{AlertList, ChannelView};
use server_core::alerts::conditions::{SubjectStatus, evaluate_job, subject_of_job};
use server_core::state::State;

use crate::alerts::no_channel_warning;

/// Builds the list of all retained alerts, with channels and mutes.
#[must_use]
pub fn alert_list(state: &State) -> AlertList {
    let alerts = &state.alerts;
    let mut items: Vec<_> = alerts.open.values().map(|alert| alert.as_ref().clone()).collect();
    items.sort_by_key(|alert| (Reverse(alert.severity), Reverse(alert.id)));
    for alert in &mut items {
        let key = alert
            .namespace
            .as_ref()
            .zip(alert.job.as_ref())
            .map(|(namespace, job)| JobKey::new(namespace, job));
        // The alerts of a deployment or a rollout do not depend on the health of the job.
        let record =
            key.filter(|key| alert.subject == subject_of_job(key)).and_then(|key| state.jobs.get(&key));
        if record.is_some_and(|record| {
            matches!(evaluate_job(state, record, state.now), SubjectStatus::Resolved(_))
        }) {
            alert.summary.push_str("; recovered, and will be resolved if it stays healthy");
        }
    }
    items.extend(alerts.resolved.iter().rev().map(|alert| alert.as_ref().clone()));
    let file = alertfile::read("alerts.yml", &alerts.text).unwrap_or_default();
    let channels = alerts.channels.iter().map(|(name, outbox)| ChannelView {
        name: name.clone(),
        kind: file.channels.get(name).map_or("", |channel| channel.kind()).to_owned(),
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
