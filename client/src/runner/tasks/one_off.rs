//! The steps of a start that concern one-off tasks.

use std::path::Path;
use std::time::Duration;

use client_core::one_off::blocks;
use client_core::spec::Spec;
use proto::ids::AllocId;
use proto::names::alloc_name;

use super::perform::Context;
use crate::drivers::{Program, StartSpec};
use crate::node::problems::Problem;

/// A task that is being cleaned up usually ends within this time.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// Waits while a one-off task can write to a volume of `spec`, and reports that. Returns whether it had to wait.
pub(super) async fn wait_for_volumes(context: &Context, spec: &Spec, alloc: AllocId, task: &str) -> bool {
    let (mut one_offs, mut condition) = (context.one_offs.subscribe(), None);
    while one_offs.borrow_and_update().values().any(|one_off| blocks(one_off, spec)) {
        let name = alloc_name(&spec.job, &spec.group_name, spec.index);
        let name = format!("start of {}", proto::ids::JobKey::new(&spec.namespace, name));
        let message = "it waits for a one-off task that can write to its volumes; end that `minijob exec --new` \
                       command, which `minijob audit` lists";
        let raised = condition.get_or_insert_with(|| context.conditions.of_task(alloc, task).scoped(name));
        raised.set(Some(Problem::overdue(message, REPORT_DELAY)));
        // The context owns the sender, so the channel stays open.
        one_offs.changed().await.ok();
    }
    condition.is_some()
}

/// Replaces the program of a one-off process with one that only sleeps. The executor cannot connect a task to a
/// caller, so the real program runs beside that process, like any `exec` command.
///
/// The program is the host's, because the task may be unable to see or execute a file in the data directory.
pub(super) fn substitute_sleep(start: &mut StartSpec) {
    if let Program::Command(program) = &mut start.program {
        let sleep = if Path::new("/bin/sleep").exists() { "/bin/sleep" } else { "sleep" };
        (*program, start.args) = (sleep.to_owned(), vec![i32::MAX.to_string()]);
    }
}
