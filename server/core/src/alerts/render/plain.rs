//! Renders plain text, for email and as the base of the other formats.

use std::time::Duration;

use proto::model::{Action, Alert, AlertKind, AlertSubject, Message, Reason, Severity};
use proto::time::Timestamp;

use super::Templated;

/// Maximum number of names in a title. The remaining alerts are only counted.
const MAX_TITLE_NAMES: usize = 3;

/// Returns a one-line description of an alert.
#[must_use]
pub fn headline(message: &Message, alert: &Alert) -> String {
    let duration = |until: Timestamp| format_duration(until.since(alert.since));
    let name = match &alert.subject {
        AlertSubject::Job(key) => key.to_string(),
        other => other.to_string(),
    };
    match message.action {
        Action::Firing | Action::SeverityRaised | Action::Test => alert.summary.clone(),
        Action::Repeat => format!("still firing after {}: {}", duration(message.at), alert.summary),
        Action::Escalated => format!("not acknowledged after {}: {}", duration(message.at), alert.summary),
        Action::Resolved => {
            let duration = duration(alert.ended.unwrap_or(message.at));
            match (alert.kind, alert.reason) {
                (AlertKind::MassLoss, _) => {
                    format!("rescheduling resumed {duration} after the loss of many nodes")
                }
                (AlertKind::NodeLost, Reason::Purged) => {
                    format!("{name} was purged after being lost for {duration}")
                }
                (AlertKind::NodeLost, _) => format!("{name} is back after {duration}"),
                (AlertKind::ForeignWriter, _) if alert.job.is_none() => {
                    format!("the second {name} has ended after {duration}; check the job's data")
                }
                (_, how) if how.is_final() => format!("{name} is {how} after failing for {duration}"),
                _ => format!("{name} recovered after {duration}"),
            }
        }
    }
}

/// Formats a duration in its two largest units: `42s`, `4m 10s`, `2h 5m`, `3d 4h`.
fn format_duration(time: Duration) -> String {
    let seconds = time.as_secs().max(1);
    let (whole, unit, rest, small) = match seconds {
        0..60 => return format!("{seconds}s"),
        60..3600 => (seconds / 60, 'm', seconds % 60, 's'),
        3600..86_400 => (seconds / 3600, 'h', seconds % 3600 / 60, 'm'),
        _ => (seconds / 86_400, 'd', seconds % 86_400 / 3600, 'h'),
    };
    if rest == 0 { format!("{whole}{unit}") } else { format!("{whole}{unit} {rest}{small}") }
}

/// Returns the colored icon for an alert's severity, or green if the alert is resolved.
pub(super) const fn icon(message: &Message, alert: &Alert) -> &'static str {
    match (message.action, alert.severity) {
        (Action::Resolved, _) => "🟢",
        (_, Severity::Critical) => "🔴",
        (_, Severity::Warning) => "🟠",
        (_, Severity::Info) => "🔵",
    }
}

/// Returns a one-line title for a message: the headline of its only alert, or a list of names.
#[must_use]
pub fn title(message: &Message) -> String {
    if let [alert] = &message.alerts[..]
        && message.more == 0
    {
        return headline(message, alert);
    }
    let label = |alert: &Alert| alert.job.clone().or_else(|| alert.subject.label()).unwrap_or_default();
    let mut names: Vec<String> = message.alerts.iter().take(MAX_TITLE_NAMES).map(label).collect();
    let all = message.alerts.len() + message.more;
    let more = if all > names.len() { format!(" and {} more", all - names.len()) } else { String::new() };
    names.dedup();
    let status = match message.action {
        _ if message.alerts.iter().all(|alert| alert.kind.is_one_shot()) => "started or stopped",
        Action::Resolved => "recovered",
        Action::Repeat => "are still failing",
        Action::Escalated => "are still failing and have not been acknowledged",
        _ => "are failing",
    };
    format!("{}{more} {status}", names.join(", "))
}

/// Renders a message as plain text, unless a template has produced its text.
#[must_use]
pub fn plain(templated: &Templated, message: &Message) -> String {
    if let Some(text) = templated.text() {
        return text;
    }
    let mut out = Vec::new();
    for alert in &message.alerts {
        out.push(headline(message, alert));
        if !matches!(message.action, Action::Resolved) {
            out.extend(alert.details.iter().map(|line| format!("  {line}")));
            out.extend(alert.tail.lines().map(|line| format!("  | {line}")));
        }
        out.push(footer(alert));
        out.extend(templated.urls(alert).cloned());
        out.push(String::new());
    }
    out.extend(omission_notes(message));
    out.join("\n")
}

/// Returns the suggested next command and the alert id for `alert ack`.
pub(super) fn footer(alert: &Alert) -> String {
    let number = (alert.id > 0).then(|| format!("#{}", alert.id));
    let next = Some(alert.next.clone()).filter(|next| !next.is_empty());
    next.into_iter().chain(number).collect::<Vec<_>>().join(" · ")
}

/// Returns lines that report the number of omitted alerts and dropped messages.
pub(super) fn omission_notes(message: &Message) -> Vec<String> {
    let more = (message.more > 0).then(|| format!("and {} more: minijob alert list", message.more));
    let dropped = (message.dropped > 0).then(|| {
        let dropped = message.dropped;
        format!("{dropped} earlier messages were dropped because delivery to this channel was failing: minijob alert history")
    });
    more.into_iter().chain(dropped).collect()
}
