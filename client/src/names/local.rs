//! The handle through which allocations describe themselves to the network process and wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client_core::names::local::Description;
use network::control::Condition;
use proto::ids::AllocId;
use tokio::sync::{broadcast, oneshot, watch};

/// The number of waits that a network process may not have received yet. Further waits end the oldest ones early.
const WAIT_BACKLOG: usize = 4096;

/// How long the start of a task waits for a network process that is starting or does not respond.
const START_TIMEOUT: Duration = Duration::from_secs(1);

/// Clones share the same state. Without a network process, no method waits.
#[derive(Clone, Debug)]
pub struct LocalAllocs {
    pub(super) table: watch::Sender<Table>,
    pub(super) waits: broadcast::Sender<Wait>,
}

#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) is_enabled: bool,
    /// Whether `allocs` has all allocations that the agent has found at its start.
    pub(super) is_restored: bool,
    /// `None` until an allocation has found its tasks again. The network process keeps its earlier description.
    pub(super) allocs: BTreeMap<AllocId, Option<Arc<Description>>>,
    /// The allocations that were ready at their last decision, which an earlier agent process may have made.
    pub(super) ready: BTreeSet<AllocId>,
}

/// A condition that all network processes must meet. The wait ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub(super) struct Wait {
    pub(super) condition: Condition,
    _pending: Arc<oneshot::Sender<!>>,
}

impl Default for LocalAllocs {
    fn default() -> Self {
        Self { table: watch::Sender::default(), waits: broadcast::Sender::new(WAIT_BACKLOG) }
    }
}

impl LocalAllocs {
    /// Makes the allocations describe themselves.
    pub fn enable(&self) {
        self.table.send_modify(|table| table.is_enabled = true);
    }

    /// Returns whether the node may have service names or an ingress.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.table.borrow().is_enabled
    }

    /// Adds an allocation whose description follows later.
    pub fn announce(&self, id: AllocId) {
        self.table.send_if_modified(|table| table.is_enabled && table.allocs.insert(id, None).is_none());
    }

    /// Records that all allocations of the previous agent process have been announced.
    pub fn finish_restore(&self) {
        self.table.send_modify(|table| {
            table.is_restored = true;
            table.ready.retain(|id| table.allocs.contains_key(id));
        });
    }

    /// Replaces the description of an allocation. If `is_ready` is `None`, its readiness stays as it was.
    pub fn put(&self, id: AllocId, mut description: Description, is_ready: Option<bool>) {
        self.table.send_if_modified(|table| {
            let was_ready = table.ready.remove(&id);
            description.alloc.is_ready = is_ready.unwrap_or(was_ready);
            if description.alloc.is_ready {
                table.ready.insert(id);
            }

            let current = table.allocs.entry(id).or_default();
            let has_changed = current.as_deref() != Some(&description);
            if has_changed {
                *current = Some(Arc::new(description));
            }
            has_changed
        });
    }

    pub fn remove(&self, id: AllocId) {
        self.table.send_if_modified(|table| {
            table.ready.remove(&id);
            table.allocs.remove(&id).is_some()
        });
    }

    pub fn get(&self, id: AllocId) -> Option<Arc<Description>> {
        self.table.borrow().allocs.get(&id)?.clone()
    }

    /// Returns once a running allocation no longer claims to be the primary.
    pub async fn demoted(&self, id: AllocId) {
        let is_demoted = |table: &Table| {
            table
                .allocs
                .get(&id)
                .and_then(Option::as_ref)
                .is_some_and(|it| !it.alloc.status().claims_primary())
        };
        self.table.subscribe().wait_for(is_demoted).await.ok();
    }

    pub(super) fn ids(&self) -> Vec<AllocId> {
        self.table.borrow().allocs.keys().copied().collect()
    }

    /// Waits briefly until a task that starts now can resolve the names that this agent knows.
    pub async fn wait_until_serving(&self) {
        self.wait(Condition::Serving(START_TIMEOUT), START_TIMEOUT).await;
    }

    /// Waits at most `timeout` for the connections to an allocation that is no longer ready.
    pub async fn drain(&self, id: AllocId, timeout: Duration) {
        self.wait(Condition::Drained(id, timeout), timeout).await;
    }

    async fn wait(&self, condition: Condition, timeout: Duration) {
        let (pending, done) = oneshot::channel();
        let has_processes = self.waits.send(Wait { condition, _pending: Arc::new(pending) }).is_ok();
        if has_processes {
            // `done` resolves when every link has dropped its clone. The caller continues after a timeout too.
            tokio::time::timeout(timeout, done).await.ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::model::JobType;
    use tokio::time::Instant;

    use super::*;

    const ID: AllocId = AllocId(1);

    #[test]
    fn unknown_readiness_keeps_the_last_decision() {
        let (local, spec) = (LocalAllocs::default(), client_core::testing::spec(JobType::Service, &["web"]));
        let put = |is_ready| {
            local.put(ID, Description::new(&spec, BTreeMap::new(), None), is_ready);
            local.table.borrow().allocs[&ID].as_ref().unwrap().alloc.is_ready
        };
        let decisions = [None, Some(true), None, Some(false), None];
        assert_eq!(decisions.map(put), [false, true, true, false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn drain_waits_for_every_living_process_up_to_the_timeout() {
        let (local, started) = (LocalAllocs::default(), Instant::now());
        let seconds = Duration::from_secs;
        local.drain(ID, seconds(10)).await;
        assert_eq!(started.elapsed(), seconds(0));
        let (mut answering, dying) = (local.waits.subscribe(), local.waits.subscribe());
        let processes = async {
            drop(answering.recv().await);
            tokio::time::sleep(seconds(3)).await;
            drop(dying);
        };
        tokio::join!(local.drain(ID, seconds(10)), processes);
        assert_eq!(started.elapsed(), seconds(3));
        local.drain(ID, seconds(10)).await;
        assert_eq!(started.elapsed(), seconds(13));
    }
}
