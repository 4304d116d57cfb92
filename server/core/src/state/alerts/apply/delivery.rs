//! Updates the alert configuration and the delivery state of notifications.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::error::Kind as ErrorKind;
use proto::ids::JobKey;
use proto::model::{Acknowledgment, Alert, AlertSubject, EventKind, Mute, Subject};
use proto::time::Timestamp;

use crate::state::apply::ApplyResult;
use crate::state::history::events::EventDraft;
use crate::state::table::for_each_value;
use crate::state::{AlertChange, Changes, Outbox, Outcome, Rejection, State};

/// Number of resolved alerts that are retained.
const MAX_RESOLVED_ALERTS: usize = 200;
/// Maximum number of muted subjects. One user gets at most half of the free ones.
const MAX_MUTES: usize = 1_000;

/// The reference stored for a delivered message if the receiver did not assign an id.
const NO_REFERENCE: &str = "delivered";

impl State {
    pub(in crate::state) fn change_alerts(
        &mut self,
        change: AlertChange,
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        match change {
            AlertChange::Put { text, secrets, channels, expected } => {
                if expected.is_some_and(|expected| expected != self.alerts.config_revision.0) {
                    let rejection = Rejection::conflict("the alert configuration was changed concurrently");
                    return Err(rejection.hint("review it with `minijob alert list` and try again"));
                }
                let changed = *self.alerts.text != *text || *self.alerts.secrets != secrets;
                if changed {
                    self.put_channels(&channels);
                    self.alerts.text = Arc::from(text);
                    self.alerts.secrets = Arc::new(secrets);
                    self.alerts.config_revision = self.revision;
                    let text = format!("{actor} changed the alert configuration");
                    let event = EventDraft::info(EventKind::AlertsChanged, Subject::default(), text);
                    self.record(changes, event);
                }
                Ok(self.written(changed))
            }
            AlertChange::Notify { expected_last_message, .. }
                if expected_last_message != self.alerts.last_message =>
            {
                Ok(Outcome::Done)
            }
            AlertChange::Notify { alerts, messages, last_message, .. } => {
                alerts.iter().for_each(|alert| self.track_reported_interruption(alert));
                alerts.into_iter().for_each(|alert| self.store_alert(alert));
                for (channels, message) in messages {
                    let message = Arc::new(message);
                    for channel in &channels {
                        let Some(outbox) = self.alerts.channels.get_mut(channel) else { continue };
                        outbox.push(message.clone(), self.now);
                    }
                }
                self.alerts.last_message = self.alerts.last_message.max(last_message);
                Ok(Outcome::Done)
            }
            AlertChange::Rejected { channel, message } => {
                if let Some(outbox) = self.alerts.channels.get_mut(&channel) {
                    let len_before = outbox.queue.len();
                    outbox.queue.retain(|waiting| waiting.id != message);
                    outbox.dropped += (len_before - outbox.queue.len()) as u64;
                }
                Ok(Outcome::Done)
            }
            AlertChange::Delivered { channel, message, reference } => {
                self.mark_delivered(&channel, &message, &reference, changes);
                Ok(Outcome::Done)
            }
            AlertChange::Failing { channel, message } => {
                if let Some(outbox) = self.alerts.channels.get_mut(&channel)
                    && outbox.failing.is_none()
                {
                    let text = format!("channel {channel} is failing: {message}");
                    outbox.failing = Some((self.now, message));
                    let draft = EventDraft::critical(EventKind::ChannelDown, Subject::default(), text);
                    self.record(changes, draft);
                }
                Ok(Outcome::Done)
            }
            AlertChange::Acknowledge { alert, by } => self.acknowledge(alert, by.as_deref().unwrap_or(actor)),
            AlertChange::Mute { subject, until, by } => {
                self.mute(subject, until, by.unwrap_or_else(|| actor.to_owned()))
            }
        }
    }

    /// Replaces the set of channels. Channels that remain keep their undelivered messages.
    fn put_channels(&mut self, channels: &BTreeSet<String>) {
        let outbox = |name: &String| {
            let old = self.alerts.channels.get(name).cloned().unwrap_or_default();
            // The new configuration may have fixed the channel.
            (name.clone(), Outbox { failing: None, ..old })
        };
        self.alerts.channels = channels.iter().map(outbox).collect();
        self.prune_alert_channels(channels);
        self.alerts.outdate_decisions();
    }

    /// Removes deleted channels from the open alerts. If no channels remain, all open alerts are dropped.
    fn prune_alert_channels(&mut self, channels: &BTreeSet<String>) {
        if channels.is_empty() {
            self.alerts.open.clear();
        }
        for_each_value(&mut self.alerts.open, |alert| {
            if alert.channels.keys().all(|name| channels.contains(name)) {
                return;
            }
            let alert = Arc::make_mut(alert);
            alert.channels.retain(|name, _| channels.contains(name));
            for cause in alert.causes.values_mut() {
                cause.channels.retain(|name| channels.contains(name));
                cause.notified.retain(|name| channels.contains(name));
            }
            if alert.channels.is_empty() {
                (alert.notification_count, alert.first_notified_at, alert.last_notified_at) = (0, None, None);
            }
        });
    }

    /// Stores the leader's version of an alert, keeping the delivery references recorded in the meantime.
    fn store_alert(&mut self, mut alert: Alert) {
        let alerts = &mut self.alerts;
        match alerts.open.get(&alert.id) {
            Some(existing) => {
                for (channel, reference) in &existing.channels {
                    alert.channels.entry(channel.clone()).or_default().clone_from(reference);
                }
            }
            // The alert is already resolved, or this update is a duplicate.
            None if alert.id <= alerts.last_alert_id => return,
            None => alerts.last_alert_id = alert.id,
        }
        if alert.kind.is_one_shot() {
            // One-off alerts are never open. The event log records them.
            return;
        }
        if let (Some(namespace), Some(job)) = (&alert.namespace, &alert.job)
            && alert.causes.values().any(|cause| cause.kind.is_run_result())
            && let Some(record) = self.jobs.get_mut(&JobKey::new(namespace, job))
        {
            record.runs.problems.record_alert(&alert);
        }
        if alert.ended.is_none() {
            alerts.open.insert(alert.id, Arc::new(alert));
            return;
        }
        alerts.open.remove(&alert.id);
        alerts.resolved.push_back(Arc::new(alert));
        while alerts.resolved.len() > MAX_RESOLVED_ALERTS {
            alerts.resolved.pop_front();
        }
    }

    fn mark_delivered(&mut self, channel: &str, id: &str, reference: &str, changes: &mut Changes) {
        let Some(outbox) = self.alerts.channels.get_mut(channel) else { return };
        let at = outbox.queue.iter().position(|message| message.id == id);
        if at.is_none() && !id.is_empty() {
            return;
        }
        // An empty id means that a test notification was delivered.
        let message = at.map(|at| outbox.queue.remove(at));
        outbox.delivered_at = Some(self.now);
        let has_dropped = message.is_some() && std::mem::take(&mut outbox.dropped) > 0;
        let has_delivered_all = message.is_some() && outbox.queue.is_empty() && !has_dropped;
        let was_failing = outbox.failing.take();
        if has_dropped {
            self.notify_again(channel);
        }
        for notified in message.iter().flat_map(|message| &message.alerts) {
            let Some(alert) = self.alerts.open.get_mut(&notified.id) else { continue };
            let existing = Arc::make_mut(alert).channels.entry(channel.to_owned()).or_default();
            if existing.is_empty() {
                (if reference.is_empty() { NO_REFERENCE } else { reference }).clone_into(existing);
            }
        }
        if has_delivered_all {
            self.mark_counted_alerts_delivered(channel);
        }
        if was_failing.is_some() {
            let text = format!("channel {channel} recovered");
            self.record(changes, EventDraft::info(EventKind::ChannelUp, Subject::default(), text));
        }
    }

    /// Marks the alerts that a channel's messages have only counted. A message does not store their IDs, so they
    /// count as delivered once the channel has no message left.
    fn mark_counted_alerts_delivered(&mut self, channel: &str) {
        let is_pending = |alert: &&Arc<Alert>| alert.channels.get(channel).is_some_and(String::is_empty);
        let pending: Vec<u64> = self.alerts.open.values().filter(is_pending).map(|alert| alert.id).collect();

        for id in pending {
            let Some(alert) = self.alerts.open.get_mut(&id) else { continue };
            Arc::make_mut(alert).channels.insert(channel.to_owned(), NO_REFERENCE.to_owned());
        }
    }

    /// Makes the lasting causes new to a channel that has lost messages.
    fn notify_again(&mut self, channel: &str) {
        for_each_value(&mut self.alerts.open, |alert| {
            for cause in Arc::make_mut(alert).causes.values_mut().filter(|cause| cause.ended.is_none()) {
                cause.notified.remove(channel);
            }
        });
        self.alerts.outdate_decisions();
    }

    /// Acknowledges the causes that the user can know of. A cause whose notification is delayed is not among
    /// them, unless no notification can be expected because of a mute or because none was ever sent.
    fn acknowledge(&mut self, alert: u64, by: &str) -> ApplyResult {
        let now = self.now;
        let Some(existing) = self.alerts.open.get(&alert) else {
            let message = match self.alerts.resolved.iter().any(|ended| ended.id == alert) {
                true => format!("alert {alert} is already resolved"),
                false => format!("alert {alert} not found"),
            };
            let hint = "list the firing alerts with `minijob alert list`";
            return Err(Rejection::not_found(message).hint(hint));
        };
        let covers_all =
            existing.notification_count == 0 || self.alerts.muted_until(&existing.subject, now).is_some();
        let mut updated = existing.as_ref().clone();
        for cause in updated.causes.values_mut() {
            cause.acknowledged |= covers_all || !cause.notified.is_empty();
        }
        if updated.causes.values().all(|cause| cause.acknowledged || cause.ended.is_some()) {
            updated.acknowledged.get_or_insert_with(|| Acknowledgment { by: by.to_owned(), at: now });
        }
        let changed = updated != **existing;
        if changed {
            self.alerts.open.insert(alert, Arc::new(updated));
            self.alerts.outdate_decisions();
        }
        Ok(self.written(changed))
    }

    /// Removes the mute of a purged job, so that a new job with the same name does not inherit it.
    pub(in crate::state) fn unmute_job(&mut self, key: &JobKey) {
        let subject = AlertSubject::Job(key.clone());
        if self.alerts.mutes.iter().any(|mute| mute.subject == subject) {
            let others = self.alerts.mutes.iter().filter(|mute| mute.subject != subject);
            self.alerts.mutes = Arc::new(others.cloned().collect());
        }
    }

    fn mute(&mut self, subject: AlertSubject, until: Option<Timestamp>, by: String) -> ApplyResult {
        let before = self.alerts.mutes.clone();
        let others = before.iter().filter(|mute| mute.subject != subject && mute.until > self.now);
        let mut mutes: Vec<Mute> = others.cloned().collect();
        let own = mutes.iter().filter(|mute| mute.by == by).count();
        if until.is_some() && mutes.len() + own >= MAX_MUTES && !self.is_admin(&by) {
            let message = format!("the limit on mutes is reached: {by} has {own} of {MAX_MUTES}");
            return Err(Rejection::new(ErrorKind::TooLarge, message));
        }
        mutes.extend(until.map(|until| Mute { subject, until, by }));
        let changed = *before != mutes;
        self.alerts.mutes = Arc::new(mutes);
        Ok(self.written(changed))
    }
}
