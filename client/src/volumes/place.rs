//! Finds, inspects, creates and deletes the data of a volume, within the permissions of its namespace.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use client_core::foreign_writers::Storage;
use proto::fs::remove_tree;
use proto::model::{Volume, VolumeSource};
use proto::volumes::{Inspection, Request};

use super::Work;
use super::aside::Aside;
use super::tree::{Kind, Root, at, available, used_bytes};
use crate::drivers::docker::volume_data::{VolumeData, VolumeLabels};
use crate::runner::allocs::foreign_writers;
use crate::runner::tasks::volumes::{check_creatable, create_dirs, declared, permitted};

/// Where the data of a volume is, or would be.
pub(super) struct Place {
    /// Has no symbolic links.
    path: PathBuf,
    pub(super) labels: VolumeLabels,
}

/// The writers that [`Work::check_unused`] looks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Writers {
    All,
    /// Containers outside minijob, and tasks that reach the volumes under another name. The servers know neither.
    UnknownToServers,
}

/// Storage that a task or a container can write to.
struct WriteAccess {
    /// Describes the task or the container to the user.
    writer: String,
    storage: Storage,
}

impl Place {
    /// Returns `None` if the volume does not exist.
    pub(super) fn existing(&self) -> io::Result<Option<Root>> {
        match Root::open(&self.path).and_then(|root| root.inode().map(|_| root)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            root => root.map(Some),
        }
    }
}

impl Work {
    /// Resolves a volume to its path on this node. Fails if the namespace may not use the volume.
    pub(super) fn permitted_place(&self, volume: &Volume) -> io::Result<Place> {
        let name = volume.source.name();
        let policy = &self.settings.volumes;
        let mut labels = VolumeLabels::default();

        let path = match &volume.source {
            VolumeSource::Host(_) => {
                return Ok(Place { path: declared(name, name, policy).map_err(io::Error::other)?, labels });
            }
            VolumeSource::Docker(_) => {
                let docker = self.docker()?;
                let find = docker.find(volume, &self.request.namespace, self.settings.users.allow_root);
                let found = self.wait_for_docker(find).map_err(at(name))?;
                labels = found.labels;
                if !found.is_bind {
                    return Ok(Place { path: found.path, labels });
                }
                found.path
            }
            VolumeSource::Path(_) | VolumeSource::Of { .. } => name.into(),
        };

        // The job has chosen this path, directly or through a Docker volume that binds it.
        let path = permitted(name, &path, policy).map_err(io::Error::other)?;
        if policy.is_reserved(&path) || policy.protected.iter().any(|own| own.starts_with(&path)) {
            let message = "it has files of the system or of the agent; if the job keeps no data there, mark it `shared`";
            return Err(at(name)(io::Error::other(message)));
        }
        Ok(Place { path, labels })
    }

    /// Returns the place for the data that a restore takes out of a volume. Creates `.minijob-old` if
    /// necessary.
    pub(super) fn aside(&self, volume: &Volume, tag: &str) -> io::Result<Aside> {
        let Place { path, .. } = self.permitted_place(volume)?;
        let name = volume.source.name();

        // Removing a Docker volume deletes its whole directory, so the old copy must be outside of it.
        if volume.is_docker() && path.ends_with(format!("volumes/{name}/_data")) {
            let docker_root = path.ancestors().nth(3).ok_or(ErrorKind::InvalidInput)?;
            return Aside::beside(&docker_root.join(name), tag);
        }
        Aside::beside(&path, tag)
    }

    /// Restores the data that was set aside under `tag`, if there is any.
    pub(super) fn put_back(&self, volume: &Volume, tag: &str) -> io::Result<()> {
        let aside = match self.aside(volume, tag) {
            // Nothing can have been set aside there.
            Err(error) if super::aside::is_inaccessible(&error) => return Ok(()),
            aside => aside?,
        };
        aside.put_back(|| self.check_unused(Writers::All).and_then(|()| self.create(volume)), &self.cancel)
    }

    /// Returns whether the volume's host path exists and the namespace may use it.
    pub(super) fn has_path(&self, volume: &Volume) -> bool {
        permitted("", Path::new(volume.source.name()), &self.settings.volumes).is_ok_and(|path| path.exists())
    }

    /// Walks a volume to find its size and its first forbidden file, and reports the available disk space.
    pub(super) fn inspect(&self, volume: &Volume) -> io::Result<Inspection> {
        let place = self.permitted_place(volume)?;
        let context = at(volume.source.name());

        // A missing volume would be created on the file system of its nearest parent.
        let nearest = place.path.ancestors().find(|dir| dir.exists()).ok_or(ErrorKind::NotFound)?;
        let mut found = Inspection {
            device: nearest.metadata()?.dev(),
            available: available(&rustix::fs::statvfs(nearest)?),
            ..Inspection::default()
        };
        let Some(root) = place.existing().map_err(&context)? else { return Ok(found) };

        let missing_grant = self.missing_grant();
        let walked = root.walk(&self.cancel, |entry, _, meta| {
            if let Err(error) = entry.check_allowed(missing_grant.as_deref()) {
                found.forbidden.get_or_insert_with(|| at(&entry.path)(error).to_string());
            }

            // The root itself is data only if it is a file with content.
            let is_root = entry.path.is_empty();
            found.has_data |= !is_root || matches!(entry.kind, Kind::File(1..));
            if !matches!(entry.kind, Kind::HardLink(_)) {
                found.bytes += used_bytes(meta);
            }
            Ok(())
        });
        walked.map_err(context)?;
        Ok(found)
    }

    /// Creates a missing Docker volume, and the missing parents of a path.
    pub(super) fn prepare(&self, volume: &Volume, labels: &VolumeLabels) -> io::Result<Root> {
        if volume.is_docker() {
            // This checks the permissions before anything is created.
            self.permitted_place(volume)?;
            self.wait_for_docker(self.docker()?.create(volume, labels, &self.request.namespace))
                .map_err(at(volume.source.name()))?;
        }

        let Place { path, .. } = self.permitted_place(volume)?;
        if !path.exists() {
            check_creatable(&path, &path, &self.settings.volumes).map_err(io::Error::other)?;
            create_dirs(path.parent().unwrap_or(&path)).map_err(io::Error::from).map_err(at(&path))?;
        }
        Root::open(&path).map_err(at(&path))
    }

    /// Like [`Self::prepare`], and makes a missing path a directory.
    pub(super) fn create(&self, volume: &Volume) -> io::Result<Root> {
        let root = self.prepare(volume, &VolumeLabels::default())?;
        if root.parent.find(&root.name)?.is_none() {
            create_dirs(&self.permitted_place(volume)?.path)?;
        }
        Ok(root)
    }

    /// Deletes a Docker volume or a single file. A directory is only emptied, because the agent's settings may name it.
    pub(super) fn remove(&self, volume: &Volume) -> io::Result<()> {
        let Some(root) = self.permitted_place(volume)?.existing()? else { return Ok(()) };
        if let VolumeSource::Docker(name) = &volume.source {
            let containers = self.node.tasks.driver.containers();
            self.wait(async { containers.remove_volume(name.clone()).await.map_err(io::Error::other) })?;
        }

        // Docker leaves the data of a volume that binds a path.
        match root.parent.find(&root.name)? {
            Some(dir) if dir.metadata()?.is_dir() => {
                dir.unmark()?;
                dir.clear()
            }
            _ => remove_tree(&root.parent.path().join(&root.name)),
        }
    }

    /// Fails if one of the selected writers can write to the volumes.
    pub(super) fn check_unused(&self, selected: Writers) -> io::Result<()> {
        let mut accesses = self.accesses_of_tasks(selected)?;
        accesses.extend(self.accesses_of_foreign_containers()?);

        let Request { volumes, namespace, .. } = &self.request;
        for own in
            volumes.iter().flat_map(|volume| foreign_writers::locate(&self.node.tasks, namespace, volume))
        {
            if let Some(access) = accesses.iter().find(|access| is_inside(&access.storage, &own)) {
                return Err(io::Error::other(format!("{} can write to {own}; stop it first", access.writer)));
            }
        }
        Ok(())
    }

    /// Returns the local storage that the unfinished allocations on this node can write to.
    fn accesses_of_tasks(&self, selected: Writers) -> io::Result<Vec<WriteAccess>> {
        let views = self.wait(async { self.node.manager.views().await.map_err(io::Error::other) })?;
        let has_same_name =
            |volume: &Volume| self.request.volumes.iter().any(|own| own.source.overlaps(&volume.source));

        let mut accesses = Vec::new();
        for view in views.values() {
            // A held one-off task is only prepared, and does not start.
            if view.status.state.is_terminal() || (view.spec.hold && view.spec.one_off.is_some()) {
                continue;
            }

            let mut storages: Vec<Storage> = Vec::new();
            for volume in view.spec.group.exclusive_volumes() {
                if selected == Writers::All || !has_same_name(volume) {
                    storages.extend(foreign_writers::locate(&self.node.tasks, &view.spec.namespace, volume));
                }
            }
            if selected == Writers::All {
                storages.extend(foreign_writers::kept_volumes(view));
            }

            let writer = format!("a task of job `{}`", view.spec.job_key());
            accesses
                .extend(storages.into_iter().map(|storage| WriteAccess { writer: writer.clone(), storage }));
        }
        Ok(accesses)
    }

    /// Returns the storage that containers outside minijob can write to. The result is empty if Docker is
    /// stopped, and an error if Docker hangs.
    fn accesses_of_foreign_containers(&self) -> io::Result<Vec<WriteAccess>> {
        let mut accesses = Vec::new();
        if let Some(docker) = self.node.tasks.driver.containers().foreign_containers() {
            let list = async { docker.possibly_running().await.map_err(io::Error::other) };
            let containers = self.wait_for_docker(list).map_err(|error| {
                io::Error::other(format!("cannot find out whether a container uses the data: {error}"))
            })?;
            for container in containers {
                let writer = format!("container {}", container.name);
                let storages = container.writes.into_iter();
                accesses.extend(storages.map(|storage| WriteAccess { writer: writer.clone(), storage }));
            }
        }
        Ok(accesses)
    }

    fn docker(&self) -> io::Result<VolumeData> {
        let docker = self.node.tasks.driver.containers().volume_data();
        docker.ok_or_else(|| io::Error::other("Docker is not available on this node"))
    }
}

/// Returns whether `inner` is `outer`, or a path below it.
fn is_inside(inner: &Storage, outer: &Storage) -> bool {
    // A path that does not exist is compared as it is written.
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    match (inner, outer) {
        (Storage::Path(inner), Storage::Path(outer)) => real(inner).starts_with(real(outer)),
        _ => inner == outer,
    }
}
