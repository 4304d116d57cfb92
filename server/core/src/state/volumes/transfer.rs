//! A move, an export or a restore of a job's volumes, and the allocations that it keeps from running.
//!
//! The volume binding names the only copy on which a slot may run. A move changes it in its last step, so a failure at
//! any other point leaves the job on its source. See `docs/design/volumes.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::ids::{AllocId, JobKey, JobVersion, NodeId};
use proto::model::{DataIds, Group, Volume, VolumeSource};
use serde::{Deserialize, Serialize};

use super::Slot;
use crate::state::{Alloc, JobRecord, Rejection, State};

/// A move, an export with `--stop`, an import or a restore. A job has at most one at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub id: u64,
    /// The version of the job for which the transfer was planned.
    pub version: JobVersion,
    pub slots: BTreeSet<Slot>,
    pub volumes: Vec<Volume>,
    pub from: NodeId,
    /// Equals `from` unless the slots change their node.
    pub to: NodeId,
    pub phase: Phase,
    /// The progress, the result, or the cause of the failure.
    pub message: String,
    /// The last writer of each volume in a restore, by the volume's name on its node.
    pub writers: BTreeMap<String, Writer>,
    /// Present for a restore, but not for an import outside of one.
    pub restore: Option<Box<Restore>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub source: Source,
    /// The volumes that are emptied and filled. On another node, these are all volumes of the transfer.
    pub volumes: Vec<Volume>,
    /// The previous data of each volume is kept as the old copy `VOLUME@TAG`.
    pub tag: String,
    /// Whether the restore may finish although a volume is empty.
    pub allow_empty: bool,
    /// Whether the job was stopped at the beginning, and starts after a success.
    pub starts_job: bool,
    /// The run of [`Source::Job`], once the volumes are empty.
    pub run: Option<u64>,
    /// The reason for [`Phase::Reverting`].
    pub failure: String,
}

/// What fills the volumes in a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// The user, who then finishes the restore.
    Manual,
    Job {
        key: JobKey,
        parameters: BTreeMap<String, String>,
    },
    /// The data that an earlier restore has set aside under this tag.
    OldCopy(String),
}

impl Restore {
    /// Returns the name under which the previous data of a volume is listed.
    #[must_use]
    pub fn old_copy(&self, volume: &Volume) -> String {
        format!("{}@{}", volume.source.name(), self.tag)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// A move inspects both nodes.
    Checking,
    /// A move copies while the job runs.
    Copying,
    /// A move waits for the batch allocations that mount the volumes, and admits no new ones.
    Waiting,
    /// A move stops the slots, and copies what has changed.
    Switching,
    Exporting,
    /// A restore stops the slots, and sets the data on its node aside.
    Emptying,
    /// The slots are bound to the restore's node, and wait until the volumes are filled.
    Restoring,
    Importing,
    /// A restore has failed, and puts the previous data back.
    Reverting,
    Done,
    Failed,
}

/// The last writer of a volume in a restore. The restore can finish only if all writers are `Completed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Writer {
    /// An allocation that mounts the volume with `of`, and has not completed.
    Alloc(AllocId),
    /// An import that has not ended, or whose result is unknown.
    Import,
    Completed,
}

/// A change to a transfer, which the leader commits through Raft.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    Begin(Transfer),
    /// Enters a later phase of a move, or only reports progress.
    Advance(Phase, String),
    /// Begins the import of the named volume in a restore.
    Import(String),
    /// Ends the import, and sets the volume's writer.
    Imported(String, Option<Writer>),
    /// Ends [`Phase::Emptying`]. Holds the volumes that had data.
    Emptied(Vec<Volume>),
    /// Ends [`Phase::Reverting`].
    Reverted,
    /// Ends the transfer, and lets the slots run again. Holds the new identities of the volumes on the
    /// target.
    Finish(DataIds),
    /// Aborts the transfer with this cause. A restore first tries to put the previous data back.
    Fail(String),
}

/// What the volumes of a slot allow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Access {
    /// Only the slot's own binding applies.
    Anywhere,
    /// The slot mounts another job's volumes on this node.
    On(NodeId),
    /// The slot cannot start, for this reason.
    Wait(String),
    /// The slot cannot start, and its allocations must stop.
    Stop(String),
}

impl Phase {
    #[must_use]
    pub const fn is_move(self) -> bool {
        matches!(self, Self::Checking | Self::Copying | Self::Waiting | Self::Switching)
    }

    #[must_use]
    pub const fn is_restore(self) -> bool {
        matches!(self, Self::Emptying | Self::Restoring | Self::Importing | Self::Reverting)
    }
}

impl Transfer {
    /// Returns whether the user must fill the volumes and finish the restore. An import outside of a restore counts too.
    #[must_use]
    pub fn awaits_user(&self) -> bool {
        let is_manual = self.restore.as_ref().is_none_or(|restore| restore.source == Source::Manual);
        is_manual && matches!(self.phase, Phase::Restoring | Phase::Importing)
    }

    /// Returns whether the slots stay on their node, and no volume's last write is unfinished. That is also true of a
    /// volume that a restore has emptied, and that nothing has written to yet.
    #[must_use]
    pub fn has_intact_data(&self) -> bool {
        self.from == self.to && self.writers.values().all(|writer| *writer == Writer::Completed)
    }

    /// Returns whether a slot of the job takes part. A later version may have given the volumes to another group.
    fn covers(&self, record: &JobRecord, group: &str, spec: &Group, index: u32) -> bool {
        let has_volume = |own: &Volume| self.volumes.iter().any(|volume| volume.source.overlaps(&own.source));
        let may_be_here =
            record.bound_node(group, index).is_none_or(|node| node == self.from || node == self.to);
        // A replica that kept running would acknowledge writes that the restore then discards.
        let replicates_restored_slot = self.phase.is_restore()
            && spec.primary.is_some()
            && self.slots.iter().any(|(name, _)| name == group);

        self.slots.contains(&(group.to_owned(), record.data_slot(index)))
            || replicates_restored_slot
            || (may_be_here && !spec.kind.is_per_node() && spec.data_volumes().any(has_volume))
    }

    /// Returns whether a job may restore a volume now.
    fn admits(&self, job: &JobKey, volume: &Volume) -> bool {
        let is_chosen = |restore: &Restore| {
            let is_source = matches!(&restore.source, Source::Job { key, .. } if key == job);
            (is_source || restore.source == Source::Manual)
                && restore.volumes.iter().any(|emptied| emptied.source.overlaps(&volume.source))
        };
        self.phase == Phase::Restoring && self.restore.as_deref().is_none_or(is_chosen)
    }

    /// Returns what the current phase allows the allocations that mount the volumes of `record`.
    fn access(&self, record: &JobRecord, is_batch: bool) -> Access {
        let key = &record.key;
        let moving = || format!("the volumes of `{key}` are moving to another node");
        match self.phase {
            Phase::Waiting if is_batch => Access::Wait(moving()),
            Phase::Switching => Access::Stop(moving()),
            Phase::Exporting => Access::Stop(format!("a volume of `{key}` is being exported")),
            _ if self.awaits_user() => Access::Stop(format!(
                "the volumes of `{key}` are being restored; fill them with `minijob volume import {key}`, \
                 and then run `minijob volume restore {key} --finish`"
            )),
            phase if phase.is_restore() => Access::Stop(format!("the volumes of `{key}` are being restored")),
            _ => Access::Anywhere,
        }
    }
}

impl JobRecord {
    /// Returns the latest move, export or restore, which may have ended.
    #[must_use]
    pub fn latest_transfer(&self) -> Option<&Transfer> {
        self.volumes.transfer.as_deref()
    }

    #[must_use]
    pub fn active_transfer(&self) -> Option<&Transfer> {
        self.volumes
            .transfer
            .as_deref()
            .filter(|transfer| !matches!(transfer.phase, Phase::Done | Phase::Failed))
    }

    /// Rejects a command that must not overlap with a transfer.
    #[must_use]
    pub fn reject_if_transferring(&self) -> Option<Rejection> {
        let (key, message) = (&self.key, &self.active_transfer()?.message);
        let hint = format!("let that finish, or run `minijob volume cancel {key}`");
        Some(Rejection::refused(format!("the volumes of `{key}` are busy: {message}")).hint(hint))
    }

    /// Rejects a version in which the groups of a restore have other names, volumes or pins.
    pub(in crate::state) fn reject_change_in_restore(&self, job: &proto::model::Job) -> Option<Rejection> {
        let is_same = |(name, _): &Slot| {
            let pair = self.spec(name).zip(job.groups.get(name));
            pair.is_some_and(|(old, new)| {
                old.data_volumes().eq(new.data_volumes())
                    && (new.placement.node.is_none() || new.placement.node == old.placement.node)
            })
        };

        let transfer = self.active_transfer()?;
        if !transfer.phase.is_restore() || transfer.slots.iter().all(is_same) {
            return None;
        }
        self.reject_if_transferring()
    }

    /// Changes the pins of the slots' groups from one node to another. A pin is `placement.node`, with a
    /// node's name or ID. Earlier versions change too, because they could otherwise not start after a revert.
    pub(crate) fn move_pins(&mut self, slots: &BTreeSet<Slot>, from: NodeId, from_name: &str, to_name: &str) {
        for version in &mut self.versions {
            for (name, _) in slots {
                let pin = version.job.groups.get(name).and_then(|group| group.placement.node.as_ref());
                if pin.is_some_and(|pin| pin == from_name || pin.parse() == Ok(from))
                    && let Some(group) = Arc::make_mut(&mut Arc::make_mut(version).job).groups.get_mut(name)
                {
                    group.placement.node = Some(to_name.to_owned());
                }
            }
        }
    }
}

impl State {
    /// Decides whether and where a slot may run, given the transfers of its own volumes and of those with `of`.
    #[must_use]
    pub fn volume_access(&self, record: &JobRecord, group: &str, spec: &Group, index: u32) -> Access {
        if let Some(own) = record.active_transfer().filter(|own| own.covers(record, group, spec, index)) {
            return own.access(record, spec.kind.is_batch());
        }

        let mut node = None;
        for borrowed in self.borrowed_volumes(&record.key.namespace, spec) {
            let (name, owner, found) = match borrowed {
                Ok(borrowed) => borrowed,
                Err(error) => return Access::Wait(format!("it mounts a volume of another job, but {error}")),
            };

            let mut processes = spec.tasks.values().filter(|task| task.container().is_none());
            if found.volume.is_docker()
                && processes.any(|task| task.mounts.iter().any(|mount| mount.volume == *name))
            {
                let reason = format!("`{name}` is a Docker volume, which only a container can mount");
                return Access::Wait(reason);
            }

            if node.or(record.bound_node(group, index)).is_some_and(|node| node != found.node) {
                return Access::Wait("the volumes that it mounts are on different nodes".to_owned());
            }
            node = Some(found.node);

            let transfer = owner.active_transfer().filter(|transfer| transfer.slots.contains(&found.slot));
            if matches!(spec.volumes[name].source, VolumeSource::Of { restore: true, .. }) {
                if transfer.is_some_and(|transfer| transfer.admits(&record.key, &found.volume)) {
                    continue;
                }
                let owner = &owner.key;
                let reason = format!(
                    "it restores a volume, so it runs only through `minijob volume restore {owner} --from FILE`"
                );
                return Access::Stop(reason);
            }

            let Some(transfer) = transfer else { continue };
            match transfer.access(owner, spec.kind.is_batch()) {
                // A reader does not disturb an export.
                _ if transfer.phase == Phase::Exporting && spec.volumes[name].read_only => {}
                Access::Anywhere => {}
                blocked => return blocked,
            }
        }
        node.map_or(Access::Anywhere, Access::On)
    }

    /// Returns the allocations that can use the data of a transfer, with their specifications. This includes those of
    /// other jobs, but no lost ones.
    #[must_use]
    pub fn allocs_in_transfer<'s>(
        &'s self,
        record: &'s JobRecord,
        transfer: &Transfer,
    ) -> Vec<(&'s Alloc, &'s Group)> {
        let live = |job: &'s JobRecord| {
            let live = self.live_allocs(job).filter(|alloc| !alloc.lost);
            live.filter_map(move |alloc| Some((alloc, job.spec_of(alloc)?)))
        };
        let own =
            live(record).filter(|(alloc, spec)| transfer.covers(record, &alloc.group, spec, alloc.index));

        let others = self
            .job_indexes
            .dependents
            .of(&record.key)
            .filter_map(|key| self.jobs.get(key))
            .flat_map(|job| live(job));
        let borrows = |(_, spec): &(&Alloc, &Group)| {
            self.borrowed_volumes(&record.key.namespace, spec).flatten().any(|(name, owner, found)| {
                let may_stay = transfer.phase == Phase::Exporting && spec.volumes[name].read_only;
                owner.key == record.key && transfer.slots.contains(&found.slot) && !may_stay
            })
        };
        own.chain(others.filter(borrows)).collect()
    }
}
