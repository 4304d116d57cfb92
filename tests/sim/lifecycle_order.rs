//! Invariant: the tasks of an allocation start in lifecycle order.

use std::collections::BTreeMap;

use client::store::record::Record;
use client_core::task_machine::{Outcome, Phase};
use proto::model::Lifecycle;

use crate::driver::Process;
use crate::event::Attempt;
use crate::invariants::ensure;
use crate::sim::Violation;

const INVARIANT: &str = "lifecycle_order";

/// Checks the order when `attempt` starts on a machine that has `processes`. `record` is the agent's record
/// on disk.
pub fn start(
    record: Option<&Record>,
    processes: &BTreeMap<Attempt, Process>,
    attempt: &Attempt,
) -> Result<(), Violation> {
    let Some(record) = record else { return Ok(()) };
    let hook = |task: &str| record.spec.group.tasks.get(task).map(|task| task.lifecycle);
    let concurrent = processes
        .iter()
        .filter(|(other, process)| process.ended.is_none() && other.alloc == attempt.alloc)
        .map(|(other, _)| other);
    match hook(&attempt.task) {
        Some(Lifecycle::Main) => {
            for (name, state) in &record.tasks {
                let comes_first = hook(name) == Some(Lifecycle::Prestart { sidecar: false });
                let done = state.phase == Phase::Ended(Outcome::Complete);
                ensure(INVARIANT, !comes_first || done, || {
                    format!("{attempt:?} starts before {name} is done")
                })?;
            }
            Ok(())
        }
        Some(Lifecycle::Poststop) => {
            let mut running = concurrent.filter(|other| hook(&other.task) != Some(Lifecycle::Poststop));
            let first = running.next();
            ensure(INVARIANT, first.is_none(), || format!("{attempt:?} starts while {first:?} is running"))
        }
        _ => Ok(()),
    }
}
