//! Tracks the causes of an open alert: which ones last, which have returned, and which a channel has not been
//! notified of.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use jobspec::alertfile::Routing;
use proto::model::{Alert, AlertCause, AlertKind};
use proto::time::Timestamp;

use super::conditions::{Condition, MAX_CAUSES, MAX_LISTED, ObservedCause};
use crate::format::approx_duration;

/// The minimum time between an alert's last notification and the report that an outage has returned, indexed by
/// the number of earlier such reports. It limits a flapping service to one notification per hour.
const RETURN_DELAYS: [Duration; 4] =
    [Duration::ZERO, Duration::from_secs(60), Duration::from_secs(600), Duration::from_hours(1)];
/// A cause that has returned is reported once it has lasted this long, however often it has flapped.
const LASTING_RETURN: Duration = Duration::from_secs(300);
/// The same for a group without a healthy allocation.
const LASTING_OUTAGE: Duration = Duration::from_secs(60);
/// A group that serves for this long has recovered from its outage, even if the job has other problems.
const OUTAGE_GAP: Duration = Duration::from_secs(60);
/// A cause that ended this long ago is forgotten, so that it is new if it returns.
const CAUSE_RETENTION: Duration = Duration::from_hours(1);
/// With more related causes than this, such as exit codes of one task, further ones are reported together.
const RELATED_CAUSES: usize = 8;
/// The minimum time between an alert's last notification and the report of those further causes.
const RELATED_DELAY: Duration = Duration::from_secs(600);

/// Records that exactly the causes in `current` last now.
pub(super) fn observe(
    alert: &mut Alert,
    current: &[(&ObservedCause, Routing)],
    since: Timestamp,
    now: Timestamp,
) {
    // After a recovery, the alert reports the new incident and not the time since the first one.
    if !current.is_empty() && alert.causes.values().all(|cause| cause.recovered) {
        alert.since = current.iter().map(|(cause, _)| cause.alert.since).fold(since, Timestamp::min);
    }
    for (id, cause) in &mut alert.causes {
        if !current.iter().any(|(other, _)| other.id == *id) {
            cause.ended.get_or_insert(now);
        }
    }
    alert.causes.retain(|_, cause| {
        !is_settled(cause) || cause.ended.is_some_and(|at| now.since(at) < CAUSE_RETENTION)
    });
    for (cause, routing) in current {
        let stored = alert.causes.entry(cause.id.clone()).or_insert_with(|| new_cause(cause));
        if let Some(ended) = stored.ended.take() {
            let has_served =
                stored.kind == AlertKind::JobDown && cause.alert.since.since(ended) >= OUTAGE_GAP;
            let was_reported = stored.acknowledged || !stored.notified.is_empty();
            // An outage that is still to be reported stays one, even if the cause is now less serious.
            stored.outage &= stored.returned;
            stored.returned |= (stored.recovered || has_served) && was_reported;
            (stored.since, stored.recovered) = (cause.alert.since, false);
            stored.summary.clone_from(&cause.alert.summary);
        }
        stored.outage |= cause.is_outage;
        stored.severity = routing.severity;
        stored.channels.clone_from(&routing.channels);
    }
    while alert.causes.len() > 2 * MAX_CAUSES {
        let ended = alert.causes.iter().filter(|(_, cause)| cause.ended.is_some());
        // Settled causes go first, except for as many as `related_delay` needs to stay in effect.
        let keeps_settled = alert.causes.values().filter(|cause| is_settled(cause)).count() <= RELATED_CAUSES;
        let oldest =
            ended.min_by_key(|(_, cause)| (is_settled(cause) == keeps_settled, cause.outage, cause.ended));
        let Some(id) = oldest.map(|(id, _)| id.clone()) else { break };
        alert.causes.remove(&id);
    }
}

fn new_cause(cause: &ObservedCause) -> AlertCause {
    AlertCause {
        kind: cause.alert.kind,
        severity: cause.alert.severity,
        summary: cause.alert.summary.clone(),
        since: cause.alert.since,
        ended: None,
        recovered: false,
        outage: false,
        returned: false,
        repeats: 0,
        channels: BTreeSet::new(),
        notified: BTreeSet::new(),
        acknowledged: false,
    }
}

/// Records that the subject has had no problem since `since`.
pub(super) fn recover(alert: &mut Alert, since: Timestamp) {
    for cause in alert.causes.values_mut() {
        cause.ended.get_or_insert(since);
        cause.recovered = true;
    }
}

/// Returns whether a cause has ended and nothing about it is left to report.
fn is_settled(cause: &AlertCause) -> bool {
    cause.ended.is_some() && !(cause.returned && cause.outage) && unnotified(cause).next().is_none()
}

/// Returns the channels that have yet to be notified of a cause. A cause that has ended is still reported if a
/// delay kept it from all channels.
pub(super) fn unnotified(cause: &AlertCause) -> impl Iterator<Item = &String> {
    let is_due = !cause.acknowledged && (cause.ended.is_none() || cause.notified.is_empty());
    cause.channels.difference(&cause.notified).filter(move |_| is_due)
}

/// Turns the causes whose return is due to be reported into new ones, and returns when the next one is due.
/// `is_closing` cuts the delay short for outages, because the alert is about to be resolved.
pub(super) fn renew_returned(alert: &mut Alert, is_closing: bool, now: Timestamp) -> Option<Timestamp> {
    let last = alert.last_notified_at.unwrap_or_default();
    let renew = |cause: &mut AlertCause| {
        let delay = RETURN_DELAYS[(cause.repeats as usize).min(RETURN_DELAYS.len() - 1)];
        let as_outage = cause.outage.then(|| if is_closing { now } else { last.plus(delay) });
        let lasting = if cause.kind == AlertKind::JobDown { LASTING_OUTAGE } else { LASTING_RETURN };
        let as_lasting = cause.ended.is_none().then(|| cause.since.plus(lasting));
        let due = as_outage.into_iter().chain(as_lasting).min()?;
        if due > now {
            return Some(due);
        }
        (cause.returned, cause.acknowledged, cause.repeats) = (false, false, cause.repeats.saturating_add(1));
        cause.notified.clear();
        None
    };
    alert.causes.values_mut().filter(|cause| cause.returned).filter_map(renew).min()
}

/// Ends the acknowledgment of an alert that has a cause to report. Reminders and escalation start over.
pub(super) fn end_acknowledgment(alert: &mut Alert) {
    if alert.acknowledged.is_some() && alert.causes.values().any(|it| it.ended.is_none() && !it.acknowledged)
    {
        (alert.acknowledged, alert.first_notified_at, alert.escalated) = (None, None, false);
    }
}

/// Returns the time before which the cause `id` is not reported because it has many related causes.
pub(super) fn related_delay(alert: &Alert, id: &str) -> Option<Timestamp> {
    let (prefix, _) = id.split_once(':')?;
    let is_related = |other: &str| other.split_once(':').is_some_and(|(other, _)| other == prefix);
    let related =
        alert.causes.iter().filter(|(other, cause)| is_related(other) && !cause.notified.is_empty());
    alert.last_notified_at.filter(|_| related.count() >= RELATED_CAUSES).map(|at| at.plus(RELATED_DELAY))
}

/// Updates an alert's texts, kind and severity from the current condition of its subject.
///
/// The summary describes the most serious of the causes in `reported`, or else of all causes that last. The
/// details list the other causes.
pub fn describe(alert: &mut Alert, condition: Option<&Condition>, reported: &[String]) {
    let current = |id: &str| Some(&condition?.causes.iter().find(|cause| cause.id == id)?.alert);
    for (id, cause) in &mut alert.causes {
        if let Some(current) = current(id).filter(|_| cause.ended.is_none()) {
            cause.summary.clone_from(&current.summary);
        }
    }
    let lasts = |id: &str, cause: &AlertCause| {
        cause.ended.is_none() && (condition.is_none() || current(id).is_some())
    };
    let mut shown: Vec<_> =
        alert.causes.iter().filter(|(id, it)| reported.contains(id) || lasts(id, it)).collect();
    shown.sort_by_key(|(id, it)| {
        // A lost node is the reason for the other causes of its alert.
        let kind = (it.kind == AlertKind::NodeLost, it.kind);
        Reverse((reported.contains(id), it.ended.is_none(), it.severity, kind, it.since, it.ended))
    });
    // The cause of a failed run also ends when the next run fails, which is no recovery.
    let line = |cause: &AlertCause| match cause.ended.filter(|_| cause.kind != AlertKind::RunFailed) {
        Some(at) => format!("{}; this ended after {}", cause.summary, approx_duration(at.since(cause.since))),
        None => cause.summary.clone(),
    };
    let mut lines: Vec<String> = shown.iter().map(|(_, cause)| line(cause)).collect();
    lines.dedup();
    let first = shown.first().map(|(id, cause)| (current(id), cause.kind, cause.summary == alert.summary));
    alert.severity = shown.iter().map(|(_, cause)| cause.severity).max().unwrap_or(alert.severity);
    match first {
        Some((Some(source), kind, _)) => {
            copy_texts(alert, source);
            alert.kind = kind;
        }
        Some((None, kind, is_described)) => {
            (alert.kind, alert.details) = (kind, Vec::new());
            if !is_described {
                (alert.alloc, alert.task, alert.reason, alert.tail) = Default::default();
            }
        }
        // No cause counts yet, for example while a replacement starts.
        None => return condition.into_iter().for_each(|condition| copy_texts(alert, &condition.alert)),
    }
    alert.summary = lines.remove(0);
    let more = lines.len().saturating_sub(MAX_LISTED);
    alert.details.extend(lines.into_iter().take(MAX_LISTED));
    alert.details.extend((more > 0).then(|| format!("and {more} more")));
}

fn copy_texts(alert: &mut Alert, source: &Alert) {
    let Alert { summary, details, alloc, task, node, reason, tail, next, .. } = source.clone();
    (alert.summary, alert.details, alert.reason, alert.tail) = (summary, details, reason, tail);
    (alert.alloc, alert.task, alert.node, alert.next) = (alloc, task, node, next);
}
