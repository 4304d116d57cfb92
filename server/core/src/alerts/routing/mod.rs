//! Decides which notifications to send, from the current conditions and the alerts that are already open.
//!
//! Quiet hours, mutes and rate limits delay notifications but never drop alerts. An alert that still fires is
//! sent when the delay ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jobspec::alertfile::{Alerting, Channel, Selected};
use proto::model::{ALERTS_PER_MESSAGE, Action, Alert, AlertKind, Message, Severity};
use proto::time::Timestamp;

use super::conditions::Condition;
use super::{Observed, Resolved};
use crate::state::{AlertChange, Alerts, COMMAND_BYTES_MAX, MESSAGES_COUNTED};

/// Maximum number of alerts in one decision.
const ALERTS_PER_DECISION: usize = 150;
/// Maximum size of the alerts in one decision. Each appears again in its messages, and all must fit in one
/// command.
const ALERT_BYTES_PER_DECISION: usize = COMMAND_BYTES_MAX / 3;

/// A job that fails again within this time had not recovered. Each time that it did so lately it has to prove itself for longer, so that one that flaps all
/// day is a handful of messages.
const PROVEN: [Duration; 3] = [Duration::from_secs(60), Duration::from_secs(600), Duration::from_secs(3600)];
/// How far back is looked for that.
const LATELY: Duration = Duration::from_secs(24 * 3600);
/// Nobody is reminded for longer of what has failed for good and is over.
const REMINDED_OF_THE_PAST: Duration = Duration::from_secs(24 * 3600);
/// What is no job is well again when it has been for this long.
const SETTLED: Duration = Duration::from_secs(2);
/// A channel that was given [`MESSAGES_COUNTED`] messages within this time gets the next when it is over, with all that has come together.
const CROWDED: Duration = Duration::from_secs(30);

/// What is to be done.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decision {
    /// To propose; none: nothing.
    pub change: Option<AlertChange>,
    /// When to decide again even if nothing changes.
    pub wake_at: Option<Timestamp>,
}

/// Decides. `life` names the cluster's life in the ids of messages.
#[must_use]
pub fn decide(file: &Alerting, known: &Alerts, seen: &Observed, life: &str, now: Timestamp) -> Decision {
    let mut router = Router {
        seen,
        open: known.open.values().map(|alert| (alert.subject.as_str(), alert)).collect(),
        bytes: 0,
        file,
        known,
        now,
        next: known.last + 1,
        wake_at: None,
        alerts: Vec::new(),
        told: BTreeMap::new(),
    };
    for trouble in seen.firing.values() {
        router.wrong(trouble);
    }
    for alert in known.open.values() {
        if !seen.firing.contains_key(&alert.subject) && !seen.unknown.contains(&alert.subject) {
            router.well(
                alert,
                seen.resolved.get(&alert.subject).copied().unwrap_or(Resolved { since: now, how: "" }),
            );
        }
    }
    for moment in &seen.moments {
        router.moment(moment);
    }
    router.finish(life)
}

/// Names, times and channels of an alert, as it is stored.
const ALERT_BYTES_BESIDE_TEXTS: usize = 500;

/// A message is for these channels, says this, and may or may not wake somebody.
type Address = (BTreeSet<String>, Action, bool);

struct Router<'a> {
    seen: &'a Observed,
    /// By subject.
    open: BTreeMap<&'a str, &'a Arc<Alert>>,
    /// Of the alerts so far, roughly.
    bytes: usize,
    file: &'a Alerting,
    known: &'a Alerts,
    now: Timestamp,
    next: u64,
    wake_at: Option<Timestamp>,
    alerts: Vec<Alert>,
    told: BTreeMap<Address, Vec<Alert>>,
}

impl Router<'_> {
    fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |before| before.min(at)));
    }

    /// Whether this decision is as large as one may be: the rest has its turn in the next.
    fn is_full(&mut self) -> bool {
        let full = self.alerts.len() >= ALERTS_PER_DECISION || self.bytes >= ALERT_BYTES_PER_DECISION;
        if full {
            self.wake(self.now);
        }
        full
    }

    fn wrong(&mut self, trouble: &Condition) {
        let before = self.open.get(trouble.alert.subject.as_str()).map(|alert| (*alert).clone());
        if self.is_told_with_another(trouble) {
            return;
        }
        let Some(mut selected) = self.file.select_for(&trouble.alert, &trouble.own) else { return };
        if trouble.alert.kind == AlertKind::ChannelDown {
            // It would not say so.
            selected.channels.retain(|name| !trouble.alert.subject.ends_with(&format!(" {name}")));
        }
        let due = trouble.alert.since.plus(selected.wait).max(trouble.clear_at.unwrap_or_default());
        if before.is_none() && due > self.now {
            return self.wake(due);
        }
        let mut alert = trouble.alert.clone();
        alert.severity = selected.severity;
        let Some(before) = before else {
            if !self.is_full() {
                alert.id = self.next;
                self.next += 1;
                self.tell(alert, Action::Began, &selected);
            }
            return;
        };
        let is_worse = alert.kind > before.kind;
        alert.kind = alert.kind.max(before.kind);
        carry_over(&mut alert, &before);
        let action = match self.action(&alert, &selected, (is_worse, trouble.is_past)) {
            Ok(action) => action,
            Err(next) => return next.into_iter().for_each(|at| self.wake(at)),
        };
        if !self.is_full() {
            self.tell(alert, action, &selected);
        }
    }

    /// Returns whether what this follows from says it, to the same people.
    fn is_told_with_another(&self, trouble: &Condition) -> bool {
        let other = trouble.follows.as_ref().and_then(|subject| self.seen.firing.get(subject));
        let is_told = |other: &Condition| self.file.select_for(&other.alert, &other.own).is_some();
        trouble.own.channels.is_empty() && other.is_some_and(is_told)
    }

    /// Returns what is to be said of an alert that people were told of, or when to look again.
    fn action(
        &self,
        alert: &Alert,
        selected: &Selected,
        (is_worse, is_past): (bool, bool),
    ) -> Result<Action, Option<Timestamp>> {
        if alert.acknowledged.is_some() {
            return Err(None);
        }
        let (Some(first), Some(last)) = (alert.first_told, alert.last_told) else { return Ok(Action::Began) };
        if is_worse {
            return Ok(Action::Worse);
        }
        let escalate = self.file.escalate.as_ref().filter(|_| !alert.escalated);
        let escalates = escalate.map(|escalate| first.plus(escalate.after));
        if escalates.is_some_and(|at| at <= self.now) {
            return Ok(Action::Escalated);
        }
        let again = next_reminder(&selected.remind, first, last);
        let again = again.filter(|at| !is_past || at.since(first) < REMINDED_OF_THE_PAST);
        match again {
            Some(at) if at <= self.now => Ok(Action::Lasts),
            again => Err(again.into_iter().chain(escalates).min()),
        }
    }

    fn tell(&mut self, mut alert: Alert, action: Action, selected: &Selected) {
        let mut channels = selected.channels.clone();
        if action == Action::Escalated {
            alert.escalated = true;
            channels.extend(self.file.escalate.iter().flat_map(|escalate| escalate.to.iter().cloned()));
        }
        if let Some(until) = self.held_until(&alert, &channels) {
            self.wake(until);
            // It is there, and somebody can look at it; once is enough to say so.
            if self.known.open.contains_key(&alert.id) {
                return;
            }
        } else if !channels.is_empty() {
            alert.told += 1;
            alert.first_told = alert.first_told.or(Some(self.now));
            alert.last_told = Some(self.now);
            for name in &channels {
                alert.channels.entry(name.clone()).or_default();
            }
            self.told.entry((channels, action, false)).or_default().push(alert.clone());
        } else if self.known.open.contains_key(&alert.id) {
            return;
        }
        self.keep(alert);
    }

    /// Returns until when nobody is told of an alert.
    fn held_until(&self, alert: &Alert, channels: &BTreeSet<String>) -> Option<Timestamp> {
        self.withheld_until(alert).into_iter().chain(self.crowded_until(alert, channels)).max()
    }

    /// Returns until when people want to hear nothing of it.
    fn withheld_until(&self, alert: &Alert) -> Option<Timestamp> {
        let muted = self.known.muted_until(&alert.subject, self.now);
        let quiet = self.file.quiet_hours.as_ref().filter(|quiet| alert.severity < quiet.except);
        muted.into_iter().chain(quiet.and_then(|quiet| quiet.until(self.now))).max()
    }

    /// Returns until when a channel has its pause. What matters most does not wait behind the rest: it has as many messages again.
    fn crowded_until(&self, alert: &Alert, channels: &BTreeSet<String>) -> Option<Timestamp> {
        let most = if alert.severity == Severity::Critical { MESSAGES_COUNTED } else { MESSAGES_COUNTED / 2 };
        let crowded = channels.iter().filter_map(|name| {
            let made = &self.known.channels.get(name)?.made;
            let nth = made.get(made.len().checked_sub(most)?)?;
            Some(nth.plus(CROWDED)).filter(|until| *until > self.now)
        });
        crowded.max()
    }

    fn well(&mut self, alert: &Alert, Resolved { since, how }: Resolved) {
        let episodes = self.known.ended.iter().filter(|ended| {
            ended.subject == alert.subject && ended.ended.is_some_and(|at| self.now.since(at) < LATELY)
        });
        let proven = match episodes.count() {
            _ if !how.is_empty() => Duration::ZERO,
            0 if alert.job.is_none() => SETTLED,
            count => PROVEN[count.min(PROVEN.len() - 1)],
        };
        if self.now.since(since) < proven {
            return self.wake(since.plus(proven));
        }
        // What nobody was told of because too much came at once is told now, with its end.
        let missed =
            self.file.select(alert).filter(|_| alert.told == 0 && self.withheld_until(alert).is_none());
        let missed = missed.map(|selected| selected.channels).unwrap_or_default();
        if let Some(until) = self.crowded_until(alert, &missed) {
            return self.wake(until);
        }
        if self.is_full() {
            return;
        }
        let mut alert = alert.clone();
        alert.ended = Some(since);
        if !how.is_empty() {
            how.clone_into(&mut alert.reason);
        }
        let mut channels: BTreeSet<String> = alert.channels.keys().cloned().collect();
        if alert.told == 0 {
            channels = missed;
        }
        let is_muted = self.known.muted_until(&alert.subject, self.now).is_some();
        if !channels.is_empty() {
            // Who was told that it began is told that it is over, be it without a sound.
            let hours = self.file.quiet_hours.as_ref();
            let quiet = is_muted || hours.is_some_and(|quiet| quiet.until(self.now).is_some());
            self.told.entry((channels, Action::Over, quiet)).or_default().push(alert.clone());
        }
        self.keep(alert);
    }

    fn moment(&mut self, moment: &Condition) {
        let Some(selected) = self.file.select_for(&moment.alert, &moment.own) else { return };
        let (id, severity) = (self.next, selected.severity);
        let alert = Alert { id, severity, ended: Some(self.now), told: 1, ..moment.alert.clone() };
        let is_muted = self.known.muted_until(&alert.subject, self.now).is_some();
        if is_muted || self.alerts.len() >= ALERTS_PER_DECISION || self.bytes >= ALERT_BYTES_PER_DECISION {
            return;
        }
        self.next += 1;
        self.told.entry((selected.channels, Action::Began, true)).or_default().push(alert.clone());
        self.keep(alert);
    }

    fn keep(&mut self, alert: Alert) {
        let texts =
            alert.details.iter().map(String::len).sum::<usize>() + alert.summary.len() + alert.tail.len();
        self.bytes += texts + ALERT_BYTES_BESIDE_TEXTS;
        self.alerts.push(alert);
    }

    fn finish(self, life: &str) -> Decision {
        let Self { mut alerts, told, wake_at, now, known, file, .. } = self;
        let mut last_message = known.last_message;
        let mut messages = Vec::new();
        for ((channels, action, quiet), mut alerts) in told {
            alerts.sort_by_key(|alert| (std::cmp::Reverse(alert.severity), alert.id));
            let is_manager =
                |name: &String| matches!(file.channels.get(name), Some(Channel::Alertmanager(_)));
            // An Alertmanager keeps each alert for itself, and must hear of its end: to it none is only a number.
            let (managers, people): (BTreeSet<String>, BTreeSet<String>) =
                channels.into_iter().partition(is_manager);
            let mut post = |channels: &BTreeSet<String>, alerts: &[Alert], more: usize| {
                last_message += 1;
                let id = format!("{life}-{last_message}");
                let alerts = alerts.to_vec();
                messages.push((
                    channels.clone(),
                    Message { id, action, at: now, quiet, alerts, more, dropped: 0 },
                ));
            };
            if !managers.is_empty() {
                alerts.chunks(ALERTS_PER_MESSAGE).for_each(|some| post(&managers, some, 0));
            }
            if !people.is_empty() {
                let named = &alerts[..alerts.len().min(ALERTS_PER_MESSAGE)];
                post(&people, named, alerts.len() - named.len());
            }
        }
        // The failure's event has its output; of many together nobody reads it, and all must fit into one command.
        alerts.iter_mut().skip(ALERTS_PER_MESSAGE).for_each(|alert| alert.tail.clear());
        let change = (!alerts.is_empty()).then_some(AlertChange::Tell {
            alerts,
            messages,
            last_message,
            after: known.last_message,
        });
        Decision { change, wake_at }
    }
}

/// Returns when people are reminded next, who were told first and last then. The last of the times goes on for ever.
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

/// What people were told, and said, stays.
fn carry_over(alert: &mut Alert, before: &Alert) {
    alert.id = before.id;
    alert.since = before.since;
    alert.told = before.told;
    (alert.first_told, alert.last_told) = (before.first_told, before.last_told);
    alert.channels.clone_from(&before.channels);
    alert.escalated = before.escalated;
    alert.acknowledged.clone_from(&before.acknowledged);
}

#[cfg(test)]
mod tests;
