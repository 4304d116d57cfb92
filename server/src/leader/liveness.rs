//! Marks nodes as lost when their lease expires. Lease renewals are not replicated.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use server_core::state::Kind;
use tokio::time::Instant;

use super::fitness;
use crate::cluster::Cluster;
use crate::membership::Membership;
use crate::sessions::LeaseTable;

/// Checks the leases at the interval that the lease table requests, until canceled. Proposals never block a
/// check, because a late check extends every lease.
pub(super) async fn run(cluster: Cluster, leases: LeaseTable, membership: Option<Membership>) {
    let next = tokio::time::sleep(Duration::ZERO);
    tokio::pin!(next);
    let mut in_flight: Option<Pin<Box<dyn Future<Output = ()> + Send>>> = None;
    loop {
        let applied = async {
            match &mut in_flight {
                Some(proposal) => proposal.await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = applied => in_flight = None,
            () = next.as_mut() => {
                let (commands, pause) = leases.decide(&cluster.snapshot(), cluster.now());
                next.as_mut().reset(Instant::now() + pause);
                if in_flight.is_none() && !commands.is_empty() {
                    in_flight = Some(Box::pin(propose(cluster.clone(), membership.clone(), commands)));
                }
            }
        }
    }
}

async fn propose(cluster: Cluster, membership: Option<Membership>, commands: Vec<Kind>) {
    // After a leadership transfer, the proposals fail.
    fitness::before_node_loss(membership.as_ref()).await;
    for kind in commands {
        if let Err(error) = cluster.propose(kind).await {
            // The next check finds the same expired leases and proposes again.
            tracing::debug!(%error, "cannot commit a lease expiry");
            return;
        }
    }
}
