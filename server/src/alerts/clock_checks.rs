//! Collects the clock offsets of all members for the clock skew alert and for `minijob status`.

use proto::model::MemberName;
use proto::view::ServerView;
use server_core::alerts::clock_skew::{MemberClock, SkewDetector};
use server_core::alerts::conditions::{Finding, SubjectStatus};

use crate::cluster::Cluster;

/// Maximum number of members that `minijob status` names.
const WARNINGS_MAX: usize = 5;

/// The leader's clock comparison. Dropping it clears the warnings.
pub(super) struct ClockChecks<'c> {
    cluster: &'c Cluster,
    detector: SkewDetector,
}

impl<'c> ClockChecks<'c> {
    pub(super) fn new(cluster: &'c Cluster) -> Self {
        // Earlier measurements may refer to the time before a clock step.
        cluster.skew().clear_nodes();
        Self { cluster, detector: SkewDetector::default() }
    }

    /// Compares the clocks once, and updates the warnings.
    pub(super) fn check(&mut self, servers: &[ServerView]) -> Vec<Finding> {
        let (state, own) = (self.cluster.snapshot(), self.cluster.member().server);
        let offsets = self.cluster.skew().nodes(&state);
        let servers = servers.iter().map(|server| MemberClock {
            member: MemberName::Server(server.name.clone()),
            is_leader: server.id == own,
            offset_ms: server.clock_offset_ms,
        });
        let nodes = state.nodes.iter().map(|(id, node)| MemberClock {
            member: MemberName::Node(node.identity.name.clone()),
            is_leader: false,
            offset_ms: offsets.get(id).copied(),
        });
        let findings = self.detector.check(&servers.chain(nodes).collect::<Vec<_>>(), self.cluster.now());
        let summaries = findings.iter().filter_map(|(_, status)| match status {
            SubjectStatus::Firing(condition) => Some(condition.alert.summary.clone()),
            _ => None,
        });
        let mut warnings: Vec<String> = summaries.collect();
        if warnings.len() > WARNINGS_MAX {
            let more = warnings.drain(WARNINGS_MAX..).count();
            warnings.push(format!("the clocks of {more} more members are wrong"));
        }
        self.cluster.skew().set_warnings(warnings);
        findings
    }
}

impl Drop for ClockChecks<'_> {
    fn drop(&mut self) {
        self.cluster.skew().set_warnings(Vec::new());
    }
}
