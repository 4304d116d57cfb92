use serde_json::{Value, json};
use support::cluster::Cluster;
use support::job;
use support::receivers::alertmanager::Alertmanager;
use support::receivers::smtp::Smtp;
use support::receivers::webhook::{ReceivedRequest, Webhook};
use support::wait::{DEFAULT_TIMEOUT, until};

/// Covers STARTTLS and implicit TLS against a real SMTP server. A wrong password is reported immediately.
#[test]
fn email_is_delivered_with_tls_and_login() {
    let (cluster, smtp) = (Cluster::start(1), Smtp::start());
    std::fs::write(cluster.dir().join("pass"), smtp.password()).expect("writable");
    std::fs::write(cluster.dir().join("wrong"), "wrong").expect("writable");
    let ca = smtp.ca_file().to_string_lossy().into_owned();
    let add = |name: &str, port: u16, password: &str, tls: &str| {
        let file = format!(
            "channels: {{{name}: {{email: {{smtp: \"localhost:{port}\", tls: {tls}, user: {}, password_file: {password}, ca_file: {ca}, from: minijob@example.com, to: [ops@example.com]}}}}}}\n",
            smtp.user()
        );
        std::fs::write(cluster.dir().join("alerts.yml"), file).expect("writable");
        let applied = cluster.run(&["alert", "apply", "alerts.yml"]);
        assert_eq!(applied.code, 0, "{applied:?}");
        cluster.run(&["alert", "test", name])
    };
    let refused = add("mail", smtp.starttls(), "wrong", "starttls");
    assert!(refused.code != 0 && refused.stderr.contains("cannot deliver the notification"), "{refused:?}");
    for (port, tls) in [(smtp.starttls(), "starttls"), (smtp.tls(), "always")] {
        let delivered = add("mail", port, "pass", tls);
        assert_eq!(delivered.code, 0, "{tls}: {delivered:?}");
    }
    cluster.submit(&job::batch("nightly", "echo 'disk is full' >&2; exit 9"));
    let mail = smtp.wait_for("the failure", |mail| mail.contains("nightly") && mail.contains("exit code 9"));
    assert!(mail.contains("Subject: [minijob] ") && mail.contains("disk is full"), "{mail}");
    assert!(mail.contains("ops@example.com") && mail.contains("Message-ID: <"), "{mail}");
}

/// Receivers such as ntfy take the title of a notification from a header.
#[test]
fn webhook_header_can_contain_utf8() {
    let (cluster, hook) = (Cluster::start(0), Webhook::start());
    let file =
        json!({"channels": {"ntfy": {"webhook": {"url": hook.url("/"), "headers": {"Title": "Störung"}}}}});
    std::fs::write(cluster.dir().join("alerts.yml"), file.to_string()).expect("writable");
    let applied = cluster.run(&["alert", "apply", "alerts.yml"]);
    assert_eq!(applied.code, 0, "{applied:?}");

    let delivered = cluster.run(&["alert", "test", "ntfy"]);

    assert_eq!(delivered.code, 0, "{delivered:?}");
    assert_eq!(hook.requests()[0].headers["title"], "Störung");
}

/// Uses a real Alertmanager, which forwards the resolution to a webhook.
#[test]
fn alertmanager_receives_firing_and_resolved_alerts() {
    let (cluster, pager) = (Cluster::start(1), Webhook::start());
    let manager = Alertmanager::start(&pager);
    let added = cluster.run(&["alert", "add", "alertmanager", &manager.url()]);
    assert_eq!(added.code, 0, "{added:?}");
    cluster.submit(&job::batch("nightly", "exit 9"));
    until(DEFAULT_TIMEOUT, "the alert fires", || {
        let alerts = manager.alerts();
        let fires = alerts.as_array().into_iter().flatten().any(|alert| alert["labels"]["job"] == "nightly");
        if fires { Ok(()) } else { Err(alerts.to_string()) }
    });
    assert_eq!(cluster.run(&["stop", "nightly"]).code, 0);
    pager.wait_for("the resolution", |request| {
        let text = String::from_utf8_lossy(&request.body);
        text.contains("\"resolved\"") && text.contains("nightly")
    });
}

/// Task output is escaped, so that it cannot inject Slack markup.
#[test]
fn slack_messages_escape_task_output() {
    let (cluster, hook) = (Cluster::start(1), Webhook::start());
    std::fs::write(cluster.dir().join("slack.url"), hook.url("/services/T0/B0/x")).expect("writable");
    let added = cluster.run(&["alert", "add", "slack", "--url-file", "slack.url"]);
    assert_eq!(added.code, 0, "{added:?}");
    cluster.submit(&job::batch("nightly", "echo '<!channel> ``` *broke*' >&2; exit 9"));
    let text = |request: &ReceivedRequest| {
        let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
        body["text"].as_str().unwrap_or_default().to_owned()
    };
    let firing = text(&hook.wait_for("the failure", |request| text(request).contains("nightly")));
    assert!(firing.starts_with("🔴 *") || firing.starts_with("🟠 *"), "{firing}");
    assert!(firing.contains("exit code 9") && firing.contains("&lt;!channel&gt; ''' *broke*"), "{firing}");
    assert_eq!(cluster.run(&["stop", "nightly"]).code, 0);
    let resolved = text(&hook.wait_for("the resolution", |request| text(request).contains("🟢")));
    assert!(resolved.contains("nightly is stopped"), "{resolved}");
}

/// A command channel receives the notification on stdin and its first alert in environment variables. If the
/// command fails, it is retried with the same notification.
#[test]
fn command_channel_is_retried_until_it_succeeds() {
    let cluster = Cluster::start(1);
    let (received, fail_flag) = (cluster.dir().join("received"), cluster.dir().join("fail"));
    let script = format!(
        "cat > /dev/null; echo \"$MINIJOB_ALERT_MESSAGE $MINIJOB_ALERT_STATE $MINIJOB_ALERT_JOB: $MINIJOB_ALERT_SUMMARY\" >> {}; [ ! -e {} ]",
        received.display(),
        fail_flag.display()
    );
    let file = json!({"channels": {"page": {"command": ["/bin/sh", "-c", script]}}});
    std::fs::write(cluster.dir().join("alerts.yml"), file.to_string()).expect("writable");
    let applied = cluster.run(&["alert", "apply", "alerts.yml"]);
    assert_eq!(applied.code, 0, "{applied:?}");
    let lines = |description: &str, min_count: usize| {
        until(DEFAULT_TIMEOUT, description, || {
            let logs = std::fs::read_to_string(&received).unwrap_or_default();
            let lines: Vec<String> = logs.lines().map(str::to_owned).collect();
            if lines.len() >= min_count { Ok(lines) } else { Err(logs) }
        })
    };
    std::fs::write(&fail_flag, "").expect("writable");
    cluster.submit(&job::batch("nightly", "exit 9"));
    let attempts = lines("a second attempt", 2);
    assert!(attempts[0].contains("nightly") && attempts[0].contains("exit code 9"), "{attempts:?}");
    assert_eq!(attempts[0], attempts[1], "the same message");
    std::fs::remove_file(&fail_flag).expect("exists");
    assert_eq!(cluster.run(&["stop", "nightly"]).code, 0);
    until(DEFAULT_TIMEOUT, "the resolution", || {
        let logs = lines("a notification", 1);
        let last = logs.last().cloned().unwrap_or_default();
        if last.contains("nightly is stopped") { Ok(()) } else { Err(last) }
    });
}
