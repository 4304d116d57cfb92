//! Invariant: an allocation ID is never reused, an attempt starts only once, and a task has only one process
//! at a time.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::AllocId;

use crate::driver::Process;
use crate::event::Attempt;
use crate::invariants::{Step, ensure};
use crate::sim::Violation;

const INVARIANT: &str = "uniqueness";

/// All allocation IDs and attempt starts seen so far.
#[derive(Default)]
pub struct Uniqueness {
    ids: BTreeSet<AllocId>,
    starts: BTreeSet<((usize, u64, u64), Attempt)>,
}

impl Uniqueness {
    /// Checks that new allocations have unused IDs.
    pub fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let made = step.after.allocs.iter().filter(|(_, alloc)| alloc.created == step.after.revision);
        for (id, alloc) in made {
            ensure(INVARIANT, self.ids.insert(id), || format!("ID {} is reused for {}", id.0, alloc.name()))?;
        }
        let last = self.ids.last().map_or(0, |id| id.0);
        let next = step.after.next_id;
        ensure(INVARIANT, next > last, || format!("the next ID is {next}, but {last} is already in use"))
    }

    /// Checks a process start. `host` is the machine, disk and boot number, because an attempt may start
    /// again after a reboot or the loss of a disk.
    pub fn start(
        &mut self,
        processes: &BTreeMap<Attempt, Process>,
        host: (usize, u64, u64),
        attempt: &Attempt,
    ) -> Result<(), Violation> {
        let concurrent = processes.iter().find(|(other, process)| {
            process.ended.is_none() && other.alloc == attempt.alloc && other.task == attempt.task
        });
        ensure(INVARIANT, concurrent.is_none(), || {
            format!("{attempt:?} starts while {concurrent:?} is running")
        })?;
        let first = self.starts.insert((host, attempt.clone()));
        ensure(INVARIANT, first, || format!("{attempt:?} is started twice at {host:?}"))
    }
}
