//! Counts the units of each owner, and decides whether an owner may take more.

use std::collections::BTreeMap;

use crate::owner::Owner;

/// The jobs of a namespace hold at most this many times the free units.
const NAMESPACE_FACTOR: usize = 7;

/// The admins' reserve is the capacity divided by this number.
const RESERVE_DIVISOR: usize = 8;

#[derive(Debug)]
pub struct Ledger {
    capacity: usize,
    /// An owner that is alone gets the capacity divided by this number.
    pub shares: usize,
    used: usize,
    /// Contains only the owners that hold units.
    held: BTreeMap<Owner, usize>,
}

impl Ledger {
    pub const fn new(capacity: usize) -> Self {
        Self { capacity, shares: 2, used: 0, held: BTreeMap::new() }
    }

    pub const fn capacity(&self) -> usize {
        self.capacity
    }

    pub const fn set_capacity(&mut self, capacity: usize) {
        self.capacity = capacity;
    }

    pub const fn used(&self) -> usize {
        self.used
    }

    pub fn held_by(&self, owner: &Owner) -> usize {
        self.held.get(owner).copied().unwrap_or_default()
    }

    /// Returns whether `owner` may take `units` more. The first permit of an owner or a namespace only has to fit.
    pub fn admits(&self, owner: &Owner, units: usize) -> bool {
        let reserve =
            if matches!(owner, Owner::Admin(_)) { self.capacity.div_ceil(RESERVE_DIVISOR) } else { 0 };
        let Some(free) = (self.capacity + reserve).checked_sub(self.used.saturating_add(units)) else {
            return false;
        };
        let is_within = |held: usize, limit: usize| held == 0 || held + units <= limit;
        is_within(self.held_by(owner), free / (self.shares - 1))
            && is_within(self.held_by_namespace(owner), free * NAMESPACE_FACTOR)
    }

    fn held_by_namespace(&self, owner: &Owner) -> usize {
        let Some(namespace) = owner.namespace() else { return 0 };
        let of_namespace = self.held.iter().filter(|(other, _)| other.namespace() == Some(namespace));
        of_namespace.map(|(_, units)| units).sum()
    }

    pub fn take(&mut self, owner: &Owner, units: usize) {
        if units > 0 {
            self.used += units;
            *self.held.entry(owner.clone()).or_default() += units;
        }
    }

    pub fn release(&mut self, owner: &Owner, units: usize) {
        let Some(held) = self.held.get_mut(owner) else { return };
        self.used -= units;
        *held -= units;
        if *held == 0 {
            self.held.remove(owner);
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::ids::JobKey;

    use super::*;

    /// Takes single units until the ledger refuses, and returns their number.
    fn fill(ledger: &mut Ledger, owner: &Owner) -> usize {
        while ledger.admits(owner, 1) {
            ledger.take(owner, 1);
        }
        ledger.held_by(owner)
    }

    #[test]
    fn each_owner_gets_half_of_what_is_free() {
        let mut ledger = Ledger::new(64);
        let shares = ["a", "b", "c"].map(|name| fill(&mut ledger, &Owner::Token(name.into())));
        assert_eq!(shares, [32, 16, 8]);
    }

    #[test]
    fn more_shares_leave_more_for_the_next_owner() {
        let mut ledger = Ledger { shares: 4, ..Ledger::new(64) };
        let shares = ["a", "b", "c"].map(|name| fill(&mut ledger, &Owner::Token(name.into())));
        assert_eq!(shares, [16, 12, 9]);
    }

    #[test]
    fn many_jobs_of_one_namespace_leave_room_for_another_namespace() {
        let mut ledger = Ledger::new(64);
        for number in 0..100 {
            fill(&mut ledger, &Owner::Job(JobKey::new("staging", format!("job-{number}"))));
        }
        assert_eq!(ledger.used(), 56);
        assert_eq!(fill(&mut ledger, &Owner::Job(JobKey::new("production", "web"))), 4);
    }

    #[test]
    fn admin_gets_into_a_full_pool() {
        let mut ledger = Ledger::new(64);
        for number in 0..100 {
            fill(&mut ledger, &Owner::Token(number.to_string()));
        }
        assert_eq!(ledger.used(), 64);
        assert_eq!(fill(&mut ledger, &Owner::Admin("script".into())), 4);
        assert_eq!(fill(&mut ledger, &Owner::Admin("person".into())), 2);
    }

    #[test]
    fn first_permit_may_exceed_the_share_but_not_the_capacity() {
        let ledger = Ledger::new(64);
        assert!(ledger.admits(&Owner::Token("a".into()), 64));
        assert!(!ledger.admits(&Owner::Token("a".into()), 65));
        assert!(!ledger.admits(&Owner::Token("a".into()), usize::MAX));
    }
}
