use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;
use support::cluster::{Cluster, pids};
use support::consul::Consul;

/// `run` does not wait for the retries. It names the cause and the next attempt, and `status` and `why` agree.
#[test]
fn mistake_in_the_job_is_reported_at_the_first_failed_start() {
    let cluster = Cluster::start(1);
    for (name, text, named) in [
        ("missing", "command: /no/such/program", "/no/such/program"),
        ("bad-user", "command: /bin/true\nuser: no-such-user", "no-such-user"),
        ("batch", "type: batch\ncommand: /no/such/program", "/no/such/program"),
    ] {
        let text = format!("name: {name}\n{text}\nrestart: {{delay: 5m}}\n");
        let result = cluster.submit_with(&text, &["--timeout", "20s"]);
        assert_eq!(result.code, 1, "{name}: {result:?}");
        assert!(result.stderr.contains(named) && result.stderr.contains("restarting in"), "{result:?}");
        for command in ["status", "why"] {
            let shown = cluster.run(&[command, name]).stdout;
            assert!(shown.contains(named), "{command} {name}: {shown}");
            assert!(!shown.contains("not be retried") && !shown.contains("excluded"), "{shown}");
        }
    }
    let start = Instant::now();
    let waited =
        cluster.run(&["run", "--batch", "--wait", "--exit-code", "--name", "typo", "--", "/no/such/program"]);
    assert!(waited.code == 127 && waited.stderr.contains("/no/such/program"), "{waited:?}");
    assert!(start.elapsed() < Duration::from_secs(20), "the retries alone take 35 seconds");
}

fn install(program: &Path) {
    std::os::unix::fs::symlink("/bin/sleep", program).expect("create the link");
}

fn has_failed_to_start(status: &Value) -> bool {
    status["allocs"][0]["tasks"][0]["last_exit"]["reason"]["start_failed"].is_object()
}

/// A package upgrade removes the program just when the service restarts. The default policy covers that.
#[test]
fn service_restarts_in_place_after_its_program_was_missing() {
    let cluster = Cluster::start_with_long_timeout(1);
    let program = cluster.dir().join("sleep");
    install(&program);
    cluster.submit(&format!("name: web\ncommand: {}\nargs: ['1000']\n", program.display()));
    let before = cluster.wait_job("web", "the job is healthy", |status| status["healthy"] == 1);
    std::fs::remove_file(&program).expect("remove the link");
    let upgraded_at = Instant::now() + Duration::from_secs(3);
    support::process::signal(pids(&before)[0], nix::sys::signal::Signal::SIGKILL);
    cluster.wait_job("web", "a start has failed", has_failed_to_start);
    std::thread::sleep(upgraded_at.saturating_duration_since(Instant::now()));
    install(&program);
    let after = cluster.wait_job("web", "the job is healthy again", |status| status["healthy"] == 1);
    assert_eq!(after["allocs"].as_array().map(Vec::len), Some(1), "{after}");
}

#[test]
fn only_node_is_retried_with_the_reschedule_policy() {
    let cluster = Cluster::start(1);
    let program = cluster.dir().join("sleep");
    let policies = "restart: {attempts: 0}\nreschedule: {delay: 1s, backoff: constant}";
    cluster.submit(&format!("name: web\ncommand: {}\nargs: ['1000']\n{policies}\n", program.display()));
    cluster.wait_job("web", "two allocations have failed", |status| {
        status["allocs"].as_array().into_iter().flatten().filter(|it| it["state"] == "failed").count() >= 2
    });
    install(&program);
    cluster.wait_job("web", "the job is healthy", |status| status["healthy"] == 1);
}

#[test]
fn service_starts_once_its_consul_key_and_env_file_exist() {
    let consul = Consul::start();
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--consul", &consul.addr()]);
    let env_file = cluster.dir().join("shop.env");
    cluster.submit(&format!(
        "name: shop
command: /bin/sleep
args: ['1000']
restart: {{attempts: 1, delay: 100ms}}
reschedule: {{delay: 1s, backoff: constant}}
env_files: [{{path: {}, on_node: true}}]
templates: [{{to: color, content: '{{{{ key(\"shop/color\") }}}}'}}]
",
        env_file.display()
    ));
    let has_failed_with = |status: &Value, cause: &str| {
        let mut allocs = status["allocs"].as_array().into_iter().flatten();
        allocs.any(|alloc| alloc["state"] == "failed" && alloc["tasks"].to_string().contains(cause))
    };
    cluster.wait_job("shop", "the file is missed", |status| has_failed_with(status, "file not found"));
    std::fs::write(&env_file, "A=1\n").expect("write the file");
    cluster.wait_job("shop", "the key is missed", |status| has_failed_with(status, "`shop/color` not found"));
    consul.put_key("shop/color", "<red> & \"$x\"\n");
    cluster.wait_job("shop", "the job is healthy", |status| status["healthy"] == 1);
    assert_eq!(cluster.run(&["exec", "shop", "--", "cat", "color"]).stdout, "<red> & \"$x\"\n");
}

#[test]
fn poststop_task_that_cannot_start_does_not_delay_a_stop() {
    let cluster = Cluster::start(1);
    cluster.submit(
        "name: web\nrestart: {attempts: -1}\ntasks:\n  main: {command: /bin/sleep, args: ['1000']}\n  sweep: {command: /no/such/program, lifecycle: {hook: poststop}}\n",
    );
    cluster.wait_job("web", "the job is running", |status| status["running"] == 1);
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
    cluster.wait_ended(support::wait::DEFAULT_TIMEOUT, "web");
    let events = cluster.run(&["events", "web"]).stdout;
    assert!(events.contains("/no/such/program"), "{events}");
}
