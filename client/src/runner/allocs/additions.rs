//! Polls each running task's `service.json` and applies it to the task's registered services.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::ids::AllocId;
use tokio::time::sleep;

use super::alloc::Shared;
use crate::runner::tasks::additions::{Stamp, read, stamp};
use crate::runner::tasks::folders::Folders;

/// How often `service.json` is polled, so that changes reach the registry within a second.
const ADDITIONS_POLL: Duration = Duration::from_millis(500);

/// Follows the files of all tasks that offer something here. One look for all of them costs less than a notice for each.
pub(super) async fn follow(shared: Arc<Shared>) {
    let Some((_, board)) = &shared.registry else { return };
    let mut version = board.version();
    let mut seen: BTreeMap<(AllocId, String), Stamp> = BTreeMap::new();
    loop {
        version.mark_unchanged();
        let offering = board.offering();
        let is_idle = offering.is_empty();
        let store = shared.tasks.store.clone();
        let known = seen.clone();
        let look = move || {
            let folder = |(alloc, task): &(AllocId, String)| Folders::of(&store.folder(*alloc), task).task;
            let found = offering.into_iter().map(|of| (stamp(&folder(&of)), of));
            let found = found.filter_map(|(stamp, of)| Some((of, stamp?)));
            let found: BTreeMap<_, _> = found.collect();
            let is_new = |(of, stamp): &(&(AllocId, String), &Stamp)| known.get(*of) != Some(*stamp);
            let read: Vec<_> =
                found.iter().filter(is_new).map(|(of, _)| (of.clone(), read(&folder(of)))).collect();
            (found, read)
        };
        if !is_idle || !seen.is_empty() {
            // A look that fails is a defect, and the next one may not.
            if let Ok((found, read)) = shared.tasks.on_disk(look).await {
                for of in seen.keys().filter(|of| !found.contains_key(*of)) {
                    board.add(of, Default::default());
                }
                for ((alloc, task), additions) in read {
                    match additions {
                        Ok(additions) => board.add(&(alloc, task), additions),
                        // What it said before holds.
                        Err(why) => tracing::warn!(%alloc, task, why, "its service.json is not understood"),
                    }
                }
                seen = found;
            }
        }
        tokio::select! {
            () = sleep(ADDITIONS_POLL), if !is_idle => {}
            changed = version.changed() => if changed.is_err() { return },
        }
    }
}
