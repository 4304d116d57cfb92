//! Who may call a route, and which server answers it.

use crate::model::access::Role;

/// A permission that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Capability {
    /// Read status, events and logs.
    Read,
    /// Submit and change jobs, read their definitions, and set secrets.
    Submit,
    /// Run commands inside allocations.
    Exec,
    /// Acknowledge and mute the alerts of jobs.
    Mute,
    /// Change nodes and the alert configuration. A token with scopes never has this capability.
    Operator,
    /// Manage tokens, keys, members, settings and snapshots, and read secrets and the audit log.
    Admin,
    /// Act as an agent. No role grants this.
    Node,
    /// Act as a server of this cluster. No role grants this.
    Peer,
}

impl Capability {
    /// Returns the name used in messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Submit => "deploy",
            Self::Exec => "exec",
            Self::Mute => "mute",
            Self::Operator => "operate",
            Self::Admin => "admin",
            Self::Node => "node",
            Self::Peer => "peer",
        }
    }

    /// Returns the lowest role that has the capability.
    #[must_use]
    pub const fn role(self) -> Option<Role> {
        match self {
            Self::Read => Some(Role::Viewer),
            Self::Submit => Some(Role::Deployer),
            Self::Exec | Self::Mute | Self::Operator => Some(Role::Operator),
            Self::Admin => Some(Role::Admin),
            Self::Node | Self::Peer => None,
        }
    }
}

/// The access rule of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Anyone, without credentials.
    Public,
    /// Anyone, under any host name. The handler verifies a proof of the cluster key, a join token or an
    /// expired certificate before it issues a certificate.
    Enrollment,
    /// A connection that has proved the cluster key. A joining server has no certificate yet.
    ClusterKey,
    /// A caller with this capability. `Peer` requires a server certificate. With TLS, `Node` requires an agent
    /// certificate.
    Needs(Capability),
    /// Like `Needs`, but the cluster key is accepted too, so that a lost token can be replaced.
    NeedsOrKey(Capability),
}

/// Whether a route reads or writes, and which server answers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Forwarded to the leader, which confirms its leadership with a quorum before it answers. A request that allows a
    /// stale read is answered locally instead.
    LeaderRead,
    /// Like `LeaderRead`, but answered locally and marked as stale if no leader answers. Only for requests without
    /// a body.
    PreferLeader,
    /// Forwarded to the leader. It changes the replicated state or has another side effect.
    LeaderWrite,
    /// Answered by the server that receives it.
    LocalRead,
    /// Handled by the server that receives it. A handler that needs the leader redirects the caller itself.
    LocalWrite,
}
