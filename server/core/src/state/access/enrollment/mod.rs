//! Join tokens, and the keys of the agents that have enrolled.
//!
//! A node ID belongs to the holder of the key that enrolled last. Renewals keep that key. A name belongs to the node that
//! is registered under it. Only a token that an administrator created for that name overrides either.
//!
//! Removing a node ends its enrollment. It can enroll again only with a new key, and a join token that was created afterward.

use std::time::Duration;

use proto::encoding::millis;
use proto::ids::{NodeId, Revision};
use proto::model::NodeIdentity;
use proto::time::Timestamp;
use proto::token::TokenHash;
use serde::{Deserialize, Serialize};

use crate::state::apply::{ApplyResult, fail_on};
use crate::state::table::retain;
use crate::state::{Rejection, State};

/// Maximum number of join tokens that have not expired.
const MAX_JOIN_TOKENS: usize = 1000;
/// Number of enrolled agents that are kept in addition to the registered nodes.
const MAX_UNREGISTERED: usize = 10_000;

/// A join token. Its key in [`crate::state::Credentials::join_tokens`] is its ID.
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
    pub created: Revision,
}

/// The newest certificate of an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolledAgent {
    pub name: String,
    /// When the agent's node was purged or replaced, unless the agent has enrolled again since.
    pub purged: Option<Revision>,
    /// The hash of the certificate's public key. `None` for a purged node whose enrollment a restore had lost.
    pub(crate) key: Option<[u8; 32]>,
    /// The ID of the join token, until the first renewal. Repeating the enrollment does not count as a use.
    token: Option<String>,
    /// Whether the next registration may take the name from another node.
    may_replace: bool,
    issued: Revision,
    /// The expiry of the certificate that the agent presented for its last renewal, or 0. An older certificate, as
    /// in an old copy of its data directory, cannot be renewed once it has expired.
    renewed: u64,
}

impl EnrolledAgent {
    fn accepts(&self, key: &[u8; 32]) -> bool {
        self.key.is_none_or(|own| own == *key)
    }
}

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
        let refuse = |message: &str, hint: &str| Some(Rejection::forbidden(message).hint(hint));
        let (enrolled, registered) = (self.credentials.enrolled_agents.get(node), self.nodes.get(node));
        let has_key = enrolled.is_some_and(|enrolled| enrolled.accepts(key));
        let ended = self.reject_ended_enrollment(*node, name);
        let purged = enrolled.and_then(|it| it.purged);
        let (id, hash) = match credential {
            AgentCredential::Certificate { .. } if ended.is_some() => return ended,
            // This token stays on a server's host, so it shows no decision to add the node again.
            AgentCredential::ServerToken if purged.is_some() => return ended,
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
        let Some(token) =
            self.credentials.join_tokens.get(id).filter(|it| it.hash == *hash && it.expires_at > now)
        else {
            return refuse(&format!("the join token is unknown, revoked or expired (ID {id})"), create);
        };
        if purged.is_some_and(|purged| token.created < purged) {
            let message = format!("the join token is older than the purge of node {name} (ID {id})");
            return refuse(&message, create);
        }
        if token.uses.is_some_and(|uses| token.used >= uses) && !self.is_repeated(request, id) {
            return refuse(&format!("the join token has no uses left (ID {id})"), create);
        }
        if let Some(only) = token.node.as_ref().filter(|only| *only != name) {
            let message = format!("the join token is for node {only}, not {name} (ID {id})");
            return refuse(&message, "set the agent's --name");
        }
        if purged.is_some() && enrolled.is_some_and(|it| it.key == Some(*key)) {
            // Copies of the old certificate would become valid again. The agent retries with a new key.
            return Some(Rejection::conflict(format!("the key of node {name} was purged")));
        }
        let mut names = registered.map(|it| &it.identity.name).into_iter().chain(enrolled.map(|it| &it.name));
        let first = names.clone().next().filter(|_| purged.is_none());
        if let Some(owner) = first.filter(|_| !has_key && !names.any(|it| token.node.as_ref() == Some(it))) {
            let hint = format!(
                "if this is that node, enroll it with a token from `minijob join-token create --node {owner}`; \
                 otherwise delete `node_id` in its data directory and restart it"
            );
            let message = format!("the node ID belongs to node {owner}, whose key this agent lacks");
            return refuse(&message, &hint);
        }
        let taken = self.reject_taken_name(*node, name).filter(|_| token.node.is_none());
        taken.or_else(|| self.reject_ambiguous_member(node.0, name, &[]))
    }

    /// Rejects the certificates of a node that was purged or replaced. Once the records are at their limit, it also
    /// rejects an agent without a record, because that record may have been dropped.
    #[must_use]
    pub fn reject_ended_enrollment(&self, node: NodeId, name: &str) -> Option<Rejection> {
        let cause = match self.credentials.enrolled_agents.get(&node) {
            Some(enrolled) => enrolled.purged.map(|_| "it was purged or replaced".to_owned())?,
            None if self.credentials.enrolled_agents.len() < MAX_UNREGISTERED
                || self.nodes.get(&node).is_some() =>
            {
                return None;
            }
            None => format!("the servers keep only {MAX_UNREGISTERED} agents that are not registered"),
        };
        let message = format!("the enrollment of node {name} has ended, because {cause}");
        let hint = "to add it again, restart its agent with a new token from `minijob join-token create`; on a \
                    server's host, delete `node_id` in the agent's data directory and restart the agent";
        Some(Rejection::forbidden(message).hint(hint))
    }

    /// Ends the enrollment of a node that is being removed. Agents of a cluster without a CA do not enroll.
    pub(in crate::state) fn end_enrollment(&mut self, node: NodeId) {
        let Some(record) = self.nodes.get(&node).filter(|_| self.credentials.authority.is_some()) else {
            return;
        };
        let unrecorded = || EnrolledAgent { name: record.identity.name.clone(), ..EnrolledAgent::default() };
        let enrolled = self.credentials.enrolled_agents.entry(node).or_insert_with(unrecorded);
        (enrolled.purged, enrolled.token) = (Some(self.revision), None);
    }

    /// Rejects a key other than the one with which the node enrolled last. Accepts any key for a node without a
    /// record, which has enrolled after the backup that was restored.
    #[must_use]
    pub fn reject_replaced_key(&self, node: NodeId, key: &[u8; 32]) -> Option<Rejection> {
        let name = &self.credentials.enrolled_agents.get(&node).filter(|it| !it.accepts(key))?.name;
        let message = format!(
            "the servers have another key for node {name}: it has enrolled again, or an older snapshot was restored"
        );
        let hint = format!(
            "if this is that node, delete `member.pem` in its data directory, and restart the agent with a token from \
             `minijob join-token create --node {name}`"
        );
        Some(Rejection::forbidden(message).hint(hint))
    }

    /// Rejects a registration that would replace another node without a token for that name. The name may have
    /// been free when the certificate was issued.
    pub(in crate::state) fn reject_name_takeover(&self, identity: &NodeIdentity) -> Option<Rejection> {
        let enrolled = self.credentials.enrolled_agents.get(&identity.id);
        if self.credentials.authority.is_none()
            || enrolled.is_some_and(|it| it.may_replace && it.name == identity.name)
        {
            return None;
        }
        let rejection = self.reject_taken_name(identity.id, &identity.name)?;
        let hint = format!("{}, after deleting `member.pem` in its data directory", rejection.hint);
        Some(rejection.hint(hint))
    }

    /// Ends the permission to replace a node, so that a machine that was replaced cannot take its name back.
    pub(in crate::state) fn end_name_takeover(&mut self, node: NodeId) {
        if let Some(enrolled) = self.credentials.enrolled_agents.get_mut(&node) {
            enrolled.may_replace = false;
        }
    }

    fn reject_taken_name(&self, node: NodeId, name: &str) -> Option<Rejection> {
        self.nodes.named(name).find(|other| other.identity.id != node)?;
        let hint = format!(
            "start this agent with another --name; to replace that node, start it with a token from `minijob \
             join-token create --node {name}`"
        );
        Some(Rejection::forbidden(format!("another node has the name {name}")).hint(hint))
    }

    fn is_repeated(&self, request: &Certification, token: &String) -> bool {
        let enrolled = self.credentials.enrolled_agents.get(&request.node);
        enrolled.is_some_and(|it| {
            (it.key, &it.name, it.token.as_ref()) == (Some(request.key), &request.name, Some(token))
        })
    }

    pub(in crate::state) fn change_enrollment(
        &mut self,
        change: EnrollmentChange,
        actor: &str,
    ) -> ApplyResult {
        let hint = "run `minijob join-token list` to see the tokens";
        let mut tokens = self.credentials.join_tokens.clone();
        retain(&mut tokens, |_, token| token.expires_at > self.now);
        match change {
            EnrollmentChange::Certify(request) => return self.certify(request),
            EnrollmentChange::CreateToken { .. } if tokens.len() >= MAX_JOIN_TOKENS => {
                let message = format!("the limit of {MAX_JOIN_TOKENS} join tokens has been reached");
                return Err(Rejection::refused(message).hint(hint));
            }
            EnrollmentChange::CreateToken { id, hash, node, uses, ttl } => {
                let (expires_at, created_by) = (self.now.plus(ttl), actor.to_owned());
                let token = JoinTokenRecord {
                    hash,
                    node,
                    uses,
                    used: 0,
                    expires_at,
                    created_by,
                    created: self.revision,
                };
                tokens.entry(id).or_insert(token);
            }
            EnrollmentChange::RevokeToken { id } => {
                let message = format!("join token `{id}` does not exist or has expired");
                tokens.remove(&id).ok_or_else(|| Rejection::not_found(message).hint(hint))?;
            }
        }
        self.credentials.join_tokens = tokens;
        Ok(self.written(true))
    }

    fn certify(&mut self, request: Certification) -> ApplyResult {
        fail_on(self.reject_certification(&request, self.now))?;
        let (name, key, issued) = (request.name.clone(), Some(request.key), self.revision);
        let new = EnrolledAgent { name, key, issued, ..EnrolledAgent::default() };
        let enrolled =
            match (&request.credential, self.credentials.enrolled_agents.get(&request.node).cloned()) {
                (AgentCredential::JoinToken { id, .. }, Some(known)) if self.is_repeated(&request, id) => {
                    known
                }
                (AgentCredential::JoinToken { id, .. }, _) => {
                    let may_replace = self.credentials.join_tokens.get_mut(id).is_some_and(|token| {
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
        self.credentials.enrolled_agents.insert(request.node, enrolled);
        if self.credentials.enrolled_agents.len() > self.nodes.len() + MAX_UNREGISTERED {
            let unregistered =
                self.credentials.enrolled_agents.iter().filter(|(id, _)| self.nodes.get(id).is_none());
            if let Some((_, oldest)) = unregistered.map(|(id, it)| (it.issued, *id)).min() {
                self.credentials.enrolled_agents.remove(&oldest);
            }
        }
        Ok(self.written(true))
    }
}

#[cfg(test)]
mod tests;
