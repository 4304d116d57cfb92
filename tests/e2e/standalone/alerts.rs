//! The notifications of `minijob supervise`.

use std::path::Path;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::command::{CommandOutput, clean_command, program};
use support::docker::DockerDaemon;
use support::receivers::smtp::Smtp;
use support::receivers::telegram::Telegram;
use support::receivers::webhook::Webhook;
use support::wait::{DEFAULT_TIMEOUT, until};
use support::{job, process};

use super::consul::{Dir, wait_for_text};

/// Runs `supervise` until it exits.
fn run(dir: &Dir, args: &[&str], env: &[(&str, &str)]) -> CommandOutput {
    let mut command = clean_command(&[&["supervise"], args].concat());
    command.current_dir(dir.0.path()).env("TMPDIR", dir.0.path()).envs(env.iter().copied());
    command.output().expect("run the command").into()
}

/// The sections are in a file of their own, which monexec allows.
#[test]
fn monexec_sections_report_each_start_and_stop_of_their_services() {
    let (telegram, smtp, hook) = (Telegram::start("1:abc"), Smtp::start(), Webhook::start());
    telegram.add_chat(5);
    let sections = json!({
        "telegram": {
            "token": "1:abc", "api_url": telegram.url(), "recipients": [5], "services": ["web"],
            "template": "*{{.label}}* {{.action}}{{if .error}}: {{.error}}{{end}} on {{.hostname}}",
        },
        "email": {
            "smtp": format!("localhost:{}", smtp.starttls()), "from": smtp.user(), "password": smtp.password(),
            "to": ["ops@example.com"], "services": ["web"], "templateFile": "./mail.html",
        },
        "http": {"url": hook.url("/{{.id}}/{{.action}}"), "services": ["web", "idle"], "template": "{{.error}}"},
    });
    let services = "critical: [web]\nservices:\n- {label: idle, command: sleep, args: [1000]}\n\
                    - {label: other, command: sleep, args: [1000]}\n\
                    - {label: web, command: sh, args: [-c, 'sleep 1; exit 7'], restart: 1, restart_delay: 100ms}\n";
    let mail = "Content-Type: text/html\nSubject: {{.label}} {{.action}}\n\n<h2>{{env \"TEAM\"}}</h2>\n";
    let dir =
        Dir::with(&[("notify.yaml", &sections.to_string()), ("shop.yaml", services), ("mail.html", mail)]);
    let ca = smtp.ca_file().to_string_lossy().into_owned();
    let output = run(&dir, &["--alerts-timeout", "60s", "."], &[("SSL_CERT_FILE", &ca), ("TEAM", "shop")]);
    assert!(output.code == 7 && !output.stderr.contains("ignored"), "{output:?}");

    let paths = |prefix: &str| -> Vec<String> {
        hook.requests().iter().filter_map(|it| it.path.strip_prefix(prefix).map(str::to_owned)).collect()
    };
    assert_eq!(paths("/web/"), ["spawned", "stopped", "spawned", "stopped"], "{output:?}");
    assert_eq!(paths("/idle/"), ["spawned", "stopped"]);
    assert_eq!(hook.requests().len(), 6);
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").expect("a host name");
    let last = telegram.sent().pop().expect("a message");
    assert!(last.text.ends_with(&format!("web stopped: exit code 7 on {}", host.trim())), "{last:?}");
    assert!(!last.silent && telegram.sent().iter().all(|sent| !sent.text.contains("idle")));
    let mail =
        smtp.wait_for("the stop", |mail| mail.contains("Subject: web") && mail.contains("web stopped"));
    assert!(mail.contains("Content-Type: text/html") && mail.contains("<h2>shop</h2>"), "{mail}");
}

#[test]
fn stop_between_restarts_is_not_reported_and_delivery_failures_are_events() {
    let hook = Webhook::start();
    let file = json!({
        "services": [{"label": "web", "command": "sh", "args": ["-c", "exit 3"], "restart_delay": "1h"}],
        "http": {"url": hook.url("/{{upper .action}}/{{.reason}}"), "method": "DELETE", "services": ["web"]},
    });
    let dir = Dir::with(&[("web.yaml", &file.to_string())]);
    hook.set_status(503);
    let supervisor = dir.supervise(&["--json", "--alerts-timeout", "60s", "web.yaml"], &[]);
    let failure =
        r#""event":"note","message":"warning: cannot deliver a notification; retrying; channel: http"#;
    wait_for_text(failure, || supervisor.logs());
    hook.set_status(200);
    hook.wait_for("the exit", |it| it.path == "/STOPPED/exit");
    supervisor.kill(Signal::SIGTERM);
    assert!(hook.requests().iter().all(|it| it.path != "/STOPPED/"), "a second stop was reported");
}

#[test]
fn invalid_sections_are_reported_with_their_position() {
    let services =
        "services: [{label: web, command: 'true'}]\nhttp: {url: 'http://localhost', services: [web]}";
    let dir = Dir::with(&[
        ("a.yaml", services),
        ("b.yaml", "\n\nhttp: {template: '{{uuidv4}}'}"),
        ("env.yaml", "\nhttp: {url: 'http://localhost', template: '{{env \"USER\"}}'}"),
    ]);
    let run = |args: &[&str]| -> CommandOutput {
        clean_command(args).current_dir(dir.0.path()).output().expect("run the command").into()
    };
    for command in ["validate", "supervise"] {
        let output = run(&[command, "a.yaml", "b.yaml"]);
        let error = "b.yaml:3:1: section `http`: invalid template: the function `uuidv4` is not supported";
        assert!(output.code == 2 && output.stderr.contains(error), "{output:?}");
    }
    let converted = run(&["convert", "--alerts", "env.yaml"]);
    assert!(converted.stderr.contains("env.yaml:2: `minijob alert apply` will reject"), "{converted:?}");
    dir.write("alerts.yml", &converted.stdout);
    let output = self::run(&dir, &["--alerts", "alerts.yml", "--batch", "--", "true"], &[]);
    assert_eq!(output.code, 0, "{output:?}");
}

#[test]
fn channel_outage_delays_only_the_notification_and_reload_replaces_the_channel() {
    let hook = Webhook::start();
    let alerts = |path: &str| format!("channels: {{hook: {{webhook: {{url: '{}'}}}}}}", hook.url(path));
    let web = job::shell("web", 1, "exit 3");
    let dir = Dir::with(&[("alerts.yml", &alerts("/first")), ("web.yml", &web)]);
    hook.set_status(503);
    let flags = ["--alerts", "alerts.yml", "--alerts-timeout", "60s", "web.yml"];
    let supervisor = dir.supervise(&flags, &[]);
    wait_for_text("cannot deliver a notification", || supervisor.logs());
    until(DEFAULT_TIMEOUT, "the task is restarted", || {
        let logs = supervisor.logs();
        if logs.matches("web: started").count() > 1 { Ok(()) } else { Err(logs) }
    });

    dir.write("alerts.yml", &alerts("/second"));
    process::signal(supervisor.pid(), Signal::SIGHUP);
    wait_for_text("reloaded", || supervisor.logs());
    let wait_for = |part: &str| {
        hook.wait_for(part, |it| it.path == "/second" && String::from_utf8_lossy(&it.body).contains(part))
    };
    wait_for("exit code 3");
    hook.set_status(200);
    process::signal(supervisor.pid(), Signal::SIGTERM);
    wait_for("\"resolved\"");
}

#[test]
fn exit_keeps_its_code_and_reports_what_was_not_delivered() {
    let hook = Webhook::start();
    hook.hang(true);
    let dir = Dir::with(&[
        ("env.yml", "channels: {hook: {webhook: {url_env: HOOK, timeout: 1h}}}\nrules: [{for: 1h}]"),
        ("secret.yml", "channels: {hook: {webhook: {url_secret: hook}}}"),
    ]);
    let url = hook.url("/hook");
    for (file, code, message) in [
        ("env.yml", 9, "could not deliver 1 notification to channel hook"),
        ("secret.yml", 2, "`hook.url` refers to a cluster secret"),
    ] {
        let args =
            ["--alerts", file, "--alerts-timeout", "2s", "--restart", "no", "--", "sh", "-c", "exit 9"];
        let output = run(&dir, &args, &[("HOOK", &url)]);
        assert!(output.code == code && output.stderr.contains(message), "{output:?}");
    }
}

/// Process 1 reaps all children, but must leave the exit status of a `command` channel to its sender.
#[test]
fn process_1_of_a_container_delivers_the_final_failure_once() {
    let docker = DockerDaemon::shared();
    docker.image("e2e/supervise-alerts:1", &json!({}));
    let alerts = json!({
        "channels": {
            "log": {"command": ["/bin/sh", "-c", "cat >> /app/received; echo >> /app/received"]},
            "unused": {"webhook": {"url": "https://localhost/"}},
        },
        "rules": [{"on": ["started", "retries_exhausted"], "channels": ["log"]}],
    });
    let dir = Dir::with(&[("alerts.yml", &alerts.to_string())]);
    dir.write("app.sh", "until [ -e /app/received ]; do sleep 0.05; done; echo disk is full >&2; exit 9");
    let libraries = ["/lib", "/lib64"].into_iter().filter(|path| Path::new(path).exists());
    let own =
        [format!("{}:/bin/minijob:ro", program().display()), format!("{}:/app", dir.0.path().display())];
    let binds: Vec<String> = libraries.map(|path| format!("{path}:{path}:ro")).chain(own).collect();
    let script = "exec minijob supervise --alerts /app/alerts.yml --alerts-timeout 60s --restart no --name app \
                  -- sh /app/app.sh >/app/log 2>&1";
    let body = json!({
        "Image": "e2e/supervise-alerts:1", "Hostname": "box", "Cmd": ["sh", "-c", script],
        "HostConfig": {"Binds": binds, "NetworkMode": "none"},
    });
    let call = |request: &str, body: &Value| docker.call(request, body).expect("Docker accepts the request");
    call("POST /containers/create?name=alerts", &body);
    call("POST /containers/alerts/start", &Value::Null);
    let state = until(DEFAULT_TIMEOUT, "the container exits", || {
        let state = call("GET /containers/alerts/json", &Value::Null)["State"].clone();
        if state["Running"] == false { Ok(state) } else { Err(dir.read("log")) }
    });
    call("DELETE /containers/alerts", &Value::Null);
    let (log, received) = (dir.read("log"), dir.read("received"));
    assert!(state["ExitCode"] == 9 && !log.contains("deliver"), "{state} {log}");
    assert!(log.contains("channel unused cannot use TLS"), "{log}");
    let messages = serde_json::Deserializer::from_str(&received).into_iter::<Value>();
    let alerts: Vec<Value> = messages.map(|message| message.expect("JSON")["alerts"][0].clone()).collect();
    let [started, failed] = &alerts[..] else { panic!("{received}") };
    assert!(started["kind"] == "started" && started["node"] == "box", "{started}");
    assert!(failed["kind"] == "retries_exhausted" && failed["tail"] == "disk is full", "{failed}");
    assert!(!received.contains("minijob "), "there is no server to run a command against: {received}");
}
