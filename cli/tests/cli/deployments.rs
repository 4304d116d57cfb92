//! `deployment`, and the output and exit codes of the commands that follow or show a deployment.

use std::collections::BTreeMap;

use proto::ids::{AllocId, JobVersion};
use proto::model::{DeploymentStatus, RolloutFailure};
use proto::view::{AllocRole, AllocView, DeploymentView, GroupDeploymentView, Health, JobStatus};
use serde_json::json;

use crate::commands::{assert_output, assert_requested, list};
use crate::sandbox::{Outcome, Sandbox};
use crate::server::Server;
use crate::server::written;
use crate::views::{deployment, failed, healthy, job};

const NEXT: &str = "next:\n  minijob status web\n  minijob logs -f web\n";

/// Returns a healthy job whose version 2 has a health-gated deployment.
fn version_2(status: DeploymentStatus, message: &str) -> JobStatus {
    let mut job = job("web", Health::Healthy, 11, vec![]);
    job.summary.version = JobVersion(2);
    let group = GroupDeploymentView { desired: 1, ..GroupDeploymentView::default() };
    job.deployment = DeploymentView {
        version: JobVersion(2),
        status,
        message: message.into(),
        health_gated: true,
        fallback: Some(JobVersion(1)),
        groups: BTreeMap::from([("web".to_owned(), group)]),
        ..deployment("web")
    };
    job
}

fn crashed(status: DeploymentStatus, message: &str) -> JobStatus {
    let mut job = version_2(status, message);
    let failure = RolloutFailure { message: "web.0 on n1: exit code 7".into(), tail: "no database\n".into() };
    job.deployment.failure = Some(failure);
    job.deployment.notes = vec!["The migration was not undone.".into()];
    job
}

fn rolled_back() -> JobStatus {
    let mut job = version_2(DeploymentStatus::Successful, "v3 is stable");
    (job.summary.version, job.deployment.version) = (JobVersion(3), JobVersion(3));
    job.deployment.rollback_of = Some(JobVersion(2));
    job.deployment.groups.values_mut().for_each(|group| group.downtime_ms = 2_300);
    let failed = crashed(DeploymentStatus::RolledBack, "v2 failed and was rolled back to v1");
    JobStatus { rolled_back: Some(failed.deployment), ..job }
}

fn success() -> Vec<JobStatus> {
    let deploying = version_2(DeploymentStatus::Running, "deploying v2");
    vec![deploying.clone(), deploying, version_2(DeploymentStatus::Successful, "v2 is stable")]
}

fn run(statuses: Vec<JobStatus>, flags: &[&str]) -> Outcome {
    let server = Server::with_job(statuses);
    server.script().reply = Some(written(true, 2, 11));
    let sandbox = Sandbox::new();
    sandbox.file("web.yml", "name: web\ncommand: /bin/web\n");
    sandbox.run_against(&server.url(), &[&["run", "web.yml"], flags].concat())
}

#[test]
fn run_exits_with_1_after_a_rollback_and_reports_the_downtime() {
    let statuses = || vec![version_2(DeploymentStatus::Running, "deploying v2"), rolled_back()];
    run(statuses(), &[]).expect(
        1,
        "web: submitted, version 2\n\
         web: deploying v2\n\
         web: v2 failed: web.0 on n1: exit code 7\n\
         \x20 | no database\n\
         web: v3 is stable\n\
         web: no healthy copy for 2.3s\n",
        "error: web: v2 failed and was rolled back to v1\n\
         \x20 web.0 on n1: exit code 7\n\
         \x20 | no database\n\
         \x20 The migration was not undone.\n\
         \x20 v3 is running, with the specification of v1\n\
         hint: run `minijob logs --all web` for the full output of v2\n",
    );
    let json = run(statuses(), &["--json"]).json();
    assert_eq!((&json["outcome"], &json["tail"]), (&json!("rolled_back"), &json!("no database\n")));
    assert_eq!((&json["deployment"]["version"], &json["rollback"]["version"]), (&json!(2), &json!(3)));
}

#[test]
fn run_exits_with_1_if_a_failure_pauses_the_deployment() {
    let statuses = || vec![crashed(DeploymentStatus::Paused, "v2 failed and is paused")];
    let output = run(statuses(), &[]);
    let expected = "error: web: v2 failed and is paused\n  web.0 on n1: exit code 7\n  | no database\n";
    assert!(output.code == Some(1) && output.stderr.starts_with(expected), "{output:?}");
    assert_eq!(run(statuses(), &["--json"]).json()["outcome"], "paused");
}

#[test]
fn run_names_the_promote_command() {
    let mut status = version_2(DeploymentStatus::Running, "waiting for promotion");
    status.deployment.awaiting_promotion = true;
    let output = run(vec![status], &[]);
    assert!(
        output.code == Some(0) && output.stdout.contains("`minijob deployment promote web`"),
        "{output:?}"
    );
}

#[test]
fn explicit_timeout_applies_to_a_deployment() {
    let output = run(vec![version_2(DeploymentStatus::Running, "deploying v2")], &["--timeout", "500ms"]);
    assert!(output.code == Some(1) && output.stderr.contains("timed out"), "{output:?}");
}

#[test]
fn other_commands_follow_the_deployment_like_run() {
    for (args, summary, request) in [
        (&["restart", "web"][..], "restarting one by one, version 2", "RestartJob"),
        (&["revert", "web", "1"], "reverted to version 1, as version 2", r#""version":1"#),
        (
            &["deployment", "promote", "web"],
            "promoted version 2",
            r#"PromoteDeployment {"name":"web","namespace":"default","version":null}"#,
        ),
        (
            &["deployment", "resume", "web", "2"],
            "resumed the deployment of version 2",
            r#"ResumeDeployment {"name":"web","namespace":"default","version":2}"#,
        ),
    ] {
        let server = Server::with_job(success());
        let expected = format!("web: {summary}\nweb: deploying v2\nweb: v2 is stable\nweb: healthy\n{NEXT}");
        assert_output(&server, args, &expected);
        assert_requested(&server, request);
        assert_output(
            &Server::with_job(success()),
            &[args, &["--detach"]].concat(),
            &format!("web: {summary}\n"),
        );
        let failing = Server::with_job(vec![crashed(DeploymentStatus::Failed, "v2 failed")]);
        assert_eq!(Sandbox::new().run_against(&failing.url(), args).code, Some(1), "{args:?}");
    }
}

#[test]
fn revert_without_a_version_names_the_selected_one() {
    let server = Server::with_job(success());
    let version = json!({
        "version": 2, "current": true, "deployment": "running", "stable": false, "at": "2023-11-14T22:13:20.000Z",
        "actor": "ann", "message": "reverted to version 1", "changes": [], "changes_omitted": 0,
    });
    server.script().documents.insert("JobHistory", list(json!([version])));
    assert_output(&server, &["revert", "web", "--detach"], "web: reverted to version 1, as version 2\n");
    assert_requested(&server, r#""version":null"#);
}

#[test]
fn pause_and_fail_report_their_result() {
    let server = Server::with_job(vec![rolled_back()]);
    let expected = "web: paused the deployment of version 2; continue with `minijob deployment resume web`\n";
    assert_output(&server, &["deployment", "pause", "web"], expected);
    assert_requested(&server, "PauseDeployment");
    let expected = "web: v2 failed and was rolled back to v1\nweb: The migration was not undone.\n";
    assert_output(&server, &["deployment", "fail", "web"], expected);
    assert_requested(&server, "FailDeployment");
}

#[test]
fn list_and_status_show_the_cause_of_a_failure() {
    let failed = json!(crashed(DeploymentStatus::Failed, "v2 failed").deployment);
    let server = Server::with_job(success());
    server
        .script()
        .documents
        .extend([("ListDeployments", list(json!([failed]))), ("GetDeployment", failed.clone())]);
    assert_output(
        &server,
        &["deployment", "list"],
        "JOB  VERSION  STATUS  STARTED  MESSAGE\nweb  2        failed  3m ago   v2 failed: web.0 on n1: exit code 7\n",
    );
    assert_requested(&server, r#""namespace":"","job":"""#);
    assert_output(
        &server,
        &["deployment", "status", "web", "2"],
        "web  failed: v2 failed\n\
         version 2, started 3m ago\n\
         \n\
         GROUP  DESIRED  UPDATED  CANARIES  DOWNTIME\n\
         web    1        0                  none\n\
         \n\
         v2 failed: web.0 on n1: exit code 7\n\
         \x20 | no database\n\
         The migration was not undone.\n",
    );
    assert_requested(&server, r#""version":2"#);
    let json = Sandbox::new().run_against(&server.url(), &["deployment", "status", "web", "--json"]).json();
    assert_eq!(json, failed);
}

#[test]
fn job_status_marks_canaries_and_labels_output_with_its_version() {
    let show =
        |status| Sandbox::new().run_against(&Server::with_job(vec![status]).url(), &["status", "web"]).stdout;
    let canary =
        AllocView { id: AllocId(9), role: AllocRole::Replacement, canary: true, ..healthy("web", 0) };
    let output = show(JobStatus { allocs: vec![canary], ..version_2(DeploymentStatus::Running, "") });
    assert!(output.contains("healthy, canary"), "{output}");

    let mut status = JobStatus { allocs: vec![failed("web", 0)], ..rolled_back() };
    status.summary.health = Health::Pending;
    let output = show(status);
    assert!(output.contains("\nv2 failed and was rolled back to v1\n"), "{output}");
    assert!(output.contains("\nv2 failed: web.0 on n1: exit code 7\n  | no database\n"), "{output}");
    assert!(!output.contains("last output of"), "the allocation belongs to an earlier version: {output}");
}
