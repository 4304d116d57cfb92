//! One server without TLS, and scripted agents over real connections.

use std::time::Duration;

use proto::ids::{JobKey, NodeId, RequestId, Revision, random_request_id};
use proto::model::{AllocState, Liveness};
use proto::wire::v1::{self, agent_message, server_message};
use server_core::state::{Kind, Outcome, Plan, Settings, State};
use server_core::testing::{job, node_identity};

use super::*;
use crate::sessions::testing::{self, Agent, Connector};

const NODE_TIMEOUT: Duration = Duration::from_millis(600);
const TIMEOUT: Duration = Duration::from_secs(5);

/// A server with its own temporary data directory.
struct PlainServer {
    dir: tempfile::TempDir,
    server: Handle,
}

impl PlainServer {
    async fn start() -> Self {
        Self::with_node_timeout(NODE_TIMEOUT).await
    }

    async fn with_node_timeout(node_timeout: Duration) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let fixture = Self { server: serve_at(dir.path()).await, dir };
        // Wait for the first command, so that it does not interleave with those of the test.
        fixture.until("the server is the leader", |state| state.leader_epoch.is_some()).await;

        let settings =
            Settings { heartbeat: Duration::from_millis(100), node_timeout, ..Settings::default() };
        fixture.server.cluster().propose(Kind::PutSettings(settings)).await.unwrap();
        fixture
    }

    async fn restart(self) -> Self {
        let Self { dir, server } = self;
        server.stop().await;
        let server = serve_at(dir.path()).await;
        Self { dir, server }
    }

    fn connector(&self) -> Connector {
        Connector { addr: self.server.addr(), token: self.server.token().to_owned() }
    }

    async fn agent(&self, number: u64) -> Agent {
        Agent::register(&self.connector(), node_identity(number), vec![]).await.expect("the agent registers")
    }

    async fn put(&self, name: &str, count: u32) -> Revision {
        let kind = Kind::PutJob {
            job: Box::new(job(name, count)),
            expected: None,
            message: String::new(),
            found: Vec::new(),
        };
        match self.server.cluster().write("test", random_request_id(), kind).await {
            Ok(Outcome::Written { revision, .. }) => revision,
            other => panic!("{other:?}"),
        }
    }

    fn state(&self) -> std::sync::Arc<State> {
        self.server.cluster().snapshot()
    }

    /// Waits until the state satisfies a predicate. Panics with the nodes and allocations on timeout.
    async fn until(&self, description: &str, predicate: impl Fn(&State) -> bool) {
        let mut revisions = self.server.cluster().revisions();
        let reached = async {
            while !predicate(&self.state()) {
                revisions.changed().await.expect("the server is running");
            }
        };
        if tokio::time::timeout(TIMEOUT, reached).await.is_err() {
            let state = self.state();
            let allocs: Vec<_> = state.allocs.iter().map(|(_, alloc)| alloc).collect();
            panic!(
                "timed out waiting until {description}; nodes: {:?}; allocations: {allocs:?}",
                state.nodes
            );
        }
    }
}

async fn serve_at(dir: &std::path::Path) -> Handle {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let millis = Duration::from_millis;
    let timings = Timings { heartbeat: millis(50), election_min: millis(150), election_max: millis(300) };
    let config = Config { timings, ..Config::new(dir, "s1", listener) };
    let server = start(config).await.expect("the server starts");
    let mut epochs = server.cluster().leader_epochs();
    let leads = tokio::time::timeout(TIMEOUT, epochs.wait_for(Option::is_some));
    leads.await.expect("the server becomes the leader in time").expect("the server is running");
    server
}

fn active(state: &State) -> Vec<(u32, NodeId)> {
    let mut active: Vec<_> = state
        .allocs
        .iter()
        .filter(|(_, alloc)| alloc.is_active())
        .map(|(_, alloc)| (alloc.index, alloc.node))
        .collect();
    active.sort_unstable();
    active
}

fn key(name: &str) -> JobKey {
    JobKey::new("default", name)
}

#[tokio::test(flavor = "multi_thread")]
async fn catalog_precedes_the_assignments_and_reaches_agents_without_any() {
    use proto::catalog::Update;
    let fixture = PlainServer::start().await;
    let mut one = fixture.agent(1).await;
    assert!(matches!(one.catalog[..], [Update::Reset(_), Update::Node(..)]), "{:?}", one.catalog);
    fixture.put("web", 1).await;
    one.receive_until("the allocation is assigned", |agent| !agent.to_run().is_empty()).await;
    // The group comes first if the job is announced before its placement.
    assert!(
        matches!(
            one.catalog[2..],
            [Update::Node(..), Update::Group(..), Update::Copy(..)]
                | [Update::Group(..), Update::Node(..), Update::Copy(..)]
        ),
        "{:?}",
        one.catalog
    );
    let mut two = fixture.agent(2).await;
    assert_eq!(two.catalog.len(), 5);
    fixture.put("idle", 0).await;
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while two.catalog.len() == 5 {
        assert!(tokio::time::Instant::now() < deadline, "the new group arrives");
        tokio::time::timeout(Duration::from_millis(50), two.receive()).await.ok();
    }
    assert!(matches!(&two.catalog[5..], [Update::Group(key, Some(_))] if key.group == "idle"));
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_is_placed_and_assigned_to_agents() {
    let fixture = PlainServer::start().await;
    let (mut one, mut two) = (fixture.agent(1).await, fixture.agent(2).await);
    assert!(one.to_run().is_empty(), "nothing is assigned yet");
    let revision = fixture.put("web", 3).await;
    let evaluated =
        fixture.server.cluster().wait_until_evaluated(&key("web"), revision, Duration::from_secs(1)).await;
    let state = evaluated.expect("placed within a second");
    let placed = active(&state);
    assert_eq!(placed.iter().map(|(index, _)| *index).collect::<Vec<_>>(), [0, 1, 2]);
    let on = |agent: &Agent| placed.iter().filter(|(_, node)| *node == agent.identity.id).count();
    assert!(on(&one) > 0 && on(&two) > 0, "spread over both: {placed:?}");
    for agent in [&mut one, &mut two] {
        let expected = placed.iter().filter(|(_, node)| *node == agent.identity.id).count();
        agent
            .receive_until("the node's allocations are assigned", |agent| agent.to_run().len() == expected)
            .await;
        let spec =
            agent.assignments.values().next().and_then(|order| order.spec.clone()).expect("RUN has a spec");
        assert_eq!((spec.job.as_str(), spec.group.as_str(), spec.version), ("web", "web", 1));
        assert_eq!(
            spec.spec.map(|group| proto::wire::job::group_from_wire(group).unwrap().tasks.len()),
            Some(1)
        );
    }
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acknowledged_report_is_in_the_state() {
    let fixture = PlainServer::start().await;
    let mut agent = fixture.agent(1).await;
    fixture.put("web", 2).await;
    agent.receive_until("both are assigned", |agent| agent.to_run().len() == 2).await;
    let ids = agent.to_run();
    let batch = agent.report(&ids, AllocState::Running).await;
    agent.receive_until("the batch is acknowledged", |agent| agent.acks.contains(&batch)).await;
    let running =
        |state: &State| state.allocs.iter().filter(|(_, alloc)| alloc.state == AllocState::Running).count();
    assert_eq!(running(&fixture.state()), 2, "acknowledged after it was applied");
    fixture
        .until("both are marked healthy", |state| state.allocs.iter().all(|(_, alloc)| alloc.healthy))
        .await;
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_allocation_is_released_after_it_exits() {
    let fixture = PlainServer::start().await;
    let mut agent = fixture.agent(1).await;
    fixture.put("web", 1).await;
    agent.receive_until("the allocation is assigned", |agent| agent.to_run().len() == 1).await;
    let ids = agent.to_run();
    agent.report(&ids, AllocState::Running).await;
    let stop = Kind::StopJob { key: key("web"), purge: false };
    fixture.server.cluster().write("test", RequestId::default(), stop).await.unwrap();
    agent.receive_until("the stop is requested", |agent| agent.to_stop() == ids).await;
    agent.report(&ids, AllocState::Stopped).await;
    agent.receive_until("the allocation is released", |agent| agent.released == ids).await;
    // Simulate an agent that missed the release and reports again.
    agent.report(&ids, AllocState::Stopped).await;
    agent.receive_until("the allocation is released again", |agent| agent.released.len() == 2).await;
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_session_replaces_the_older() {
    let fixture = PlainServer::start().await;
    let mut older = fixture.agent(1).await;
    let mut newer = fixture.agent(1).await;
    assert!(
        older.receive_until_closed().await.message().contains("newer session"),
        "the older one is closed"
    );
    fixture.put("web", 1).await;
    newer.receive_until("the newer session gets the assignment", |agent| agent.to_run().len() == 1).await;
    assert_eq!(fixture.server.hub().connected(), 1);
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_of_a_machine_is_refused() {
    let fixture = PlainServer::start().await;
    let _original = fixture.agent(1).await;
    let mut identity = node_identity(1);
    identity.machine_id = "another".into();
    let refused = Agent::register(&fixture.connector(), identity, vec![]).await.err().expect("refused");
    assert!(refused.message().contains("cloned VM"), "{refused}");
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_of_another_cluster_is_rejected_before_registration() {
    let fixture = PlainServer::start().await;
    let first = fixture.agent(1).await;
    let ours = first.registered.position.expect("the registration has a position");
    let before = fixture.state().revision;
    let theirs = v1::Position { cluster_epoch: ours.cluster_epoch ^ 1, ..ours };
    for _ in 0..3 {
        let refused =
            Agent::register_from(&fixture.connector(), node_identity(2), vec![], Some(theirs)).await;
        let refused = proto::error::Error::from(&refused.err().expect("refused"));
        assert!(refused.message.contains("belongs to cluster"), "{}", refused.message);
        assert!(refused.hint.starts_with("if a snapshot is about to be restored"), "{}", refused.hint);
        assert!(refused.hint.contains("empty data directory"), "{}", refused.hint);
    }
    let state = fixture.state();
    assert_eq!(state.nodes.len(), 1, "the node is not registered");
    assert_eq!(state.revision, before, "nothing is written to the log");
    Agent::register_from(&fixture.connector(), node_identity(2), vec![], Some(ours))
        .await
        .expect("an agent of this cluster registers");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_heartbeats_is_lost_and_rescheduled() {
    let fixture = PlainServer::start().await;
    let (mut one, mut two) = (fixture.agent(1).await, fixture.agent(2).await);
    fixture.put("web", 2).await;
    one.receive_until("the first node has one allocation", |agent| agent.to_run().len() == 1).await;
    let assigned = one.to_run();
    one.report(&assigned, AllocState::Running).await;
    one.stop_heartbeats();
    two.receive_until("the second node has both allocations", |agent| agent.to_run().len() == 2).await;
    let end = one.receive_until_closed().await;
    assert!(end.message().contains("register again"), "its session is closed: {end}");
    let state = fixture.state();
    let down = state.nodes.get(&one.identity.id).map(|node| node.liveness);
    assert_eq!(down, Some(Liveness::Down));
    assert!(active(&state).iter().all(|(_, node)| *node == two.identity.id), "{:?}", active(&state));
    two.report(&two.to_run(), AllocState::Running).await;
    let all_pass = |state: &State| state.allocs.iter().all(|(_, alloc)| alloc.lost || alloc.is_passing());
    fixture.until("the replacement runs", all_pass).await;

    // The node returns, still running the allocation that was replaced.
    let held = assigned.iter().map(|id| one.reported_alloc(*id, AllocState::Running)).collect();
    let mut back = Agent::register(&fixture.connector(), one.identity.clone(), held).await.unwrap();
    back.receive_until("the replaced allocation is stopped", |agent| agent.to_stop() == assigned).await;
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduler_continues_after_a_rejected_plan() {
    let fixture = PlainServer::start().await;
    let mut agent = fixture.agent(1).await;
    let leader_epoch = fixture.server.cluster().leader_epoch().expect("the server is the leader");
    // Apply a plan with a much higher sequence number, so that the scheduler's next plan is rejected as out
    // of order.
    let ahead = Plan { leader_epoch, seq: 1000, ..Plan::default() };
    fixture.server.cluster().propose(Kind::ApplyPlan(ahead)).await.unwrap();
    fixture.put("web", 1).await;
    agent.receive_until("the allocation is still placed", |agent| agent.to_run().len() == 1).await;
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unplaced_allocations_are_placed_when_a_node_registers() {
    let fixture = PlainServer::start().await;
    let revision = fixture.put("web", 2).await;
    let evaluated = fixture.server.cluster().wait_until_evaluated(&key("web"), revision, TIMEOUT).await;
    assert!(active(&evaluated.expect("the job is evaluated")).is_empty(), "there is no node");
    let mut agent = fixture.agent(1).await;
    agent.receive_until("both allocations are assigned", |agent| agent.to_run().len() == 2).await;
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_desired_set_is_sent_in_parts() {
    // The agent's heartbeats share their threads with the work on the large job.
    let fixture = PlainServer::with_node_timeout(Duration::from_secs(30)).await;
    let mut identity = node_identity(1);
    identity.capacity = proto::model::Resources { cpu_millis: 1_000_000, memory_bytes: 1 << 40 };
    let mut agent = Agent::register(&fixture.connector(), identity, vec![]).await.unwrap();
    let mut large = job("web", 600);
    large.meta.insert("text".into(), "x".repeat(2000));
    let kind =
        Kind::PutJob { job: Box::new(large), expected: None, message: String::new(), found: Vec::new() };
    fixture.server.cluster().write("test", random_request_id(), kind).await.unwrap();
    agent.receive_until("all are assigned", |agent| agent.to_run().len() == 600).await;
    agent.assignments.clear();
    agent.send(agent_message::Kind::NeedComplete(v1::NeedComplete {})).await;
    agent.receive_until("all are sent again", |agent| agent.to_run().len() == 600).await;
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_server_keeps_state_and_places_nothing_twice() {
    let fixture = PlainServer::start().await;
    let mut agent = fixture.agent(1).await;
    fixture.put("web", 3).await;
    agent.receive_until("all are assigned", |agent| agent.to_run().len() == 3).await;
    let ids = agent.to_run();
    let batch = agent.report(&ids, AllocState::Running).await;
    agent.receive_until("reported", |agent| agent.acks.contains(&batch)).await;
    let (before, token) = (fixture.state(), fixture.server.token().to_owned());
    let fixture = fixture.restart().await;
    assert_eq!(fixture.server.token(), token);
    fixture.until("a new leader epoch starts", |state| state.leader_epoch != before.leader_epoch).await;
    let held = ids.iter().map(|id| agent.reported_alloc(*id, AllocState::Running)).collect();
    let mut back = Agent::register(&fixture.connector(), agent.identity.clone(), held).await.unwrap();
    back.receive_until("the same allocations are assigned", |agent| agent.to_run() == ids).await;
    let revision = fixture.put("other", 1).await;
    fixture
        .server
        .cluster()
        .wait_until_evaluated(&key("other"), revision, TIMEOUT)
        .await
        .expect("the scheduler runs");
    let state = fixture.state();
    assert_eq!(state.allocs.len(), 4, "three as before and one of the other job");
    assert_eq!(state.epochs.current, before.epochs.current);
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn collected_allocations_are_stopped_and_unknown_ones_are_kept() {
    let fixture = PlainServer::start().await;
    let mut agent = fixture.agent(1).await;
    fixture.put("web", 2).await;
    agent.receive_until("both are assigned", |agent| agent.to_run().len() == 2).await;
    let mut forgotten = agent.reported_alloc(agent.to_run()[0], AllocState::Running);
    let unknown = agent.reported_alloc(1_000_000, AllocState::Running);
    let mut foreign = agent.reported_alloc(agent.to_run()[1], AllocState::Running);
    foreign.cluster_epoch ^= 1;
    // Another node's agent reports that it runs these allocations.
    forgotten.status.as_mut().unwrap().id = 0;
    let held = vec![forgotten, unknown, foreign];
    let other = Agent::register(&fixture.connector(), node_identity(2), held).await.unwrap();
    assert_eq!(other.to_stop(), [0], "only the collected allocation of this cluster epoch is stopped");
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_asks_gets_the_complete_set_again() {
    let fixture = PlainServer::start().await;
    let mut agent = fixture.agent(1).await;
    fixture.put("web", 1).await;
    agent.receive_until("the allocation is assigned", |agent| agent.to_run().len() == 1).await;
    agent.assignments.clear();
    agent.send(agent_message::Kind::NeedComplete(v1::NeedComplete {})).await;
    agent.receive_until("the allocation is sent again", |agent| agent.to_run().len() == 1).await;
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_does_not_read_is_disconnected() {
    let fixture = PlainServer::start().await;
    fixture.agent(1).await;
    let agent = fixture.agent(1).await;
    fixture.put("web", 30).await;
    fixture.until("all are placed", |state| state.allocs.len() == 30).await;
    let asking = async {
        while fixture.server.hub().connected() > 0 {
            agent.send(agent_message::Kind::NeedComplete(v1::NeedComplete {})).await;
        }
    };
    tokio::time::timeout(TIMEOUT, asking).await.expect("the agent is disconnected when its queue fills");
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_with_oversized_task_output_can_register() {
    let fixture = PlainServer::start().await;
    let agent = fixture.agent(1).await;
    let failed = |id: u64| {
        let mut held = agent.reported_alloc(id, AllocState::Failed);
        let status = held.status.as_mut().expect("the allocation has a status");
        let reason = proto::wire::status::reason_to_wire(&proto::model::ExitReason::Exit(1));
        let end = v1::TaskExit { reason: Some(reason), tail: "x".repeat(4096), ..Default::default() };
        status.tasks[0].last_exit = Some(end);
        held
    };
    let held = (1_000_000..1_000_200).map(failed).collect();
    let again = Agent::register(&fixture.connector(), agent.identity.clone(), held).await;
    assert!(again.is_ok(), "{:?}", again.err());
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_without_the_token_is_refused() {
    let fixture = PlainServer::start().await;
    let connector = Connector { token: "0".repeat(32), ..fixture.connector() };
    let mut client =
        v1::agent_client::AgentClient::connect(format!("http://{}", connector.addr)).await.unwrap();
    let refused = client.session(connector.request(tokio_stream::pending())).await.expect_err("refused");
    assert_eq!(refused.code(), tonic::Code::Unauthenticated);
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_must_register_first() {
    let fixture = PlainServer::start().await;
    let (up, mut down, _client) = testing::connect(&fixture.connector()).await;
    assert!(matches!(testing::next(&mut down).await, Ok(Some(server_message::Kind::Hello(_)))));
    testing::send(&up, agent_message::Kind::NeedComplete(v1::NeedComplete {})).await;
    let end = testing::next(&mut down).await.expect_err("refused");
    assert!(end.message().contains("must register first"), "{end}");
    let (up, mut down, _client) = testing::connect(&fixture.connector()).await;
    assert!(matches!(testing::next(&mut down).await, Ok(Some(server_message::Kind::Hello(_)))));
    testing::send(&up, agent_message::Kind::Register(v1::Register::default())).await;
    let end = testing::next(&mut down).await.expect_err("refused");
    assert!(end.message().contains("wire version 0"), "{end}");
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_arrive_on_a_reverse_connection() {
    let fixture = PlainServer::start().await;
    let mut agent = fixture.agent(1).await;
    let spec = v1::OpenLogs {
        alloc_id: 7,
        task: "web".into(),
        stderr: true,
        follow: true,
        tail: Some(3),
        last_ms: Some(60_000),
        ..Default::default()
    };
    let (hub, node) = (fixture.server.hub().clone(), agent.identity.id);
    let reading = tokio::spawn(async move { hub.open_logs(node, spec).await });
    agent.receive_until("the log request arrives", |agent| !agent.log_requests.is_empty()).await;
    let ask = agent.log_requests[0].clone();
    assert_eq!((ask.alloc_id, ask.task.as_str(), ask.stderr), (7, "web", true));
    assert_eq!((ask.tail, ask.last_ms), (Some(3), Some(60_000)));
    let (chunks, up) = tokio::sync::mpsc::channel(4);
    let chunk =
        |data: &'static str| v1::LogsUp { ticket: ask.ticket, data: data.into(), ..Default::default() };
    chunks.send(chunk("one\n")).await.unwrap();
    chunks.send(chunk("two\n")).await.unwrap();
    let up = tokio_stream::wrappers::ReceiverStream::new(up);
    let mut dialed = agent.client.clone().logs(agent.connector.request(up)).await.unwrap().into_inner();
    let mut output = reading.await.unwrap().expect("the agent connects");
    assert_eq!(output.recv().await.unwrap().data.as_ref(), b"one\n");
    assert_eq!(output.recv().await.unwrap().data.as_ref(), b"two\n");
    drop(output);
    let end = tokio::time::timeout(TIMEOUT, dialed.message())
        .await
        .expect("dropping the reader ends the agent's stream");
    assert!(matches!(end, Ok(None) | Err(_)), "{end:?}");
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn output_of_a_node_that_is_not_connected_is_unavailable() {
    let fixture = PlainServer::start().await;
    let spec = v1::OpenLogs { alloc_id: 7, task: "web".into(), both: true, ..Default::default() };
    let error = fixture.server.hub().open_logs(NodeId(1), spec).await.expect_err("the node is not connected");
    assert_eq!(error.kind, proto::error::Kind::Unavailable);
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_without_a_ticket_is_refused() {
    let fixture = PlainServer::start().await;
    let agent = fixture.agent(1).await;
    let up = tokio_stream::iter([v1::LogsUp { ticket: 5, ..Default::default() }]);
    let mut dialed = agent.client.clone().logs(agent.connector.request(up)).await.unwrap().into_inner();
    assert_eq!(dialed.message().await.expect_err("refused").code(), tonic::Code::NotFound);
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undecodable_command_is_fatal() {
    let fixture = PlainServer::start().await;
    let before = fixture.state().revision;
    let outcome = fixture.server.cluster().propose_bytes(b"\xff\xff\xff").await;
    assert!(matches!(outcome, Ok(Outcome::Rejected(_))), "{outcome:?}");
    let mut fatal = fixture.server.fatal();
    let reason = tokio::time::timeout(TIMEOUT, fatal.wait_for(Option::is_some))
        .await
        .expect("the failure is reported");
    assert!(reason.unwrap().as_ref().is_some_and(|reason| reason.contains("cannot decode")));
    assert_eq!(fixture.state().revision, before, "nothing is applied any more");
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_server_notifies_agents_and_exits_promptly() {
    let fixture = PlainServer::start().await;
    let mut agent = fixture.agent(1).await;
    let stopping = tokio::time::timeout(TIMEOUT, fixture.server.stop());
    stopping.await.expect("the server does not wait for agents");
    assert!(agent.receive_until_closed().await.message().contains("stopping"));
}
