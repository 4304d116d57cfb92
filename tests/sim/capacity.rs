//! Invariant: no node is overcommitted, either in the cluster state or by its running processes.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::NodeId;
use proto::model::Resources;
use server_core::state::Kind;

use crate::invariants::{Step, ensure};
use crate::machine::Machine;
use crate::sim::Violation;

const INVARIANT: &str = "capacity";

/// The capacity that each node reported at registration.
#[derive(Default)]
pub struct Capacity {
    reported: BTreeMap<NodeId, Resources>,
}

impl Capacity {
    /// Sums the resources of each node's allocations and compares them with its reported capacity.
    pub fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        if let Kind::RegisterNode { identity, .. } = &step.command.kind {
            self.reported.insert(identity.id, identity.capacity);
        }
        let mut taken: BTreeMap<NodeId, (Resources, BTreeSet<u16>)> = BTreeMap::new();
        for (_, alloc) in step.after.allocs.iter().filter(|(_, alloc)| alloc.holds_resources) {
            let (sum, ports) = taken.entry(alloc.node).or_default();
            *sum = sum.plus(alloc.resources);
            for (_, port) in alloc.ports.iter() {
                ensure(INVARIANT, ports.insert(*port), || {
                    format!("port {port} is allocated twice on node {}", alloc.node.0)
                })?;
            }
        }
        for (node, (sum, _)) in taken {
            let capacity = self.reported.get(&node).copied().unwrap_or_default();
            ensure(INVARIANT, sum.fits(capacity), || {
                format!("node {} has capacity {capacity:?} but is allocated {sum:?}", node.0)
            })?;
        }
        Ok(())
    }

    /// Checks that the running processes fit the machine's capacity.
    pub fn check_running(&self, machine: &Machine) -> Result<(), Violation> {
        let running = machine.processes.iter().filter(|(_, process)| process.ended.is_none());
        let allocs: BTreeSet<_> = running.map(|(attempt, _)| attempt.alloc).collect();
        let specs = allocs.iter().filter_map(|id| machine.disk.records.get(id));
        let sum = specs.fold(Resources::default(), |sum, record| sum.plus(record.spec.group.resources()));
        ensure(INVARIANT, sum.fits(machine.capacity), || {
            format!(
                "n{} has capacity {:?} but runs {allocs:?}, which need {sum:?}",
                machine.number, machine.capacity
            )
        })
    }
}
