//! Delays stop signals as [`client_core::stop_order`] decides. A stop is saved at once, and a fence is enforced
//! by the executor, so the order delays neither.

use std::collections::BTreeMap;
use std::sync::Arc;

use client_core::spec::Spec;
use client_core::stop_order::waits_for;
use client_core::task_machine::{Phase, TaskState};
use proto::ids::AllocId;
use proto::model::Lifecycle;
use tokio::sync::watch;

use super::alloc::Alloc;
use super::manager::Manager;

/// The stopping allocations that depend on other groups and have not exited yet.
#[derive(Debug, Default)]
pub struct StoppingDependents(watch::Sender<BTreeMap<AllocId, Arc<Spec>>>);

impl StoppingDependents {
    pub(super) fn add(&self, id: AllocId, spec: &Spec) {
        if !spec.dependencies.is_empty() {
            self.0.send_modify(|stopping| drop(stopping.insert(id, Arc::new(spec.clone()))));
        }
    }
}

impl Manager {
    /// Records allocations that stop together. Must be called before any of them is asked to stop.
    pub(super) fn announce_stops(&self, ids: impl Iterator<Item = AllocId>) {
        let views = ids.filter_map(|id| Some(self.allocs.get(&id)?.view()));
        for view in views.filter(|view| !view.status.state.is_terminal()) {
            self.shared.stopping.add(view.status.id, &view.spec);
        }
    }
}

impl Alloc {
    /// Returns whether the allocation's stop signals are delayed. A restart for a failed check never is.
    pub(super) fn awaits_dependents(&self) -> bool {
        (self.record.flags.stop_requested || self.record.flags.node_shutdown)
            && self.shared.stopping.0.borrow().values().any(|other| waits_for(&self.spec, other))
    }

    /// Returns a future that completes when the allocation's tasks may get their stop signal.
    pub(super) fn dependents_exited(&self) -> impl Future<Output = ()> + Send + use<> {
        let stopping = self.awaits_dependents().then(|| self.shared.stopping.0.subscribe());
        let (spec, report_due) = (self.spec.clone(), self.report_due.clone());
        async move {
            let Some(mut stopping) = stopping else { return };
            stopping.wait_for(|all| !all.values().any(|other| waits_for(&spec, other))).await.ok();
            report_due.notify_one();
        }
    }

    /// Lets the allocation's dependencies stop if all of its tasks have exited.
    pub(super) fn release_dependencies(&self) {
        let record = &self.record;
        let has_exited = |(name, state): (&String, &TaskState)| match state.phase {
            Phase::Ended(_) => true,
            // A poststop task does not start during a host shutdown.
            Phase::Waiting if record.flags.node_shutdown => {
                self.spec.group.tasks.get(name).is_some_and(|task| task.lifecycle == Lifecycle::Poststop)
            }
            _ => false,
        };
        if record.tasks.iter().all(has_exited) {
            self.shared.stopping.0.send_if_modified(|stopping| stopping.remove(&record.id).is_some());
        }
    }
}
