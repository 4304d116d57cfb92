//! Decides which notifications to send, from the current conditions and the alerts that are already open.
//!
//! A channel is notified of every cause that the rules route to it. Rate limits delay that notification, which is
//! sent even if the cause has ended by then. After a mute or quiet hours, the causes that still last are sent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jobspec::alertfile::{Alerting, Channel, Routing};
use proto::model::{ALERTS_PER_MESSAGE, Action, Alert, AlertKind, AlertSubject, Message, Reason, Severity};
use proto::time::Timestamp;

use super::causes::{self, describe, unnotified};
use super::conditions::{Condition, ObservedCause};
use super::{Observed, Resolved};
use crate::state::{AlertChange, Alerts, COMMAND_BYTES_MAX, RATE_LIMIT_MESSAGES};

/// Maximum number of alerts in one decision.
const ALERTS_PER_DECISION: usize = 150;
/// The size of the alerts and messages at which a decision takes no further alert. All must fit in one command.
const ALERT_BYTES_PER_DECISION: usize = COMMAND_BYTES_MAX / 2;

/// How long a subject must stay healthy before its alert resolves, indexed by the number of its recently
/// resolved alerts. The growing delay limits a flapping job to a few messages per day.
const RESOLVE_DELAYS: [Duration; 3] =
    [Duration::from_secs(60), Duration::from_secs(600), Duration::from_hours(1)];
/// The period in which resolved alerts count toward `RESOLVE_DELAYS`.
const FLAP_WINDOW: Duration = Duration::from_hours(24);
/// How long reminders are sent for a final failure.
const FINAL_REMINDER_PERIOD: Duration = Duration::from_hours(24);
/// How long a subject other than a job, or a job after a successful run, must stay healthy before its alert resolves,
/// unless it is flapping.
const NON_JOB_RESOLVE_DELAY: Duration = Duration::from_secs(2);
/// The rate-limit window. Once a channel reaches its limit (at most [`RATE_LIMIT_MESSAGES`] messages),
/// further alerts are delayed and sent together.
const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(30);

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
        open: stored.open.values().map(|alert| (&alert.subject, alert)).collect(),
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
    for alert in stored.open.values().filter(|alert| !observed.firing.contains_key(&alert.subject)) {
        let resolved = observed.resolved.get(&alert.subject).copied();
        match observed.unknown.contains(&alert.subject) {
            true => router.handle_unknown(alert),
            false => router
                .handle_resolved(alert, resolved.unwrap_or(Resolved { since: now, reason: Reason::None })),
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
type GroupKey = (Action, BTreeSet<String>, bool);

/// The result of an attempt to report an alert's new causes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Report {
    Nothing,
    RateLimited,
    Sent,
}

struct Router<'a> {
    observed: &'a Observed,
    /// Open alerts, by subject.
    open: BTreeMap<&'a AlertSubject, &'a Arc<Alert>>,
    /// Estimated total size of `alerts` and `notifications`.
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
        let before = self.open.get(&condition.alert.subject).map(|alert| &***alert);
        let routed = condition.causes.iter().filter_map(|it| Some((it, self.route(condition, it, before)?)));
        let current: Vec<(&ObservedCause, Routing)> = routed.collect();
        if let Some((before, since)) = before.zip(condition.ended()).filter(|_| current.is_empty()) {
            return self.handle_resolved(before, Resolved { since, reason: Reason::None });
        }
        if (before.is_none() && current.is_empty()) || self.is_full() {
            return;
        }
        let mut alert = before.cloned().unwrap_or_else(|| {
            self.next_id += 1;
            Alert { id: self.next_id - 1, ..condition.alert.clone() }
        });
        causes::observe(&mut alert, &current, condition.alert.since, self.now);
        if self.report_new_causes(&mut alert, Some(condition), false) == Report::Nothing {
            self.remind(&mut alert, condition, &current);
        }
        // A delayed alert is stored too, so that operators can list it and a later leader sends it.
        if before != Some(&alert) {
            describe(&mut alert, Some(condition), &[]);
            self.store(alert);
        }
    }

    /// Returns the routing of a cause, or `None` if no rule matches it or it does not count yet.
    fn route(
        &mut self,
        condition: &Condition,
        cause: &ObservedCause,
        open: Option<&Alert>,
    ) -> Option<Routing> {
        let mut routing = self.file.select_for(&cause.alert, &condition.job_alerts)?;
        if cause.alert.kind == AlertKind::ChannelDown
            && let AlertSubject::Channel(failing) = &cause.alert.subject
        {
            // Do not report a failing channel through that same channel.
            routing.channels.retain(|name| name != failing);
        }
        if open.and_then(|alert| alert.causes.get(&cause.id)).is_some_and(|stored| stored.ended.is_none()) {
            return Some(routing);
        }
        if cause.ended.is_some_and(|at| at.since(cause.alert.since) < routing.wait) {
            return None;
        }
        let other = cause.caused_by.as_ref().and_then(|subject| self.observed.firing.get(subject));
        let other = other.and_then(|other| self.file.select_for(&other.alert, &other.job_alerts));
        if other.is_some_and(|other| other.channels.is_superset(&routing.channels)) {
            return None;
        }
        let due = match cause.grace {
            Some(grace) => cause.alert.since.plus(grace.max(routing.wait)),
            None => condition.alert.since.plus(routing.wait),
        };
        let due = due.max(condition.not_before.max(cause.planned_until).unwrap_or_default());
        if due > self.now {
            self.wake(due);
            return None;
        }
        Some(routing)
    }

    /// Notifies the channels that have not been notified of some cause, unless a delay applies. `is_closing` means
    /// that the alert is about to be resolved.
    fn report_new_causes(
        &mut self,
        alert: &mut Alert,
        condition: Option<&Condition>,
        is_closing: bool,
    ) -> Report {
        let now = self.now;
        causes::renew_returned(alert, is_closing, now).into_iter().for_each(|at| self.wake(at));
        causes::end_acknowledgment(alert);
        let (mut new, mut dropped) = (Vec::new(), Vec::new());
        for (id, cause) in alert.causes.iter().filter(|(_, cause)| unnotified(cause).next().is_some()) {
            let related = causes::related_delay(alert, id).filter(|until| *until > now && !is_closing);
            match (self.silenced_until(&alert.subject, cause.severity), related) {
                // A mute or quiet hours end with a notification of what is still wrong, and of nothing else.
                (Some(_), _) if cause.ended.is_some() => dropped.push(id.clone()),
                (Some(until), _) | (None, Some(until)) => self.wake(until),
                (None, None) => new.push(id.clone()),
            }
        }
        alert.causes.retain(|id, _| !dropped.contains(id));
        let reported = || new.iter().filter_map(|id| alert.causes.get(id));
        let Some(worst) = reported().map(|cause| (cause.severity, cause.kind)).max() else {
            return Report::Nothing;
        };
        let channels: BTreeSet<String> = reported().flat_map(unnotified).cloned().collect();
        if let Some(until) = self.rate_limited_until(alert, worst.0, &channels) {
            self.wake(until);
            return Report::RateLimited;
        }
        let known = alert.causes.values().filter(|cause| !cause.notified.is_disjoint(&channels));
        let is_worse =
            known.map(|cause| (cause.severity, cause.kind)).max().is_some_and(|known| worst > known);
        for (_, cause) in alert.causes.iter_mut().filter(|(id, _)| new.contains(id)) {
            cause.notified.extend(cause.channels.iter().cloned());
        }
        alert.updates += 1;
        let action = if is_worse { Action::SeverityRaised } else { Action::Firing };
        self.notify(alert, condition, &new, action, channels);
        Report::Sent
    }

    /// Sends a reminder or an escalation if one is due for the causes that are not acknowledged.
    fn remind(&mut self, alert: &mut Alert, condition: &Condition, current: &[(&ObservedCause, Routing)]) {
        let is_open = |(cause, _): &&(&ObservedCause, Routing)| {
            alert.causes.get(&cause.id).is_some_and(|it| !it.acknowledged && !it.notified.is_empty())
        };
        let open: Vec<&Routing> = current.iter().filter(is_open).map(|(_, routing)| routing).collect();
        let severity = open.iter().map(|routing| routing.severity).max();
        let (Some(severity), Some(last)) = (severity, alert.last_notified_at) else { return };
        let first = alert.first_notified_at.unwrap_or(last);
        let escalate = self.file.escalate.as_ref().filter(|_| !alert.escalated);
        let escalates = escalate.map(|escalate| first.plus(escalate.after));
        let again = open.iter().filter_map(|routing| next_reminder(&routing.remind, first, last)).min();
        let again = again.filter(|at| !condition.is_final || at.since(first) < FINAL_REMINDER_PERIOD);
        let Some(due) = again.into_iter().chain(escalates).min() else { return };
        let escalate = escalate.filter(|_| escalates.is_some_and(|at| at <= self.now));
        let routed = open.iter().flat_map(|routing| &routing.channels);
        let channels: BTreeSet<String> =
            routed.chain(escalate.iter().flat_map(|it| &it.to)).cloned().collect();
        let delays = [
            self.silenced_until(&alert.subject, severity),
            self.rate_limited_until(alert, severity, &channels),
        ];
        let due = delays.into_iter().flatten().fold(due, Timestamp::max);
        if due > self.now {
            return self.wake(due);
        }
        alert.escalated |= escalate.is_some();
        let action = if escalate.is_some() { Action::Escalated } else { Action::Repeat };
        self.notify(alert, Some(condition), &[], action, channels);
    }

    /// Queues a notification that leads with the causes in `reported`.
    fn notify(
        &mut self,
        alert: &mut Alert,
        condition: Option<&Condition>,
        reported: &[String],
        action: Action,
        mut channels: BTreeSet<String>,
    ) {
        // Alertmanager replaces its copy of the alert with each notification, so it must not miss one.
        channels.extend(alert.channels.keys().filter(|name| is_alertmanager(self.file, name)).cloned());
        alert.notification_count += 1;
        alert.first_notified_at.get_or_insert(self.now);
        alert.last_notified_at = Some(self.now);
        for name in &channels {
            alert.channels.entry(name.clone()).or_default();
        }
        let mut sent = alert.clone();
        describe(&mut sent, condition, reported);
        alert.notified_severity = Some(sent.severity);
        self.queue((action, channels, false), sent);
    }

    /// Adds an alert to the message for a set of channels.
    fn queue(&mut self, key: GroupKey, mut alert: Alert) {
        // The details list the causes. Their notification state would only make the message larger.
        alert.causes.clear();
        let has_alertmanager = key.1.iter().any(|name| is_alertmanager(self.file, name));
        let group = self.notifications.entry(key).or_default();
        let copies = usize::from(has_alertmanager) + usize::from(group.len() < ALERTS_PER_MESSAGE);
        self.bytes += copies * stored_size(&alert);
        group.push(alert);
    }

    /// Sends what a rate limit has delayed, while the status of the alert's subject is unknown.
    fn handle_unknown(&mut self, before: &Alert) {
        if self.is_full() {
            return;
        }
        let mut alert = before.clone();
        self.report_new_causes(&mut alert, None, false);
        if alert != *before {
            self.store(alert);
        }
    }

    /// Returns the time until which a mute or quiet hours silence a notification.
    fn silenced_until(&self, subject: &AlertSubject, severity: Severity) -> Option<Timestamp> {
        let muted = self.stored.muted_until(subject, self.now);
        let quiet = self.file.quiet_hours.as_ref().filter(|quiet| severity < quiet.except);
        muted.into_iter().chain(quiet.and_then(|quiet| quiet.until(self.now))).max()
    }

    /// Returns the time until which any of the channels is rate limited. Critical alerts have twice the
    /// limit, so that other alerts cannot block them. An alert's first notification is limited only by other
    /// first notifications, so that a flapping job cannot delay it.
    fn rate_limited_until(
        &self,
        alert: &Alert,
        severity: Severity,
        channels: &BTreeSet<String>,
    ) -> Option<Timestamp> {
        let limit =
            if severity == Severity::Critical { RATE_LIMIT_MESSAGES } else { RATE_LIMIT_MESSAGES / 2 };
        let limited = channels.iter().filter_map(|name| {
            let outbox = self.stored.channels.get(name)?;
            let made =
                if alert.notification_count == 0 { &outbox.recent_first_times } else { &outbox.recent_times };
            let nth = made.get(made.len().checked_sub(limit)?)?;
            Some(nth.plus(RATE_LIMIT_WINDOW)).filter(|until| *until > self.now)
        });
        limited.max()
    }

    fn handle_resolved(&mut self, before: &Alert, Resolved { since, reason }: Resolved) {
        if self.is_full() {
            return;
        }
        // A job that a user stopped or that completed is not flapping.
        let episodes = self.stored.resolved.iter().filter(|ended| {
            ended.subject == before.subject
                && !ended.reason.is_final()
                && ended.ended.is_some_and(|at| self.now.since(at) < FLAP_WINDOW)
        });
        let delay = match episodes.count() {
            _ if reason.is_final() => Duration::ZERO,
            0 if before.job.is_none() => NON_JOB_RESOLVE_DELAY,
            0..5 if before.kind.is_run_result() => NON_JOB_RESOLVE_DELAY,
            count => RESOLVE_DELAYS[count.min(RESOLVE_DELAYS.len() - 1)],
        };
        let is_due = self.now.since(since) >= delay;
        if !is_due {
            self.wake(since.plus(delay));
        }
        let mut alert = before.clone();
        causes::recover(&mut alert, since);
        // The alert stays open until every delayed cause has been reported.
        if self.report_new_causes(&mut alert, None, is_due) != Report::RateLimited && is_due {
            self.resolve(&mut alert, since, reason);
        }
        if alert != *before {
            self.store(alert);
        }
    }

    fn resolve(&mut self, alert: &mut Alert, since: Timestamp, reason: Reason) {
        alert.ended = Some(since);
        if reason.is_final() {
            alert.reason = reason;
        }
        let mut channels: BTreeSet<String> = alert.channels.keys().cloned().collect();
        // Only Alertmanager needs the resolution of an incident that is over when it is reported.
        let was_over = matches!(alert.kind, AlertKind::NodeRestarted | AlertKind::Failover);
        channels.retain(|name| !was_over || is_alertmanager(self.file, name));
        if !channels.is_empty() {
            // Channels that received the alert receive its resolution. During a mute or quiet hours it
            // is sent silently.
            let hours = self.file.quiet_hours.as_ref();
            let quiet = self.stored.muted_until(&alert.subject, self.now).is_some()
                || hours.is_some_and(|quiet| quiet.until(self.now).is_some());
            self.queue((Action::Resolved, channels, quiet), alert.clone());
        }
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
        let quiet = severity == Severity::Info || self.silenced_until(&alert.subject, severity).is_some();
        self.queue((Action::Firing, selected.channels, quiet), alert.clone());
        self.store(alert);
    }

    fn store(&mut self, alert: Alert) {
        self.bytes += stored_size(&alert);
        self.alerts.push(alert);
    }

    fn finish(self, cluster_epoch: &str) -> Decision {
        let Self { mut alerts, notifications: sent, wake_at, now, stored, file, .. } = self;
        let mut last_message = stored.last_message;
        let mut messages = Vec::new();
        for ((action, channels, quiet), mut alerts) in sent {
            alerts.sort_by_key(|alert| (std::cmp::Reverse(alert.severity), alert.id));
            // A message lists only its first alerts, so each namespace gets one of those places.
            let mut namespaces = BTreeSet::new();
            let (mut alerts, rest): (Vec<_>, Vec<_>) =
                alerts.into_iter().partition(|alert| namespaces.insert(alert.namespace.clone()));
            alerts.extend(rest);
            // Alertmanager tracks each alert separately, so it must receive every alert and never just a
            // count.
            let (managers, others): (BTreeSet<String>, BTreeSet<String>) =
                channels.into_iter().partition(|name| is_alertmanager(file, name));
            let mut post = |channels: &BTreeSet<String>, alerts: &[Alert], more: usize| {
                last_message += 1;
                let id = format!("{cluster_epoch}-{last_message}");
                let alerts = alerts.to_vec();
                let message = Message { id, action, at: now, quiet, alerts, more, dropped: 0 };
                messages.push((channels.clone(), message));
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

fn is_alertmanager(file: &Alerting, channel: &str) -> bool {
    matches!(file.channels.get(channel), Some(Channel::Alertmanager(_)))
}

/// Estimates the encoded size of an alert, in bytes.
fn stored_size(alert: &Alert) -> usize {
    let causes = alert.causes.iter().map(|(id, it)| id.len() + it.summary.len() + ALERT_OVERHEAD_BYTES / 2);
    let texts = alert.details.iter().chain([&alert.summary, &alert.tail]).map(String::len);
    causes.chain(texts).sum::<usize>() + ALERT_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests;
