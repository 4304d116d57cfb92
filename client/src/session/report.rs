//! Sends allocation statuses until the servers acknowledge them. The first change is sent immediately, and
//! later ones are batched.

use std::sync::Arc;
use std::time::Duration;

use proto::wire::v1::agent_message::Kind;

use super::uplink::Uplink;
use crate::clock::Clock;
use crate::runner::allocs::outbox::{Outbox, STATUS_RESEND};

/// The first status change is sent immediately; later ones are batched for this long.
const STATUS_BATCH_DELAY: Duration = Duration::from_millis(20);

/// Sends statuses until the session ends.
pub(super) async fn run(outbox: Arc<Outbox>, uplink: Uplink, clock: Clock) {
    outbox.begin_session();
    let mut batch = 0;
    loop {
        // Wake up on a change, or after the timeout to resend unacknowledged statuses.
        let _ = tokio::time::timeout(STATUS_RESEND, outbox.changed()).await;
        while let Some(statuses) = outbox.take(batch + 1, clock.boot()) {
            batch += 1;
            if uplink.send(Kind::Status(statuses)).await.is_err() {
                return;
            }
        }
        tokio::time::sleep(STATUS_BATCH_DELAY).await;
    }
}
