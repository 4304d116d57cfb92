//! The reschedule pause: allocations that were lost with many nodes at once are not replaced immediately.
//!
//! A mass loss is more often a network partition or a power cut than a permanent failure. Rescheduling would
//! run work twice and overload the remaining nodes.

use std::time::Duration;

use proto::ids::NodeId;
use proto::time::Timestamp;
use serde::{Deserialize, Serialize};

/// The interval between rescheduling batches after the pause.
const STEP: Duration = Duration::from_secs(10);
/// The maximum number of batches in which the lost nodes are released for rescheduling.
const STEPS: usize = 20;

/// An active reschedule pause. It ends when an operator resumes rescheduling, or when the leader finds that
/// no node is held back any longer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReschedulePause {
    pub since: Timestamp,
    /// The total number of nodes when the pause began.
    pub total_nodes: usize,
    /// The lost nodes, in the order in which their allocations are rescheduled. Some may have returned.
    pub nodes: Vec<NodeId>,
}

impl ReschedulePause {
    /// Returns when the node's allocations may be rescheduled, or `None` if the pause does not cover the
    /// node.
    #[must_use]
    pub fn resumes_at(&self, node: NodeId, pause: Duration) -> Option<Timestamp> {
        let position = self.nodes.iter().position(|lost| *lost == node)?;
        Some(self.step_at(position, pause))
    }

    /// Returns when the last batch of nodes may be rescheduled.
    #[must_use]
    pub fn ends_at(&self, pause: Duration) -> Timestamp {
        self.step_at(self.nodes.len().saturating_sub(1), pause)
    }

    /// Returns the release time of the node at `position`. Each batch has a twentieth of the nodes, and at
    /// least one.
    fn step_at(&self, position: usize, pause: Duration) -> Timestamp {
        let batch_size = self.nodes.len().div_ceil(STEPS).max(1);
        let steps = u32::try_from(position / batch_size).unwrap_or(u32::MAX);
        self.since.plus(pause).plus(STEP.saturating_mul(steps))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_secs(60);

    fn paused(nodes: u64) -> ReschedulePause {
        ReschedulePause {
            since: Timestamp(1_000),
            total_nodes: 100,
            nodes: (1..=nodes).map(NodeId).collect(),
        }
    }

    #[test]
    fn few_nodes_resume_one_at_a_time() {
        let resumes_at = |node| paused(4).resumes_at(NodeId(node), PAUSE);
        assert_eq!(resumes_at(1), Some(Timestamp(61_000)));
        assert_eq!(resumes_at(4), Some(Timestamp(91_000)));
        assert_eq!(resumes_at(5), None, "the pause does not cover this node");
        assert_eq!(paused(4).ends_at(PAUSE), Timestamp(91_000));
    }

    #[test]
    fn many_nodes_resume_within_twenty_steps() {
        let last = 61_000 + 19 * 10_000;
        for count in [20, 40, 399, 1_000] {
            assert!(paused(count).ends_at(PAUSE) <= Timestamp(last), "{count}");
        }
        assert_eq!(paused(400).ends_at(PAUSE), Timestamp(last));
    }
}
