//! The authenticated caller of a request and its capabilities.

use proto::error::{Error, Kind};
use proto::model::DEFAULT_NAMESPACE;

/// A permission that a caller can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Capability {
    /// Read jobs, allocations, nodes, events and logs.
    Read,
    /// Submit and stop jobs.
    Submit,
    /// Run commands inside allocations.
    Exec,
    /// Act as an agent.
    Node,
    /// Change nodes, settings and members.
    Operator,
    /// Read secret values.
    Secrets,
    /// Act as a server of this cluster. Only the cluster key grants this, never a token.
    Peer,
}

impl Capability {
    /// All capabilities that a token can grant.
    pub const ALL: [Self; 6] =
        [Self::Read, Self::Submit, Self::Exec, Self::Node, Self::Operator, Self::Secrets];

    /// Returns the name used in tokens and messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Submit => "submit",
            Self::Exec => "exec",
            Self::Node => "node",
            Self::Operator => "operator",
            Self::Secrets => "secrets",
            Self::Peer => "peer",
        }
    }

    const fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// A set of capabilities.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capabilities(u8);

impl Capabilities {
    #[must_use]
    pub fn all() -> Self {
        Capability::ALL.into_iter().fold(Self::default(), Self::with)
    }

    #[must_use]
    pub const fn with(self, capability: Capability) -> Self {
        Self(self.0 | capability.bit())
    }

    #[must_use]
    pub const fn contains(self, capability: Capability) -> bool {
        self.0 & capability.bit() != 0
    }
}

/// The authenticated caller of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The name recorded in events and job history.
    pub actor: String,
    pub capabilities: Capabilities,
    /// The only namespace that the caller may access. `None` allows all namespaces.
    pub namespace: Option<String>,
}

impl Caller {
    /// Returns the holder of the operator token, who has full access.
    #[must_use]
    pub fn operator() -> Self {
        Self { actor: "operator".to_owned(), capabilities: Capabilities::all(), namespace: None }
    }

    /// Returns another server of the cluster, acting on its own behalf.
    #[must_use]
    pub fn peer() -> Self {
        let capabilities = Capabilities::default().with(Capability::Peer);
        Self { actor: "server".to_owned(), capabilities, namespace: None }
    }

    /// Checks that the caller has `capability`.
    ///
    /// # Errors
    /// `forbidden`, naming the missing capability.
    pub fn require(&self, capability: Capability) -> Result<(), Error> {
        if self.capabilities.contains(capability) {
            return Ok(());
        }
        let message = format!("this token does not allow `{}`", capability.as_str());
        Err(Error::new(Kind::Forbidden, message).hint("use a token with that capability"))
    }

    /// Resolves the namespace of a request. An empty name means the caller's own namespace, or else the
    /// default namespace.
    ///
    /// # Errors
    /// `forbidden` if the caller may not access the namespace.
    pub fn namespace(&self, requested: &str) -> Result<String, Error> {
        match (&self.namespace, requested) {
            (None, "") => Ok(DEFAULT_NAMESPACE.to_owned()),
            (None, requested) => Ok(requested.to_owned()),
            (Some(own), "") => Ok(own.clone()),
            (Some(own), requested) if own == requested => Ok(own.clone()),
            (Some(_), requested) => {
                Err(Error::new(Kind::Forbidden, format!("this token does not allow namespace `{requested}`")))
            }
        }
    }

    /// Returns whether the caller may access `namespace`.
    #[must_use]
    pub fn can_access(&self, namespace: &str) -> bool {
        self.namespace.as_deref().is_none_or(|own| own == namespace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_capability_is_named_in_error() {
        let reader = Caller {
            actor: "ann".into(),
            capabilities: Capabilities::default().with(Capability::Read),
            namespace: None,
        };
        for capability in Capability::ALL {
            let answer = reader.require(capability);
            assert_eq!(answer.is_ok(), capability == Capability::Read, "{capability:?}");
            if let Err(error) = answer {
                assert_eq!(error.kind, Kind::Forbidden);
                assert!(error.message.contains(capability.as_str()));
            }
            assert!(Caller::operator().require(capability).is_ok());
            assert!(Caller::peer().require(capability).is_err(), "a server has no user capabilities");
        }
        assert!(Caller::operator().require(Capability::Peer).is_err(), "an operator cannot act as a server");
    }

    #[test]
    fn namespaced_token_cannot_access_other_namespaces() {
        let caller = Caller { namespace: Some("shop".into()), ..Caller::operator() };
        assert_eq!(caller.namespace("").as_deref(), Ok("shop"));
        assert_eq!(caller.namespace("bank").map_err(|error| error.kind), Err(Kind::Forbidden));
        assert!(caller.can_access("shop") && !caller.can_access("bank"));
        assert_eq!(Caller::operator().namespace("").as_deref(), Ok("default"));
    }
}
