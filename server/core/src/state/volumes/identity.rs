//! The data that each volume must hold. Agents report its identity after the first start, and verify it before each
//! later one.

use proto::ids::NodeId;
use proto::model::{DataId, DataIds, Group, Job, Volume, VolumeSource};

use super::{BoundVolume, JobVolumes};
use crate::state::{Alloc, JobRecord, State};

impl JobVolumes {
    /// Returns the identity of the data on which the job last ran in a volume.
    #[must_use]
    pub fn id(&self, name: &str, node: NodeId) -> Option<DataId> {
        self.ids.get(&(name.to_owned(), node)).copied()
    }

    pub(super) fn set_ids(&mut self, node: NodeId, ids: DataIds) {
        self.ids.extend(ids.into_iter().map(|(name, id)| ((name, node), id)));
    }
}

impl JobRecord {
    /// Returns the volumes in which a slot has data from an earlier version, and that `job` does not declare.
    #[must_use]
    pub fn dropped_volumes(&self, job: &Job) -> Vec<BoundVolume> {
        let is_declared = |old: &Volume| {
            job.groups
                .values()
                .flat_map(|spec| spec.volumes.values())
                .any(|new| new.source.overlaps(&old.source))
        };

        let mut dropped: Vec<BoundVolume> = Vec::new();
        for (group, index, node) in self.volumes.iter() {
            let specs = self.versions.iter().filter_map(|version| version.job.groups.get(group));
            for (name, volume) in specs.flat_map(|spec| &spec.volumes).filter(|(_, old)| !is_declared(old)) {
                let bound = BoundVolume {
                    slot: (group.to_owned(), index),
                    node,
                    name: name.clone(),
                    volume: volume.clone(),
                };
                let location = bound.location();
                if self.volumes.ids.contains_key(&location)
                    && dropped.iter().all(|other| other.location() != location)
                {
                    dropped.push(bound);
                }
            }
        }
        dropped
    }

    /// Returns the volumes in which the job's system groups have data. These have no bindings.
    #[must_use]
    pub fn system_volumes(&self) -> Vec<BoundVolume> {
        let mut all = Vec::new();
        for (group, spec) in self.current().job.groups.iter().filter(|(_, spec)| spec.kind.is_per_node()) {
            for (source, node) in self.volumes.ids.keys() {
                let declared = spec.volumes.iter().find(|(_, volume)| volume.source.name() == source);
                let index = self.group(group).and_then(|state| state.node_slots.slot_of(*node));
                if let Some(((name, volume), index)) = declared.zip(index) {
                    let slot = (group.clone(), index);
                    all.push(BoundVolume { slot, node: *node, name: name.clone(), volume: volume.clone() });
                }
            }
        }
        all
    }
}

impl Alloc {
    /// Returns whether a task is waiting or has failed, because a volume does not hold its data.
    #[must_use]
    pub fn lacks_data(&self) -> bool {
        let stopped = self.tasks.iter().filter(|task| task.pid == 0);
        stopped.filter_map(|task| task.last_exit.as_ref()).any(|exit| exit.reason.is_data_fault())
    }
}

impl State {
    /// Returns the data that the agent of `node` must find before it starts `spec` in a slot.
    #[must_use]
    pub fn expected_data(
        &self,
        record: &JobRecord,
        group: &str,
        spec: &Group,
        index: u32,
        node: NodeId,
    ) -> DataIds {
        let mut volumes: Vec<(&JobRecord, String)> = Vec::new();
        volumes.extend(spec.data_volumes().map(|volume| (record, volume.source.name().to_owned())));
        if spec.keeps_anonymous_volumes() {
            volumes.extend(record.volumes.kept(group, index).map(|name| (record, name.clone())));
        }

        // Volumes with `of` are verified too, or a backup job could save an emptied volume as the newest
        // backup. A restore job is exempt, because it starts on an empty volume.
        for (name, owner, found) in self.borrowed_volumes(&record.key.namespace, spec).flatten() {
            if !matches!(spec.volumes[name].source, VolumeSource::Of { restore: true, .. }) {
                volumes.push((owner, found.volume.source.name().to_owned()));
            }
        }

        let with_id =
            |(owner, name): (&JobRecord, String)| owner.volumes.id(&name, node).map(|id| (name, id));
        volumes.into_iter().filter_map(with_id).collect()
    }
}
