//! Requests, output and exit codes of the commands that inspect or change jobs, nodes, volumes and servers.

use std::collections::{BTreeMap, VecDeque};

use proto::error::Error;
use proto::ids::{JobVersion, NodeId, Revision, ServerId};
use proto::model::{AllocState, DeploymentStatus, Eligibility, Liveness, Resources, Severity};
use proto::time::Timestamp;
use proto::view::{
    Candidate, Change, Choice, Explanation, ExplanationLine, Export, GroupLossView, GroupPlacement,
    GroupPlan, Health, History, JobLoss, LossView, Move, NodeStatus, NodeView, Placement, Plan, ServerView,
    Version, VersionView, VolumeView, Waiting,
};
use proto::view::{VolumeState, WriteResult};
use serde_json::{Value, json};

use crate::sandbox::Sandbox;
use crate::server::written;
use crate::server::{Script, Server, WriteFault};
use crate::views::{alloc, event, healthy, job, three_minutes_ago};

fn server_with_document(method: &'static str, document: &impl serde::Serialize) -> Server {
    let value = serde_json::to_value(document).expect("serializes");
    Server::start(Script { documents: BTreeMap::from([(method, value)]), ..Script::default() })
}

fn server_with_reply(write: WriteResult) -> Server {
    Server::start(Script { write: Some(write), ..Script::default() })
}

fn server_without_changes() -> Server {
    server_with_reply(written(false, 2, 11))
}

pub fn list(items: Value) -> Value {
    json!({ "items": items, "next": null, "revision": 10 })
}

#[track_caller]
pub fn assert_output(server: &Server, args: &[&str], expected: &str) {
    Sandbox::new().run_against(&server.url(), args).expect(0, expected, "");
}

#[track_caller]
pub fn assert_requested(server: &Server, expected: &str) {
    let requests = server.script().requests.join("\n");
    assert!(requests.contains(expected), "{requests}");
}

#[test]
fn history_lists_versions_and_their_changes() {
    let version = |version: u64, changes: &[&str], message: &str| VersionView {
        version: JobVersion(version),
        current: version == 2,
        deployment: if version == 2 { DeploymentStatus::Failed } else { DeploymentStatus::Successful },
        stable: version == 1,
        at: three_minutes_ago(),
        actor: "ann".into(),
        message: message.into(),
        changes: changes.iter().map(|key| (*key).to_owned()).collect(),
        diff: Vec::new(),
        changes_omitted: 0,
    };
    let items = vec![
        version(2, &["groups.web.count", "priority"], "more for the sale"),
        VersionView { changes_omitted: 0, ..version(1, &[], "") },
    ];
    let server = server_with_document(
        "JobHistory",
        &History { items, next: None, revision: Revision(10), warnings: Vec::new() },
    );
    assert_output(
        &server,
        &["history", "web"],
        "VERSION  STATUS  SUBMITTED  BY   CHANGED                     MESSAGE\n\
         2        failed  3m ago     ann  groups.web.count, priority  more for the sale\n\
         1        stable  3m ago     ann\n",
    );
    assert_requested(&server, r#"JobHistory {"name":"web","namespace":"default"}"#);
    let json = Sandbox::new().run_against(&server.url(), &["history", "web", "--json"]).json();
    assert_eq!((&json["items"][0]["version"], &json["items"][0]["current"]), (&json!(2), &json!(true)));
}

#[test]
fn uptime_shows_failure_start_and_count() {
    let interval = |health: &str, since: &str, times: u32, message: &str| json!({ "health": health, "since": since, "message": message, "times": times, "breaks_ms": 60_000 });
    let looping = json!({
        "namespace": "default",
        "name": "web",
        "health": "failing",
        "since": "2023-11-14T22:13:20.000Z",
        "healthy_percent": { "1h": 0.0, "1d": 12.5, "90d": 99.99 },
        "intervals": [
            interval("failing", "2023-11-14T22:13:20.000Z", 1240, "exit code 7"),
            interval("healthy", "2023-11-13T22:13:20.000Z", 1, ""),
        ],
    });
    let server = server_with_document("ListUptime", &list(json!([looping])));
    let output = Sandbox::new().run_against(&server.url(), &["uptime", "web"]).stdout;
    assert!(output.starts_with(
        "web was healthy: 0% of the last hour, 12.5% of the last day, 99.99% of the last 90 days\n"
    ));
    assert!(
        output.contains(
            "failing  1240 times, healthy in between for a total of 60s; most recently: exit code 7\n"
        ),
        "{output}"
    );
    let last: Vec<&str> = output.lines().last().expect("a line").split_whitespace().collect();
    assert_eq!(last, ["2023-11-13T22:13:20.000Z", "1d", "healthy"]);
    assert_requested(&server, r#"ListUptime {"namespace":"default","job":"web"}"#);
    let all = Sandbox::new().run_against(&server.url(), &["uptime"]).stdout;
    assert!(all.contains("LAST HOUR") && all.contains("99.99%"), "{all}");
}

#[test]
fn export_prints_the_job_file_without_defaults() {
    let file = "name: web\nnamespace: default\ngroups:\n  web:\n    count: 2\n    tasks:\n      web:\n        command: b\n";
    let export = Export {
        namespace: "default".into(),
        name: "web".into(),
        version: JobVersion(3),
        job_file: file.into(),
        origin: None,
    };
    let server = server_with_document("ExportJob", &export);
    assert_output(&server, &["export", "web", "--version", "3"], "name: web\ncount: 2\ncommand: b\n");
    assert_requested(&server, r#""version":3"#);
    let json = Sandbox::new().run_against(&server.url(), &["export", "web", "--json"]).json();
    assert_eq!(json["job_file"], file);
}

#[test]
fn scale_shows_the_new_count_and_placement() {
    let placed = BTreeMap::from([("n1".to_owned(), 2), ("n2".to_owned(), 1)]);
    let group = GroupPlacement { desired: 3, placed, unchanged: 1, ..GroupPlacement::default() };
    let placement = Placement { groups: BTreeMap::from([("web".to_owned(), group)]) };
    let server = server_with_reply(WriteResult { placement: Some(placement), ..written(true, 4, 12) });
    assert_output(
        &server,
        &["scale", "web", "3"],
        "web: scaled to 3, version 4\nweb: 3 placed on n1 (2), n2 (1), 2 of them new\n",
    );
    assert_requested(&server, r#""name":"web","namespace":"","group":"","count":3"#);
    let json = Sandbox::new().run_against(&server.url(), &["scale", "shop/api", "3", "--json"]).json();
    assert_eq!((&json["changed"], &json["version"]), (&json!(true), &json!(4)));
    assert_requested(&server, r#""name":"shop","namespace":"","group":"api""#);
    assert_output(
        &server_without_changes(),
        &["scale", "web", "3"],
        "web: nothing changed, the count is already 3\n",
    );
    assert_eq!(Sandbox::new().run_against(&server.url(), &["scale", "web", "many"]).code, Some(2));
}

#[test]
fn start_and_revert_report_their_result() {
    assert_output(
        &Server::start(Script::default()),
        &["start", "web", "--detach"],
        "web: starting, version 2\n",
    );
    assert_output(
        &server_without_changes(),
        &["start", "web", "--detach"],
        "web: nothing changed, it was not stopped\n",
    );
    let server = Server::start(Script::default());
    assert_output(&server, &["revert", "web", "1", "--detach"], "web: reverted to version 1, as version 2\n");
    assert_requested(&server, "RevertJob");
    let stopped = Server::with_job(vec![job("web", Health::Stopped, 10, vec![])]);
    let expected = "web: reverted to version 1, as version 2; the job was stopped and is now starting\n";
    assert_output(&stopped, &["revert", "web", "1", "--detach"], expected);
    let json = Sandbox::new()
        .run_against(&server_without_changes().url(), &["revert", "web", "2", "--json", "--detach"])
        .json();
    let expected = json!({
        "namespace": "default", "name": "web", "changed": false, "version": 2, "revision": 11, "outcome": "submitted",
    });
    assert_eq!(json, expected);
}

#[test]
fn rejection_prints_the_hint_and_exits_with_1() {
    let stopped = || {
        Error::refused("job `web` is stopped, so there is nothing to restart")
            .hint("start it with `minijob start web`")
    };
    let server = Server::start(Script {
        statuses: BTreeMap::from([("web".into(), VecDeque::from([job("web", Health::Stopped, 10, vec![])]))]),
        faults: VecDeque::from([WriteFault::Reject(stopped())]),
        ..Script::default()
    });
    Sandbox::new().run_against(&server.url(), &["restart", "web"]).expect(
        1,
        "",
        "error: job `web` is stopped, so there is nothing to restart\nhint: start it with `minijob start web`\n",
    );
}

#[test]
fn restart_targets_a_job_or_an_allocation() {
    let script = || Script {
        statuses: BTreeMap::from([(
            "web".into(),
            VecDeque::from([job("web", Health::Healthy, 10, vec![healthy("web", 0)])]),
        )]),
        allocs: BTreeMap::from([("web.0".into(), healthy("web", 0))]),
        ..Script::default()
    };
    let server = Server::start(script());
    let expected = "web: restarting one by one, version 2\n";
    assert_output(&server, &["restart", "web", "--detach"], expected);
    assert_requested(&server, r#""at_once":false"#);
    let expected = "web: restarting all at once, version 2\n";
    assert_output(&server, &["restart", "web", "--at-once", "--detach"], expected);
    assert_requested(&server, r#""at_once":true"#);
    let server = Server::start(script());
    assert_output(&server, &["restart", "web.0"], "web.0: restarting on n1\n");
    assert_requested(&server, &format!(r#""id":"{}""#, healthy("web", 0).id));
}

#[test]
fn volume_list_shows_nodes_and_states() {
    let volume = |name: &str, node: u64, state: VolumeState| VolumeView {
        sizes: Default::default(),
        namespace: "default".into(),
        name: name.into(),
        node: NodeId(node),
        node_name: format!("n{node}"),
        volumes: vec!["/srv/pg".into()],
        state,
    };
    let items = json!([volume("db.0", 1, VolumeState::Used), volume("db.1", 2, VolumeState::Pending)]);
    let server = server_with_document("ListVolumes", &list(items));
    let expected = "ALLOC  NODE  STATE    SIZE  VOLUME\ndb.0   n1    used     -     /srv/pg\ndb.1   n2    pending  -     /srv/pg\n";
    assert_output(&server, &["volume", "list"], expected);
    let server = server_with_document("ListVolumes", &list(json!([])));
    assert_output(&server, &["volume", "list"], "no node-local volumes\n");
}

#[test]
fn service_list_shows_names_callers_and_slots() {
    let items = json!([{
        "namespace": "default", "job": "shop", "group": "db", "name": "db.shop.default.internal",
        "address": "198.18.0.1", "ports": [5432], "any_port": true, "healthy": 1, "copies": 2,
        "private": true, "published": [5432], "allow_from": ["qa"],
        "slots": [
            {"index": 0, "name": "db-0.shop.default.internal", "address": "198.18.0.2", "node_name": "n1", "healthy": true},
            {"index": 1, "name": null, "address": "198.18.0.3", "node_name": null, "healthy": false},
        ],
    }]);
    let server = server_with_document("ListServiceNames", &list(items));
    let expected = "\
NAME                      ADDRESS     PORTS      HEALTHY  OPEN TO
db.shop.default.internal  198.18.0.1  5432, any  1 of 2   job shop; namespace default on 5432; namespace qa

SLOT NAME                   ADDRESS     NODE  HEALTH
db-0.shop.default.internal  198.18.0.2  n1    healthy
(none for slot 1)           198.18.0.3        no allocation
";
    assert_output(&server, &["service", "list", "shop"], expected);
}

#[test]
fn volumes_can_be_released_or_moved() {
    let server = Server::start(Script::default());
    assert_output(
        &server,
        &["volume", "release", "db"],
        "db: volumes released; it can start on any node, and has its previous data only on the same one\n",
    );
    assert_requested(&server, "ReleaseVolume");
    assert_requested(&server, r#""target":"db","namespace":"default""#);
    let server = Server::start(Script::default());
    assert_output(
        &server,
        &["volume", "move", "shop/db.0", "n2", "--no-copy"],
        "shop/db.0: volumes are now bound to n2; it will start there\n",
    );
    assert_requested(&server, r#""target":"db.0","namespace":"shop","node":"n2""#);
    let expected = "db: nothing changed, no allocation is waiting for a volume on another node\n";
    assert_output(&server_without_changes(), &["volume", "release", "db"], expected);
}

fn plan(changed: bool) -> Plan {
    let change = |key: &str, before: Option<&str>, after: Option<&str>| Change {
        key: key.into(),
        before: before.map(str::to_owned),
        after: after.map(str::to_owned),
    };
    let waiting = Waiting {
        count: 1,
        message: "2 of 2 nodes lack memory (8GiB requested)".into(),
        advice: "add a node".into(),
        is_for_own_group: false,
    };
    let candidate = |node: &str, anti_affinity, behind: &str| Candidate {
        node: node.into(),
        in_domain: anti_affinity,
        anti_affinity,
        cpu_percent: 25,
        memory_percent: 12,
        behind: behind.into(),
        ..Candidate::default()
    };
    let preferred = Candidate { affinity: 50, in_domain: 1, ..candidate("n1", 0, "") };
    let candidates = vec![preferred, candidate("n2", 1, "more allocations of the group on the node")];
    let choice = Choice { name: "web.0".into(), feasible: 2, candidates };
    let group = GroupPlan {
        desired: 4,
        replaced: 2,
        placed: BTreeMap::from([("n1".to_owned(), 2), ("n2".to_owned(), 1)]),
        waiting: Some(waiting),
        choices: vec![choice],
        ..GroupPlan::default()
    };
    Plan {
        namespace: "default".into(),
        name: "web".into(),
        present: Some(JobVersion(1)),
        version: JobVersion(if changed { 2 } else { 1 }),
        changed,
        starts: false,
        changes: vec![
            change("groups.web.count", Some("2"), Some("4")),
            change("groups.web.tasks.web.env.COLOR", None, Some("blue")),
            change("meta.team", Some("shop"), None),
        ],
        changes_omitted: 0,
        groups: BTreeMap::from([("web".to_owned(), group)]),
        preempted: BTreeMap::new(),
        image_notes: Vec::new(),
        warnings: Vec::new(),
        runs: None,
        revision: Revision(10),
    }
}

#[test]
fn plan_shows_changes_and_placements() {
    let sandbox = Sandbox::new();
    sandbox.file("web.yml", "name: web\ncommand: /bin/web\n");
    let server = server_with_document("PlanJob", &plan(true));
    let expected = "web: version 1 -> 2\n\
        \x20 ~ groups.web.count: 2 -> 4\n\
        \x20 + groups.web.tasks.web.env.COLOR: blue\n\
        \x20 - meta.team: shop\n\
        GROUP  DESIRED  UNCHANGED  IN PLACE  REPLACED  STOPPED  PLACEMENTS\n\
        web    4        0          0         2         0        n1 (2), n2 (1)\n\
        web: 1 of 4 would wait: 2 of 2 nodes lack memory (8GiB requested); add a node\n\
        web.0: feasible on 2 nodes\n\
        \x20 n1: affinity +50, 1 of this group in the failure domain, 0 of this group on the node, \
        25% cpu and 12% memory used after placement\n\
        \x20 n2: 1 of this group on the node, 25% cpu and 12% memory used after placement; \
        not chosen: more allocations of the group on the node\n";
    sandbox.run_against(&server.url(), &["plan", "web.yml"]).expect(0, expected, "");
    sandbox.run_against(&server.url(), &["plan", "--exit-code", "web.yml"]).expect(10, expected, "");
    assert!(server.script().puts.is_empty(), "nothing is submitted");
    let json = sandbox.run_against(&server.url(), &["plan", "--json", "web.yml"]).json();
    assert_eq!(json["items"][0]["groups"]["web"]["placed"], json!({ "n1": 2, "n2": 1 }));
    let same = server_with_document("PlanJob", &plan(false));
    let output = sandbox.run_against(&same.url(), &["plan", "--exit-code", "web.yml"]);
    output.expect(0, "web: nothing would change, version 1\n", "");
    sandbox.file("bad.yml", "name: web\n");
    assert_eq!(sandbox.run_against(&server.url(), &["plan", "bad.yml"]).code, Some(2));
}

#[test]
fn plan_simulates_the_loss_of_a_node() {
    let moves = |to: &str, count| Move { from: "n1".into(), to: to.into(), count };
    let group = |moves, waiting| BTreeMap::from([("web".to_owned(), GroupLossView { moves, waiting })]);
    let blocked = Waiting {
        count: 1,
        message: "the only node lacks memory (8GiB requested)".into(),
        advice: "add a node".into(),
        is_for_own_group: false,
    };
    let loss = |waiting: Option<Waiting>| LossView {
        nodes: vec!["n1".into()],
        fits: waiting.is_none(),
        moves: 3,
        jobs_moved: 1,
        unplaced: waiting.iter().map(|blocked| blocked.count).sum(),
        jobs_unplaced: u32::from(waiting.is_some()),
        jobs: vec![JobLoss {
            namespace: "default".into(),
            name: "web".into(),
            groups: group(vec![moves("n2", 2), moves("n3", 1)], waiting),
        }],
        revision: Revision(10),
    };
    let server = server_with_document("PlanLoss", &loss(None));
    let expected = "without n1:\n\
        web: 3 would move: n1 to n2 (2), n1 to n3 (1)\n\
        everything fits: 3 allocations of 1 job would move\n";
    Sandbox::new().run_against(&server.url(), &["plan", "--lose", "n1"]).expect(0, expected, "");
    assert_requested(&server, r#""nodes":["n1"]"#);
    let server = server_with_document("PlanLoss", &loss(Some(blocked)));
    let expected = "without n1:\n\
        web: 3 would move: n1 to n2 (2), n1 to n3 (1)\n\
        web: 1 could not be placed: the only node lacks memory (8GiB requested); add a node\n\
        1 allocation of 1 job could not be placed, 3 allocations of 1 job would move\n";
    Sandbox::new().run_against(&server.url(), &["plan", "--lose-domain", "sm1"]).expect(1, expected, "");
    assert_requested(&server, r#""failure_domains":["sm1"]"#);
    let json = Sandbox::new().run_against(&server.url(), &["plan", "--lose", "n1", "--json"]);
    assert_eq!((json.code, json.json()["unplaced"].as_u64()), (Some(1), Some(1)));
    let sandbox = Sandbox::new();
    assert_eq!(sandbox.run_against(&server.url(), &["plan"]).code, Some(2), "a file or --lose is required");
}

#[test]
fn why_shows_history_with_times_and_last_output() {
    let line = |at: Option<Timestamp>, text: &str| ExplanationLine::new(at, text);
    let soon = Timestamp(proto::time::now().0 + 3_600_000 * 2 + 30_000);
    let exited_at = three_minutes_ago();
    let explanation = Explanation {
        name: "web".into(),
        headline: "web is failing: web.0 on n1: exit code 7; attempt 2 of 4".into(),
        past: vec![line(Some(exited_at), "task web ended: exit code 7; restarting in 4s (attempt 2 of 4)")],
        present: vec![
            line(None, "version 1 was submitted by ann"),
            ExplanationLine {
                tail: "boom\n".into(),
                ..line(Some(three_minutes_ago()), "task web of web.0 is waiting to start attempt 2 of 4")
            },
        ],
        next: vec![line(Some(soon), "attempt 2 of 4 of task web of web.0")],
        revision: Revision(10),
    };
    let server = server_with_document("Why", &explanation);
    assert_output(
        &server,
        &["why", "web"],
        "web is failing: web.0 on n1: exit code 7; attempt 2 of 4\n\
         history\n\
         \x20     3m ago  task web ended: exit code 7; restarting in 4s (attempt 2 of 4)\n\
         current state\n\
         \x20             version 1 was submitted by ann\n\
         \x20     3m ago  task web of web.0 is waiting to start attempt 2 of 4\n\
         \x20             | boom\n\
         next\n\
         \x20      in 2h  attempt 2 of 4 of task web of web.0\n",
    );
    let json = Sandbox::new().run_against(&server.url(), &["why", "web", "--json"]).json();
    assert_eq!(json["present"][1]["tail"], "boom\n");
}

pub fn node(name: &str, liveness: Liveness) -> NodeView {
    NodeView {
        id: NodeId(1),
        name: name.into(),
        address: "10.0.0.1".into(),
        liveness,
        eligibility: Eligibility::Eligible,
        version: "0.1.0".into(),
        capacity: Resources { cpu_millis: 4000, memory_bytes: 8 << 30 },
        used: Resources { cpu_millis: 250, memory_bytes: 64 << 20 },
        usage: None,
        allocs: 2,
        since: three_minutes_ago(),
        failure_domain: None,
        drain: None,
        attributes: BTreeMap::from([("os".to_owned(), "linux".to_owned())]),
        awaits_report: false,
    }
}

#[test]
fn node_status_lists_nodes_or_shows_one() {
    let cordoned = NodeView { eligibility: Eligibility::Cordoned, ..node("n2", Liveness::Up) };
    let nodes = json!([node("n1", Liveness::Up), cordoned, node("n3", Liveness::Down)]);
    let server = server_with_document("ListNodes", &list(nodes));
    let short = Sandbox::new().run_against(&server.url(), &["node"]);
    assert_eq!(short.stdout, Sandbox::new().run_against(&server.url(), &["node", "status"]).stdout);
    assert_output(
        &server,
        &["node"],
        "NODE  STATE     SINCE   ADDRESS   VERSION  CPU        MEMORY           ALLOCATIONS\n\
         n1    up        3m ago  10.0.0.1  0.1.0    250m of 4  64MiB of 8.0GiB  2\n\
         n2    cordoned  3m ago  10.0.0.1  0.1.0    250m of 4  64MiB of 8.0GiB  2\n\
         n3    down      3m ago  10.0.0.1  0.1.0    250m of 4  64MiB of 8.0GiB  2\n",
    );
    let mut registered = event(3, 0, Severity::Info, "node n1 registered");
    registered.time = three_minutes_ago();
    let status = NodeStatus {
        evacuation: None,
        node: node("n1", Liveness::Up),
        running: vec![healthy("web", 0), alloc("web", 1, AllocState::Running)],
        waiting: vec![],
        drain_blockers: vec![],
        monitored: vec![],
        events: vec![registered],
        revision: Revision(10),
    };
    let server = server_with_document("GetNode", &status);
    let id = NodeId(1).to_string();
    let ids = [0, 1].map(|index| healthy("web", index).id.to_string()[..8].to_owned());
    assert_output(
        &server,
        &["node", "status", "n1"],
        &format!(
            "n1  up\n\
             id       {id}\n\
             address  10.0.0.1\n\
             version  0.1.0\n\
             since    3m ago\n\
             cpu      250m of 4\n\
             memory   64MiB of 8.0GiB\n\
             os       linux\n\
             \n\
             ALLOCATION  ID        VERSION  STATE    SINCE\n\
             web.0       {}  1        healthy  3m ago\n\
             web.1       {}  1        running  3m ago\n\
             \n\
             \x20   3m ago  node n1 registered\n",
            ids[0], ids[1]
        ),
    );
    let json = Sandbox::new().run_against(&server.url(), &["node", "status", "n1", "--json"]).json();
    assert_eq!((&json["name"], &json["running"][0]["name"]), (&json!("n1"), &json!("web.0")));
}

#[test]
fn nodes_can_be_cordoned_uncordoned_and_purged() {
    let reply = || written(true, 0, 11);
    let server = server_with_reply(reply());
    assert_output(
        &server,
        &["node", "cordon", "n1"],
        "n1: cordoned; existing allocations keep running, and no new ones are placed; to reboot it without alerts, run `minijob node drain n1`\n",
    );
    assert_requested(&server, r#"CordonNode {"name":"n1"}"#);
    assert_output(
        &server,
        &["node", "uncordon", "n1"],
        "n1: uncordoned; `minijob rebalance` moves running allocations to it\n",
    );
    assert_output(&server, &["node", "purge", "n1"], "n1: purged\n");
    assert_output(&server_without_changes(), &["node", "cordon", "n1"], "n1: already cordoned\n");
    assert_output(&server_without_changes(), &["node", "uncordon", "n1"], "n1: was not cordoned\n");
    let json = Sandbox::new().run_against(&server.url(), &["node", "purge", "n1", "--json"]).json();
    assert_eq!(json["changed"], true);
}

#[test]
fn server_members_and_alloc_status_show_current_state() {
    let version = Some(Version { version: "0.1.0".into(), wire: 1, state: 1, disk: 1 });
    let member = ServerView {
        id: ServerId(7),
        name: "s1".into(),
        address: "10.0.0.1:4650".into(),
        leader: true,
        voter: true,
        reachable: true,
        lag: Some(0),
        version,
        free_disk: None,
        data_dir: None,
        snapshot_failure: None,
        state_digest: None,
        certificate_expires_at: None,
        clock_offset_ms: None,
    };
    let server = server_with_document("ListServers", &list(json!([member.clone()])));
    let id = ServerId(7).to_string();
    assert_output(
        &server,
        &["server", "members"],
        &format!(
            "SERVER  ID             ADDRESS        ROLE    LAG  VERSION\ns1      {id}  10.0.0.1:4650  leader  0    0.1.0\n"
        ),
    );
    let removed = written(true, 0, 11);
    assert_output(
        &server_with_reply(removed),
        &["operator", "raft", "remove", "s3"],
        "s3: removed; stop it if it is still running\n",
    );
    assert_output(
        &server_without_changes(),
        &["operator", "raft", "remove", "s3"],
        "s3: nothing changed, it is not a server of this cluster\n",
    );
    assert_output(
        &server_without_changes(),
        &["operator", "member", "revoke", "s3"],
        "s3: nothing changed, already revoked\n",
    );
    let bootstrapping = ServerView { voter: false, leader: false, ..member.clone() };
    let output = Sandbox::new().run_against(
        &server_with_document("ListServers", &list(json!([bootstrapping]))).url(),
        &["server", "members"],
    );
    assert!(output.code == Some(0) && output.stdout.contains("bootstrapping"), "{output:?}");
    let unreachable =
        |name: &str| ServerView { name: name.into(), reachable: false, leader: false, ..member.clone() };
    let lost = server_with_document(
        "ListServers",
        &list(json!([member.clone(), unreachable("s2"), unreachable("s3")])),
    );
    let output = Sandbox::new().run_against(&lost.url(), &["server", "members", "--json"]);
    assert_eq!(output.code, Some(1), "{output:?}");
    let server = Server::start(Script {
        allocs: BTreeMap::from([("web.0".into(), healthy("web", 0))]),
        ..Script::default()
    });
    let sandbox = Sandbox::new();
    let output = sandbox.run_against(&server.url(), &["alloc", "status", "web.0"]);
    assert!(output.code == Some(0) && output.stdout.starts_with("web.0  healthy\n"), "{output:?}");
    assert_eq!(
        sandbox.run_against(&server.url(), &["alloc", "status", "web.0", "--json"]).json()["name"],
        "web.0"
    );
}

#[test]
fn prune_requires_a_directory() {
    let sandbox = Sandbox::new();
    let server = Server::start(Script::default());
    let mut command = sandbox.command(&["run", "--prune", "--detach", "-"]);
    command.env("MINIJOB_ADDR", server.url()).env("MINIJOB_TOKEN", crate::server::TOKEN);
    command.stdin(std::process::Stdio::piped());
    let mut child = command.spawn().expect("the command starts");
    let file = b"name: web\ncommand: /bin/web\n";
    std::io::Write::write_all(&mut child.stdin.take().expect("piped"), file).expect("written");
    let output = crate::sandbox::wait_for_outcome(child);
    assert_eq!(output.code, Some(2), "{output:?}");
    assert!(output.stderr.starts_with("error: --prune requires a directory argument"), "{output:?}");
    assert!(server.script().puts.is_empty(), "nothing was submitted");
}
