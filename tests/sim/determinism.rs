//! Invariant: the same log produces the same state byte for byte, also across snapshots. The same seed
//! produces the same trace.

use server_core::state::read_snapshot;

use crate::injected_bugs::Bug;
use crate::log::snapshot_bytes;
use crate::sim::Sim;

const INVARIANT: &str = "determinism";

impl Sim {
    /// Compares each server's final state with the reference state.
    pub fn check_replicas(&mut self) {
        if self.bug.shows_in_rebuilt_state() {
            return;
        }
        let expected = snapshot_bytes(&self.state);
        let other = self.servers.iter().position(|server| snapshot_bytes(&server.replica.state) != expected);
        if let Some(server) = other {
            self.record_violation(INVARIANT, format!("server {server} has a different final state"));
        }
    }

    /// Compares a server's state with the checkpoint at the same log index, if there is one. The server then
    /// randomly reloads its state from a snapshot.
    pub fn compare_with_checkpoint(&mut self, server: usize) {
        let replica = &self.servers[server].replica;
        let Some(checkpoint) = self.log.checkpoints.get(&replica.applied) else { return };
        let bytes = snapshot_bytes(&replica.state);
        if *checkpoint != bytes {
            let message = format!("server {server} differs after {} commands", replica.applied);
            self.record_violation(INVARIANT, message);
        }
        if self.rng.log.chance(500) {
            let state = read_snapshot(&mut bytes.as_slice()).expect("a snapshot can be read");
            let replica = &mut self.servers[server].replica;
            (replica.state, replica.snapshot) = (state, Some((replica.applied, bytes)));
        }
    }
}

#[test]
fn same_seed_produces_same_trace() {
    let trace = |seed| {
        let mut sim = Sim::new(seed, Bug::None, true);
        sim.run();
        (sim.trace.lines, snapshot_bytes(&sim.state))
    };
    for seed in [3, 14] {
        let (first, second) = (trace(seed), trace(seed));
        assert_eq!(first.0, second.0, "seed {seed}");
        assert!(first.1 == second.1, "seed {seed} produces two different final states");
    }
}
