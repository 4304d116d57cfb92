//! The rules by which every cell is judged, and the cells that cannot meet one.

use std::fmt;

use super::stack::SLOW_START;
use super::{Cell, Part, Way};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// If probes fail for a minute, an alert names the cause, and `status` does not say healthy.
    Reported,
    /// If no probe fails, no alert says that a service is down.
    NoFalseAlarm,
    /// Probes succeed within 5 s after the fault ends, plus the start time of a task that the fault itself killed.
    Recovers,
    /// A stateless service is back within 30 s plus its start time, even if the fault stays.
    FailsOver,
}

/// What the clients and the on-call engineer have seen of one service. Times are seconds since the fault began.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) service: &'static str,
    pub(super) error_seconds: f64,
    /// The starts of the first and the last failed probe.
    pub(super) failed: Option<(f64, f64)>,
    /// The status just before the fault ended.
    pub(super) is_healthy: bool,
}

#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) cell: Cell,
    pub(super) ended: f64,
    pub(super) services: Vec<Seen>,
    /// The notifications of the first minute, and all of them.
    pub(super) early: Vec<String>,
    pub(super) notifications: Vec<String>,
}

/// It includes the delay of the restart policy and of the first passing check.
fn start_time(service: &str) -> f64 {
    match service {
        "slow" => SLOW_START as f64 + 10.0,
        _ => 5.0,
    }
}

impl Outcome {
    pub(super) fn violations(&self) -> Vec<(Rule, &'static str)> {
        let rules = [Rule::Reported, Rule::NoFalseAlarm, Rule::Recovers, Rule::FailsOver];
        let all = self.services.iter().flat_map(|seen| rules.map(|rule| (rule, seen)));
        let broken =
            all.filter(|(rule, seen)| !self.holds(*rule, seen) && !self.cell.is_excused(*rule, seen.service));
        broken.map(|(rule, seen)| (rule, seen.service)).collect()
    }

    fn holds(&self, rule: Rule, seen: &Seen) -> bool {
        let Seen { service, .. } = *seen;
        let Some((first, last)) = seen.failed else {
            // The text about a single copy says that its service is down.
            let copy = if service == "web" { "none" } else { service };
            let texts = [
                format!("{service} is down"),
                format!("still down: {copy}."),
                format!("\"route_failing\" \"{service}."),
            ];
            return rule != Rule::NoFalseAlarm
                || !self.notifications.iter().any(|it| texts.iter().any(|text| it.contains(text)));
        };

        match rule {
            Rule::NoFalseAlarm => true,
            Rule::Reported => {
                let is_named = self.early.iter().any(|it| self.cell.is_named_by(it));
                last - first < 60.0 || seen.error_seconds < 15.0 || (is_named && !seen.is_healthy)
            }
            Rule::Recovers => {
                let has_started = self.cell.kills_tasks() || service == "new";
                last <= self.ended + 5.0 + if has_started { start_time(service) } else { 0.0 }
            }
            Rule::FailsOver => service == "db" || last <= 30.0 + start_time(service),
        }
    }
}

impl Part {
    /// Returns the text by which an alert names a fault of this part.
    const fn cause(self) -> &'static str {
        match self {
            Self::Tasks | Self::Requests => "fails requests",
            Self::Check | Self::Database => "is unhealthy",
            Self::Dockerd | Self::Containerd => "docker on n1",
            Self::Executor => "executor on n1",
            Self::Disk => "disk ",
            Self::TunnelLink | Self::NetworkProcess => "cannot reach the services on node `n1`",
            Self::IngressProcess => "ingress",
            Self::Dns | Self::Registry => "pull",
            Self::Leader => "cannot reach server",
            Self::Agent
            | Self::Host
            | Self::ControlLink
            | Self::LeaderLink
            | Self::LinkIn
            | Self::LinkOut => "node n1 is lost",
        }
    }
}

impl Cell {
    fn is_named_by(self, alert: &str) -> bool {
        // A node behind a lossy link may keep its session, and is then reported by its peers instead.
        let is_lossy = self.part == Part::LinkIn && self.way == Way::Slow;
        alert.contains(self.part.cause()) || (is_lossy && alert.contains(Part::TunnelLink.cause()))
    }

    pub(super) fn kills_tasks(self) -> bool {
        let has_tasks = matches!(self.part, Part::Tasks | Part::Database | Part::Dockerd | Part::Host);
        (has_tasks && self.way == Way::Dead) || self.part == Part::Registry
    }

    /// `docs/design/health.md` gives the reasons.
    fn is_excused(self, rule: Rule, service: &str) -> bool {
        matches!(
            (self.part, self.way, rule, service),
            (Part::Requests | Part::Check, Way::Dead, Rule::FailsOver, "api")
                | (Part::Check, Way::Dead, Rule::Recovers, "api")
                | (Part::LinkIn, Way::Slow, Rule::FailsOver, "slow")
                | (Part::LinkIn, Way::Slow, Rule::NoFalseAlarm, "api")
        )
    }
}

/// A row of the table in the documentation.
impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "| {:?} | {:?} | {} |", self.cell.part, self.cell.way, self.cell.seconds)?;
        self.services.iter().try_for_each(|seen| write!(out, " {} |", seen.error_seconds.ceil().abs()))?;
        write!(out, " {} |", self.notifications.len())
    }
}
