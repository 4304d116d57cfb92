//! Scheduler state that is kept between decisions: the feasibility cache, reservations and fences.

use super::filter::cache::FeasibilityCache;
use super::reservation::Reservations;
use crate::fence::Fences;

/// A scheduler's memory; of one reign.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    pub(super) answers: FeasibilityCache,
    pub(super) kept: Reservations,
    /// Which fences may still hold; put here before every decision.
    pub fences: Fences,
}
