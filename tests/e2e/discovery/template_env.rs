//! Templates with `env: true`.

use std::process::Command;

use serde_json::{Value, json};
use support::cluster::{Cluster, live};
use support::docker::DockerDaemon;
use support::wait::{DEFAULT_TIMEOUT, until};

const PASSWORD: &str = "canary/\"'#\nINJECTED=1";

/// The check passes only if it has the variables too.
const JOB: &str = r#"
name: web
args: [-c, 'echo "$URL"; exec sleep 1000']
stop_timeout: 100ms
env: {RAW: overridden, KEPT: kept}
secrets: [{name: password, env: OWN}]
services: [{checks: [{script: [sh, -c, 'test -n "$URL"'], interval: 1s}]}]
templates:
  - env: true
    content: |
      RAW="{{ secret("password") }}"
      URL=pg://shop:{{ secret("password") | urlencode }}@db
      OWN=overridden
"#;

fn set_password(cluster: &Cluster, value: &str) {
    let file = cluster.dir().join("value");
    std::fs::write(&file, value).expect("write the value");
    let set = cluster.run(&["secret", "set", "password", "--from-file", file.to_str().expect("valid UTF-8")]);
    assert_eq!(set.code, 0, "{set:?}");
}

fn printed(cluster: &Cluster, words: &str) -> String {
    cluster.run(&["exec", "web", "--", "sh", "-c", &format!("printf '%s|' {words}")]).stdout
}

fn expect_variables_and_no_leak(cluster: &Cluster, program: &str) {
    set_password(cluster, PASSWORD);
    let run = cluster.submit_with(&format!("{program}{JOB}"), &[]);
    assert_eq!(run.code, 0, "{run:?}");
    assert_eq!(
        printed(cluster, r#""$RAW" "$URL" "$OWN" "$KEPT" "$INJECTED""#),
        format!("{PASSWORD}|pg://shop:canary%2F%22%27%23%0AINJECTED%3D1@db|{PASSWORD}|kept||")
    );
    until(DEFAULT_TIMEOUT, "the URL is redacted", || match cluster.run(&["logs", "web"]).stdout {
        logs if logs == "pg://shop:[redacted]@db\n" => Ok(()),
        logs => Err(logs),
    });
    let found = Command::new("grep").args(["-rl", "canary%2F"]).arg(cluster.agent_dir(0)).output();
    assert_eq!(String::from_utf8_lossy(&found.expect("run grep").stdout), "");
    assert!(!cluster.logs().contains("canary"));
}

#[test]
fn process_gets_a_secret_inside_a_variable() {
    let cluster = Cluster::start_with_long_timeout(1);
    expect_variables_and_no_leak(&cluster, "command: /bin/sh");
    set_password(&cluster, "second");
    assert_eq!(printed(&cluster, "$URL"), "pg://shop:second@db|");
}

#[test]
fn container_gets_a_secret_inside_a_variable() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image("e2e/box:1", &json!({}));
    let mut cluster = Cluster::start_with_long_timeout(0);
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    expect_variables_and_no_leak(&cluster, "image: e2e/box:1\nentrypoint: [sh]");
}

#[test]
fn invalid_output_fails_the_start_without_being_quoted() {
    let cluster = Cluster::start(1);
    set_password(&cluster, "A=canary");
    for (name, content, expected) in [
        ("line", "{{ secret('password') }}", "template with `env: true`: line 1 of the output: missing `=`"),
        ("reserved", "MINIJOB_JOB={{ secret('password') }}", "`MINIJOB_JOB` is reserved"),
    ] {
        let templates = json!([{"env": true, "content": content}]);
        cluster.submit(&json!({"name": name, "command": "/bin/true", "templates": templates}).to_string());
        let status = cluster.wait_job(name, expected, |status| status.to_string().contains(expected));
        assert!(!status.to_string().contains("canary") && !cluster.logs().contains("canary"), "{status}");
    }
}

#[test]
fn changed_variable_replaces_the_allocation() {
    let cluster = Cluster::start(1);
    let mut db =
        json!({"name": "db", "command": "/bin/sleep", "args": ["1000"], "services": [{"checks": "none"}]});
    assert_eq!(cluster.submit_with(&db.to_string(), &[]).code, 0);
    let templates =
        json!([{"env": true, "content": "COPIES={{ service('db') | length }}", "debounce": "100ms"}]);
    let web = json!({"name": "web", "command": "/bin/sleep", "args": ["1000"], "templates": templates});
    assert_eq!(cluster.submit_with(&web.to_string(), &[]).code, 0);
    assert_eq!(printed(&cluster, "$COPIES"), "1|");
    let ids = |status: &Value| live(status).map(|alloc| alloc["id"].clone()).collect::<Vec<_>>();
    let first = ids(&cluster.status("web").expect("job status")).remove(0);

    db["count"] = 2.into();
    cluster.submit(&db.to_string());
    cluster
        .wait_job("web", "it is replaced", |status| status["running"] == 1 && !ids(status).contains(&first));
    assert_eq!(printed(&cluster, "$COPIES"), "2|");
}
