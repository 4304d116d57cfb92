//! Files that the agent downloads before a task starts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::encoding::is_default;

/// A file or an archive that is downloaded into the task directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Artifact {
    /// An HTTP or HTTPS URL without a user name or password.
    pub url: String,
    /// The checksum of the download, as 64 lowercase hexadecimal digits.
    pub sha256: String,
    /// The path of the file, or the directory into which an archive is unpacked. It is relative to the task
    /// directory, which is `.`, or absolute in a container.
    pub to: String,
    pub format: ArtifactFormat,
    /// Request headers by lowercase name. Only the origin of `url` receives them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers: BTreeMap<String, ArtifactHeader>,
}

/// How a download is installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ArtifactFormat {
    /// The download is copied, and gets these permission bits.
    File {
        mode: u32,
    },
    Tar,
    TarGz,
    Zip,
    TarXz,
    TarZst,
}

/// The value of a request header: `text`, followed by the value of `secret`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArtifactHeader {
    pub text: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub secret: Option<String>,
}

impl Artifact {
    /// A file is executable by default, because most are programs.
    pub const DEFAULT_MODE: u32 = 0o755;

    /// Returns the URL for messages. It has no query, which may contain a signature.
    #[must_use]
    pub fn location(&self) -> &str {
        self.url.split(['?', '#']).next().unwrap_or_default()
    }
}
