//! Sends the first placement of a slot to the node on which its volumes already exist, for example from Swarm.

use std::collections::{BTreeMap, BTreeSet};

use proto::error::Error;
use proto::ids::NodeId;
use proto::model::{Group, Job, NodeIdentity, Volume};

use super::filter::cache::FeasibilityCache;
use super::filter::constraints::Constraints;
use crate::state::volumes::{BoundVolume, Slot, Unbound};
use crate::state::{JobRecord, NodeRecord, State, list_some};

const NODES_NAMED: usize = 5;
/// Limits the size of the command for a batch group with a large count.
const MAX_BOUND_SLOTS: u32 = 1000;

/// The places where a submitted job may have data that the state does not know.
pub struct DataSearch<'a> {
    state: &'a State,
    job: &'a Job,
    /// By group: each volume on each node that could run the group.
    candidates: BTreeMap<&'a str, Vec<(NodeId, &'a Volume)>>,
}

impl<'a> DataSearch<'a> {
    #[must_use]
    pub fn new(state: &'a State, job: &'a Job) -> Self {
        let record = state.jobs.get(&job.key);
        let cache = &mut FeasibilityCache::default();
        let mut candidates = BTreeMap::new();

        for (name, spec) in job.groups.iter().filter(|(_, spec)| spec.has_local_data()) {
            if spec.placement.node.is_some() || record.is_some_and(|record| has_run(record, job, name, spec))
            {
                continue;
            }
            let rules = Constraints::new(state, &job.key.namespace, spec, std::iter::empty(), cache);
            let explicit = rules.clone().only_explicit(spec);
            let may_have_data = |node: &NodeRecord| {
                let id = node.identity.id;
                let has_known_copy = spec
                    .data_volumes()
                    .any(|volume| state.volumes.unbound(volume.source.name(), id).is_some());
                let had_docker = node.has_docker_outage() || has_known_copy;
                !node.is_replaced() && (rules.allows(state, id) || (had_docker && explicit.allows(state, id)))
            };

            let nodes = state.nodes.iter().filter(|(_, node)| may_have_data(node)).map(|(id, _)| *id);
            let places = nodes.flat_map(|node| spec.data_volumes().map(move |volume| (node, volume)));
            candidates.insert(name.as_str(), places.collect());
        }
        Self { state, job, candidates }
    }

    /// Returns the volumes to look for, by node. It omits the nodes that cannot answer.
    #[must_use]
    pub fn requests(&self) -> BTreeMap<NodeId, Vec<Volume>> {
        let mut requests = BTreeMap::<NodeId, Vec<Volume>>::new();
        for (group, places) in &self.candidates {
            for (id, volume) in places {
                if self.can_answer(*id, group) {
                    requests.entry(*id).or_default().push((*volume).clone());
                }
            }
        }
        requests
    }

    /// Returns the volumes with data that the job's current version uses, and the submitted one does not.
    fn dropped_volumes(&self) -> Vec<BoundVolume> {
        let Some(record) = self.state.jobs.get(&self.job.key) else { return Vec::new() };
        let earlier = record.dropped_volumes(&record.current().job);

        let mut dropped = record.dropped_volumes(self.job);
        dropped.retain(|volume| !earlier.contains(volume));
        dropped
    }

    /// Returns each dropped volume of a running job, with the volumes that may take its place. A typo in a name has that
    /// effect. A volume that is removed together with its group is left out, unless a new group has a new volume.
    #[must_use]
    pub fn exchanged_volumes(&self) -> Vec<(BoundVolume, Vec<Volume>)> {
        let Some(record) = self.state.jobs.get(&self.job.key).filter(|record| !record.stopped) else {
            return Vec::new();
        };

        let with_successors = |dropped: BoundVolume| {
            let group = &dropped.slot.0;
            let before = record.spec(group)?;
            if !before.data_volumes().any(|old| old.source == dropped.volume.source) {
                return None;
            }

            if let Some(spec) = self.job.groups.get(group) {
                return Some((dropped, added_volumes(before, spec)));
            }

            let new_groups = self.job.groups.iter().filter(|(name, _)| record.spec(name).is_none());
            let added: Vec<Volume> = new_groups.flat_map(|(_, spec)| added_volumes(before, spec)).collect();
            (!added.is_empty()).then_some((dropped, added))
        };

        let mut dropped = self.state.bound_volumes(record);
        dropped.retain(|old| self.declared_volumes().all(|new| new.source != old.volume.source));
        dropped.into_iter().filter_map(with_successors).collect()
    }

    fn declared_volumes(&self) -> impl Iterator<Item = &Volume> {
        self.job.groups.values().flat_map(|spec| spec.volumes.values())
    }

    /// Describes the data that the job leaves behind.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let describe = |dropped: BoundVolume| {
            format!(
                "the job no longer uses its data in {} on {}; `minijob revert {}` returns to that data",
                dropped.volume.source.name(),
                self.state.node_name(dropped.node),
                self.job.key
            )
        };
        self.dropped_volumes().into_iter().map(describe).chain(self.sharing_warnings()).collect()
    }

    /// Describes the volumes that gain or lose `shared`, which frees a slot from its node or returns it there.
    fn sharing_warnings(&self) -> BTreeSet<String> {
        let mut warnings = BTreeSet::new();
        let Some(record) = self.state.jobs.get(&self.job.key) else { return warnings };
        let is_toggled = |old: &&Volume| {
            self.declared_volumes().any(|new| new.source == old.source && new.shared != old.shared)
        };

        for (group, _, node) in record.volumes.iter() {
            let Some(spec) = record.spec(group) else { continue };
            let node = self.state.node_name(node);

            for old in spec.volumes.values().filter(is_toggled) {
                let name = old.source.name();
                warnings.insert(if old.shared {
format!("{name} is no longer `shared`, so the job returns to its data on {node}, without the files on other nodes")
} else {
format!("{name} is now `shared`, so the job may start on any node, without its data on {node}; `minijob volume move` copies data")
});
            }
        }
        warnings
    }

    /// Fails if a node that [`Self::requests`] omits could have the data of a group, or newer data than the other nodes.
    fn check_omitted_nodes(&self, group: &str) -> Result<(), Error> {
        let nodes: BTreeSet<NodeId> = self.candidates[group].iter().map(|(node, _)| *node).collect();
        let has_choice = nodes.len() > 1;
        let Some(omitted) = nodes.into_iter().find(|node| has_choice && !self.can_answer(*node, group))
        else {
            return Ok(());
        };

        let name = self.state.node_name(omitted);
        let message = format!(
            "cannot look for existing volumes of job `{}` on {name}, which is down or cannot start it",
            self.job.key
        );
        Err(Error::refused(message).hint(format!(
            "if the data is not there, choose a node with `--node NAME`, or add the constraint `node.name != \"{name}\"`"
        )))
    }

    fn can_answer(&self, node: NodeId, group: &str) -> bool {
        let Some(node) = self.state.nodes.get(&node) else { return false };
        let spec = &self.job.groups[group];

        let lacks_docker =
            spec.has_containers() && node.identity.attributes.contains_key(NodeIdentity::DOCKER_ERROR);
        node.is_up() && !lacks_docker && node.start_blocker(spec).is_none()
    }

    /// Returns the bindings for the new slots. `answers` says for each examined volume whether it has files.
    ///
    /// # Errors
    /// `refused` if more nodes have data than there are slots, or if a node that may have data cannot answer.
    pub fn bindings(&self, answers: &BTreeMap<(String, NodeId), bool>) -> Result<Vec<(Slot, NodeId)>, Error> {
        let has_free_data = |(node, volume): &&(NodeId, &Volume)| {
            let name = volume.source.name();
            let is_purged = self.state.volumes.unbound(name, *node).is_some_and(|copy| {
                copy.reason == Unbound::Purged && copy.job.namespace == self.job.key.namespace
            });
            let has_files = answers.get(&(name.to_owned(), *node)).copied().unwrap_or(is_purged);
            has_files && self.state.users_of(*node, &volume.source).is_empty()
        };

        let mut bindings = Vec::new();
        for group in self.candidates.keys() {
            let together = self.candidates.iter().filter(|(other, _)| self.job.colocate || *other == group);
            let found: Vec<_> = together.flat_map(|(_, places)| places).filter(has_free_data).collect();
            let nodes: BTreeSet<NodeId> = found.iter().map(|(node, _)| *node).collect();

            let spec = &self.job.groups[*group];
            let slots = spec.count.clamp(1, MAX_BOUND_SLOTS);
            if nodes.len() > if self.job.colocate { 1 } else { slots as usize } {
                return Err(self.ambiguity(&found));
            }

            let mut places = self.purged_slots(group, &found);
            places.retain(|index, _| *index < slots);
            if places.len() < slots as usize {
                self.check_omitted_nodes(group)?;
            }

            let shares_nodes = self.job.colocate || !spec.needs_node_per_slot();
            let free_slots: Vec<u32> = (0..slots).filter(|index| !places.contains_key(index)).collect();
            let free_nodes: Vec<NodeId> = nodes
                .into_iter()
                .filter(|node| shares_nodes || places.values().all(|taken| taken != node))
                .collect();
            let limit = if shares_nodes { free_slots.len() } else { free_nodes.len() };
            places.extend(free_slots.into_iter().zip(free_nodes.into_iter().cycle().take(limit)));
            bindings.extend(places.into_iter().map(|(index, node)| (((*group).to_owned(), index), node)));
        }
        Ok(bindings)
    }

    /// Returns the slot that each node's data had before its job was purged. A replica must not get the data of another.
    fn purged_slots(&self, group: &str, found: &[&(NodeId, &Volume)]) -> BTreeMap<u32, NodeId> {
        let slot_of = |(node, volume): &&(NodeId, &Volume)| {
            let copy = self.state.volumes.unbound(volume.source.name(), *node)?;
            (copy.slot.0 == group).then_some((copy.slot.1, *node))
        };
        found.iter().filter_map(slot_of).collect()
    }

    fn ambiguity(&self, found: &[&(NodeId, &Volume)]) -> Error {
        let describe = |(node, volume): &&(NodeId, &Volume)| {
            format!("{} on {}", volume.source.name(), self.state.node_name(*node))
        };
        let places = Vec::from_iter(found.iter().map(describe).collect::<BTreeSet<_>>());
        let message = format!(
            "several nodes have data for job `{}`: {}",
            self.job.key,
            list_some(&places, NODES_NAMED)
        );
        Error::refused(message).hint(
            "choose the node with `--node NAME` or a constraint, or mark the volume `shared` if any of them will do",
        )
    }
}

/// Returns the writable volumes that only `after` has.
fn added_volumes(before: &Group, after: &Group) -> Vec<Volume> {
    let is_new = |new: &&Volume| before.volumes.values().all(|old| old.source != new.source);
    let writable = after.volumes.values().filter(|new| !new.read_only && new.source.owner().is_none());
    writable.filter(is_new).cloned().collect()
}

/// Returns whether the job has already decided where the volumes of a group are, or is about to.
fn has_run(record: &JobRecord, job: &Job, name: &str, spec: &Group) -> bool {
    let has_same_volume = |old: &Group| {
        old.data_volumes().any(|old| spec.data_volumes().any(|new| new.source.overlaps(&old.source)))
    };
    let is_placed = |group: &str| record.filled.contains_key(group) || record.volumes.has_had_data(group);

    (job.colocate && record.node.is_some())
        || record.volumes.has_had_data(name)
        || record.current().job.groups.iter().any(|(group, old)| is_placed(group) && has_same_volume(old))
}
