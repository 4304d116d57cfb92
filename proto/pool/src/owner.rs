//! The users of a pool.

use std::fmt;
use std::net::IpAddr;

use proto::ids::JobKey;
use proto::wire::v1::Requester;

/// The job or client that the units of a permit count against.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    Job(JobKey),
    /// A token without the admin role, by name.
    Token(String),
    /// A token with the admin role, by name. It can use the pool's reserve.
    Admin(String),
    /// An agent, by name.
    Node(String),
    /// A route of the ingress, by its host and path.
    Route(String),
    /// A client that has not authenticated.
    Address(IpAddr),
}

impl Owner {
    pub(crate) fn namespace(&self) -> Option<&str> {
        match self {
            Self::Job(job) => Some(&job.namespace),
            _ => None,
        }
    }
}

impl From<Requester> for Owner {
    fn from(Requester { token, is_admin }: Requester) -> Self {
        if is_admin { Self::Admin(token) } else { Self::Token(token) }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Job(job) => write!(f, "job `{job}`"),
            Self::Token(name) | Self::Admin(name) => write!(f, "token `{name}`"),
            Self::Node(name) => write!(f, "node `{name}`"),
            Self::Route(name) => write!(f, "route {name}"),
            Self::Address(address) => write!(f, "address {address}"),
        }
    }
}
