//! The real state machine and scheduler, with scripted agents on in-memory streams.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use proto::error::Error;
use proto::ids::{JobKey, LeaderEpoch, NodeId, Revision};
use proto::model::{DataContent, DataState, Mount, Volume, VolumeSource};
use proto::volumes::{Input, Inspection, Operation, Pass, Progress, Reply, Request};
use proto::wire::v1::{self, exec_end, exec_input, exec_output};
use proto::wire::volumes::{input_from_wire, reply_to_wire, request_from_wire};
use server_core::scheduler::plan_transfer;
use server_core::state::volumes::{Phase, Transfer};
use server_core::state::{Kind, Outcome, State, VersionRecord};
use server_core::testing::{World, job};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::leader::Leader;
use super::{Agents, Driver};
use crate::sessions::ExecChannels;

/// The numbers of the nodes.
pub(super) const SOURCE: u64 = 0;
pub(super) const TARGET: u64 = 1;

/// A piece of work of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Work {
    Request(Operation),
    Pass(Pass),
    PrepareTask,
}

/// What an agent does instead of its work.
pub(super) enum Fault {
    Reply(Reply),
    RefuseAfter(Duration, &'static str),
    Disconnect,
    Hang,
}

/// Returns the fault for the work of the node with that number.
pub(super) type Script = fn(u64, &Work) -> Option<Fault>;

/// The work of an agent, and the node on which the job ran when it began.
type Logged = (Work, Option<u64>);

/// Runs the job `db`, with one volume on [`SOURCE`].
#[derive(Clone)]
pub(super) struct Rig {
    world: Arc<Mutex<World>>,
    revision: watch::Sender<Revision>,
    pub(super) epoch: watch::Sender<Option<LeaderEpoch>>,
    script: Script,
    pub(super) log: Arc<Mutex<Vec<Logged>>>,
}

pub(super) fn key() -> JobKey {
    JobKey::new("default", "db")
}

impl Rig {
    pub(super) fn new(script: Script) -> Self {
        let mut db = job("db", 1);
        let mount =
            Mount { volume: "data".into(), to: "/data".into(), read_only: false, options: Vec::new() };
        for group in db.groups.values_mut() {
            group.volumes.insert("data".into(), Volume::new(VolumeSource::Docker("db_data".into())));
            group.tasks.values_mut().for_each(|task| task.mounts.push(mount.clone()));
        }

        let mut world = World::new(2);
        world.put(db);
        (0..15).for_each(|_| world.settle_healthy());

        Self {
            revision: watch::Sender::new(world.state.revision),
            epoch: watch::Sender::new(world.state.leader_epoch.map(|record| record.epoch)),
            world: Arc::new(Mutex::new(world)),
            script,
            log: Arc::default(),
        }
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut World) -> T) -> T {
        let mut world = self.world.lock();
        let result = change(&mut world);
        world.check();
        self.revision.send_replace(world.state.revision);
        result
    }

    /// Lets ten seconds pass. Allocations start and stop once a second.
    pub(super) async fn run(&self) {
        for _ in 0..10 {
            sleep(Duration::from_secs(1)).await;
            self.change(World::settle_healthy);
        }
    }

    pub(super) fn driver(&self, phase: Phase) -> Driver {
        let state = self.snapshot();
        let record = state.jobs.get(&key()).unwrap();
        let transfer = plan_transfer(&state, record, &state.bound_volumes(record), (1, phase)).unwrap();

        let agents = Agents {
            leader: Arc::new(self.clone()),
            requester: v1::Requester::default(),
            namespace: key().namespace,
            transfer: None,
        };
        Driver::new(agents, key(), transfer)
    }

    pub(super) async fn move_job(&self) {
        let mut driver = self.driver(Phase::Checking);
        driver.plan_move(self.snapshot().jobs.get(&key()).unwrap(), None, false).await.unwrap();
        driver.start_move().await.unwrap();
        self.run().await;
    }

    pub(super) fn transfer(&self) -> Transfer {
        self.snapshot().jobs.get(&key()).unwrap().latest_transfer().unwrap().clone()
    }

    pub(super) fn node_of_job(&self) -> Option<u64> {
        let world = self.world.lock();
        world.live("db").first().map(|id| world.index_of(world.alloc(*id).node))
    }
}

impl Leader for Rig {
    fn snapshot(&self) -> Arc<State> {
        Arc::new(self.world.lock().state.clone())
    }

    fn revisions(&self) -> watch::Receiver<Revision> {
        self.revision.subscribe()
    }

    fn leader_epoch(&self) -> Option<LeaderEpoch> {
        *self.epoch.borrow()
    }

    fn leader_epochs(&self) -> watch::Receiver<Option<LeaderEpoch>> {
        self.epoch.subscribe()
    }

    fn propose(&self, kind: Kind) -> BoxFuture<'_, Result<Outcome, Error>> {
        Box::pin(async { Ok(self.change(|world| world.apply(kind).outcome)) })
    }

    fn open_exec(&self, node: NodeId, request: v1::OpenExec) -> BoxFuture<'_, Result<ExecChannels, Error>> {
        let (input, from_leader) = mpsc::channel(4);
        let (to_leader, output) = mpsc::channel(4);

        let number = self.world.lock().index_of(node);
        let agent = Agent { rig: self.clone(), number, from_leader, to_leader };
        tokio::spawn(agent.serve(request.volumes.map(|request| request_from_wire(request).unwrap())));
        Box::pin(async { Ok(ExecChannels { input, output }) })
    }

    fn one_off_assignment(
        &self,
        _: &State,
        _: &VersionRecord,
        _: (&str, &str),
        _: (u32, NodeId),
    ) -> v1::Assignment {
        v1::Assignment::default()
    }
}

/// Serves one request. Its methods return `None` once the request has ended.
struct Agent {
    rig: Rig,
    number: u64,
    from_leader: mpsc::Receiver<Result<v1::ExecInput, tonic::Status>>,
    to_leader: mpsc::Sender<v1::ExecOutput>,
}

impl Agent {
    async fn serve(mut self, request: Option<Request>) -> Option<()> {
        let Some(Request { operation, volumes, .. }) = request else {
            self.begin(Work::PrepareTask).await?;
            return self.end(exec_end::Kind::Code(0)).await;
        };

        // A receiver fails only after the sender has connected.
        if matches!(operation, Operation::Receive(_)) {
            self.reply(Reply::Port(4651)).await?;
        }
        self.begin(Work::Request(operation.clone())).await?;

        let has_data = self.number == SOURCE || matches!(operation, Operation::Mark(_));
        let content = if has_data { DataContent::Files } else { DataContent::Missing };
        let state = DataState { content, ..DataState::default() };
        let inspection =
            Inspection { has_data, bytes: has_data.into(), available: 1, ..Inspection::default() };

        match operation {
            Operation::Find => self.reply(Reply::Answers(vec![true; volumes.len()])).await,
            Operation::Inspect => self.reply(Reply::Inspections(vec![inspection])).await,
            Operation::Examine | Operation::Mark(_) => self.reply(Reply::States(vec![Some(state)])).await,
            Operation::Receive(_) | Operation::Send { .. } => self.serve_passes().await,
            other => panic!("unexpected request: {other:?}"),
        }
    }

    async fn serve_passes(&mut self) -> Option<()> {
        loop {
            let exec_input::Kind::Volume(input) = self.from_leader.recv().await?.ok()?.kind? else {
                return None;
            };
            let Ok(Input::Pass(pass)) = input_from_wire(input) else { return None };

            self.begin(Work::Pass(pass)).await?;
            self.reply(Reply::Progress(Progress::Read(1))).await?;
            self.reply(Reply::Progress(Progress::PassDone)).await?;
        }
    }

    /// Logs the work, and ends the request if the script has a fault for it.
    async fn begin(&self, work: Work) -> Option<()> {
        let fault = (self.rig.script)(self.number, &work);
        self.rig.log.lock().push((work, self.rig.node_of_job()));

        match fault {
            None => return Some(()),
            Some(Fault::Reply(reply)) => self.reply(reply).await?,
            Some(Fault::RefuseAfter(delay, message)) => {
                sleep(delay).await;
                let error = Some(v1::AgentError { message: message.into(), ..Default::default() });
                self.end(exec_end::Kind::NotStarted(v1::NotStarted { code: 0, error })).await?;
            }
            Some(Fault::Disconnect) => {}
            Some(Fault::Hang) => self.to_leader.closed().await,
        }
        None
    }

    async fn reply(&self, reply: Reply) -> Option<()> {
        self.send(exec_output::Kind::Volume(reply_to_wire(reply))).await
    }

    async fn end(&self, kind: exec_end::Kind) -> Option<()> {
        self.send(exec_output::Kind::End(v1::ExecEnd { kind: Some(kind) })).await
    }

    async fn send(&self, kind: exec_output::Kind) -> Option<()> {
        self.to_leader.send(v1::ExecOutput { kind: Some(kind) }).await.ok()
    }
}
