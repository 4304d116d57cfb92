//! Calls a URL periodically while this server leads and every channel works, as a dead man's switch.

use std::time::Duration;

use tokio::time::sleep;

use super::{Alerting, ConfigCache};
use crate::alerts::receivers::call;

/// How long it may take.
const WITHIN: Duration = Duration::from_secs(10);
/// How often it is looked whether there is an address.
const IDLE: Duration = Duration::from_secs(1);

pub(super) async fn run(alerting: Alerting) {
    let mut said = ConfigCache::default();
    loop {
        let state = alerting.cluster.snapshot();
        let file = said.of(&alerting, &state);
        let Some(heartbeat) = &file.heartbeat else {
            sleep(IDLE).await;
            continue;
        };
        let works = state.alerts.channels.values().all(|outbox| outbox.failing.is_none());
        // A leader that nobody follows must not say that all is well.
        if works
            && alerting.cluster.confirm_lead().await.is_ok()
            && let Err(refused) = call(&heartbeat.url, &said.secrets, WITHIN).await
        {
            tracing::warn!(why = refused.why, "the heartbeat's address does not answer");
        }
        sleep(heartbeat.every).await;
    }
}
