//! Labels for states. Each has an icon and a word, so that no state is shown by color alone.

use std::fmt;

use askama::Template;
use proto::model::{AllocState, DeploymentStatus, Eligibility, Health, Liveness, RunStatus, Severity};
use proto::text::count;
use proto::view::{AllocView, NodeView, ServerList};

/// How a state should be read. Its text form is a CSS class and the name of an icon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    Good,
    /// In progress.
    Busy,
    Warn,
    Bad,
    /// Stopped or of no consequence.
    Idle,
}

impl fmt::Display for Tone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Good => "good",
            Self::Busy => "busy",
            Self::Warn => "warn",
            Self::Bad => "bad",
            Self::Idle => "idle",
        })
    }
}

#[derive(Debug, Template)]
#[template(
    ext = "html",
    source = r##"<span class="badge {{ tone }}"><svg class="icon"><use href="#{{ tone }}"/></svg>{{ label }}</span>"##
)]
pub struct Badge {
    pub tone: Tone,
    pub label: String,
}

impl Badge {
    pub fn new(tone: Tone, label: &str) -> Self {
        Self { tone, label: label.to_owned() }
    }

    pub fn health(health: &Health) -> Self {
        match health {
            Health::Failing => Self::new(Tone::Bad, "failing"),
            Health::Waiting => Self::new(Tone::Warn, "waiting"),
            Health::Unknown => Self::new(Tone::Warn, "unknown"),
            Health::Pending => Self::new(Tone::Busy, "pending"),
            Health::Healthy => Self::new(Tone::Good, "healthy"),
            Health::Complete => Self::new(Tone::Good, "complete"),
            Health::Stopped => Self::new(Tone::Idle, "stopped"),
        }
    }

    pub fn deployment(status: &DeploymentStatus) -> Self {
        let tone = match status {
            DeploymentStatus::Running => Tone::Busy,
            DeploymentStatus::Paused | DeploymentStatus::RolledBack => Tone::Warn,
            DeploymentStatus::Successful => Tone::Good,
            DeploymentStatus::Failed => Tone::Bad,
            DeploymentStatus::Superseded => Tone::Idle,
        };
        Self::new(tone, status.as_str())
    }

    pub fn run(status: &RunStatus) -> Self {
        let tone = match status {
            RunStatus::Succeeded => Tone::Good,
            RunStatus::Failed | RunStatus::Lost => Tone::Bad,
            RunStatus::Canceled | RunStatus::Skipped | RunStatus::Missed => Tone::Warn,
            RunStatus::Queued | RunStatus::Pending | RunStatus::Running => Tone::Busy,
        };
        Self::new(tone, status.as_str())
    }

    pub fn severity(severity: &Severity) -> Self {
        let tone = match severity {
            Severity::Info => Tone::Idle,
            Severity::Warning => Tone::Warn,
            Severity::Critical => Tone::Bad,
        };
        Self::new(tone, severity.as_str())
    }

    pub fn alloc(alloc: &AllocView) -> Self {
        let mut checks = alloc.tasks.iter().filter_map(|task| task.health.as_ref());
        let is_restarting = alloc.tasks.iter().any(|task| task.next_start_at.is_some());
        match alloc.state {
            _ if alloc.lost => Self::new(Tone::Bad, "lost"),
            AllocState::Running if is_restarting => Self::new(Tone::Bad, "restarting"),
            AllocState::Running if checks.any(|check| check.is_failing()) => {
                Self::new(Tone::Bad, "unhealthy")
            }
            AllocState::Running if alloc.has_overdue_check() => Self::new(Tone::Warn, "unknown"),
            AllocState::Running if alloc.healthy => Self::new(Tone::Good, "healthy"),
            AllocState::Complete => Self::new(Tone::Good, "complete"),
            AllocState::Failed => Self::new(Tone::Bad, "failed"),
            AllocState::Stopped => Self::new(Tone::Idle, "stopped"),
            state => Self::new(Tone::Busy, state.as_str()),
        }
    }

    pub fn node(node: &NodeView) -> Self {
        match (node.liveness, &node.drain, node.eligibility) {
            (Liveness::Down, ..) => Self::new(Tone::Bad, "down"),
            (_, Some(drain), _) if drain.complete_at.is_none() => Self::new(Tone::Busy, "draining"),
            (_, Some(_), _) => Self::new(Tone::Idle, "drained"),
            (_, None, Eligibility::Cordoned) => Self::new(Tone::Warn, "cordoned"),
            (_, None, Eligibility::Eligible) => Self::new(Tone::Good, "up"),
        }
    }
}

/// How many servers respond, and how many more may fail.
#[derive(Debug)]
pub struct Quorum {
    pub reachable: usize,
    pub voters: usize,
    pub badge: Badge,
}

impl Quorum {
    pub fn of(servers: &ServerList) -> Self {
        let voters = servers.items.iter().filter(|server| server.voter).count();
        let reachable = servers.items.iter().filter(|server| server.voter && server.reachable).count();
        let badge = match reachable.checked_sub(voters / 2 + 1) {
            None => Badge::new(Tone::Bad, "no quorum"),
            Some(0) if reachable == voters => Badge::new(Tone::Idle, "no redundancy"),
            Some(0) => Badge::new(Tone::Warn, "cannot lose another server"),
            Some(spare) => Badge::new(Tone::Good, &format!("can lose {}", count(spare, "server"))),
        };
        Self { reachable, voters, badge }
    }
}
