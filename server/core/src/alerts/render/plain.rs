//! Renders plain text, for email and as the base of the other formats.

use std::time::Duration;

use jobspec::alertfile::Alerting;
use proto::model::{Action, Alert, AlertKind, Message, Severity};
use proto::time::Timestamp;

use super::{facts_of, worded};

/// Names in a title; the rest are a number.
const NAMED: usize = 3;

/// What is said of an alert in one line.
#[must_use]
pub fn headline(message: &Message, alert: &Alert) -> String {
    let lasted = |until: Timestamp| rough(until.since(alert.since));
    let name = alert.subject.strip_prefix("job ").unwrap_or(&alert.subject);
    let name = name.strip_prefix("default/").unwrap_or(name);
    match message.action {
        Action::Began | Action::Worse => alert.summary.clone(),
        Action::Lasts => format!("still, for {}: {}", lasted(message.at), alert.summary),
        Action::Escalated => {
            format!("nobody has acknowledged this for {}: {}", lasted(message.at), alert.summary)
        }
        Action::Over => {
            let lasted = lasted(alert.ended.unwrap_or(message.at));
            match (alert.kind, alert.reason.as_str()) {
                (AlertKind::MassLoss, _) => {
                    format!(
                        "what many nodes ran that were lost together is not held back any more, after {lasted}"
                    )
                }
                (AlertKind::NodeLost, "purged") => format!("{name} is forgotten; it was lost for {lasted}"),
                (AlertKind::NodeLost, _) => format!("{name} is back after {lasted}"),
                (_, how @ ("stopped" | "complete" | "purged")) => {
                    format!("{name} is {how}; it had failed for {lasted}")
                }
                // Nobody has heard of it yet.
                _ if alert.told == 0 => format!("{}; well again after {lasted}", alert.summary),
                _ => format!("{name} is well again after {lasted}"),
            }
        }
        Action::Test => alert.summary.clone(),
    }
}

/// Says how long something took, in its two largest units: `42s`, `4m 10s`, `2h 5m`, `3d 4h`.
fn rough(time: Duration) -> String {
    let seconds = time.as_secs().max(1);
    let (whole, unit, rest, small) = match seconds {
        0..60 => return format!("{seconds}s"),
        60..3600 => (seconds / 60, 'm', seconds % 60, 's'),
        3600..86_400 => (seconds / 3600, 'h', seconds % 3600 / 60, 'm'),
        _ => (seconds / 86_400, 'd', seconds % 86_400 / 3600, 'h'),
    };
    if rest == 0 { format!("{whole}{unit}") } else { format!("{whole}{unit} {rest}{small}") }
}

/// What tells at a glance how much it matters.
pub(super) const fn sign(message: &Message, alert: &Alert) -> &'static str {
    match (message.action, alert.severity) {
        (Action::Over, _) => "🟢",
        (_, Severity::Critical) => "🔴",
        (_, Severity::Warning) => "🟠",
        (_, Severity::Info) => "🔵",
    }
}

/// Says a message in one line.
#[must_use]
pub fn title(message: &Message) -> String {
    if let [alert] = &message.alerts[..]
        && message.more == 0
    {
        return headline(message, alert);
    }
    let label = |alert: &Alert| {
        alert
            .job
            .clone()
            .unwrap_or_else(|| alert.subject.split_once(' ').map_or("", |(_, name)| name).to_owned())
    };
    let names: Vec<String> = message.alerts.iter().take(NAMED).map(label).collect();
    let all = message.alerts.len() + message.more;
    let more = if all > names.len() { format!(" and {} more", all - names.len()) } else { String::new() };
    let what = match message.action {
        Action::Over => "are well again",
        Action::Lasts => "still fail",
        Action::Escalated => "still fail, and nobody has acknowledged that",
        _ => "fail",
    };
    format!("{}{more} {what}", names.join(", "))
}

/// Says a message in full, as the file words it or as follows from it.
#[must_use]
pub fn plain(file: &Alerting, kind: &str, message: &Message) -> String {
    if let Some(texts) = worded(file, kind, message, str::to_owned) {
        return texts.join("\n\n");
    }
    let mut out = Vec::new();
    for alert in &message.alerts {
        out.push(headline(message, alert));
        if !matches!(message.action, Action::Over) {
            out.extend(alert.details.iter().map(|line| format!("  {line}")));
            out.extend(alert.tail.lines().map(|line| format!("  | {line}")));
        }
        out.push(foot(alert));
        out.extend(link(file, message, alert));
        out.push(String::new());
    }
    out.extend(rest(message));
    out.join("\n")
}

/// What can be done, and the number that `alert ack` takes.
pub(super) fn foot(alert: &Alert) -> String {
    let number = (alert.id > 0).then(|| format!("#{}", alert.id));
    let next = Some(alert.next.clone()).filter(|next| !next.is_empty());
    next.into_iter().chain(number).collect::<Vec<_>>().join(" · ")
}

/// Where more is to be found, as the file says.
pub(super) fn link(file: &Alerting, message: &Message, alert: &Alert) -> Option<String> {
    file.link.as_ref()?;
    facts_of(file, message, alert).remove("link").filter(|link| !link.is_empty())
}

/// What a message does not name.
pub(super) fn rest(message: &Message) -> Vec<String> {
    let more = (message.more > 0).then(|| format!("and {} more: minijob alert list", message.more));
    let dropped = (message.dropped > 0).then(|| {
        let dropped = message.dropped;
        format!("{dropped} messages before this one were dropped, because this channel took none: minijob alert history")
    });
    more.into_iter().chain(dropped).collect()
}
