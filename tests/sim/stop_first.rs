//! Invariant: a replacement that was placed on hold starts no task before it is released, and none while the
//! allocation that it replaces still has a process.

use std::collections::BTreeMap;

use proto::ids::AllocId;
use server_core::state::State;

use crate::event::Attempt;
use crate::invariants::{Step, ensure};
use crate::machine::Machine;
use crate::sim::Violation;

const INVARIANT: &str = "stop_first";

/// The predecessor of each allocation that was placed on hold.
#[derive(Default)]
pub struct StopFirst(BTreeMap<AllocId, Option<AllocId>>);

impl StopFirst {
    pub fn step(&mut self, step: &Step<'_>) {
        let held = step.after.allocs.iter().filter(|(_, alloc)| alloc.is_held());
        self.0.extend(held.map(|(id, alloc)| (id, alloc.previous)));
    }

    /// Checks a process start.
    pub fn start(&self, state: &State, machines: &[Machine], attempt: &Attempt) -> Result<(), Violation> {
        let Some(previous) = self.0.get(&attempt.alloc) else { return Ok(()) };
        let is_held = state.allocs.get(attempt.alloc).is_some_and(|alloc| alloc.is_held());
        ensure(INVARIANT, !is_held, || format!("{attempt:?} starts while it is on hold"))?;
        let mut processes = machines.iter().flat_map(|machine| &machine.processes);
        let old = processes.find(|(old, process)| Some(old.alloc) == *previous && process.ended.is_none());
        ensure(INVARIANT, old.is_none(), || format!("{attempt:?} starts while {old:?} is running"))
    }
}
