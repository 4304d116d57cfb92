//! Resources that a node monitors but minijob does not manage: external services and node conditions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// An unmanaged container or systemd unit, or a node condition such as a full disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MonitoredResource {
    pub kind: MonitoredKind,
    /// The name on the node, such as `nginx.service`, `shop_db_1` or `/var/lib/docker`.
    pub name: String,
    pub state: MonitoredState,
    /// Human-readable reason why the resource is down. Otherwise empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// When the resource entered this state.
    pub since: Timestamp,
}

/// The kind of a monitored resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MonitoredKind {
    /// A container that minijob did not start.
    Container,
    /// A systemd unit.
    Unit,
    /// A file system, identified by a path on it. Reported only while it is nearly full or unresponsive.
    Disk,
    /// The agent's certificate. Reported only while its renewal is long overdue.
    Certificate,
}

impl MonitoredResource {
    /// Describes the problem with this resource on the node named `node`.
    #[must_use]
    pub fn down_message(&self, node: &str) -> String {
        let Self { kind, name, message, .. } = self;
        match kind {
            MonitoredKind::Container | MonitoredKind::Unit => {
                format!("{} {name} on {node} is down: {message}", kind.as_str())
            }
            MonitoredKind::Disk => format!("disk {name} on {node}: {message}"),
            MonitoredKind::Certificate => format!("the certificate of node {node} {message}"),
        }
    }

    /// Describes the recovery of this resource on the node named `node`.
    #[must_use]
    pub fn recovery_message(&self, node: &str) -> String {
        let Self { kind, name, .. } = self;
        match kind {
            MonitoredKind::Container | MonitoredKind::Unit => {
                format!("{} {name} on {node} is running again", kind.as_str())
            }
            MonitoredKind::Disk => format!("disk {name} on {node} has free space again"),
            MonitoredKind::Certificate => format!("the certificate of node {node} was renewed"),
        }
    }
}

/// The state of a monitored resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MonitoredState {
    /// Running, or completed successfully.
    Running,
    /// Starting or stopping.
    Changing,
    /// Stopped unexpectedly, or unhealthy.
    Down,
}

impl MonitoredKind {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Container => "container",
            Self::Unit => "unit",
            Self::Disk => "disk",
            Self::Certificate => "certificate",
        }
    }

    /// Returns whether this is a node condition, which is reported only while there is a problem.
    #[must_use]
    pub const fn is_node_condition(self) -> bool {
        matches!(self, Self::Disk | Self::Certificate)
    }
}

impl MonitoredState {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Changing => "changing",
            Self::Down => "down",
        }
    }
}
