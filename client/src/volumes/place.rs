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
use super::tree::{Kind, Root, at, available};
use crate::drivers::docker::volume_data::{VolumeData, VolumeLabels};
use crate::runner::allocs::foreign_writers;
use crate::runner::tasks::volumes::{check_creatable, create_dirs, declared, permitted};

/// Where the data of a volume is, or would be.
pub(super) struct Place {
    /// Has no symbolic links.
    path: PathBuf,
    pub(super) labels: VolumeLabels,
}

impl Place {
    pub(super) fn existing(&self) -> io::Result<Option<Root>> {
        match Root::open(&self.path).and_then(|root| root.inode().map(|_| root)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            root => root.map(Some),
        }
    }
}

impl Work {
    pub(super) fn locate(&self, volume: &Volume) -> io::Result<Place> {
        let (name, policy) = (volume.source.name(), &self.settings.volumes);
        let mut labels = VolumeLabels::default();
        let path = match &volume.source {
            VolumeSource::Host(_) => {
                return Ok(Place { path: declared(name, name, policy).map_err(io::Error::other)?, labels });
            }
            VolumeSource::Docker(_) => {
                let docker = self.docker()?;
                let find = docker.find(volume, &self.request.namespace, self.settings.users.allow_root);
                let found = self.wait(find).map_err(at(name))?;
                labels = found.labels;
                if !found.is_bind {
                    return Ok(Place { path: found.path, labels });
                }
                found.path
            }
            VolumeSource::Path(_) | VolumeSource::Of { .. } => name.into(),
        };
        let path = permitted(name, &path, policy).map_err(io::Error::other)?;
        if policy.is_reserved(&path) || policy.protected.iter().any(|own| own.starts_with(&path)) {
            let message = "it has files of the system or of the agent; if the job keeps no data there, mark it `shared`";
            return Err(at(name)(io::Error::other(message)));
        }
        Ok(Place { path, labels })
    }

    /// Returns the place for the data that a restore takes out of a volume.
    pub(super) fn aside(&self, volume: &Volume, tag: &str) -> io::Result<Aside> {
        let Place { path, .. } = self.locate(volume)?;
        let name = volume.source.name();

        // Removing a Docker volume deletes its whole directory, so the old copy must be outside of it.
        if volume.is_docker() && path.ends_with(format!("volumes/{name}/_data")) {
            let docker_root = path.ancestors().nth(3).ok_or(ErrorKind::InvalidInput)?;
            return Aside::beside(&docker_root.join(name), tag);
        }
        Aside::beside(&path, tag)
    }

    pub(super) fn put_back(&self, volume: &Volume, tag: &str) -> io::Result<()> {
        let aside = match self.aside(volume, tag) {
            // Nothing can have been set aside there.
            Err(error) if super::aside::is_inaccessible(&error) => return Ok(()),
            aside => aside?,
        };
        aside.put_back(|| self.check_unused(true).and_then(|()| self.create(volume)), &self.cancel)
    }

    pub(super) fn has_path(&self, volume: &Volume) -> bool {
        permitted("", Path::new(volume.source.name()), &self.settings.volumes).is_ok_and(|path| path.exists())
    }

    pub(super) fn inspect(&self, volume: &Volume) -> io::Result<Inspection> {
        let (place, context) = (self.locate(volume)?, at(volume.source.name()));
        let nearest = place.path.ancestors().find(|dir| dir.exists()).ok_or(ErrorKind::NotFound)?;
        let (device, available) = (nearest.metadata()?.dev(), available(&rustix::fs::statvfs(nearest)?));
        let mut found = Inspection { device, available, ..Inspection::default() };
        let Some(root) = place.existing().map_err(&context)? else { return Ok(found) };
        let grant = self.missing_grant();
        let walked = root.walk(&self.cancel, |entry, _, meta| {
            if let Err(error) = entry.check_allowed(grant.as_deref()) {
                found.forbidden.get_or_insert_with(|| at(&entry.path)(error).to_string());
            }
            found.has_data |= !entry.path.is_empty() || matches!(entry.kind, Kind::File(1..));
            found.bytes += if matches!(entry.kind, Kind::HardLink(_)) { 0 } else { meta.blocks() * 512 };
            Ok(())
        });
        walked.map(|()| found).map_err(context)
    }

    /// Creates a missing Docker volume, and the missing parents of a path.
    pub(super) fn prepare(&self, volume: &Volume, labels: &VolumeLabels) -> io::Result<Root> {
        if volume.is_docker() {
            self.locate(volume)?;
            self.wait(self.docker()?.create(volume, labels, &self.request.namespace))
                .map_err(at(volume.source.name()))?;
        }
        let Place { path, .. } = self.locate(volume)?;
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
            create_dirs(&self.locate(volume)?.path)?;
        }
        Ok(root)
    }

    /// Deletes a Docker volume or a single file. A directory is only emptied, because the agent's settings may name it.
    pub(super) fn remove(&self, volume: &Volume) -> io::Result<()> {
        let Some(root) = self.locate(volume)?.existing()? else { return Ok(()) };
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

    /// Fails if a container outside minijob can write to the volumes, or a task that reaches them under another name.
    /// The servers know neither. `with_tasks` includes all other tasks.
    pub(super) fn check_unused(&self, with_tasks: bool) -> io::Result<()> {
        let tasks = &self.node.tasks;
        let mut writers: Vec<(String, Storage)> = Vec::new();
        for view in self.wait(async { self.node.manager.views().await.map_err(io::Error::other) })?.values() {
            if view.status.state.is_terminal() || (view.spec.hold && view.spec.one_off.is_some()) {
                continue;
            }
            let has_same_name =
                |it: &Volume| self.request.volumes.iter().any(|own| own.source.overlaps(&it.source));
            let declared = view.spec.group.exclusive_volumes().filter(|it| with_tasks || !has_same_name(it));
            let declared = declared.flat_map(|it| foreign_writers::locate(tasks, &view.spec.namespace, it));
            let kept = foreign_writers::kept_volumes(view).into_iter().filter(|_| with_tasks);
            let writer = format!("a task of job `{}`", view.spec.job_key());
            writers.extend(declared.chain(kept).map(|it| (writer.clone(), it)));
        }
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        if let Some(docker) = tasks.driver.containers().foreign_containers() {
            for container in self.wait(async { Ok(docker.running().await.unwrap_or_default()) })? {
                let writer = format!("container {}", container.name);
                writers.extend(container.writes.into_iter().map(|it| (writer.clone(), it)));
            }
        }
        let Request { volumes, namespace, .. } = &self.request;
        for own in volumes.iter().flat_map(|it| foreign_writers::locate(tasks, namespace, it)) {
            let is_inside = |other: &Storage| match (other, &own) {
                (Storage::Path(other), Storage::Path(own)) => real(other).starts_with(real(own)),
                _ => *other == own,
            };
            if let Some((writer, _)) = writers.iter().find(|(_, it)| is_inside(it)) {
                return Err(io::Error::other(format!("{writer} can write to {own}; stop it first")));
            }
        }
        Ok(())
    }

    fn docker(&self) -> io::Result<VolumeData> {
        let docker = self.node.tasks.driver.containers().volume_data();
        docker.ok_or_else(|| io::Error::other("Docker is not available on this node"))
    }
}
