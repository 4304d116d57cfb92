//! Creates and revokes API tokens.

use std::sync::Arc;

use proto::error::Kind as ErrorKind;
use proto::token::TokenHash;

use crate::state::{ApiToken, MAX_TOKENS, Outcome, Rejection, State, TokenSpec};

impl State {
    /// Stores a token. An expired token is removed only for its name or to make room, because it becomes valid
    /// again if a clock that was ahead is corrected.
    pub(super) fn create_token(&mut self, hash: TokenHash, spec: TokenSpec, actor: String) -> Outcome {
        let conflict = |message: String, hint| {
            Outcome::Rejected(Rejection::new(ErrorKind::Conflict, message).hint(hint))
        };
        match self.tokens.get(&hash) {
            Some(known) if known.spec == spec && !known.has_expired(self.now) => {
                return self.member_written(false);
            }
            Some(known) => {
                return conflict(
                    format!("token `{}` already has this secret", known.spec.name),
                    "generate a new secret",
                );
            }
            None => {}
        }
        let replaced = match self.find_token(|known| known.spec.name == spec.name) {
            Some((_, known)) if !known.has_expired(self.now) => {
                let hint = "choose another name, or run `minijob token revoke` first";
                return conflict(format!("token `{}` already exists", spec.name), hint);
            }
            None if self.tokens.len() >= MAX_TOKENS => self.find_token(|known| known.has_expired(self.now)),
            same_name => same_name,
        };
        if let Some((old, _)) = replaced {
            self.tokens.remove(&old);
        }
        if self.tokens.len() >= MAX_TOKENS {
            let rejection = Rejection::new(
                ErrorKind::Refused,
                format!("the limit of {MAX_TOKENS} tokens has been reached"),
            );
            return Outcome::Rejected(rejection.hint("remove unused tokens with `minijob token revoke`"));
        }
        self.tokens.insert(hash, Arc::new(ApiToken { spec, created_by: actor, created_at: self.now }));
        self.member_written(true)
    }

    pub(super) fn revoke_token(&mut self, name: &str) -> Outcome {
        let Some((hash, _)) = self.find_token(|known| known.spec.name == name) else {
            let rejection = Rejection::new(ErrorKind::NotFound, format!("token `{name}` not found"));
            return Outcome::Rejected(rejection.hint("`minijob token list` lists all tokens"));
        };
        self.tokens.remove(&hash);
        self.member_written(true)
    }

    fn find_token(&self, matches: impl Fn(&ApiToken) -> bool) -> Option<(TokenHash, Arc<ApiToken>)> {
        self.tokens.iter().find(|(_, token)| matches(token)).map(|(hash, token)| (*hash, token.clone()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proto::model::access::Role;

    use super::*;
    use crate::state::Kind;
    use crate::testing::World;

    const DAY: Duration = Duration::from_secs(24 * 3600);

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
    fn a_clock_step_never_extends_a_token_and_its_correction_restores_it() {
        let mut world = World::new(0);
        create(&mut world, "a", 0, Some(DAY));
        let (start, year) = (world.state.now, 365 * 24 * 3600 * 1000);
        for (to, remaining) in [(year, Duration::ZERO), (0, DAY), (-year, DAY), (0, DAY)] {
            world.state.move_time_to(start.shifted(to));
            let expires_at = world.state.tokens.values().find_map(|token| token.expires_at());
            assert_eq!(expires_at.map(|at| at.since(world.state.now)), Some(remaining), "{to}");
        }
    }
}
