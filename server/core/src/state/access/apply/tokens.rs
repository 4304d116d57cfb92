//! Creates, rotates and revokes API tokens.

use std::sync::Arc;
use std::time::Duration;

use proto::token::TokenHash;

use crate::state::apply::ApplyResult;
use crate::state::table::retain;
use crate::state::{ApiToken, MAX_TOKENS, Outcome, Rejection, State, TokenSpec};

/// Beyond this many logouts, all older sessions of the token end.
const MAX_LOGOUTS: usize = 100;

impl State {
    /// Stores a token. An expired token is removed only for its name or to make room, because it becomes valid
    /// again if a clock that was ahead is corrected.
    pub(in crate::state) fn create_token(
        &mut self,
        hash: TokenHash,
        spec: TokenSpec,
        actor: String,
    ) -> ApplyResult {
        let conflict = |message: String, hint| Err(Rejection::conflict(message).hint(hint));
        match self.credentials.tokens.get(&hash) {
            Some(known) if known.spec == spec && !known.has_expired(self.now) => {
                return Ok(self.written(false));
            }
            Some(known) => {
                let message = format!("token `{}` already has this secret", known.spec.name);
                return conflict(message, "generate a new secret");
            }
            None => {}
        }
        let replaced = match self.find_token(|known| known.spec.name == spec.name) {
            Some(known) if !known.has_expired(self.now) => {
                let hint = "choose another name, or give it a new secret with `minijob token rotate`";
                return conflict(format!("token `{}` already exists", spec.name), hint);
            }
            None if self.credentials.tokens.len() >= MAX_TOKENS => {
                self.find_token(|known| known.has_expired(self.now))
            }
            same_name => same_name,
        };
        if let Some(old) = replaced {
            retain(&mut self.credentials.tokens, |_, known| known.spec.name != old.spec.name);
        }
        if self.credentials.tokens.len() >= MAX_TOKENS {
            return Err(too_many_tokens());
        }
        Ok(self.insert_token(hash, spec, actor))
    }

    /// Adds a secret to the token of `spec`, and lets its earlier secrets expire within `grace`.
    pub(in crate::state) fn rotate_token(
        &mut self,
        hash: TokenHash,
        spec: TokenSpec,
        grace: Duration,
        actor: String,
    ) -> ApplyResult {
        if self.credentials.tokens.get(&hash).is_some_and(|known| known.is_replaced) {
            let rejection = Rejection::conflict("this secret has already been replaced");
            return Err(rejection.hint("generate a new secret"));
        }
        if self.credentials.tokens.contains_key(&hash) {
            return self.create_token(hash, spec, actor);
        }
        // The name may have been given to a token with other permissions since the handler read it.
        let is_same =
            |it: &TokenSpec| (&it.name, it.role, &it.scopes) == (&spec.name, spec.role, &spec.scopes);
        if self.find_token(|known| is_same(&known.spec)).is_none() {
            return Err(token_not_found(&spec.name));
        }
        let now = self.now;
        retain(&mut self.credentials.tokens, |_, known| !known.is_replaced || !known.has_expired(now));
        if self.credentials.tokens.len() >= MAX_TOKENS {
            return Err(too_many_tokens());
        }
        for (old_hash, mut token) in
            self.credentials.tokens.clone().into_iter().filter(|(_, it)| is_same(&it.spec))
        {
            let (ttl, old) = (now.since(token.created_at) + grace, Arc::make_mut(&mut token));
            (old.is_replaced, old.spec.ttl) = (true, Some(old.spec.ttl.map_or(ttl, |own| own.min(ttl))));
            self.credentials.tokens.insert(old_hash, token);
        }
        Ok(self.insert_token(hash, spec, actor))
    }

    pub(in crate::state) fn revoke_token(&mut self, name: &str) -> ApplyResult {
        if self.find_token(|known| known.spec.name == name).is_none() {
            return Err(token_not_found(name));
        }
        retain(&mut self.credentials.tokens, |_, known| known.spec.name != name);
        Ok(self.written(true))
    }

    pub(in crate::state) fn log_out(&mut self, hash: TokenHash, session: u64) -> Outcome {
        retain(&mut self.credentials.logouts, |_, ended| ended.last() > Some(&self.now.0));
        let ended = self.credentials.logouts.entry(hash).or_default();
        let is_new = ended.insert(session);
        if ended.len() > MAX_LOGOUTS {
            ended.pop_first();
        }
        self.written(is_new)
    }

    /// See `credentials.logouts`.
    #[must_use]
    pub fn is_logged_out(&self, hash: &TokenHash, session: u64) -> bool {
        self.credentials.logouts.get(hash).is_some_and(|ended| {
            ended.contains(&session) || (ended.len() == MAX_LOGOUTS && Some(&session) < ended.first())
        })
    }

    fn insert_token(&mut self, hash: TokenHash, spec: TokenSpec, created_by: String) -> Outcome {
        self.credentials
            .tokens
            .insert(hash, Arc::new(ApiToken { spec, created_by, created_at: self.now, is_replaced: false }));
        self.written(true)
    }

    /// Finds the current secret of a token.
    fn find_token(&self, matches: impl Fn(&ApiToken) -> bool) -> Option<Arc<ApiToken>> {
        self.credentials.tokens.values().find(|token| !token.is_replaced && matches(token)).cloned()
    }
}

fn token_not_found(name: &str) -> Rejection {
    Rejection::not_found(format!("token `{name}` not found")).hint("`minijob token list` lists all tokens")
}

fn too_many_tokens() -> Rejection {
    Rejection::refused(format!("the limit of {MAX_TOKENS} tokens has been reached"))
        .hint("remove unused tokens with `minijob token revoke`")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proto::model::access::Role;

    use super::*;
    use crate::state::Kind;
    use crate::testing::World;

    const DAY: Duration = Duration::from_hours(24);

    fn create(world: &mut World, name: &str, secret: usize, ttl: Option<Duration>) -> bool {
        let spec = TokenSpec { name: name.into(), role: Role::Viewer, scopes: Vec::new(), ttl };
        let hash = proto::token::hash(&secret.to_be_bytes());
        !matches!(world.apply(Kind::CreateToken { hash, spec }).outcome, Outcome::Rejected(_))
    }

    #[test]
    fn only_an_expired_token_gives_up_its_name_or_its_room() {
        let mut world = World::new(0);
        assert!(create(&mut world, "a", 0, Some(DAY)) && create(&mut world, "a", 0, Some(DAY)), "a retry");
        assert!(!create(&mut world, "a", 1, None) && !create(&mut world, "b", 0, None));
        assert!((1..MAX_TOKENS).all(|n| create(&mut world, &format!("t{n}"), n, (n == 1).then_some(DAY))));
        assert!(!create(&mut world, "b", 5000, None));
        world.advance(DAY.as_secs() * 1000);
        assert!(create(&mut world, "a", 5001, None) && create(&mut world, "b", 5002, None));
        assert!(!create(&mut world, "c", 5003, None));
    }

    #[test]
    fn rotation_keeps_earlier_secrets_for_the_grace_period_but_never_extends_them() {
        let mut world = World::new(0);
        create(&mut world, "a", 0, Some(3 * DAY));
        let rotate = |world: &mut World, name: &str, secret: usize, grace: Duration| {
            let spec =
                TokenSpec { name: name.into(), role: Role::Viewer, scopes: Vec::new(), ttl: Some(30 * DAY) };
            let hash = proto::token::hash(&secret.to_be_bytes());
            !matches!(world.apply(Kind::RotateToken { hash, spec, grace }).outcome, Outcome::Rejected(_))
        };
        let days_left = |world: &World| {
            world.check();
            let ends = world.state.credentials.tokens.values().filter_map(|token| token.expires_at());
            let mut days: Vec<u64> =
                ends.map(|at| at.since(world.state.now).as_secs() / DAY.as_secs()).collect();
            days.sort_unstable();
            days
        };
        assert!(rotate(&mut world, "a", 1, 7 * DAY) && rotate(&mut world, "a", 1, 7 * DAY), "a retry");
        assert_eq!(days_left(&world), [3, 30]);
        assert!(!rotate(&mut world, "a", 0, DAY) && !rotate(&mut world, "b", 2, DAY));
        // The user has lost the output of the first rotation, and the first secret is still in use.
        assert!(rotate(&mut world, "a", 2, 7 * DAY));
        assert_eq!(days_left(&world), [3, 7, 30]);
        assert!(rotate(&mut world, "a", 3, Duration::ZERO));
        assert_eq!(days_left(&world), [0, 0, 0, 30]);
        assert!(rotate(&mut world, "a", 4, DAY));
        assert_eq!(days_left(&world), [1, 30]);
        world.apply(Kind::RevokeToken { name: "a".into() });
        assert!(world.state.credentials.tokens.is_empty());
    }

    #[test]
    fn a_clock_step_never_extends_a_token_and_its_correction_restores_it() {
        let mut world = World::new(0);
        create(&mut world, "a", 0, Some(DAY));
        let (start, year) = (world.state.now, 365 * 24 * 3600 * 1000);
        for (to, remaining) in [(year, Duration::ZERO), (0, DAY), (-year, DAY), (0, DAY)] {
            world.state.move_time_to(start.shifted(to));
            let expires_at = world.state.credentials.tokens.values().find_map(|token| token.expires_at());
            assert_eq!(expires_at.map(|at| at.since(world.state.now)), Some(remaining), "{to}");
        }
    }
}
