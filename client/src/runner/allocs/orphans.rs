//! Handles running tasks whose allocation has no record.

use std::sync::Arc;
use std::time::Duration;

use proto::ids::AllocId;
use proto::model::{AllocState, AllocStatus};
use tokio::sync::watch;

use super::alloc::Shared;
use crate::runner::tasks::perform;

/// Stops the tasks of an allocation that has no record, at the servers' request. Reports it as stopped once
/// no attempt remains and the position is saved.
pub(super) async fn stop(shared: Arc<Shared>, id: AllocId, mut durable: watch::Receiver<bool>) {
    const TERM: i32 = 15;
    let driver = &shared.tasks.driver;
    loop {
        let listed = perform::retry_until_available(|| driver.list()).await;
        let remaining: Vec<_> = listed.into_iter().filter(|info| info.id.alloc == id.0).collect();
        if remaining.is_empty() {
            if durable.wait_for(|durable| *durable).await.is_err() {
                return;
            }
            shared.outbox.put(AllocStatus { id, seq: 1, state: AllocState::Stopped, tasks: Vec::new() });
            return;
        }
        for info in remaining {
            let _ = driver.stop(info.id, TERM, proto::model::Task::DEFAULT_STOP_TIMEOUT).await;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
