//! Ports of a group.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::encoding::is_default;

/// A port of the node that a group has, for TCP and UDP together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Port {
    /// This one, or the group does not fit; none: the server picks one of 20000-32000 that is free on the node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub number: Option<u16>,
    /// The port that a container listens on inside; none: the same.
    #[serde(default, skip_serializing_if = "is_default")]
    pub to: Option<u16>,
    /// What is passed on to a container.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protocol: Protocol,
    /// The address of the node at which it is passed on; none: all of them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub address: Option<IpAddr>,
}

/// What a container listens for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// TCP alone.
    #[default]
    Tcp,
    /// UDP alone.
    Udp,
    /// Both, on the same number.
    Both,
}

impl Port {
    /// One that the server picks.
    pub const DYNAMIC: Self = Self { number: None, to: None, protocol: Protocol::Tcp, address: None };

    /// Returns this one of the node.
    #[must_use]
    pub const fn fixed(number: u16) -> Self {
        Self { number: Some(number), ..Self::DYNAMIC }
    }
}

impl Protocol {
    /// The words of a job file.
    pub const WORDS: [(&'static str, Self); 3] =
        [("tcp", Self::Tcp), ("udp", Self::Udp), ("both", Self::Both)];

    /// Returns its word.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Both => "both",
        }
    }

    /// Returns the protocols one by one, as engines name them.
    #[must_use]
    pub const fn each(self) -> &'static [&'static str] {
        match self {
            Self::Tcp => &["tcp"],
            Self::Udp => &["udp"],
            Self::Both => &["tcp", "udp"],
        }
    }
}
