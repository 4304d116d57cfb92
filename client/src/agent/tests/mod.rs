//! Tests of whole allocations, with a scripted mock driver and paused time.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use client_core::assignments::{AssignmentUpdate, DesiredStatus, Position};
use client_core::spec::Spec;
use client_core::testing::spec;
use proto::ids::{ClusterEpoch, Revision};
use proto::model::{
    AllocState, AllocStatus, ExitReason, Interval, JobType, TaskPhase, TaskStatus, Volume, VolumeSource,
};
use proto::time::BootTime;
use tokio::time::Instant;

use super::*;
use crate::clock::Clock;
use crate::drivers::testing::mock::Mock;
use crate::drivers::{
    self, AttemptId, AttemptInfo, Containers, ExitStream, Reply, StartFailure, StartSpec, Started,
};
use crate::node::disk_usage::DiskUsage;
use crate::runner::allocs::manager::ApplyOutcome;
use crate::runner::tasks::user::DefaultUser;

mod checks;
mod fences;
mod hold;
mod lifecycle;
mod orphans;
mod shutdown;
mod templates;

const CLUSTER: ClusterEpoch = ClusterEpoch(77);
const STOP: DesiredStatus = DesiredStatus::Stop(Duration::ZERO);
/// Maximum time to wait for a state, on tokio's clock.
const WAIT_TIMEOUT: Duration = Duration::from_hours(1);

/// A mock driver that can be made to return an empty list of attempts.
struct LossyDriver(Mock, Arc<AtomicBool>);

#[async_trait]
impl Driver for LossyDriver {
    async fn start(&self, spec: StartSpec) -> Reply<Started, StartFailure> {
        self.0.start(spec).await
    }

    async fn signal(&self, id: AttemptId, signal: i32) -> Reply<()> {
        self.0.signal(id, signal).await
    }

    async fn stop(&self, id: AttemptId, signal: i32, timeout: Duration) -> Reply<()> {
        self.0.stop(id, signal, timeout).await
    }

    async fn list(&self) -> Result<Vec<AttemptInfo>, drivers::Unavailable> {
        if self.1.load(Ordering::Relaxed) { Ok(Vec::new()) } else { self.0.list().await }
    }

    fn exits(&self) -> ExitStream {
        self.0.exits()
    }

    async fn collect(&self, id: AttemptId) -> Reply<()> {
        self.0.collect(id).await
    }

    async fn set_deadline(&self, id: AttemptId, boot_ms: Option<u64>) -> Reply<()> {
        self.0.set_deadline(id, boot_ms).await
    }

    async fn stats(&self, id: AttemptId) -> Reply<drivers::Usage> {
        self.0.stats(id).await
    }

    fn has_health(&self, id: &AttemptId) -> Option<bool> {
        self.0.has_health(id)
    }

    async fn health(&self, id: AttemptId) -> Reply<drivers::Health> {
        self.0.health(id).await
    }

    fn containers(&self) -> &dyn Containers {
        self.0.containers()
    }
}

struct Fixture {
    /// Shared across agent restarts, like the host's boot clock.
    clock: Clock,
    dir: tempfile::TempDir,
    mock: Mock,
    lists_nothing: Arc<AtomicBool>,
    /// Free disk space in bytes.
    free: Arc<AtomicU64>,
    agent: Option<Handle>,
    revision: u64,
}

impl Fixture {
    async fn new() -> Self {
        Self::with_clock(Clock::Runtime { start: Instant::now() }).await
    }

    async fn with_clock(clock: Clock) -> Self {
        let dir = tempfile::tempdir().expect("create temp dir");
        let (mock, lists_nothing) = (Mock::default(), Arc::default());
        let mut fixture = Self {
            clock,
            dir,
            mock,
            lists_nothing,
            free: Arc::new(AtomicU64::new(1 << 40)),
            agent: None,
            revision: 10,
        };
        fixture.start().await;
        fixture
    }

    async fn start(&mut self) {
        let config = Config {
            default_user: DefaultUser::SameAsAgent,
            clock: self.clock,
            disk_usage: DiskUsage::Fake(self.free.clone()),
            ..Config::new(self.dir.path().to_owned())
        };
        let driver = LossyDriver(self.mock.clone(), self.lists_nothing.clone());
        self.agent = Some(Agent::start(config, Arc::new(driver)).await.expect("agent starts"));
    }

    async fn stop(&mut self) {
        self.agent.take().expect("agent is running").stop().await;
    }

    /// Simulates a reboot: no process survives, and the records carry the previous boot ID.
    async fn reboot(&mut self) {
        self.stop().await;
        {
            let dir = Arc::new(DataDir::open(self.dir.path()).expect("data directory is unlocked"));
            let store = AllocStore::new(dir);
            for mut record in store.load(proto::time::now()).expect("records load").records {
                record.boot_id = "previous-boot".into();
                store.save(&record).expect("record is saved");
            }
        }
        self.mock = Mock::default();
        self.start().await;
    }

    fn manager(&self) -> &manager::Handle {
        self.agent.as_ref().expect("agent is running").manager()
    }

    /// Sends assignments at a new revision, as a server would.
    async fn assign(&mut self, orders: Vec<(u64, DesiredStatus)>, released: Vec<u64>) {
        self.assign_part(orders, released, false).await;
    }

    async fn assign_part(&mut self, orders: Vec<(u64, DesiredStatus)>, released: Vec<u64>, more: bool) {
        self.revision += 1;
        let position =
            Position { cluster_epoch: CLUSTER, leader_epoch: Revision(1), revision: Revision(self.revision) };
        self.manager()
            .handshake(position, None)
            .await
            .expect("agent is running")
            .expect("cluster epoch matches");
        let assignments = AssignmentUpdate {
            position,
            base: None,
            more,
            desired: orders.into_iter().map(|(id, order)| (AllocId(id), order)).collect(),
            released: released.into_iter().map(AllocId).collect(),
            secrets: BTreeMap::new(),
        };
        let outcome = self.manager().apply(assignments, None).await.expect("agent is running");
        assert!(matches!(outcome, ApplyOutcome::Applied(_)), "{outcome:?}");
    }

    async fn run(&mut self, id: u64, spec: Spec) {
        self.assign(vec![(id, DesiredStatus::Run(Box::new(spec)))], vec![]).await;
    }

    async fn until(
        &self,
        id: u64,
        description: &str,
        predicate: impl Fn(&AllocStatus) -> bool,
    ) -> AllocStatus {
        let watched = self.manager().watch(AllocId(id)).await.expect("agent is running");
        let mut watched =
            watched.unwrap_or_else(|| panic!("allocation {id} not found while waiting for: {description}"));
        let found = async {
            watched
                .wait_for(|view| predicate(&view.status))
                .await
                .expect("view sender is alive")
                .status
                .clone()
        };
        if let Ok(status) = tokio::time::timeout(WAIT_TIMEOUT, found).await {
            return status;
        }
        panic!("timed out waiting for {description}: {:?}", watched.borrow().status)
    }

    async fn until_ended(&self, id: u64) -> AllocStatus {
        self.until(id, "ended", |status| status.state.is_terminal()).await
    }

    /// Waits until the driver has no attempts of the allocation left.
    async fn until_collected(&self, id: u64) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let attempts = self.mock.list().await.expect("driver responds");
            if !attempts.iter().any(|attempt| attempt.id.alloc == id) {
                return;
            }
            assert!(Instant::now() < deadline, "the driver still holds {attempts:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    fn attempts(&self) -> Vec<u32> {
        self.mock.starts().into_iter().map(|start| start.id.attempt).collect()
    }
}

/// Builds a spec whose tasks run the given mock scripts.
fn scripted(kind: JobType, scripts: &[(&str, &str)]) -> Spec {
    let names: Vec<&str> = scripts.iter().map(|(name, _)| *name).collect();
    let mut spec = spec(kind, &names);
    for (name, script) in scripts {
        let task = spec.group.tasks.get_mut(*name).expect("task exists");
        task.args = vec![(*script).to_owned()];
    }
    spec
}

fn with_attempts(attempts: u32, mut spec: Spec) -> Spec {
    spec.group.restart.attempts = Some(attempts);
    spec
}

fn task<'a>(status: &'a AllocStatus, name: &str) -> &'a TaskStatus {
    status.tasks.iter().find(|task| task.name == name).expect("task exists")
}

fn reason(status: &AllocStatus, name: &str) -> Option<ExitReason> {
    task(status, name).last_exit.as_ref().map(|end| end.reason.clone())
}

#[tokio::test(start_paused = true)]
async fn service_fails_after_four_attempts() {
    let mut fixture = Fixture::new().await;
    fixture.run(1, scripted(JobType::Service, &[("web", "run 50ms; print no database; exit 3")])).await;
    let waiting = fixture
        .until(1, "backoff after the first attempt", |status| {
            matches!(task(status, "web").phase, TaskPhase::Backoff(_)) && task(status, "web").attempt == 1
        })
        .await;
    assert_eq!(waiting.state, AllocState::Running, "a task in backoff counts as running");
    assert_eq!((task(&waiting, "web").restart_attempt, task(&waiting, "web").max_attempts), (2, Some(4)));

    let status = fixture.until_ended(1).await;
    assert_eq!(status.state, AllocState::Failed);
    assert_eq!(reason(&status, "web"), Some(ExitReason::Exit(3)));
    assert_eq!(task(&status, "web").last_exit.as_ref().map(|end| end.tail.trim()), Some("no database"));
    assert_eq!(fixture.attempts(), [1, 2, 3, 4]);
    fixture.until_collected(1).await;
}

#[tokio::test(start_paused = true)]
async fn batch_completes_on_exit_0_and_fails_on_exit_7() {
    let mut fixture = Fixture::new().await;
    fixture.run(1, scripted(JobType::Batch, &[("work", "run 1s; print done; exit 0")])).await;
    fixture
        .run(2, with_attempts(0, scripted(JobType::Batch, &[("work", "run 1s; print why; exit 7")])))
        .await;
    let complete = fixture.until_ended(1).await;
    assert_eq!(complete.state, AllocState::Complete);
    assert_eq!(task(&complete, "work").last_exit.as_ref().map(|end| end.tail.as_str()), Some(""));
    let failed = fixture.until_ended(2).await;
    assert_eq!((failed.state, reason(&failed, "work")), (AllocState::Failed, Some(ExitReason::Exit(7))));
}

#[tokio::test(start_paused = true)]
async fn missing_program_is_retried_and_named() {
    let mut fixture = Fixture::new().await;
    fixture.run(1, scripted(JobType::Service, &[("web", "fail-start ENOENT")])).await;
    let status = fixture.until_ended(1).await;
    assert_eq!(status.state, AllocState::Failed);
    let Some(ExitReason::StartFailed { message, .. }) = reason(&status, "web") else { panic!("{status:?}") };
    assert!(message.contains("/bin/true"), "{message}");
    assert_eq!(fixture.attempts(), [1, 2, 3, 4], "the restart policy applies");
}

#[tokio::test(start_paused = true)]
async fn unknown_user_fails_and_is_named() {
    let mut fixture = Fixture::new().await;
    let mut spec = scripted(JobType::Service, &[("web", "run forever")]);
    spec.group.tasks.get_mut("web").expect("task exists").user = Some("no-such-user-here".into());
    fixture.run(1, spec).await;
    let status = fixture.until_ended(1).await;
    let Some(ExitReason::StartFailed { step, message, .. }) = reason(&status, "web") else {
        panic!("{status:?}")
    };
    assert_eq!((step.as_str(), message.contains("no-such-user-here")), ("user", true));
    assert_eq!(fixture.attempts(), [0u32; 0]);
}

#[tokio::test(start_paused = true)]
async fn missing_host_volume_fails_with_hint() {
    let mut fixture = Fixture::new().await;
    let mut spec = scripted(JobType::Service, &[("web", "run forever")]);
    let volume = Volume::new(VolumeSource::Host("pg".into()));
    spec.group.volumes.insert("data".into(), volume);
    fixture.run(1, spec.clone()).await;
    let status = fixture.until_ended(1).await;
    let Some(ExitReason::StartFailed { step, message, .. }) = reason(&status, "web") else {
        panic!("{status:?}")
    };
    assert_eq!((step.as_str(), message.contains("volumes: {pg: ")), ("volume", true), "{message}");
    let mut config = Config::new(fixture.dir.path().to_owned());
    config.default_user = DefaultUser::SameAsAgent;
    config.permissions.volumes.insert("pg".into(), proto::model::Grant::to_all(fixture.dir.path()));
    fixture.agent.as_ref().expect("agent is running").reload(&config);
    fixture.run(2, spec).await;
    fixture.until(2, "running", |status| status.state == AllocState::Running).await;
}

#[tokio::test(start_paused = true)]
async fn task_ignoring_stop_signal_is_killed_and_reported_stopped() {
    let mut fixture = Fixture::new().await;
    fixture.run(1, scripted(JobType::Service, &[("web", "ignore-term; run forever")])).await;
    fixture.until(1, "running", |status| status.state == AllocState::Running).await;
    let before = Instant::now();
    fixture.assign(vec![(1, STOP)], vec![]).await;
    let status = fixture.until_ended(1).await;
    assert_eq!((status.state, reason(&status, "web")), (AllocState::Stopped, Some(ExitReason::Stopped)));
    assert!(before.elapsed() >= Duration::from_secs(5), "the kill waits for stop_timeout");
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(fixture.attempts(), [1], "a stopped task is not restarted");
}

#[tokio::test(start_paused = true)]
async fn failed_task_stops_its_siblings() {
    let mut fixture = Fixture::new().await;
    let spec = scripted(JobType::Service, &[("shipper", "run forever"), ("web", "run 1s; exit 1")]);
    fixture.run(1, with_attempts(0, spec)).await;
    let status = fixture.until_ended(1).await;
    assert_eq!(status.state, AllocState::Failed);
    assert_eq!(reason(&status, "shipper"), Some(ExitReason::Stopped));
    assert_eq!(reason(&status, "web"), Some(ExitReason::Exit(1)));
}

#[tokio::test(start_paused = true)]
async fn agent_restart_keeps_tasks_and_misses_no_exit() {
    let mut fixture = Fixture::new().await;
    fixture.run(1, scripted(JobType::Service, &[("web", "run forever")])).await;
    fixture.run(2, scripted(JobType::Batch, &[("work", "run 60s; exit 0")])).await;
    for id in [1, 2] {
        fixture.until(id, "running", |status| status.state == AllocState::Running).await;
    }
    let pid = task(&fixture.until(1, "here", |_| true).await, "web").pid;
    fixture.stop().await;
    tokio::time::sleep(Duration::from_secs(120)).await;
    fixture.start().await;
    let found = fixture.until(1, "running", |status| status.state == AllocState::Running).await;
    assert_eq!(task(&found, "web").pid, pid);
    let ended = fixture.until_ended(2).await;
    assert_eq!(ended.state, AllocState::Complete);
    assert_eq!(task(&ended, "work").last_exit.as_ref().map(|end| end.ran), Some(Duration::from_secs(60)));
    assert_eq!(fixture.attempts(), [1, 1], "no task was restarted");
}

#[tokio::test(start_paused = true)]
async fn crash_between_save_and_start_runs_one_attempt() {
    let mut fixture = Fixture::new().await;
    fixture.mock.set_unavailable(true);
    fixture.run(1, scripted(JobType::Service, &[("web", "run forever")])).await;
    fixture.until(1, "starting", |status| task(status, "web").attempt == 1).await;
    fixture.stop().await;
    fixture.mock.set_unavailable(false);
    fixture.start().await;
    fixture.until(1, "running", |status| status.state == AllocState::Running).await;
    assert_eq!(fixture.attempts(), [1]);
}

#[tokio::test(start_paused = true)]
async fn stop_while_driver_is_unavailable_cancels_start() {
    let mut fixture = Fixture::new().await;
    fixture.mock.set_unavailable(true);
    fixture.run(1, scripted(JobType::Service, &[("web", "run forever")])).await;
    fixture.until(1, "starting", |status| task(status, "web").attempt == 1).await;
    fixture.assign(vec![(1, STOP)], vec![]).await;
    fixture.until(1, "stopping", |status| status.state == AllocState::Stopping).await;
    fixture.mock.set_unavailable(false);
    let status = fixture.until_ended(1).await;
    assert_eq!(status.state, AllocState::Stopped);
    assert_eq!(fixture.attempts(), [0u32; 0]);
}

/// `down` uses this to stop tasks after the original agent has exited.
#[tokio::test(start_paused = true)]
async fn serverless_agent_stops_all_reattached_tasks() {
    let mut fixture = Fixture::new().await;
    fixture.run(1, scripted(JobType::Service, &[("web", "run forever")])).await;
    fixture.until(1, "running", |status| status.state == AllocState::Running).await;
    fixture.stop().await;
    fixture.start().await;
    fixture.agent.as_ref().expect("agent is running").stop_tasks().await.expect("agent is running");
    let status = fixture.until_ended(1).await;
    assert_eq!((status.state, reason(&status, "web")), (AllocState::Stopped, Some(ExitReason::Stopped)));
    assert_eq!(fixture.attempts(), [1], "no task was restarted");
}

#[tokio::test(start_paused = true)]
async fn stop_request_survives_agent_restart() {
    let mut fixture = Fixture::new().await;
    let spec = scripted(JobType::Service, &[("a", "ignore-term; run forever"), ("b", "run forever")]);
    fixture.run(1, spec).await;
    fixture.until(1, "running", |status| status.state == AllocState::Running).await;
    fixture.assign(vec![(1, STOP)], vec![]).await;
    fixture.until(1, "stopping", |status| status.state == AllocState::Stopping).await;
    fixture.stop().await;
    fixture.start().await;
    assert_eq!(fixture.until_ended(1).await.state, AllocState::Stopped);
    assert_eq!(fixture.attempts(), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn tasks_wait_for_assignments_after_reboot() {
    let mut fixture = Fixture::new().await;
    for id in [1, 2] {
        fixture.run(id, scripted(JobType::Service, &[("web", "run forever")])).await;
        fixture.until(id, "running", |status| status.state == AllocState::Running).await;
    }
    fixture.reboot().await;
    for id in [1, 2] {
        fixture.until(id, "about to start", |status| task(status, "web").attempt == 2).await;
    }
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(fixture.attempts(), [0u32; 0], "no assignments have arrived yet");

    fixture.assign_part(vec![], vec![], true).await;
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(fixture.attempts(), [0u32; 0], "a partial assignment set is not enough");

    fixture.assign(vec![(2, STOP)], vec![]).await;
    fixture.until(1, "running again", |status| task(status, "web").phase == TaskPhase::Running).await;
    let first = fixture.until(1, "here", |_| true).await;
    assert_eq!(reason(&first, "web"), Some(ExitReason::NodeRebooted));
    assert_eq!(fixture.until_ended(2).await.state, AllocState::Stopped);
    assert_eq!(fixture.attempts(), [2], "the stopped allocation was never started");
}

#[tokio::test(start_paused = true)]
async fn start_waits_until_attempt_number_is_saved() {
    let mut fixture = Fixture::new().await;
    // A file in place of the directory makes every record write fail.
    let blocker = fixture.dir.path().join("allocs").join(AllocId(1).to_string());
    std::fs::write(&blocker, "").expect("write file");
    fixture.run(1, scripted(JobType::Service, &[("web", "run forever")])).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(fixture.attempts(), [0u32; 0]);
    std::fs::remove_file(&blocker).expect("remove file");
    fixture.until(1, "running", |status| status.state == AllocState::Running).await;
    assert_eq!(fixture.attempts(), [1]);
}

#[tokio::test(start_paused = true)]
async fn persistently_full_disk_counts_as_failed_start() {
    let mut fixture = Fixture::new().await;
    let blocker = fixture.dir.path().join("allocs").join(AllocId(1).to_string());
    std::fs::write(&blocker, "").expect("write file");
    fixture.run(1, with_attempts(2, scripted(JobType::Service, &[("web", "run forever")]))).await;
    let status = fixture.until_ended(1).await;
    assert_eq!(status.state, AllocState::Failed);
    let Some(ExitReason::StartFailed { step, errno, message, .. }) = reason(&status, "web") else {
        panic!("{status:?}")
    };
    assert_eq!((step.as_str(), task(&status, "web").attempt), ("save", 3));
    assert!(errno != 0 && message.contains("cannot write"), "{errno} {message}");
    assert_eq!(fixture.attempts(), [0u32; 0], "an attempt that is not saved must not start");
}

#[tokio::test(start_paused = true)]
async fn task_lost_by_driver_is_detected_and_restarted() {
    let mut fixture = Fixture::new().await;
    fixture.run(1, scripted(JobType::Service, &[("web", "run forever")])).await;
    fixture.until(1, "running", |status| status.state == AllocState::Running).await;
    fixture.lists_nothing.store(true, Ordering::Relaxed);
    let lost = fixture.until(1, "noticed", |status| task(status, "web").last_exit.is_some()).await;
    assert_eq!(reason(&lost, "web"), Some(ExitReason::Unknown));
    fixture.lists_nothing.store(false, Ordering::Relaxed);
    fixture
        .until(1, "running again", |status| {
            task(status, "web").attempt == 2 && task(status, "web").phase == TaskPhase::Running
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn dev_stops_all_tasks() {
    let mut fixture = Fixture::new().await;
    for id in 1..=3 {
        fixture.run(id, scripted(JobType::Service, &[("web", "run forever")])).await;
        fixture.until(id, "running", |status| status.state == AllocState::Running).await;
    }
    fixture.agent.as_ref().expect("agent is running").stop_tasks().await.expect("agent is running");
    let status = fixture.agent.as_ref().expect("agent is running").status().await.expect("agent is running");
    assert!(status.allocs.values().all(|view| view.status.state == AllocState::Stopped), "{status:?}");
    fixture.run(4, scripted(JobType::Service, &[("web", "run forever")])).await;
    assert_eq!(fixture.attempts(), [1, 1, 1], "no task starts during shutdown");
}

#[tokio::test(start_paused = true)]
async fn logs_are_deleted_after_retention_period() {
    let mut fixture = Fixture::new().await;
    let (mut spec, retain) = (scripted(JobType::Batch, &[("work", "exit 0")]), Duration::from_secs(1800));
    spec.group.tasks.values_mut().for_each(|task| task.logs.retain = retain);
    fixture.run(1, spec).await;
    fixture.until_ended(1).await;
    let dir = fixture.dir.path().join("allocs").join(AllocId(1).to_string());
    fixture.until_collected(1).await;
    tokio::time::sleep(retain * 2).await;
    assert!(dir.is_dir(), "the allocation is not released yet");

    fixture.assign(vec![], vec![1]).await;
    let registration = fixture.manager().registration().await.expect("agent is running");
    tokio::time::sleep(retain / 2).await;
    assert!(dir.is_dir(), "the retention period has not expired");
    tokio::time::sleep(retain).await;
    assert!(!dir.exists(), "the retention period has expired");
    drop(registration);
    assert!(fixture.manager().registration().await.expect("agent is running").allocs.is_empty());
}

#[tokio::test(start_paused = true)]
async fn stop_of_unknown_allocation_is_reported_as_stopped() {
    let mut fixture = Fixture::new().await;
    fixture.assign(vec![(9, STOP)], vec![]).await;
    let outbox = fixture.agent.as_ref().expect("agent is running").observer.outbox.clone();
    let changed = tokio::time::timeout(WAIT_TIMEOUT, outbox.changed()).await;
    assert!(changed.is_ok(), "no status was queued");
    let batch = outbox.take(1, BootTime(0)).expect("entry exists");
    assert_eq!((batch.statuses[0].id, batch.statuses[0].state()), (9, proto::wire::v1::AllocState::Stopped));
}

#[tokio::test(start_paused = true)]
async fn unlimited_restarts_follow_backoff() {
    let mut fixture = Fixture::new().await;
    let mut spec = scripted(JobType::Service, &[("web", "exit 1")]);
    spec.group.restart.attempts = None;
    spec.group.restart.interval = Interval::Forever;
    spec.group.restart.max_delay = Duration::from_secs(60);
    fixture.run(1, spec).await;
    let before = Instant::now();
    let status = fixture.until(1, "fifty attempts", |status| task(status, "web").attempt == 50).await;
    assert_eq!(task(&status, "web").max_attempts, None);
    // 1 + 2 + 4 + 8 + 16 + 32 s, then a minute each.
    assert_eq!(before.elapsed().as_secs(), 63 + 43 * 60);
}

#[tokio::test(start_paused = true)]
async fn full_disk_deletes_logs_of_oldest_terminal_allocation_first() {
    let mut fixture = Fixture::new().await;
    let path = |fixture: &Fixture, id: u64| fixture.dir.path().join("allocs").join(AllocId(id).to_string());
    for id in 1..=12 {
        fixture.run(id, scripted(JobType::Batch, &[("work", "run 1s")])).await;
        fixture.until_ended(id).await;
        fixture.until_collected(id).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    fixture.run(13, scripted(JobType::Service, &[("web", "run forever")])).await;
    fixture.until(13, "running", |status| status.state == AllocState::Running).await;
    fixture.assign(vec![], vec![1]).await;
    let logs = |fixture: &Fixture| {
        (1..=13).filter(|id| path(fixture, *id).join("logs").is_dir()).collect::<Vec<u64>>()
    };
    assert_eq!(logs(&fixture), (1..=13).collect::<Vec<u64>>());

    fixture.free.store(1000, Ordering::Relaxed);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while logs(&fixture) != [11, 12, 13] {
        assert!(Instant::now() < deadline, "{:?}", logs(&fixture));
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    fixture.free.store(1 << 40, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(logs(&fixture), [11, 12, 13], "the disk has free space again");
    assert!(!path(&fixture, 1).exists(), "the servers have released the allocation");
    assert!(path(&fixture, 2).join("record").is_file(), "the record stays until the allocation is released");
    fixture.free.store(0, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(logs(&fixture), [13], "a running allocation keeps its logs");
}

#[tokio::test(start_paused = true)]
async fn working_directories_go_long_before_logs() {
    let mut fixture = Fixture::new().await;
    let root = fixture.dir.path().join("allocs");
    let path = |id: u64, name: &str| root.join(AllocId(id).to_string()).join(name);
    fixture.free.store(2 << 30, Ordering::Relaxed);
    for (id, script, bytes) in
        [(1, "run 1s; exit 1", 30 << 20), (2, "run 1s", 10), (3, "run forever", 30 << 20)]
    {
        fixture.run(id, with_attempts(0, scripted(JobType::Batch, &[("work", script)]))).await;
        fixture.until(id, "running", |status| status.state == AllocState::Running).await;
        std::fs::write(path(id, "tasks/work/output"), vec![1; bytes]).expect("write file");
    }
    let having = |name: &str| Vec::from_iter((1..=3).filter(|id| path(*id, name).exists()));
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(having("tasks"), [2, 3], "a large directory goes at once");
    fixture.assign(vec![], vec![1, 2]).await;
    tokio::time::sleep(Duration::from_secs(3700)).await;
    assert_eq!((having("tasks"), having("shared"), having("logs")), (vec![3], vec![3], vec![1, 2, 3]));
}

/// Makes the position file unwritable, even for root.
fn block_position(fixture: &Fixture) -> std::path::PathBuf {
    let path = fixture.dir.path().join("position");
    std::fs::remove_file(&path).expect("position file exists");
    std::fs::create_dir(&path).expect("create directory");
    path
}

async fn until_position_is_a_file(path: &std::path::Path) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !path.is_file() {
        assert!(Instant::now() < deadline, "the position was never written again");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn unwritable_position_does_not_block_stops() {
    let mut fixture = Fixture::new().await;
    fixture.run(1, scripted(JobType::Service, &[("web", "run 1000s")])).await;
    fixture.until(1, "running", |status| status.state == AllocState::Running).await;
    let path = block_position(&fixture);
    fixture.assign(vec![(1, STOP)], vec![]).await;
    assert_eq!(fixture.until_ended(1).await.state, AllocState::Stopped);

    // Older positions are still rejected, even though the newer position is only in memory.
    let older = Position {
        cluster_epoch: CLUSTER,
        leader_epoch: Revision(1),
        revision: Revision(fixture.revision - 1),
    };
    fixture.manager().handshake(older, None).await.expect("agent is running").expect("cluster epoch matches");
    let assignments = AssignmentUpdate {
        position: older,
        base: None,
        more: false,
        desired: BTreeMap::new(),
        released: [].into(),
        secrets: BTreeMap::new(),
    };
    let outcome = fixture.manager().apply(assignments, None).await.expect("agent is running");
    assert!(matches!(outcome, ApplyOutcome::NeedFullSync), "{outcome:?}");

    // The failed write is retried automatically, so the position survives the agent.
    std::fs::remove_dir(&path).expect("remove directory");
    until_position_is_a_file(&path).await;
    fixture.stop().await;
    let dir = DataDir::open(fixture.dir.path()).expect("data directory is unlocked");
    let newest = position::load(&dir).expect("position loads").expect("position exists");
    assert_eq!(newest.revision, Revision(fixture.revision));
}

#[tokio::test(start_paused = true)]
async fn unknown_allocation_is_reported_stopped_after_position_is_saved() {
    let mut fixture = Fixture::new().await;
    fixture.assign(vec![], vec![]).await;
    let path = block_position(&fixture);
    fixture.assign(vec![(7, STOP)], vec![]).await;
    fixture.assign(vec![(7, STOP)], vec![]).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let unreported = fixture
        .agent
        .as_ref()
        .expect("agent is running")
        .status()
        .await
        .expect("agent is running")
        .unreported;
    assert_eq!(unreported, 0, "an older run assignment could still be applied after a restart");

    std::fs::remove_dir(&path).expect("it is empty");
    until_position_is_a_file(&path).await;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while fixture
        .agent
        .as_ref()
        .expect("agent is running")
        .status()
        .await
        .expect("agent is running")
        .unreported
        != 1
    {
        assert!(Instant::now() < deadline, "the stop was never reported");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
