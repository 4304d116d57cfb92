//! The primary of each group with a `primary` check, as the agents have reported it. Rollouts, health and alerts use this
//! record. Routing does not, because it must work without servers.

use std::time::Duration;

use proto::ids::{AllocId, NodeId};
use proto::ingress::CopyState;
use proto::model::{ReplicationRole, claimants};
use proto::names::group_name;
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::{Alloc, JobRecord, State};

/// How long an election may take. The proxy holds new connections for the same time.
pub const ELECTION_TIME: Duration = Duration::from_secs(30);
/// How long two claims may overlap, in addition to the interval of the check.
const OVERLAP_TIME: Duration = Duration::from_secs(4);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    /// The last allocation that was the only claimant. `None` if there has been none since the job was started.
    pub primary: Option<AllocId>,
    /// Set, with its start, while copies run and not exactly one of them is confirmed as the primary.
    pub fault: Option<(RoleFault, Timestamp)>,
    /// The last change of the primary that the servers had not caused.
    pub failover: Option<Failover>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoleFault {
    NoPrimary,
    MultiplePrimaries,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failover {
    /// Counts the group's failovers, so that each has a notification of its own.
    pub number: u64,
    pub at: Timestamp,
    pub from: AllocId,
    pub to: AllocId,
}

/// A [`RoleFault`] with its description.
pub struct RoleProblem {
    pub fault: RoleFault,
    pub since: Timestamp,
    /// Until this time, the fault is a normal part of a start, a switchover or a failover.
    pub tolerated_until: Timestamp,
    pub message: String,
}

impl Alloc {
    /// Returns the reported role as far as it still applies, or `None` in a group without a `primary` check.
    #[must_use]
    pub fn current_role(&self) -> Option<ReplicationRole> {
        let reported = self.replication_role?;
        if self.is_terminal() || (self.lost && !self.is_seen_as(CopyState::Reachable)) {
            return Some(ReplicationRole::Unknown);
        }
        // The other nodes report a lost copy as reachable only while it is their primary.
        Some(if self.lost { ReplicationRole::Unconfirmed } else { reported })
    }
}

impl JobRecord {
    #[must_use]
    pub fn roles(&self, group: &str) -> Option<&Roles> {
        self.group(group)?.roles.as_deref()
    }

    /// Returns whether `alloc` was the last primary of its group, and still claims that role.
    #[must_use]
    pub fn is_primary(&self, alloc: &Alloc) -> bool {
        alloc.current_role().is_some_and(ReplicationRole::claims_primary)
            && self.roles(&alloc.group).is_some_and(|roles| roles.primary == Some(alloc.id))
    }
}

impl State {
    /// Returns the [`claimants`] of a group.
    pub(in crate::state) fn claimants(&self, record: &JobRecord, group: &str) -> Vec<&Alloc> {
        let copies = || self.live_allocs(record).filter(|alloc| *alloc.group == *group);
        let roles: Vec<_> = copies().filter_map(|alloc| Some((alloc.id, alloc.current_role()?))).collect();

        // A copy can be promoted while its node has no contact with the servers.
        let seen_by_nodes = copies().find(|alloc| alloc.lost && alloc.is_seen_as(CopyState::Reachable));
        let previous = seen_by_nodes.map(|alloc| alloc.id).or_else(|| record.roles(group)?.primary);
        claimants(&roles, previous).into_iter().filter_map(|id| self.allocs.get(id)).collect()
    }

    /// Returns the only claimant of a group.
    #[must_use]
    pub fn primary_of(&self, record: &JobRecord, group: &str) -> Option<&Alloc> {
        record.roles(group)?;
        match self.claimants(record, group)[..] {
            [only] => Some(only),
            _ => None,
        }
    }

    /// Returns whether a healthy primary has the group's data, so that a replica can do without its own.
    #[must_use]
    pub fn has_working_primary(&self, record: &JobRecord, group: &str) -> bool {
        let primary = self.primary_of(record, group);
        primary
            .is_some_and(|alloc| alloc.is_passing() && alloc.current_role() == Some(ReplicationRole::Primary))
    }

    /// Returns whether a draining node is about to stop its replicas. Such a node goes before one with a primary.
    pub(in crate::state) fn drains_only_replicas(&self, node: NodeId) -> bool {
        let mut allocs = self.nodes.get(&node).into_iter().flat_map(|node| self.allocs_on(node));
        let is_primary =
            |alloc: &Alloc| self.jobs.get(&alloc.job).is_some_and(|record| record.is_primary(alloc));
        self.nodes.is_draining(node)
            && allocs.all(|alloc| !alloc.is_active() || (self.drains_last(alloc) && !is_primary(alloc)))
    }

    #[must_use]
    pub fn role_problem(&self, record: &JobRecord, group: &str) -> Option<RoleProblem> {
        let roles = record.roles(group)?;
        let (fault, since) = roles.fault?;
        let spec = record.spec(group)?;
        let check = spec.primary.as_ref()?;

        let tolerance = match fault {
            // The last report of a silent node counts until that node is lost.
            RoleFault::MultiplePrimaries => {
                OVERLAP_TIME.max(self.settings.node_timeout).saturating_add(check.interval)
            }
            RoleFault::NoPrimary if roles.primary.is_some() => ELECTION_TIME,
            // The engine may first have to create or recover its data.
            RoleFault::NoPrimary => spec.update.healthy_deadline,
        };

        let name = group_name(&record.key.name, group);
        let probe = &check.probe;
        let copies: Vec<String> =
            self.claimants(record, group).iter().map(|alloc| self.describe_copy(alloc.id)).collect();
        let message = match &copies[..] {
            [] => format!("{name} has no primary: no copy passes `{probe}`"),
            [only] => format!("{name} has no confirmed primary: `{probe}` has no result for {only}"),
            _ => format!(
                "{name} has several primaries, so new connections reach none: {}",
                copies.join(" and ")
            ),
        };
        Some(RoleProblem { fault, since, tolerated_until: since.plus(tolerance), message })
    }

    #[must_use]
    pub fn describe_failover(&self, failover: &Failover) -> String {
        let from = self.describe_copy(failover.from);
        format!("the primary failed over from {from} to {}", self.describe_copy(failover.to))
    }

    /// Returns a text such as `db.0 on n1`.
    pub(in crate::state) fn describe_copy(&self, id: AllocId) -> String {
        match self.allocs.get(id) {
            Some(alloc) => format!("{} on {}", alloc.name(), self.node_name(alloc.node)),
            None => format!("allocation {id}"),
        }
    }
}
