//! Where a job's file was read.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The source of a job's latest submission. It is not part of the specification, so a submission from another
/// host or directory creates no version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Origin {
    /// The job set of the file's directory. It is the same in every checkout.
    pub set: Option<String>,
    pub host: String,
    /// The name of the node on that host. Cloned hosts share a host name, but not a node name.
    pub node: Option<String>,
    /// The absolute path of the file. Empty for standard input.
    pub file: String,
    /// Whether the file is a Compose or monexec file.
    pub is_converted: bool,
    /// Whether the job is named after its directory or file, so that an unrelated job can have the same name.
    pub has_derived_name: bool,
    /// Present for a Compose project that works with either bind mounts or copies of its files.
    pub mounts: Option<MountedFiles>,
    /// Present only in a submission. The servers do not store it.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    #[schemars(skip)]
    pub claim: Claim,
}

/// The facts by which the servers decide whether a submission may update the existing job of its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The user has confirmed the update.
    pub replace: bool,
    /// The names of the nodes on the client's host.
    pub local_nodes: Vec<String>,
    /// The node that the user has chosen for the job.
    pub chosen_node: Option<String>,
    /// The client's host has no file at the path that the existing job was submitted from.
    pub is_old_file_gone: bool,
}

impl Origin {
    /// Describes the file, its host and its job set. Returns `None` if the job came from no file.
    #[must_use]
    pub fn source(&self) -> Option<String> {
        if self.file.is_empty() {
            return None;
        }

        let set = self.set.as_ref().map(|set| format!(" (job set `{set}`)")).unwrap_or_default();
        let host = self.node.as_ref().unwrap_or(&self.host);
        Some(format!("{} on {host}{set}", self.file))
    }
}

/// The files that a Compose project mounts from its directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MountedFiles {
    /// The host on which the files were read.
    pub host: String,
    /// A hash of the files' contents and paths in the containers.
    pub hash: String,
    /// The project's directory on the node. Absent if the files are copied into the job.
    pub directory: Option<String>,
}
