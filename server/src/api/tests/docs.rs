//! Checks that the examples in `docs/reference/api.md` equal the documents that the API returns for a small test state.
//!
//! Run with `MINIJOB_WRITE_DOCS=1` to regenerate the examples, and review the diff before committing.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use proto::error::{Error, Kind};
use proto::ids::{AllocId, JobKey, Revision};
use proto::model::{AllocState, ExitReason, TaskPhase, TaskStatus};
use proto::view::{EventList, List, ServerView, WriteResult};
use serde_json::{Value, json};
use server_core::state::Outcome;

use super::rig::Rig;
use crate::api::handlers;
use crate::api::views;
use crate::testing::{World, job, running, task_exit};

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/api.md");

/// Returns a state with two nodes, a service with one healthy and one crashing allocation, and a job that
/// cannot be placed.
fn world() -> (World, AllocId) {
    let mut world = World::new(2);
    world.put(&job("web", 2));
    let (first, second) = (world.place("web", 0, 1), world.place("web", 1, 2));
    world.healthy(first);
    world.healthy(second);
    world.advance(3600);
    let down = TaskStatus {
        phase: TaskPhase::Backoff(world.now.plus(Duration::from_secs(1))),
        pid: 0,
        last_exit: Some(task_exit(ExitReason::Exit(7), world.now, Duration::from_hours(1))),
        ..running("web", world.now)
    };
    world.report(second, AllocState::Running, vec![down]);
    world.put(&job("big", 1));
    world.wait("big", 1, "2 of 2 nodes lack memory (16GiB requested, at most 8GiB free)");
    (world, first)
}

fn value(document: &impl serde::Serialize) -> Value {
    serde_json::to_value(document).expect("a document")
}

fn examples() -> BTreeMap<&'static str, Value> {
    let (mut world, alloc) = world();
    let state = &world.state;
    let web = state.jobs.get(&JobKey::new("default", "web")).expect("the job");
    let mut events: Vec<_> = state.events_of_job(&web.key).map(|event| views::event(state, event)).collect();
    events.drain(1..events.len() - 1);
    let error = Error::not_found("job `wbe` not found").hint("did you mean `web`?");
    let put = json!({
        "job_file": "name: web\ncount: 2\ncommand: /usr/bin/server\n", "file": "web.yml",
        "message": "two of them", "expected_version": 0, "request_id": "4f1c0e0d9d9c4ce7a1f6a2b3c4d5e6f7"
    });
    let revision = web.current().revision;
    let placement = Some(views::placement(state, web, Revision(0)));
    let written = WriteResult {
        changed: true,
        version: web.current().version,
        revision,
        placement,
        ..WriteResult::default()
    };
    let mut item = json!({ "namespace": "default", "name": "web" });
    let fields = value(&written);
    item.as_object_mut().expect("an object").extend(fields.as_object().expect("an object").clone());
    let mut examples = BTreeMap::from([
        ("error", value(&error)),
        ("job-list", value(&views::job_list(state, |_| true, state.now))),
        ("job-status", value(&views::job_status(state, web, state.now))),
        ("alloc", value(&views::alloc(state, state.allocs.get(alloc).expect("it")))),
        ("node-list", value(&views::node_list(state))),
        (
            "event-list",
            value(&EventList { items: events, next: None, revision: state.revision, warnings: Vec::new() }),
        ),
        ("put", put),
        ("put-answer", value(&List { items: vec![item], next: None, revision, warnings: Vec::new() })),
        ("version", value(&crate::status::version())),
        ("health", json!({ "status": "ok", "leader": true })),
    ]);
    examples.extend(more(&world, alloc));
    let stop = server_core::state::Kind::StopJob { key: JobKey::new("default", "web"), purge: false };
    if let Outcome::Written { changed, version, revision } = world.apply(stop) {
        examples.insert(
            "stop-answer",
            value(&WriteResult { changed, version, revision, ..WriteResult::default() }),
        );
    }
    examples
}

/// Returns the examples of operations other than submitting and stopping.
fn more(world: &World, alloc: AllocId) -> BTreeMap<&'static str, Value> {
    let state = &world.state;
    let web = state.jobs.get(&JobKey::new("default", "web")).expect("the job");
    let mut larger = job("web", 3);
    for task in larger.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
        task.env.insert("COLOR".into(), "blue".into());
    }
    let dry_run_result =
        server_core::scheduler::dry_run(state, larger.clone(), world.now).expect("the dry run succeeds");
    let plan = views::plan(state, &larger, &dry_run_result);
    let lost = [proto::ids::NodeId(1)].into();
    let outcome = server_core::scheduler::simulate_loss(state, vec![], &lost, world.now)
        .expect("the simulation succeeds");
    let node = state.nodes.iter().next().expect("a node").1;
    let server = ServerView {
        id: proto::ids::ServerId(1),
        name: "s1".into(),
        address: "10.0.0.1:4650".into(),
        leader: true,
        voter: true,
        reachable: true,
        lag: Some(0),
        version: Some(crate::status::version()),
        free_disk: Some(40 << 30),
        data_dir: None,
        snapshot_failure: None,
        state_digest: None,
        certificate_expires_at: Some(world.now),
        clock_offset_ms: Some(0),
    };
    let explanation = views::of_alloc(state, state.allocs.get(alloc).expect("it"));
    let version = web.current();
    BTreeMap::from([
        ("history", value(&views::history(state, web))),
        ("deployment", value(&server_core::health::deployment_view(state, web, version, world.now))),
        ("export", value(&views::export(web, version))),
        ("loss", value(&views::loss(state, &lost, &outcome, |_| true))),
        (
            "plan",
            value(&List { items: vec![plan], next: None, revision: state.revision, warnings: Vec::new() }),
        ),
        ("story", value(&explanation)),
        (
            "uptime-list",
            value(&List {
                items: vec![views::uptime(state, web, state.now)],
                next: None,
                revision: state.revision,
                warnings: Vec::new(),
            }),
        ),
        ("node-status", value(&views::node_status(state, node))),
        ("setting-list", value(&handlers::settings::all(&state.settings, state.revision))),
        (
            "server-list",
            value(&List { items: vec![server], next: None, revision: state.revision, warnings: Vec::new() }),
        ),
    ])
}

/// Returns the byte range of each JSON example in `text`, by name.
fn documented(text: &str) -> BTreeMap<String, std::ops::Range<usize>> {
    let mut found = BTreeMap::new();
    let mut from = 0;
    while let Some(at) = text[from..].find("<!-- example: ").map(|at| from + at + 14) {
        let name = text[at..].split(" -->").next().expect("a name").to_owned();
        let begin = at + text[at..].find("```json\n").expect("a block") + 8;
        let end = begin + text[begin..].find("```").expect("its end");
        found.insert(name, begin..end);
        from = end;
    }
    found
}

#[test]
fn documented_examples_match_the_api() {
    let mut text = fs::read_to_string(DOCS).expect("the documentation");
    let examples = examples();
    let names: Vec<String> = documented(&text).into_keys().collect();
    assert_eq!(
        names,
        Vec::from_iter(examples.keys().copied()),
        "the documentation has one example of each document"
    );
    for (name, expected) in &examples {
        let range = documented(&text)[*name].clone();
        if std::env::var_os("MINIJOB_WRITE_DOCS").is_some() {
            let shown = serde_json::to_string_pretty(expected).expect("JSON");
            text.replace_range(range, &format!("{shown}\n"));
            continue;
        }
        let shown: Value =
            serde_json::from_str(&text[range]).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(shown, *expected, "{name}: run this test with MINIJOB_WRITE_DOCS=1");
    }
    if std::env::var_os("MINIJOB_WRITE_DOCS").is_some() {
        fs::write(DOCS, text).expect("written");
    }
}

#[test]
fn documented_error_kinds_match_the_code() {
    let text = fs::read_to_string(DOCS).expect("the documentation");
    let mut seen = 0;
    for line in text.lines() {
        let cells: Vec<&str> = line.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        let Some(kind) = cells.get(1).copied().and_then(Kind::from_name) else { continue };
        seen += 1;
        let grpc = format!("{:?}", tonic::Status::from(proto::error::Error::new(kind, "")).code());
        let real = [kind.http_status().to_string(), grpc, kind.exit_code().to_string()];
        assert_eq!(cells[2..5], real, "{line}");
    }
    assert_eq!(seen, 11, "every kind has its line");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documented_endpoints_exist() {
    let rig = Rig::leading().await;
    let text = fs::read_to_string(DOCS).expect("the documentation");
    let requests = text.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    let requests = requests.map(|(request, _)| request).filter(|request| request.contains(" /"));
    let mut seen = 0;
    for request in requests {
        let response = rig
            .request(&request.replace("{name}", "none").replace("{id}", "none").replace("{target}", "none"))
            .await;
        assert!(!response.body.contains("path `/"), "{request}: {response:?}");
        assert!(!response.body.contains("is not supported for"), "{request}: {response:?}");
        seen += 1;
    }
    assert_eq!(seen, crate::api::routes::endpoints().count(), "every endpoint is documented exactly once");
}
