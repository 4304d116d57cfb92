use std::time::{Duration, Instant};

use serde_json::Value;
use support::cluster::Cluster;
use support::job;
use support::receivers::telegram::{Refusal, Telegram};
use support::receivers::webhook::{Got, Webhook};
use support::wait::{SOON, until};

const TOKEN: &str = "110201543:AAHdqTcvCH1vGWJxfSeofSAs0K5PALDsaw";
const ANN: (i64, &str) = (77, "ann");

fn message(got: &Got) -> Value {
    serde_json::from_slice(&got.body).unwrap_or_default()
}

fn action(got: &Got) -> String {
    message(got)["action"].as_str().unwrap_or_default().to_owned()
}

/// A cluster that tells a webhook of everything.
fn told(agents: usize) -> (Cluster, Webhook) {
    let (cluster, hook) = (Cluster::start(agents), Webhook::start());
    let added = cluster.run(&["alert", "add", "webhook", &hook.url("/hook")]);
    assert_eq!(added.code, 0, "{added:?}");
    hook.wait_for("the first message", |got| action(got) == "test");
    (cluster, hook)
}

/// A newcomer: nobody would be told, and everything says so; a bot finds out who is to be told, and tells what failed, where, why, and what to do.
#[test]
fn a_bot_asks_who_wrote_to_it_and_tells_them_what_fails() {
    let (cluster, telegram) = (Cluster::start(1), Telegram::start(TOKEN));
    let alone = cluster.run(&["status"]);
    assert!(alone.stdout.contains("NOBODY WILL BE TOLD WHEN SOMETHING FAILS"), "{alone:?}");
    until(SOON, "the server says so, too", || {
        let said = cluster.said();
        if said.contains("NOBODY WILL BE TOLD") { Ok(()) } else { Err(said) }
    });
    std::fs::write(cluster.dir().join("bot.token"), format!("{TOKEN}\n")).expect("ours");
    let url = telegram.url();
    let add = ["alert", "add", "telegram", "--token-file", "bot.token", "--api-url", &url, "--user", "77"];
    let nobody = cluster.run(&add);
    assert!(nobody.code == 3 && nobody.stderr.contains("nobody has written to the bot"), "{nobody:?}");
    telegram.writes(5, ANN, "hello");
    let added = cluster.run(&add);
    assert!(
        added.code == 0 && added.stdout.contains("in the chat with ") && added.stdout.contains("(5)"),
        "{added:?}"
    );
    assert!(telegram.told()[0].text.contains("messages arrive"), "{:?}", telegram.told());
    assert!(!cluster.run(&["status"]).stdout.contains("NOBODY"), "somebody is told now");
    let everything =
        format!("{}{}", cluster.run(&["alert", "export"]).stdout, cluster.run(&["alert", "--json"]).stdout);
    assert!(!everything.contains(TOKEN) && everything.contains("bot.token"), "secrets are shown nowhere");

    telegram.refuse_next(1, Refusal::TooMany { retry_after: 1 });
    cluster.submit(&job::shell("my-web", 1, "echo '<b>_it_ *broke*'; exit 3"));
    let began = telegram.wait_for("what fails", |told| told.text.contains("my-web"));
    assert!(began.text.contains("exit code 3") && began.text.contains("<b>_it_ *broke*"), "{began:?}");
    assert!(began.text.contains("minijob why my-web") && began.buttons.len() == 2, "{began:?}");
    telegram.presses((78, "eve"), began.message_id, &began.buttons[0].1);
    telegram.presses(ANN, began.message_id, &began.buttons[0].1);
    until(SOON, "ann knows", || {
        let list = cluster.run(&["alert"]).stdout;
        if list.contains("ann (telegram)") { Ok(()) } else { Err(list) }
    });
    let answers: Vec<String> = telegram.answered().into_iter().map(|(_, text)| text).collect();
    assert!(answers[0].contains("You may not") && answers[1].contains("is acknowledged"), "{answers:?}");
    assert_eq!(cluster.run(&["stop", "my-web"]).code, 0);
    let over = telegram.wait_for("its end", |told| told.text.contains("my-web is stopped"));
    assert_eq!(over.reply_to, Some(began.message_id), "it answers the message that told of the beginning");
}

/// Promise 41: from the crash to the message that was taken, less than a second; with the last lines, and once.
#[test]
fn a_crash_is_told_within_a_second() {
    let (cluster, hook) = told(1);
    let pids = cluster.serve("web", 1, "echo 'last words' >&2; exec sleep 1000");
    let killed = Instant::now();
    support::process::signal(pids[0], nix::sys::signal::Signal::SIGKILL);
    let got = hook.wait_for("the crash", |got| action(got) == "began");
    assert!(got.at.duration_since(killed) < Duration::from_secs(1), "{:?}", got.at.duration_since(killed));
    let alert = &message(&got)["alerts"][0];
    assert_eq!((&alert["job"], &alert["kind"]), (&"web".into(), &"task_failed".into()), "{alert}");
    assert!(alert["summary"].as_str().is_some_and(|summary| summary.contains("SIGKILL")), "{alert}");
    assert!(alert["tail"].as_str().is_some_and(|tail| tail.contains("last words")), "{alert}");
    std::thread::sleep(Duration::from_secs(3));
    let began = hook.got().iter().filter(|got| action(got) == "began").count();
    assert_eq!(began, 1, "once");
}

/// Promise 2: a batch job that fails is one alert, with its code. Promise 43: what fails together is one message.
#[test]
fn what_fails_together_is_one_message_that_counts() {
    let (cluster, hook) = told(2);
    let go = cluster.dir().join("go");
    let script = format!("while [ ! -e {} ]; do sleep 0.1; done; exit 7", go.display());
    for number in 0..30 {
        cluster.submit(&job::batch(&format!("b{number:02}"), &script));
    }
    for number in 0..30 {
        cluster.wait_job(&format!("b{number:02}"), "it runs", |status| status["running"] == 1);
    }
    std::fs::write(&go, "").expect("ours");
    let told = until(SOON, "all thirty are told", || {
        let got: Vec<Value> =
            hook.got().iter().map(message).filter(|message| message["action"] == "began").collect();
        let count = |message: &Value| {
            message["alerts"].as_array().map_or(0, Vec::len) as u64 + message["more"].as_u64().unwrap_or(0)
        };
        let all: u64 = got.iter().map(count).sum();
        if all >= 30 { Ok(got) } else { Err(format!("{all} in {}", got.len())) }
    });
    assert!(told.len() <= 3, "{} messages", told.len());
    assert!(
        told[0]["alerts"][0]["summary"].as_str().is_some_and(|text| text.contains("exit code 7")),
        "{}",
        told[0]
    );
}

/// One disaster, one message: what moved, what did not, and why; and when the machine is back.
#[test]
fn a_lost_node_is_one_message_with_what_became_of_its_work() {
    let (mut cluster, hook) = told(2);
    let here = cluster.dir().join("data");
    std::fs::create_dir(&here).expect("ours");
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
    let got = hook.wait_for("the loss", |got| action(got) == "began");
    let alerts = message(&got)["alerts"].clone();
    assert_eq!(
        (alerts.as_array().map(Vec::len), &alerts[0]["kind"]),
        (Some(1), &"node_lost".into()),
        "{alerts}"
    );
    let details = alerts[0]["details"].to_string();
    assert!(details.contains("still down: stays.stays.0"), "{alerts}");
    std::thread::sleep(Duration::from_secs(3));
    let jobs = hook.got().iter().filter(|got| message(got).to_string().contains("job default/")).count();
    assert_eq!(jobs, 0, "its jobs send none of their own");
    cluster.start_agent(1);
    let over = hook.wait_for("it is back", |got| action(got) == "over");
    assert_eq!(message(&over)["alerts"][0]["subject"], "node n1");
}

/// What was told stays known: a server that dies and comes back tells nothing twice, and what failed meanwhile arrives.
#[test]
fn a_channel_that_was_down_gets_what_it_missed_in_order() {
    let (mut cluster, hook) = told(1);
    hook.answer(500);
    cluster.submit(&job::batch("one", "exit 1"));
    let tried = hook.wait_for("a try", |got| action(got) == "began");
    cluster.kill_server(nix::sys::signal::Signal::SIGKILL);
    cluster.start_server();
    cluster.submit(&job::batch("two", "exit 2"));
    let refused = hook.got().len();
    until(SOON, "it is tried again", || if hook.got().len() > refused { Ok(()) } else { Err("no".into()) });
    hook.answer(200);
    let two = hook.wait_for("the second", |got| message(got)["alerts"][0]["job"] == "two");
    let all = hook.got();
    let of_one: Vec<&Got> = all.iter().filter(|got| message(got)["alerts"][0]["job"] == "one").collect();
    assert!(
        of_one.iter().all(|got| message(got)["id"] == message(&tried)["id"]),
        "every try has the same id"
    );
    assert!(of_one.iter().all(|got| got.at <= two.at), "in order");
}

#[test]
fn what_is_wrong_with_a_file_or_a_wish_is_said_with_what_would_be_right() {
    let (cluster, hook) = told(0);
    let apply = |text: &str| {
        std::fs::write(cluster.dir().join("alerts.yml"), text).expect("ours");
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
    assert!(apply(&text).stdout.contains("1 channel from now on"));
    assert!(apply(&text).stdout.contains("nothing changed"), "the same again changes nothing");
    let test = cluster.run(&["alert", "test", "b"]);
    assert!(test.code == 3 && test.stderr.contains("there are: a"), "{test:?}");
    assert_eq!(cluster.run(&["alert", "test", "a"]).code, 0);
    hook.answer(404);
    let refused = cluster.run(&["alert", "test", "a"]);
    assert!(refused.code == 1 || refused.code == 4, "{refused:?}");
    assert!(refused.stderr.contains("404"), "{refused:?}");
    assert_eq!(cluster.run(&["alert", "ack", "99"]).code, 3);
    assert_eq!(cluster.run(&["alert", "mute", "none", "1h"]).code, 3);
}
