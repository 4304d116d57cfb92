//! An agent runs real processes for a scripted server, and they survive a restart of the agent.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::agent::{Agent, Handle};
use client::config::Config;
use client::runner::allocs::view::View;
use client::runner::tasks::user::DefaultUser;
use proto::ids::AllocId;
use proto::model::{AllocState, ExitReason, Group, JobType, LogPolicy, Restart, Task};
use proto::wire::v1::agent_server::{Agent as Service, AgentServer};
use proto::wire::v1::server_message::Kind;
use proto::wire::v1::{self, AgentMessage, LogsDown, LogsUp, ServerMessage};
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

use crate::support::{Host, TIMEOUT, assert_root};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn task_runs_as_configured_user_as_root() {
    assert_root();
    let host = Host::new("auto");
    std::fs::set_permissions(host.dir.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    let script = "id -un >whoami && echo shared >$MINIJOB_ALLOC_DIR/x";
    let task = Task { user: Some("nobody".into()), ..shell(script) };
    let server = serve(vec![assignment(5, JobType::Batch, task)]).await;
    let agent = start(&host, &server).await;
    let nobody = wait_for_alloc(&agent, 5, |view| view.status.state.is_terminal()).await;
    assert_eq!(nobody.status.state, AllocState::Complete, "{:?}", nobody.status);
    let dir = host.data().join("allocs").join(AllocId(5).to_string());
    assert_eq!(std::fs::read_to_string(dir.join("tasks/main/whoami")).expect("written"), "nobody\n");
    agent.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_run_and_survive_an_agent_restart() {
    let host = Host::new("auto");
    let server = serve(vec![
        assignment(
            1,
            JobType::Service,
            shell("echo up $MINIJOB_ALLOC_INDEX $MINIJOB_PORT_HTTP; exec sleep 1000"),
        ),
        assignment(2, JobType::Batch, shell("echo no database >&2; exit 7")),
        assignment(3, JobType::Service, Task::new("/no/such/program")),
        assignment(4, JobType::Service, shell("trap '' TERM; while :; do sleep 1; done")),
    ])
    .await;
    let agent = start(&host, &server).await;

    let first = wait_for_alloc(&agent, 1, |view| view.status.state == AllocState::Running).await;
    let pid = first.status.tasks[0].pid;
    assert_eq!(first.status.tasks[0].attempt, 1);
    let log = host.data().join("allocs").join(AllocId(1).to_string()).join("logs");
    wait_for_stdout(&log, &format!("up 3 {}\n", first.status.ports["http"])).await;
    let environment = std::fs::read(format!("/proc/{pid}/environ")).expect("the task is running");
    let foreign = environment.split(|byte| *byte == 0).filter(|one| one.starts_with(b"CARGO"));
    assert_eq!(foreign.count(), 0, "the agent's own environment reached a task");

    let failed = wait_for_alloc(&agent, 2, |view| view.status.state.is_terminal()).await;
    let end = failed.status.tasks[0].last_exit.as_ref().expect("the task exited");
    assert_eq!((failed.status.state, &end.reason), (AllocState::Failed, &ExitReason::Exit(7)));
    assert!(end.tail.contains("no database"), "{end:?}");

    let missing = wait_for_alloc(&agent, 3, |view| view.status.state.is_terminal()).await;
    let reason = missing.status.tasks[0].last_exit.as_ref().expect("the task exited").reason.to_string();
    assert!(reason.contains("/no/such/program"), "{reason}");

    // Restarting the agent does not restart the task.
    wait_for_alloc(&agent, 4, |view| view.status.state == AllocState::Running).await;
    agent.stop().await;
    let agent = start(&host, &server).await;
    let again = wait_for_alloc(&agent, 1, |view| view.status.state == AllocState::Running).await;
    assert_eq!((again.status.tasks[0].pid, again.status.tasks[0].attempt), (pid, 1));

    tokio::time::timeout(TIMEOUT, agent.stop_tasks())
        .await
        .expect("all tasks stop in time")
        .expect("the agent is running");
    let status = agent.status().await.expect("the agent is running");
    for id in [1, 4] {
        assert_eq!(status.allocs[&AllocId(id)].status.state, AllocState::Stopped);
    }
    assert!(!Path::new(&format!("/proc/{pid}")).exists(), "the process is gone");
    agent.stop().await;
}

async fn start(host: &Host, server: &str) -> Handle {
    let config = Config {
        name: Some("vm7".into()),
        servers: vec![server.to_owned()],
        default_user: DefaultUser::SameAsAgent,
        permissions: client::runner::tasks::node_settings::Permissions {
            root: proto::model::Namespaces::All,
            ..Default::default()
        },
        ..Config::new(host.data())
    };
    Agent::start(config, Arc::new(host.connect())).await.expect("the agent starts")
}

async fn wait_for_alloc(agent: &Handle, id: u64, holds: impl Fn(&View) -> bool) -> View {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let status = agent.status().await.expect("the agent is running");
        let view = status.allocs.get(&AllocId(id));
        if let Some(view) = view.filter(|view| holds(view)) {
            return view.clone();
        }
        assert!(
            Instant::now() < deadline,
            "allocation {id} is {view:?}; the server connection is {:?}",
            status.link
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn wait_for_stdout(dir: &Path, expected: &str) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let text = std::fs::read_to_string(dir.join("main.stdout.0")).unwrap_or_default();
        if text == expected {
            return;
        }
        let entries: Vec<_> = std::fs::read_dir(dir).into_iter().flatten().flatten().collect();
        assert!(Instant::now() < deadline, "{dir:?} has {entries:?}, the text is {text:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn shell(script: &str) -> Task {
    Task {
        args: vec!["-c".into(), script.into()],
        stop_timeout: Duration::from_millis(500),
        logs: LogPolicy { max_files: 2, max_file_bytes: 1 << 20, ..LogPolicy::default() },
        ..Task::new("sh")
    }
}

fn assignment(id: u64, kind: JobType, task: Task) -> v1::Assignment {
    let restart = Restart { attempts: Some(0), jitter_percent: 0, ..Restart::SERVICE };
    let ports = [("http".to_owned(), proto::model::Port::DYNAMIC)].into();
    let group = Group { restart, ports, ..Group::new(kind, [("main".to_owned(), task)]) };
    let spec = v1::AllocSpec {
        namespace: "default".into(),
        job: format!("job-{id}"),
        version: 1,
        group: "main".into(),
        index: 3,
        spec: Some(proto::wire::job::group_to_wire(&group)),
        ..Default::default()
    };
    v1::Assignment {
        alloc_id: id,
        desired_status: v1::DesiredStatus::Run.into(),
        spec: Some(spec),
        ..v1::Assignment::default()
    }
}

struct ScriptedServer(Vec<v1::Assignment>);

async fn serve(assignments: Vec<v1::Assignment>) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("the listener has an address").to_string();
    let service = AgentServer::new(ScriptedServer(assignments));
    let server = tonic::transport::Server::builder().add_service(service);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

#[tonic::async_trait]
impl Service for ScriptedServer {
    type SessionStream = ReceiverStream<Result<ServerMessage, Status>>;
    type ExecStream = ReceiverStream<Result<v1::ExecInput, Status>>;
    type LogsStream = ReceiverStream<Result<LogsDown, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        use v1::agent_message::Kind as Up;
        let mut up = request.into_inner();
        let (down, stream) = mpsc::channel(16);
        let position = Some(v1::Position { cluster_epoch: 7, leader_epoch: 1, revision: 1 });
        let set = v1::CompleteSet { position, assignments: self.0.clone(), released: vec![], more: false };
        tokio::spawn(async move {
            let hello = Kind::Hello(v1::Hello { revision: 1, leader_epoch: 1 });
            let _ = down.send(Ok(ServerMessage { kind: Some(hello) })).await;
            while let Ok(Some(message)) = up.message().await {
                let answers = match message.kind {
                    Some(Up::Register(_)) => {
                        let registered = v1::Registered {
                            replaced_nodes: Vec::new(),
                            earlier_executors: Vec::new(),
                            position,
                            previous_cluster_epoch: 0,
                            heartbeat_ms: 100,
                            node_timeout_ms: 4000,
                        };
                        vec![Kind::Registered(registered), Kind::Complete(set.clone())]
                    }
                    Some(Up::Heartbeat(beat)) => {
                        vec![Kind::HeartbeatAck(v1::HeartbeatAck {
                            servers: Vec::new(),
                            boottime_ms: beat.boottime_ms,
                            heartbeat_ms: 100,
                            node_timeout_ms: 4000,
                        })]
                    }
                    Some(Up::Status(batch)) => vec![Kind::StatusAck(v1::StatusAck { batch: batch.batch })],
                    _ => vec![],
                };
                for kind in answers {
                    if down.send(Ok(ServerMessage { kind: Some(kind) })).await.is_err() {
                        return;
                    }
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn fetch_image(&self, _: Request<v1::FetchImageRequest>) -> Result<Response<v1::Done>, Status> {
        Err(Status::not_found("there is no other node"))
    }

    async fn exec(&self, _: Request<Streaming<v1::ExecUp>>) -> Result<Response<Self::ExecStream>, Status> {
        Err(Status::unimplemented("exec is not supported by the test server"))
    }

    async fn logs(&self, _: Request<Streaming<LogsUp>>) -> Result<Response<Self::LogsStream>, Status> {
        Err(Status::unimplemented("logs are not supported by the test server"))
    }
}
