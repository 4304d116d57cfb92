//! Decides which notifications to send, from the current conditions and the alerts that are already open.
//!
//! Quiet hours, mutes and rate limits delay notifications but never drop alerts. An alert that still fires is
//! sent when the delay ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jobspec::alertfile::{Alerting, Channel, Routing};
use proto::model::{ALERTS_PER_MESSAGE, Action, Alert, AlertKind, Message, Severity};
use proto::time::Timestamp;

use super::conditions::Condition;
use super::{Observed, Resolved};
use crate::state::{AlertChange, Alerts, COMMAND_BYTES_MAX, RATE_LIMIT_MESSAGES};

/// Maximum number of alerts in one decision.
const ALERTS_PER_DECISION: usize = 150;
/// Maximum size of the alerts in one decision. Each appears again in its messages, and all must fit in one
/// command.
const ALERT_BYTES_PER_DECISION: usize = COMMAND_BYTES_MAX / 3;

/// How long a subject must stay healthy before its alert resolves, indexed by the number of its recently
/// resolved alerts. The growing delay limits a flapping job to a few messages per day.
const RESOLVE_DELAYS: [Duration; 3] =
    [Duration::from_secs(60), Duration::from_secs(600), Duration::from_secs(3600)];
/// The period in which resolved alerts count toward `RESOLVE_DELAYS`.
const FLAP_WINDOW: Duration = Duration::from_secs(24 * 3600);
/// How long reminders are sent for a final failure.
const FINAL_REMINDER_PERIOD: Duration = Duration::from_secs(24 * 3600);
/// How long a subject other than a job must stay healthy before its alert resolves, unless it is flapping.
const NON_JOB_RESOLVE_DELAY: Duration = Duration::from_secs(2);
/// The rate-limit window. Once a channel reaches its limit (at most [`RATE_LIMIT_MESSAGES`] messages),
/// further alerts are delayed and sent together.
const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(30);

/// The result of one routing pass.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decision {
    /// The state change to propose, if any.
    pub change: Option<AlertChange>,
    /// When to decide again even if nothing changes.
    pub wake_at: Option<Timestamp>,
}

/// Compares the observed conditions with the stored alerts and returns the notifications that are due.
/// `cluster_epoch` is the prefix of message ids.
#[must_use]
pub fn decide(
    file: &Alerting,
    stored: &Alerts,
    observed: &Observed,
    cluster_epoch: &str,
    now: Timestamp,
) -> Decision {
    let mut router = Router {
        observed,
        open: stored.open.values().map(|alert| (alert.subject.as_str(), alert)).collect(),
        bytes: 0,
        file,
        stored,
        now,
        next_id: stored.last_alert_id + 1,
        wake_at: None,
        alerts: Vec::new(),
        notifications: BTreeMap::new(),
    };
    for condition in observed.firing.values() {
        router.handle_firing(condition);
    }
    for alert in stored.open.values() {
        if !observed.firing.contains_key(&alert.subject) && !observed.unknown.contains(&alert.subject) {
            router.handle_resolved(
                alert,
                observed.resolved.get(&alert.subject).copied().unwrap_or(Resolved { since: now, reason: "" }),
            );
        }
    }
    for condition in &observed.one_shots {
        router.handle_one_shot(condition);
    }
    router.finish(cluster_epoch)
}

/// Estimated stored size of an alert's names, times and channels.
const ALERT_OVERHEAD_BYTES: usize = 500;

/// Alerts with the same channels, action and silent flag are grouped into one message.
type GroupKey = (BTreeSet<String>, Action, bool);

struct Router<'a> {
    observed: &'a Observed,
    /// Open alerts, by subject.
    open: BTreeMap<&'a str, &'a Arc<Alert>>,
    /// Estimated total size of `alerts`.
    bytes: usize,
    file: &'a Alerting,
    stored: &'a Alerts,
    now: Timestamp,
    next_id: u64,
    wake_at: Option<Timestamp>,
    alerts: Vec<Alert>,
    notifications: BTreeMap<GroupKey, Vec<Alert>>,
}

impl Router<'_> {
    fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |before| before.min(at)));
    }

    /// Returns whether this decision has reached its size limit. If so, requests another pass immediately.
    fn is_full(&mut self) -> bool {
        let full = self.alerts.len() >= ALERTS_PER_DECISION || self.bytes >= ALERT_BYTES_PER_DECISION;
        if full {
            self.wake(self.now);
        }
        full
    }

    fn handle_firing(&mut self, condition: &Condition) {
        let before = self.open.get(condition.alert.subject.as_str()).map(|alert| (*alert).clone());
        if self.is_inhibited(condition) {
            return;
        }
        let Some(mut selected) = self.file.select_for(&condition.alert, &condition.job_alerts) else {
            return;
        };
        if condition.alert.kind == AlertKind::ChannelDown {
            // Do not report a failing channel through that same channel.
            selected.channels.retain(|name| !condition.alert.subject.ends_with(&format!(" {name}")));
        }
        let due = condition.alert.since.plus(selected.wait).max(condition.not_before.unwrap_or_default());
        if before.is_none() && due > self.now {
            return self.wake(due);
        }
        let mut alert = condition.alert.clone();
        alert.severity = selected.severity;
        let Some(before) = before else {
            if !self.is_full() {
                alert.id = self.next_id;
                self.next_id += 1;
                self.notify(alert, Action::Firing, &selected);
            }
            return;
        };
        let is_worse = alert.kind > before.kind;
        alert.kind = alert.kind.max(before.kind);
        carry_over(&mut alert, &before);
        let action = match self.due_action(&alert, &selected, (is_worse, condition.is_final)) {
            Ok(action) => action,
            Err(next) => return next.into_iter().for_each(|at| self.wake(at)),
        };
        if !self.is_full() {
            self.notify(alert, action, &selected);
        }
    }

    /// Returns whether the alert for this condition's cause already notifies the same receivers.
    fn is_inhibited(&self, condition: &Condition) -> bool {
        let other = condition.caused_by.as_ref().and_then(|subject| self.observed.firing.get(subject));
        let is_routed = |other: &Condition| self.file.select_for(&other.alert, &other.job_alerts).is_some();
        condition.job_alerts.channels.is_empty() && other.is_some_and(is_routed)
    }

    /// Returns the notification that is due for an open alert. If none is due, `Err` holds the time of the
    /// next one, if any.
    fn due_action(
        &self,
        alert: &Alert,
        selected: &Routing,
        (is_worse, is_past): (bool, bool),
    ) -> Result<Action, Option<Timestamp>> {
        if alert.acknowledged.is_some() {
            return Err(None);
        }
        let (Some(first), Some(last)) = (alert.first_notified_at, alert.last_notified_at) else {
            return Ok(Action::Firing);
        };
        if is_worse {
            return Ok(Action::SeverityRaised);
        }
        let escalate = self.file.escalate.as_ref().filter(|_| !alert.escalated);
        let escalates = escalate.map(|escalate| first.plus(escalate.after));
        if escalates.is_some_and(|at| at <= self.now) {
            return Ok(Action::Escalated);
        }
        let again = next_reminder(&selected.remind, first, last);
        let again = again.filter(|at| !is_past || at.since(first) < FINAL_REMINDER_PERIOD);
        match again {
            Some(at) if at <= self.now => Ok(Action::Repeat),
            again => Err(again.into_iter().chain(escalates).min()),
        }
    }

    fn notify(&mut self, mut alert: Alert, action: Action, selected: &Routing) {
        let mut channels = selected.channels.clone();
        if action == Action::Escalated {
            alert.escalated = true;
            channels.extend(self.file.escalate.iter().flat_map(|escalate| escalate.to.iter().cloned()));
        }
        if let Some(until) = self.delayed_until(&alert, &channels) {
            self.wake(until);
            // A delayed alert is still stored so that operators can list it, but only once.
            if self.stored.open.contains_key(&alert.id) {
                return;
            }
        } else if !channels.is_empty() {
            alert.notification_count += 1;
            alert.first_notified_at = alert.first_notified_at.or(Some(self.now));
            alert.last_notified_at = Some(self.now);
            for name in &channels {
                alert.channels.entry(name.clone()).or_default();
            }
            self.notifications.entry((channels, action, false)).or_default().push(alert.clone());
        } else if self.stored.open.contains_key(&alert.id) {
            return;
        }
        self.store(alert);
    }

    /// Returns the time until which notifications for an alert are delayed, for any reason.
    fn delayed_until(&self, alert: &Alert, channels: &BTreeSet<String>) -> Option<Timestamp> {
        self.silenced_until(alert).into_iter().chain(self.rate_limited_until(alert, channels)).max()
    }

    /// Returns the time until which a mute or quiet hours silence an alert.
    fn silenced_until(&self, alert: &Alert) -> Option<Timestamp> {
        let muted = self.stored.muted_until(&alert.subject, self.now);
        let quiet = self.file.quiet_hours.as_ref().filter(|quiet| alert.severity < quiet.except);
        muted.into_iter().chain(quiet.and_then(|quiet| quiet.until(self.now))).max()
    }

    /// Returns the time until which any of the channels is rate limited. Critical alerts have twice the
    /// limit, so that other alerts cannot block them.
    fn rate_limited_until(&self, alert: &Alert, channels: &BTreeSet<String>) -> Option<Timestamp> {
        let limit =
            if alert.severity == Severity::Critical { RATE_LIMIT_MESSAGES } else { RATE_LIMIT_MESSAGES / 2 };
        let limited = channels.iter().filter_map(|name| {
            let made = &self.stored.channels.get(name)?.recent_times;
            let nth = made.get(made.len().checked_sub(limit)?)?;
            Some(nth.plus(RATE_LIMIT_WINDOW)).filter(|until| *until > self.now)
        });
        limited.max()
    }

    fn handle_resolved(&mut self, alert: &Alert, Resolved { since, reason }: Resolved) {
        let episodes = self.stored.resolved.iter().filter(|ended| {
            ended.subject == alert.subject && ended.ended.is_some_and(|at| self.now.since(at) < FLAP_WINDOW)
        });
        let delay = match episodes.count() {
            _ if !reason.is_empty() => Duration::ZERO,
            0 if alert.job.is_none() => NON_JOB_RESOLVE_DELAY,
            count => RESOLVE_DELAYS[count.min(RESOLVE_DELAYS.len() - 1)],
        };
        if self.now.since(since) < delay {
            return self.wake(since.plus(delay));
        }
        // If rate limiting held back every notification for this alert, report it now together with its
        // resolution.
        let missed = self
            .file
            .select(alert)
            .filter(|_| alert.notification_count == 0 && self.silenced_until(alert).is_none());
        let missed = missed.map(|selected| selected.channels).unwrap_or_default();
        if let Some(until) = self.rate_limited_until(alert, &missed) {
            return self.wake(until);
        }
        if self.is_full() {
            return;
        }
        let mut alert = alert.clone();
        alert.ended = Some(since);
        if !reason.is_empty() {
            reason.clone_into(&mut alert.reason);
        }
        let mut channels: BTreeSet<String> = alert.channels.keys().cloned().collect();
        if alert.notification_count == 0 {
            channels = missed;
        }
        let is_muted = self.stored.muted_until(&alert.subject, self.now).is_some();
        if !channels.is_empty() {
            // Channels that received the alert always receive its resolution. During a mute or quiet hours it
            // is sent silently.
            let hours = self.file.quiet_hours.as_ref();
            let quiet = is_muted || hours.is_some_and(|quiet| quiet.until(self.now).is_some());
            self.notifications.entry((channels, Action::Resolved, quiet)).or_default().push(alert.clone());
        }
        self.store(alert);
    }

    fn handle_one_shot(&mut self, moment: &Condition) {
        let Some(selected) = self.file.select_for(&moment.alert, &moment.job_alerts) else { return };
        let (id, severity) = (self.next_id, selected.severity);
        let alert =
            Alert { id, severity, ended: Some(self.now), notification_count: 1, ..moment.alert.clone() };
        let is_muted = self.stored.muted_until(&alert.subject, self.now).is_some();
        if is_muted || self.alerts.len() >= ALERTS_PER_DECISION || self.bytes >= ALERT_BYTES_PER_DECISION {
            return;
        }
        self.next_id += 1;
        self.notifications.entry((selected.channels, Action::Firing, true)).or_default().push(alert.clone());
        self.store(alert);
    }

    fn store(&mut self, alert: Alert) {
        let texts =
            alert.details.iter().map(String::len).sum::<usize>() + alert.summary.len() + alert.tail.len();
        self.bytes += texts + ALERT_OVERHEAD_BYTES;
        self.alerts.push(alert);
    }

    fn finish(self, cluster_epoch: &str) -> Decision {
        let Self { mut alerts, notifications: sent, wake_at, now, stored, file, .. } = self;
        let mut last_message = stored.last_message;
        let mut messages = Vec::new();
        for ((channels, action, quiet), mut alerts) in sent {
            alerts.sort_by_key(|alert| (std::cmp::Reverse(alert.severity), alert.id));
            let is_manager =
                |name: &String| matches!(file.channels.get(name), Some(Channel::Alertmanager(_)));
            // Alertmanager tracks each alert separately, so it must receive every alert and never just a
            // count.
            let (managers, others): (BTreeSet<String>, BTreeSet<String>) =
                channels.into_iter().partition(is_manager);
            let mut post = |channels: &BTreeSet<String>, alerts: &[Alert], more: usize| {
                last_message += 1;
                let id = format!("{cluster_epoch}-{last_message}");
                let alerts = alerts.to_vec();
                messages.push((
                    channels.clone(),
                    Message { id, action, at: now, quiet, alerts, more, dropped: 0 },
                ));
            };
            if !managers.is_empty() {
                alerts.chunks(ALERTS_PER_MESSAGE).for_each(|some| post(&managers, some, 0));
            }
            if !others.is_empty() {
                let named = &alerts[..alerts.len().min(ALERTS_PER_MESSAGE)];
                post(&others, named, alerts.len() - named.len());
            }
        }
        // Drop the task output of all but the first alerts so that the change fits in one command. The output
        // remains in the failure events.
        alerts.iter_mut().skip(ALERTS_PER_MESSAGE).for_each(|alert| alert.tail.clear());
        let change = (!alerts.is_empty()).then_some(AlertChange::Notify {
            alerts,
            messages,
            last_message,
            expected_last_message: stored.last_message,
        });
        Decision { change, wake_at }
    }
}

/// Returns the time of the next reminder, given the times of the first and last notification. The last
/// interval in `times` repeats indefinitely.
fn next_reminder(times: &[Duration], first: Timestamp, last: Timestamp) -> Option<Timestamp> {
    let mut at = first;
    for time in times {
        at = at.plus(*time);
        if at > last {
            return Some(at);
        }
    }
    let every = times.last()?;
    let passed = last.since(at).as_millis() / every.as_millis().max(1) + 1;
    Some(at.plus(*every * u32::try_from(passed).unwrap_or(u32::MAX)))
}

/// Copies the id, start time, delivery state and acknowledgment from the stored alert.
fn carry_over(alert: &mut Alert, before: &Alert) {
    alert.id = before.id;
    alert.since = before.since;
    alert.notification_count = before.notification_count;
    (alert.first_notified_at, alert.last_notified_at) = (before.first_notified_at, before.last_notified_at);
    alert.channels.clone_from(&before.channels);
    alert.escalated = before.escalated;
    alert.acknowledged.clone_from(&before.acknowledged);
}

#[cfg(test)]
mod tests;
