//! Requests, progress output and exit codes of `node drain`.

use std::collections::BTreeMap;

use proto::ids::Revision;
use proto::model::Liveness;
use proto::view::{DrainView, NodeStatus, NodeView};
use serde_json::json;

use crate::commands::{assert_output, assert_requested, list, node};
use crate::sandbox::Sandbox;
use crate::server::written;
use crate::server::{Script, Server};
use crate::views::three_minutes_ago;

fn drain(state: &str, remaining: u32) -> DrainView {
    DrainView {
        state: state.into(),
        by: "ann".into(),
        message: "new kernel".into(),
        started_at: three_minutes_ago(),
        deadline: None,
        overdue: false,
        remaining,
        complete_at: (state == "drained").then(three_minutes_ago),
    }
}

#[test]
fn drain_is_followed_until_complete() {
    let reply = || written(true, 0, 11);
    let drained = NodeView { drain: Some(drain("drained", 0)), ..node("n1", Liveness::Up) };
    let status = NodeStatus {
        node: drained.clone(),
        running: vec![],
        waiting: vec![],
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
        "n1: draining; moving allocations to other nodes\n\
         n1: drain complete; run `minijob node uncordon n1` to allow new allocations\n",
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
        &["node", "drain", "n1", "--force", "--detach"],
        "n1: draining; moving allocations to other nodes\n",
    );
    assert_requested(&forced, r#"DrainNode {"name":"n1","deadline_ms":0,"no_deadline":false"#);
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
    let line = "drain    completed 3m ago; run `minijob node uncordon` to allow new allocations; started by ann, 3m ago: new kernel\n";
    assert!(output.contains(line), "{output}");
}

#[test]
fn following_a_canceled_drain_fails() {
    let reply = written(true, 0, 11);
    let status = NodeStatus {
        node: node("n1", Liveness::Up),
        running: vec![],
        waiting: vec![],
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
