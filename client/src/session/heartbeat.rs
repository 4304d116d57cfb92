//! Sends heartbeats on the session stream.

use std::time::Duration;

use client_core::fence;
use futures::{FutureExt, StreamExt};
use proto::wire::v1::server_message;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::uplink::Uplink;
use crate::clock::Clock;
use crate::node::host_usage;

/// How often heartbeats are sent, and whether they renew fences.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Schedule {
    interval: Duration,
    fenced: bool,
}

impl Schedule {
    /// Uses the servers' `interval`, or a shorter one if the shortest fence on this node requires it.
    pub(super) fn new(interval: Duration, shortest_fence: Option<Duration>) -> Self {
        Self {
            interval: fence::heartbeat_interval(interval, shortest_fence),
            fenced: shortest_fence.is_some(),
        }
    }

    /// If `message` acknowledges a heartbeat, returns the time until the next acknowledgment is expected. With
    /// fences, only their renewal counts, because a leader without a quorum still answers heartbeats.
    pub(super) fn next_ack_after(self, message: &server_message::Kind) -> Option<Duration> {
        match message {
            server_message::Kind::FenceAck(_) => Some(self.interval),
            server_message::Kind::HeartbeatAck(_) if !self.fenced => Some(self.interval),
            _ => None,
        }
    }
}

/// Sends heartbeats until the session ends. The first one, and the first after a change of the schedule, are sent
/// immediately.
pub(super) async fn run(uplink: Uplink, clock: Clock, mut schedule: watch::Receiver<Schedule>) {
    let mut samples = std::pin::pin!(host_usage::samples().fuse());
    loop {
        let Schedule { interval, fenced } = *schedule.borrow_and_update();
        let next = Instant::now() + interval;
        // A heartbeat never waits for a measurement.
        let usage = samples.next().now_or_never().flatten();
        if uplink.heartbeat(clock.boot(), fenced, usage).is_err() {
            return;
        }
        tokio::select! {
            () = sleep_until(next) => {}
            Ok(()) = schedule.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::wire::v1::agent_message::Kind;

    use super::super::uplink::uplink;
    use super::*;

    fn clock() -> Clock {
        Clock::Runtime { start: Instant::now() }
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeat_overtakes_queued_messages() {
        let (up, stream) = uplink();
        for _ in 0..crate::session::uplink::UPLINK_QUEUE {
            up.request_full_sync().await.expect("queue has capacity");
        }
        let (_pace, schedule) = watch::channel(Schedule::new(Duration::from_secs(1), None));
        let heartbeats = tokio::spawn(run(up, clock(), schedule));
        tokio::time::sleep(Duration::from_millis(10)).await;
        let mut stream = std::pin::pin!(stream);
        let first = stream.next().await.and_then(|message| message.kind);
        assert!(matches!(first, Some(Kind::Heartbeat(_))), "{first:?}");
        heartbeats.abort();
    }

    #[tokio::test(start_paused = true)]
    async fn interval_change_sends_heartbeat_immediately() {
        let (up, stream) = uplink();
        let (pace, schedule) = watch::channel(Schedule::new(Duration::from_secs(60), None));
        let heartbeats = tokio::spawn(run(up, clock(), schedule));
        let mut stream = std::pin::pin!(stream);
        stream.next().await.expect("first heartbeat");
        let changed = Instant::now();
        pace.send_replace(Schedule::new(Duration::from_millis(300), None));
        for elapsed in [0, 300, 600] {
            stream.next().await.expect("next heartbeat");
            assert_eq!(changed.elapsed().as_millis(), elapsed);
        }
        heartbeats.abort();
    }
}
