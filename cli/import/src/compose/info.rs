//! The results of a conversion other than the job.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use proto::model::Group;

/// Information about a Compose project that is not part of its job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProjectInfo {
    /// The Compose project name, which labels its containers and prefixes its volume names.
    pub name: String,
    /// Whether the name is that of the directory, because nothing else names the project.
    pub has_derived_name: bool,
    pub is_stack: bool,
    /// The variables that the project's files use.
    pub variables: BTreeSet<String>,
    /// The mounted paths that exist on only one host.
    pub local_paths: Vec<LocalPath>,
    /// The container paths of the directories that are copied into the job.
    pub copied_directories: BTreeSet<String>,
    /// The group names of the services whose profiles are not enabled.
    pub skipped_services: BTreeSet<String>,
    /// Those services as groups with a count of 0, as far as they can be converted. They are not part of the job.
    pub standby_groups: BTreeMap<String, Box<Group>>,
}

/// A mounted path that exists on only one host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalPath {
    /// The group that mounts the path.
    pub group: String,
    /// The path as written in the file, which may be relative to the project's directory.
    pub written: String,
    /// The absolute path on the node.
    pub path: PathBuf,
}

impl LocalPath {
    /// Returns whether the path depends on where the project's directory or the user's home is.
    #[must_use]
    pub fn is_relative(&self) -> bool {
        !self.written.starts_with('/')
    }
}
