use jobspec::alertfile;
use proto::model::{Action, AlertKind, Severity};
use proto::time::Timestamp;

use super::*;

const HOSTILE: &str = "my_web *x* `y` [a](b) <b>&amp; \\ \"q\" ~|{}!.-=+#>";

fn alert(id: u64, summary: &str) -> Alert {
    let json = serde_json::json!({
        "id": id, "subject": format!("job default/j{id}"), "kind": "task_failed", "severity": "warning", "namespace": "default",
        "job": format!("j{id}"), "since": "2026-01-01T00:00:00Z", "summary": summary, "tail": "line <1>", "next": "minijob why j",
    });
    serde_json::from_value(json).expect("an alert")
}

fn message(action: Action, alerts: Vec<Alert>) -> Message {
    let at = "2026-01-01T00:05:00Z".parse::<Timestamp>().expect("a time");
    Message { id: "a-1".into(), action, at, quiet: false, alerts, more: 0, dropped: 0 }
}

fn file(template: &str) -> Alerting {
    let quoted = serde_json::json!(template);
    alertfile::read("a", &format!("templates: {{telegram: {quoted}, slack: {quoted}}}")).expect("a file")
}

#[test]
fn what_a_value_holds_is_shown_as_it_is() {
    let text = telegram(&Alerting::default(), &message(Action::Began, vec![alert(1, HOSTILE)]));
    assert!(
        text.contains("<b>my_web *x* `y` [a](b) &lt;b&gt;&amp;amp; \\ \"q\" ~|{}!.-=+#&gt;</b>"),
        "{text}"
    );
    let own = file("*{{ summary }}* _is_ `{{ summary }}` 1 < 2 * 3");
    let text = telegram(&own, &message(Action::Began, vec![alert(1, HOSTILE)]));
    let shown = "my_web *x* `y` [a](b) &lt;b&gt;&amp;amp; \\ \"q\" ~|{}!.-=+#&gt;";
    assert_eq!(text, format!("<b>{shown}</b> <i>is</i> <code>{shown}</code> 1 &lt; 2 * 3"));
}

#[test]
fn what_is_too_long_loses_what_matters_least() {
    let long = Alert { tail: "x".repeat(1000), ..alert(1, "it fails") };
    let text = telegram(&Alerting::default(), &message(Action::Began, vec![long; 20]));
    assert!(!text.contains("xxx") && text.matches("it fails").count() == 20);
    let longer = alert(1, &"y".repeat(900));
    let text = telegram(&Alerting::default(), &message(Action::Began, vec![longer; 20]));
    assert!(text.encode_utf16().count() <= 4096 && text.contains("and 16 more"), "{text}");
}

#[test]
fn a_recovery_says_what_is_well_and_after_how_long() {
    let ended = Some("2026-01-01T00:04:10Z".parse().expect("a time"));
    let over = message(Action::Over, vec![Alert { ended, told: 1, ..alert(1, "j1: exit code 1") }]);
    assert_eq!(title(&over), "j1 is well again after 4m 10s");
    let missed = message(Action::Over, vec![Alert { ended, ..alert(1, "j1: exit code 1") }]);
    assert_eq!(title(&missed), "j1: exit code 1; well again after 4m 10s", "nobody had heard of it");
    let node = Alert { kind: AlertKind::NodeLost, subject: "node n2".into(), ended, ..alert(1, "") };
    assert_eq!(title(&message(Action::Over, vec![node])), "node n2 is back after 4m 10s");
}

#[test]
fn many_are_one_title() {
    let many = message(Action::Began, (1..=5).map(|id| alert(id, "x")).collect());
    assert_eq!(title(&Message { more: 95, ..many }), "j1, j2, j3 and 97 more fail");
}

#[test]
fn an_alert_ends_under_the_labels_that_it_began_with() {
    let began = alertmanager(&message(Action::Began, vec![alert(1, "x")]));
    let worse = Alert { severity: Severity::Critical, node: Some("n3".into()), ..alert(1, "y") };
    let over = alertmanager(&message(Action::Over, vec![worse]));
    let ended = over.as_array().into_iter().flatten().find(|alert| alert["labels"] == began[0]["labels"]);
    let ended = ended.expect("also under the severity that it had");
    assert!(began[0]["endsAt"].as_str() > ended["endsAt"].as_str());
}
