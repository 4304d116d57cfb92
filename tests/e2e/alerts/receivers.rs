use serde_json::{Value, json};
use support::cluster::Cluster;
use support::job;
use support::receivers::alertmanager::Alertmanager;
use support::receivers::smtp::Smtp;
use support::receivers::webhook::{Got, Webhook};
use support::wait::{SOON, until};

/// A real mail server, by STARTTLS and by TLS from the first byte, with a login; a wrong password is told at once.
#[test]
fn mail_goes_by_a_real_server_with_tls_and_login() {
    let (cluster, smtp) = (Cluster::start(1), Smtp::start());
    std::fs::write(cluster.dir().join("pass"), smtp.password()).expect("ours");
    std::fs::write(cluster.dir().join("wrong"), "wrong").expect("ours");
    let ca = smtp.ca_file().to_string_lossy().into_owned();
    let add = |name: &str, port: u16, password: &str, tls: &str| {
        let file = format!(
            "channels: {{{name}: {{email: {{smtp: \"localhost:{port}\", tls: {tls}, user: {}, password_file: {password}, ca_file: {ca}, from: minijob@example.com, to: [ops@example.com]}}}}}}\n",
            smtp.user()
        );
        std::fs::write(cluster.dir().join("alerts.yml"), file).expect("ours");
        let applied = cluster.run(&["alert", "apply", "alerts.yml"]);
        assert_eq!(applied.code, 0, "{applied:?}");
        cluster.run(&["alert", "test", name])
    };
    let refused = add("mail", smtp.starttls(), "wrong", "starttls");
    assert!(refused.code != 0 && refused.stderr.contains("did not take the message"), "{refused:?}");
    for (port, tls) in [(smtp.starttls(), "starttls"), (smtp.tls(), "always")] {
        let taken = add("mail", port, "pass", tls);
        assert_eq!(taken.code, 0, "{tls}: {taken:?}");
    }
    cluster.submit(&job::batch("nightly", "echo 'disk is full' >&2; exit 9"));
    let mail = smtp.wait_for("the failure", |mail| mail.contains("nightly") && mail.contains("exit code 9"));
    assert!(mail.contains("Subject: [minijob] ") && mail.contains("disk is full"), "{mail}");
    assert!(mail.contains("ops@example.com") && mail.contains("Message-ID: <"), "{mail}");
}

/// A real Alertmanager groups, routes and silences; it is told of the end, too.
#[test]
fn an_alertmanager_is_told_of_beginning_and_end() {
    let (cluster, pager) = (Cluster::start(1), Webhook::start());
    let manager = Alertmanager::start(&pager);
    let added = cluster.run(&["alert", "add", "alertmanager", &manager.url()]);
    assert_eq!(added.code, 0, "{added:?}");
    cluster.submit(&job::batch("nightly", "exit 9"));
    until(SOON, "it fires", || {
        let alerts = manager.alerts();
        let fires = alerts.as_array().into_iter().flatten().any(|alert| alert["labels"]["job"] == "nightly");
        if fires { Ok(()) } else { Err(alerts.to_string()) }
    });
    assert_eq!(cluster.run(&["stop", "nightly"]).code, 0);
    pager.wait_for("it is resolved", |got| {
        let text = String::from_utf8_lossy(&got.body);
        text.contains("\"resolved\"") && text.contains("nightly")
    });
}

/// What speaks like Slack gets a text in its markup, which nothing that a task says can break out of.
#[test]
fn slack_is_told_in_its_own_markup() {
    let (cluster, hook) = (Cluster::start(1), Webhook::start());
    std::fs::write(cluster.dir().join("slack.url"), hook.url("/services/T0/B0/x")).expect("ours");
    let added = cluster.run(&["alert", "add", "slack", "--url-file", "slack.url"]);
    assert_eq!(added.code, 0, "{added:?}");
    cluster.submit(&job::batch("nightly", "echo '<!channel> ``` *broke*' >&2; exit 9"));
    let text = |got: &Got| {
        let body: Value = serde_json::from_slice(&got.body).unwrap_or_default();
        body["text"].as_str().unwrap_or_default().to_owned()
    };
    let began = text(&hook.wait_for("the failure", |got| text(got).contains("nightly")));
    assert!(began.starts_with("🔴 *") || began.starts_with("🟠 *"), "{began}");
    assert!(began.contains("exit code 9") && began.contains("&lt;!channel&gt; ''' *broke*"), "{began}");
    assert_eq!(cluster.run(&["stop", "nightly"]).code, 0);
    let over = text(&hook.wait_for("its end", |got| text(got).contains("🟢")));
    assert!(over.contains("nightly is stopped"), "{over}");
}

/// A program has the message at its input and its first alert in variables; one that fails is asked again with the same message.
#[test]
fn a_program_is_told_until_it_has_taken_the_message() {
    let cluster = Cluster::start(1);
    let (told, refuses) = (cluster.dir().join("told"), cluster.dir().join("refuses"));
    let script = format!(
        "cat > /dev/null; echo \"$MINIJOB_ALERT_MESSAGE $MINIJOB_ALERT_STATE $MINIJOB_ALERT_JOB: $MINIJOB_ALERT_SUMMARY\" >> {}; [ ! -e {} ]",
        told.display(),
        refuses.display()
    );
    let file = json!({"channels": {"page": {"command": ["/bin/sh", "-c", script]}}});
    std::fs::write(cluster.dir().join("alerts.yml"), file.to_string()).expect("ours");
    let applied = cluster.run(&["alert", "apply", "alerts.yml"]);
    assert_eq!(applied.code, 0, "{applied:?}");
    let lines = |what: &str, least: usize| {
        until(SOON, what, || {
            let said = std::fs::read_to_string(&told).unwrap_or_default();
            let lines: Vec<String> = said.lines().map(str::to_owned).collect();
            if lines.len() >= least { Ok(lines) } else { Err(said) }
        })
    };
    std::fs::write(&refuses, "").expect("ours");
    cluster.submit(&job::batch("nightly", "exit 9"));
    let tries = lines("a second try", 2);
    assert!(tries[0].contains("nightly") && tries[0].contains("exit code 9"), "{tries:?}");
    assert_eq!(tries[0], tries[1], "the same message");
    std::fs::remove_file(&refuses).expect("it is there");
    assert_eq!(cluster.run(&["stop", "nightly"]).code, 0);
    until(SOON, "its end", || {
        let said = lines("what it was told", 1);
        let last = said.last().cloned().unwrap_or_default();
        if last.contains("nightly is stopped") { Ok(()) } else { Err(last) }
    });
}
