//! Renders alerts for version 2 of the Alertmanager API.

use std::time::Duration;

use proto::model::{Action, Alert, Message, Severity};
use proto::time::Timestamp;
use serde_json::{Value, json};

/// What is not told again ends there after this time: longer than the time between two reminders.
const KEPT: Duration = Duration::from_secs(8 * 24 * 3600);
/// What only tries it out is over soon.
const TRIED_OUT: Duration = Duration::from_secs(60);

/// Says a message as the body of a request. To an Alertmanager an alert is its labels, and routes go by its severity: where that changes the one before ends.
#[must_use]
pub fn alertmanager(message: &Message) -> Value {
    let of = |alert: &Alert| {
        let ends = match message.action {
            Action::Over => alert.ended.unwrap_or(message.at),
            Action::Test => message.at.plus(TRIED_OUT),
            _ => message.at.plus(KEPT),
        };
        let present = said(alert, alert.severity, ends);
        let changed = matches!(message.action, Action::Worse | Action::Over);
        let others = Severity::ALL.into_iter().filter(|other| changed && *other != alert.severity);
        let before: Vec<Value> = others.map(|other| said(alert, other, message.at)).collect();
        std::iter::once(present).chain(before).collect::<Vec<_>>()
    };
    message.alerts.iter().flat_map(of).collect()
}

fn said(alert: &Alert, severity: Severity, ends: Timestamp) -> Value {
    let mut labels = serde_json::Map::new();
    let mut label = |name: &str, text: Option<&str>| {
        if let Some(text) = text.filter(|text| !text.is_empty()) {
            labels.insert(name.to_owned(), json!(text));
        }
    };
    label("alertname", Some("minijob"));
    label("subject", Some(&alert.subject));
    label("severity", Some(severity.word()));
    label("namespace", alert.namespace.as_deref());
    label("job", alert.job.as_deref());
    // A job fails on one node and then on another: that is no second alert.
    label("node", alert.node.as_deref().filter(|_| alert.job.is_none()));
    label("alert_id", Some(&alert.id.to_string()));
    json!({
        "labels": labels,
        "annotations": {
            "summary": alert.summary,
            "description": alert.details.join("\n"),
            "kind": alert.kind.word(),
            "output": alert.tail,
            "next": alert.next,
        },
        "startsAt": alert.since,
        "endsAt": ends,
    })
}
