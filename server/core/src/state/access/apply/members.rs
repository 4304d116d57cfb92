//! Stores the cluster CA, the admin token and revoked members.

use std::sync::Arc;

use crate::state::apply::ApplyResult;
use crate::state::{Authority, OperatorToken, Outcome, Rejection, Revocation, State};

/// Maximum number of revoked members.
pub const MAX_REVOKED_MEMBERS: usize = 1_000;

impl State {
    /// Stores the CA. A different CA is rejected, because the existing one has already issued certificates.
    pub(in crate::state) fn put_authority(&mut self, authority: Authority) -> ApplyResult {
        if self.credentials.authority.as_ref().is_some_and(|existing| existing.trust != authority.trust) {
            return Err(Rejection::conflict("the cluster already has a certificate authority"));
        }
        let changed = self.credentials.authority.as_deref() != Some(&authority);
        self.credentials.authority = Some(Arc::new(authority));
        Ok(self.written(changed))
    }

    /// Revokes or reinstates a member. Expired revocations are dropped only to make room, because a server
    /// whose clock was ahead may have issued a certificate that outlasts them.
    pub(in crate::state) fn revoke_member(&mut self, id: u64, revoked: Option<Revocation>) -> ApplyResult {
        let is_full = |all: &imbl::OrdMap<u64, _>| all.len() >= MAX_REVOKED_MEMBERS && !all.contains_key(&id);
        if revoked.is_some() && is_full(&self.credentials.revoked) {
            let oldest = self.credentials.revoked.iter().map(|(id, revoked)| (revoked.until, *id)).min();
            if let Some((_, oldest)) = oldest.filter(|(until, _)| *until <= self.now) {
                self.credentials.revoked.remove(&oldest);
            }
        }
        let changed = match revoked {
            Some(_) if is_full(&self.credentials.revoked) => {
                let message = format!("the limit of {MAX_REVOKED_MEMBERS} revoked members has been reached");
                return Err(Rejection::refused(message).hint("replace the cluster key and the CA instead"));
            }
            Some(revoked) => self.credentials.revoked.insert(id, revoked.clone()) != Some(revoked),
            None => self.credentials.revoked.remove(&id).is_some(),
        };
        Ok(self.written(changed))
    }

    /// Stores the admin token. An initial token never overwrites an existing one, because an operator may
    /// have set a token after the leader proposed it.
    pub(in crate::state) fn put_operator_token(&mut self, token: OperatorToken) -> Outcome {
        if token.initial && self.credentials.operator_token.is_some() {
            return self.written(false);
        }
        let changed = self.credentials.operator_token.as_ref() != Some(&token);
        self.credentials.operator_token = Some(token);
        self.written(changed)
    }
}
