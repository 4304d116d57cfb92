//! Human-readable and JSON output of `status`, `logs` and `events`.

use std::collections::{BTreeMap, VecDeque};

use proto::ids::{AllocId, JobVersion, Revision};
use proto::model::{AllocState, ExitReason, Severity, TaskExit};
use proto::time::{Timestamp, now};
use proto::view::{
    AllocView, DesiredState, EventList, Health, JobSummary, TaskPhaseView, TaskUsage, TaskView, Waiting,
};
use proto::wire::v1::LogChunk;

use crate::sandbox::{Sandbox, wait_for_outcome};
use crate::server::{Script, Server, StreamEnd};
use crate::views::{alloc, event, failed, healthy, job, summary, task, three_minutes_ago};

#[test]
fn status_lists_jobs_in_server_order_with_downtime() {
    let failing = JobSummary {
        down_since: Some(three_minutes_ago()),
        message: "web.0: exit code 7".into(),
        version: JobVersion(12),
        ..summary("web", Health::Failing)
    };
    let jobs = vec![failing, summary("database", Health::Healthy)];
    let server = Server::start(Script { jobs, ..Script::default() });
    let sandbox = Sandbox::new();
    sandbox.run_against(&server.url(), &["status"]).expect(
        0,
        "JOB       TYPE     VERSION  HEALTH   DESIRED  RUNNING  HEALTHY  DOWN FOR  REASON\n\
         web       service  12       failing  1        1        0        3m        web.0: exit code 7\n\
         database  service  1        healthy  1        1        1\n",
        "",
    );
    let json = sandbox.run_against(&server.url(), &["status", "--json"]).json();
    assert_eq!(json["items"][0]["name"], "web");
    assert_eq!(json["items"][0]["health"], "failing");
    assert!(json["items"][0]["down_since"].as_str().expect("a string").ends_with('Z'), "{json}");
    assert_eq!(json["revision"], 10);
}

#[test]
fn status_failing_shows_only_failing_and_waiting_jobs() {
    let jobs = vec![
        summary("web", Health::Failing),
        summary("queue", Health::Waiting),
        summary("new", Health::Pending),
        summary("database", Health::Healthy),
    ];
    let server = Server::start(Script { jobs, ..Script::default() });
    let sandbox = Sandbox::new();
    let output = sandbox.run_against(&server.url(), &["status", "--failing"]).stdout;
    let names: Vec<&str> = output.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(names, ["JOB", "web", "queue"], "{output}");
    let json = sandbox.run_against(&server.url(), &["status", "--failing", "--json"]).json();
    let names: Vec<&str> =
        json["items"].as_array().expect("a list").iter().flat_map(|job| job["name"].as_str()).collect();
    assert_eq!((names, json["revision"].as_u64()), (vec!["web", "queue"], Some(10)));
    let all_healthy =
        Server::start(Script { jobs: vec![summary("web", Health::Healthy)], ..Script::default() });
    sandbox.run_against(&all_healthy.url(), &["status", "--failing"]).expect(
        0,
        "no failing jobs (1 job in total)\n",
        "",
    );
    assert_eq!(sandbox.run_against(&all_healthy.url(), &["status", "--failing", "web"]).code, Some(2));
}

#[test]
fn alloc_lists_non_terminal_allocations_of_all_jobs() {
    let web = job("web", Health::Healthy, 10, vec![healthy("web", 0), failed("web", 1)]);
    let api = job("api", Health::Healthy, 10, vec![healthy("api", 0)]);
    let statuses = [("web", web), ("api", api)].map(|(name, job)| (name.to_owned(), VecDeque::from([job])));
    let jobs = ["web", "api", "gone"].map(|name| summary(name, Health::Healthy)).into();
    let server = Server::start(Script { jobs, statuses: statuses.into(), ..Script::default() });
    let sandbox = Sandbox::new();
    let ids = [healthy("web", 0), healthy("api", 0)].map(|alloc| alloc.id.to_string()[..8].to_owned());
    sandbox.run_against(&server.url(), &["alloc"]).expect(
        0,
        &format!(
            "ALLOCATION  ID        NODE  VERSION  STATE    SINCE\n\
             web.0       {}  n1    1        healthy  3m ago\n\
             api.0       {}  n1    1        healthy  3m ago\n",
            ids[0], ids[1]
        ),
        "",
    );
    let json = sandbox.run_against(&server.url(), &["alloc", "--json"]).json();
    assert_eq!(json["items"][1]["name"], "api.0");
    assert_eq!(json["items"].as_array().map(Vec::len), Some(2), "{json}");
    let none = Server::start(Script::default());
    let empty = "no allocations; run `minijob status` to list jobs\n";
    sandbox.run_against(&none.url(), &["alloc"]).expect(0, empty, "");
}

#[test]
fn allocation_status_shows_resource_usage() {
    let usage = TaskUsage {
        memory_bytes: Some(12 << 20),
        memory_peak_bytes: Some(15 << 20),
        cpu_ms: Some(4_200),
        processes: 3,
    };
    let task = TaskView { usage: Some(usage), ..task("web", TaskPhaseView::Running) };
    let found = AllocView { tasks: vec![task], ..healthy("web", 0) };
    let server =
        Server::start(Script { allocs: BTreeMap::from([("web.0".into(), found)]), ..Script::default() });
    let output = Sandbox::new().run_against(&server.url(), &["status", "web.0"]);
    let expected = "\nTASK  MEMORY  PEAK   CPU TIME  PROCESSES\nweb   12MiB   15MiB  4.2s      3\n";
    assert!(output.stdout.ends_with(expected), "{output:?}");
}

#[test]
fn narrow_terminal_does_not_split_words_in_tables() {
    let failing = JobSummary {
        down_since: Some(three_minutes_ago()),
        message: "web.0: health check failed".into(),
        ..summary("web", Health::Failing)
    };
    let server = Server::start(Script { jobs: vec![failing], ..Script::default() });
    let sandbox = Sandbox::new();
    assert_eq!(
        sandbox.run_in_terminal(&server.url(), 80, &["status"]),
        "JOB  TYPE     VERSION  HEALTH   DESIRED  RUNNING  HEALTHY  DOWN FOR\n\
         web  service  1        failing  1        1        0        3m\n\
         \x20   reason: web.0: health check failed\n"
    );
    let mut piped = sandbox.command(&["status"]);
    piped.env("MINIJOB_ADDR", server.url()).env("MINIJOB_TOKEN", crate::server::TOKEN).env("COLUMNS", "80");
    let piped = wait_for_outcome(piped.spawn().expect("the command starts"));
    assert_eq!(
        piped.stdout,
        sandbox.run_in_terminal(&server.url(), 80, &["status"]),
        "COLUMNS is honored in a pipe"
    );
    assert_eq!(
        sandbox.run_in_terminal(&server.url(), 60, &["status"]),
        "JOB  TYPE     VERSION  HEALTH   DESIRED  RUNNING  HEALTHY\n\
         web  service  1        failing  1        1        0\n\
         \x20   down for: 3m; reason: web.0: health check failed\n"
    );
    let wide = sandbox.run_in_terminal(&server.url(), 120, &["status"]);
    assert!(wide.contains("3m        web.0: health check failed\n"), "{wide}");
}

#[test]
fn status_shows_non_default_namespaces() {
    let foreign = JobSummary { namespace: "dmz".into(), ..summary("proxy", Health::Healthy) };
    let jobs = vec![summary("web", Health::Healthy), foreign];
    let server = Server::start(Script { jobs, ..Script::default() });
    let sandbox = Sandbox::new();
    let output = sandbox.run_against(&server.url(), &["status"]).stdout;
    assert!(output.starts_with("NAMESPACE  JOB "), "{output}");
    sandbox.run_against(&server.url(), &["status", "--namespace", "dmz"]);
    let namespaces: Vec<String> =
        server.script().list_requests.iter().map(|list| list.namespace.clone()).collect();
    assert_eq!(namespaces, ["", "dmz"]);
}

#[test]
fn empty_status_suggests_submitting_a_job() {
    let server = Server::start(Script::default());
    Sandbox::new().run_against(&server.url(), &["status"]).expect(
        0,
        "no jobs; submit one with `minijob run FILE`\n",
        "",
    );
}

#[test]
fn job_status_shows_allocations_failures_and_wait_reasons() {
    let exit = TaskExit {
        reason: ExitReason::Oom(proto::model::Oom { limit_bytes: Some(64 << 20), node_exhausted: false }),
        at: three_minutes_ago(),
        ran: std::time::Duration::from_secs(9),
        tail: "loading\n".into(),
    };
    let crashing = TaskView {
        attempt: 2,
        restart_attempt: 2,
        next_start_at: Some(Timestamp(now().0 + 3_600_000 * 2 + 30_000)),
        last_exit: Some(exit),
        pid: None,
        ..task("web", TaskPhaseView::Backoff)
    };
    let backoff = AllocView { tasks: vec![crashing], ..alloc("web", 1, AllocState::Running) };
    let mut status = job("web", Health::Failing, 10, vec![healthy("web", 0), backoff, failed("web", 2)]);
    status.summary.down_since = Some(three_minutes_ago());
    let group = status.groups.get_mut("web").expect("exists");
    (group.desired, group.healthy) = (4, 1);
    group.waiting = Some(Waiting {
        count: 1,
        message: "2 of 2 nodes lack memory".into(),
        advice: String::new(),
        is_for_own_group: false,
    });
    let server = Server::with_job(vec![status]);
    let ids: Vec<String> =
        (1..=3).map(|id| proto::ids::AllocId(id).to_string().chars().take(8).collect()).collect();
    let expected = format!(
        "web  failing, down for 3m\n\
         service, version 1, submitted 3m ago\n\
         \n\
         GROUP  DESIRED  RUNNING  HEALTHY  NEXT\n\
         web    4        2        1\n\
         web: 1 of 4 not placed: 2 of 2 nodes lack memory\n\
         \n\
         ALLOCATION  ID        NODE  VERSION  STATE    ATTEMPT  SINCE   LAST EXIT\n\
         web.0       {}  n1    1        healthy  1 of 4   3m ago\n\
         web.1       {}  n1    1        backoff  2 of 4   3m ago  killed by the kernel: out of memory at the task's limit of 64MiB, 3m ago; restarting in 2h\n\
         web.2       {}  n1    1        failed   4 of 4   3m ago  exit code 7, 3m ago\n\
         \n\
         last output of web.2 (v1, exit code 7, 3m ago):\n\
         \x20 | starting\n\
         \x20 | no database\n",
        ids[0], ids[1], ids[2]
    );
    let sandbox = Sandbox::new();
    sandbox.run_against(&server.url(), &["status", "web"]).expect(0, &expected, "");
    let json = sandbox.run_against(&server.url(), &["status", "--json", "web"]).json();
    assert_eq!(json["groups"]["web"]["waiting"]["count"], 1);
    assert_eq!(json["allocs"][1]["tasks"][0]["last_exit"]["reason"]["oom"]["limit_bytes"], 64 << 20);
}

#[test]
fn next_step_is_shown_with_a_relative_time() {
    let soon = Timestamp(now().0 + 3_600_000 * 2 + 30_000);
    let mut status = job("web", Health::Failing, 10, vec![]);
    status.summary.message = "web.0 failed on n1; rescheduling".into();
    status.summary.next_at = Some(soon);
    let list = Script { jobs: vec![status.summary.clone()], ..Script::default() };
    let (server, sandbox) = (Server::with_job(vec![status]), Sandbox::new());
    let expected = "web.0 failed on n1; rescheduling in 2h";
    let output = sandbox.run_against(&server.url(), &["status", "web"]).stdout;
    assert!(output.starts_with(&format!("web  failing: {expected}\n")), "{output}");
    let output = sandbox.run_against(&Server::start(list).url(), &["status"]).stdout;
    assert!(output.contains(expected), "{output}");
    let json = sandbox.run_against(&server.url(), &["status", "web", "--json"]).json();
    assert_eq!(json["next_at"], soon.to_string());
}

#[test]
fn event_messages_are_printed_unchanged() {
    let message = "the certificate expires at 2023-11-14T22:13:24.125Z";
    let list = events(vec![event(10, 0, Severity::Warning, message)]);
    let server = Server::start(Script {
        events: VecDeque::from([(vec![list], StreamEnd::Done)]),
        ..Script::default()
    });
    let output = Sandbox::new().run_against(&server.url(), &["events"]).stdout;
    assert!(output.ends_with(&format!("{message}\n")), "{output}");
}

#[test]
fn allocations_on_a_draining_node_are_marked() {
    let draining = AllocView { draining: true, ..healthy("web", 0) };
    let server = Server::with_job(vec![job("web", Health::Healthy, 10, vec![draining])]);
    let output = Sandbox::new().run_against(&server.url(), &["status", "web"]).stdout;
    assert!(output.contains("healthy, draining"), "{output}");
}

#[test]
fn status_shows_scaled_to_0_and_version_age() {
    let stopping = AllocView { desired: DesiredState::Stop, ..healthy("web", 0) };
    let mut status = job("web", Health::Healthy, 10, vec![stopping]);
    (status.summary.desired, status.summary.version) = (0, JobVersion(2));
    status.created_at = Timestamp(now().0 - 3_600_000 * 2 - 20_000);
    let list = Script { jobs: vec![status.summary.clone()], ..Script::default() };
    let (server, sandbox) = (Server::with_job(vec![status]), Sandbox::new());
    let output = sandbox.run_against(&server.url(), &["status", "web"]).stdout;
    let head = "web  scaled to 0\nservice, version 2 created 3m ago, first submitted 2h ago\n";
    assert!(output.starts_with(head), "{output}");
    assert!(output.contains("stopping  1 of 4"), "a stopping allocation is not shown as healthy: {output}");
    let output = sandbox.run_against(&Server::start(list).url(), &["status"]).stdout;
    assert!(output.contains("scaled to 0"), "{output}");
}

#[test]
fn status_shows_only_the_latest_failure_per_slot() {
    let ended = |id: u64| AllocView { id: AllocId(id), ended_at: Some(Timestamp(id)), ..failed("web", 0) };
    let live = AllocView { id: AllocId(9), ..healthy("web", 0) };
    let allocs = std::iter::once(live).chain((1..5).map(ended)).collect();
    let server = Server::with_job(vec![job("web", Health::Healthy, 10, allocs)]);
    let output = Sandbox::new().run_against(&server.url(), &["status", "web"]).stdout;
    assert_eq!(output.matches("web.0 ").count(), 2, "{output}");
    let last: String = AllocId(4).to_string().chars().take(8).collect();
    assert!(
        output.contains(&last) && output.contains("and 3 more that ended; use --all to show them\n"),
        "{output}"
    );
}

#[test]
fn ports_column_appears_if_any_allocation_has_ports() {
    let ports = BTreeMap::from([("http".to_owned(), 23_451), ("metrics".to_owned(), 23_452)]);
    let allocs = vec![AllocView { ports, ..healthy("web", 0) }, healthy("web", 1)];
    let server = Server::with_job(vec![job("web", Health::Healthy, 10, allocs)]);
    let output = Sandbox::new().run_against(&server.url(), &["status", "web"]).stdout;
    let cells: Vec<&str> =
        output.lines().filter_map(|line| line.split_once("SINCE   ")).map(|c| c.1).collect();
    assert_eq!(cells, ["PORTS                      LAST EXIT"], "{output}");
    assert!(output.contains("1 of 4   3m ago  http 23451, metrics 23452\n"), "{output}");
    assert!(output.contains("1 of 4   3m ago\n"), "the other allocation has no ports: {output}");
}

#[test]
fn older_terminal_allocations_are_hidden_without_all() {
    let ended =
        |index: u32| AllocView { ended_at: Some(Timestamp(u64::from(index))), ..failed("web", index) };
    let server = Server::with_job(vec![job("web", Health::Failing, 10, (0..9).map(ended).collect())]);
    let sandbox = Sandbox::new();
    let few = sandbox.run_against(&server.url(), &["status", "web"]).stdout;
    assert_eq!(few.matches("web.").count(), 6, "five rows and one output heading: {few}");
    assert!(few.contains("web.8 ") && !few.contains("web.3 "), "{few}");
    assert!(few.contains("and 4 more that ended; use --all to show them\n"), "{few}");
    let all = sandbox.run_against(&server.url(), &["status", "web", "--all"]).stdout;
    assert!(all.contains("web.0 "), "{all}");
}

#[test]
fn allocation_is_found_by_name_or_id_prefix() {
    let view = AllocView { ports: BTreeMap::from([("http".into(), 20_001)]), ..healthy("web", 0) };
    let id = view.id.to_string();
    let allocs = BTreeMap::from([("web.0".to_owned(), view.clone()), (id[..6].to_owned(), view)]);
    let server = Server::start(Script { allocs, ..Script::default() });
    let sandbox = Sandbox::new();
    let expected = format!(
        "web.0  healthy\n\
         id        {id}\n\
         job       web, version 1\n\
         node      n1 ({})\n\
         placed    3m ago\n\
         ports     http 20001\n\
         \n\
         TASK  PHASE    ATTEMPT  STARTS  PID   SINCE   LAST EXIT\n\
         web   running  1 of 4   1       4711  3m ago\n",
        proto::ids::NodeId(1)
    );
    sandbox.run_against(&server.url(), &["status", "web.0"]).expect(0, &expected, "");
    sandbox.run_against(&server.url(), &["status", &id[..6]]).expect(0, &expected, "");
}

#[test]
fn missing_job_exits_with_3_and_a_suggestion() {
    let server = Server::start(Script::default());
    let sandbox = Sandbox::new();
    let expected = "error: job `wbe` not found\nhint: did you mean `web`?\n";
    sandbox.run_against(&server.url(), &["status", "wbe"]).expect(3, "", expected);
    sandbox.run_against(&server.url(), &["logs", "wbe"]).expect(3, "", expected);
    let json = sandbox.run_against(&server.url(), &["status", "wbe", "--json"]);
    assert_eq!(json.code, Some(3));
    assert_eq!(json.error_json()["kind"], "not_found");
    assert_eq!(json.error_json()["hint"], "did you mean `web`?");
}

fn chunk(index: u32, data: &str) -> LogChunk {
    LogChunk {
        alloc_id: u64::from(index) + 1,
        group: "web".into(),
        index,
        task: "web".into(),
        data: data.to_owned().into(),
        ..LogChunk::default()
    }
}

fn log_server(allocs: u32, logs: Vec<(Vec<LogChunk>, StreamEnd)>) -> Server {
    let status = job("web", Health::Healthy, 10, (0..allocs).map(|index| healthy("web", index)).collect());
    let statuses = BTreeMap::from([("web".to_owned(), VecDeque::from([status]))]);
    Server::start(Script { statuses, logs: logs.into(), ..Script::default() })
}

#[test]
fn logs_since_is_sent_as_a_duration() {
    let ago = |args: &[&str]| {
        let server = log_server(1, vec![(vec![chunk(0, "a\n")], StreamEnd::Done)]);
        Sandbox::new().run_against(&server.url(), &[&["logs", "web"], args].concat()).expect(0, "a\n", "");
        server.script().log_requests[0].since.map(|age| proto::time::millis(age.0))
    };
    assert_eq!(ago(&[]), None);
    assert_eq!(ago(&["--since", "10m"]), Some(600_000));
    let requested_ms = ago(&["--since", "2026-01-01T02:00:00+02:00"]).expect("a time");
    let begin: proto::time::Timestamp = "2026-01-01T00:00:00Z".parse().expect("a time");
    let elapsed_ms = proto::time::now().since(begin).as_millis() as u64;
    assert!(requested_ms <= elapsed_ms && elapsed_ms < requested_ms + 60_000, "{requested_ms} {elapsed_ms}");
}

#[test]
fn logs_of_one_task_are_printed_unmodified() {
    let server = log_server(1, vec![(vec![chunk(0, "a\n\x1b[31mb\n"), chunk(0, "no end")], StreamEnd::Done)]);
    let output = Sandbox::new().run_against(&server.url(), &["logs", "web", "--tail", "7", "--stderr"]);
    output.expect(0, "a\n\x1b[31mb\nno end", "");
    let request = server.script().log_requests[0].clone();
    assert_eq!((request.name.as_str(), request.tail), ("web", Some(7)));
    assert_eq!((request.stdout, request.stderr, request.follow), (false, true, false));
}

#[test]
fn logs_of_several_allocations_are_merged_with_prefixes() {
    let chunks = [chunk(0, "a\nb\n"), chunk(1, "c\n")];
    let notice = LogChunk { notice: "web.2: its node is unreachable".into(), ..chunk(2, "") };
    let server = log_server(2, vec![(vec![chunks[0].clone(), notice, chunks[1].clone()], StreamEnd::Done)]);
    Sandbox::new().run_against(&server.url(), &["logs", "web"]).expect(
        0,
        "web.0/web | a\nweb.0/web | b\nweb.1/web | c\n",
        "minijob: web.2: its node is unreachable\n",
    );
}

#[test]
fn logs_as_json_are_one_document_per_line() {
    let server = log_server(1, vec![(vec![chunk(0, "a\nb\n")], StreamEnd::Done)]);
    let output = Sandbox::new().run_against(&server.url(), &["logs", "web", "--json"]).stdout;
    let lines: Vec<serde_json::Value> =
        output.lines().map(|line| serde_json::from_str(line).expect("a document")).collect();
    assert_eq!(lines.len(), 2, "{output}");
    assert_eq!(lines[1]["line"], "b");
    assert_eq!((&lines[1]["name"], &lines[1]["stream"]), (&"web.0".into(), &"stdout".into()));
    assert_eq!(lines[1]["time"], serde_json::Value::Null, "the chunk has no timestamp");
    let timestamped =
        LogChunk { at_ms: Some(1_790_000_000_250), node: "n1".into(), stderr: true, ..chunk(0, "a\n") };
    let server = log_server(1, vec![(vec![timestamped], StreamEnd::Done)]);
    let output = Sandbox::new().run_against(&server.url(), &["logs", "web", "--json"]).stdout;
    let line: serde_json::Value = serde_json::from_str(&output).expect("a document");
    assert_eq!(line["time"], "2026-09-21T14:13:20.250Z", "{line}");
    assert_eq!(
        (&line["node"], &line["stream"], &line["task"]),
        (&"n1".into(), &"stderr".into(), &"web".into())
    );
    assert!(server.script().log_requests[0].timestamps);
}

#[test]
fn logs_show_timestamps_on_request() {
    let timestamped = LogChunk { at_ms: Some(1_790_000_000_250), ..chunk(0, "a\nb\n") };
    let server = log_server(1, vec![(vec![timestamped, chunk(0, "c\n")], StreamEnd::Done)]);
    let output = Sandbox::new().run_against(&server.url(), &["logs", "web", "-t", "--all"]).stdout;
    let lines: Vec<&str> = output.lines().collect();
    for (line, text) in lines.iter().zip(["a", "b"]) {
        let (time, rest) = line.split_once(' ').expect("a time");
        assert_eq!(rest, text, "{output}");
        let at: proto::time::Timestamp = time.parse().expect("RFC 3339");
        assert_eq!((at.0, time.len()), (1_790_000_000_250, "2026-09-21T14:13:20.250+00:00".len()), "{time}");
    }
    assert_eq!(lines[2..], ["- c"]);
    let request = server.script().log_requests[0].clone();
    assert!(request.timestamps && request.all);
}

#[test]
fn incomplete_logs_are_printed_and_exit_with_1() {
    let skipped = LogChunk { notice: "skipped 1 allocation".into(), ..LogChunk::default() };
    let down = LogChunk { notice: "node n1 is down".into(), missing: true, ..LogChunk::default() };
    let check = |chunks: Vec<LogChunk>, code, stderr: &str| {
        let server = log_server(1, vec![(chunks, StreamEnd::Done)]);
        Sandbox::new().run_against(&server.url(), &["logs", "web"]).expect(code, "a\n", stderr);
    };
    check(vec![skipped, chunk(0, "a\n")], 0, "minijob: skipped 1 allocation\n");
    check(vec![down, chunk(0, "a\n")], 1, "minijob: node n1 is down\n");
}

#[test]
fn followed_logs_reconnect_without_duplicates() {
    let first = (vec![chunk(0, "a\n")], StreamEnd::Break);
    let second = (vec![chunk(0, "b\n")], StreamEnd::Done);
    let server = log_server(1, vec![first, second]);
    let output = Sandbox::new().run_against(&server.url(), &["logs", "-f", "web"]);
    assert_eq!((output.stdout.as_str(), output.code), ("a\nb\n", Some(0)), "{output:?}");
    assert_eq!(
        output.stderr,
        "minijob: the server is shutting down; reconnecting\n\
         minijob: reconnected; run `minijob logs --tail N` to see missed output\n"
    );
    let tails: Vec<Option<u32>> = server.script().log_requests.iter().map(|request| request.tail).collect();
    assert_eq!(tails, [None, Some(0)]);
}

#[test]
fn followed_logs_request_the_history_until_output_has_arrived() {
    let notice = LogChunk { notice: "skipped 1 allocation".into(), ..LogChunk::default() };
    let streams = [(vec![notice], StreamEnd::Break), (vec![chunk(0, "a\n")], StreamEnd::Done)];
    let server = log_server(1, streams.into());
    let output = Sandbox::new().run_against(&server.url(), &["logs", "-f", "-n", "5", "web"]);
    assert!(output.stdout == "a\n" && output.stderr.ends_with("minijob: reconnected\n"), "{output:?}");
    let tails: Vec<Option<u32>> = server.script().log_requests.iter().map(|request| request.tail).collect();
    assert_eq!(tails, [Some(5), Some(5)]);
}

#[test]
fn broken_log_stream_is_an_error_without_follow() {
    let server = log_server(1, vec![(vec![chunk(0, "a\n")], StreamEnd::Break)]);
    Sandbox::new().run_against(&server.url(), &["logs", "web"]).expect(
        4,
        "a\n",
        "error: the server is shutting down\n",
    );
}

fn events(items: Vec<proto::model::Event>) -> serde_json::Value {
    let revision = items.last().map_or(Revision(0), |event| event.revision);
    serde_json::to_value(EventList { items, next: None, revision, warnings: Vec::new() }).expect("serializes")
}

#[test]
fn events_are_lines_with_time_severity_subject_and_message() {
    let list =
        events(vec![event(5, 0, Severity::Info, "started"), event(6, 0, Severity::Critical, "exit code 7")]);
    let server = || {
        let events = VecDeque::from([(vec![list.clone()], StreamEnd::Done)]);
        Server::start(Script { events, ..Script::default() })
    };
    let sandbox = Sandbox::new();
    let first_server = server();
    sandbox.run_against(&first_server.url(), &["events", "web", "--limit", "2"]).expect(
        0,
        "2023-11-14T22:13:20.125Z  info      web.0                     started\n\
         2023-11-14T22:13:20.125Z  critical  web.0                     exit code 7\n",
        "",
    );
    let request = first_server.script().event_requests[0].clone();
    assert_eq!((request.subject.as_str(), request.limit, request.follow), ("web", Some(2), false));
    let json = sandbox.run_against(&server().url(), &["events", "--json"]).json();
    assert_eq!(json["items"].as_array().map(Vec::len), Some(2));
    assert_eq!(json["items"][1]["message"], "exit code 7");
    let colored = sandbox.run_against(&server().url(), &["events", "--color", "always"]).stdout;
    assert!(colored.contains("\x1b[31m2023"), "{colored:?}");
}

#[test]
fn events_wrap_and_omit_redundant_task_names() {
    let message = "task web of web.0 ended: exit code 7; restart attempts exhausted; rescheduling";
    let mut web_event = event(5, 0, Severity::Warning, message);
    web_event.subject.task = Some("web".into());
    let mut shipper_event = event(6, 0, Severity::Info, "started");
    shipper_event.subject.task = Some("shipper".into());
    let list = events(vec![web_event, shipper_event]);
    let events = VecDeque::from([(vec![list], StreamEnd::Done)]);
    let server = Server::start(Script { events, ..Script::default() });
    assert_eq!(
        Sandbox::new().run_in_terminal(&server.url(), 80, &["events"]),
        "2023-11-14T22:13:20.125Z  warning   web.0\n\
         \x20   task web of web.0 ended: exit code 7; restart attempts exhausted;\n\
         \x20   rescheduling\n\
         2023-11-14T22:13:20.125Z  info      web.0/shipper             started\n"
    );
}

#[test]
fn node_events_show_the_name_or_the_id_of_a_purged_node() {
    let node_event = |revision: u64, name: Option<&str>| {
        let mut event = event(revision, 0, Severity::Info, "registered");
        event.subject = proto::model::Subject::node(proto::ids::NodeId(1));
        event.subject.node_name = name.map(str::to_owned);
        event
    };
    let list = events(vec![node_event(5, Some("n1")), node_event(6, None)]);
    let server = Server::start(Script {
        events: VecDeque::from([(vec![list], StreamEnd::Done)]),
        ..Script::default()
    });
    let output = Sandbox::new().run_against(&server.url(), &["events"]).stdout;
    let subjects: Vec<&str> = output.lines().map(|line| line[36..60].trim_end()).collect();
    assert_eq!(subjects, ["node n1", &format!("node {:.8}", proto::ids::NodeId(1).to_string())], "{output}");
}

#[test]
fn events_are_filtered_by_kind_severity_and_time() {
    let events = VecDeque::from([(vec![events(Vec::new())], StreamEnd::Done)]);
    let server = Server::start(Script { events, ..Script::default() });
    let args = ["events", "--severity", "warning", "--kind", "node_lost,task_exited", "--since", "2d"];
    Sandbox::new().run_against(&server.url(), &args).expect(0, "", "");
    let request = server.script().event_requests[0].clone();
    assert_eq!(request.severity, "warning");
    assert_eq!(request.kinds, "node_lost,task_exited");
    assert_eq!(request.since.map(|age| proto::time::millis(age.0)), Some(2 * 24 * 3_600_000));
    let output = Sandbox::new().run(&["events", "--kind", "node_los"]);
    assert_eq!(output.code, Some(2), "{output:?}");
    assert!(output.stderr.contains("node_lost"), "{output:?}");
}

#[test]
fn events_rejects_a_limit_of_0() {
    let output = Sandbox::new().run(&["events", "--limit", "0"]);
    assert_eq!(output.code, Some(2), "{output:?}");
    assert!(output.stderr.contains("tip: write a whole number of at least 1"), "{output:?}");
}

#[test]
fn followed_events_resume_within_a_revision_without_duplicates() {
    let first = events(vec![event(5, 0, Severity::Info, "one"), event(6, 0, Severity::Info, "two")]);
    let again = events(vec![event(6, 0, Severity::Info, "two"), event(6, 1, Severity::Info, "three")]);
    let events = VecDeque::from([(vec![first], StreamEnd::Break), (vec![again], StreamEnd::Done)]);
    let server = Server::start(Script { events, ..Script::default() });
    let output = Sandbox::new().run_against(&server.url(), &["events", "-f"]);
    let messages: Vec<&str> =
        output.stdout.lines().filter_map(|line| Some(line.split("  ").last()?.trim())).collect();
    assert_eq!(messages, ["one", "two", "three"], "{output:?}");
    assert_eq!(
        server.script().event_requests[1].after.0,
        5,
        "the revision of the last event is requested again"
    );
}

#[test]
fn empty_logs_are_explained() {
    let empty_logs = |allocs: Vec<AllocView>, args: &[&str]| {
        let statuses =
            BTreeMap::from([("web".to_owned(), VecDeque::from([job("web", Health::Failing, 10, allocs)]))]);
        let logs = VecDeque::from([(Vec::new(), StreamEnd::Done)]);
        let server = Server::start(Script { statuses, logs, ..Script::default() });
        Sandbox::new().run_against(&server.url(), &[&["logs", "web"], args].concat())
    };
    let message = "/no/such: no such file".to_owned();
    let reason = ExitReason::StartFailed { job_fault: true, step: "exec".into(), errno: 2, message };
    let mut never_started = failed("web", 0);
    never_started.tasks[0].last_exit.as_mut().expect("the task has exited").reason = reason;
    empty_logs(vec![never_started.clone()], &[]).expect(
        0,
        "",
        "minijob: web has never run: could not start: /no/such: no such file\n",
    );
    empty_logs(vec![healthy("web", 0)], &[]).expect(0, "", "minijob: web has no logs\n");
    let filtered = "minijob: web has no logs that match the filters\n";
    empty_logs(vec![healthy("web", 0)], &["-n", "3"]).expect(0, "", filtered);
    empty_logs(vec![never_started], &["--json"]).expect(0, "", "");
}

#[test]
fn a_service_that_exits_with_0_shows_its_last_output() {
    let mut status = job("web", Health::Failing, 10, vec![failed("web", 0)]);
    let exit = status.allocs[0].tasks[0].last_exit.as_mut().expect("the task has exited");
    exit.reason = ExitReason::Exit(0);
    let server = Server::with_job(vec![status]);
    let output = Sandbox::new().run_against(&server.url(), &["status", "web"]).stdout;
    assert!(output.contains("last output of web.0 (v1, exit code 0, "), "{output}");
    assert!(output.ends_with("  | starting\n  | no database\n"), "{output}");
}
