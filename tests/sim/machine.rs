//! A simulated host with its disk, processes, network and power state.

use std::collections::{BTreeMap, BTreeSet};

use client::session::route::ServerSelector;
use client::store::record::Record;
use client_core::assignments::Position;
use proto::ids::{AllocId, NodeId};
use proto::model::{NodeIdentity, Resources};

use crate::agent::AgentProcess;
use crate::driver::Process;
use crate::event::{Attempt, Event};
use crate::sim::{Sim, trace_line};
use support::rng::Rng;

pub struct Machine {
    pub number: u64,
    pub disk: Disk,
    pub boot: u64,
    pub booted_at: u64,
    pub powered: bool,
    /// The machine is permanently lost.
    pub gone: bool,
    /// The machine is partitioned from all servers.
    pub partitioned: bool,
    /// Blocked links by server index and direction: toward the server (`true`) or from it (`false`).
    pub blocked_links: BTreeSet<(usize, bool)>,
    pub skew: u64,
    pub capacity: Resources,
    pub processes: BTreeMap<Attempt, Process>,
    pub agent: Option<AgentProcess>,
    pub agent_runs: u64,
    /// The first server that the agent dials, and the number of servers.
    servers: (usize, usize),
}

/// The state that survives crashes and reboots.
pub struct Disk {
    pub node: NodeId,
    pub number: u64,
    /// The name of the executor, which changes when the data directory is recreated.
    pub executor: u64,
    pub records: BTreeMap<AllocId, Record>,
    pub position: Option<Position>,
    /// The boot in which the agent last received a complete set.
    pub confirmed_boot: Option<String>,
}

impl Machine {
    pub fn new(number: u64, servers: usize, rng: &mut Rng) -> Self {
        let capacity = Resources { cpu_millis: rng.within(500, 3000), memory_bytes: rng.within(1, 4) << 30 };
        Self {
            number,
            disk: Disk::new(number, 0),
            boot: 0,
            booted_at: 0,
            powered: false,
            gone: false,
            partitioned: false,
            blocked_links: BTreeSet::new(),
            skew: rng.below(900),
            capacity,
            processes: BTreeMap::new(),
            agent: None,
            agent_runs: 0,
            servers: (rng.below(servers as u64) as usize, servers),
        }
    }

    /// Returns whether traffic is blocked toward the server (`up`) or from it.
    pub fn is_blocked(&self, server: usize, up: bool) -> bool {
        self.partitioned || self.blocked_links.contains(&(server, up))
    }

    /// Returns the servers in the order in which the agent dials them.
    pub fn route(&self) -> ServerSelector {
        let (first, count) = self.servers;
        ServerSelector::new((0..count).map(|at| ((first + at) % count).to_string()).collect())
    }

    pub fn boot_id(&self) -> String {
        format!("boot-{}-{}", self.number, self.boot)
    }

    /// Returns the identity that the agent registers with.
    pub fn identity(&self) -> NodeIdentity {
        NodeIdentity {
            id: self.disk.node,
            name: format!("n{}", self.number),
            machine_id: format!("machine-{}", self.number),
            boot_id: self.boot_id(),
            address: "127.0.0.1".into(),
            version: "0".into(),
            capacity: self.capacity,
            attributes: [(NodeIdentity::EXECUTOR.to_owned(), format!("{} /data", self.disk.executor))].into(),
            failure_domain: None,
            leaving: None,
        }
    }
}

impl Disk {
    /// Creates an empty disk. Each disk number gives the machine a different node ID.
    pub fn new(machine: u64, number: u64) -> Self {
        let node = NodeId(1000 + machine + 100 * number);
        Self { node, number, executor: 0, records: BTreeMap::new(), position: None, confirmed_boot: None }
    }
}

impl Sim {
    /// Boots a machine, unless it is permanently lost.
    pub fn power_on(&mut self, machine: usize) {
        let now = self.now;
        let host = &mut self.machines[machine];
        if host.powered || host.gone {
            return;
        }
        (host.powered, host.booted_at) = (true, now);
        host.boot += 1;
        self.queue.at(now + self.rng.faults.within(50, 800), Event::AgentUp(machine));
    }

    /// Cuts a machine's power, which kills all of its processes.
    pub fn power_off(&mut self, machine: usize, back_after: Option<u64>) {
        let host = &mut self.machines[machine];
        if host.gone || !host.powered {
            return;
        }
        trace_line!(self, "n{machine} loses power");
        let host = &mut self.machines[machine];
        (host.powered, host.agent) = (false, None);
        host.processes.clear();
        if let Some(after) = back_after {
            self.queue.at(self.now + after, Event::PowerOn(machine));
        }
    }

    /// Loses a machine permanently, unless fewer than two would remain.
    pub fn lose_machine(&mut self, machine: usize) {
        if self.machines.iter().filter(|host| !host.gone).count() < 3 {
            return;
        }
        self.power_off(machine, None);
        self.machines[machine].gone = true;
    }

    /// Removes all network partitions of a machine.
    pub fn heal(&mut self, machine: usize) {
        self.machines[machine].partitioned = false;
        self.machines[machine].blocked_links.clear();
    }

    /// Adds a new machine to the cluster.
    pub fn join(&mut self) {
        let number = self.machines.len();
        let machine = Machine::new(number as u64, self.servers.len(), &mut self.rng.faults);
        trace_line!(self, "n{number} is new");
        self.machines.push(machine);
        self.queue.at(self.now, Event::PowerOn(number));
    }
}
