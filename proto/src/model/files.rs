//! Volumes, mounts and files that are available to a task.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::encoding::{binary, is_default};

/// A volume that the tasks of a group can mount.
#[serde_with::apply(_ => #[serde(default, skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    #[serde_with(skip_apply)]
    pub source: VolumeSource,
    /// Whether all mounts of the volume are read-only.
    pub read_only: bool,
    /// Whether the data is the same on all nodes or is disposable, so that an allocation may start on any
    /// node that has the volume.
    pub shared: bool,
    /// Whether several allocations of the group may write to the same data at once.
    pub multi_writer: bool,
    /// Whether the agent creates a missing host path as a directory, within its `allow_paths`.
    pub create: bool,
    /// How a Docker volume is created.
    pub docker: DockerVolumeOptions,
}

/// The settings with which Docker creates a named volume.
#[serde_with::apply(_ => #[serde(default, skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerVolumeOptions {
    /// Whether the volume must already exist. A start then fails instead of creating an empty volume.
    pub external: bool,
    /// Docker's volume driver. `None` selects `local`.
    pub driver: Option<String>,
    /// Options of the driver, such as `type: nfs`.
    pub options: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
}

impl Volume {
    /// Returns a node-local volume. It is writable unless it belongs to another job, and is not being restored.
    #[must_use]
    pub fn new(source: VolumeSource) -> Self {
        Self {
            read_only: matches!(source, VolumeSource::Of { restore: false, .. }),
            source,
            shared: false,
            multi_writer: false,
            create: false,
            docker: DockerVolumeOptions::default(),
        }
    }

    #[must_use]
    pub const fn is_docker(&self) -> bool {
        matches!(self.source, VolumeSource::Docker(_))
    }
}

/// The location of a volume on the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VolumeSource {
    /// A host volume that the agent's configuration declares under this name.
    Host(String),
    /// An absolute host path. The agent must allow it.
    Path(String),
    /// A named Docker volume, which is created when it is first mounted.
    Docker(String),
    /// A volume of another job in the namespace. The servers replace this source before an agent sees it.
    Of {
        /// `JOB`, `JOB.GROUP`, `JOB.INDEX` or `JOB.GROUP.INDEX`.
        owner: String,
        /// The volume's name in that job. `None` selects the only volume, or the one with the same name.
        volume: Option<String>,
        /// Whether the group restores the volume. It then runs only during `minijob volume restore`.
        restore: bool,
    },
}

impl VolumeSource {
    /// Returns the name or path that identifies the volume on its node.
    #[must_use]
    pub fn name(&self) -> &str {
        let (Self::Host(name) | Self::Path(name) | Self::Docker(name) | Self::Of { owner: name, .. }) = self;
        name
    }

    /// Returns the name of the other job to which the volume belongs.
    #[must_use]
    pub fn owner(&self) -> Option<&str> {
        let Self::Of { owner, .. } = self else { return None };
        owner.split('.').next()
    }

    /// Returns whether both are the same volume, or one path contains the other.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Path(own), Self::Path(other)) => {
                Path::new(own).starts_with(other) || Path::new(other).starts_with(own)
            }
            _ => self == other,
        }
    }
}

/// A volume mounted into a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The volume's name in the group.
    pub volume: String,
    /// The absolute path of the mount point inside the task.
    pub to: String,
    /// Whether the mount is read-only for this task.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_only: bool,
    /// Docker's mount options for a container: a propagation mode such as `rslave`, `z`, `Z` or `nocopy`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: Vec<String>,
}

/// A file whose content is embedded in the job.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskFile {
    /// The destination, relative to the task directory. For a container, it may also be an absolute path
    /// inside the container.
    pub to: String,
    #[serde(with = "binary")]
    pub content: bytes::Bytes,
    /// Permission bits, at most 0o777.
    pub mode: u32,
    /// Only for a container, where `None` means root.
    #[serde(default, skip_serializing_if = "is_default")]
    pub owner: Option<FileOwner>,
}

/// The numeric owner of a file in a container. Names are not supported, because only the image knows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileOwner {
    pub uid: u32,
    pub gid: u32,
}

impl FileOwner {
    /// The highest ID that Docker accepts.
    pub const MAX_ID: u32 = i32::MAX as u32;

    /// Parses `UID:GID`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (uid, gid) = text.split_once(':')?;
        Some(Self { uid: uid.parse().ok()?, gid: gid.parse().ok()? })
    }
}

impl std::fmt::Display for FileOwner {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}:{}", self.uid, self.gid)
    }
}

impl std::fmt::Debug for TaskFile {
    /// Omits the content, which may be large or secret.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "TaskFile({}, {} bytes, {:o})", self.to, self.content.len(), self.mode)
    }
}

impl TaskFile {
    pub const DEFAULT_MODE: u32 = 0o644;
}

/// An environment file that is read from the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEnvFile {
    /// An absolute path.
    pub path: String,
    /// Whether the task may start if the file is missing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub optional: bool,
}
