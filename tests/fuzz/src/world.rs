//! A small cluster and commands that are valid in it.

use std::collections::BTreeMap;

use proto::ids::{AllocId, ClusterEpoch, Generation, JobKey, JobVersion, NodeId, RequestId, ServerId};
use proto::model::{
    AllocState, AllocStatus, Eligibility, ExitReason, Job, Liveness, NodeIdentity, Resources, StopReason,
    TaskExit, TaskPhase, TaskStatus,
};
use proto::time::Timestamp;
use server_core::scheduler::schedule;
use server_core::state::{
    Command, DeploymentAction, Gc, Kind, LivenessChange, PlaceReason, Plan, PlanItem, PlanStep, PlanStop,
    PlanUpdate, PlanWait, RolloutStep, Settings, SlotRange, State,
};

const INCARNATION: ClusterEpoch = ClusterEpoch(5);

/// Creates a job with one group of `count` allocations.
///
/// # Panics
/// If `name` or `count` is invalid in a job file.
#[must_use]
pub fn job(name: &str, count: u32) -> Job {
    let text = format!(
        "name: {name}\ncount: {count}\ncommand: /bin/true\nargs: [a]\nenv: {{A: b}}\nmeta: {{owner: me}}\n\
         resources: {{cpu: 100m, memory: 64MiB}}\nports: {{http: {{}}, admin: {{static: 8081}}}}\n"
    );
    let text = jobspec::jobfile::parse("job.yml", &text).map(|mut jobs| jobs.remove(0));
    text.unwrap_or_else(|faults| panic!("{faults}"))
}

fn identity(number: u64) -> NodeIdentity {
    NodeIdentity {
        id: NodeId(number),
        name: format!("n{number}"),
        machine_id: format!("m{number}"),
        boot_id: "b".into(),
        address: "127.0.0.1".into(),
        version: "0".into(),
        capacity: Resources { cpu_millis: 4000, memory_bytes: 8 << 30 },
        attributes: BTreeMap::from([("os".to_owned(), "linux".to_owned())]),
        failure_domain: None,
        leaving: None,
    }
}

/// Creates a status report for one allocation.
#[must_use]
pub fn status(id: u64, seq: u64, state: AllocState) -> AllocStatus {
    let phase = if state.is_terminal() { TaskPhase::Ended } else { TaskPhase::Running };
    let end = TaskExit {
        reason: ExitReason::StartFailed {
            step: "exec".into(),
            errno: 2,
            message: "no such file".into(),
            job_fault: true,
        },
        at: Timestamp(1_500),
        ran: std::time::Duration::from_millis(3),
        tail: "last words".into(),
    };
    let task = TaskStatus {
        name: "web".into(),
        phase,
        attempt: 2,
        restart_attempt: 1,
        max_attempts: Some(4),
        pid: 17,
        started_at: Some(Timestamp(1_000)),
        last_exit: Some(end),
        health: None,
        templates_changed: false,
        kept_volumes: Vec::new(),
        oom_kills: None,
    };
    AllocStatus::new(AllocId(id), seq, state, vec![task])
}

fn own(kind: Kind) -> Command {
    Command::internal(Timestamp(1_000), kind)
}

fn put(job: Job) -> Kind {
    Kind::PutJob { job: Box::new(job), expected: None, message: "why".into(), found: Vec::new() }
}

/// Returns a two-node cluster with a service that has one running and one pending allocation.
///
/// # Panics
/// If a setup command is rejected.
#[must_use]
pub fn world() -> State {
    let mut state = State::default();
    state.apply(own(Kind::EstablishLeadership {
        server: ServerId(1),
        boot_nonce: 1,
        cluster_epoch: INCARNATION,
    }));
    for number in 1..3 {
        state.apply(own(Kind::RegisterNode { identity: identity(number), reported: vec![], seen: None }));
    }
    state.apply(own(put(job("web", 2))));
    let epoch = state.leader_epoch.expect("begun").epoch;
    let plan = schedule(&state, &[JobKey::new("default", "web")], state.now).plan;
    state.apply(own(Kind::ApplyPlan(Plan { leader_epoch: epoch, seq: 1, ..plan })));
    let first = state.allocs.iter().next().map(|(id, alloc)| (id, alloc.node)).expect("placed");
    let generation = state.nodes.get(&first.1).expect("known").generation;
    let running = vec![status(first.0.0, 1, AllocState::Running)];
    state.apply(own(Kind::AllocStatus { node: first.1, generation, statuses: running }));
    assert_eq!((state.allocs.iter().count(), state.stabilizing.len()), (2, 1), "one of two runs");
    assert!(state.check().is_empty());
    state
}

/// Returns commands of many kinds that have an effect in [`world`].
#[must_use]
pub fn commands() -> Vec<Command> {
    let state = world();
    let nodes: Vec<(NodeId, Generation)> =
        state.nodes.iter().map(|(id, node)| (*id, node.generation)).collect();
    let allocs: Vec<(AllocId, NodeId)> = state.allocs.iter().map(|(id, alloc)| (id, alloc.node)).collect();
    let ((node, generation), web) = (nodes[0], JobKey::new("default", "web"));
    let reports = |state| {
        let id = allocs.iter().find(|(_, at)| *at == node).map_or(AllocId(1), |(id, _)| *id);
        Kind::AllocStatus { node, generation, statuses: vec![status(id.0, 9, state)] }
    };
    let held =
        |id, state| vec![(INCARNATION, status(id, 9, state), Resources { cpu_millis: 1, memory_bytes: 1 })];
    let version = state.jobs.get(&web).map_or(JobVersion(1), |job| job.current().version);
    let run = SlotRange { node, generation, first_index: 0, count: 2, reason: PlaceReason::default() };
    let item = PlanItem {
        job: JobKey::new("default", "more"),
        version: JobVersion(1),
        group: "more".into(),
        ranges: vec![run],
        fallback: None,
        replacement: None,
    };
    let wait = PlanWait {
        job: web.clone(),
        version,
        group: "web".into(),
        count: 1,
        message: "insufficient cpu".into(),
        is_for_own_group: false,
    };
    let steps = [RolloutStep::HandOver(allocs[1].0), RolloutStep::Succeed];
    let plan = Plan {
        leader_epoch: state.leader_epoch.expect("begun").epoch,
        seq: 2,
        items: vec![item],
        stops: vec![PlanStop { alloc: allocs[0].0, reason: StopReason::ScaledDown }],
        updates: vec![PlanUpdate { alloc: allocs[1].0, version }],
        steps: steps.map(|step| PlanStep { job: web.clone(), version, seen: state.revision, step }).into(),
        waits: vec![wait],
    };
    let lost = Kind::NodeLiveness(vec![LivenessChange { node, generation, liveness: Liveness::Down }]);
    let kinds = vec![
        Kind::EstablishLeadership { server: ServerId(2), boot_nonce: 3, cluster_epoch: INCARNATION },
        put(job("more", 3)),
        Kind::ApplyPlan(plan),
        reports(AllocState::Running),
        reports(AllocState::Failed),
        reports(AllocState::Stopped),
        Kind::PutHealth { healthy: allocs.iter().map(|(id, _)| *id).collect() },
        lost,
        Kind::RegisterNode {
            identity: identity(node.0),
            reported: held(allocs[0].0.0, AllocState::Running),
            seen: None,
        },
        Kind::RegisterNode { identity: identity(3), reported: held(77, AllocState::Running), seen: None },
        Kind::NodeEligibility { node, eligibility: Eligibility::Cordoned },
        put(job("web", 1)),
        Kind::RestartJob { key: web.clone(), group: None, at_once: false },
        Kind::ChangeDeployment { key: web.clone(), version: None, action: DeploymentAction::Fail },
        Kind::StopJob { key: web.clone(), purge: false },
        Kind::StopJob { key: web, purge: true },
        Kind::PutSettings(Settings::default()),
        Kind::Gc(Gc { allocs: allocs.iter().map(|(id, _)| *id).collect() }),
    ];
    kinds.into_iter().enumerate().map(with_request).collect()
}

/// Returns the command at this position of a sequence. Every second command has a request ID.
fn with_request((number, kind): (usize, Kind)) -> Command {
    Command {
        now: Timestamp(2_000 + number as u64 * 1_000),
        request: if number % 2 == 1 { RequestId(number as u128) } else { RequestId::default() },
        actor: "me".into(),
        source: String::new(),
        kind,
    }
}
