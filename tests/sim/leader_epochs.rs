//! Invariant: an agent never follows a leader epoch older than the newest it has seen, and assignments come
//! only from the server that began their epoch. Deposed, lagging and restored servers therefore cannot
//! control an agent.

use std::collections::BTreeMap;

use client_core::assignments::Position;
use server_core::state::Kind;

use crate::invariants::{Step, ensure};
use crate::leader::server_id;
use crate::sim::Violation;

const INVARIANT: &str = "leader_epochs";

/// The server that began each leader epoch, and the newest epoch that each agent has seen.
#[derive(Default)]
pub struct LeaderEpochs {
    leaders: BTreeMap<u64, u64>,
    /// The newest epoch by machine index.
    newest_seen: BTreeMap<usize, u64>,
}

impl LeaderEpochs {
    pub fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        if let Kind::EstablishLeadership { server, .. } = &step.command.kind {
            self.leaders.insert(step.after.revision.0, server.0);
        }
        Ok(())
    }

    /// Records a position that a server has sent to an agent.
    pub fn observe(&mut self, machine: usize, position: Position) {
        let newest = self.newest_seen.entry(machine).or_default();
        *newest = (*newest).max(position.leader_epoch.0);
    }

    /// Resets a machine that has lost its state.
    pub fn forget(&mut self, machine: usize) {
        self.newest_seen.remove(&machine);
    }

    /// Checks that an agent may act on assignments from `server`.
    pub fn follow(&self, machine: usize, server: usize, position: Position) -> Result<(), Violation> {
        let epoch = position.leader_epoch.0;
        let newest = self.newest_seen.get(&machine).copied().unwrap_or_default();
        ensure(INVARIANT, epoch >= newest, || {
            format!("n{machine} follows epoch {epoch} after seeing epoch {newest}")
        })?;
        let by = self.leaders.get(&epoch).copied();
        ensure(INVARIANT, by == Some(server_id(server).0), || {
            format!("n{machine} follows server {server} in epoch {epoch}, which belongs to {by:?}")
        })
    }
}
