//! Invariant: two fenced allocations of one slot never run at the same time, regardless of freezes,
//! partitions and crashes. No allocation starts after one with a higher fencing token.

use std::collections::BTreeMap;

use client::store::record::Record;
use proto::ids::AllocId;

use crate::event::Attempt;
use crate::invariants::ensure;
use crate::machine::Machine;
use crate::sim::Violation;

/// A slot whose allocations have a fence.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot {
    namespace: String,
    job: String,
    group: String,
    index: u32,
}

/// Returns the allocation's slot if the allocation has a fence.
pub fn slot(record: &Record) -> Option<Slot> {
    let spec = &record.spec;
    spec.fence.map(|_| Slot {
        namespace: spec.namespace.clone(),
        job: spec.job.clone(),
        group: spec.group_name.clone(),
        index: spec.index,
    })
}

/// The highest token that each slot has started with.
#[derive(Default)]
pub struct Tokens(BTreeMap<Slot, u64>);

impl Tokens {
    /// Checks that the token of a starting process is not lower than any earlier token of its slot.
    pub fn start(&mut self, slot: &Slot, token: u64) -> Result<(), Violation> {
        let highest = self.0.entry(slot.clone()).or_default();
        let before = std::mem::replace(highest, token.max(*highest));
        ensure("fence_exclusion", token >= before, || {
            format!("{slot:?} starts with token {token} after {before}")
        })
    }
}

/// Checks that no other allocation of the slot runs on any machine when a process starts.
pub fn start(machines: &[Machine], id: AllocId, slot: &Slot) -> Result<(), Violation> {
    let runs = |machine: &Machine| -> Option<Attempt> {
        let mut concurrent = machine.processes.iter().filter(|(attempt, process)| {
            attempt.alloc != id && process.ended.is_none() && process.slot.as_ref() == Some(slot)
        });
        concurrent.next().map(|(attempt, _)| attempt.clone())
    };
    let concurrent = machines.iter().find_map(|machine| Some((machine.number, runs(machine)?)));
    ensure("fence_exclusion", concurrent.is_none(), || {
        format!("alloc {} of {slot:?} starts while {concurrent:?} is running", id.0)
    })
}
