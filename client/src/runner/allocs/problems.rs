//! Reports the problems of an allocation that its status does not show.

use std::time::Duration;

use client_core::problems::DEFAULT_DELAY;
use client_core::spec::Spec;
use client_core::task_machine::Phase;

use super::alloc::Alloc;
use crate::node::problems::Problem;

/// A record is saved again every second, so a brief failure is not reported.
const SAVE_DELAY: Duration = Duration::from_secs(3);

/// Returns the name of a condition about one task, such as `template of shop/web`. All allocations of the group
/// on this node share it.
pub(super) fn name_of(what: &str, spec: &Spec, task: &str) -> String {
    let mut parts = vec![spec.job.as_str(), spec.group_name.as_str(), task];
    parts.dedup();
    let is_default = spec.namespace == proto::model::DEFAULT_NAMESPACE;
    let namespace = if is_default { String::new() } else { format!(" in {}", spec.namespace) };
    format!("{what} of {}{namespace}", parts.join("/"))
}

impl Alloc {
    /// Reports the tasks that still run long after they should have been killed, whatever the cause.
    pub(super) fn watch_stops(&self) {
        let (group, record) = (&self.spec.group, &self.record);
        let shutdown_delay = group.shutdown_delay.unwrap_or(record.flags.default_shutdown_delay);
        let delay = shutdown_delay.max(self.drain_timeout());
        for (name, task) in &group.tasks {
            let is_stopping = record.tasks.get(name).is_some_and(|task| task.phase == Phase::Stopping);
            let problem = (is_stopping && !self.awaits_dependents()).then(|| {
                let message = "the task still runs after its stop timeout; it may be blocked in the kernel, \
                               or Docker or the executor may not be responding";
                Problem::overdue(message, (delay + DEFAULT_DELAY).saturating_add(task.max_stop_time()))
            });
            self.shared.tasks.conditions.of(record.id).set(&name_of("stop", &self.spec, name), problem);
        }
    }

    /// Reports why the record cannot be saved, or that it was saved.
    pub(super) fn note_save(&self, error: Option<String>) {
        let conditions = self.shared.tasks.conditions.of(self.record.id);
        let problem = error.map(|error| {
            conditions.request_disk_check();
            Problem::new(format!("cannot save a record, so its tasks cannot start: {error}"))
                .after(SAVE_DELAY)
        });
        conditions.set("allocation records", problem);
    }
}
