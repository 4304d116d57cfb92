//! Frozen processes, as after SIGSTOP, swapping or a VM pause. Their events are deferred. When they resume,
//! they receive all of those events at once and still act on their old state.

use crate::event::{AgentId, Event};
use crate::sim::{Sim, trace_line};

impl Sim {
    /// Reschedules the event if its recipient is frozen. Returns whether it did.
    pub fn defer_if_frozen(&mut self, event: &Event) -> bool {
        let until = match event {
            Event::Tick(lead)
            | Event::Wake(lead)
            | Event::Confirm(lead, ..)
            | Event::Acknowledge(lead, ..) => self.servers[lead.server].frozen_until,
            Event::LearnLeader(server, _) | Event::CatchUp(server, _) => self.servers[*server].frozen_until,
            Event::ProposalTimeout(id) => {
                self.log.waiter_of(*id).map_or(0, |lead| self.servers[lead.server].frozen_until)
            }
            Event::Deliver(conn, up) => self.conns.get(conn).map_or(0, |conn| match up {
                true => self.servers[conn.server].frozen_until,
                false => self.agent_frozen_until(conn.agent),
            }),
            Event::Dial(agent)
            | Event::Connect(agent, _)
            | Event::AgentTick(agent)
            | Event::Driver(agent, _) => self.agent_frozen_until(*agent),
            _ => 0,
        };
        if until <= self.now {
            return false;
        }
        // Timers may fire before or after the deferred messages are read.
        let is_clock = matches!(event, Event::Tick(_) | Event::AgentTick(_) | Event::LearnLeader(..));
        let after = if is_clock { self.rng.faults.below(300) } else { 0 };
        self.queue.at(until + after, event.clone());
        true
    }

    fn agent_frozen_until(&self, agent: AgentId) -> u64 {
        let process = self.machines[agent.machine].agent.as_ref();
        process.filter(|one| one.run == agent.run).map_or(0, |one| one.frozen_until)
    }

    /// Freezes an agent process, often for longer than its lease. Its tasks keep running.
    pub fn freeze_agent(&mut self, machine: usize) {
        let until = self.now + self.rng.faults.within(500, 15_000);
        if let Some(process) = self.machines[machine].agent.as_mut() {
            process.frozen_until = until;
            trace_line!(self, "the agent of n{machine} is frozen until {until}");
        }
    }

    /// Resumes all frozen processes.
    pub fn thaw(&mut self) {
        self.servers.iter_mut().for_each(|server| server.frozen_until = 0);
        let agents = self.machines.iter_mut().filter_map(|machine| machine.agent.as_mut());
        agents.for_each(|agent| agent.frozen_until = 0);
    }
}
