//! Bounds over the eligible nodes of a page, which let a search skip the page.
//!
//! Bounds may be wider than necessary but never narrower, so they affect only the cost of a decision.

use proto::ids::NodeId;
use proto::model::Resources;

use super::page::{Page, Utilization};
use super::{Score, ScoreKey, bits};

/// The number of updates after which the bounds are recomputed. In between, updates only widen them.
const RECOMPUTE_AFTER: u32 = 16;

/// The ranges of free capacity and utilization over the schedulable nodes of a page.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// The number of schedulable nodes.
    schedulable: u32,
    changes: u32,
    min_free: Free,
    max_free: Free,
    /// The minimum and maximum utilization, per resource.
    emptiest: Utilization,
    fullest: Utilization,
    first: NodeId,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            schedulable: 0,
            changes: 0,
            min_free: Free::default(),
            max_free: Free::default(),
            emptiest: Utilization::default(),
            fullest: Utilization::default(),
            first: NodeId(u64::MAX),
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Free {
    cpu_millis: u64,
    memory_bytes: u64,
    alloc_slots: u64,
}

/// How many nodes of a page fit a request, according to the bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fitting {
    None,
    /// The bounds are inconclusive, so the page must be scanned.
    Some,
    All(usize),
}

impl Free {
    /// Combines two values field by field.
    fn combine(self, other: Self, pick: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            cpu_millis: pick(self.cpu_millis, other.cpu_millis),
            memory_bytes: pick(self.memory_bytes, other.memory_bytes),
            alloc_slots: pick(self.alloc_slots, other.alloc_slots),
        }
    }

    const fn is_enough(&self, need: Resources) -> bool {
        self.alloc_slots > 0 && self.cpu_millis >= need.cpu_millis && self.memory_bytes >= need.memory_bytes
    }
}

impl Bounds {
    /// Computes the exact bounds of a page.
    pub(super) fn from_page(page: &Page) -> Self {
        let mut bounds = Self::default();
        bits(page.schedulable).for_each(|offset| bounds.widen(page, offset));
        bounds.schedulable = page.schedulable.count_ones();
        bounds
    }

    /// Updates the bounds after the node at `offset` changed.
    pub(super) fn include(&mut self, page: &Page, offset: usize) {
        self.changes += 1;
        if self.changes >= RECOMPUTE_AFTER || self.schedulable != page.schedulable.count_ones() {
            *self = Self::from_page(page);
        } else if page.schedulable & (1 << offset) != 0 {
            self.widen(page, offset);
        }
    }

    fn widen(&mut self, page: &Page, offset: usize) {
        let (row, utilization) = (page.row(offset), page.utilization(offset));
        let Resources { cpu_millis, memory_bytes } = row.free();
        let free = Free { cpu_millis, memory_bytes, alloc_slots: row.alloc_slots.into() };
        if self.schedulable == 0 {
            (self.min_free, self.max_free, self.first) = (free, free, row.node);
            (self.emptiest, self.fullest) = (utilization, utilization);
            self.schedulable = 1;
            return;
        }
        self.min_free = self.min_free.combine(free, u64::min);
        self.max_free = self.max_free.combine(free, u64::max);
        self.first = self.first.min(row.node);
        self.emptiest = self.emptiest.combine(utilization, f32::min);
        self.fullest = self.fullest.combine(utilization, f32::max);
    }

    /// Returns how many nodes fit, as far as the bounds can determine.
    pub(super) const fn fitting(&self, need: Resources) -> Fitting {
        if self.schedulable == 0 || !self.max_free.is_enough(need) {
            Fitting::None
        } else if self.min_free.is_enough(need) {
            Fitting::All(self.schedulable as usize)
        } else {
            Fitting::Some
        }
    }

    /// Returns a lower bound on the score key of every node in the page. Each floating-point step is
    /// monotonic, so the bound holds despite rounding.
    pub(super) fn best(&self, need: Resources, score: &impl Score) -> ScoreKey {
        (score.lower_bound(self.emptiest, self.fullest, need), self.first)
    }
}
