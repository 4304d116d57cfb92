//! The fully resolved container settings of an attempt.

use std::path::PathBuf;

use proto::model::{self, Protocol, Pull};

/// A container to start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// Container settings from the job.
    pub settings: model::Container,
    /// The user to run as, resolved inside the image. Defaults to the image's user.
    pub user: Option<String>,
    /// Display name of the task, such as `shop.api.0/web`.
    pub label: String,
    /// Host ports published to the container.
    pub publish: Vec<Publish>,
    /// Docker volumes to mount.
    pub volumes: Vec<DockerVolume>,
    /// Whether other containers of the allocation must resolve this one by name, which requires a dedicated
    /// network.
    pub has_siblings: bool,
    /// The container whose network namespace this one shares. `None` if it has its own.
    pub sandbox: Option<Box<Container>>,
}

/// A host port that is published to a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Publish {
    pub host_port: u16,
    pub container_port: u16,
    pub protocol: Protocol,
    /// Host address to bind. `None` binds all addresses.
    pub address: Option<std::net::IpAddr>,
}

/// A Docker volume and its mount point in the container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerVolume {
    /// Name of the volume. It is created if it does not exist.
    pub name: String,
    /// Absolute path in the container.
    pub target: PathBuf,
    pub read_only: bool,
    /// Whether other containers may write to the volume at the same time.
    pub shared: bool,
}

impl Container {
    /// Returns a container for `image` with default settings.
    pub fn new(image: impl Into<String>) -> Container {
        Container::from_settings(model::Container::new(image))
    }

    /// Notes that the allocation has pulled the image, which is all that `pull: always` requires.
    pub fn mark_pulled(&mut self) {
        if self.settings.pull == Pull::Always {
            self.settings.pull = Pull::Missing;
        }
    }

    /// Returns a container with the given settings and no node-specific configuration.
    pub fn from_settings(settings: model::Container) -> Container {
        Container {
            settings,
            user: None,
            label: String::new(),
            publish: Vec::new(),
            volumes: Vec::new(),
            has_siblings: false,
            sandbox: None,
        }
    }
}
