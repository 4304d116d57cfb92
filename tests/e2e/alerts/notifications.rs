use std::time::{Duration, Instant};

use serde_json::Value;
use support::cluster::Cluster;
use support::job;
use support::receivers::telegram::{InjectedFailure, Telegram};
use support::receivers::webhook::{ReceivedRequest, Webhook};
use support::wait::{DEFAULT_TIMEOUT, until};

const TOKEN: &str = "110201543:AAHdqTcvCH1vGWJxfSeofSAs0K5PALDsaw";
const ANN: (i64, &str) = (77, "ann");

fn payload(request: &ReceivedRequest) -> Value {
    serde_json::from_slice(&request.body).unwrap_or_default()
}

fn action(request: &ReceivedRequest) -> String {
    payload(request)["action"].as_str().unwrap_or_default().to_owned()
}

/// Starts a cluster that sends all alerts to a webhook.
fn cluster_with_webhook(agents: usize) -> (Cluster, Webhook) {
    let (cluster, hook) = (Cluster::start(agents), Webhook::start());
    let added = cluster.run(&["alert", "add", "webhook", &hook.url("/hook")]);
    assert_eq!(added.code, 0, "{added:?}");
    hook.wait_for("the test notification", |request| action(request) == "test");
    (cluster, hook)
}

/// Follows a new user: `status` warns that no channel is configured, the bot discovers the chat, and the
/// alert states what failed, why, and what to do next.
#[test]
fn telegram_bot_discovers_the_chat_and_sends_alerts() {
    let (cluster, telegram) = (Cluster::start(1), Telegram::start(TOKEN));
    let no_channel = cluster.run(&["status"]);
    assert!(no_channel.stdout.contains("no alert channel is configured"), "{no_channel:?}");
    until(DEFAULT_TIMEOUT, "the server logs the warning", || {
        let logs = cluster.logs();
        if logs.contains("no alert channel is configured") { Ok(()) } else { Err(logs) }
    });
    std::fs::write(cluster.dir().join("bot.token"), format!("{TOKEN}\n")).expect("writable");
    let url = telegram.url();
    let add = ["alert", "add", "telegram", "--token-file", "bot.token", "--api-url", &url, "--user", "77"];
    let no_chat = cluster.run(&add);
    assert!(no_chat.code == 3 && no_chat.stderr.contains("has not received any messages"), "{no_chat:?}");
    telegram.user_message(5, ANN, "hello");
    let added = cluster.run(&add);
    assert!(
        added.code == 0 && added.stdout.contains("to the chat with ") && added.stdout.contains("(5)"),
        "{added:?}"
    );
    assert!(telegram.sent()[0].text.contains("test notification for channel"), "{:?}", telegram.sent());
    assert!(!cluster.run(&["status"]).stdout.contains("minijob alert"), "the channel warning is gone");
    let everything =
        format!("{}{}", cluster.run(&["alert", "export"]).stdout, cluster.run(&["alert", "--json"]).stdout);
    assert!(!everything.contains(TOKEN) && everything.contains("bot.token"), "the token is never printed");

    telegram.fail_next(1, InjectedFailure::RateLimited { retry_after: 1 });
    cluster.submit(&job::shell("my-web", 1, "echo '<b>_it_ *broke*'; exit 3"));
    let firing = telegram.wait_for("the alert", |sent| sent.text.contains("my-web"));
    assert!(firing.text.contains("exit code 3") && firing.text.contains("<b>_it_ *broke*"), "{firing:?}");
    assert!(firing.text.contains("minijob why my-web") && firing.buttons.len() == 2, "{firing:?}");
    telegram.press_button((78, "eve"), firing.message_id, &firing.buttons[0].1);
    telegram.press_button(ANN, firing.message_id, &firing.buttons[0].1);
    until(DEFAULT_TIMEOUT, "the alert is acknowledged by ann", || {
        let list = cluster.run(&["alert"]).stdout;
        if list.contains("ann (telegram)") { Ok(()) } else { Err(list) }
    });
    // The bot answers only after the acknowledgment is committed.
    let answers = until(DEFAULT_TIMEOUT, "both presses are answered", || {
        let answers: Vec<String> = telegram.answered().into_iter().map(|(_, text)| text).collect();
        if answers.len() >= 2 { Ok(answers) } else { Err(format!("{answers:?}")) }
    });
    assert!(
        answers[0].contains("Permission denied") && answers[1].contains("is acknowledged"),
        "{answers:?}"
    );
    assert_eq!(cluster.run(&["stop", "my-web"]).code, 0);
    let resolved = telegram.wait_for("the resolution", |sent| sent.text.contains("my-web is stopped"));
    assert_eq!(resolved.reply_to, Some(firing.message_id), "the resolution is a reply to the original alert");
}

/// The notification includes the last lines of output and is sent only once.
#[test]
fn crash_is_notified_within_a_second() {
    let (cluster, hook) = cluster_with_webhook(1);
    let pids = cluster.serve("web", 1, "echo 'last words' >&2; exec sleep 1000");
    until(DEFAULT_TIMEOUT, "the task has written its output", || {
        let program = std::fs::read_to_string(format!("/proc/{}/comm", pids[0])).unwrap_or_default();
        if program == "sleep\n" { Ok(()) } else { Err(program) }
    });

    let killed = Instant::now();
    support::process::signal(pids[0], nix::sys::signal::Signal::SIGKILL);
    let request = hook.wait_for("the crash", |request| action(request) == "firing");
    assert!(
        request.at.duration_since(killed) < Duration::from_secs(1),
        "{:?}",
        request.at.duration_since(killed)
    );
    let alert = &payload(&request)["alerts"][0];
    assert_eq!((&alert["job"], &alert["kind"]), (&"web".into(), &"task_failed".into()), "{alert}");
    assert!(alert["summary"].as_str().is_some_and(|summary| summary.contains("SIGKILL")), "{alert}");
    assert!(alert["tail"].as_str().is_some_and(|tail| tail.contains("last words")), "{alert}");
    std::thread::sleep(Duration::from_secs(3));
    let firing = hook.requests().iter().filter(|request| action(request) == "firing").count();
    assert_eq!(firing, 1, "the alert is sent once");
}

/// Each failed batch job raises one alert with its exit code. Alerts that fire together share a notification.
#[test]
fn simultaneous_failures_are_grouped() {
    let (cluster, hook) = cluster_with_webhook(2);
    let go = cluster.dir().join("go");
    let script = format!("while [ ! -e {} ]; do sleep 0.1; done; exit 7", go.display());
    for number in 0..30 {
        cluster.submit(&job::batch(&format!("b{number:02}"), &script));
    }
    for number in 0..30 {
        cluster.wait_job(&format!("b{number:02}"), "the job is running", |status| status["running"] == 1);
    }
    std::fs::write(&go, "").expect("writable");
    let messages = until(DEFAULT_TIMEOUT, "all 30 alerts are delivered", || {
        let firing: Vec<Value> =
            hook.requests().iter().map(payload).filter(|message| message["action"] == "firing").collect();
        let count = |message: &Value| {
            message["alerts"].as_array().map_or(0, Vec::len) as u64 + message["more"].as_u64().unwrap_or(0)
        };
        let all: u64 = firing.iter().map(count).sum();
        if all >= 30 { Ok(firing) } else { Err(format!("{all} in {}", firing.len())) }
    });
    assert!(messages.len() <= 3, "{} messages", messages.len());
    assert!(
        messages[0]["alerts"][0]["summary"].as_str().is_some_and(|text| text.contains("exit code 7")),
        "{}",
        messages[0]
    );
}

/// A lost node raises a single alert that says which allocations were rescheduled and which are still down.
/// The alert is resolved when the node returns.
#[test]
fn lost_node_raises_one_alert_for_all_its_jobs() {
    let (mut cluster, hook) = cluster_with_webhook(2);
    let data_dir = cluster.dir().join("data");
    std::fs::create_dir(&data_dir).expect("writable");
    cluster.submit(&job::with(
        "moves",
        "service",
        1,
        "exec sleep 1000",
        "constraints: ['node.name == \"n1\" || node.name == \"n0\"']",
    ));
    cluster.submit(&job::with(
        "stays",
        "service",
        1,
        "exec sleep 1000",
        "constraints: ['node.name == \"n1\"']",
    ));
    cluster.wait_job("moves", "healthy", |status| status["health"] == "healthy");
    let status = cluster.wait_job("stays", "healthy", |status| status["health"] == "healthy");
    assert_eq!(status["allocs"][0]["node_name"], "n1");
    cluster.kill_node(1);
    let request = hook.wait_for("the loss", |request| action(request) == "firing");
    let alerts = payload(&request)["alerts"].clone();
    assert_eq!(
        (alerts.as_array().map(Vec::len), &alerts[0]["kind"]),
        (Some(1), &"node_lost".into()),
        "{alerts}"
    );
    let details = alerts[0]["details"].to_string();
    assert!(details.contains("still down: stays.0"), "{alerts}");
    std::thread::sleep(Duration::from_secs(3));
    let jobs = hook
        .requests()
        .iter()
        .filter(|request| payload(request).to_string().contains("job default/"))
        .count();
    assert_eq!(jobs, 0, "the jobs of the node raise no separate alerts");
    cluster.start_agent(1);
    let resolved = hook.wait_for("the resolution", |request| action(request) == "resolved");
    assert_eq!(payload(&resolved)["alerts"][0]["subject"], "node n1");
}

/// Pending notifications survive a server crash, keep their ID across retries, and are delivered in order.
#[test]
fn recovered_channel_receives_missed_notifications_in_order() {
    let (mut cluster, hook) = cluster_with_webhook(1);
    hook.set_status(500);
    cluster.submit(&job::batch("one", "exit 1"));
    let first_attempt = hook.wait_for("the first delivery attempt", |request| action(request) == "firing");
    cluster.kill_server(nix::sys::signal::Signal::SIGKILL);
    cluster.start_server();
    cluster.submit(&job::batch("two", "exit 2"));
    let refused = hook.requests().len();
    until(DEFAULT_TIMEOUT, "the delivery is retried", || {
        if hook.requests().len() > refused { Ok(()) } else { Err("no retry yet".into()) }
    });
    hook.set_status(200);
    let two = hook.wait_for("the second alert", |request| payload(request)["alerts"][0]["job"] == "two");
    let all = hook.requests();
    let first_alert_attempts: Vec<&ReceivedRequest> =
        all.iter().filter(|request| payload(request)["alerts"][0]["job"] == "one").collect();
    assert!(
        first_alert_attempts.iter().all(|request| payload(request)["id"] == payload(&first_attempt)["id"]),
        "every attempt has the same ID"
    );
    assert!(first_alert_attempts.iter().all(|request| request.at <= two.at), "in order");
}

#[test]
fn invalid_alert_files_and_commands_get_helpful_errors() {
    let (cluster, hook) = cluster_with_webhook(0);
    let apply = |text: &str| {
        std::fs::write(cluster.dir().join("alerts.yml"), text).expect("writable");
        cluster.run(&["alert", "apply", "alerts.yml"])
    };
    let wrong = apply("channels:\n  a: {slack: {url: x}}\nrules:\n  - {on: [node_losst], channels: [b]}\n");
    assert!(
        wrong.code == 2 && wrong.stderr.contains("alerts.yml:4:") && wrong.stderr.contains("`node_lost`"),
        "{wrong:?}"
    );
    let missing = apply("channels: {a: {telegram: {token_file: none, chats: [1]}}}");
    assert!(missing.code == 2 && missing.stderr.contains("cannot read"), "{missing:?}");
    let text = format!(
        "channels: {{a: {{webhook: {{url: \"{}\"}}}}}}\nrules: [{{on: [node_lost]}}]\n",
        hook.url("/a")
    );
    assert!(apply(&text).stdout.contains("1 channel configured"));
    assert!(apply(&text).stdout.contains("nothing changed"), "applying a file is idempotent");
    let test = cluster.run(&["alert", "test", "b"]);
    assert!(test.code == 3 && test.stderr.contains("available channels: a"), "{test:?}");
    assert_eq!(cluster.run(&["alert", "test", "a"]).code, 0);
    hook.set_status(404);
    let refused = cluster.run(&["alert", "test", "a"]);
    assert!(refused.code == 1 || refused.code == 4, "{refused:?}");
    assert!(refused.stderr.contains("404"), "{refused:?}");
    assert_eq!(cluster.run(&["alert", "ack", "99"]).code, 3);
    assert_eq!(cluster.run(&["alert", "mute", "none", "1h"]).code, 3);
}
