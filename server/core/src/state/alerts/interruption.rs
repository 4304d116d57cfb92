//! The latest reboot of a node or restart of its Docker daemon. One alert reports it for all jobs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proto::ids::{AllocId, NodeId, Revision};
use proto::model::{
    Alert, AlertKind, Desired, ExitReason, Liveness, NodeIdentity, TaskExit, TaskPhase, TaskStatus,
};
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::{Alloc, NodeRecord, State};

/// Interruptions that are less than this apart count as a loop, and reports of an older one are ignored.
const LOOP_GAP: Duration = Duration::from_mins(15);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interruption {
    /// An [interruption](ExitReason::is_interruption).
    pub reason: ExitReason,
    /// When the servers learned of it.
    pub at: Timestamp,
    revision: Revision,
    /// The number of interruptions in quick succession, including this one.
    pub in_a_row: u32,
    pub allocs: BTreeSet<AllocId>,
    /// The allocations whose slots have not been healthy since.
    pub unrecovered: BTreeSet<AllocId>,
    /// The loss of the node was notified while it was rebooting.
    pub follows_loss: bool,
    /// An alert has recorded the interruption, and so will notify of it.
    pub is_reported: bool,
}

impl Interruption {
    #[must_use]
    pub fn cause_id(&self) -> String {
        format!("{}: {}", AlertKind::NodeRestarted.as_str(), self.revision)
    }
}

impl Alloc {
    /// Returns whether the agent delays all tasks after an interruption, for example until a dependency is healthy.
    #[must_use]
    pub fn awaits_resumption(&self) -> bool {
        self.tasks.iter().any(TaskStatus::is_resuming)
            && self.tasks.iter().all(|task| matches!(task.phase, TaskPhase::Waiting | TaskPhase::Ended))
    }
}

impl State {
    /// Records a reboot that is not part of a maintenance. Must be called before the registration is applied.
    pub(in crate::state) fn track_boot(&mut self, identity: &NodeIdentity) {
        let Some(node) = self.nodes.get(&identity.id).cloned() else { return };
        if node.identity.boot_id == identity.boot_id
            || self.is_absence_planned(&node, self.now)
            || self.awaits_report(&node)
        {
            return;
        }
        let is_loss = |alert: &Arc<Alert>| {
            let is_own = alert.kind == AlertKind::NodeLost && alert.node.as_ref() == Some(&identity.name);
            (is_own || alert.kind == AlertKind::MassLoss) && alert.notification_count > 0
        };
        let follows_loss = node.liveness == Liveness::Down && self.alerts.open.values().any(is_loss);
        let running = self.allocs_on(&node).filter(|it| !it.is_terminal() && it.desired == Desired::Run);
        let allocs: BTreeSet<AllocId> = running.map(|it| it.id).collect();
        let interruption = Interruption {
            unrecovered: allocs.clone(),
            allocs,
            follows_loss,
            is_reported: follows_loss,
            ..self.next_interruption(&node, ExitReason::NodeRebooted)
        };
        self.put_interruption(identity.id, interruption);
    }

    /// Adds an interrupted allocation to its node's interruption, or begins a new one.
    pub(in crate::state) fn track_interruption(&mut self, alloc: &Alloc, exit: &TaskExit) {
        let Some(node) = self.nodes.get(&alloc.node) else { return };
        if alloc.desired != Desired::Run || self.now.since(exit.at) >= LOOP_GAP {
            return;
        }
        let is_same = |known: &&Interruption| match exit.reason {
            // The report of a fenced allocation counts only after its fence has expired.
            ExitReason::NodeRebooted => {
                known.unrecovered.contains(&alloc.id) || self.now.since(known.at) < LOOP_GAP
            }
            // The attempt began before the known interruption.
            _ => self.now.since(known.at) < LOOP_GAP.min(exit.ran.saturating_add(self.now.since(exit.at))),
        };
        let known = node.interruption.as_deref().filter(is_same).cloned();
        let mut interruption = known.unwrap_or_else(|| self.next_interruption(node, exit.reason.clone()));
        interruption.allocs.insert(alloc.id);
        interruption.unrecovered.insert(alloc.id);
        self.put_interruption(alloc.node, interruption);
    }

    /// Records that an allocation is healthy, which is also the recovery of the allocation that it replaces.
    pub(in crate::state) fn track_recovery(&mut self, alloc: &Alloc) {
        for id in [alloc.id].into_iter().chain(alloc.previous) {
            if let Some(node) = self.allocs.get(id).map(|it| it.node)
                && let Some(known) = self.nodes.get(&node).and_then(|it| it.interruption.as_ref())
                && known.unrecovered.contains(&id)
                && let Some(mut node) = self.nodes.get_mut(&node)
                && let Some(interruption) = &mut node.interruption
            {
                Arc::make_mut(interruption).unrecovered.remove(&id);
            }
        }
    }

    /// Marks the interruption that a stored alert contains as reported.
    pub(super) fn track_reported_interruption(&mut self, alert: &Alert) {
        let name = alert.node.as_deref().filter(|_| alert.kind == AlertKind::NodeRestarted);
        if let Some(node) = name.and_then(|name| self.nodes.named(name).next())
            && let Some(known) =
                node.interruption.as_deref().filter(|it| alert.causes.contains_key(&it.cause_id()))
        {
            self.put_interruption(node.identity.id, Interruption { is_reported: true, ..known.clone() });
        }
    }

    fn next_interruption(&self, node: &NodeRecord, reason: ExitReason) -> Interruption {
        let earlier = node.interruption.as_ref().filter(|it| self.now.since(it.at) < LOOP_GAP);
        Interruption {
            reason,
            at: self.now,
            revision: self.revision,
            in_a_row: earlier.map_or(1, |it| it.in_a_row.saturating_add(1)),
            allocs: BTreeSet::new(),
            unrecovered: earlier.map(|it| it.unrecovered.clone()).unwrap_or_default(),
            follows_loss: false,
            is_reported: false,
        }
    }

    fn put_interruption(&mut self, node: NodeId, interruption: Interruption) {
        if let Some(mut node) = self.nodes.get_mut(&node) {
            node.interruption = Some(Arc::new(interruption));
        }
    }
}
