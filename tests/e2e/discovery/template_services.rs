//! The scope of `service` in a template and the loss of all instances, with and without Consul.

use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::{Cluster, pids};
use support::consul::Consul;
use support::wait::{DEFAULT_TIMEOUT, until};

/// Returns a job whose service has its namespace as a tag. Its check fails while its task directory has the file `down`.
fn database(namespace: &str) -> Value {
    let check = json!({"script": ["test", "!", "-e", "down"], "interval": "1s", "failures": 1});
    json!({
        "name": "db", "namespace": namespace, "command": "/bin/sleep", "args": ["1000"],
        "services": [{"checks": [check], "tags": [namespace]}],
    })
}

/// Returns a job that writes the tags of the instances of each call to the file `out`.
fn client(namespace: &str, name: &str, calls: &[&str]) -> Value {
    let tags =
        |arguments| format!("[{{{{ service({arguments}) | map(attribute='tags') | map('first') | join }}}}]");
    json!({
        "name": name, "namespace": namespace, "command": "/bin/sleep", "args": ["1000"], "restart": {"delay": "100ms"},
        "templates": [{"to": "out", "content": calls.iter().map(tags).collect::<String>(), "debounce": "100ms"}],
    })
}

/// Runs a job until it is healthy, and returns all output.
fn run(cluster: &Cluster, job: &Value) -> String {
    let output = cluster.submit_with(&job.to_string(), &[]);
    assert_eq!(output.code, 0, "{output:?}");
    output.stdout + &output.stderr
}

fn rendered(cluster: &Cluster, job: &str) -> String {
    cluster.run(&["exec", job, "--", "cat", "out"]).stdout
}

fn expect_namespaces_to_be_separate(cluster: &Cluster) -> String {
    let mut shared = database("shared");
    shared["allow_from"] = json!(["staging"]);
    let web = client("staging", "web", &["'db'", "'db', namespace='shared'"]);
    let mut output: String =
        [database("default"), database("staging"), shared, web].iter().map(|job| run(cluster, job)).collect();
    assert_eq!(rendered(cluster, "staging/web"), "[staging][shared]");
    output += &run(cluster, &client("test", "web", &["'db', optional=true"]));
    assert_eq!(rendered(cluster, "test/web"), "[]");

    for (name, call, expected) in [
        ("denied", "'db', namespace='default'", "does not list the namespace `staging` in `allow_from`"),
        ("group", "'web'", "`web` is a group and not a service; connect to `web.staging.internal`"),
    ] {
        cluster.submit(&client("staging", name, &[call]).to_string());
        until(DEFAULT_TIMEOUT, expected, || match cluster.status(&format!("staging/{name}"))?.to_string() {
            status if status.contains(expected) => Ok(()),
            status => Err(status),
        });
    }
    output
}

/// Returns a job that registers the name `db` explicitly.
fn second_database() -> Value {
    let mut job = database("other");
    job["services"][0]["name"] = "db".into();
    job
}

#[test]
fn namespaces_are_separate_without_consul_and_nothing_mentions_it() {
    let cluster = Cluster::start(1);
    let mut output = expect_namespaces_to_be_separate(&cluster) + &run(&cluster, &second_database());
    for command in [&["status"][..], &["status", "other/db"], &["node", "list"], &["events"]] {
        output += &cluster.run(command).stdout;
    }
    output += &cluster.logs();
    assert!(!output.to_lowercase().contains("consul") && !output.contains("both register"), "{output}");
}

#[test]
fn namespaces_are_separate_in_consul_and_a_collision_gets_a_warning() {
    let (consul, mut cluster) = (Consul::start(), Cluster::start(0));
    cluster.add_agent_with(&["--consul", &consul.addr()]);
    let output = expect_namespaces_to_be_separate(&cluster);
    assert!(!output.contains("both register"), "{output}");
    for name in ["db", "staging-db", "shared-db"] {
        assert_eq!(consul.passing(name).expect("query Consul").len(), 1, "{name}");
    }

    let warning = "and group `db` of job `db` both register the service `db`";
    let file = cluster.dir().join("other.yml");
    std::fs::write(&file, second_database().to_string()).expect("write the file");
    let plan = cluster.run(&["plan", file.to_str().expect("valid UTF-8")]).stdout;
    for output in [plan, run(&cluster, &second_database())] {
        assert!(output.contains(warning), "{output}");
    }
    consul
        .put("/v1/agent/service/register", &json!({"Name": "mail", "Tags": ["foreign"]}))
        .expect("register");
    run(&cluster, &client("other", "web", &["'db'", "'mail'"]));
    assert_eq!(rendered(&cluster, "other/web"), "[other][foreign]");
}

fn expect_no_restart_during_a_loss(cluster: &mut Cluster, flags: &[&str]) {
    cluster.add_agent_with(flags);
    // The client is submitted first, and waits for the first instance.
    cluster.submit(&client("default", "web", &["'db'"]).to_string());
    run(cluster, &database("default"));
    let before = cluster.wait_job("web", "it is healthy", |status| status["healthy"] == 1);
    let expect_same_allocation = |cluster: &Cluster| {
        // A changed template would be reported after its debounce time.
        std::thread::sleep(Duration::from_secs(3));
        let status = cluster.status("web").expect("job status");
        assert_eq!(status["allocs"].as_array().map(Vec::len), Some(1), "{status}");
        assert_eq!(rendered(cluster, "web"), "[default]");
        pids(&status)
    };
    assert_eq!(cluster.run(&["exec", "db", "--", "touch", "down"]).code, 0);
    cluster.wait_job("db", "its check fails", |status| status["healthy"] == 0);
    assert_eq!(expect_same_allocation(cluster), pids(&before));

    cluster.kill_agent(0);
    cluster.start_agent_with(0, flags);
    until(DEFAULT_TIMEOUT, "the agent is back", || match rendered(cluster, "web") {
        text if text.is_empty() => Err(text),
        _ => Ok(()),
    });
    assert_eq!(expect_same_allocation(cluster), pids(&before));

    support::process::signal(pids(&before)[0], Signal::SIGKILL);
    let restarted = cluster.wait_job("web", "the task restarts", |status| {
        pids(status).iter().any(|pid| *pid != pids(&before)[0])
    });
    assert_eq!(expect_same_allocation(cluster), pids(&restarted));

    assert_eq!(cluster.run(&["exec", "db", "--", "rm", "down"]).code, 0);
    cluster.wait_job("db", "its check passes", |status| status["healthy"] == 1);
    assert_eq!(expect_same_allocation(cluster), pids(&restarted));
}

#[test]
fn passing_loss_restarts_no_client_without_consul() {
    expect_no_restart_during_a_loss(&mut Cluster::start_with_long_timeout(0), &[]);
}

#[test]
fn passing_loss_restarts_no_client_with_consul() {
    let consul = Consul::start();
    expect_no_restart_during_a_loss(&mut Cluster::start_with_long_timeout(0), &["--consul", &consul.addr()]);
}
