//! Records the identity of the data on which an allocation runs, and ends an allocation whose data is superseded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use proto::model::{DataFlag, DataIds, JobType, Volume, VolumeSource};

use super::alloc::{Alloc, Message};
use super::view::View;
use crate::node::problems::Problem;
use crate::runner::tasks::data::{self, Marked, Marking};
use crate::runner::tasks::perform::{self, attempt_id};

/// How long the report of a start or an exit waits for the marks. A slow disk or Docker must not hold up the actor.
const MARK_WAIT: Duration = Duration::from_secs(1);
/// The wait after the last exit, if a volume has no identity yet. The servers accept none after the final report.
const LAST_MARK_WAIT: Duration = Duration::from_secs(30);

/// The first and the longest interval at which the volumes are marked again. A new database creates its files early.
const FIRST_MARK_DELAY: Duration = Duration::from_secs(1);
const MAX_MARK_DELAY: Duration = Duration::from_secs(64);

/// The latest marking of each volume while tasks run, by its name. A marking may finish in the background.
pub(super) type VolumesInUse = Arc<Mutex<BTreeMap<String, Marked>>>;

impl Alloc {
    /// Marks the volumes of running tasks, and schedules the next time.
    pub(super) async fn mark_data_again(&mut self, attempts: u32, delay: Duration) {
        // A later start has its own schedule.
        if attempts == self.attempts() && self.has_running_task() {
            self.mark_data(false).await;
            self.schedule_marks(MAX_MARK_DELAY.min(delay * 2));
            self.apply_events(Vec::new()).await;
        }
    }

    fn schedule_marks(&self, delay: Duration) {
        let inbox = self.sender.clone();
        let message = Message::MarkAgain { attempts: self.attempts(), delay };
        self.in_background(tokio::time::sleep(delay).then(async move |()| inbox.send(message).await));
    }

    fn has_running_task(&self) -> bool {
        self.record.tasks.values().any(|task| task.pid != 0)
    }

    fn attempts(&self) -> u32 {
        self.record.tasks.values().map(|task| task.attempt).fold(0, u32::wrapping_add)
    }

    /// Marks the volumes after a task has started, while it runs, and after its exit.
    pub(super) async fn mark_data(&mut self, is_start: bool) {
        self.note_kept_volumes();
        let markings = self.markings(is_start);
        if !self.has_running_task() {
            // This ends the watches, because a restore may empty the volumes from now on.
            self.volumes_in_use = VolumesInUse::default();
        }

        // Without servers, no command could accept replaced data.
        if markings.is_empty() || self.spec.uid.is_none() {
            return;
        }

        if is_start {
            self.schedule_marks(FIRST_MARK_DELAY);
        }

        let is_new = |marking: &Marking| !self.spec.data.contains_key(marking.volume.source.name());
        let is_last_chance = !self.has_running_task() && markings.iter().any(is_new);
        let wait = if is_last_chance { LAST_MARK_WAIT } else { MARK_WAIT };

        let tasks = self.shared.tasks.clone();
        let spec = self.spec.clone();
        let in_use = self.has_running_task().then(|| self.volumes_in_use.clone());
        let conditions = tasks.conditions.of(self.record.id);
        let mut marked = Box::pin(async move {
            let mut ids = DataIds::new();
            for marking in markings {
                let name = marking.volume.source.name().to_owned();
                match data::mark(&tasks, &spec, marking, conditions.clone()).await {
                    Ok(marked) => {
                        ids.extend(marked.id.map(|id| (name.clone(), id)));
                        if let Some(in_use) = &in_use {
                            in_use.lock().insert(name, marked);
                        }
                    }
                    // Only the flag is outdated, and the next start verifies the volume.
                    Err(_) if spec.data.contains_key(&name) => {}
                    Err(error) => {
                        let message =
                            format!("cannot mark volume {name}, so its loss would go undetected: {error}");
                        conditions.raise("volume mark", Problem::one_time(message));
                    }
                }
            }
            ids
        });

        match tokio::time::timeout(wait, &mut marked).await {
            Ok(ids) => self.add_data(ids),
            Err(_) => {
                let inbox = self.sender.clone();
                self.in_background(marked.then(async move |ids| inbox.send(Message::Marked(ids)).await));
            }
        }
    }

    fn markings(&self, is_start: bool) -> Vec<Marking> {
        let group = &self.spec.group;
        let is_in_use = self.has_running_task();
        // Programs on the host often collect the output of a batch job, and leave its directory empty.
        let keeps_files =
            matches!(group.kind, JobType::Service | JobType::System) && self.spec.one_off.is_none();

        let kept = self.record.tasks.values().flat_map(|task| &task.kept_volumes);
        let kept = kept.map(|name| (Volume::new(VolumeSource::Docker(name.clone())), true));
        let declared = group.data_volumes().map(|volume| (volume.clone(), group.writes_to(&volume.source)));

        // A start clears the flags, but a reattached task has not started again.
        let was_unwatched = is_start && self.is_reattaching;
        let is_start = is_start && !self.is_reattaching;

        let mut markings = Vec::new();
        for (volume, is_written) in declared.chain(kept) {
            if is_written || !self.spec.data.contains_key(volume.source.name()) {
                let is_guarded = is_written && !is_start && keeps_files && !self.has_other_writer(&volume);
                let flag = is_guarded.then_some(DataFlag::Filled);
                let mounted =
                    self.volumes_in_use.lock().get(volume.source.name()).and_then(|marked| marked.directory);
                markings.push(Marking { volume, flag, is_in_use, was_unwatched, mounted });
            }
        }
        markings
    }

    /// Returns whether another allocation could still empty the volume, as the consumer of a spool directory does.
    fn has_other_writer(&self, volume: &Volume) -> bool {
        let writes = |view: &View| {
            let mut volumes = view.spec.group.volumes.values();
            view.status.id != self.record.id
                && !view.spec.hold
                && !view.status.state.is_terminal()
                && volumes.any(|other| !other.read_only && other.source.overlaps(&volume.source))
        };
        self.shared.views.lock().values().any(|view| writes(&view.borrow()))
    }

    /// Adds the identities of new volumes. Only the servers change a known one.
    pub(super) fn add_data(&mut self, mut ids: DataIds) {
        ids.retain(|name, _| !self.spec.data.contains_key(name));
        if !ids.is_empty() {
            self.record.spec.data.extend(ids);
            self.spec = Arc::new(self.record.spec.clone());
            self.lifecycle_dirty = true;
        }
    }

    /// Kills all tasks. During a graceful stop, a database goes on committing for its connected clients.
    pub(super) async fn kill(&mut self) {
        tracing::warn!("killing the allocation, because its data has been superseded");
        self.is_superseded = true;
        self.lifecycle_dirty |= self.record.flags.request_stop(Duration::ZERO);

        for (name, task) in self.record.tasks.iter().filter(|(_, task)| task.pid != 0) {
            let id = attempt_id(self.record.id, name, task.attempt);
            let kill = perform::stop(self.shared.tasks.clone(), id, libc::SIGKILL, Duration::ZERO);
            self.in_background(kill.map(drop));
        }
        self.apply_events(Vec::new()).await;
    }
}
