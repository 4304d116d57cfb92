//! The images that the cluster keeps on its nodes, and the messages about them. See `docs/design/images.md`.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::model::{Container, Pull};

/// Starts the name of an image that `minijob run` has built and uploaded. No registry has that name.
pub const BUILT_PREFIX: &str = "minijob.internal/";

/// The condition of a node that runs its own image with a tag, because no node has the job's build.
pub const LOST_IMAGE_CONDITION: &str = "lost image";

/// Separates the tag of an image that has no digest from Docker's ID for it.
const LOCAL_SEPARATOR: &str = "@docker:";

/// How long an image stays after its upload, and after the last job has stopped using it.
pub const UNUSED_RETENTION: Duration = Duration::from_hours(1);

/// `sha256:` and 64 hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Digest(String);

/// An image as one namespace names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ImageKey {
    pub namespace: String,
    /// A name with a digest. For a built image, that is the digest of its configuration.
    /// For an image that was built or loaded on a node, it is Docker's ID at the job's submission.
    pub reference: String,
}

/// A complete copy on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredImage {
    pub key: ImageKey,
    /// The digest of the image's configuration.
    pub id: Digest,
    /// In Docker's spelling, such as `amd64`.
    pub architecture: String,
}

/// The leader's request to an agent. The streams of its connection carry the transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageRequest {
    Send(ImageKey),
    Receive {
        key: ImageKey,
        id: Digest,
    },
    /// Copies the image from the node's Docker daemon to its store.
    Save(ImageKey),
}

/// A message from the receiver of an image to its sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    Blob(Digest),
    /// The blob did not match its digest.
    Reject(Digest),
}

impl Digest {
    const PREFIX: &str = "sha256:";

    #[must_use]
    pub fn from_hash(sha256: &[u8]) -> Self {
        Self(Self::PREFIX.to_owned() + &data_encoding::HEXLOWER.encode(sha256))
    }

    #[must_use]
    pub fn hex(&self) -> &str {
        &self.0[Self::PREFIX.len()..]
    }
}

impl TryFrom<String> for Digest {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let hash = text
            .strip_prefix(Self::PREFIX)
            .and_then(|hex| data_encoding::HEXLOWER.decode(hex.as_bytes()).ok());
        hash.filter(|hash| hash.len() == 32).map(|_| Self(text)).ok_or("not a SHA-256 digest")
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&self.0)
    }
}

impl ImageKey {
    /// Returns `None` if the submission has found no image for the tag, or if the pull policy rules out a copy.
    #[must_use]
    pub fn of(namespace: &str, container: &Container) -> Option<Self> {
        let mut reference = container.reference();
        if !reference.contains('@') {
            let id = container.local.as_ref()?.id.as_ref().filter(|_| container.pull == Pull::Missing)?;
            reference = format!("{reference}{LOCAL_SEPARATOR}{}", id.strip_prefix(Digest::PREFIX)?);
        }
        Some(Self { namespace: namespace.to_owned(), reference })
    }

    /// Returns Docker's ID for an image that was built or loaded on a node.
    #[must_use]
    pub fn local_id(&self) -> Option<String> {
        let (_, hex) = self.reference.split_once(LOCAL_SEPARATOR)?;
        Some(format!("{}{hex}", Digest::PREFIX))
    }

    /// Returns the key of an image that was built for a job.
    #[must_use]
    pub fn built(job: &crate::ids::JobKey, id: &Digest) -> Self {
        Self { namespace: job.namespace.clone(), reference: format!("{BUILT_PREFIX}{}@{id}", job.name) }
    }

    /// Returns the digest of the configuration, or `None` for an image from a registry.
    #[must_use]
    pub fn built_id(&self) -> Option<Digest> {
        let (_, digest) = self.reference.strip_prefix(BUILT_PREFIX)?.split_once('@')?;
        digest.to_owned().try_into().ok()
    }

    #[must_use]
    pub fn is_built(&self) -> bool {
        self.reference.starts_with(BUILT_PREFIX)
    }

    /// Returns the name without the digest.
    #[must_use]
    pub fn name(&self) -> &str {
        self.reference.split('@').next().unwrap_or_default()
    }
}

/// Shows the reference with a short digest.
impl fmt::Display for ImageKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:.*}", self.name().len() + "@sha256:".len() + 12, self.reference)
    }
}

/// Returns Docker's name for a node's `arch` attribute, or for the architecture of a platform such as `linux/arm64`.
#[must_use]
pub fn docker_architecture(name: &str) -> &str {
    match name.split('/').nth(1).unwrap_or(name) {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
