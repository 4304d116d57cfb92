//! Keeps the `duplicate-agent` condition of a node raised while the duplicate keeps trying to register.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use proto::ids::NodeId;
use server_core::state::Kind;
use server_core::state::admission::DUPLICATE_AGENT;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;

/// A duplicate is gone after this long without an attempt. A refused agent tries again every two seconds.
const GONE_AFTER: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The time of the last attempt of each reported duplicate. Empty on a follower.
#[derive(Default)]
pub(super) struct Duplicates(Mutex<HashMap<NodeId, Instant>>);

impl Duplicates {
    /// Records a refused registration. Only the first one of a duplicate is written to the log. A further
    /// duplicate of the same node is reported once the first is gone.
    pub(super) async fn report(&self, cluster: &Cluster, node: NodeId, message: &str) {
        let state = cluster.snapshot();
        let raised = state.nodes.get(&node).and_then(|record| record.condition(DUPLICATE_AGENT));
        if raised.is_none_or(|condition| condition.message == message) {
            self.0.lock().insert(node, Instant::now());
        }
        if raised.is_none() {
            tracing::warn!(node_id = %node, "{message}");
            // After an error, the next attempt of the duplicate raises the condition.
            cluster.propose(Kind::ReportDuplicate { node, message: Some(message.to_owned()) }).await.ok();
        }
    }

    /// Clears the conditions of duplicates that are gone. Runs until canceled.
    pub(super) async fn expire(&self, cluster: &Cluster) {
        loop {
            sleep(CHECK_INTERVAL).await;
            for node in self.gone(cluster) {
                // After an error, the next check tries again.
                cluster.propose(Kind::ReportDuplicate { node, message: None }).await.ok();
            }
        }
    }

    fn gone(&self, cluster: &Cluster) -> Vec<NodeId> {
        let (state, mut attempts) = (cluster.snapshot(), self.0.lock());
        let before = std::mem::take(&mut *attempts);
        if cluster.leader_epoch().is_some() {
            let raised = state.nodes.iter().filter(|(_, node)| node.condition(DUPLICATE_AGENT).is_some());
            // A new leader gives each duplicate the full time to find it.
            let last_attempt = |id| before.get(id).copied().unwrap_or_else(Instant::now);
            attempts.extend(raised.map(|(id, _)| (*id, last_attempt(id))));
        }
        attempts.iter().filter(|(_, at)| at.elapsed() >= GONE_AFTER).map(|(id, _)| *id).collect()
    }
}
