//! Delays starts on a nearly full disk until the files of ended allocations are removed.

use std::time::Duration;

use client_core::retention::{DISK_FREE_ENOUGH, WORK_DIRS_MAX};
use proto::ids::JobKey;

use super::perform::Context;
use crate::node::disk_usage::DiskUsage;

/// The longest time that a removal delays starts.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits for the current [`Context::cleanups`], unless the disk has plenty of space. Returns whether it had to wait.
pub(super) async fn wait_for_space(context: &Context, job: JobKey) -> bool {
    let (mut cleanups, root) = (context.cleanups.subscribe(), context.store.root());
    let awaited = cleanups.borrow().clone();
    let is_scarce = move || {
        DiskUsage::Host.read(&root).is_some_and(|space| space.total > 0 && space.free < DISK_FREE_ENOUGH)
            || DiskUsage::free_inodes(&root).is_some_and(|free| free < WORK_DIRS_MAX.inodes)
    };
    if awaited.is_empty() || !context.run_for(job, is_scarce).await.unwrap_or(false) {
        return false;
    }
    let finished = cleanups.wait_for(|pending| pending.is_disjoint(&awaited));
    if tokio::time::timeout(CLEANUP_TIMEOUT, finished).await.is_err() {
        context.cleanups.send_modify(|pending| pending.retain(|id| !awaited.contains(id)));
    }
    true
}
