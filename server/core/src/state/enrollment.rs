//! Join tokens, and the keys of the agents that have enrolled.
//!
//! A node ID belongs to the holder of the key that enrolled last. Renewals keep that key. A name belongs to the node that
//! is registered under it. Only a token that an administrator created for that name overrides either.

use std::time::Duration;

use proto::encoding::millis;
use proto::error::Kind as ErrorKind;
use proto::ids::{NodeId, Revision};
use proto::model::NodeIdentity;
use proto::time::Timestamp;
use proto::token::TokenHash;
use serde::{Deserialize, Serialize};

use super::{Outcome, Rejection, State};

/// Maximum number of join tokens that have not expired.
const MAX_JOIN_TOKENS: usize = 1000;
/// Number of enrolled agents that are kept in addition to the registered nodes.
const MAX_UNREGISTERED: usize = 10_000;

/// A join token. Its key in [`State::join_tokens`] is its ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokenRecord {
    pub hash: TokenHash,
    /// The only name that the token can enroll, even if a node has that name.
    pub node: Option<String>,
    /// The maximum number of enrollments, if there is one.
    pub uses: Option<u32>,
    pub used: u32,
    pub expires_at: Timestamp,
    pub created_by: String,
}

/// The newest certificate of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolledAgent {
    pub(super) name: String,
    /// The hash of the certificate's public key.
    key: [u8; 32],
    /// The ID of the join token, until the first renewal. Repeating the enrollment does not count as a use.
    token: Option<String>,
    /// Whether the next registration may take the name from another node.
    may_replace: bool,
    issued: Revision,
    /// The expiry of the certificate that the agent presented for its last renewal, or 0. An older certificate, as
    /// in an old copy of its data directory, cannot be renewed once it has expired.
    renewed: u64,
}

/// A change of the join tokens or of the enrolled agents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EnrollmentChange {
    CreateToken {
        id: String,
        hash: TokenHash,
        node: Option<String>,
        uses: Option<u32>,
        #[serde(with = "millis")]
        ttl: Duration,
    },
    RevokeToken {
        id: String,
    },
    /// Records a certificate. The leader returns it to the agent only if this succeeds.
    Certify(Certification),
}

/// An agent's request for a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certification {
    pub node: NodeId,
    pub name: String,
    /// The hash of a public key whose private key the agent has.
    pub key: [u8; 32],
    pub credential: AgentCredential,
}

/// What an agent has presented to get a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AgentCredential {
    JoinToken {
        id: String,
        hash: TokenHash,
    },
    /// The join token in a server's data directory. The leader has verified it.
    ServerToken,
    /// A certificate for this node. `expiry` is its time in milliseconds, and is only compared with other expiries.
    Certificate {
        expiry: u64,
        is_expired: bool,
    },
}

impl State {
    /// Returns the reason to refuse a certificate, if there is one. The leader checks this before it proposes the
    /// command too, so that a client without credentials cannot write to the log.
    #[must_use]
    pub fn reject_certification(&self, request: &Certification, now: Timestamp) -> Option<Rejection> {
        let Certification { node, name, key, credential } = request;
        let refuse =
            |message: &str, hint: &str| Some(Rejection::new(ErrorKind::Forbidden, message).hint(hint));
        let (enrolled, registered) = (self.enrolled_agents.get(node), self.nodes.get(node));
        let has_key = enrolled.is_some_and(|enrolled| enrolled.key == *key);
        let (id, hash) = match credential {
            AgentCredential::ServerToken => return self.reject_ambiguous_member(node.0, name, &[]),
            AgentCredential::JoinToken { id, hash } => (id, hash),
            AgentCredential::Certificate { expiry, is_expired: true }
                if !has_key || enrolled.is_some_and(|it| it.renewed > *expiry) =>
            {
                return refuse("the request does not have the node's newest certificate and its key", "");
            }
            AgentCredential::Certificate { .. } => return self.reject_replaced_key(*node, key),
        };
        let create = "create another with `minijob join-token create`";
        let Some(token) = self.join_tokens.get(id).filter(|it| it.hash == *hash && it.expires_at > now)
        else {
            return refuse(&format!("the join token is unknown, revoked or expired (ID {id})"), create);
        };
        if token.uses.is_some_and(|uses| token.used >= uses) && !self.is_repeated(request, id) {
            return refuse(&format!("the join token has no uses left (ID {id})"), create);
        }
        if let Some(only) = token.node.as_ref().filter(|only| *only != name) {
            return refuse(
                &format!("the join token is for node {only}, not {name} (ID {id})"),
                "set the agent's --name",
            );
        }
        let mut names = registered.map(|it| &it.identity.name).into_iter().chain(enrolled.map(|it| &it.name));
        let first = names.clone().next();
        if let Some(owner) = first.filter(|_| !has_key && !names.any(|it| token.node.as_ref() == Some(it))) {
            let hint = format!(
                "if this is that node, enroll it with a token from `minijob join-token create --node {owner}`; \
                 otherwise delete `node_id` in its data directory and restart it"
            );
            return refuse(
                &format!("the node ID belongs to node {owner}, whose key this agent lacks"),
                &hint,
            );
        }
        let taken = self.reject_taken_name(*node, name).filter(|_| token.node.is_none());
        taken.or_else(|| self.reject_ambiguous_member(node.0, name, &[]))
    }

    /// Rejects a key other than the one with which the node enrolled last. Accepts any key for a node without a
    /// record, which has enrolled after the backup that was restored.
    #[must_use]
    pub fn reject_replaced_key(&self, node: NodeId, key: &[u8; 32]) -> Option<Rejection> {
        let name = &self.enrolled_agents.get(&node).filter(|it| it.key != *key)?.name;
        let message = format!(
            "the servers have another key for node {name}: it has enrolled again, or an older snapshot was restored"
        );
        let hint = format!(
            "if this is that node, delete `member.pem` in its data directory, and restart the agent with a token from \
             `minijob join-token create --node {name}`"
        );
        Some(Rejection::new(ErrorKind::Forbidden, message).hint(hint))
    }

    /// Rejects a registration that would replace another node without a token for that name. The name may have
    /// been free when the certificate was issued.
    pub(super) fn reject_name_takeover(&self, identity: &NodeIdentity) -> Option<Rejection> {
        let enrolled = self.enrolled_agents.get(&identity.id);
        if self.authority.is_none() || enrolled.is_some_and(|it| it.may_replace && it.name == identity.name) {
            return None;
        }
        let rejection = self.reject_taken_name(identity.id, &identity.name)?;
        let hint = format!("{}, after deleting `member.pem` in its data directory", rejection.hint);
        Some(rejection.hint(hint))
    }

    /// Ends the permission to replace a node, so that a machine that was replaced cannot take its name back.
    pub(super) fn end_name_takeover(&mut self, node: NodeId) {
        if let Some(enrolled) = self.enrolled_agents.get_mut(&node) {
            enrolled.may_replace = false;
        }
    }

    fn reject_taken_name(&self, node: NodeId, name: &str) -> Option<Rejection> {
        self.nodes.named(name).find(|other| other.identity.id != node)?;
        let hint = format!(
            "start this agent with another --name; to replace that node, start it with a token from `minijob \
             join-token create --node {name}`"
        );
        Some(Rejection::new(ErrorKind::Forbidden, format!("another node has the name {name}")).hint(hint))
    }

    fn is_repeated(&self, request: &Certification, token: &String) -> bool {
        let enrolled = self.enrolled_agents.get(&request.node);
        enrolled.is_some_and(|it| {
            (it.key, &it.name, it.token.as_ref()) == (request.key, &request.name, Some(token))
        })
    }

    pub(super) fn change_enrollment(&mut self, change: EnrollmentChange, actor: &str) -> Outcome {
        let tokens = self.join_tokens.clone().into_iter();
        let mut tokens: imbl::OrdMap<_, _> = tokens.filter(|(_, it)| it.expires_at > self.now).collect();
        let rejection = match change {
            EnrollmentChange::Certify(request) => return self.certify(request),
            EnrollmentChange::CreateToken { .. } if tokens.len() >= MAX_JOIN_TOKENS => {
                let message = format!("the limit of {MAX_JOIN_TOKENS} join tokens has been reached");
                Some(Rejection::new(ErrorKind::Refused, message))
            }
            EnrollmentChange::CreateToken { id, hash, node, uses, ttl } => {
                let (expires_at, created_by) = (self.now.plus(ttl), actor.to_owned());
                tokens.entry(id).or_insert(JoinTokenRecord {
                    hash,
                    node,
                    uses,
                    used: 0,
                    expires_at,
                    created_by,
                });
                None
            }
            EnrollmentChange::RevokeToken { id } => {
                let message = format!("join token `{id}` does not exist or has expired");
                tokens.remove(&id).is_none().then(|| Rejection::new(ErrorKind::NotFound, message))
            }
        };
        if let Some(rejection) = rejection {
            return Outcome::Rejected(rejection.hint("run `minijob join-token list` to see the tokens"));
        }
        self.join_tokens = tokens;
        self.member_written(true)
    }

    fn certify(&mut self, request: Certification) -> Outcome {
        if let Some(rejection) = self.reject_certification(&request, self.now) {
            return Outcome::Rejected(rejection);
        }
        let (name, key, issued) = (request.name.clone(), request.key, self.revision);
        let new = EnrolledAgent { name, key, token: None, may_replace: false, issued, renewed: 0 };
        let enrolled = match (&request.credential, self.enrolled_agents.get(&request.node).cloned()) {
            (AgentCredential::JoinToken { id, .. }, Some(known)) if self.is_repeated(&request, id) => known,
            (AgentCredential::JoinToken { id, .. }, _) => {
                let may_replace = self.join_tokens.get_mut(id).is_some_and(|token| {
                    token.used = token.used.saturating_add(1);
                    token.node.is_some()
                });
                EnrolledAgent { token: Some(id.clone()), may_replace, ..new }
            }
            (AgentCredential::ServerToken, _) => EnrolledAgent { may_replace: true, ..new },
            (AgentCredential::Certificate { expiry, .. }, known) => {
                EnrolledAgent { token: None, issued, renewed: *expiry, ..known.unwrap_or(new) }
            }
        };
        self.enrolled_agents.insert(request.node, enrolled);
        if self.enrolled_agents.len() > self.nodes.len() + MAX_UNREGISTERED {
            let unregistered = self.enrolled_agents.iter().filter(|(id, _)| self.nodes.get(id).is_none());
            if let Some((_, oldest)) = unregistered.map(|(id, it)| (it.issued, *id)).min() {
                self.enrolled_agents.remove(&oldest);
            }
        }
        self.member_written(true)
    }
}

#[cfg(test)]
mod tests {
    use proto::model::NodeIdentity;

    use super::*;
    use crate::state::{Authority, Kind};
    use crate::testing::{World, node_identity};

    const HOUR: Duration = Duration::from_secs(3600);

    /// Returns the message of the rejection, or `ok`.
    fn apply(world: &mut World, kind: Kind) -> String {
        match world.state.apply_at(world.state.now, kind).outcome {
            Outcome::Rejected(rejection) => rejection.message,
            _ => "ok".into(),
        }
    }

    /// Creates a cluster with the tokens `any`, `once`, and `n1` for the node of that name.
    fn world() -> World {
        let mut world = World::new(0);
        world.apply(Kind::PutAuthority(Authority {
            sealed_with: Default::default(),
            sealed: vec![],
            trust: "ca".into(),
        }));
        for (id, node, uses) in
            [("any", None, None), ("once", None, Some(1)), ("n1", Some("n1".into()), None)]
        {
            let change =
                EnrollmentChange::CreateToken { id: id.into(), hash: [1; 32], node, uses, ttl: HOUR };
            world.apply(Kind::Enrollment(change));
        }
        world
    }

    fn certify(world: &mut World, credential: &str, node: u64, name: &str, key: u8) -> String {
        let credential = match credential {
            "valid" => AgentCredential::Certificate { expiry: 2, is_expired: false },
            "expired" => AgentCredential::Certificate { expiry: 2, is_expired: true },
            "older" => AgentCredential::Certificate { expiry: 1, is_expired: true },
            "forged" => AgentCredential::JoinToken { id: "any".into(), hash: [2; 32] },
            id => AgentCredential::JoinToken { id: id.into(), hash: [1; 32] },
        };
        let request = Certification { node: NodeId(node), name: name.into(), key: [key; 32], credential };
        apply(world, Kind::Enrollment(EnrollmentChange::Certify(request)))
    }

    fn register(world: &mut World, node: u64) -> String {
        let identity = NodeIdentity { id: NodeId(node), name: "n1".into(), ..node_identity(0) };
        apply(world, Kind::RegisterNode { identity, reported: vec![], seen: None })
    }

    #[test]
    fn a_token_does_not_give_access_to_an_existing_node() {
        let mut world = world();
        assert_eq!(certify(&mut world, "once", 1, "n1", 1), "ok");
        assert_eq!(register(&mut world, 1), "ok");
        for (credential, node, name, key, expected) in [
            ("once", 1, "n1", 1, "ok"),
            ("once", 2, "n2", 2, "no uses left"),
            ("once", 1, "n1", 9, "no uses left"),
            ("forged", 2, "n2", 2, "unknown, revoked or expired"),
            ("any", 1, "n1", 9, "belongs to node n1"),
            ("any", 1, "other", 9, "belongs to node n1"),
            ("any", 2, "n1", 2, "another node has the name"),
            ("any", 2, "n2", 2, "ok"),
            ("any", 2, "n2", 9, "belongs to node n2"),
            ("n1", 2, "n1", 9, "belongs to node n2"),
            ("n1", 3, "n3", 3, "is for node n1"),
            ("older", 1, "n1", 1, "ok"),
            ("valid", 1, "n1", 5, "another key for node n1"),
            ("valid", 1, "n1", 1, "ok"),
            ("older", 1, "n1", 1, "newest certificate"),
            ("expired", 1, "n1", 1, "ok"),
            ("any", 1, "n1", 1, "ok"),
            ("n1", 1, "n1", 6, "ok"),
            ("valid", 1, "n1", 1, "another key for node n1"),
            ("expired", 1, "n1", 1, "newest certificate"),
            ("any", 1, "n1", 1, "belongs to node n1"),
            ("valid", 7, "enrolled-after-the-backup", 7, "ok"),
        ] {
            let outcome = certify(&mut world, credential, node, name, key);
            assert!(
                outcome.contains(expected) && (outcome == "ok") == (expected == "ok"),
                "{credential} {node} {name} {key}: {outcome}"
            );
        }
        world.apply(Kind::Enrollment(EnrollmentChange::RevokeToken { id: "n1".into() }));
        assert!(certify(&mut world, "n1", 1, "n1", 6).contains("revoked"));
        world.state.apply_at(world.state.now.plus(HOUR), Kind::Tick);
        assert!(certify(&mut world, "any", 4, "n4", 4).contains("expired"));
    }

    #[test]
    fn a_name_cannot_spell_the_id_of_another_node() {
        let mut world = world();
        let (id, spelled) = (NodeId(1).to_string(), "dbserver00001".parse::<NodeId>().unwrap().0);
        assert_eq!(certify(&mut world, "any", 1, "DBserver00001", 1), "ok");
        for (node, name) in [(2, id.as_str()), (2, &id.to_uppercase()), (2, &id[..4]), (spelled, "evil")] {
            assert!(certify(&mut world, "any", node, name, 2).contains("can be confused"), "{name}");
            let identity = NodeIdentity { id: NodeId(node), name: name.into(), ..node_identity(0) };
            let outcome = apply(&mut world, Kind::RegisterNode { identity, reported: vec![], seen: None });
            assert!(outcome.contains("can be confused"), "{name}: {outcome}");
        }
        assert_eq!(certify(&mut world, "any", 2, &id[..3], 2), "ok");
        assert!(certify(&mut world, "forged", 3, "n3", 3).contains("(ID any)"));
    }

    #[test]
    fn only_a_token_for_the_name_replaces_a_node_and_only_once() {
        let mut world = world();
        for (token, node) in [("n1", 1), ("any", 2), ("n1", 3)] {
            assert_eq!(certify(&mut world, token, node, "n1", 1), "ok", "the name is still free");
        }
        assert_eq!(register(&mut world, 1), "ok");
        world.lose(NodeId(1));
        assert_eq!(register(&mut world, 2), "another node has the name n1");
        assert_eq!(register(&mut world, 3), "ok");
        world.lose(NodeId(3));
        assert_eq!(register(&mut world, 1), "another node has the name n1");
    }
}
