//! Searches every output and every file of the cluster for the value of a secret.

use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command;

use support::cluster::Cluster;
use support::command::run_with_stdin;
use support::receivers::webhook::Webhook;
use support::wait::{DEFAULT_TIMEOUT, until};
use support::{http, job};

/// The start of both values: as text, in Base64, in hexadecimal, and as a JSON array.
const PATTERNS: [&str; 4] =
    ["canary-value", "Y2FuYXJ5LXZhbHVl", "63616e6172792d76616c7565", "99,97,110,97,114,121"];

const LOG_LEVEL: &str = "trace,h2=trace,openraft=trace";

/// Prints the secret from all three sources, and crashes with its second value.
const SCRIPT: &str = "echo env=$DB; cat db conf >&2; echo; case $DB in *-1) exec sleep 1000;; esac; exit 3";
const KEYS: &str = r#"
secrets: [{name: db, env: DB, file: db}]
templates: [{to: conf, content: ' conf={{ secret("db") }}'}]
services: [{name: web, checks: [{script: [sh, -c, 'echo $DB'], interval: 1s}]}]
"#;

const COMMANDS: &str = "status; status web; alloc list; why web; events; history web; export web; plan web.yml; \
    deployment status web; deployment list; alert list; audit; secret list; secret history db; node status n0; \
    uptime web; logs --all web";

const PAGES: &str = "/ui /ui/jobs /ui/nodes /ui/nodes/n0 /ui/alerts /ui/cluster /ui/cluster/audit JOB JOB/events \
    JOB/logs JOB/versions JOB/definition JOB/edit /ui/allocs/web.0";

#[test]
fn secret_value_is_in_no_output_and_no_file() {
    let mut cluster = Cluster::start_with(0, &[("RUST_LOG", LOG_LEVEL)]);
    cluster.set_long_timeout();
    cluster.add_agent_with(&["--log-level", LOG_LEVEL]);
    cluster.wait_for_nodes(1);
    let hook = Webhook::start();
    let write = |name: &str, text: &str| std::fs::write(cluster.dir().join(name), text).expect("writable");
    write("alerts.yml", &format!("channels: {{hook: {{webhook: {{url: '{}'}}}}}}", hook.url("/")));
    write("web.yml", &job::quick_updates(&job::with("web", "service", 1, SCRIPT, KEYS)));
    let mut outputs = Vec::new();
    let mut run = |line: &str, input: &str, code: i32| {
        let output = run_with_stdin(cluster.command(&Vec::from_iter(line.split_whitespace())), input);
        assert_eq!(output.code, code, "{line}: {output:?}");
        outputs.push(format!("{line}: {}{}", output.stdout, output.stderr));
    };
    run("alert apply alerts.yml", "", 0);
    run("secret set db", "canary-value-1", 0);
    run("run web.yml", "", 0);
    run("secret set db", "canary-value-2", 1);
    let alert = hook.wait_for("an alert with the task's output", |request| {
        String::from_utf8_lossy(&request.body).contains("env=")
    });
    run("operator snapshot save state.snapshot", "", 0);
    for line in COMMANDS.split(';') {
        run(line, "", 0);
        run(&format!("{line} --json"), "", 0);
    }
    assert_eq!(cluster.run(&["secret", "get", "db"]).stdout, "canary-value-2");

    let api = cluster.http("/v1/openapi.json").expect("the API document");
    for (path, methods) in api["paths"].as_object().expect("paths") {
        // The test's HTTP client cannot read the streamed logs, which the CLI has read above.
        if methods.get("get").is_some() && !path.ends_with("/logs") {
            let path = path.replace("secrets/{name}", "secrets/db");
            let path = path.replace("{name}", "web").replace("{target}", "web").replace("{id}", "web.0");
            let response =
                http::request(cluster.addr(), &format!("GET {path}"), &cluster.token(), "", DEFAULT_TIMEOUT);
            outputs.push(format!("{path}: {}", response.expect("a response").body));
        }
    }
    for path in PAGES.replace("JOB", "/ui/jobs/default/web").split_whitespace() {
        let page =
            http::request(cluster.addr(), &format!("GET {path}"), &cluster.token(), "", DEFAULT_TIMEOUT);
        let page = page.expect("a response");
        assert_eq!(page.status, 200, "{path}: {}", page.body);
        outputs.push(format!("{path}: {}", page.body));
    }
    outputs.extend([String::from_utf8_lossy(&alert.body).into_owned(), cluster.logs()]);
    let masked = outputs.iter().filter(|output| output.contains("conf=[redacted]")).count();
    assert!(masked >= 5, "the task's output appears only {masked} times");
    for output in outputs {
        assert!(!PATTERNS.iter().any(|pattern| output.contains(pattern)), "{output}");
    }

    // A healthy cluster may log nothing below `info`. A malformed request shows that the level has taken effect.
    let mut connection = TcpStream::connect(cluster.addr()).expect("a connection");
    connection.write_all(b"\0\r\n\r\n").expect("a request");
    let logs = until(DEFAULT_TIMEOUT, "a debug message", || {
        let logs = cluster.logs();
        if logs.contains(" DEBUG server::api::serve: connection failed") { Ok(logs) } else { Err(logs) }
    });
    assert!(!logs.contains("h2::") && !logs.contains(&cluster.token()), "{logs}");

    let mut grep = Command::new("grep");
    grep.arg("-rlF").args(PATTERNS.iter().flat_map(|pattern| ["-e", pattern])).arg(cluster.dir());
    let found = grep.output().expect("run grep");
    assert_eq!((found.status.code(), String::from_utf8_lossy(&found.stdout).as_ref()), (Some(1), ""));
}
