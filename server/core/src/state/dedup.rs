//! Caches the outcome of each write by request id, so that a retry is not applied twice.

use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use proto::error::Kind as ErrorKind;
use proto::ids::RequestId;
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Outcome, Rejection};

/// Maximum number of cached results: 15 minutes at 1,000 writes a second. A full cache rejects writes and
/// never evicts early.
const MAX_ENTRIES: usize = 1_000_000;

/// How long a result is cached. This is longer than any client keeps retrying.
pub const TTL: Duration = Duration::from_secs(15 * 60);

/// The results of recent writes that had a request id.
#[derive(Clone, Debug, Default)]
pub struct DedupCache {
    results: OrdMap<RequestId, CachedResult>,
    by_age: OrdSet<(Timestamp, RequestId)>,
}

/// The cached result of one write.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CachedResult {
    /// When the write was applied.
    pub at: Timestamp,
    /// The hash of the command. Reusing a request id with a different command is a client error.
    pub body_hash: u64,
    pub outcome: Outcome,
}

impl DedupCache {
    /// Returns the cached outcome for `id`, or a rejection if the id was used for another command or the
    /// cache is full. `None` means that the command must be applied.
    #[must_use]
    pub fn lookup(&self, id: RequestId, body_hash: u64) -> Option<Outcome> {
        if id.is_none() {
            return None;
        }
        match self.results.get(&id) {
            Some(cached) if cached.body_hash == body_hash => Some(cached.outcome.clone()),
            Some(_) => {
                let message = format!("request id {id} was used for another request");
                Some(Outcome::Rejected(Rejection::new(ErrorKind::Conflict, message)))
            }
            None if self.results.len() >= MAX_ENTRIES => {
                let message = "too many writes within 15 minutes: try again later";
                Some(Outcome::Rejected(Rejection::new(ErrorKind::Unavailable, message)))
            }
            None => None,
        }
    }

    /// Caches the result of a write. Does nothing if the request id is unset.
    pub fn insert(&mut self, id: RequestId, result: CachedResult) {
        if !id.is_none() {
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
            self.results.remove(&id);
        }
    }

    /// Returns all cached results.
    pub fn iter(&self) -> impl Iterator<Item = (&RequestId, &CachedResult)> {
        self.results.iter()
    }
}
