//! Replicates the external services and conditions that nodes report.

use std::time::Duration;

use proto::ids::NodeId;
use proto::model::Neighbour;
use server_core::state::Kind;

use crate::cluster::Cluster;
use crate::sessions::ExternalServiceReports;

/// Between two looks: changes come in bursts.
const PAUSE: Duration = Duration::from_millis(100);
/// After a proposal that failed.
const RETRY: Duration = Duration::from_millis(500);

/// Compares what nodes say with what the state knows whenever one says something else, until it is dropped.
pub(super) async fn run(cluster: Cluster, neighbours: ExternalServiceReports) {
    let mut said = neighbours.watch();
    loop {
        let all = said.borrow_and_update().clone();
        let state = cluster.snapshot();
        let is_news = |node: &NodeId, said: &[Neighbour]| {
            state.nodes.get(node).is_some_and(|known| *known.neighbours != *said)
        };
        let news = all.into_iter().filter(|(node, (_, said))| is_news(node, said));
        let mut all_done = true;
        for (node, (generation, all)) in news {
            if let Err(error) = cluster.propose(Kind::PutNeighbours { node, generation, all }).await {
                tracing::debug!(%error, "what a node runs beside is not noted; the next look tries again");
                all_done = false;
            }
        }
        if all_done {
            if said.changed().await.is_err() {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        } else {
            tokio::time::sleep(RETRY).await;
        }
    }
}
