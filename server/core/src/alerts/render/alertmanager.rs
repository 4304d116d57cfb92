//! Renders alerts for version 2 of the Alertmanager API.

use std::time::Duration;

use proto::model::{Action, Alert, Message, Severity};
use proto::time::Timestamp;
use serde_json::{Value, json};

/// How long Alertmanager keeps an alert that is not sent again. Must exceed the interval between reminders.
const ALERT_TTL: Duration = Duration::from_hours(8 * 24);
/// How long Alertmanager keeps a test alert.
const TEST_ALERT_TTL: Duration = Duration::from_secs(60);

/// Renders a message as an Alertmanager request body.
///
/// Alertmanager identifies an alert by its labels, and does not notify again while they stay the same. The labels
/// therefore include the number of the update. When they change, the body also ends the alert under the old ones.
#[must_use]
pub fn alertmanager(message: &Message) -> Value {
    let render = |alert: &Alert| {
        let ends = match message.action {
            Action::Resolved => alert.ended.unwrap_or(message.at),
            Action::Test => message.at.plus(TEST_ALERT_TTL),
            _ => message.at.plus(ALERT_TTL),
        };
        let present = (alert.updates, alert.severity);
        let is_update = matches!(message.action, Action::Firing | Action::SeverityRaised);
        let last_update = alert.updates.saturating_sub(is_update.into());
        let before =
            alert.notified_severity.map(|severity| (last_update, severity)).filter(|it| *it != present);
        let before = before.map(|labels| alert_json(alert, labels, message.at));
        std::iter::once(alert_json(alert, present, ends)).chain(before).collect::<Vec<_>>()
    };
    message.alerts.iter().flat_map(render).collect()
}

fn alert_json(alert: &Alert, (update, severity): (u32, Severity), ends: Timestamp) -> Value {
    let mut labels = serde_json::Map::new();
    let mut label = |name: &str, text: Option<&str>| {
        if let Some(text) = text.filter(|text| !text.is_empty()) {
            labels.insert(name.to_owned(), json!(text));
        }
    };
    label("alertname", Some("minijob"));
    label("subject", Some(&alert.subject.to_string()));
    label("severity", Some(severity.as_str()));
    label("namespace", alert.namespace.as_deref());
    label("job", alert.job.as_deref());
    // Job alerts have no `node` label, so a job that fails on several nodes in turn remains one alert.
    label("node", alert.node.as_deref().filter(|_| alert.job.is_none()));
    label("alert_id", Some(&alert.id.to_string()));
    label("update", Some(&update.to_string()));
    let mut json = json!({
        "labels": labels,
        "annotations": {
            "summary": alert.summary,
            "description": alert.details.join("\n"),
            "kind": alert.kind.as_str(),
            "output": alert.tail,
            "next": alert.next,
        },
        "startsAt": alert.since,
        "endsAt": ends,
    });
    if !alert.url.is_empty() {
        json["generatorURL"] = json!(alert.url);
    }
    json
}
