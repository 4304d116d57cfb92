//! Records the changes of each group's primary.

use proto::ids::JobKey;
use proto::model::{Desired, EventKind, Job, ReplicationRole, Subject};
use proto::names::group_name;

use super::plans::subject_of;
use crate::state::deployment::apply::Origin;
use crate::state::history::events::EventDraft;
use crate::state::{Alloc, Changes, Failover, JobRecord, Rejection, RoleFault, Roles, RolloutReason, State};

impl State {
    /// Updates the [`Roles`] in the jobs that a command has changed. Reports, lost nodes and new versions all affect them.
    pub(in crate::state) fn track_roles(&mut self, changes: &mut Changes) {
        let mut groups = Vec::new();
        for record in changes.jobs.iter().filter_map(|key| self.jobs.get(key)) {
            for (name, spec) in &record.current().job.groups {
                // The old copies keep their roles while a deployment removes the check.
                if spec.primary.is_some() || record.roles(name).is_some() {
                    groups.push((record.key.clone(), name.clone()));
                }
            }
        }

        for (job, group) in groups {
            self.track_group_roles(&job, group, changes);
        }
    }

    fn track_group_roles(&mut self, job: &JobKey, group: String, changes: &mut Changes) {
        let Some(record) = self.jobs.get(job) else { return };
        let (roles, event) = self.next_roles(record, &group);
        if record.roles(&group) == Some(&roles) {
            return;
        }

        let has_other_fault = roles.fault != record.roles(&group).and_then(|before| before.fault);
        if let Some(record) = self.jobs.get_mut(job) {
            record.groups.entry(group.clone()).or_default().roles = Some(Box::new(roles));
        }
        // A handover in flight may stop the copy that has just become the primary.
        self.invalidate_steps(job);

        // The leader evaluates the alerts of a healthy job only after an event.
        if let Some(event) = event {
            self.record(changes, event);
        } else if has_other_fault && let Some(event) = self.fault_event(job, group) {
            self.record(changes, event);
        }
    }

    /// Describes the start of a fault, or its end without another primary.
    fn fault_event(&self, job: &JobKey, group: String) -> Option<EventDraft> {
        let record = self.jobs.get(job).filter(|record| !record.stopped)?;
        let text = match self.role_problem(record, &group) {
            Some(problem) => problem.message,
            None => {
                format!("{} is the primary again", self.describe_copy(self.primary_of(record, &group)?.id))
            }
        };

        let subject = Subject { group: Some(group), ..Subject::job(job) };
        Some(EventDraft::info(EventKind::PrimaryChanged, subject, text))
    }

    fn next_roles(&self, record: &JobRecord, group: &str) -> (Roles, Option<EventDraft>) {
        let mut roles = record.roles(group).cloned().unwrap_or_default();
        let is_restoring = record.active_transfer().is_some_and(|transfer| transfer.phase.is_restore());
        let has_copies = self.active_allocs(record, group).next().is_some();
        if record.stopped || (is_restoring && !has_copies) {
            return (Roles { primary: None, fault: None, ..roles }, None);
        }

        let claimants = self.claimants(record, group);
        let fault = self.role_fault(record, group, &claimants);
        if fault != roles.fault.map(|(known, _)| known) {
            roles.fault = fault.map(|fault| (fault, self.now));
        }

        let [new] = claimants[..] else { return (roles, None) };
        let previous = roles.primary.replace(new.id);
        if previous == Some(new.id) {
            return (roles, None);
        }

        let old = previous.and_then(|id| self.allocs.get(id));
        let event =
            match old.filter(|old| old.index != new.index && (old.lost || old.desired == Desired::Run)) {
                Some(failed) => {
                    let number = roles.failover.as_ref().map_or(1, |last| last.number + 1);
                    let failover =
                        roles.failover.insert(Failover { number, at: self.now, from: failed.id, to: new.id });
                    EventDraft::warning(
                        EventKind::PrimaryChanged,
                        subject_of(new),
                        self.describe_failover(failover),
                    )
                }
                None => {
                    let text = format!("{} is now the primary", self.describe_copy(new.id));
                    EventDraft::info(EventKind::PrimaryChanged, subject_of(new), text)
                }
            };
        (roles, Some(event))
    }

    fn role_fault(&self, record: &JobRecord, group: &str, claimants: &[&Alloc]) -> Option<RoleFault> {
        let running = || self.active_allocs(record, group).filter(|alloc| alloc.has_started());
        match claimants {
            // A lost node has its own alert, and the other nodes still reach this copy.
            [only] if only.lost || only.current_role() == Some(ReplicationRole::Primary) => None,
            [_] => Some(RoleFault::NoPrimary),
            // Other problems explain a group without running copies.
            [] if running().next().is_none() => None,
            // A deployment is adding the check, and the primary may be among the old copies.
            [] if running().any(|alloc| alloc.replication_role.is_none()) => None,
            [] => Some(RoleFault::NoPrimary),
            _ => Some(RoleFault::MultiplePrimaries),
        }
    }

    /// Returns whether `alloc` is a working primary with a replica that the deployment must replace first.
    pub(super) fn has_outdated_replica(&self, record: &JobRecord, alloc: &Alloc) -> bool {
        if !record.is_primary(alloc) || !alloc.is_passing() {
            return false;
        }

        let final_count = record.spec(&alloc.group).map_or(0, |spec| spec.count);
        self.active_allocs(record, &alloc.group)
            .filter(|other| other.id != alloc.id && other.is_occupant() && other.index < final_count)
            .any(|replica| self.needs_replacement(record, replica, RolloutReason::Deployment))
    }

    /// Refuses a lower count that would remove the primary. The engine could hand over to a copy that is leaving too, and
    /// the remaining ones may lack the last writes.
    pub(in crate::state) fn reject_removal_of_primary(
        &self,
        record: &JobRecord,
        job: &Job,
        origin: Origin,
    ) -> Option<Rejection> {
        job.groups.iter().find_map(|(name, spec)| {
            let (primary, count) = (self.primary_of(record, name)?, spec.count);
            if count == 0 || count >= record.spec(name)?.count {
                return None;
            }

            let slot = JobKey::new(&job.key.namespace, primary.name());
            if primary.index >= count {
                let message = format!("a count of {count} would remove {slot}, which is the primary");
                let hint =
                    format!("first switch over to a slot below {count}, for example with `minijob restart {slot}`");
                return Some(Rejection::refused(message).hint(hint));
            }

            // Except after `scale`, the surplus copies run until the deployment ends, so one could become the primary.
            let is_replaced = self.spec_versions(record, job).get(name) != Some(&primary.spec_version);
            if is_replaced && origin != Origin::Scale {
                let message = format!(
                    "this version replaces the primary {slot}, and a count of {count} could then remove its successor"
                );
                return Some(Rejection::refused(message).hint("first lower the count with `minijob scale`"));
            }
            None
        })
    }

    /// Refuses more members than there are nodes. An engine that lacks members may never reach its quorum, or would run
    /// without the redundancy that its user expects.
    pub(in crate::state) fn reject_if_too_few_nodes(&self, job: &Job) -> Option<Rejection> {
        let nodes = self.nodes.len();
        let is_growing = |name: &str, count: u32| {
            let old = self.jobs.get(&job.key).and_then(|record| record.spec(name));
            count > old.map_or(1, |old| old.count)
        };
        let mut replicated =
            job.groups.iter().filter(|(_, spec)| spec.primary.is_some() && spec.needs_node_per_slot());
        let (name, spec) =
            replicated.find(|(name, spec)| spec.count as usize > nodes && is_growing(name, spec.count))?;

        let name = group_name(&job.key.name, name);
        let message =
            format!("{name} needs a node for each of its {} copies, but the cluster has {nodes}", spec.count);
        Some(Rejection::refused(message).hint("add nodes first; `minijob node list` shows the current ones"))
    }
}
