//! Manages the node's images. Concurrent requests share one pull, and long-unused images are removed. Images
//! that the agent did not pull are never removed.

mod credentials;
mod digest;
mod error;
mod helper;
mod progress;
mod pull;
mod record;
mod sweep;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub use credentials::find as find_credentials;
pub use digest::of_registry;
pub use error::ImageError;
pub use progress::Progress;
use pull::UnderWay;
pub use pull::{Pull, Pulled, Wanted};
use record::Record;

use crate::node::disk_usage::DiskUsage;

/// A pull fails after this long without progress. Docker reports nothing while a slow disk writes the end of
/// a layer.
pub const PULL_STALL: Duration = Duration::from_secs(120);

/// Default retention of unused images. A weekly job still finds its image.
pub(crate) const KEEP_IMAGES: Duration = Duration::from_secs(7 * 24 * 3600);

/// What an agent's images go by.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where it is written down which images are ours.
    pub record: PathBuf,
    /// Credentials of registries in the format of Docker's `config.json`, which is asked after it.
    pub auth_file: Option<PathBuf>,
    /// How long an image is kept that no container uses.
    pub keep: Duration,
    /// How long a pull may say nothing.
    pub stall: Duration,
    /// What tells how full the disk of the engine is.
    pub gauge: DiskUsage,
}

impl Config {
    /// The defaults, for an agent with this data directory.
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self {
            record: data_dir.join("images.json"),
            auth_file: None,
            keep: KEEP_IMAGES,
            stall: PULL_STALL,
            gauge: DiskUsage::Machine,
        }
    }
}

/// The images of one engine. Clones are the same.
#[derive(Clone, Debug)]
pub struct Images(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    config: Config,
    ours: Record,
    pulls: Mutex<Vec<UnderWay>>,
}

impl Images {
    /// Reads which images are ours. Blocks on the disk.
    #[must_use]
    pub fn new(config: Config) -> Self {
        let ours = Record::load(&config.record);
        Self(Arc::new(Inner { config, ours, pulls: Mutex::default() }))
    }

    /// Notes that a container is made of an image, by the engine's id of it.
    pub async fn used(&self, id: &str) {
        self.0.ours.used(id, proto::time::now()).await;
    }
}
