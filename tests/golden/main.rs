//! Fails on an incompatible change of a format. `README.md` explains what to do then.
//!
//! This file has the history from which the log and the snapshot of each cluster version are recorded.

#![allow(clippy::unwrap_used, missing_docs)]

mod access;
mod formats;
mod job_files;
mod replay;
mod runs;
mod summary;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use proto::ids::{AllocId, ClusterEpoch, JobKey, NodeId, RequestId, ServerId};
use proto::model::{
    AllocState, AllocStatus, Eligibility, ExitReason, Group, Health, HealthInterval, Job, JobType, Migrate,
    MonitoredKind, MonitoredResource, MonitoredState, NodeIdentity, Order, Port, Reschedule, Resources,
    Restart, Task, TaskExit, TaskPhase, TaskStatus, Update,
};
use proto::time::Timestamp;
use server_core::controllers::{AllocHealthController, Controller};
use server_core::scheduler::schedule;
use server_core::state::backup::{self, Meta};
use server_core::state::{
    AlertChange, Authority, Command, DeploymentAction, DrainStep, Gc, Kind, LivenessChange,
    MAX_CLUSTER_VERSION, OperatorToken, Plan, Revocation, Setting, SettingChange, SettingValue, Settings,
    State, encode_command,
};

fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("golden").join(name)
}

fn is_recording() -> bool {
    std::env::var("MJ_GOLDEN").is_ok_and(|mode| mode == "write")
}

fn job(name: &str, count: u32) -> Job {
    let task = Task {
        args: vec!["-v".into()],
        env: BTreeMap::from([("LANG".into(), "C".into())]),
        resources: Resources { cpu_millis: 100, memory_bytes: 64 << 20 },
        ..Task::new("/bin/true")
    };
    let tasks = BTreeMap::from([(name.to_owned(), task)]);
    let group = Group { count, ..Group::new(JobType::Service, tasks) };
    let groups = BTreeMap::from([(name.to_owned(), group)]);
    Job::new(JobKey::new("default", name), JobType::Service, groups)
}

fn batch(name: &str, count: u32) -> Job {
    let mut job = job(name, count);
    job.kind = JobType::Batch;
    for group in job.groups.values_mut() {
        (group.kind, group.restart, group.reschedule) = (JobType::Batch, Restart::BATCH, Reschedule::BATCH);
    }
    job
}

fn node_identity(number: u64) -> NodeIdentity {
    NodeIdentity {
        id: NodeId(100 + number),
        name: format!("n{number}"),
        machine_id: format!("m{number}"),
        boot_id: "b".into(),
        address: "127.0.0.1".into(),
        version: "0.1.0".into(),
        capacity: Resources { cpu_millis: 4000, memory_bytes: 8 << 30 },
        attributes: BTreeMap::from([("os".into(), "linux".into())]),
        failure_domain: None,
        leaving: None,
    }
}

/// A history in which every command occurs.
struct History {
    state: State,
    log: Vec<Vec<u8>>,
    seq: u64,
    now: u64,
}

impl History {
    fn apply(&mut self, request: u128, kind: Kind) {
        self.now += 250;
        let actor = if request == 0 { "server" } else { "anna" };
        let request = RequestId(request);
        let command = Command {
            now: Timestamp(self.now),
            request,
            actor: actor.into(),
            source: "10.0.0.9".into(),
            kind,
        };
        self.log.push(encode_command(&command));
        self.state.apply(command);
        assert_eq!(self.state.check(), vec![]);
    }

    fn apply_internal(&mut self, kind: Kind) {
        self.apply(0, kind);
    }

    fn settle(&mut self) {
        let jobs: Vec<JobKey> = self.state.jobs.iter().map(|(key, _)| key.clone()).collect();
        let plan = schedule(&self.state, &jobs, Timestamp(self.now)).plan;
        self.seq += 1;
        let epoch = self.state.leader_epoch.expect("a leader epoch has begun").epoch;
        self.apply_internal(Kind::ApplyPlan(Plan { leader_epoch: epoch, seq: self.seq, ..plan }));
    }

    /// Reports a status for all live allocations of a job.
    fn report(&mut self, job: &str, state: AllocState, end: Option<ExitReason>) {
        let record = self.state.jobs.get(&JobKey::new("default", job)).expect("job").clone();
        for id in &record.live {
            self.report_alloc(*id, state, end.clone());
        }
    }

    fn report_alloc(&mut self, id: AllocId, state: AllocState, end: Option<ExitReason>) {
        let alloc = self.state.allocs.get(id).expect("alloc").clone();
        let generation = self.state.nodes.get(&alloc.node).expect("node").generation;
        let last_exit = end.map(|reason| TaskExit {
            reason,
            at: Timestamp(self.now),
            ran: Duration::from_millis(1500),
            tail: "panic: no database\n".into(),
        });
        let phase = match state {
            AllocState::Prepared => TaskPhase::Waiting,
            AllocState::Running => TaskPhase::Running,
            _ => TaskPhase::Ended,
        };
        let task = TaskStatus {
            name: alloc.group.to_string(),
            phase,
            attempt: 1,
            restart_attempt: 1,
            max_attempts: Some(4),
            pid: 4711,
            started_at: Some(Timestamp(self.now)),
            last_exit,
            health: None,
            templates_changed: false,
            kept_volumes: Vec::new(),
            oom_kills: None,
        };
        let statuses = vec![AllocStatus::new(id, self.log.len() as u64, state, vec![task])];
        self.apply_internal(Kind::AllocStatus { node: alloc.node, generation, statuses });
    }

    /// Advances the clock and marks the running allocations as healthy.
    fn wait(&mut self, ms: u64) {
        self.now += ms;
        for kind in AllocHealthController.decide(&self.state, Timestamp(self.now)).proposals {
            self.apply_internal(kind);
        }
    }
}

fn put(job: Job, expected: Option<proto::ids::JobVersion>) -> Kind {
    Kind::PutJob { job: Box::new(job), expected, message: "for anna".into(), found: Vec::new() }
}

fn history() -> History {
    let mut history = History { state: State::default(), log: Vec::new(), seq: 0, now: 1_700_000_000_000 };
    history.apply_internal(Kind::EstablishLeadership {
        server: ServerId(7),
        boot_nonce: 9,
        cluster_epoch: ClusterEpoch(5),
    });
    history.apply_internal(Kind::PutSettings(Settings {
        alloc_history_limit: 2,
        job_history_limit: 3,
        ..Settings::default()
    }));
    for number in 0..3 {
        let identity = node_identity(number);
        history.apply_internal(Kind::RegisterNode { identity, reported: vec![], seen: None });
    }
    let mut web = job("web", 2);
    if let Some(group) = web.groups.get_mut("web") {
        group.ports = BTreeMap::from([("http".into(), Port::fixed(8080)), ("any".into(), Port::DYNAMIC)]);
    }
    history.apply(1, put(web.clone(), Some(proto::ids::JobVersion(0))));
    history.apply(1, put(web.clone(), Some(proto::ids::JobVersion(0))));
    history.apply(2, put(batch("sum", 2), None));
    let mut huge = job("huge", 1);
    for task in huge.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
        task.resources.memory_bytes = 1 << 40;
    }
    history.apply(3, put(huge, None));
    history.settle();
    history.report("web", AllocState::Running, None);
    history.report("sum", AllocState::Complete, Some(ExitReason::Exit(0)));
    history.wait(2000);
    if let Some(group) = web.groups.get_mut("web") {
        group.count = 3;
    }
    history.apply(4, put(web, Some(proto::ids::JobVersion(1))));
    let node = NodeId(101);
    history.apply(5, Kind::NodeEligibility { node, eligibility: Eligibility::Cordoned });
    history.settle();
    let generation = history.state.nodes.get(&node).expect("node").generation;
    let liveness = proto::model::Liveness::Down;
    history.apply_internal(Kind::NodeLiveness(vec![LivenessChange { node, generation, liveness }]));
    history.settle();
    let foreign = AllocStatus::new(AllocId(99), 1, AllocState::Running, vec![]);
    let takes = Resources { cpu_millis: 10, memory_bytes: 1 << 20 };
    let reported = vec![(ClusterEpoch(6), foreign, takes)];
    history.apply_internal(Kind::RegisterNode { identity: node_identity(2), reported, seen: None });
    history.apply(6, put(job("api", 1), None));
    history.settle();
    let (step, message) = ("exec".into(), "no such file".into());
    let failed = ExitReason::StartFailed { step, errno: 2, message, job_fault: true };
    history.report("api", AllocState::Failed, Some(failed));
    history.apply(7, Kind::StopJob { key: JobKey::new("default", "huge"), purge: false });
    history.settle();
    history.apply_internal(Kind::Gc(Gc { allocs: vec![AllocId(3)] }));
    operator_commands(&mut history);
    deployments(&mut history);
    drains(&mut history);
    members(&mut history);
    history.apply_internal(Kind::Recover { cluster_epoch: ClusterEpoch(24), survivor: "s1".into() });
    history.apply_internal(Kind::EstablishLeadership {
        server: ServerId(8),
        boot_nonce: 1,
        cluster_epoch: ClusterEpoch(1),
    });
    reschedule_pauses(&mut history);
    remaining_commands(&mut history);
    access::add(&mut history);
    restores(&mut history);
    history
}

/// Operator commands other than submitting and stopping jobs.
fn operator_commands(history: &mut History) {
    let key = |name: &str| JobKey::new("default", name);
    history.apply(8, Kind::ScaleJob { key: key("web"), group: "web".into(), count: 2 });
    history.apply(9, Kind::RestartJob { key: key("web"), group: None, at_once: true });
    history.apply(10, Kind::RevertJob { key: key("web"), to: Some(proto::ids::JobVersion(2)) });
    history.apply(11, Kind::StartJob { key: key("huge") });
    let api = history.state.jobs.get(&key("api")).expect("job").terminal.iter().next().copied();
    history.apply(12, Kind::RestartAlloc { alloc: api.expect("a failed allocation") });
    history.settle();
    history.apply(13, Kind::PurgeNode { node: NodeId(101) });
    let change = |setting, value| SettingChange { setting, value };
    let changes = vec![
        change(Setting::Heartbeat, SettingValue::Time(Duration::from_millis(500))),
        change(Setting::JobHistoryLimit, SettingValue::Count(5)),
        change(Setting::Preemption, SettingValue::Switch(true)),
        change(Setting::PublicUrl, SettingValue::Url("https://jobs.example".to_owned())),
    ];
    history.apply(14, Kind::SetSettings(changes));
}

/// Deploys a version whose first replacement takes its slot over and whose second one crashes. The rollback
/// halts once, because its replacement cannot start on a node, and ends with a replacement on hold.
fn deployments(history: &mut History) {
    let key = JobKey::new("default", "shop");
    let put = |release: &str| {
        let mut shop = job("shop", 2);
        for group in shop.groups.values_mut() {
            group.update =
                Update { order: Some(Order::StopFirst), auto_revert: Some(true), ..Update::default() };
            group.tasks.values_mut().for_each(|task| task.args = vec![release.into()]);
        }
        Kind::PutJob { job: Box::new(shop), expected: None, message: String::new(), found: Vec::new() }
    };
    let record = |history: &History| history.state.jobs.get(&key).expect("job").clone();
    let replacement =
        |history: &History, index| record(history).replacement_of("shop", index).expect("placed");
    let hand_over = |history: &mut History, index| {
        history.settle();
        let (old, new) = (record(history).occupant_of("shop", index), replacement(history, index));
        history.report_alloc(new, AllocState::Prepared, None);
        history.settle();
        history.report_alloc(old.expect("filled"), AllocState::Stopped, None);
        new
    };
    history.apply(30, put("good"));
    history.settle();
    history.report("shop", AllocState::Running, None);
    history.wait(11_000);
    history.settle();
    history.apply(31, put("bad"));
    for (request, action) in [(32, DeploymentAction::Pause), (33, DeploymentAction::Resume)] {
        let version = Some(record(history).current().version);
        history.apply(request, Kind::ChangeDeployment { key: key.clone(), version, action });
    }
    let first = hand_over(history, 0);
    history.report_alloc(first, AllocState::Running, None);
    history.wait(11_000);
    let second = hand_over(history, 1);
    history.report_alloc(second, AllocState::Failed, Some(ExitReason::Exit(1)));
    assert!(record(history).current().deployment.rollback_of.is_some(), "the job was rolled back");
    history.settle();
    let refilled = record(history).occupant_of("shop", 1).expect("the slot was refilled");
    history.report_alloc(refilled, AllocState::Running, None);
    history.wait(11_000);
    history.settle();
    let (step, message) = ("pull".into(), "timeout".into());
    let failed = ExitReason::StartFailed { step, errno: 0, message, job_fault: false };
    history.report_alloc(replacement(history, 0), AllocState::Failed, Some(failed));
    history.wait(60_000);
    history.settle();
    history.report_alloc(replacement(history, 0), AllocState::Prepared, None);
    assert_eq!(history.state.halts(&record(history), "shop").count(), 1, "the halt lasts until the handover");
    // Later plans must not hand the slot over.
    history.apply(
        34,
        Kind::ChangeDeployment { key: key.clone(), version: None, action: DeploymentAction::Pause },
    );
}

/// Cancels one drain, and starts another that migrates an allocation.
fn drains(history: &mut History) {
    let begin = |deadline, message: &str| DrainStep::Begin {
        deadline,
        maintenance_timeout: None,
        message: message.into(),
    };
    let mut tidy = job("tidy", 1);
    for group in tidy.groups.values_mut() {
        let time = Duration::from_secs;
        group.migrate = Migrate { max_parallel: 2, min_healthy_time: time(3), healthy_deadline: time(60) };
    }
    history.apply(
        15,
        Kind::PutJob { job: Box::new(tidy), expected: None, message: String::new(), found: Vec::new() },
    );
    history.settle();
    let home = history.state.allocs.iter().find(|(_, alloc)| alloc.job.name == "tidy");
    let home = home.expect("the job is placed").1.node;
    let other = NodeId(if home == NodeId(100) { 102 } else { 100 });
    history.apply(16, Kind::DrainNode { node: other, step: begin(None, "") });
    history.apply(17, Kind::DrainNode { node: other, step: DrainStep::Cancel });
    let tidy =
        history.state.jobs.get(&JobKey::new("default", "tidy")).and_then(|it| it.occupant_of("tidy", 0));
    // The job is not healthy yet, so this is rejected.
    history.apply(
        90,
        Kind::Rebalance { moves: vec![(tidy.expect("the job is placed"), other)], allow_downtime: true },
    );
    let step = begin(Some(Duration::from_secs(600)), "new kernel");
    history.apply(18, Kind::DrainNode { node: home, step });
    history.apply_internal(Kind::DrainNode { node: home, step: DrainStep::Advance });
    history.settle();
    let record = history.state.jobs.get(&JobKey::new("default", "tidy")).expect("job");
    assert!(record.replacement_of("tidy", 0).is_some(), "the migration has started");
}

/// Sets the CA and the admin tokens, revokes two members and reinstates one.
fn members(history: &mut History) {
    history.apply_internal(Kind::PutAuthority(Authority {
        sealed_with: 7,
        sealed: b"sealed".to_vec(),
        trust: "a certificate\n".into(),
    }));
    let denied = |name: &str, until| {
        Some(Revocation { role: "agent".into(), name: name.into(), until: Timestamp(until) })
    };
    history.apply(19, Kind::RevokeMember { id: 102, revoked: denied("n2", u64::MAX) });
    history.apply(20, Kind::RevokeMember { id: 103, revoked: denied("n3", u64::MAX) });
    history.apply(21, Kind::RevokeMember { id: 103, revoked: None });
    history.apply_internal(Kind::PutOperatorToken(OperatorToken { hash: [1; 32], initial: true }));
    history.apply_internal(Kind::PutOperatorToken(OperatorToken { hash: [2; 32], initial: false }));
}

/// Pauses rescheduling, resumes it and pauses it again.
fn reschedule_pauses(history: &mut History) {
    history.apply_internal(Kind::PauseRescheduling(vec![NodeId(102), NodeId(101)]));
    history.apply(24, Kind::ResumeRescheduling);
    history.apply_internal(Kind::PauseRescheduling(vec![NodeId(102)]));
    history.apply_internal(Kind::RaiseClusterVersion(MAX_CLUSTER_VERSION));
}

/// Images, volumes, external services, job health and alerts.
fn remaining_commands(history: &mut History) {
    runs::periodic_job(history);
    let (key, node, since) = (JobKey::new("default", "web"), NodeId(100), Timestamp(history.now));
    let pin = server_core::state::images::Pin { digest: Some("sha256:00".into()), local: None };
    let pins = BTreeMap::from([("nginx:1".into(), pin)]);
    history.apply(25, Kind::RenewImages { key: key.clone(), at_once: false, pins, restart: None });
    history.apply(
        26,
        Kind::RebindVolume { key: key.clone(), group: Some("web".into()), index: Some(0), to: Some(node) },
    );
    let step = Box::new(server_core::state::volumes::Step::Finish(Default::default()));
    history.apply_internal(Kind::TransferVolumes { key: key.clone(), id: 1, step });
    history.apply_internal(Kind::RemoveVolume { name: "data".into(), node });
    let ids = [("data".into(), proto::model::DataId { mark: Some(7), file_system: Some(0xef53) })].into();
    history.apply_internal(Kind::AcceptData { key: key.clone(), node, ids });
    history.apply_internal(Kind::ReplaceNode { old: node, new: node });
    let url = "https://s3.example.com/backups".to_owned();
    history.apply_internal(Kind::PutLogin {
        id: server_core::state::logins::LoginId::Bucket(url.clone()),
        login: None,
    });
    history.apply_internal(Kind::ReportUpload { url, failure: Some("access denied".into()) });
    let generation = history.state.nodes.get(&node).expect("node").generation;
    let (kind, state) = (MonitoredKind::Disk, MonitoredState::Down);
    let disk = MonitoredResource::new(kind, "/".into(), state, "it is full".into(), since);
    history.apply_internal(Kind::PutMonitored { node, generation, resources: vec![disk] });
    let interval =
        HealthInterval { health: Health::Failing, since, message: "exit 1".into(), times: 1, breaks_ms: 0 };
    history.apply_internal(Kind::RecordJobHealth(vec![(key, interval)]));
    let mute = AlertChange::Mute {
        subject: proto::model::AlertSubject::All,
        until: Some(Timestamp(history.now + 60_000)),
        by: None,
    };
    history.apply(27, Kind::ChangeAlerts(Box::new(mute)));
    history.apply_internal(Kind::ReportDuplicate { node, message: Some("a clone was refused".into()) });
    history.apply_internal(Kind::Watchdog(vec![server_core::state::WatchdogStep::SetStalled(node, true)]));
    history.apply(28, Kind::StopUnknown { node, job: None });
    history.apply_internal(Kind::StepClock { to: Timestamp(history.now - 7000) });
    history.apply_internal(Kind::Tick);
    history.apply_internal(Kind::Audit(vec![proto::view::AuditEntry { count: 2, ..Default::default() }]));
}

/// Saves a backup, changes the state and restores the backup. A second restore uploads only its first chunk.
fn restores(history: &mut History) {
    let meta = Meta::new(&history.state, Timestamp(history.now));
    let file = backup::write(&history.state, &meta, Vec::new()).expect("writing to memory cannot fail");
    history.apply(22, Kind::StopJob { key: JobKey::new("default", "web"), purge: false });
    let bytes = file.len() as u64;
    let (first, second) = file.split_at(file.len() / 2);
    for (offset, data) in [(0, first), (first.len() as u64, second)] {
        history.apply_internal(Kind::RestoreChunk { upload: 21, offset, data: data.to_vec().into() });
    }
    history.apply(
        23,
        Kind::Restore {
            upload: 21,
            bytes,
            cluster_epoch: ClusterEpoch(22),
            force: false,
            secrets: Default::default(),
        },
    );
    assert_eq!(history.state.epochs.current, Some(ClusterEpoch(22)), "the backup was restored");
    history.apply_internal(Kind::Recover { cluster_epoch: ClusterEpoch(24), survivor: "s1".into() });
    history.apply_internal(Kind::EstablishLeadership {
        server: ServerId(8),
        boot_nonce: 1,
        cluster_epoch: ClusterEpoch(1),
    });
    history.apply_internal(Kind::RestoreChunk { upload: 23, offset: 0, data: first[..100].to_vec().into() });
}
