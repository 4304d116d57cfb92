//! The invariants that the fleet simulation checks.

use std::collections::BTreeSet;

use jobspec::expr::{Expr, NodeAttributes};
use proto::ids::NodeId;
use proto::model::{Group, Port};
use server_core::state::{JobRecord, NodeRecord};

use crate::fleet::Fleet;

impl Fleet {
    /// # Panics
    /// If an invariant is violated.
    pub fn check_invariants(&mut self) {
        let found = self.state.check();
        assert!(found.is_empty(), "at {} ms: {found:#?}", self.now);
        let mut waiting = 0;
        for (key, record) in self.state.jobs.iter().filter(|(_, record)| !record.stopped) {
            for (name, group) in &record.current().job.groups {
                self.check_slots_accounted_for(record, name, group);
                let memory = record.group(name).and_then(|memory| memory.wait.as_ref());
                let Some(wait) = memory.filter(|wait| wait.count > 0) else { continue };
                waiting += u64::from(wait.count);
                assert!(!wait.message.is_empty(), "{key}.{name} waits without a reason");
                if !group.kind.is_per_node() {
                    let fitting = self.fitting_nodes(record, name, group);
                    // Starving jobs may reserve one node, plus one for every fifty nodes.
                    let kept =
                        if self.leader.memory.has_reservations() { 1 + self.size.nodes / 50 } else { 0 };
                    let reason = &wait.message;
                    assert!(
                        fitting.len() <= kept,
                        "at {} ms {key}.{name} waits ({reason}): {fitting:?}",
                        self.now
                    );
                }
            }
        }
        self.stats.checks += 1;
        self.stats.peak_waiting = self.stats.peak_waiting.max(waiting);
        let live = self.state.jobs.iter().map(|(_, record)| record.live.len()).sum();
        self.stats.peak_live = self.stats.peak_live.max(live);
        self.stats.record_peak_memory();
    }

    /// Checks that every desired slot is filled, complete, awaiting a reschedule, or waiting with a reason.
    fn check_slots_accounted_for(&self, record: &JobRecord, name: &str, group: &Group) {
        let filled: BTreeSet<u32> =
            record.filled.get(name).map(|slots| slots.keys().copied().collect()).unwrap_or_default();
        let memory = record.group(name).cloned().unwrap_or_default();
        let failed = memory.failed.keys().filter(|index| !filled.contains(*index)).count();
        let waits = memory.wait.as_ref().map_or(0, |wait| wait.count as usize);
        let accounted = filled.len() + memory.done.len() + failed + waits;
        let desired = match group.kind.is_per_node() {
            true => self.state.nodes.iter().filter(|(_, node)| node.is_schedulable()).count(),
            false => group.count as usize,
        };
        assert!(
            accounted >= desired,
            "at {} ms {}.{name}: only {accounted} of {desired} slots are accounted for",
            self.now,
            record.key
        );
        let most = if group.kind.is_per_node() { self.size.nodes } else { group.count as usize };
        // Stopping allocations are not counted, because they remain for a while after a scale-down.
        let active = self.state.active_allocs(record, name).filter(|alloc| alloc.is_occupant());
        assert!(active.count() <= most, "at {} ms {}.{name} runs more than {most}", self.now, record.key);
    }

    /// Returns the nodes that fit another allocation of the group, by a naive scan.
    fn fitting_nodes(&self, record: &JobRecord, name: &str, group: &Group) -> Vec<NodeId> {
        let rules: Vec<Expr> = group.all_constraints().map(|text| Expr::parse(text).unwrap()).collect();
        let live = record.live.iter().filter_map(|id| self.state.allocs.get(*id));
        let of_group = live.filter(|alloc| !alloc.lost && *alloc.group == *name);
        let here: BTreeSet<NodeId> = of_group.map(|alloc| alloc.node).collect();
        let must_differ = group.placement.distinct.is_some();
        let takes = |node: &NodeRecord| {
            let id = node.identity.id;
            let is_held = |port: &Port| port.number.is_some_and(|number| node.ports.contains(number));
            node.is_schedulable()
                && group.resources().fits(node.free())
                && !(must_differ && here.contains(&id))
                && !group.ports.values().any(is_held)
                && rules.iter().all(|rule| rule.matches(&NodeAttributes::new(&node.identity)))
        };
        self.state.nodes.iter().filter(|(_, node)| takes(node)).map(|(id, _)| *id).collect()
    }
}
