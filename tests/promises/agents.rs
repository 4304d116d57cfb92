//! Simple agents. They know what really runs on each node, whether or not the servers know it.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::{AllocId, JobVersion, NodeId};
use proto::model::{
    AllocOrigin, AllocState, AllocStatus, CheckResult, CheckStatus, ExitReason, NodeIdentity, Resources,
    StopReason, TaskExit, TaskPhase, TaskStatus,
};
use proto::time::Timestamp;

use crate::job::{Behavior, GROUPS, Program};

const PREPARE_TIME: Duration = Duration::from_millis(200);
/// The time until a started task passes its check, fails it, or crashes.
const STARTUP_TIME: Duration = Duration::from_millis(700);
const STOP_TIME: Duration = Duration::from_millis(500);
/// Longer than the job's `progress_deadline`, and shorter than its `stop_timeout`.
const SLOW_STOP_TIME: Duration = Duration::from_secs(50);
/// The number of starts that the default restart policy allows.
const ATTEMPTS: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    Connected,
    /// The agent runs, and registers with a new leader at this time.
    Registering(Timestamp),
    /// The agent is cut off, and its lease expires at this time.
    Silent(Timestamp),
    /// The servers have marked the node as down.
    Down,
}

pub struct Node {
    pub link: Link,
    /// Whether the user has cordoned or drained the node.
    pub is_cordoned: bool,
}

impl Node {
    pub fn is_reachable(&self) -> bool {
        matches!(self.link, Link::Connected | Link::Registering(_))
    }

    pub fn is_available(&self) -> bool {
        self.is_reachable() && !self.is_cordoned
    }
}

pub fn node_id(node: usize) -> NodeId {
    NodeId(100 + node as u64)
}

pub fn identity(node: usize) -> NodeIdentity {
    NodeIdentity {
        id: node_id(node),
        name: format!("n{node}"),
        attributes: BTreeMap::from([("volume.data".into(), "rw".into())]),
        ..tests::kernel::machine(node, Resources { cpu_millis: 8000, memory_bytes: 16 << 30 })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Preparing,
    /// The allocation is on hold.
    Prepared,
    Starting,
    Healthy,
    Unhealthy,
    Backoff,
    Stopping,
    Stopped,
    Failed,
}

/// An allocation as it exists on its node.
#[derive(Clone, Debug)]
pub struct Copy {
    pub id: AllocId,
    pub node: usize,
    pub group: usize,
    pub slot: u32,
    /// The version of the last assignment. An update in place changes it, but not the program.
    pub version: JobVersion,
    pub program: Program,
    pub is_canary: bool,
    pub phase: Phase,
    pub started_at: Option<Timestamp>,
    /// Set when the servers decide to stop the copy, which may be long before its agent receives the stop.
    pub stop_reason: Option<StopReason>,
    /// Whether the node was cut off, and the copy has not been up to date on a reachable node since then.
    pub may_be_outdated: bool,
    /// When the phase ends by itself.
    pub due: Option<Timestamp>,
    pub is_reported: bool,
    since: Timestamp,
    attempt: u32,
    crashed_at: Option<Timestamp>,
    seq: u64,
}

impl Copy {
    pub fn new(alloc: &server_core::state::Alloc, program: Program, now: Timestamp) -> Self {
        Self {
            id: alloc.id,
            node: (alloc.node.0 - node_id(0).0) as usize,
            group: GROUPS.iter().position(|name| **name == *alloc.group).unwrap(),
            slot: alloc.index,
            version: alloc.version,
            program,
            is_canary: false,
            phase: Phase::Preparing,
            started_at: None,
            stop_reason: None,
            may_be_outdated: false,
            due: Some(now.plus(PREPARE_TIME)),
            is_reported: true,
            since: now,
            attempt: 0,
            crashed_at: None,
            seq: 0,
        }
    }

    pub fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Stopped | Phase::Failed)
    }

    /// Returns whether the copy has started, and the servers want it to keep running.
    pub fn is_active(&self) -> bool {
        self.started_at.is_some() && self.stop_reason.is_none() && !self.has_ended()
    }

    pub fn start(&mut self, now: Timestamp) {
        self.attempt += 1;
        self.started_at = Some(now);
        self.enter(Phase::Starting, now, Some(STARTUP_TIME));
    }

    pub fn stop(&mut self, now: Timestamp, is_slow: bool) {
        match self.phase {
            Phase::Stopping | Phase::Stopped | Phase::Failed => {}
            Phase::Preparing | Phase::Prepared | Phase::Backoff => self.enter(Phase::Stopped, now, None),
            Phase::Healthy if is_slow => self.enter(Phase::Stopping, now, Some(SLOW_STOP_TIME)),
            Phase::Starting | Phase::Healthy | Phase::Unhealthy => {
                self.enter(Phase::Stopping, now, Some(STOP_TIME));
            }
        }
    }

    /// Enters the next phase if the current one is over.
    pub fn advance(&mut self, now: Timestamp) {
        if self.due.is_none_or(|due| due > now) {
            return;
        }
        match (self.phase, self.program.behavior()) {
            (Phase::Preparing, _) => self.enter(Phase::Prepared, now, None),
            (Phase::Starting, Behavior::Good) => self.enter(Phase::Healthy, now, None),
            (Phase::Starting, Behavior::Sick) => self.enter(Phase::Unhealthy, now, None),
            (Phase::Starting, Behavior::Crash) => {
                self.crashed_at = Some(now);
                if self.attempt == ATTEMPTS {
                    self.enter(Phase::Failed, now, None);
                } else {
                    self.enter(Phase::Backoff, now, Some(Duration::from_secs(1 << (self.attempt - 1))));
                }
            }
            (Phase::Backoff, _) => self.start(now),
            _ => self.enter(Phase::Stopped, now, None),
        }
    }

    fn enter(&mut self, phase: Phase, now: Timestamp, lasts: Option<Duration>) {
        self.phase = phase;
        self.since = now;
        self.due = lasts.map(|lasts| now.plus(lasts));
        self.is_reported = false;
    }

    pub fn report(&mut self) -> AllocStatus {
        let (state, phase, check) = match self.phase {
            Phase::Preparing => (AllocState::Pending, TaskPhase::Waiting, None),
            Phase::Prepared => (AllocState::Prepared, TaskPhase::Waiting, None),
            Phase::Starting => (AllocState::Running, TaskPhase::Running, Some(CheckStatus::Starting)),
            Phase::Healthy => (AllocState::Running, TaskPhase::Running, Some(CheckStatus::Passing)),
            Phase::Unhealthy => (AllocState::Running, TaskPhase::Running, Some(CheckStatus::Failing)),
            Phase::Backoff => (AllocState::Running, TaskPhase::Backoff(self.due.unwrap()), None),
            Phase::Stopping => (AllocState::Stopping, TaskPhase::Stopping, None),
            Phase::Stopped => (AllocState::Stopped, TaskPhase::Ended, None),
            Phase::Failed => (AllocState::Failed, TaskPhase::Ended, None),
        };
        let crash = |at| TaskExit { reason: ExitReason::Exit(1), at, ran: STARTUP_TIME, tail: String::new() };
        let task = TaskStatus {
            name: GROUPS[self.group].into(),
            attempt: self.attempt,
            restart_attempt: self.attempt + u32::from(self.phase == Phase::Backoff),
            max_attempts: Some(ATTEMPTS),
            pid: u32::from(phase == TaskPhase::Running),
            phase,
            started_at: self.started_at,
            last_exit: self.crashed_at.map(crash),
            health: check.map(|status| CheckResult { status, since: self.since, message: String::new() }),
            templates_changed: false,
            kept_volumes: Vec::new(),
            oom_kills: None,
        };
        self.seq += 1;
        self.is_reported = true;
        let (job, group) = (crate::job::key(), GROUPS[self.group].into());
        let origin =
            AllocOrigin { job, group, index: self.slot, version: self.version, fence: None, volumes: vec![] };
        AllocStatus {
            origin: Some(Box::new(origin)),
            ..AllocStatus::new(self.id, self.seq, state, vec![task])
        }
    }
}

impl std::fmt::Display for Copy {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { slot, node, version, program, phase, .. } = self;
        let canary = if self.is_canary { " canary" } else { "" };
        write!(out, "{}.{slot} v{version}{canary} on n{node}: {program} {phase:?}", GROUPS[self.group])
    }
}
