//! Calls a URL periodically while this server leads and every channel works, as a dead man's switch.

use std::time::Duration;

use tokio::time::sleep;

use super::{ConfigCache, Notifier};
use crate::alerts::receivers::call;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between configuration checks while no heartbeat is configured.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(alerting: Notifier) {
    let mut config = ConfigCache::default();
    loop {
        let state = alerting.store.snapshot();
        let file = config.get(&alerting, &state);
        let Some(heartbeat) = &file.heartbeat else {
            sleep(IDLE_INTERVAL).await;
            continue;
        };
        let channels_ok = state.alerts.channels.values().all(|outbox| outbox.failing.is_none());
        // A leader that has lost its quorum must not send heartbeats.
        if channels_ok
            && alerting.store.is_leading().await
            && let Err(error) = call(&heartbeat.url, &config.secrets, REQUEST_TIMEOUT).await
        {
            tracing::warn!(error = error.error, "heartbeat request failed");
        }
        sleep(heartbeat.every).await;
    }
}
