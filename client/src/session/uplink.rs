//! What goes up. Heartbeats have a place of their own, taken first: whatever else waits, they do not wait behind it.

use futures::Stream;
use futures::stream::{self, PollNext};
use proto::time::BootTime;
use proto::wire::v1::agent_message::Kind;
use proto::wire::v1::{AgentMessage, Heartbeat, NeedComplete};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Capacity of the queue of outgoing messages other than heartbeats.
pub(crate) const UPLINK_QUEUE: usize = 4;

/// Sends to the servers of one session.
#[derive(Clone, Debug)]
pub(super) struct Uplink {
    queue: mpsc::Sender<AgentMessage>,
    beats: mpsc::Sender<AgentMessage>,
}

/// The session's connection is gone.
#[derive(Clone, Copy, Debug)]
pub(super) struct Closed;

/// Returns the two ends: what sends, and what the connection takes from.
pub(super) fn uplink() -> (Uplink, impl Stream<Item = AgentMessage> + Send + 'static) {
    let (queue, queued) = mpsc::channel(UPLINK_QUEUE);
    // One place: a heartbeat that was not taken yet makes the next one needless.
    let (beats, beating) = mpsc::channel(1);
    let first: fn(&mut ()) -> PollNext = |()| PollNext::Left;
    let both = stream::select_with_strategy(ReceiverStream::new(beating), ReceiverStream::new(queued), first);
    (Uplink { queue, beats }, both)
}

impl Uplink {
    /// Sends a message; waits while the connection takes nothing.
    pub(super) async fn send(&self, kind: Kind) -> Result<(), Closed> {
        self.queue.send(AgentMessage { kind: Some(kind) }).await.map_err(|_| Closed)
    }

    /// Asks for a complete set.
    pub(super) async fn need_complete(&self) -> Result<(), Closed> {
        self.send(Kind::NeedComplete(NeedComplete {})).await
    }

    /// Sends a heartbeat of now, before all else that waits.
    pub(super) fn beat(&self, now: BootTime, fenced: bool) -> Result<(), Closed> {
        let kind = Kind::Heartbeat(Heartbeat { boottime_ms: now.0, fenced });
        match self.beats.try_send(AgentMessage { kind: Some(kind) }) {
            Err(mpsc::error::TrySendError::Closed(_)) => Err(Closed),
            Ok(()) | Err(mpsc::error::TrySendError::Full(_)) => Ok(()),
        }
    }
}
