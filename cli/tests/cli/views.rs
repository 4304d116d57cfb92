//! Fixtures for the responses of the scripted server.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::{AllocId, JobKey, JobVersion, NodeId, Revision};
use proto::model::{
    AllocState, DeploymentStatus, Event, EventKind, ExitReason, JobType, Severity, Subject, TaskExit,
};
use proto::time::Timestamp;
use proto::view::{
    AllocRole, AllocView, DeploymentView, DesiredState, GroupStatus, Health, JobStatus, JobSummary,
    TaskPhaseView, TaskView,
};

/// Returns a timestamp that is formatted as `3m ago` for the duration of a test.
pub fn three_minutes_ago() -> Timestamp {
    Timestamp(proto::time::now().0 - 181_000)
}

pub fn summary(name: &str, health: Health) -> JobSummary {
    JobSummary {
        updated: None,
        next_at: None,
        namespace: "default".into(),
        name: name.into(),
        kind: JobType::Service,
        version: JobVersion(1),
        health,
        desired: 1,
        running: 1,
        healthy: u32::from(health == Health::Healthy),
        down_since: None,
        message: String::new(),
        origin: None,
        runs: None,
    }
}

/// Returns a job with a single group that is named after the job.
pub fn job(name: &str, health: Health, revision: u64, allocs: Vec<AllocView>) -> JobStatus {
    let summary = summary(name, health);
    let group = GroupStatus {
        desired: summary.desired,
        running: allocs.iter().filter(|alloc| alloc.state == AllocState::Running).count() as u32,
        healthy: summary.healthy,
        complete: allocs.iter().filter(|alloc| alloc.state == AllocState::Complete).count() as u32,
        ..GroupStatus::default()
    };
    JobStatus {
        summary,
        created_at: three_minutes_ago(),
        submitted_at: three_minutes_ago(),
        revision: Revision(revision),
        images: BTreeMap::new(),
        deployment: deployment(name),
        rolled_back: None,
        rollback_target: None,
        parameters: BTreeMap::new(),
        colocation: None,
        volume_note: None,
        routes: Vec::new(),
        uid: None,
        warnings: Vec::new(),
        groups: BTreeMap::from([(name.to_owned(), group)]),
        allocs,
        recent_runs: Vec::new(),
        unknown_allocs: Vec::new(),
        failed_starts: Vec::new(),
    }
}

/// Returns a first deployment, which is not health-gated.
pub fn deployment(job: &str) -> DeploymentView {
    DeploymentView {
        namespace: "default".into(),
        job: job.into(),
        version: JobVersion(1),
        status: DeploymentStatus::Running,
        message: String::new(),
        health_gated: false,
        started_at: three_minutes_ago(),
        ended_at: None,
        fallback: None,
        rollback_of: None,
        failure: None,
        notes: Vec::new(),
        awaiting_promotion: false,
        serving: false,
        groups: BTreeMap::new(),
    }
}

pub fn alloc(job: &str, index: u32, state: AllocState) -> AllocView {
    AllocView {
        next_at: None,
        id: AllocId(u64::from(index) + 1),
        name: format!("{job}.{index}"),
        namespace: "default".into(),
        job: job.into(),
        version: JobVersion(1),
        group: job.into(),
        index,
        role: AllocRole::Occupant,
        replication_role: None,
        canary: false,
        held: false,
        node: NodeId(1),
        node_name: "n1".into(),
        desired: DesiredState::Run,
        stop_reason: String::new(),
        state,
        healthy: false,
        lost: false,
        draining: false,
        created_at: three_minutes_ago(),
        ended_at: state.is_terminal().then(three_minutes_ago),
        ports: BTreeMap::new(),
        addresses: BTreeMap::new(),
        replaces: None,
        replacements: 0,
        reserved: Default::default(),
        next: String::new(),
        tasks: vec![task(job, TaskPhaseView::Running)],
    }
}

pub fn healthy(job: &str, index: u32) -> AllocView {
    AllocView { healthy: true, ..alloc(job, index, AllocState::Running) }
}

pub fn task(name: &str, phase: TaskPhaseView) -> TaskView {
    TaskView {
        name: name.into(),
        phase,
        attempt: 1,
        restart_attempt: 1,
        max_attempts: Some(4),
        pid: (phase == TaskPhaseView::Running).then_some(4711),
        started_at: Some(three_minutes_ago()),
        next_start_at: None,
        last_exit: None,
        last_exit_text: String::new(),
        oom_kills: None,
        health: None,
        usage: None,
        pull: None,
    }
}

/// Returns an allocation that failed with exit code 7 on its fourth attempt.
pub fn failed(job: &str, index: u32) -> AllocView {
    let exit = TaskExit {
        reason: ExitReason::Exit(7),
        at: three_minutes_ago(),
        ran: Duration::from_secs(2),
        tail: "starting\nno database\n".into(),
    };
    let task =
        TaskView { attempt: 4, restart_attempt: 4, last_exit: Some(exit), ..task(job, TaskPhaseView::Ended) };
    AllocView { tasks: vec![task], ..alloc(job, index, AllocState::Failed) }
}

pub fn event(revision: u64, ordinal: u32, severity: Severity, message: &str) -> Event {
    let mut subject = Subject::job(&JobKey::new("default", "web"));
    (subject.group, subject.index) = (Some("web".into()), Some(0));
    Event {
        revision: Revision(revision),
        ordinal,
        time: Timestamp(1_700_000_000_125),
        kind: EventKind::TaskExited,
        severity,
        subject,
        reason: proto::model::Reason::Exit,
        message: message.into(),
        tail: String::new(),
    }
}
