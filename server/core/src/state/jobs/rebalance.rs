//! The moves that `minijob rebalance` has requested for a job, and the reasons why a group cannot move.

use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::Group;
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::codec::rows;
use crate::state::{Alloc, JobRecord, State};

/// The latest rebalance of a job. It stays after it has ended, so that clients can read its result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebalance {
    /// The moves, by the allocation that is replaced.
    #[serde(with = "rows")]
    pub moves: imbl::OrdMap<AllocId, Move>,
    /// When the rebalance began or a move last completed.
    pub progress_at: Option<Timestamp>,
    /// Why the remaining moves were canceled.
    pub failure: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub group: String,
    pub index: u32,
    pub from: NodeId,
    pub to: NodeId,
    /// The old allocation has stopped, and the new one has been healthy for `migrate.min_healthy_time`.
    pub is_done: bool,
}

impl Move {
    #[must_use]
    pub fn new(alloc: &Alloc, to: NodeId) -> Self {
        Self { group: alloc.group.to_string(), index: alloc.index, from: alloc.node, to, is_done: false }
    }
}

impl Rebalance {
    /// Returns the moves that have neither completed nor been canceled.
    pub fn pending(&self) -> impl Iterator<Item = (&AllocId, &Move)> {
        self.moves.iter().take_while(|_| self.failure.is_none()).filter(|(_, it)| !it.is_done)
    }

    #[must_use]
    pub fn is_active(&self) -> bool {
        self.progress_at.is_some() && self.pending().next().is_some()
    }

    /// Returns the node of an allocation's pending move.
    #[must_use]
    pub fn target_of(&self, alloc: AllocId) -> Option<NodeId> {
        self.moves.get(&alloc).filter(|it| !it.is_done && self.failure.is_none()).map(|it| it.to)
    }
}

/// Why a rebalance leaves the allocations of a group on their nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    Data,
    Deployment,
    /// A drain, a changed template or another rebalance is replacing allocations.
    Rollout,
    Unhealthy,
    /// A batch allocation of the colocated job is running.
    Batch,
    /// A move interrupts the service for this reason. The user can allow that.
    Downtime(String),
}

impl Obstacle {
    #[must_use]
    pub const fn blocks(&self, allow_downtime: bool) -> bool {
        !(allow_downtime && matches!(self, Self::Downtime(_)))
    }

    /// Returns the reason and the next step, as a clause that follows "because".
    #[must_use]
    pub fn describe(&self, job: &JobKey) -> String {
        match self {
            Self::Data => "its volumes are on that node; see `minijob volume move --help`".to_owned(),
            Self::Deployment => {
                format!("the job's deployment is unfinished; see `minijob deployment status {job}`")
            }
            Self::Rollout => "allocations of the job are being replaced; try again afterward".to_owned(),
            Self::Unhealthy => format!("not all copies are healthy; see `minijob status {job}`"),
            Self::Batch => "a batch group of the job is running; try again afterward".to_owned(),
            Self::Downtime(reason) => format!(
                "a move causes downtime ({reason}); accept that with `minijob rebalance {job} --allow-downtime`"
            ),
        }
    }
}

impl JobRecord {
    /// Returns the groups that a rebalance considers: the services of a job that is not stopped.
    pub fn service_groups(&self) -> impl Iterator<Item = (&String, &Group)> {
        let groups = self.current().job.groups.iter().map(|(name, spec)| (name, &**spec));
        groups.filter(|(_, spec)| !self.stopped && !spec.kind.is_batch() && !spec.kind.is_per_node())
    }

    /// Returns why a move of one of the group's allocations interrupts its service, if it does.
    #[must_use]
    pub fn downtime_reason(&self, group: &str) -> Option<String> {
        let job = &self.current().job;
        let spec = job.groups.get(group)?;
        if job.colocate {
            return Some("a colocated job stops as a whole".to_owned());
        }
        if spec.services.is_empty() && spec.reserved_ports().next().is_some() {
            return Some("clients reach its static port at the node's address".to_owned());
        }
        let is_irreplaceable = spec.count as usize <= self.done_count(group) + 1 || spec.has_fence();
        spec.stop_first_reason().filter(|_| is_irreplaceable).map(|reason| reason.to_string())
    }
}

impl State {
    /// Returns why the allocations of a service group cannot move now. In a colocated job, all groups count.
    #[must_use]
    pub fn move_obstacle(&self, record: &JobRecord, group: &str) -> Option<Obstacle> {
        let current = record.current();
        let is_affected = |name: &str| name == group || current.job.colocate;
        let is_included = |it: &&Alloc| !it.lost && (*it.group == *group || record.is_colocated(it));
        let live: Vec<_> = self.live_allocs(record).filter(is_included).collect();
        let is_degraded = |(name, spec): (&String, &Group)| {
            let healthy = self.active_allocs(record, name).filter(|it| it.healthy).count();
            is_affected(name) && healthy + record.done_count(name) < spec.count as usize
        };
        let is_replaced =
            |it: &&Alloc| !it.is_active() || !it.is_occupant() || self.nodes.is_draining(it.node);
        if live.iter().any(|it| record.is_tied_to_data(it)) || record.colocated_data().next().is_some() {
            Some(Obstacle::Data)
        } else if (current.deployment.is_gated() && !current.deployment.is_successful())
            || live.iter().any(|it| !current.has_spec_of(it))
        {
            Some(Obstacle::Deployment)
        } else if record.rebalance.is_active() || live.iter().any(is_replaced) {
            Some(Obstacle::Rollout)
        } else if record.service_groups().any(is_degraded)
            || self.slot_hold(record, group, None, self.now).is_some()
        {
            Some(Obstacle::Unhealthy)
        } else if live.iter().any(|it| record.spec_of(it).is_some_and(|spec| spec.kind.is_batch())) {
            Some(Obstacle::Batch)
        } else {
            record.downtime_reason(group).map(Obstacle::Downtime)
        }
    }
}
