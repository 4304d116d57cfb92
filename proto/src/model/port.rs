//! Ports of a group.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::encoding::is_default;

/// A node port that is reserved for a group, for both TCP and UDP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Port {
    /// A static port number. If `None`, the agent chooses a free port from 20000 to 32000.
    #[serde(default, skip_serializing_if = "is_default")]
    pub number: Option<u16>,
    /// The port inside the container. Defaults to the node port.
    #[serde(default, skip_serializing_if = "is_default")]
    pub to: Option<u16>,
    /// The protocols to forward to a container.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protocol: Protocol,
    /// The node address on which the port is published. `None` means all addresses.
    #[serde(default, skip_serializing_if = "is_default")]
    pub address: Option<IpAddr>,
}

/// The transport protocols of a container's port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
    /// TCP and UDP on the same port number.
    Both,
}

impl Port {
    /// A port whose number the agent chooses.
    pub const DYNAMIC: Self = Self { number: None, to: None, protocol: Protocol::Tcp, address: None };

    /// Returns a port with a static number.
    #[must_use]
    pub const fn fixed(number: u16) -> Self {
        Self { number: Some(number), ..Self::DYNAMIC }
    }
}

impl Protocol {
    /// All values with their names in job files.
    pub const WORDS: [(&'static str, Self); 3] =
        [("tcp", Self::Tcp), ("udp", Self::Udp), ("both", Self::Both)];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Both => "both",
        }
    }

    /// Returns the individual protocols by their Docker names.
    #[must_use]
    pub const fn docker_names(self) -> &'static [&'static str] {
        match self {
            Self::Tcp => &["tcp"],
            Self::Udp => &["udp"],
            Self::Both => &["tcp", "udp"],
        }
    }
}
