//! Fault injection, and the recovery phase before the final checks.

use crate::event::{AgentId, Event};
use crate::machine::Disk;
use crate::sim::{CONVERGENCE_TIMEOUT, FAULT_PERIOD, Sim, trace_line};

impl Sim {
    /// Injects a random fault and schedules the next one.
    pub fn fault(&mut self) {
        if self.faults_ended {
            return;
        }
        // Inject faults more often in clusters with several servers.
        let longest = if self.servers.len() == 1 { 4000 } else { 3000 };
        self.queue.at(self.now + self.rng.faults.within(200, longest), Event::Fault);
        if self.now < self.faults_paused_until {
            return;
        }
        let machine = self.rng.faults.below(self.machines.len() as u64) as usize;
        let server = self.rng.faults.below(self.servers.len() as u64) as usize;
        match self.rng.faults.below(100) {
            0..=17 => self.crash_agent(machine),
            18..=27 => {
                let down = self.rng.faults.within(500, 12_000);
                self.power_off(machine, Some(down));
            }
            28..=29 => self.lose_machine(machine),
            30..=33 => {
                self.power_off(machine, Some(2000));
                let host = &mut self.machines[machine];
                if !host.gone {
                    trace_line!(self, "n{machine} has an empty disk");
                    let host = &mut self.machines[machine];
                    host.disk = Disk::new(host.number, host.disk.number + 1);
                    self.invariants.epochs.forget(machine);
                }
            }
            34..=37 => {
                // The node keeps its ID and loses all other state, as after restoring its files from a backup.
                self.power_off(machine, Some(1500));
                trace_line!(self, "n{machine} loses all state except its ID");
                let disk = &mut self.machines[machine].disk;
                disk.records.clear();
                disk.position = None;
                disk.executor += 1;
                self.invariants.epochs.forget(machine);
            }
            38..=51 => self.partition_machine(machine, server),
            52..=59 => self.freeze_agent(machine),
            60..=69 => self.break_connection(machine),
            70..=77 => {
                if self.servers.iter().all(|server| server.up) {
                    self.crash_server(server);
                }
            }
            78..=83 => self.freeze_server(server),
            84..=87 => self.partition_server(server),
            88..=90 => self.split_network(machine),
            91..=95 => self.queue.at(self.now, Event::Elect),
            _ => self.take_snapshot(server),
        }
    }

    /// Partitions a machine from all servers, from one server, or from one server in one direction.
    fn partition_machine(&mut self, machine: usize, server: usize) {
        let host = &mut self.machines[machine];
        let (how, up) = (self.rng.faults.below(4), self.rng.faults.chance(500));
        match how {
            0 | 1 => host.partitioned = true,
            2 => host.blocked_links.extend([(server, true), (server, false)]),
            _ => drop(host.blocked_links.insert((server, up))),
        }
        let peers =
            if host.partitioned { "all servers".to_owned() } else { format!("{:?}", host.blocked_links) };
        trace_line!(self, "n{machine} is partitioned from {peers}");
        self.queue.at(self.now + self.rng.faults.within(300, 14_000), Event::Heal(machine));
    }

    /// Breaks the agent's connection. Messages in flight may be lost, and only one side may notice.
    fn break_connection(&mut self, machine: usize) {
        let Some(proc) = &self.machines[machine].agent else { return };
        let agent = AgentId { machine, run: proc.run };
        let Some(conn) = proc.conn else { return };
        trace_line!(self, "the connection of n{machine} breaks");
        if self.rng.net.chance(500) {
            self.drop_tail(conn);
        }
        let by = self.rng.net.below(4);
        if by != 0 {
            self.close_by_server(conn);
        }
        if by != 1 {
            self.reconnect(agent, None);
        }
        if self.rng.net.chance(300) {
            self.drop_tail(conn);
        }
    }

    /// Stops injecting faults and repairs all existing ones.
    pub fn end_faults(&mut self) {
        trace_line!(self, "fault injection ends");
        self.faults_ended = true;
        self.thaw();
        self.servers.iter_mut().for_each(|server| server.partitioned = false);
        for at in 0..self.machines.len() {
            self.heal(at);
            if !self.machines[at].powered {
                self.queue.at(self.now + 100, Event::PowerOn(at));
            }
        }
        self.queue.at(self.now + 1000, Event::CheckConverged);
    }

    /// Ends the run if the cluster has converged, and otherwise schedules another check.
    pub fn check_converged(&mut self) {
        if self.leading.is_none() || self.servers.iter().any(|server| !server.up) {
            self.queue.at(self.now + 500, Event::CheckConverged);
            return;
        }
        match self.divergence() {
            None => self.done = true,
            Some(message) if self.now > FAULT_PERIOD + CONVERGENCE_TIMEOUT => {
                self.record_violation("quiescence", message)
            }
            Some(_) => self.queue.at(self.now + 500, Event::CheckConverged),
        }
    }
}
