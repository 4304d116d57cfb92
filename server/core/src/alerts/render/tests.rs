use proto::model::{Action, Alert, AlertKind, Message, Severity};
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

#[test]
fn markup_in_values_is_escaped() {
    let text = telegram(&Templated::default(), &message(Action::Firing, vec![alert(1, HOSTILE)]));
    assert!(
        text.contains("<b>my_web *x* `y` [a](b) &lt;b&gt;&amp;amp; \\ \"q\" ~|{}!.-=+#&gt;</b>"),
        "{text}"
    );
    let texts = vec![format!("*{0}* _is_ `{0}` 1 < 2 * 3", mask_markdown(HOSTILE))];
    let templated = Templated { texts, ..Templated::default() };
    let text = telegram(&templated, &message(Action::Firing, vec![alert(1, HOSTILE)]));
    let shown = "my_web *x* `y` [a](b) &lt;b&gt;&amp;amp; \\ \"q\" ~|{}!.-=+#&gt;";
    assert_eq!(text, format!("<b>{shown}</b> <i>is</i> <code>{shown}</code> 1 &lt; 2 * 3"));
}

#[test]
fn long_message_drops_output_before_alerts() {
    let long = Alert { tail: "x".repeat(1000), ..alert(1, "it fails") };
    let text = telegram(&Templated::default(), &message(Action::Firing, vec![long; 20]));
    assert!(!text.contains("xxx") && text.matches("it fails").count() == 20);
    let longer = alert(1, &"y".repeat(900));
    let text = telegram(&Templated::default(), &message(Action::Firing, vec![longer; 20]));
    assert!(text.encode_utf16().count() <= 4096 && text.contains("and 16 more"), "{text}");
}

#[test]
fn recovery_title_names_subject_and_duration() {
    let ended = Some("2026-01-01T00:04:10Z".parse().expect("a time"));
    let over = message(
        Action::Resolved,
        vec![Alert { ended, notification_count: 1, ..alert(1, "j1: exit code 1") }],
    );
    assert_eq!(title(&over), "j1 recovered after 4m 10s");
    let node = Alert {
        kind: AlertKind::NodeLost,
        subject: proto::model::AlertSubject::Node("n2".into()),
        ended,
        ..alert(1, "")
    };
    assert_eq!(title(&message(Action::Resolved, vec![node])), "node n2 is back after 4m 10s");
}

#[test]
fn title_summarizes_many_alerts() {
    let many = message(Action::Firing, (1..=5).map(|id| alert(id, "x")).collect());
    assert_eq!(title(&Message { more: 95, ..many }), "j1, j2, j3 and 97 more are failing");
}

#[test]
fn alertmanager_alert_resolves_under_its_original_labels() {
    let began = alertmanager(&message(Action::Firing, vec![alert(1, "x")]));
    let worse = Alert { severity: Severity::Critical, node: Some("n3".into()), ..alert(1, "y") };
    let worse = Alert { notified_severity: Some(Severity::Warning), ..worse };
    let over = alertmanager(&message(Action::Resolved, vec![worse]));
    let ended = over.as_array().into_iter().flatten().find(|alert| alert["labels"] == began[0]["labels"]);
    let ended = ended.expect("the alert also ends under its original severity");
    assert!(began[0]["endsAt"].as_str() > ended["endsAt"].as_str());
}

#[test]
fn alertmanager_gets_new_labels_for_a_new_cause_and_ends_the_old_ones() {
    let first = alertmanager(&message(Action::Firing, vec![Alert { updates: 1, ..alert(1, "x") }]));
    let known = Alert { notified_severity: Some(Severity::Warning), ..alert(1, "y") };
    let second = alertmanager(&message(Action::Firing, vec![Alert { updates: 2, ..known.clone() }]));
    assert_ne!(second[0]["labels"], first[0]["labels"]);
    assert_eq!(
        (&second[1]["labels"], &second[1]["endsAt"]),
        (&first[0]["labels"], &"2026-01-01T00:05:00.000Z".into())
    );
    let reminder = alertmanager(&message(Action::Repeat, vec![Alert { updates: 2, ..known }]));
    assert_eq!((&reminder[0]["labels"], reminder.get(1)), (&second[0]["labels"], None));
}

#[test]
fn every_format_links_to_the_page_of_the_subject() {
    let job = Alert { node: Some("n1".into()), ..alert(7, "x") };
    let node = Alert { job: None, ..job.clone() };
    let other = Alert { node: None, ..node.clone() };
    for (alert, path) in [
        (Alert { reason: proto::model::Reason::Purged, ..job.clone() }, "/ui/alerts/7"),
        (Alert { id: 0, kind: AlertKind::NoLeader, ..other.clone() }, "/ui/cluster"),
        (Alert { id: 0, kind: AlertKind::Test, ..other.clone() }, "/ui/alerts"),
        (job, "/ui/jobs/default/j7"),
        (node, "/ui/nodes/n1"),
        (other, "/ui/alerts/7"),
    ] {
        let unlinked = message(Action::Firing, vec![alert]);
        assert_eq!(with_urls(&unlinked, ""), unlinked);
        assert_eq!(alertmanager(&unlinked)[0].get("generatorURL"), None);
        let (linked, url) = (with_urls(&unlinked, "https://a"), format!("https://a{path}"));
        assert_eq!(alertmanager(&linked)[0]["generatorURL"], url);
        let none = Templated::default();
        let slack = slack(&none, &linked)["text"].as_str().expect("a text").to_owned();
        for text in [plain(&none, &linked), telegram(&none, &linked), slack] {
            assert!(text.lines().any(|line| line == url), "{text}");
        }
    }
}
