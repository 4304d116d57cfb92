//! Requests, progress output and exit codes of `node drain`.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::Revision;
use proto::model::Liveness;
use proto::time::now;
use proto::view::{DrainState, DrainView, NodeStatus, NodeView};
use serde_json::json;

use crate::commands::{assert_output, assert_requested, list, node};
use crate::sandbox::Sandbox;
use crate::server::written;
use crate::server::{Script, Server};
use crate::views::three_minutes_ago;

const MAINTENANCE: &str = "alerts for the node and the jobs that wait for it resume in 27m (--maintenance-timeout 30m); \
    after the maintenance, run `minijob node uncordon n1`\n";

fn drain(state: DrainState, remaining: u32) -> DrainView {
    DrainView {
        state,
        by: "ann".into(),
        message: "new kernel".into(),
        started_at: three_minutes_ago(),
        deadline: None,
        overdue: false,
        remaining,
        complete_at: (state == DrainState::Drained).then(three_minutes_ago),
        maintenance_timeout_ms: 1_800_000,
        maintenance_until: now().plus(Duration::from_secs(1650)),
    }
}

#[test]
fn drain_is_followed_until_complete() {
    let reply = || written(true, 0, 11);
    let drained = NodeView { drain: Some(drain(DrainState::Drained, 0)), ..node("n1", Liveness::Up) };
    let status = NodeStatus {
        evacuation: None,
        node: drained.clone(),
        running: vec![],
        waiting: vec![],
        drain_blockers: vec![],
        monitored: vec![],
        events: vec![],
        revision: Revision(10),
    };
    let documents = || {
        BTreeMap::from([
            ("GetNode", serde_json::to_value(&status).expect("a document")),
            ("ListNodes", list(json!([drained]))),
        ])
    };
    let server =
        || Server::start(Script { documents: documents(), write: Some(reply()), ..Script::default() });
    assert_output(
        &server(),
        &["node", "drain", "n1", "--deadline", "10m", "-m", "new kernel"],
        &format!("n1: has no allocations\nn1: drain complete\nn1: {MAINTENANCE}"),
    );
    let canceled = server();
    assert_output(
        &canceled,
        &["node", "drain", "n1", "--cancel"],
        "n1: drain canceled; the remaining allocations stay on the node\n",
    );
    assert_requested(&canceled, r#"CancelDrain {"name":"n1"}"#);
    let forced = server();
    assert_output(
        &forced,
        &["node", "drain", "n1", "--force", "--detach", "--maintenance-timeout", "30m"],
        &format!("n1: has no allocations\nn1: {MAINTENANCE}"),
    );
    assert_requested(
        &forced,
        r#"DrainNode {"name":"n1","deadline_ms":0,"no_deadline":false,"maintenance_timeout_ms":1800000"#,
    );
    let json = Sandbox::new()
        .run_against(&server().url(), &["node", "drain", "n1", "--no-deadline", "--json"])
        .json();
    assert_eq!(json["changed"], true, "a single document is printed when the drain completes");
    assert_output(
        &server(),
        &["node"],
        "NODE  STATE    SINCE   ADDRESS   VERSION  CPU        MEMORY           ALLOCATIONS\n\
         n1    drained  3m ago  10.0.0.1  0.1.0    250m of 4  64MiB of 8.0GiB  2\n",
    );
    let output = Sandbox::new().run_against(&server().url(), &["node", "status", "n1"]).stdout;
    let line = "drain    completed 3m ago; started by ann, 3m ago: new kernel\n";
    assert!(output.contains(line) && output.contains(MAINTENANCE), "{output}");
}

#[test]
fn following_a_canceled_drain_fails() {
    let reply = written(true, 0, 11);
    let status = NodeStatus {
        evacuation: None,
        node: node("n1", Liveness::Up),
        running: vec![],
        waiting: vec![],
        drain_blockers: vec![],
        monitored: vec![],
        events: vec![],
        revision: Revision(10),
    };
    let documents = BTreeMap::from([
        ("GetNode", serde_json::to_value(&status).expect("a document")),
        ("ListNodes", list(json!([node("n1", Liveness::Up)]))),
    ]);
    let server = Server::start(Script { documents, write: Some(reply), ..Script::default() });
    let output = Sandbox::new().run_against(&server.url(), &["node", "drain", "n1"]);
    assert_eq!(output.code, Some(1), "{output:?}");
    assert!(output.stderr.contains("the drain of node n1 was canceled"), "{output:?}");
    let both =
        Sandbox::new().run_against(&server.url(), &["node", "drain", "n1", "--force", "--deadline", "5m"]);
    assert_eq!(both.code, Some(2), "{both:?}");
}
