//! Finds the directory of a Docker volume, and creates the volume that receives its copy.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bollard::models::VolumeCreateRequest;
use bollard::query_parameters::ListVolumesOptions;
use proto::ids::JobKey;
use proto::model::{DockerVolumeOptions, VOLUME_ALIAS_LABEL, Volume};
use serde::{Deserialize, Serialize};

use super::{Shared, label, namespaces};
use crate::drivers::volume_policy::resolve_links;

#[derive(Debug)]
pub struct VolumeData(pub(super) Arc<Shared>);

/// What a copy of a volume needs besides its files.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct VolumeLabels {
    own: BTreeMap<String, String>,
    /// The volumes whose [`VOLUME_ALIAS_LABEL`] names this one. Without them, a container would not find it.
    aliases: Vec<String>,
}

#[derive(Debug)]
pub struct Found {
    /// Does not exist if the volume does not.
    pub path: PathBuf,
    /// Whether the path comes from the volume's options, and must be checked against `allow_paths`.
    pub is_bind: bool,
    pub labels: VolumeLabels,
}

/// Where Docker keeps the data of a volume.
#[derive(Debug)]
pub enum Storage {
    /// The namespace has no such volume.
    Missing,
    Directory(PathBuf),
    /// A host path from the volume's options.
    Bind(String),
    /// A driver, a network file system or a tmpfs. Removing the volume deletes no data.
    Elsewhere,
}

impl VolumeData {
    /// # Errors
    /// If Docker fails.
    pub async fn storage(&self, volume: &Volume, namespace: &str, allow_root: bool) -> io::Result<Storage> {
        let name = volume.source.name();
        let client = self.0.daemon.client().await.map_err(failed)?;
        let existing = self.0.daemon.optional(client.inspect_volume(name).await).map_err(failed)?;

        let mut settings = volume.docker.clone();
        let mut storage = Storage::Missing;
        if let Some(found) = existing
            && namespaces::check("volume", name, Some(&found.labels), &any_job(namespace), allow_root).is_ok()
        {
            settings.driver = Some(found.driver);
            settings.options = found.options.into_iter().collect();
            storage = Storage::Directory(found.mountpoint.into());
        }

        Ok(match settings.bind_path() {
            Some(path) => Storage::Bind(path.to_owned()),
            None if is_elsewhere(&settings) => Storage::Elsewhere,
            None => storage,
        })
    }

    /// # Errors
    /// If Docker fails, if the volume belongs to another namespace, or if its data is not in a directory of the node.
    pub async fn find(&self, volume: &Volume, namespace: &str, allow_root: bool) -> io::Result<Found> {
        let (client, name) = (self.0.daemon.client().await.map_err(failed)?, volume.source.name());
        let (mut settings, mut labels) = (volume.docker.clone(), VolumeLabels::default());
        let existing = self.0.daemon.optional(client.inspect_volume(name).await).map_err(failed)?;
        let exists = existing.is_some();
        let path = if let Some(found) = existing {
            namespaces::check("volume", name, Some(&found.labels), &any_job(namespace), allow_root)
                .map_err(failed)?;
            let filters = Some(label::filter(&format!("{VOLUME_ALIAS_LABEL}={name}")));
            let aliases =
                client.list_volumes(Some(ListVolumesOptions { filters })).await.map_err(failed)?.volumes;
            labels.aliases = aliases.into_iter().flatten().map(|it| it.name).collect();
            labels.own = found.labels.into_iter().collect();
            settings.driver = Some(found.driver);
            settings.options = found.options.into_iter().collect();
            PathBuf::from(found.mountpoint)
        } else {
            let root = client.info().await.map_err(failed)?.docker_root_dir.unwrap_or_default();
            Path::new(&root).join("volumes").join(name).join("_data")
        };
        if let Some(path) = settings.bind_path() {
            return Ok(Found { path: path.into(), is_bind: true, labels });
        }
        if is_elsewhere(&settings) {
            return Err(failed(
                "its driver or its options keep the data elsewhere; if all nodes can mount it, mark it `shared`",
            ));
        }
        if exists && !path.is_dir() && !is_deleted(&path) {
            let path = path.display();
            return Err(failed(format!(
                "the agent cannot access {path}; it must run as root on Docker's host"
            )));
        }
        Ok(Found { path: resolve_links(&path)?.0, is_bind: false, labels })
    }

    /// Creates a volume and its aliases, unless they exist.
    ///
    /// # Errors
    /// If Docker fails, or if another volume has the name of an alias.
    pub async fn create(&self, volume: &Volume, labels: &VolumeLabels, namespace: &str) -> io::Result<()> {
        let (client, name) = (self.0.daemon.client().await.map_err(failed)?, volume.source.name());
        let request = |name: &str, labels: BTreeMap<String, String>| VolumeCreateRequest {
            name: Some(name.to_owned()),
            labels: Some(labels.into_iter().chain([namespaces::label(&any_job(namespace))]).collect()),
            ..VolumeCreateRequest::default()
        };
        let own = request(name, volume.docker.labels.clone().into_iter().chain(labels.own.clone()).collect());
        let driver_opts = Some(volume.docker.options.clone().into_iter().collect());
        let created =
            client.create_volume(VolumeCreateRequest { driver_opts, ..own }).await.map_err(failed)?;
        if is_deleted(Path::new(&created.mountpoint)) {
            DirBuilder::new().recursive(true).mode(0o755).create(&created.mountpoint)?;
        }

        for alias in &labels.aliases {
            let created = client
                .create_volume(request(alias, [(VOLUME_ALIAS_LABEL.to_owned(), name.to_owned())].into()));
            if created.await.map_err(failed)?.labels.get(VOLUME_ALIAS_LABEL).is_none_or(|it| it != name) {
                return Err(failed(format!(
                    "the job would mount the volume {alias} instead; delete that with `minijob volume rm`"
                )));
            }
        }
        Ok(())
    }
}

/// Returns whether the directory `volumes/NAME/_data` is gone, although Docker still lists the volume. An agent that
/// cannot see Docker's data at all does not find the database beside the volumes either.
#[must_use]
pub fn is_deleted(directory: &Path) -> bool {
    let sees_volumes =
        directory.ancestors().nth(2).is_some_and(|volumes| volumes.join("metadata.db").exists());
    sees_volumes && directory.try_exists().is_ok_and(|exists| !exists)
}

fn is_elsewhere(settings: &DockerVolumeOptions) -> bool {
    settings.driver.as_ref().is_some_and(|driver| driver != "local")
        || settings.options.keys().any(|key| key != "size")
}

/// The rules in [`namespaces`] take a job, and read only its namespace.
fn any_job(namespace: &str) -> String {
    JobKey::new(namespace, "job").to_string()
}

fn failed(error: impl ToString) -> io::Error {
    io::Error::other(error.to_string())
}
