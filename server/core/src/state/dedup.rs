//! Caches the outcome of each write by request id, so that a retry is not applied twice.

use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use proto::error::Kind as ErrorKind;
use proto::ids::RequestId;
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Outcome, Rejection};

/// How long a result is cached. This is longer than any client keeps retrying.
pub const TTL: Duration = Duration::from_mins(15);

/// The results of recent writes that had a request id.
#[derive(Clone, Debug, Default)]
pub struct DedupCache {
    results: OrdMap<RequestId, CachedResult>,
    by_age: OrdSet<(Timestamp, RequestId)>,
    /// The number of results of each actor that has any.
    counts: OrdMap<String, usize>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CachedResult {
    /// When the write was applied.
    pub at: Timestamp,
    /// The hash of the command. Reusing a request id with a different command is a client error.
    pub body_hash: u64,
    pub outcome: Outcome,
    #[serde(default)]
    pub actor: String,
}

impl DedupCache {
    /// Returns the cached outcome for `id`, or a rejection if the id was used for another command.
    /// `None` means that the command must be applied.
    #[must_use]
    pub fn lookup(&self, id: RequestId, body_hash: u64) -> Option<Outcome> {
        let cached = self.results.get(&id)?;
        if cached.body_hash == body_hash {
            return Some(cached.outcome.clone());
        }
        Some(Outcome::Rejected(Rejection::conflict(format!("request id {id} was used for another request"))))
    }

    /// Returns the rejection of a new write whose actor has as many results as there is room left. The cache never
    /// evicts early. As in a pool, admins have a reserve of one eighth.
    #[must_use]
    pub fn reject_over_share(
        &self,
        actor: &str,
        capacity: usize,
        is_admin: impl Fn() -> bool,
    ) -> Option<Rejection> {
        let held = self.counts.get(actor).copied().unwrap_or_default();
        let fits = |capacity| held + self.results.len() < capacity;
        if fits(capacity) || (is_admin() && fits(capacity + capacity / 8)) {
            return None;
        }
        let message = format!(
            "the limit on cached request IDs is reached: token `{actor}` has made {held} writes within 15 minutes"
        );
        Some(Rejection::new(ErrorKind::Unavailable, message).hint("write less often, and try again later"))
    }

    /// Caches the result of a write. Does nothing if the request id is unset.
    pub fn insert(&mut self, id: RequestId, result: CachedResult) {
        if !id.is_none() {
            *self.counts.entry(result.actor.clone()).or_default() += 1;
            self.by_age.insert((result.at, id));
            self.results.insert(id, result);
        }
    }

    /// Removes expired results, but keeps at least the `min_entries` newest. A new leader with a fast clock
    /// would otherwise expire all results just as clients retry their unanswered writes.
    pub fn expire(&mut self, now: Timestamp, min_entries: usize) {
        while let Some((at, id)) = self.by_age.get_min().copied() {
            if now.since(at) <= TTL || self.results.len() <= min_entries {
                return;
            }
            self.by_age.remove(&(at, id));
            let Some(CachedResult { actor, .. }) = self.results.remove(&id) else { continue };
            match self.counts.get_mut(&actor) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.counts.remove(&actor)),
            }
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&RequestId, &CachedResult)> {
        self.results.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_actor_gets_half_of_the_cache_and_an_admin_gets_into_a_full_one() {
        let mut cache = DedupCache::default();
        let mut ids = (1..).map(RequestId);
        let mut fill = |cache: &mut DedupCache, actor: &str| {
            let before = cache.results.len();
            while cache.reject_over_share(actor, 64, || actor == "admin").is_none() {
                let result = CachedResult {
                    at: Timestamp(0),
                    body_hash: 0,
                    outcome: Outcome::Done,
                    actor: actor.into(),
                };
                cache.insert(ids.next().unwrap(), result);
            }
            cache.results.len() - before
        };
        let shares = ["a", "b", "c", "d", "e", "f", "g", "h", "admin"].map(|actor| fill(&mut cache, actor));
        assert_eq!(shares, [32, 16, 8, 4, 2, 1, 1, 0, 4]);
        cache.expire(Timestamp(1).plus(TTL), 0);
        assert!(cache.counts.is_empty());
    }
}
