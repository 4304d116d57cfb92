//! The score by which nodes are compared.

use super::{ResourceRequest, Utilization};

/// Scores a node by its utilization. Lower is better.
pub trait Score {
    /// Returns the score of a node for one more allocation.
    fn score(&self, node: Utilization, need: ResourceRequest) -> u32 {
        self.lower_bound(node, node, need)
    }

    /// Returns a lower bound on the score of the nodes whose utilization is between `min` and `max` in every
    /// field. The bound must hold despite rounding, because scans use it to skip pages.
    fn lower_bound(&self, min: Utilization, max: Utilization, need: ResourceRequest) -> u32;
}
