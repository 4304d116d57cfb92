//! An empty slot of a service keeps its capacity on the node with its data, except against a higher priority.

use proto::ids::{JobKey, NodeId};
use proto::model::{Group, JobType};
use server_core::state::{JobRecord, State};

use super::capacity::ClusterCapacity;
use super::reconcile::SlotRequest;
use super::rules::Rules;
use super::{Placement, volumes};

pub struct Holds<'s> {
    state: &'s State,
    /// The jobs that hold nothing yet, lowest priority first.
    pending: Vec<&'s JobRecord>,
    pub held: Vec<(JobKey, NodeId, Group)>,
}

impl<'s> Holds<'s> {
    pub fn new(state: &'s State) -> Self {
        let mut pending: Vec<&JobRecord> = state.jobs.values().map(AsRef::as_ref).collect();
        pending.sort_by_key(|record| record.current().job.priority);
        Self { state, pending, held: Vec::new() }
    }

    /// Subtracts the capacity that other jobs hold against this job.
    pub fn begin_job(&mut self, record: &JobRecord, capacities: &mut [&mut ClusterCapacity]) {
        let priority = record.current().job.priority;
        while let Some(holder) = self.pending.pop_if(|it| it.current().job.priority >= priority) {
            self.hold(holder, &[], capacities);
        }

        self.release(record, capacities);
    }

    pub fn release(&mut self, record: &JobRecord, capacities: &mut [&mut ClusterCapacity]) {
        for (_, node, spec) in self.held.extract_if(.., |(job, ..)| *job == *record.key) {
            capacities.iter_mut().for_each(|capacity| capacity.give_back(node, &spec));
        }
    }

    /// Holds each empty slot of the job that fits into the first capacity.
    pub fn hold(
        &mut self,
        record: &JobRecord,
        placed: &[&Placement],
        capacities: &mut [&mut ClusterCapacity],
    ) {
        let current = record.current();
        let services =
            current.job.groups.iter().filter(|(_, spec)| spec.kind == JobType::Service && !record.stopped);

        for (group, index) in
            services.flat_map(|(name, spec)| (0..spec.count).map(move |index| (name, index)))
        {
            let Some(node) = volumes::node_of(record, group, index, current.version) else { continue };
            let slot = (record.key.as_ref().clone(), group.clone(), index);
            if !self.will_refill(record, group, index) || placed.iter().any(|it| it.slot == slot) {
                continue;
            }

            let rules = Rules::of_version(
                record,
                group,
                record.slot_version(group, index).unwrap_or(current).version,
            );
            let is_schedulable = self.state.nodes.get(&node).is_some_and(|it| it.is_schedulable());
            if is_schedulable && capacities[0].node(node).fits(&rules.group) {
                capacities.iter_mut().for_each(|capacity| capacity.take(node, &rules.group));
                self.held.push((slot.0, node, rules.group));
            }
        }
    }

    fn will_refill(&self, record: &JobRecord, group: &str, index: u32) -> bool {
        let mut allocs = record.live.iter().map(|id| self.state.allocs.get(*id).unwrap());
        let is_occupied = allocs.any(|it| *it.group == *group && it.index == index && it.holds_resources);
        let has_ended = record.group(group).is_some_and(|slots| {
            slots.done.contains(&index) || slots.failed.get(&index).is_some_and(|slot| slot.due.is_none())
        });
        !is_occupied && !has_ended
    }
}

/// Returns whether the request is for a slot that holds capacity.
pub fn is_held(record: &JobRecord, group: &str, request: &SlotRequest) -> bool {
    record.current().job.groups[group].kind == JobType::Service && request.only.is_some()
}

/// Returns whether the job's own holds apply to the group. They do not if it is a batch group or fills a held slot.
pub fn apply_to(record: &JobRecord, group: &str, requests: &[SlotRequest]) -> bool {
    let is_batch = record.current().job.groups.get(group).is_some_and(|spec| spec.kind.is_batch());
    !is_batch && !requests.iter().any(|request| is_held(record, group, request))
}
