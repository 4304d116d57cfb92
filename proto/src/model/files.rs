//! What a task finds on disk.

use serde::{Deserialize, Serialize};

use super::encoding::{binary, is_default};

/// Where the data of a volume is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Which place of the node.
    pub source: VolumeSource,
    /// Whether nobody may write to it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_only: bool,
    /// Whether its data is on every node that has it, or need not be: an allocation may begin on any of them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shared: bool,
}

impl Volume {
    /// Makes a volume that is written to and local to its node.
    #[must_use]
    pub const fn of(source: VolumeSource) -> Self {
        Self { source, read_only: false, shared: false }
    }

    /// Returns whether the container engine keeps it.
    #[must_use]
    pub const fn is_engines(&self) -> bool {
        matches!(self.source, VolumeSource::Docker(_))
    }
}

/// A place of the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VolumeSource {
    /// The one that the agent declares under this name.
    Host(String),
    /// This absolute path, where the agent allows it.
    Path(String),
    /// The one of this name that the node's container engine keeps, made when it is first mounted.
    Docker(String),
}

impl VolumeSource {
    /// Returns its name, or its path: what tells it from others of its node.
    #[must_use]
    pub fn name(&self) -> &str {
        let (Self::Host(name) | Self::Path(name) | Self::Docker(name)) = self;
        name
    }
}

/// A volume as a task sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The volume's name in the group.
    pub volume: String,
    /// The absolute path at which the task finds it.
    pub to: String,
    /// Whether this task may not write to it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_only: bool,
}

/// A file that travels with the job.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskFile {
    /// Where, relative to the task's directory; for a container also an absolute path within it.
    pub to: String,
    /// What is in it.
    #[serde(with = "binary")]
    pub content: bytes::Bytes,
    /// Permission bits, at most 0o777.
    pub mode: u32,
}

impl std::fmt::Debug for TaskFile {
    /// Leaves out the content: it may be a secret, and is long.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "TaskFile({}, {} bytes, {:o})", self.to, self.content.len(), self.mode)
    }
}

impl TaskFile {
    /// 0644.
    pub const DEFAULT_MODE: u32 = 0o644;
}

/// An environment file of the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEnvFile {
    /// Its absolute path.
    pub path: String,
    /// Whether the task starts without it, too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub optional: bool,
}
