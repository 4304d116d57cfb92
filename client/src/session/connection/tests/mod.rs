//! Tests of sessions against a scripted in-process server.

mod failover;
mod scripted;
mod task_ops;

use std::collections::BTreeSet;

use client_core::spec;
use proto::ids::AllocId;
use proto::model::{AllocState, JobType, Resources};
use scripted::Server;

use super::*;
use crate::agent::{Agent, Handle};
use crate::config::Config;
use crate::drivers::testing::mock::Mock;
use crate::drivers::{AttemptId, Driver, StartSpec};
use crate::runner::tasks::user::DefaultUser;

/// Generous timeout for loopback connections.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
const CLUSTER: u64 = 77;

async fn with_timeout<T>(work: impl Future<Output = T>, description: &str) -> T {
    match tokio::time::timeout(WAIT_TIMEOUT, work).await {
        Ok(outcome) => outcome,
        Err(_) => panic!("timed out waiting for {description}"),
    }
}

fn position(cluster_epoch: u64, leader_epoch: u64, revision: u64) -> Option<v1::Position> {
    Some(v1::Position { cluster_epoch, leader_epoch, revision })
}

fn run(id: u64) -> v1::Assignment {
    let mut spec = client_core::testing::spec(JobType::Service, &["web"]);
    spec.group.tasks.get_mut("web").expect("task exists").args = vec!["run forever".into()];
    v1::Assignment {
        alloc_id: id,
        desired_status: v1::DesiredStatus::Run.into(),
        spec: Some(spec::to_wire(&spec)),
        ..v1::Assignment::default()
    }
}

fn stop(id: u64) -> v1::Assignment {
    v1::Assignment {
        alloc_id: id,
        desired_status: v1::DesiredStatus::Stop.into(),
        ..v1::Assignment::default()
    }
}

fn is_running(status: &v1::AllocStatus) -> bool {
    status.state() == v1::AllocState::Running
}

fn config(dir: &tempfile::TempDir, servers: &[&Server]) -> Config {
    Config {
        name: Some("vm7".into()),
        servers: servers.iter().map(|server| server.address.to_string()).collect(),
        token: Some("s3cret".into()),
        default_user: DefaultUser::SameAsAgent,
        ..Config::new(dir.path().to_owned())
    }
}

async fn agent(dir: &tempfile::TempDir, mock: &Mock, servers: &[&Server]) -> Handle {
    Agent::start(config(dir, servers), Arc::new(mock.clone())).await.expect("agent starts")
}

async fn until_state(agent: &Handle, id: u64, state: AllocState) {
    let reached = async {
        loop {
            let status = agent.status().await.expect("agent is running");
            if status.allocs.get(&AllocId(id)).is_some_and(|view| view.status.state == state) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    with_timeout(reached, &format!("{state:?}")).await;
}

struct Fixture {
    server: Server,
    agent: Handle,
    mock: Mock,
    dir: tempfile::TempDir,
}

async fn fixture() -> Fixture {
    let dir = tempfile::tempdir().expect("create temp dir");
    let (server, mock) = (Server::new().await, Mock::default());
    let agent = agent(&dir, &mock, &[&server]).await;
    Fixture { server, agent, mock, dir }
}

fn identity_of(register: &v1::Register) -> proto::model::NodeIdentity {
    let identity = register.identity.clone().expect("identity is set");
    proto::wire::agent::identity_from_wire(identity).expect("identity is valid")
}

#[tokio::test]
async fn agent_registers_with_token_and_sends_heartbeats() {
    let mut fixture = fixture().await;
    let (mut peer, register) = fixture.server.registered(1, 10).await;
    assert_eq!(peer.token.as_deref(), Some("Bearer s3cret"));
    let identity = identity_of(&register);
    assert_eq!((identity.name.as_str(), identity.id), ("vm7", fixture.agent.identity().id));
    assert_eq!(register.wire, WIRE_VERSION);
    let mut last = 0;
    for _ in 0..3 {
        let Up::Heartbeat(beat) = peer.next("a heartbeat").await else { panic!("no heartbeat") };
        assert!(beat.boottime_ms > last, "boot time increases");
        last = beat.boottime_ms;
    }
}

#[tokio::test]
async fn reload_registers_again_only_if_identity_changed() {
    let mut fixture = fixture().await;
    let (mut peer, first) = fixture.server.registered(1, 10).await;
    let mut changed = config(&fixture.dir, &[&fixture.server]);
    fixture.agent.reload(&changed);
    for _ in 0..3 {
        assert!(matches!(peer.next("a heartbeat").await, Up::Heartbeat(_)), "the session continues");
    }
    changed.meta.insert("rack".into(), "r1".into());
    changed.reserve = Resources { cpu_millis: 300, memory_bytes: 1 << 20 };
    changed.permissions.volumes.insert("pg".into(), proto::model::Grant::to_all("/srv/pg"));
    fixture.agent.reload(&changed);
    let (_peer, second) = fixture.server.registered(1, 10).await;
    let (first, second) = (identity_of(&first), identity_of(&second));
    assert_eq!((&second.name, second.id), (&first.name, first.id));
    assert_eq!(
        (second.attributes["meta.rack"].as_str(), second.attributes["volume.pg"].as_str()),
        ("r1", "1")
    );
    let (before, after) = (first.capacity, second.capacity);
    assert_eq!(before.cpu_millis - after.cpu_millis, 300);
    assert_eq!(before.memory_bytes - after.memory_bytes, 1 << 20);
}

#[tokio::test]
async fn heartbeat_interval_follows_latest_ack() {
    let mut fixture = fixture().await;
    let (mut peer, _) = fixture.server.registered(1, 10).await;
    let ack = |heartbeat_ms| {
        Down::HeartbeatAck(v1::HeartbeatAck {
            servers: Vec::new(),
            boottime_ms: 1,
            heartbeat_ms,
            node_timeout_ms: 3 * heartbeat_ms,
        })
    };
    peer.send(ack(60_000)).await;
    let silence =
        async { while tokio::time::timeout(Duration::from_millis(500), peer.up.message()).await.is_ok() {} };
    with_timeout(silence, "the 50 ms heartbeats to stop").await;
    peer.send(ack(50)).await;
    for _ in 0..3 {
        assert!(matches!(peer.next("a heartbeat").await, Up::Heartbeat(_)));
    }
}

#[tokio::test]
async fn new_orphan_is_reported_until_it_has_stopped() {
    let mut server = Server::new().await;
    let (dir, mock) = (tempfile::tempdir().expect("create temp dir"), Mock::default());
    let fast_sweep = Config { sweep_interval: Duration::from_millis(50), ..config(&dir, &[&server]) };
    let agent = Agent::start(fast_sweep, Arc::new(mock.clone())).await.expect("agent starts");
    let (peer, _) = server.registered(1, 10).await;
    peer.complete(1, 11, vec![run(1)]).await;
    until_state(&agent, 1, AllocState::Running).await;
    let id = AttemptId { alloc: 9, task: "web".into(), attempt: 1 };
    let orphan = StartSpec { args: vec!["run forever".into()], ..StartSpec::new(id, "web", dir.path()) };
    mock.start(orphan).await.expect("driver responds").expect("attempt starts");
    let ids = |register: v1::Register| -> BTreeSet<u64> {
        register.allocs.iter().flat_map(|allocs| &allocs.status).map(|status| status.id).collect()
    };
    let (_first, register) = server.registered(1, 11).await;
    assert_eq!(ids(register), [1, 9].into());
    let (mut peer, register) = server.registered(1, 11).await;
    assert_eq!(ids(register), [1].into());
    // The orphan is gone, so this session continues.
    let mut beats = 0;
    while beats < 5 {
        beats += usize::from(matches!(peer.next("a heartbeat").await, Up::Heartbeat(_)));
    }
}

#[tokio::test]
async fn unacknowledged_status_is_resent_in_next_session() {
    let mut fixture = fixture().await;
    let (mut peer, _) = fixture.server.registered(1, 10).await;
    peer.complete(1, 10, vec![run(5)]).await;
    peer.status("running", is_running).await;
    drop(peer);

    let (mut peer, register) = fixture.server.registered(1, 11).await;
    let allocs = register.allocs[0].status.as_ref().expect("status is set");
    assert_eq!(
        (allocs.id, allocs.state(), register.allocs[0].cluster_epoch),
        (5, v1::AllocState::Running, CLUSTER)
    );
    let batch = peer.status("running again", is_running).await;
    peer.send(Down::StatusAck(v1::StatusAck { batch })).await;
    drop(peer);

    let (mut peer, _) = fixture.server.registered(1, 12).await;
    peer.complete(1, 12, vec![run(6)]).await;
    loop {
        let Up::Status(batch) = peer.next("a status").await else { continue };
        assert!(batch.statuses.iter().all(|status| status.id == 6), "5 was acknowledged: {batch:?}");
        if batch.statuses.iter().any(is_running) {
            break;
        }
    }
}

#[tokio::test]
async fn increment_with_wrong_base_triggers_full_sync_request() {
    let mut fixture = fixture().await;
    let (mut peer, _) = fixture.server.registered(1, 10).await;
    peer.complete(1, 10, vec![]).await;
    peer.increment(10, 12, vec![run(1)]).await;
    until_state(&fixture.agent, 1, AllocState::Running).await;
    peer.increment(11, 13, vec![run(2)]).await;
    loop {
        match peer.next("a full sync request").await {
            Up::NeedComplete(_) => break,
            Up::Status(_) => {}
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(fixture.mock.starts().len(), 1, "the increment was not applied");
    peer.complete(1, 13, vec![run(2)]).await;
    until_state(&fixture.agent, 2, AllocState::Running).await;
}

/// A starved agent still has messages to read after the server has closed the session, and cannot answer them.
#[tokio::test]
async fn agent_reconnects_after_a_session_that_closes_with_unread_assignments() {
    let mut fixture = fixture().await;
    let (peer, _) = fixture.server.registered(1, 10).await;
    peer.complete(1, 10, vec![run(1)]).await;
    for revision in 11..300 {
        // The gap makes the agent request the full set.
        if revision != 200 {
            peer.increment(revision - 1, revision, Vec::new()).await;
        }
    }
    drop(peer);

    fixture.server.registered(1, 300).await;
}

#[tokio::test]
async fn lagging_server_cannot_stop_allocations() {
    let mut fixture = fixture().await;
    let (peer, _) = fixture.server.registered(5, 100).await;
    peer.complete(5, 100, vec![run(1)]).await;
    until_state(&fixture.agent, 1, AllocState::Running).await;
    drop(peer);

    // The server was restored from an old backup. Its stop request is older than what the agent has seen.
    let (peer, register) = fixture.server.registered(4, 90).await;
    assert_eq!(register.position, position(CLUSTER, 5, 100));
    peer.complete(4, 90, vec![stop(1)]).await;
    peer.complete(5, 99, vec![stop(1)]).await;
    // The server has caught up. Applying this set also proves that the earlier ones were processed.
    peer.complete(5, 101, vec![run(2)]).await;
    until_state(&fixture.agent, 2, AllocState::Running).await;
    until_state(&fixture.agent, 1, AllocState::Running).await;
    peer.complete(5, 102, vec![stop(1)]).await;
    until_state(&fixture.agent, 1, AllocState::Stopped).await;
}

#[tokio::test]
async fn missing_assignment_does_not_stop_allocation() {
    let mut fixture = fixture().await;
    let (peer, _) = fixture.server.registered(1, 10).await;
    peer.complete(1, 10, vec![run(1)]).await;
    until_state(&fixture.agent, 1, AllocState::Running).await;
    peer.complete(1, 11, vec![run(2)]).await;
    until_state(&fixture.agent, 2, AllocState::Running).await;
    until_state(&fixture.agent, 1, AllocState::Running).await;
}

#[tokio::test]
async fn redirect_is_followed_to_leader() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let (mut follower, mut leader) = (Server::new().await, Server::new().await);
    let agent = agent(&dir, &Mock::default(), &[&follower]).await;
    let (peer, _) = follower.session().await;
    peer.send(Down::Redirect(v1::Redirect { leader: leader.address.to_string() })).await;
    let (peer, _) = leader.registered(1, 10).await;
    peer.complete(1, 10, vec![run(1)]).await;
    until_state(&agent, 1, AllocState::Running).await;
}

#[tokio::test]
async fn other_cluster_is_rejected_unless_restored_from_ours() {
    let mut fixture = fixture().await;
    let (peer, _) = fixture.server.registered(1, 10).await;
    peer.complete(1, 10, vec![run(1)]).await;
    until_state(&fixture.agent, 1, AllocState::Running).await;
    drop(peer);

    let (mut peer, _) = fixture.server.session().await;
    peer.register(88, 66, 9, 900).await;
    let end = with_timeout(peer.up.message(), "the end of the session").await;
    assert!(!matches!(end, Ok(Some(_))), "the session continues: {end:?}");

    let (peer, register) = fixture.server.session().await;
    assert_eq!(register.allocs.len(), 1, "the allocation keeps running");
    peer.register(88, CLUSTER, 2, 3).await;
    let position = position(88, 2, 3);
    let assignments = vec![stop(1)];
    peer.send(Down::Complete(v1::CompleteSet { position, assignments, released: vec![], more: false })).await;
    until_state(&fixture.agent, 1, AllocState::Stopped).await;
}

#[tokio::test]
async fn logs_use_separate_connection() {
    let mut fixture = fixture().await;
    let (peer, _) = fixture.server.registered(1, 10).await;
    peer.complete(1, 10, vec![run(1)]).await;
    until_state(&fixture.agent, 1, AllocState::Running).await;
    let log_dir = fixture.dir.path().join("allocs").join(AllocId(1).to_string()).join("logs");
    std::fs::write(log_dir.join("web.stdout.0"), "one\ntwo\nthree\n").expect("write file");
    let request =
        v1::OpenLogs { ticket: 42, alloc_id: 1, task: "web".into(), tail: Some(2), ..Default::default() };
    peer.send(Down::OpenLogs(request.clone())).await;
    assert_eq!(read_logs(&mut fixture.server).await, (42, "two\nthree\n".into(), String::new()));

    peer.send(Down::OpenLogs(v1::OpenLogs { task: "nope".into(), ..request.clone() })).await;
    let (_, _, error) = read_logs(&mut fixture.server).await;
    assert!(error.contains("no task `nope`"), "{error}");

    // With `follow`, later output is sent too, until the allocation is terminal.
    peer.send(Down::OpenLogs(v1::OpenLogs { follow: true, tail: None, ..request })).await;
    let mut stream = with_timeout(fixture.server.logs.recv(), "a log").await.expect("server is running");
    let mut text = String::new();
    while !text.ends_with("three\n") {
        let message = with_timeout(stream.message(), "existing output")
            .await
            .expect("stream is healthy")
            .expect("another message");
        text += &String::from_utf8_lossy(&message.data);
    }
    std::fs::write(log_dir.join("web.stdout.1"), "four\n").expect("write file");
    peer.complete(1, 11, vec![stop(1)]).await;
    while let Some(message) =
        with_timeout(stream.message(), "remaining output").await.expect("stream is healthy")
    {
        text += &String::from_utf8_lossy(&message.data);
    }
    assert_eq!(text, "one\ntwo\nthree\nfour\n");
}

async fn read_logs(server: &mut Server) -> (u64, String, String) {
    let mut stream = with_timeout(server.logs.recv(), "a log").await.expect("server is running");
    let (mut ticket, mut text, mut error) = (0, String::new(), String::new());
    while let Some(message) = with_timeout(stream.message(), "the log").await.expect("stream is healthy") {
        ticket = ticket.max(message.ticket);
        text += &String::from_utf8_lossy(&message.data);
        error += &message.error;
    }
    (ticket, text, error)
}

#[tokio::test]
async fn restarted_agent_registers_its_running_allocations() {
    let mut fixture = fixture().await;
    let (peer, _) = fixture.server.registered(1, 10).await;
    peer.complete(1, 10, vec![run(1)]).await;
    until_state(&fixture.agent, 1, AllocState::Running).await;
    fixture.agent.stop().await;
    drop(peer);
    let restarted = agent(&fixture.dir, &fixture.mock, &[&fixture.server]).await;
    let (_peer, register) = fixture.server.session().await;
    assert_eq!(register.allocs.len(), 1);
    assert_eq!(register.position, position(CLUSTER, 1, 10));
    until_state(&restarted, 1, AllocState::Running).await;
    assert_eq!(fixture.mock.starts().len(), 1, "no task was restarted");
}

#[test]
fn silent_server_times_out_before_new_leader_loses_node() {
    let Timing { timeout, .. } = Timing::new(1000, 4000);
    let mut selector = ServerSelector::new(vec!["a".into(), "b".into()]);
    selector.succeeded("a", timeout);
    selector.timed_out("a");
    // Two of five servers may be down and be dialed first.
    let backoff = selector.backoff(u64::MAX) + selector.head_start() * 2;
    let election = Duration::from_millis(600);
    let margin = (Duration::from_millis(4000) + election).checked_sub(timeout + backoff);
    assert!(
        margin.is_some_and(|left| left >= Duration::from_millis(500)),
        "time to be redirected and to register: {margin:?}"
    );
}
