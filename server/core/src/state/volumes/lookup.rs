//! Finds the volumes of a job by name, and the other users of their data.

use std::collections::BTreeSet;
use std::path::Path;

use proto::error::Error;
use proto::ids::{JobKey, NodeId};
use proto::model::{Group, Volume, VolumeSource};
use proto::names::{alloc_name, group_name};

use crate::state::{JobRecord, State};

/// The maximum number of volumes that an error message lists.
const MAX_CHOICES: usize = 10;

/// A group and an index.
pub type Slot = (String, u32);

/// A volume of one slot, and the node that holds its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BoundVolume {
    pub slot: Slot,
    pub node: NodeId,
    /// The volume's name in the job file, or Docker's name for an anonymous volume.
    pub name: String,
    pub volume: Volume,
}

impl BoundVolume {
    /// Returns whether `target` names the volume's job, group or slot.
    #[must_use]
    pub fn belongs_to(&self, job: &str, target: &str) -> bool {
        let (group, index) = &self.slot;
        let names = [job.to_owned(), group_name(job, group).to_string(), format!("{job}.{group}")];
        names.iter().any(|name| target == name || target == format!("{name}.{index}"))
    }

    /// Returns the volume's name on its node, and that node.
    #[must_use]
    pub fn location(&self) -> (String, NodeId) {
        (self.volume.source.name().to_owned(), self.node)
    }
}

impl State {
    /// Returns the volumes in which the current version of a job has data, ordered by slot.
    #[must_use]
    pub fn bound_volumes(&self, record: &JobRecord) -> Vec<BoundVolume> {
        let mut all = Vec::new();
        for (group, index, node) in record.volumes.iter() {
            let Some(spec) = record.spec(group) else { continue };
            // A binding stays recorded after the current version has stopped using its data.
            if record.bound_node(group, index).is_none() {
                continue;
            }

            let declared =
                spec.volumes.iter().filter(|(_, volume)| spec.data_volumes().any(|data| data == *volume));
            let declared = declared.map(|(name, volume)| (name.clone(), volume.clone()));

            // Kept volumes are the anonymous Docker volumes of an image. One that the job now declares is listed once.
            let kept = self.needed_kept_volumes(record, group, index).into_iter();
            let kept = kept.filter(|name| spec.data_volumes().all(|data| data.source.name() != name));
            let kept = kept.map(|name| (name.clone(), Volume::new(VolumeSource::Docker(name))));

            let bind = |(name, volume)| BoundVolume { slot: (group.to_owned(), index), node, name, volume };
            all.extend(declared.chain(kept).map(bind));
        }
        all
    }

    /// Returns the volumes of `target`, which is `JOB`, `JOB.GROUP`, `JOB.INDEX` or `JOB.GROUP.INDEX`.
    ///
    /// # Errors
    /// `not_found` if there is none.
    pub fn volumes_of(&self, record: &JobRecord, target: &str) -> Result<Vec<BoundVolume>, Error> {
        let mut all = self.bound_volumes(record);
        all.retain(|volume| volume.belongs_to(&record.key.name, target));
        if all.is_empty() {
            let message = format!("`{target}` has no local volumes, or has never started");
            return Err(Error::not_found(message).hint("run `minijob volume list`"));
        }
        Ok(all)
    }

    /// Returns the volume of `target` that has `name` in the job file or on its node. Without `name`, all
    /// volumes match.
    ///
    /// # Errors
    /// `not_found` if no volume matches, and `invalid` if several do.
    pub fn find_volume(
        &self,
        record: &JobRecord,
        target: &str,
        name: Option<&str>,
    ) -> Result<BoundVolume, Error> {
        let all = self.volumes_of(record, target)?;
        let describe = |bound: &BoundVolume| {
            format!("{} of {}", bound.name, alloc_name(&record.key.name, &bound.slot.0, bound.slot.1))
        };
        let choices = all.iter().take(MAX_CHOICES).map(describe).collect::<Vec<_>>().join(", ");

        let has_name = |bound: &&BoundVolume| {
            name.is_none_or(|name| name == bound.name || name == bound.volume.source.name())
        };
        let mut matching = all.iter().filter(has_name);
        match matching.next() {
            // Slots on the same node can share one volume.
            Some(first) if matching.all(|bound| bound.location() == first.location()) => Ok(first.clone()),
            Some(_) => {
                let message = format!("`{target}` has several volumes, so name one, or its slot: {choices}");
                Err(Error::invalid(message))
            }
            None => {
                let name = name.unwrap_or_default();
                Err(Error::not_found(format!("`{target}` has no volume `{name}`, only {choices}")))
            }
        }
    }

    /// Resolves the volumes of `spec` that have `of`. Each item holds the volume's name in `spec`, the job that owns it,
    /// and that job's volume.
    pub fn borrowed_volumes<'s>(
        &'s self,
        namespace: &'s str,
        spec: &'s Group,
    ) -> impl Iterator<Item = Result<(&'s String, &'s JobRecord, BoundVolume), Error>> {
        spec.volumes.iter().filter_map(move |(name, own)| {
            let VolumeSource::Of { owner, volume, .. } = &own.source else { return None };
            let key = JobKey::new(namespace, own.source.owner()?);
            let Some(record) = self.jobs.get(&key) else {
                return Some(Err(Error::not_found(format!("job `{key}` does not exist"))));
            };

            // Without an explicit name, the owner's volume of the same name comes first, and then its only volume.
            let found = self.find_volume(record, owner, Some(volume.as_ref().unwrap_or(name)));
            let found = found.or_else(|_| self.find_volume(record, owner, volume.as_deref()));
            Some(found.map(|found| (name, record.as_ref(), found)))
        })
    }

    /// Returns `spec` as an agent needs it: with the real source of each volume that has `of` and is on
    /// `node`. Returns `None` if there is no such volume.
    #[must_use]
    pub fn with_borrowed_volumes(&self, namespace: &str, spec: &Group, node: NodeId) -> Option<Group> {
        let mut resolved = None;
        let borrowed = self.borrowed_volumes(namespace, spec).flatten();
        for (name, _, found) in borrowed.filter(|(_, _, found)| found.node == node) {
            let own = resolved.get_or_insert_with(|| spec.clone()).volumes.get_mut(name)?;
            own.source = found.volume.source;
            // The agent does not create a missing external volume. If it did, a backup job would save an
            // empty volume and report success.
            own.docker.external = own.is_docker();
        }
        resolved
    }

    /// Returns the slots that run on `node` or are bound to it, and that use the data of `source`. Scans all jobs.
    #[must_use]
    pub fn users_of(&self, node: NodeId, source: &VolumeSource) -> BTreeSet<(JobKey, Slot)> {
        let mut users = BTreeSet::new();
        // A monitoring agent that reads `/` does not depend on the volumes below it.
        let is_inside = |volume: &Volume| {
            volume.source.overlaps(source) && Path::new(volume.source.name()).starts_with(source.name())
        };

        for (key, record) in self.jobs.iter() {
            for bound in self.bound_volumes(record) {
                if bound.node == node && bound.volume.source.overlaps(source) {
                    users.insert((key.clone(), bound.slot));
                }
            }

            for alloc in self.live_allocs(record).filter(|alloc| alloc.node == node && !alloc.lost) {
                if record.spec_of(alloc).is_some_and(|spec| spec.volumes.values().any(is_inside)) {
                    let slot = (alloc.group.to_string(), record.data_slot(alloc.index));
                    users.insert((key.clone(), slot));
                }
            }
        }
        users
    }
}
