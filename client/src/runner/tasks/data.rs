//! Verifies that the volumes of a task hold the data on which its slot has run before.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use client_core::spec::Spec;
use proto::model::{
    DataContent, DataFlag, DataId, DataState, ExitReason, Volume, VolumeSource, data_loss_condition,
};

use super::perform::Context;
use super::volumes::{VolumePolicy, permitted};
use crate::drivers::docker::volume_data::{Storage, is_deleted};
use crate::node::data_mark;
use crate::node::data_watch::DataWatch;
use crate::node::problems::{Conditions, Problem};

/// A volume, and the flag that it gets.
pub struct Marking {
    pub volume: Volume,
    pub flag: Option<DataFlag>,
    /// Whether a task is running, and could still empty the volume.
    pub is_in_use: bool,
    /// Whether the task has run without an agent, so that no watch could notice a loss.
    pub was_unwatched: bool,
    /// The directory that the previous marking has found under the running tasks.
    pub mounted: Option<Directory>,
}

/// Distinguishes a marked directory from a copy with the same mark. The numbers are stable only while a task uses it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Directory {
    mark: u64,
    device: u64,
    inode: u64,
}

impl Directory {
    fn find(path: &Path, id: DataId) -> Option<Self> {
        let meta = path.metadata().ok()?;
        Some(Self { mark: id.mark?, device: meta.dev(), inode: meta.ino() })
    }

    fn is_copy_of(self, other: Self) -> bool {
        self.mark == other.mark && self != other
    }
}

/// The result of a [`Marking`].
#[derive(Default)]
pub struct Marked {
    pub id: Option<DataId>,
    pub directory: Option<Directory>,
    /// Reports the loss of all files until it is dropped. A volume that its task may empty has none.
    pub watch: Option<DataWatch>,
}

/// Where the data of a volume is on this node. All methods block on the disk.
pub struct Location {
    source: VolumeSource,
    /// Present for a Docker volume, if the node has Docker.
    storage: Option<Storage>,
    policy: VolumePolicy,
}

impl Location {
    /// # Errors
    /// If Docker fails.
    pub async fn find(context: &Context, namespace: &str, volume: &Volume) -> io::Result<Self> {
        let mut settings = context.settings.borrow().for_namespace(namespace);
        settings.volumes.protected.extend(context.driver.containers().container_root());

        let storage = match context.driver.containers().volume_data() {
            Some(docker) if volume.is_docker() => {
                Some(docker.storage(volume, namespace, settings.users.allow_root).await?)
            }
            _ => None,
        };
        Ok(Self { source: volume.source.clone(), storage, policy: settings.volumes })
    }

    /// Returns the path of the data, without symbolic links. A path of the system or of the agent holds no data of a
    /// job, and a path that the namespace may not use fails the start later.
    #[must_use]
    pub fn path(&self) -> Option<PathBuf> {
        let policy = &self.policy;
        let path = match (&self.source, &self.storage) {
            (VolumeSource::Host(name), _) => policy.resolve_configured(policy.named.get(name)?).ok()?,
            (VolumeSource::Path(path), _) | (_, Some(Storage::Bind(path))) => {
                permitted("", Path::new(path), policy).ok()?
            }
            (_, Some(Storage::Directory(path))) => return path.canonicalize().ok(),
            _ => return None,
        };

        let is_reserved =
            policy.is_reserved(&path) || policy.protected.iter().any(|own| own.starts_with(&path));
        (!is_reserved).then_some(path)
    }

    /// Returns `None` if the volume holds no data of this node.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn examine(&self) -> io::Result<Option<DataState>> {
        let content = match (self.path(), &self.storage) {
            (Some(path), _) => return data_mark::examine(&path).map(Some),
            (None, Some(Storage::Missing)) => DataContent::Missing,
            (None, Some(Storage::Directory(path))) if is_deleted(path) => DataContent::Missing,
            // The agent has no root, or runs in a container itself.
            (None, Some(Storage::Directory(_))) => DataContent::Files,
            (None, _) => return Ok(None),
        };
        Ok(Some(DataState { content, ..DataState::default() }))
    }

    /// Like [`Self::examine`], after [`data_mark::mark`].
    ///
    /// # Errors
    /// Any I/O error.
    pub fn mark(&self, flag: Option<DataFlag>) -> io::Result<Option<DataState>> {
        match self.path() {
            Some(path) => data_mark::mark(&path, flag).map(Some),
            None => self.examine(),
        }
    }
}

/// Checks the volumes before a task starts. This includes the paths that the task does not mount, because its start
/// would create the missing ones.
///
/// # Errors
/// The reason why the task must not start.
pub async fn verify(context: &Context, spec: &Spec, task: &str) -> Result<(), ExitReason> {
    let is_container = spec.group.tasks[task].container().is_some();
    for (name, expected) in &spec.data {
        let declared = spec.group.volumes.values().find(|volume| volume.source.name() == name);
        let volume = declared.cloned().unwrap_or_else(|| Volume::new(VolumeSource::Docker(name.clone())));
        if volume.is_docker() && !is_container {
            continue;
        }

        let found = with_location(context, spec, &volume, Location::examine).await.map_err(|error| {
            let message = format!("cannot verify volume {name}: {error}");
            let errno = error.raw_os_error().unwrap_or(0);
            ExitReason::StartFailed { step: "volume".into(), errno, message, job_fault: false }
        })?;
        if let Some(found) = found {
            found.verify(*expected).map_err(|fault| ExitReason::data_fault(name, fault))?;
        }
    }
    Ok(())
}

/// Marks a volume of an allocation. Data that has replaced the allocation's gets no mark. A loss under a running task
/// is raised in `conditions`, because no refused start reports it yet.
///
/// # Errors
/// If Docker or the disk fails.
pub async fn mark(
    context: &Context,
    spec: &Spec,
    marking: Marking,
    conditions: Conditions,
) -> io::Result<Marked> {
    let Marking { volume, mut flag, is_in_use, was_unwatched, mounted } = marking;
    let name = volume.source.name().to_owned();
    let expected = spec.data.get(&name).copied();
    let watcher = context.data_watcher.clone();

    let report_loss = move |how: &str| {
        let message =
            format!("volume {name} was {how} while its task ran; restore a backup unless that was intended");
        conditions.raise(&data_loss_condition(&name), Problem::one_time(message));
    };

    let mark = move |location: &Location| {
        let Some(found) = location.examine()? else { return Ok(Marked::default()) };

        let path = location.path();

        let is_gone = found.content == DataContent::Missing
            || expected.is_some_and(|expected| !expected.matches(found.id));
        if is_gone {
            if is_in_use && expected.is_some_and(|expected| expected.mark.is_some()) {
                report_loss("deleted or replaced");
            }
            return Ok(Marked { directory: mounted, ..Marked::default() });
        }

        // The task goes on writing to the original, so a copy that has taken its place is outdated.
        let is_copy = |path: &Path| match mounted {
            Some(mounted) => Directory::find(path, found.id).is_some_and(|now| now.is_copy_of(mounted)),
            None => was_unwatched && data_mark::is_copy(path).unwrap_or(false),
        };
        if let Some(path) = path.as_deref().filter(|path| is_copy(path)) {
            report_loss("deleted or replaced");
            data_mark::unmark(path)?;
            return Ok(Marked { directory: mounted, ..Marked::default() });
        }

        let had_files =
            found.flag == Some(DataFlag::Settled) || (is_in_use && found.flag == Some(DataFlag::Filled));
        let has_only_new_files = |path: &Path| matches!(data_mark::flag_in_use(path), Ok(None));
        let was_refilled = was_unwatched && path.as_deref().is_some_and(has_only_new_files);
        if had_files && (found.content == DataContent::Empty || was_refilled) {
            report_loss("emptied");
        }

        let mut watch = None;
        if flag.is_some() && is_in_use && found.has_data() {
            flag = path.as_ref().and_then(|path| data_mark::flag_in_use(path).ok()?);
            if let Some(path) = &path
                && flag.is_some()
            {
                // Without a watch, the next marking still finds a volume that stays empty.
                watch = watcher.watch(path, move || report_loss("emptied")).ok();
            }
        }

        let id = location.mark(flag)?.map(|marked| marked.id);
        if let Some(path) = &path {
            // Without the number, only a replacement while the agent is down goes unnoticed.
            data_mark::record_inode(path).ok();
        }

        let directory = path.zip(id).and_then(|(path, id)| Directory::find(&path, id));
        Ok(Marked { id, directory, watch })
    };
    with_location(context, spec, &volume, mark).await
}

async fn with_location<T: Send + 'static>(
    context: &Context,
    spec: &Spec,
    volume: &Volume,
    work: impl FnOnce(&Location) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let location = Location::find(context, &spec.namespace, volume).await?;
    context.run_for(spec.job_key(), move || work(&location)).await?
}
