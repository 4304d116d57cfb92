//! Starts and removes the allocations of one-off tasks. They are never reported to the servers, and end with their
//! caller or with the agent process.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client_core::assignments::{Action, Secrets};
use client_core::one_off::{self, Derived};
use client_core::spec;
use proto::error::Error;
use proto::ids::AllocId;
use proto::wire::v1::OpenExec;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::alloc::{Message as ToAlloc, Shared};
use super::handle::Message;
use super::manager::Manager;
use super::view::View;
use crate::runner::tasks::perform::attempt_id;
use crate::store::record::Record;

/// How long a stopping agent waits for the executor to accept the stop of a one-off task.
const STOP_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The allocation of a one-off task. Dropping this value stops the task and removes the allocation.
#[derive(Debug)]
pub struct OneOffAlloc {
    pub view: watch::Receiver<View>,
    /// See [`Derived::read_only`].
    pub read_only: BTreeSet<String>,
    _caller: DropGuard,
}

/// Marks the one-off tasks of an earlier agent process as stopping, because their callers are gone. Returns their IDs.
pub(super) fn stop_restored<'r>(
    shared: &Shared,
    records: impl Iterator<Item = &'r mut Record>,
) -> Vec<AllocId> {
    for record in records.filter(|record| record.spec.one_off.is_some()) {
        record.flags.request_stop(Duration::ZERO);
        shared.tasks.one_offs.send_modify(|all| drop(all.insert(record.id, Arc::new(record.spec.clone()))));
    }
    shared.tasks.one_offs.borrow().keys().copied().collect()
}

impl Manager {
    pub(super) async fn start_one_off(&mut self, request: OpenExec) -> Result<OneOffAlloc, Error> {
        let stopping = || Error::unavailable("the agent is shutting down").hint("try again");
        let invalid = || Error::refused("the agent cannot decode the task, so it may need an upgrade");
        let epoch = self.newest.filter(|_| self.shutdown.is_none()).ok_or_else(stopping)?.cluster_epoch;
        let (id, mut task) = (AllocId(request.alloc_id), request.one_off.unwrap_or_default());
        let mut assignment = task.assignment.take().unwrap_or_default();
        let secrets = Secrets::take(&mut assignment);
        let spec = assignment.spec.and_then(|spec| spec::from_wire(spec).ok()).ok_or_else(invalid)?;
        let views: Vec<View> = self.allocs.values().map(|handle| handle.view()).collect();
        let live = views.iter().filter(|view| !view.status.state.is_terminal());
        let live: Vec<_> = live.map(|view| (view.status.id, &*view.spec)).collect();
        let command = (request.task.as_str(), &request.command.unwrap_or_default());
        let Derived { spec, read_only } = one_off::derive(spec, command, &task, &live).ok_or_else(invalid)?;

        self.shared.tasks.one_offs.send_modify(|all| drop(all.insert(id, Arc::new(spec.clone()))));
        let start = Action::Start(id, Box::new(spec));
        self.receive_secrets([(id, secrets)].into(), std::slice::from_ref(&start)).await;
        self.act(start, epoch).await;
        let caller = CancellationToken::new();
        self.remove_one_off_after(id, caller.clone().cancelled_owned());
        let view = self.allocs.get(&id).ok_or_else(stopping)?.watch();
        Ok(OneOffAlloc { view, read_only, _caller: caller.drop_guard() })
    }

    /// Stops a one-off task once `disconnected` completes, and then removes its allocation.
    pub(super) fn remove_one_off_after(
        &self,
        id: AllocId,
        disconnected: impl Future<Output = ()> + Send + 'static,
    ) {
        let Some(handle) = self.allocs.get(&id).cloned() else { return };
        let (shared, manager) = (self.shared.clone(), self.self_sender.clone());
        self.shared.tracker.spawn(async move {
            // A stopping agent disconnects every caller too. That must come first, because it kills a command whose
            // input is incomplete, and the stop signal could give it an end of file.
            disconnected.await;

            let driver = &shared.tasks.driver;
            let remove = async {
                handle.send(ToAlloc::Stop(Duration::ZERO)).await;
                handle.wait_terminal().await;
                if handle.view().spec.group.has_containers() {
                    driver.containers().release(id).await;
                }
                manager.upgrade()?.send(Message::OneOffEnded(id)).await.ok()
            };
            shared.token.run_until_cancelled(remove).await;
            // If the agent is stopping, the executor completes the stop, and the next agent removes the rest.
            let view = handle.view();
            for (name, task) in view.spec.group.tasks.iter().filter(|_| !view.status.state.is_terminal()) {
                let stop = driver.stop(attempt_id(id, name, 1), task.stop_signal, task.stop_timeout);
                tokio::time::timeout(STOP_REQUEST_TIMEOUT, stop).await.ok();
            }
        });
    }

    pub(super) async fn remove_one_off(&mut self, id: AllocId) {
        self.shared.tasks.one_offs.send_modify(|all| drop(all.remove(&id)));
        self.remove(id).await;
        self.sync_secrets(BTreeSet::new()).await;
    }
}
