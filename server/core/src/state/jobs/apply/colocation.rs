//! Moves a colocated job to another node, and refuses the commands that would split it.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::ids::{JobKey, NodeId};
use proto::model::{EventKind, Job, Reason, StopReason, Subject};

use crate::state::history::events::EventDraft;
use crate::state::{
    Alloc, Changes, JobRecord, MoveCause, Rejection, Restarting, State, VersionRecord, reruns_after_move,
};

impl State {
    /// Makes `to` the job's node and stops its allocations. Does nothing if `cause` no longer applies.
    pub(in crate::state) fn move_job(
        &mut self,
        key: &JobKey,
        to: NodeId,
        cause: MoveCause,
        changes: &mut Changes,
    ) {
        let Some(before) = self.jobs.get(key).cloned() else { return };
        let Some(from) = before.node.filter(|from| *from != to) else { return };
        let is_up = |node| self.nodes.is_up(node);
        let (reason, why) = match cause {
            MoveCause::NodeLost if is_up(from) => return,
            MoveCause::Drain if !self.nodes.is_draining(from) => return,
            MoveCause::Rebalance => (StopReason::Rebalanced, "is being rebalanced"),
            MoveCause::NodeLost => (StopReason::NodeLost, "is down"),
            MoveCause::Drain => (StopReason::Drained, "is draining"),
            MoveCause::Constraints => (StopReason::Replaced, "does not meet its constraints"),
            MoveCause::NewVersion => {
                (StopReason::Replaced, "is unavailable, and only the new version fits elsewhere")
            }
            MoveCause::Volumes => (StopReason::NodeUnsuitable, "does not hold its volumes"),
            MoveCause::Start | MoveCause::StartFailure => (StopReason::NodeUnsuitable, "cannot start it"),
        };
        if !is_up(to) || before.data_nodes().iter().any(|node| *node != to) {
            return;
        }
        let (from_name, to_name) = (self.node_name(from), self.node_name(to));
        let text = format!("job `{key}` moves from {from_name} to {to_name}, because {from_name} {why}");
        let event = EventDraft::warning(EventKind::JobUpdated, Subject::job(key), text);
        self.record(changes, event.reason(Reason::Moved));

        let allocs: Vec<Alloc> =
            self.live_allocs(&before).filter(|alloc| before.is_colocated(alloc)).cloned().collect();
        // A lost allocation is stopped when its node returns.
        allocs.iter().filter(|it| !it.lost).for_each(|alloc| self.request_stop(alloc.id, reason, changes));
        if let Some(record) = self.jobs.get_mut(key) {
            record.node = Some(to);
            prepare_slots(record, &allocs, cause);
        }
        self.record_progress(key);
        self.invalidate_steps(key);
        changes.freed_nodes.insert(from);
    }

    /// Sets or clears the job's node after a new version has turned `colocate` on or off.
    pub(super) fn sync_job_node(&mut self, key: &JobKey) {
        let Some(record) = self.jobs.get(key) else { return };
        let first_node = || {
            let live = self.live_allocs(record);
            live.filter(|alloc| record.is_colocated(alloc)).min_by_key(|it| it.lost).map(|it| it.node)
        };
        let node = record.current().job.colocate.then(|| record.node.or_else(first_node)).flatten();
        if let Some(record) = self.jobs.get_mut(key) {
            record.node = node;
        }
    }

    /// Refuses a colocated version of a job whose allocations or volumes are on several nodes.
    pub(in crate::state) fn reject_if_spread(&self, record: &JobRecord, job: &Job) -> Option<Rejection> {
        if !job.colocate {
            return None;
        }
        let (mut next, current) = (record.clone(), record.current().as_ref());
        let version = current.version.next();
        let job = Arc::new(job.clone());
        next.versions.push(Arc::new(VersionRecord { version, job, ..current.clone() }));
        let nodes: BTreeSet<NodeId> = self.colocated_allocs(&next).map(|alloc| alloc.node).collect();
        self.reject_if_data_spread(&next).or_else(|| {
            let key = &record.key;
            let hint = format!("run `minijob stop {key}`, and submit the job again when it has stopped");
            self.reject_several(key, "it runs on", &nodes).map(|rejection| rejection.hint(hint))
        })
    }

    /// Refuses a command after which a colocated job would be `record` and have volumes on several nodes.
    pub(in crate::state) fn reject_if_data_spread(&self, record: &JobRecord) -> Option<Rejection> {
        let key = &record.key;
        let hint = format!("bring the volumes of `{key}` to one node with `minijob volume move`");
        self.reject_several(key, "its volumes would be on", &record.data_nodes()).map(|it| it.hint(hint))
    }

    fn reject_several(&self, key: &JobKey, subject: &str, nodes: &BTreeSet<NodeId>) -> Option<Rejection> {
        let names: Vec<String> = nodes.iter().map(|node| self.node_name(*node)).collect();
        let message = format!("job `{key}` sets `colocate`, but {subject} {}", names.join(", "));
        (nodes.len() > 1).then(|| Rejection::refused(message))
    }
}

/// Prepares the slots for the start on another node. `allocs` are the allocations on the previous node.
fn prepare_slots(record: &mut JobRecord, allocs: &[Alloc], cause: MoveCause) {
    let job = record.current().job.clone();
    let is_afresh = record.starts_afresh(cause);
    for (name, _) in job.groups.iter().filter(|(name, spec)| reruns_after_move(&job, name, spec)) {
        // The fallback may not be allowed on the new node.
        if is_afresh
            && record.current().deployment.keeps_fallback()
            && let Some(progress) = record.deployment_mut().groups.get_mut(name)
        {
            (progress.refill, progress.slots) = (None, Default::default());
        }

        // A restarted slot does not wait for its dependencies. The first start of a new version must wait for its steps.
        let occupants = allocs.iter().filter(|it| *it.group == **name && it.is_occupant());
        let restarted: Vec<&Alloc> = occupants.filter(|it| record.matches_slot(it)).collect();

        let group = record.groups.entry(name.clone()).or_default();
        if is_afresh {
            group.reset();
        } else {
            group
                .restarts
                .extend(restarted.iter().map(|it| (it.index, Restarting { last: it.id, node: it.node })));
        }
    }
}
