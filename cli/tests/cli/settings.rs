//! Requests and output of `operator settings`.

use std::collections::{BTreeMap, VecDeque};

use proto::error::Error;
use proto::ids::Revision;
use proto::view::{SettingList, SettingView};

use crate::sandbox::Sandbox;
use crate::server::written;
use crate::server::{Script, Server, WriteFault};

fn setting(name: &str, value: &str, default: &str, about: &str) -> SettingView {
    SettingView {
        name: name.into(),
        value: value.into(),
        value_ms: None,
        default: default.into(),
        allowed: "1s to 10m".into(),
        about: about.into(),
    }
}

fn server_with_document(method: &'static str, document: &impl serde::Serialize) -> Server {
    let value = serde_json::to_value(document).expect("serializes");
    Server::start(Script { documents: BTreeMap::from([(method, value)]), ..Script::default() })
}

#[test]
fn settings_are_listed_as_a_table_or_json() {
    let items = vec![
        setting("node_timeout", "30s", "4s", "time until a node is considered lost"),
        setting("job_history_limit", "10", "10", "versions to keep per job"),
    ];
    let server = server_with_document(
        "ListSettings",
        &SettingList { items, next: None, revision: Revision(7), warnings: Vec::new() },
    );
    let sandbox = Sandbox::new();
    sandbox.run_against(&server.url(), &["operator", "settings"]).expect(
        0,
        "SETTING            VALUE  DEFAULT  DESCRIPTION\n\
         node_timeout       30s    4s       time until a node is considered lost\n\
         job_history_limit  10     10       versions to keep per job\n",
        "",
    );
    let json = sandbox.run_against(&server.url(), &["operator", "settings", "--json"]).json();
    assert_eq!((&json["items"][0]["value"], &json["revision"]), (&"30s".into(), &7.into()));
}

#[test]
fn settings_get_shows_the_allowed_range() {
    let view = setting("node_timeout", "30s", "4s", "time until a node is considered lost");
    let server = server_with_document("GetSetting", &view);
    let sandbox = Sandbox::new();
    sandbox.run_against(&server.url(), &["operator", "settings", "get", "node_timeout"]).expect(
        0,
        "node_timeout  30s\n\
         default     4s\n\
         allowed     1s to 10m\n\
         description time until a node is considered lost\n",
        "",
    );
    assert!(server.script().requests.join("").contains(r#""name":"node_timeout""#));
    let json =
        sandbox.run_against(&server.url(), &["operator", "settings", "get", "node_timeout", "--json"]).json();
    assert_eq!(json["allowed"], "1s to 10m");
}

#[test]
fn settings_set_sends_all_changes_in_one_write() {
    let server = Server::start(Script::default());
    let sandbox = Sandbox::new();
    let set = ["operator", "settings", "set", "heartbeat=300ms", "node_timeout=default"];
    sandbox.run_against(&server.url(), &set).expect(
        0,
        "heartbeat: set to 300ms\nnode_timeout: reset to the default\n",
        "",
    );
    assert_eq!(
        server.script().requests,
        [r#"SetSettings {"settings":{"heartbeat":"300ms","node_timeout":"default"}}"#],
        "both in one write"
    );
    let twice =
        sandbox.run_against(&server.url(), &["operator", "settings", "set", "heartbeat=1s", "heartbeat=2s"]);
    assert!(twice.code == Some(2) && twice.stderr.contains("heartbeat is specified twice"), "{twice:?}");
    let same = written(false, 0, 11);
    let server = Server::start(Script { write: Some(same), ..Script::default() });
    sandbox.run_against(&server.url(), &["operator", "settings", "set", "job_history_limit=10"]).expect(
        0,
        "job_history_limit: nothing changed, already 10\n",
        "",
    );
    let json = sandbox
        .run_against(&server.url(), &["operator", "settings", "set", "job_history_limit=10", "--json"])
        .json();
    assert_eq!(json["changed"], false);
}

#[test]
fn settings_errors_suggest_a_correction() {
    let error = Error::not_found("unknown setting `node_timeot`").hint("did you mean `node_timeout`?");
    let faults = VecDeque::from([WriteFault::Reject(error)]);
    let server = Server::start(Script { faults, ..Script::default() });
    let sandbox = Sandbox::new();
    let output = sandbox.run_against(&server.url(), &["operator", "settings", "set", "node_timeot=1s"]);
    assert_eq!(output.code, Some(3), "{output:?}");
    assert!(output.stderr.contains("did you mean `node_timeout`?"), "{output:?}");
    let output = sandbox.run_against(&server.url(), &["operator", "settings", "set", "node_timeout", "1s"]);
    assert_eq!(output.code, Some(2), "{output:?}");
    assert!(output.stderr.contains("such as `node_timeout=10s`"), "{output:?}");
    assert_eq!(sandbox.run_against(&server.url(), &["operator", "settings", "set"]).code, Some(2));
}
