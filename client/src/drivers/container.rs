//! The fully resolved container settings of an attempt.

use std::path::PathBuf;

use client_core::spec::OneOff;
use proto::model::{self, Protocol, Pull};

use super::volume_policy::VolumePolicy;

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Container {
    pub settings: model::Container,
    /// The user to run as, resolved inside the image. Defaults to the image's user.
    pub user: Option<String>,
    /// Display name of the task, such as `shop.api.0/web`.
    pub label: String,
    pub publish: Vec<Publish>,
    pub volumes: Vec<DockerVolume>,
    /// The volumes that have held data, so that an empty one must not take their place.
    pub volumes_with_data: Vec<String>,
    /// The slot that keeps the container's anonymous volumes. `None` if they are ephemeral.
    pub slot: Option<Slot>,
    /// The ephemeral volumes of a service stay for a while after its allocation has ended.
    pub is_service: bool,
    /// Whether other containers of the allocation must resolve this one by name, which requires a dedicated
    /// network.
    pub has_siblings: bool,
    /// The job with its namespace. Only the job whose containers use a named network may change it.
    pub job: String,
    /// The named networks to join instead of the allocation's network.
    pub networks: Vec<Attachment>,
    /// The container whose network namespace this one shares. `None` if it has its own.
    pub sandbox: Option<Box<Container>>,
    /// Whether the job's namespace has `allow_root`.
    pub allow_root: bool,
    /// Whether the node resolves service names.
    pub has_names: bool,
    /// The host paths that the job's namespace may mount.
    pub volume_policy: VolumePolicy,
    /// Present for a one-off task. Its output goes only to its caller.
    pub one_off: Option<OneOff>,
}

/// A container's connection to a named network. The endpoint lists all host names.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Attachment {
    pub network: model::NamedNetwork,
    pub endpoint: model::Endpoint,
}

impl Attachment {
    /// The start of the name of a namespace's own network, which takes the place of Docker's default bridge.
    pub const NAMESPACE_PREFIX: &str = "minijob.";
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
    /// Name of the volume. Empty for an anonymous volume that is removed with the container.
    pub name: String,
    /// Absolute path in the container.
    pub target: PathBuf,
    pub read_only: bool,
    /// Whether other containers may write to the volume at the same time.
    pub shared: bool,
    pub options: Vec<String>,
    /// How the volume is created if it does not exist.
    pub settings: model::DockerVolumeOptions,
}

impl DockerVolume {
    /// Returns a writable volume with default settings.
    pub fn new(name: impl Into<String>, target: impl Into<PathBuf>) -> DockerVolume {
        let (name, target, settings) = (name.into(), target.into(), model::DockerVolumeOptions::default());
        DockerVolume { name, target, read_only: false, shared: false, options: Vec::new(), settings }
    }
}

/// Identifies a slot across allocations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slot {
    pub job: proto::ids::JobKey,
    pub group: String,
    /// `None` for a system group, whose slot number on a node can change.
    pub index: Option<u32>,
}

impl Container {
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
        Container { settings, ..Container::default() }
    }
}
