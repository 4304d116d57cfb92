//! The fully resolved container settings of an attempt.

use std::path::PathBuf;

use proto::model::{self, Protocol};

/// A container that is to be started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// What the job says of it.
    pub settings: model::Container,
    /// The user it runs as, as its image knows them; none: as the image says.
    pub user: Option<String>,
    /// What the task is called: `shop.api.0/web`.
    pub label: String,
    /// Ports of the node that are passed on to it.
    pub publish: Vec<Publish>,
    /// Volumes of the engine that it mounts.
    pub volumes: Vec<EngineVolume>,
    /// Whether other containers of its allocation must find it by name, so that they need a network of their own.
    pub has_siblings: bool,
    /// Who holds the address that it has in common with others; none: it has its own.
    pub shares: Option<Box<Container>>,
}

/// A port of the node that is passed on to a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Publish {
    /// Of the node.
    pub outside: u16,
    /// Of the container.
    pub inside: u16,
    /// What is passed on.
    pub protocol: Protocol,
    /// The address of the node; none: all of them.
    pub address: Option<std::net::IpAddr>,
}

/// A volume that the engine keeps, where a container finds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineVolume {
    /// Its name there; it is made when there is none.
    pub name: String,
    /// Absolute.
    pub target: PathBuf,
    /// Whether the container may not write to it.
    pub read_only: bool,
    /// Whether others may write to it meanwhile.
    pub shared: bool,
}

impl Container {
    /// Returns a container of this image with all defaults.
    pub fn new(image: impl Into<String>) -> Container {
        Container::new_of(model::Container::new(image))
    }

    /// Returns a container with these settings, and nothing of the node.
    pub fn new_of(settings: model::Container) -> Container {
        Container {
            settings,
            user: None,
            label: String::new(),
            publish: Vec::new(),
            volumes: Vec::new(),
            has_siblings: false,
            shares: None,
        }
    }
}
