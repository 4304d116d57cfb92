//! Scheduler state that is kept between decisions: the feasibility cache, reservations and fences.

use super::filter::cache::FeasibilityCache;
use super::reservation::Reservations;
use crate::fence::Fences;

/// The scheduler's in-memory state for one leader epoch.
#[derive(Clone, Debug, Default)]
pub struct SchedulerState {
    pub(super) feasibility_cache: FeasibilityCache,
    pub(super) reservations: Reservations,
    /// The fences that may not have expired. The caller updates this before every decision.
    pub fences: Fences,
}
