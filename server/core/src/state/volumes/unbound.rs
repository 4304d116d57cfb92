//! The data that no slot is bound to: old copies, incomplete copies, and the volumes of purged jobs.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::ids::{JobKey, NodeId};
use proto::model::{DataId, Group, Volume, data_loss_condition};
use proto::names::alloc_name;
use serde::{Deserialize, Serialize};

use super::{BoundVolume, Slot, Volumes};
use crate::state::table::for_each_value;
use crate::state::{JobRecord, Rejection, State};

/// Data on a node that no slot is bound to. The user can delete it with `minijob volume rm`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnboundVolume {
    pub job: JobKey,
    pub slot: Slot,
    pub volume: Volume,
    pub reason: Unbound,
    /// The identity that the data had when its slot left it.
    pub id: Option<DataId>,
    /// Present if a restore has taken the data out of the volume. The copy is then named `VOLUME@TAG`.
    pub tag: Option<String>,
}

/// The reason why no slot is bound to the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unbound {
    /// The slot has moved to another node with all this data.
    Old,
    /// The slot has continued without this data, so this may be the only copy of its last writes.
    Replaced,
    /// A move to this node has not finished.
    Incomplete,
    /// A restore was given up halfway. This is either the previous data or a part of the backup.
    Uncertain,
    /// The job was purged. A new job may use the data.
    Purged,
}

impl Volumes {
    /// Returns the unbound data with this name on a node.
    #[must_use]
    pub fn unbound(&self, name: &str, node: NodeId) -> Option<&UnboundVolume> {
        self.unbound.get(&(name.to_owned(), node)).map(AsRef::as_ref)
    }

    /// Returns all unbound data, ordered by name and node.
    pub fn all_unbound(&self) -> impl Iterator<Item = (&str, NodeId, &UnboundVolume)> {
        self.unbound.iter().map(|((name, node), copy)| (name.as_str(), *node, copy.as_ref()))
    }
}

impl State {
    /// Returns the node to which the slot that left this copy is bound now.
    #[must_use]
    pub fn successor_of(&self, copy: &UnboundVolume) -> Option<NodeId> {
        let record = self.jobs.get(&copy.job)?;
        let (group, index) = &copy.slot;
        record.bound_node(group, *index)
    }

    /// Returns why an unbound copy may have data that no other copy has, even if its successor is intact.
    #[must_use]
    pub fn last_copy_risk(&self, copy: &UnboundVolume) -> Option<String> {
        let job = &copy.job;
        match copy.reason {
            Unbound::Purged => Some(format!("job `{job}` was purged")),
            Unbound::Uncertain => Some(format!("a restore of job `{job}` was given up halfway")),
            Unbound::Replaced => Some(format!("job `{job}` has gone on with other data")),
            Unbound::Old | Unbound::Incomplete if self.successor_of(copy).is_some() => None,
            Unbound::Old | Unbound::Incomplete => Some(format!("job `{job}` no longer has that volume")),
        }
    }

    /// Changes the job's `Old` copies to `Replaced`, after its current data was replaced or given up.
    ///
    /// An `Old` copy is safe to delete, because a move has carried all its data to the current volume.
    /// Without that volume's data, the old copy may be the last one.
    pub(super) fn mark_old_copies_replaced(&mut self, job: &JobKey) {
        for_each_value(&mut self.volumes.unbound, |copy| {
            if copy.job == *job && copy.reason == Unbound::Old {
                Arc::make_mut(copy).reason = Unbound::Replaced;
            }
        });
    }

    /// Protects the old copies of a volume if `condition` reports that `node` has lost its current data. The condition
    /// ends after some minutes, and the task may by then have filled the volume again.
    pub(in crate::state) fn record_data_loss(&mut self, node: NodeId, condition: &str) {
        let affected = self.volumes.all_unbound().filter(|(name, _, copy)| {
            data_loss_condition(name) == condition && self.successor_of(copy) == Some(node)
        });

        let jobs: BTreeSet<JobKey> = affected.map(|(.., copy)| copy.job.clone()).collect();
        for job in jobs {
            self.mark_old_copies_replaced(&job);
        }
    }

    /// Returns whether a released slot may start on this copy again. All released slots of its group must
    /// have been bound to `node`, because otherwise they could get each other's data.
    fn may_return_to(&self, copy: &UnboundVolume, node: NodeId) -> bool {
        let Some(released) = self.jobs.get(&copy.job).map(|record| &record.volumes.released) else {
            return false;
        };
        let mut of_group = released.iter().filter(|((group, _), _)| *group == copy.slot.0);
        copy.reason == Unbound::Replaced
            && released.contains_key(&copy.slot)
            && of_group.all(|(_, former_node)| *former_node == node)
    }

    /// Returns the released slots that have their data on `node` and no other node yet, but may not return to it.
    pub(super) fn stranded_on(&self, node: NodeId) -> BTreeSet<(JobKey, Slot)> {
        let is_waiting = |copy: &UnboundVolume| {
            let (group, index) = &copy.slot;
            self.jobs.get(&copy.job).is_some_and(|record| {
                record.volumes.released.get(&copy.slot) == Some(&node)
                    && self.occupant(record, group, *index).is_none_or(|occupant| occupant.node == node)
                    && record.active_transfer().is_none()
            })
        };

        let copies = self.volumes.all_unbound().filter(|(_, holder, copy)| {
            *holder == node && copy.reason == Unbound::Replaced && copy.tag.is_none()
        });
        let stranded = copies.filter(|(.., copy)| is_waiting(copy) && !self.may_return_to(copy, node));
        stranded.map(|(.., copy)| (copy.job.clone(), copy.slot.clone())).collect()
    }

    /// Refuses a release that would leave several slots of a group without a binding although their nodes are up.
    /// None of them could return to its data.
    #[must_use]
    pub fn reject_stranding_release(&self, record: &JobRecord, volumes: &[BoundVolume]) -> Option<Rejection> {
        let stranded = volumes.iter().filter(|bound| self.nodes.is_up(bound.node)).find(|bound| {
            let earlier = record.volumes.released.iter().map(|(slot, node)| (slot, *node));
            let mut all = volumes.iter().map(|other| (&other.slot, other.node)).chain(earlier);
            all.any(|((group, _), node)| {
                *group == bound.slot.0 && node != bound.node && self.nodes.is_up(node)
            })
        })?;

        let (key, (group, index)) = (&record.key, &stranded.slot);
        let slot = JobKey::new(&key.namespace, alloc_name(&key.name, group, *index));
        let message = format!("several copies of job `{key}` would give up data on nodes that are up");
        let hint = format!(
            "release one at a time, as in `minijob volume release {slot}`, and let it start before the next"
        );
        Some(Rejection::refused(message).hint(hint))
    }

    /// Returns the nodes on which `spec` would start with an old or incomplete copy of its data.
    #[must_use]
    pub fn nodes_with_stale_data(&self, namespace: &str, spec: &Group) -> BTreeSet<NodeId> {
        if spec.kind.is_per_node() {
            return BTreeSet::new();
        }

        let names = spec.data_volumes().map(|volume| volume.source.name().to_owned());
        let copies = names.flat_map(|name| {
            self.volumes.unbound.range((name.clone(), NodeId(0))..=(name, NodeId(u64::MAX)))
        });
        let is_stale = |node: &NodeId, copy: &UnboundVolume| {
            copy.reason != Unbound::Purged
                && copy.job.namespace == namespace
                && !self.may_return_to(copy, *node)
        };
        let stale = copies.filter(|((_, node), copy)| is_stale(node, copy));
        stale.map(|((_, node), _)| *node).collect()
    }
}
