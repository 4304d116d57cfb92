//! The score by which nodes are compared.

/// Scores a node by its CPU and memory utilization. Lower is better.
pub trait Score {
    /// Returns the score for the given utilization fractions.
    fn score(&self, cpu: f32, memory: f32) -> u32;

    /// Returns a lower bound on the score over the given `(min, max)` utilization ranges. The bound must hold
    /// despite rounding, because scans use it to skip pages.
    fn lower_bound(&self, cpu: (f32, f32), memory: (f32, f32)) -> u32;
}
