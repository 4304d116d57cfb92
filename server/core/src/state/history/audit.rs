//! The audit log.

use std::cmp::Reverse;
use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, Vector};
use proto::view::{AuditEntry, AuditResult};

/// Number of retained entries for changes and sensitive actions.
const MAX_CHANGES: usize = 10_000;
/// Number of retained entries for requests without an effect: denied, failed or unchanged.
const MAX_INEFFECTIVE: usize = 2_000;

/// The message of a write that changed nothing.
pub(in crate::state) const UNCHANGED: &str = "unchanged";

/// The most recent audit entries.
///
/// Requests without an effect have their own quota. A full quota discards the oldest entry of the actor that has the most
/// entries, so an actor cannot erase the entries of the others with a flood of requests.
#[derive(Clone, Debug, Default)]
pub struct AuditLog {
    entries: OrdMap<u64, Arc<AuditEntry>>,
    /// The IDs of each actor's entries, oldest first.
    changes: OrdMap<String, Vector<u64>>,
    ineffective: OrdMap<String, Vector<u64>>,
}

impl AuditLog {
    /// Returns the ID of the newest entry, or 0.
    #[must_use]
    pub fn last_id(&self) -> u64 {
        self.entries.get_max().map_or(0, |(id, _)| *id)
    }

    /// Returns the retained entries that follow `id`, oldest first.
    pub fn after(&self, id: u64) -> impl Iterator<Item = &Arc<AuditEntry>> {
        self.entries.range((Bound::Excluded(id), Bound::Unbounded)).map(|(_, entry)| entry)
    }

    /// Appends an entry. It keeps its ID only if that is higher than all others.
    pub(in crate::state) fn push(&mut self, entry: AuditEntry) {
        let entry = AuditEntry { id: entry.id.max(self.last_id().saturating_add(1)), ..entry.truncated() };
        let has_effect =
            matches!(entry.result, AuditResult::Ok | AuditResult::Allowed) && entry.message != UNCHANGED;
        let (quota, max) = match has_effect {
            true => (&mut self.changes, MAX_CHANGES),
            false => (&mut self.ineffective, MAX_INEFFECTIVE),
        };
        quota.entry(entry.actor.clone()).or_default().push_back(entry.id);
        self.entries.insert(entry.id, Arc::new(entry));
        if self.entries.len() <= max || quota.values().map(Vector::len).sum::<usize>() <= max {
            return;
        }
        let largest = quota.iter().max_by_key(|(_, ids)| (ids.len(), Reverse(ids.front().copied())));
        let Some((actor, mut ids)) = largest.map(|(actor, ids)| (actor.clone(), ids.clone())) else { return };
        ids.pop_front().and_then(|id| self.entries.remove(&id));
        if ids.is_empty() {
            quota.remove(&actor);
        } else {
            quota.insert(actor, ids);
        }
    }

    /// Returns whether the quotas list exactly the retained entries.
    #[cfg(any(test, feature = "testing"))]
    pub(in crate::state) fn is_consistent(&self) -> bool {
        let ids = || self.changes.values().chain(self.ineffective.values()).flatten();
        ids().count() == self.entries.len() && ids().all(|id| self.entries.contains_key(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_discards_only_entries_of_its_own_actor_and_quota() {
        let mut log = AuditLog::default();
        let entry = |actor: &str, result| AuditEntry { actor: actor.into(), result, ..AuditEntry::default() };
        log.push(AuditEntry { target: "é".repeat(5000), ..entry("ann", AuditResult::Ok) });
        log.push(entry("ci", AuditResult::Denied));
        (0..MAX_CHANGES).for_each(|_| log.push(entry("ci", AuditResult::Ok)));
        (0..2 * MAX_CHANGES).for_each(|_| log.push(entry("", AuditResult::Denied)));
        assert_eq!(log.after(0).take(3).map(|entry| entry.id).collect::<Vec<_>>(), [1, 2, 4]);
        assert_eq!(log.after(0).count(), MAX_CHANGES + MAX_INEFFECTIVE);
        assert!(log.is_consistent() && log.after(0).all(|entry| entry.target.len() <= 1024));
    }

    #[test]
    fn writes_without_an_effect_discard_no_change() {
        for (result, message) in [(AuditResult::Ok, UNCHANGED), (AuditResult::Failed, "not found")] {
            let mut log = AuditLog::default();
            log.push(AuditEntry { result: AuditResult::Ok, ..AuditEntry::default() });
            let flood = AuditEntry { result, message: message.into(), ..AuditEntry::default() };
            (0..MAX_CHANGES).for_each(|_| log.push(flood.clone()));
            assert_eq!(log.after(0).next().map(|entry| entry.id), Some(1), "{message}");
        }
    }
}
