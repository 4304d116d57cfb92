//! Requests, output and exit codes of `run` and `stop`.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use proto::error::Error;
use proto::ids::{AllocId, JobVersion, Revision};
use proto::model::{AllocState, JobType};
use proto::view::WriteResult;
use proto::view::{AllocView, Change, GroupPlacement, Health, JobStatus, Placement, Plan, Waiting};

use crate::sandbox::{Sandbox, wait_for_outcome};
use crate::server::written;
use crate::server::{Script, Server, WriteFault};
use crate::views::{alloc, failed, healthy, job};

const WEB: &str = "name: web\ncommand: /bin/web\n";

fn setup() -> Sandbox {
    let sandbox = Sandbox::new();
    sandbox.file("web.yml", WEB);
    sandbox
}

fn batch(health: Health, revision: u64, allocs: Vec<AllocView>) -> JobStatus {
    let mut status = job("web", health, revision, allocs);
    status.summary.kind = JobType::Batch;
    status
}

fn placement_reply(desired: u32, nodes: &[(&str, u32)], waiting: Option<Waiting>) -> WriteResult {
    let nodes = nodes.iter().map(|(node, count)| ((*node).to_owned(), *count)).collect();
    let group = GroupPlacement { desired, placed: nodes, waiting, ..GroupPlacement::default() };
    let placement = Placement { groups: BTreeMap::from([("web".to_owned(), group)]) };
    WriteResult { placement: Some(placement), ..written(true, 1, 10) }
}

fn statuses(documents: Vec<JobStatus>) -> BTreeMap<String, VecDeque<JobStatus>> {
    BTreeMap::from([("web".to_owned(), documents.into())])
}

#[test]
fn run_shows_placement_and_waits_until_healthy() {
    let server = Server::start(Script {
        reply: Some(placement_reply(1, &[("n1", 1)], None)),
        statuses: statuses(vec![
            job("web", Health::Pending, 10, vec![alloc("web", 0, AllocState::Pending)]),
            job("web", Health::Pending, 11, vec![alloc("web", 0, AllocState::Running)]),
            job("web", Health::Healthy, 12, vec![healthy("web", 0)]),
        ]),
        ..Script::default()
    });
    setup().run_against(&server.url(), &["run", "web.yml", "-m", "first try"]).expect(
        0,
        "web: submitted, version 1\n\
         web: 1 placed on n1\n\
         web.0: running on n1\n\
         web.0: healthy on n1\n\
         web: healthy\n\
         next:\n\
         \x20 minijob status web\n\
         \x20 minijob logs -f web\n",
        "",
    );
    let put = server.script().puts[0].clone();
    assert_eq!(
        (put.request.message.as_str(), put.request.expected_version, put.id.len()),
        ("first try", None, 32)
    );
    assert_eq!(put.request.job.0.key.name, "web");
}

#[test]
fn completed_batch_job_is_not_run_again() {
    let server = || {
        let done = batch(Health::Complete, 12, vec![alloc("web", 0, AllocState::Complete)]);
        let unchanged = WriteResult { changed: false, ..placement_reply(1, &[], None) };
        Server::start(Script { reply: Some(unchanged), statuses: statuses(vec![done]), ..Script::default() })
    };
    let sandbox = Sandbox::new();
    sandbox.file("web.yml", &format!("{WEB}type: batch\n"));
    let expected = "web: nothing changed, version 1; the job has already completed, use `minijob restart web` to run it again\n";
    sandbox.run_against(&server().url(), &["run", "web.yml", "--detach"]).expect(0, expected, "");
    let followed = sandbox.run_against(&server().url(), &["run", "web.yml", "--wait"]);
    assert!(followed.stdout.starts_with(&format!("{expected}web: complete\n")), "{followed:?}");
    let json = sandbox.run_against(&server().url(), &["run", "--json", "web.yml"]).json();
    assert_eq!((&json["changed"], &json["outcome"]), (&false.into(), &"complete".into()));
}

#[test]
fn failed_run_exits_with_1_and_shows_last_output() {
    let documents = || vec![job("web", Health::Failing, 11, vec![failed("web", 0)])];
    let server = Server::with_job(documents());
    let sandbox = setup();
    sandbox.run_against(&server.url(), &["run", "web.yml"]).expect(
        1,
        "web: submitted, version 1\n",
        "error: web.0 failed on n1: exit code 7 (attempt 4 of 4)\n\
         \x20 | starting\n\
         \x20 | no database\n\
         hint: run `minijob logs web.0` for the full output\n",
    );
    let json = sandbox.run_against(&Server::with_job(documents()).url(), &["run", "--json", "web.yml"]);
    assert_eq!(json.code, Some(1));
    let document = json.json();
    assert_eq!((&document["outcome"], &document["changed"]), (&"failed".into(), &true.into()));
    assert_eq!(document["tail"], "starting\nno database\n");
    assert_eq!(json.error_json()["kind"], "refused");
}

#[test]
fn run_json_prints_one_result_document() {
    let server = Server::start(Script {
        reply: Some(placement_reply(1, &[("n1", 1)], None)),
        statuses: statuses(vec![job("web", Health::Healthy, 12, vec![healthy("web", 0)])]),
        ..Script::default()
    });
    let json = setup().run_against(&server.url(), &["run", "--json", "web.yml"]);
    assert_eq!((json.code, json.stderr.as_str()), (Some(0), ""));
    let document = json.json();
    assert_eq!((&document["name"], &document["version"]), (&"web".into(), &1.into()));
    assert_eq!(document["placement"]["groups"]["web"]["placed"]["n1"], 1);
    assert_eq!(document["outcome"], "healthy");
}

#[test]
fn run_explains_a_waiting_job_and_times_out() {
    let waiting = Waiting {
        count: 1,
        message: "1 of 1 nodes lack memory (64GiB requested, at most 8GiB free)".into(),
        advice: String::new(),
        is_for_own_group: false,
    };
    let mut status = job("web", Health::Waiting, 11, vec![]);
    status.groups.get_mut("web").expect("exists").waiting = Some(waiting.clone());
    status.summary.message = waiting.message.clone();
    let reply = Some(placement_reply(1, &[], Some(waiting)));
    let server = Server::start(Script { reply, statuses: statuses(vec![status]), ..Script::default() });
    let start = Instant::now();
    let output = setup().run_against(&server.url(), &["run", "web.yml", "--timeout", "2s"]);
    assert!(start.elapsed() >= Duration::from_secs(2), "run waits for the timeout");
    let line = "web: 1 of 1 not placed: 1 of 1 nodes lack memory (64GiB requested, at most 8GiB free)\n";
    assert_eq!(output.stdout, format!("web: submitted, version 1\n{line}"), "the reason is printed once");
    assert!(
        output.stderr.starts_with(
            "error: web: timed out waiting for the job to become healthy: 1 of 1 nodes lack memory"
        ),
        "{output:?}"
    );
    assert_eq!(output.code, Some(1));
}

#[test]
fn run_retries_while_the_server_lags_behind() {
    let server = Server::start(Script {
        lagging: 2,
        statuses: statuses(vec![
            job("web", Health::Healthy, 9, vec![healthy("web", 0)]),
            job("web", Health::Healthy, 10, vec![healthy("web", 0)]),
        ]),
        ..Script::default()
    });
    let output = setup().run_against(&server.url(), &["run", "web.yml"]);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""), "{output:?}");
    assert_eq!(output.stdout.matches("healthy on n1").count(), 1, "{output:?}");
}

#[test]
fn run_follows_all_jobs_and_fails_if_one_fails() {
    let statuses = [
        job("api", Health::Failing, 11, vec![failed("api", 0)]),
        job("web", Health::Healthy, 11, vec![healthy("web", 0)]),
    ];
    let statuses = statuses.map(|status| (status.summary.name.clone(), VecDeque::from([status]))).into();
    let server = Server::start(Script { statuses, ..Script::default() });
    let sandbox = setup();
    sandbox.file("api.yml", &WEB.replace("web", "api"));
    let output = sandbox.run_against(&server.url(), &["run", "."]);
    assert_eq!(output.code, Some(1), "{output:?}");
    assert!(
        output.stdout.starts_with("api: submitted, version 1\nweb: submitted, version 1\n"),
        "{output:?}"
    );
    assert!(output.stdout.ends_with("web: healthy\n"), "{output:?}");
    assert!(output.stderr.starts_with("error: api.0 failed on n1: exit code 7"), "{output:?}");
    let json = sandbox.run_against(&server.url(), &["run", "--json", "."]).stdout;
    let outcomes: Vec<bool> = json.lines().map(|line| line.contains(r#""outcome":"healthy""#)).collect();
    assert_eq!(outcomes, [false, true], "one document per job, in the order of submission: {json}");
}

#[test]
fn run_detached_does_not_follow() {
    let server = Server::with_job(vec![job("web", Health::Pending, 10, vec![])]);
    let sandbox = setup();
    sandbox.run_against(&server.url(), &["run", "--detach", "web.yml"]).expect(
        0,
        "web: submitted, version 1\n",
        "",
    );
    let json = sandbox.run_against(&server.url(), &["run", "--detach", "--json", "web.yml"]).json();
    assert_eq!(json["outcome"], "submitted");
}

#[test]
fn resubmitting_the_same_file_changes_nothing() {
    let reply = written(false, 1, 10);
    let server = Server::start(Script {
        reply: Some(reply),
        statuses: statuses(vec![job("web", Health::Healthy, 10, vec![healthy("web", 0)])]),
        ..Script::default()
    });
    let output = setup().run_against(&server.url(), &["run", "web.yml"]);
    assert!(output.stdout.starts_with("web: nothing changed, version 1\n"), "{output:?}");
    assert_eq!(output.code, Some(0));
}

#[test]
fn run_wait_follows_a_batch_job_to_its_exit() {
    let complete = AllocView { id: AllocId(1), ..alloc("web", 0, AllocState::Complete) };
    let server = Server::with_job(vec![
        batch(Health::Healthy, 11, vec![alloc("web", 0, AllocState::Running)]),
        batch(Health::Complete, 12, vec![complete]),
    ]);
    let sandbox = setup();
    sandbox.file("web.yml", "name: web\ntype: batch\ncommand: /bin/web\n");
    let output = sandbox.run_against(&server.url(), &["run", "--wait", "web.yml"]);
    assert!(output.stdout.contains("web.0: running on n1\nweb.0: complete\nweb: complete\n"), "{output:?}");
    assert_eq!(output.code, Some(0));

    let fails = || Server::with_job(vec![batch(Health::Failing, 11, vec![failed("web", 0)])]);
    assert_eq!(sandbox.run_against(&fails().url(), &["run", "--wait", "web.yml"]).code, Some(1));
    let passed = sandbox.run_against(&fails().url(), &["run", "--wait", "--exit-code", "web.yml"]);
    assert_eq!(passed.code, Some(7), "{passed:?}");
}

#[test]
fn run_wait_continues_when_a_batch_job_is_rescheduled() {
    let replacement =
        AllocView { id: AllocId(9), replaces: Some(AllocId(1)), ..alloc("web", 0, AllocState::Running) };
    let done = AllocView { state: AllocState::Complete, ..replacement.clone() };
    let server = Server::with_job(vec![
        batch(Health::Failing, 11, vec![failed("web", 0)]),
        batch(Health::Pending, 12, vec![replacement, failed("web", 0)]),
        batch(Health::Complete, 13, vec![done, failed("web", 0)]),
    ]);
    let sandbox = Sandbox::new();
    sandbox.file("web.yml", &format!("{WEB}type: batch\n"));
    let output = sandbox.run_against(&server.url(), &["run", "--wait", "web.yml"]);
    assert!(
        output.stdout.contains("web.0: failed on n1: exit code 7 (attempt 4 of 4)\n  | starting\n"),
        "{output:?}"
    );
    assert!(
        output.stdout.ends_with("web: complete\nnext:\n  minijob status web\n  minijob logs web\n"),
        "{output:?}"
    );
    assert_eq!(output.code, Some(0), "{output:?}");
}

#[test]
fn run_keeps_following_after_a_server_failure() {
    // The first server dies while the job is being followed, and the client fails over to the second.
    let statuses_of =
        |health| statuses(vec![job("web", health, 11, vec![alloc("web", 0, AllocState::Running)])]);
    let first = Server::start(Script { statuses: statuses_of(Health::Pending), ..Script::default() });
    let second = Server::start(Script { statuses: statuses_of(Health::Healthy), ..Script::default() });
    let sandbox = setup();
    let mut command = sandbox.command(&["run", "web.yml"]);
    command.env("MINIJOB_ADDR", format!("{},{}", first.url(), second.url()));
    command.env("MINIJOB_TOKEN", crate::server::TOKEN);
    let child = command.spawn().expect("the command starts");
    let deadline = Instant::now() + Duration::from_secs(10);
    while first.script().puts.is_empty() {
        assert!(Instant::now() < deadline, "the job never reached the first server");
        std::thread::sleep(Duration::from_millis(2));
    }
    drop(first);
    let output = wait_for_outcome(child);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(output.stdout.contains("web: healthy\n"), "{output:?}");
}

#[test]
fn ctrl_c_detaches_without_stopping_the_job() {
    let server =
        Server::with_job(vec![job("web", Health::Pending, 10, vec![alloc("web", 0, AllocState::Running)])]);
    let sandbox = setup();
    let mut command = sandbox.command(&["run", "web.yml"]);
    command.env("MINIJOB_ADDR", server.url()).env("MINIJOB_TOKEN", crate::server::TOKEN);
    let mut child = command.spawn().expect("the command starts");
    let mut stdout = std::io::BufReader::new(child.stdout.take().expect("piped"));
    let mut seen = String::new();
    while !seen.contains("running on n1") {
        let read = std::io::BufRead::read_line(&mut stdout, &mut seen).expect("valid UTF-8");
        assert!(read > 0, "the command exited early: {seen}");
    }
    let pid = nix::unistd::Pid::from_raw(i32::try_from(child.id()).expect("a pid"));
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGINT).expect("sent");
    std::io::Read::read_to_string(&mut stdout, &mut seen).expect("valid UTF-8");
    assert!(
        seen.ends_with("web: detached; the job keeps running. Check it with `minijob status web`\n"),
        "{seen}"
    );
    assert_eq!(child.wait().expect("the process exits").code(), Some(130));
    assert!(server.script().stops.is_empty());
}

#[test]
fn write_is_retried_with_the_same_request_id() {
    let dying = Server::start(Script { faults: VecDeque::from([WriteFault::Crash]), ..Script::default() });
    let other = Server::with_job(vec![job("web", Health::Healthy, 10, vec![healthy("web", 0)])]);
    let addresses = format!("{},{}", dying.url(), other.url());
    let output = setup().run_against(&addresses, &["run", "web.yml"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let (first, second) = (dying.script().puts[0].clone(), other.script().puts[0].clone());
    assert_eq!(
        serde_json::json!((&first.id, first.request)),
        serde_json::json!((second.id, second.request)),
        "the retry is identical, including the request ID"
    );
    assert_ne!(first.id, "0".repeat(32));
}

#[test]
fn write_waits_for_a_leader() {
    let no_leader = || WriteFault::Reject(Error::unavailable("no leader"));
    let server = Server::start(Script {
        faults: VecDeque::from([no_leader(), no_leader()]),
        statuses: statuses(vec![job("web", Health::Healthy, 10, vec![healthy("web", 0)])]),
        ..Script::default()
    });
    let output = setup().run_against(&server.url(), &["run", "web.yml"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let ids: Vec<_> = server.script().puts.iter().map(|put| put.id.clone()).collect();
    assert_eq!(ids.len(), 3);
    assert!(ids.iter().all(|id| *id == ids[0]), "all retries use the same request ID");
}

#[test]
fn rejected_write_is_not_retried() {
    let stale = Error::conflict("the job is at version 3, not 2").hint("review the changes first");
    let server = Server::start(Script {
        faults: VecDeque::from([WriteFault::Reject(stale.clone())]),
        ..Script::default()
    });
    let sandbox = setup();
    sandbox.run_against(&server.url(), &["run", "--check-version", "2", "web.yml"]).expect(
        1,
        "",
        "error: the job is at version 3, not 2\nhint: review the changes first\n",
    );
    assert_eq!(server.script().puts.len(), 1);
    assert_eq!(server.script().puts[0].request.expected_version, Some(JobVersion(2)));

    sandbox.file("api.yml", &WEB.replace("web", "api"));
    server.script().faults = VecDeque::from([]);
    server.script().faults.push_back(WriteFault::Reject(stale));
    let both = sandbox.run_against(&server.url(), &["run", "api.yml", "web.yml"]);
    assert!(both.stderr.contains("error: api: the job is at version 3"), "{both:?}");
    assert!(both.stderr.contains("none of the 2 jobs was submitted"), "{both:?}");
}

#[test]
fn run_wait_rejects_a_service() {
    let server = Server::start(Script::default());
    let expected = "error: `web` is a service and never finishes\n\
                hint: --wait is for batch jobs (`--batch` or `type: batch`); \
                omit it to wait until the service is healthy\n";
    setup().run_against(&server.url(), &["run", "--wait", "web.yml"]).expect(2, "", expected);
    assert!(server.script().puts.is_empty(), "nothing was submitted");
}

/// Returns a plan with the given changes for the existing job `sleep`.
fn sleep_plan(changes: Vec<Change>) -> serde_json::Value {
    let plan = Plan {
        namespace: "default".into(),
        name: "sleep".into(),
        present: Some(JobVersion(3)),
        version: JobVersion(if changes.is_empty() { 3 } else { 4 }),
        changed: !changes.is_empty(),
        starts: false,
        changes,
        changes_omitted: 0,
        groups: BTreeMap::new(),
        preempted: BTreeMap::new(),
        image_notes: Vec::new(),
        warnings: Vec::new(),
        runs: None,
        revision: Revision(10),
    };
    serde_json::to_value(plan).expect("serializes")
}

fn already_exists() -> VecDeque<WriteFault> {
    VecDeque::from([WriteFault::Reject(Error::conflict("job `sleep` already exists at version 3"))])
}

#[test]
fn command_with_a_derived_name_does_not_replace_a_job() {
    let change = Change {
        key: "groups.sleep.tasks.sleep.args".into(),
        before: Some("- 9".into()),
        after: Some("- 200".into()),
    };
    let documents = BTreeMap::from([("PlanJob", sleep_plan(vec![change]))]);
    let server = Server::start(Script { faults: already_exists(), documents, ..Script::default() });
    Sandbox::new().run_against(&server.url(), &["run", "--detach", "--", "sleep", "200"]).expect(
        1,
        "",
        "error: job `sleep` already exists\n\
         hint: choose another name with `--name`, or pass `--name sleep` to update the existing job\n",
    );
    let expected: Vec<_> = server
        .script()
        .puts
        .iter()
        .map(|put| put.request.expected_version.map(|version| version.0))
        .collect();
    assert_eq!(expected, [Some(0)], "the job is never submitted as an update");

    let named = Sandbox::new()
        .run_against(&server.url(), &["run", "--detach", "--name", "sleep", "--", "sleep", "200"]);
    assert_eq!(named.code, Some(0), "{named:?}");
    assert_eq!(server.script().puts[1].request.expected_version, None, "an explicit name allows the update");
}

#[test]
fn repeating_a_command_reuses_the_existing_job() {
    let documents = BTreeMap::from([("PlanJob", sleep_plan(Vec::new()))]);
    let unchanged = WriteResult { changed: false, version: JobVersion(3), ..placement_reply(1, &[], None) };
    let script = Script { faults: already_exists(), documents, reply: Some(unchanged), ..Script::default() };
    let server = Server::start(script);
    let again = Sandbox::new().run_against(&server.url(), &["run", "--detach", "--", "sleep", "200"]);
    assert!(again.stdout.starts_with("sleep: nothing changed, version 3\n"), "{again:?}");
    let puts = server.script().puts.clone();
    assert_eq!(
        puts[1].request.expected_version,
        Some(JobVersion(3)),
        "the write expects the version that was compared"
    );
    assert_ne!(puts[0].id, puts[1].id);
}

#[test]
fn invalid_file_reports_all_errors_and_submits_nothing() {
    let server = Server::start(Script::default());
    let sandbox = setup();
    sandbox.file("bad.yml", "name: web\ncomand: /bin/web\ncount: many\n");
    let output = sandbox.run_against(&server.url(), &["run", "web.yml", "bad.yml", "missing.yml"]);
    assert_eq!((output.code, output.stdout.as_str()), (Some(2), ""));
    for part in ["bad.yml:2:1", "bad.yml:3:8", "missing.yml: cannot read it", "hint: nothing was submitted"] {
        assert!(output.stderr.contains(part), "{part} in {}", output.stderr);
    }
    assert!(server.script().puts.is_empty());
    let json = sandbox.run_against(&server.url(), &["run", "--json", "bad.yml"]);
    assert_eq!(json.error_json()["kind"], "invalid");
    assert!(json.error_json()["details"].as_array().is_some_and(|details| details.len() >= 2), "{json:?}");
}

#[test]
fn a_job_file_is_read_from_standard_input() {
    let server = Server::with_job(vec![job("web", Health::Healthy, 10, vec![healthy("web", 0)])]);
    let sandbox = setup();
    let mut command = sandbox.command(&["run", "--detach", "-"]);
    command.env("MINIJOB_ADDR", server.url()).env("MINIJOB_TOKEN", crate::server::TOKEN);
    command.stdin(std::fs::File::open(sandbox.path("web.yml")).expect("exists"));
    assert_eq!(wait_for_outcome(command.spawn().expect("the command starts")).code, Some(0));
    assert_eq!(server.script().puts.len(), 1);
}

#[test]
fn stop_sends_the_request_and_prints_the_result() {
    let server = Server::start(Script::default());
    let sandbox = Sandbox::new();
    sandbox.run_against(&server.url(), &["stop", "dmz/web"]).expect(
        0,
        "dmz/web: stopping; run `minijob status dmz/web` to see progress\n",
        "",
    );
    let json = sandbox.run_against(&server.url(), &["stop", "web", "--purge", "--json"]).json();
    assert_eq!(
        (&json["changed"], &json["version"], &json["revision"]),
        (&true.into(), &2.into(), &11.into())
    );
    let stops = server.script().stops.clone();
    assert_eq!(
        (stops[0].request.namespace.as_str(), stops[0].request.name.as_str(), stops[0].request.purge),
        ("dmz", "web", false)
    );
    assert!(stops[1].request.purge && stops[1].id != stops[0].id);
}

#[test]
fn stopping_a_missing_job_fails_without_if_exists() {
    let missing = || WriteFault::Reject(Error::not_found("job `web` not found"));
    let faults = VecDeque::from([missing(), missing(), missing()]);
    let server = Server::start(Script { faults, ..Script::default() });
    let sandbox = Sandbox::new();
    sandbox.run_against(&server.url(), &["stop", "web"]).expect(3, "", "error: job `web` not found\n");
    sandbox.run_against(&server.url(), &["stop", "web", "--if-exists"]).expect(0, "web: job not found\n", "");
    let json = sandbox.run_against(&server.url(), &["stop", "web", "--if-exists", "--json"]).json();
    assert_eq!(json["changed"], false);
}

#[test]
fn job_names_include_a_non_default_namespace() {
    let server =
        Server::start(Script { reply: Some(placement_reply(1, &[("n1", 1)], None)), ..Script::default() });
    let sandbox = setup();
    let run = sandbox.run_against(&server.url(), &["run", "--namespace", "foo", "--detach", "web.yml"]);
    run.expect(0, "foo/web: submitted, version 1\nfoo/web: 1 placed on n1\n", "");
    let stopped = "foo/web: stopping; run `minijob status foo/web` to see progress\n";
    sandbox.run_against(&server.url(), &["stop", "--namespace", "foo", "web"]).expect(0, stopped, "");
    let scaled = sandbox.run_against(&server.url(), &["scale", "--namespace", "foo", "web", "3"]);
    assert!(scaled.stdout.starts_with("foo/web: scaled to 3"), "{scaled:?}");
    let started = sandbox.run_against(&server.url(), &["start", "--detach", "foo/web"]);
    assert!(started.stdout.starts_with("foo/web: starting"), "{started:?}");
    let help = sandbox.run(&["status", "--help"]).stdout;
    assert!(
        help.split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .contains("all jobs, filtered by --namespace if given"),
        "{help}"
    );
}

#[test]
fn several_jobs_are_stopped_in_order() {
    let server = Server::with_job(vec![job("db", Health::Healthy, 10, Vec::new())]);
    let output = Sandbox::new().run_against(&server.url(), &["stop", "web", "dmz/db"]);
    let lines: Vec<&str> = output.stdout.lines().map(|line| line.split(';').next().unwrap_or(line)).collect();
    assert_eq!(lines, ["web: stopping", "dmz/db: stopping"], "{output:?}");
    let names: Vec<String> = server.script().stops.iter().map(|stop| stop.request.name.clone()).collect();
    assert_eq!(names, ["web", "db"]);
}
