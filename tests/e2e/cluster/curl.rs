//! A pipeline that has only curl.

use std::process::Command;

use serde_json::{Value, json};
use support::cluster::Cluster;

const JOB: &str = "
name: app
variables: {program: {default: /bin/true}}
command: ${var.program}
args: ['1000']
update: {min_healthy_time: 1s}
";

fn curl(cluster: &Cluster, path: &str, body: Option<Value>) -> Value {
    let mut command = Command::new("curl");
    command.args(["-sS", "-H", &format!("Authorization: Bearer {}", cluster.token())]);
    if let Some(body) = body {
        command.args(["--json", &body.to_string()]);
    }

    let output = command.arg(format!("http://{}/v1/{path}", cluster.addr())).output().expect("curl runs");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Submits the job, and returns the outcome of its deployment.
fn deploy(cluster: &Cluster, program: &str) -> Value {
    let submitted = curl(cluster, "jobs", Some(json!({"job_file": JOB, "variables": {"program": program}})));
    let version = submitted["items"][0]["version"].as_u64().unwrap_or_else(|| panic!("{submitted}"));
    curl(cluster, &format!("jobs/app/deployment?version={version}&wait=2m"), None)
}

#[test]
fn two_requests_deploy_a_job_and_return_the_outcome() {
    let cluster = Cluster::start(1);

    let first = deploy(&cluster, "/no/such");
    assert_eq!(first["status"], "failed", "{first}");
    assert!(first["failure"]["message"].to_string().contains("/no/such"), "{first}");

    assert_eq!(deploy(&cluster, "/bin/sleep")["status"], "successful");
    let status = curl(&cluster, "jobs/app", None);
    let id = support::cluster::live(&status).next().and_then(|alloc| alloc["id"].as_str()).expect("it runs");
    let elsewhere = curl(&cluster, &format!("allocs/{id}/restart?namespace=staging"), Some(json!({})));
    assert_eq!(elsewhere["kind"], "not_found", "{elsewhere}");

    assert_eq!(deploy(&cluster, "/bin/false")["status"], "rolled_back");

    let refused = curl(&cluster, "jobs/app/deployment?wait=2h", None);
    assert!(refused.to_string().contains("the maximum is 1h"), "{refused}");
}

#[test]
fn job_file_replaces_a_compose_project_of_its_name_only_on_request() {
    let cluster = Cluster::start(0);
    let project = cluster.dir().join("app");
    std::fs::create_dir(&project).expect("writable");
    std::fs::write(project.join("compose.yml"), "services: {web: {image: '127.0.0.1:1/shop:1'}}")
        .expect("writable");
    let submitted = cluster.run(&["run", "--detach", &project.to_string_lossy()]);
    assert_eq!(submitted.code, 0, "{submitted:?}");

    for path in ["plan", "jobs"] {
        let refused = curl(&cluster, path, Some(json!({"job_file": JOB})));
        assert!(refused.to_string().contains("may belong to another project"), "{refused}");
        assert_eq!(refused["kind"], "name_taken");
    }

    let replaced = curl(&cluster, "jobs", Some(json!({"job_file": JOB, "replace": true})));
    assert_eq!(replaced["items"][0]["version"], 2, "{replaced}");
}
