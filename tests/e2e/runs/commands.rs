use std::io::{BufRead, BufReader};
use std::process::Stdio;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::Cluster;
use support::job;
use support::wait::{DEFAULT_TIMEOUT, until};

/// A schedule that is not due during a test.
const RARELY: &str = "schedule: '0 0 29 2 *'";

/// Runs a command, checks its exit code, and returns both of its output streams.
fn output(cluster: &Cluster, line: &str, code: i32) -> String {
    let result = cluster.run(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(result.code, code, "{line}: {result:?}");
    result.stdout + &result.stderr
}

fn assert_prints(cluster: &Cluster, line: &str, code: i32, expected: &str) {
    let text = output(cluster, line, code);
    assert!(text.contains(expected), "`{line}` must print `{expected}`: {text}");
}

fn wait_status(cluster: &Cluster, job: &str, id: u64, status: &str) -> Value {
    until(DEFAULT_TIMEOUT, status, || {
        let run = cluster.http(&format!("/v1/jobs/{job}/runs/{id}"))?;
        if run["status"] == status { Ok(run) } else { Err(run.to_string()) }
    })
}

#[test]
fn dispatch_passes_parameters_and_reports_the_result() {
    let cluster = Cluster::start(1);
    let script = "echo run $MINIJOB_RUN_ID: $COPY; exit $MINIJOB_PARAM_CODE";
    let more = "parameters: {text: , code: {default: '0'}}\nenv: {COPY: '${env.MINIJOB_PARAM_TEXT}'}";
    let file = job::with("report", "batch", 1, script, more);
    cluster.submit(&file);
    for (line, code, expected) in [
        ("runs report", 0, "has not run yet"),
        ("trigger report", 2, "text"),
        ("trigger report text=a text=b", 2, "given twice"),
        ("trigger report text=a=${job.name} --idempotency-key k --wait", 0, "run 1 succeeded"),
        ("trigger report text=a=${job.name} --idempotency-key k --wait", 0, "run 1 already has"),
        ("trigger report text=b code=7 --wait", 1, "| run 2: b"),
        ("runs report 2", 0, "code=\"7\" text=\"b\""),
        ("runs report", 0, "code=\"7\" text=\"b\""),
        ("runs report 3", 3, "has no run 3"),
        ("logs report --run 3", 3, "has no run 3"),
    ] {
        assert_prints(&cluster, line, code, expected);
    }
    let list = cluster.http("/v1/jobs/report/runs?limit=1").expect("the list of runs");
    assert_eq!((&list["items"][0]["exit_code"], &list["items"][1]), (&json!(7), &Value::Null), "{list}");
    assert_eq!(output(&cluster, "logs report", 0), "run 2: b\n");
    assert_eq!(output(&cluster, "logs report --run 1", 0), "run 1: a=${job.name}\n");
    assert_eq!(cluster.submit_with(&file, &[]).code, 0, "a failed run must not fail a submission");
    assert_eq!(cluster.submit_with(&file, &["--wait"]).code, 2);
}

#[test]
fn run_starts_once_across_restarts_and_stop_cancels_it() {
    let mut cluster = Cluster::start_with_long_timeout(1);
    let script = "echo started $MINIJOB_SCHEDULED_AT; exec sleep 1000";
    let submitted = cluster.submit_with(&job::with("backup", "batch", 1, script, RARELY), &[]);
    assert!(submitted.stdout.contains("next run in"), "{submitted:?}");
    output(&cluster, "trigger backup", 0);
    let run = wait_status(&cluster, "backup", 1, "running");
    let time = format!("{}Z\n", &run["created_at"].as_str().expect("a time")[..19]);

    cluster.kill_agent(0);
    cluster.start_agent(0);
    until(DEFAULT_TIMEOUT, "the new agent serves the run", || {
        let env = cluster.run(&["exec", "backup", "--", "printenv", "MINIJOB_SCHEDULED_AT"]);
        if env.stdout == time { Ok(()) } else { Err(format!("{env:?}")) }
    });
    cluster.kill_node(0);
    cluster.start_agent(0);
    wait_status(&cluster, "backup", 1, "failed");
    assert_eq!(output(&cluster, "logs backup", 0), format!("started {time}"));

    output(&cluster, "trigger backup", 0);
    wait_status(&cluster, "backup", 2, "running");
    assert_prints(&cluster, "stop backup", 0, "canceling run 2; the schedule is paused");
    wait_status(&cluster, "backup", 2, "canceled");
    assert_prints(&cluster, "start backup", 0, "next run in");
}

#[test]
fn logs_follow_later_runs_and_outlive_the_allocation() {
    let mut cluster = Cluster::start_with_long_timeout(1);
    cluster.submit(&job::with("tick", "batch", 1, "echo run $MINIJOB_RUN_ID", RARELY));
    for _ in 0..2 {
        output(&cluster, "trigger tick --wait", 0);
    }
    let mut follow =
        cluster.command(&["logs", "-f", "tick"]).stdout(Stdio::piped()).spawn().expect("the CLI starts");
    let mut lines = BufReader::new(follow.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let latest = lines.next();
    output(&cluster, "trigger tick --wait", 0);
    // The stop ends the stream.
    output(&cluster, "stop tick", 0);
    assert_eq!(latest.into_iter().chain(lines).collect::<Vec<_>>(), ["run 2", "run 3"]);
    assert!(follow.wait().expect("the CLI exits").success());

    // A new leader collects garbage at once.
    let first = wait_status(&cluster, "tick", 1, "succeeded");
    output(&cluster, "operator settings set alloc_history_limit=1", 0);
    cluster.kill_server(Signal::SIGKILL);
    cluster.start_server();
    until(DEFAULT_TIMEOUT, "the logs of the collected allocation are readable", || {
        let alloc = cluster.http(&format!("/v1/allocs/{}", first["alloc"].as_str().expect("an ID")))?;
        let logs = cluster.run(&["logs", "tick", "--run", "1"]);
        if alloc["kind"] == "not_found" && logs.stdout == "run 1\n" {
            Ok(())
        } else {
            Err(format!("{alloc} {logs:?}"))
        }
    });
}
