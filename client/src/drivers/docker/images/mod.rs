//! Manages the node's images. Concurrent requests share one pull, and long-unused images are removed. Images
//! that the agent did not pull are never removed.

mod copies;
mod credentials;
mod digest;
mod error;
mod helper;
mod progress;
mod pull;
mod record;
mod sweep;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bollard::Docker;
use bollard::models::ImageInspect;
use bollard::query_parameters::InspectImageOptions;
pub use copies::{Peers, copy_tag};
pub use digest::registry_digests;
pub use error::ImageError;
use parking_lot::Mutex;
pub use progress::Progress;
use pull::ActivePull;
pub use pull::{Pull, PullRequest, Pulled};
use record::Record;

use crate::node::disk_usage::DiskUsage;

/// A pull fails after this long without progress. Docker reports nothing while a slow disk writes the end of
/// a layer.
pub const PULL_STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Default retention of unused images. A weekly job still finds its image.
pub(crate) const IMAGE_RETENTION: Duration = Duration::from_hours(7 * 24);

#[derive(Clone, Debug)]
pub struct Config {
    /// Path of the file that lists the images that the agent pulled.
    pub record: PathBuf,
    /// The directory for the copies that the node keeps for the cluster.
    pub store: PathBuf,
    /// Registry credentials in the format of Docker's `config.json`. Takes precedence over that file.
    pub auth_file: Option<PathBuf>,
    /// How long an unused image is kept.
    pub retention: Duration,
    /// How long a pull may go without progress.
    pub stall_timeout: Duration,
    pub disk_usage: DiskUsage,
}

impl Config {
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self {
            record: data_dir.join("images.json"),
            store: data_dir.join("images"),
            auth_file: None,
            retention: IMAGE_RETENTION,
            stall_timeout: PULL_STALL_TIMEOUT,
            disk_usage: DiskUsage::Host,
        }
    }
}

/// The image manager for one Docker daemon. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Images(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    config: Config,
    own_tags: Record,
    copies: copies::Copies,
    pulls: Mutex<Vec<ActivePull>>,
}

impl Images {
    /// Loads the list of pulled images. Performs blocking I/O.
    #[must_use]
    pub fn new(config: Config) -> Self {
        let own_tags = Record::load(&config.record);
        let copies = copies::Copies::new(images::Store::new(config.store.clone()));
        Self(Arc::new(Inner { config, own_tags, copies, pulls: Mutex::default() }))
    }

    /// Returns whether a namespace may run the image with this Docker ID. An image that was downloaded with the
    /// credentials of a job is private to the namespaces that have pulled it.
    pub async fn is_open_to(&self, id: &str, namespace: &str) -> bool {
        self.0.own_tags.is_open_to(id, namespace).await
    }

    /// Records a successful pull by a namespace. `is_private` makes the image private.
    pub async fn open_to(&self, id: &str, namespace: &str, is_private: bool) {
        self.0.own_tags.open_to(id, namespace, is_private).await;
    }

    pub async fn mark_used(&self, id: &str) {
        self.0.own_tags.mark_used(id, proto::time::now()).await;
    }
}

/// Inspects the local image with this name or ID, for the daemon's own platform.
///
/// # Errors
/// Docker's error, which has status 404 if the image is missing.
pub async fn inspect_image(client: &Docker, name: &str) -> Result<ImageInspect, bollard::errors::Error> {
    client.inspect_image(name, None::<InspectImageOptions>).await
}
