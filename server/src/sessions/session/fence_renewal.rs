//! Confirms leadership with a quorum before a heartbeat renews fences.
//!
//! A partitioned leader must not renew fences, because the next leader starts replacements. All sessions wait
//! for the same instant before they ask, so one round of messages serves them all.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use proto::time::{BootTime, boottime};

use crate::cluster::Cluster;

/// Interval between quorum confirmations for fences. A renewal is delayed by at most this much.
const FENCE_ROUND: Duration = Duration::from_millis(200);

/// A heartbeat that asks for its acknowledgement to fences.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FenceHeartbeat {
    /// When it came, by this server's clock.
    pub(super) arrived: BootTime,
    /// When it was sent, by the agent's.
    pub(super) boottime_ms: u64,
}

/// The heartbeats of one session: one that is being confirmed, and the latest that came meanwhile.
#[derive(Default)]
pub(super) struct FenceRenewal {
    under_way: Option<Pin<Box<dyn Future<Output = Option<FenceHeartbeat>> + Send>>>,
    next: Option<(Cluster, FenceHeartbeat)>,
}

impl FenceRenewal {
    /// Takes in a heartbeat that has just come.
    pub(super) fn begin(&mut self, cluster: &Cluster, boottime_ms: u64) {
        let beat = FenceHeartbeat { arrived: boottime(), boottime_ms };
        self.next = Some((cluster.clone(), beat));
        self.go_on();
    }

    fn go_on(&mut self) {
        if self.under_way.is_none()
            && let Some((cluster, beat)) = self.next.take()
        {
            self.under_way = Some(Box::pin(confirm(cluster, beat)));
        }
    }

    /// Waits for the next heartbeat that is confirmed; for ever where none is. Safe to cancel.
    pub(super) async fn confirmed(&mut self) -> FenceHeartbeat {
        while let Some(under_way) = &mut self.under_way {
            let outcome = under_way.await;
            self.under_way = None;
            self.go_on();
            if let Some(beat) = outcome {
                return beat;
            }
        }
        std::future::pending().await
    }
}

/// Returns the heartbeat when a majority has confirmed this server later than it came; none when that cannot be had.
async fn confirm(cluster: Cluster, beat: FenceHeartbeat) -> Option<FenceHeartbeat> {
    if !cluster.leads_alone() {
        tokio::time::sleep(FENCE_ROUND.saturating_sub(into_round(beat.arrived))).await;
    }
    cluster.confirm_lead().await.ok().map(|()| beat)
}

/// Returns how long the present round of all sessions has gone on.
fn into_round(now: BootTime) -> std::time::Duration {
    std::time::Duration::from_millis(now.0 % FENCE_ROUND.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_sessions_ask_at_the_same_instants() {
        for now in [0, 1, 199, 200, 1_234_567] {
            let calls = BootTime(now).plus(FENCE_ROUND.saturating_sub(into_round(BootTime(now))));
            assert_eq!(calls.0 % 200, 0, "{now}");
            assert!(calls.0 > now && calls.0 <= now + 200);
        }
    }
}
