//! A user who moves, restores, releases and deletes the data of a database during the faults. The contents and the
//! invariants `newest_data` and `last_copy` are in [`tests::volumes`].

use proto::ids::NodeId;
use proto::model::DataFault;
use server_core::state::Kind;
use tests::volumes;

use crate::event::{Attempt, Event};
use crate::machine::Machine;
use crate::sim::Sim;

pub const FIRST_SEED_WITH_VOLUMES: u64 = 1 << 40;

impl Sim {
    pub fn schedule_volumes(&mut self) {
        volumes::jobs().into_iter().for_each(|kind| self.add_request(500, kind));
        self.queue.at(4000, Event::UseVolumes);
    }

    /// Sends the next step of a transfer or a random command, once the previous one has been answered.
    pub fn use_volumes(&mut self) {
        let is_waiting =
            !self.log.is_idle() || self.clients.requests.iter().any(|request| request.acked.is_none());
        if self.faults_ended && !is_waiting {
            // A slot that has lost its data fails until a user acts, so the cluster would not converge.
            for key in self.state.jobs.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                self.add_request(self.now, Kind::StopJob { key, purge: false });
            }
            return;
        }

        self.queue.at(self.now + self.rng.clients.within(20, 400), Event::UseVolumes);
        if is_waiting {
            return;
        }

        let is_idle = |node| self.machines.iter().any(|machine| is_idle(machine, node));
        let storage = &mut self.invariants.storage;
        let step = if self.rng.clients.chance(800) { storage.advance(&self.state, &is_idle) } else { None };
        if let Some(kind) =
            step.or_else(|| storage.random_command(&self.state, &mut self.rng.clients, &is_idle))
        {
            self.add_request(self.now, kind);
        }
    }

    /// Verifies and marks the volume of a task that is about to start, as the agent does.
    pub fn open_volume(&mut self, at: usize, attempt: &Attempt) -> Result<(), DataFault> {
        let Machine { disk, agent, .. } = &mut self.machines[at];
        let Some(record) = disk.records.get_mut(&attempt.alloc) else { return Ok(()) };
        if record.spec.job_key() != volumes::key() {
            return Ok(());
        }

        record.spec.data =
            self.invariants.storage.start(&self.state, attempt.alloc, disk.node, &record.spec.data)?;
        if let Some(alloc) = agent.as_mut().and_then(|agent| agent.allocs.get_mut(&attempt.alloc)) {
            alloc.record.spec.data.clone_from(&record.spec.data);
        }
        Ok(())
    }
}

fn is_idle(machine: &Machine, node: NodeId) -> bool {
    let Some(agent) = &machine.agent else { return false };
    machine.disk.node == node
        && !machine.partitioned
        && agent.allocs.values().all(|alloc| alloc.record.state.is_terminal())
}
