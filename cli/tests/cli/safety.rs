//! Commands that write: unknown outcomes, checks before the first change, and the wait of `start`.

use std::collections::VecDeque;

use proto::error::Error;
use proto::ids::JobVersion;
use proto::model::{DeploymentStatus, RolloutFailure};
use proto::view::{Health, JobStatus, Waiting};

use crate::sandbox::Sandbox;
use crate::server::{Script, Server, WriteFault, dead_address};
use crate::views::{healthy, job};

fn server_with_faults(faults: impl IntoIterator<Item = WriteFault>) -> Server {
    let statuses = ["a", "b", "c"].map(|name| (name.into(), [job(name, Health::Healthy, 10, vec![])].into()));
    Server::start(Script {
        faults: faults.into_iter().collect(),
        statuses: statuses.into(),
        ..Script::default()
    })
}

/// A write that a server could not confirm, and whose retry is rejected.
fn unconfirmed() -> [WriteFault; 2] {
    let timeout = Error::unavailable("not confirmed in time").with_unknown_outcome();
    [WriteFault::Reject(timeout), WriteFault::Reject(Error::not_found("it is gone"))]
}

fn three_jobs() -> Sandbox {
    let sandbox = Sandbox::new();
    sandbox
        .file("all.yml", &["a", "b", "c"].map(|name| format!("name: {name}\ncommand: /x\n")).join("---\n"));
    sandbox
}

#[test]
fn run_names_the_job_whose_outcome_is_unknown() {
    let sandbox = three_jobs();
    let first = sandbox.run_against(&server_with_faults([WriteFault::Crash]).url(), &["run", "all.yml"]);
    assert_eq!(first.code, Some(6), "{first:?}");
    assert!(
        first.stderr.contains("may or may not have been submitted: a\n  not submitted: b, c\n"),
        "{first:?}"
    );
    assert!(!first.stderr.contains("none of"), "{first:?}");

    let server = server_with_faults([WriteFault::None].into_iter().chain(unconfirmed()));
    let second = sandbox.run_against(&server.url(), &["run", "--json", "all.yml"]);
    let lines =
        second.stdout.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
    let outcomes: Vec<_> = lines.map(|line| line["outcome"].clone()).collect();
    assert_eq!(outcomes, ["submitted", "unknown", "not_submitted"], "{second:?}");
    assert_eq!((second.code, &second.error_json()["outcome_unknown"]), (Some(6), &true.into()));
}

#[test]
fn every_write_reports_an_unknown_outcome() {
    let sandbox = Sandbox::new();
    sandbox.file("value", "hunter2");
    for command in [
        "stop a --if-exists",
        "stop a b c",
        "start a",
        "scale a 2",
        "restart a",
        "revert a",
        "secret set key=@value",
        "node drain n1",
        "node cordon n1",
        "volume move a n1",
        "volume rm data",
        "token revoke ci",
    ] {
        let args: Vec<&str> = command.split(' ').collect();
        let output = sandbox.run_against(&server_with_faults(unconfirmed()).url(), &args);
        assert!(
            output.code == Some(6) && output.stderr.contains("outcome is unknown"),
            "{command}: {output:?}"
        );
        let unsent = sandbox.run_against(&dead_address(), &args);
        assert!(unsent.code == Some(4) && !unsent.stderr.contains("unknown"), "{command}: {unsent:?}");
    }
}

#[test]
fn stop_checks_all_names_first() {
    let server = server_with_faults([]);
    let output = Sandbox::new().run_against(&server.url(), &["stop", "a", "b", "typo"]);
    assert!(output.code == Some(3) && output.stderr.contains("none of the 3 jobs was stopped"), "{output:?}");
    assert!(server.script().stops.is_empty());
}

#[test]
fn prune_needs_a_job_set() {
    let (sandbox, server) = (three_jobs(), server_with_faults([]));
    for command in ["run", "plan"] {
        let output = sandbox.run_against(&server.url(), &[command, "--prune", "."]);
        assert!(output.code == Some(2) && output.stderr.contains("> ./.minijob-set"), "{output:?}");
    }
    assert!(server.script().puts.is_empty());
}

/// Returns the status of a job at version 2, which is the version that the server reports for a write.
fn started(health: Health, revision: u64) -> JobStatus {
    let mut status =
        job("web", health, revision, Vec::from_iter((health == Health::Healthy).then(|| healthy("web", 0))));
    (status.summary.version, status.deployment.version) = (JobVersion(2), JobVersion(2));
    status
}

#[test]
fn start_waits_until_the_job_is_healthy() {
    let server = Server::with_job(vec![started(Health::Pending, 11)]);
    let output = Sandbox::new().run_against(&server.url(), &["start", "web", "--timeout", "300ms"]);
    assert!(output.code == Some(1) && output.stderr.contains("timed out"), "{output:?}");

    server.script().statuses.insert("web".into(), VecDeque::from([started(Health::Healthy, 12)]));
    let output = Sandbox::new().run_against(&server.url(), &["start", "web"]);
    assert!(output.code == Some(0) && output.stdout.contains("web: healthy\n"), "{output:?}");
}

#[test]
fn start_after_a_failed_deployment_follows_the_previous_version() {
    let halted = |mut status: JobStatus| {
        let deployment = &mut status.deployment;
        (deployment.status, deployment.health_gated) = (DeploymentStatus::Failed, true);
        deployment.fallback = Some(JobVersion(1));
        deployment.failure = Some(RolloutFailure { message: "exit code 7".into(), tail: String::new() });
        status
    };
    let statuses = [(Health::Pending, 11), (Health::Pending, 12), (Health::Healthy, 13)];
    let server = Server::with_job(statuses.map(|(health, at)| halted(started(health, at))).into());
    let output = Sandbox::new().run_against(&server.url(), &["start", "web"]);
    assert!(
        output.stdout.starts_with("web: starting, version 1, because version 2 has failed\n"),
        "{output:?}"
    );
    assert!(output.code == Some(0) && output.stdout.contains("web: healthy\n"), "{output:?}");

    let mut empty = halted(started(Health::Waiting, 11));
    let waiting = Waiting {
        count: 1,
        message: "version 2 has failed".into(),
        advice: String::new(),
        is_for_own_group: false,
    };
    empty.groups.values_mut().for_each(|group| group.waiting = Some(waiting.clone()));
    let output = Sandbox::new().run_against(&Server::with_job(vec![empty]).url(), &["start", "web"]);
    assert!(output.code == Some(1) && output.stdout.contains("has failed and does not start"), "{output:?}");
}
