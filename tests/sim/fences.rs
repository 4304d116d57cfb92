//! Fencing in the leader, the agent and the executor. A heartbeat that a quorum has confirmed sets a
//! deadline. A process whose deadline passes is killed, even if its agent is down.

use std::time::Duration;

use client_core::task_machine::TaskEvent;
use proto::ids::AllocId;
use proto::model::ExitReason;
use proto::time::BootTime;
use proto::wire::v1::{self, server_message};

use crate::agent::AgentProcess;
use crate::alloc::Alloc;
use crate::driver::ProcessExit;
use crate::event::{AgentId, Attempt, Event, Leadership};
use crate::sim::{Sim, trace_line};

/// The longest delay between a deadline and the kill, in milliseconds.
const MAX_KILL_DELAY: u64 = 900;

/// A heartbeat that requests confirmation by a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FenceHeartbeat {
    /// The arrival time on the server's clock.
    pub arrived: BootTime,
    /// The send time on the agent's clock.
    pub sent: BootTime,
}

impl AgentProcess {
    /// Returns the shortest fence among the agent's non-terminal allocations.
    pub fn shortest_fence(&self) -> Option<Duration> {
        let is_live = |alloc: &&Alloc| !alloc.record.state.is_terminal();
        self.allocs.values().filter(is_live).filter_map(|alloc| Some(alloc.record.spec.fence?.after)).min()
    }
}

impl Sim {
    /// Schedules the leadership check for a fence heartbeat.
    pub fn confirm_later(&mut self, lead: Leadership, conn: u64, sent: BootTime) {
        let beat = FenceHeartbeat { arrived: self.server_boottime(lead.server), sent };
        let round = if self.servers.len() == 1 { 1 } else { self.rng.net.within(1, 250) };
        self.queue.at(self.now + round, Event::Confirm(lead, conn, beat));
    }

    /// Asks the other servers to confirm the leadership.
    pub fn confirm(&mut self, lead: Leadership, conn: u64, beat: FenceHeartbeat) {
        let has_quorum = self.leading == Some(lead) && !self.servers[lead.server].partitioned;
        if has_quorum || self.bug.skips_fence_confirmation() {
            let answered = self.rng.net.within(1, 20);
            self.queue.at(self.now + answered, Event::Acknowledge(lead, conn, beat));
        }
    }

    /// Records a confirmed heartbeat, then acknowledges it to the agent.
    pub fn acknowledge(&mut self, lead: Leadership, conn: u64, beat: FenceHeartbeat) {
        if !self.is_current(lead, conn) {
            return;
        }
        let Some(leader) = self.leader(lead) else { return };
        let node = leader.sessions[&conn].node;
        let heard = leader.fences.last_heartbeat.entry(node).or_insert(beat.arrived);
        *heard = beat.arrived.max(*heard);
        let inherited = leader.view.nodes.get(&node).into_iter().flat_map(|node| &node.inherited);
        let ack = v1::FenceAck { boottime_ms: beat.sent.0, withheld: inherited.map(|id| id.0).collect() };
        self.send_down(conn, server_message::Kind::FenceAck(ack));
    }

    /// Handles a fence acknowledgment: extends the deadlines and resumes the starts that waited for it.
    pub fn renew_fences(&mut self, agent: AgentId, sent: BootTime, withheld: &[u64]) {
        let now = self.machine_time(agent.machine).boot;
        let Some(proc) = self.agent(agent).filter(|proc| Some(sent) > proc.confirmed) else { return };
        proc.confirmed = Some(sent);
        let mut fenced = Vec::new();
        for (id, alloc) in proc.allocs.iter_mut().filter(|(id, _)| !withheld.contains(&id.0)) {
            let inputs = alloc.record.start_inputs(proc.may_start, now);
            let Some(until) = alloc.starts.confirm(sent, inputs) else { continue };
            alloc.unread.values_mut().for_each(|start| start.1 = Some(until));
            fenced.push((*id, until));
        }
        for (id, until) in &fenced {
            self.extend_deadlines(agent.machine, *id, *until);
        }
        for (id, _) in fenced {
            self.advance_starts(agent, id);
        }
    }

    /// Extends the deadlines of an allocation's processes. A deadline that has passed is never extended.
    fn extend_deadlines(&mut self, at: usize, id: AllocId, until: BootTime) {
        let now = self.machine_time(at).boot;
        let mut moved = Vec::new();
        for (attempt, process) in self.machines[at].processes.iter_mut().filter(|(of, _)| of.alloc == id) {
            if process.ended.is_none()
                && process.deadline.is_some_and(|before| now < before && before < until)
            {
                process.deadline = Some(until);
                moved.push(attempt.clone());
            }
        }
        for attempt in moved {
            self.watch_deadline(at, attempt, until);
        }
    }

    /// Schedules a check of the process for shortly after its deadline.
    pub fn watch_deadline(&mut self, at: usize, attempt: Attempt, until: BootTime) {
        let remaining = until.since(self.machine_time(at).boot).as_millis() as u64;
        let kill = self.rng.work.below(MAX_KILL_DELAY);
        self.queue.at(self.now + remaining + kill, Event::Deadline(at, attempt));
    }

    /// Kills a process if its deadline has passed.
    pub fn enforce_deadline(&mut self, at: usize, attempt: &Attempt) {
        let now = self.machine_time(at).boot;
        let Some(process) = self.machines[at].processes.get_mut(attempt) else { return };
        if process.ended.is_some() || process.deadline.is_none_or(|until| now < until) {
            return;
        }
        let ran = Duration::from_millis(now.0.saturating_sub(process.started_boot));
        process.ended = Some(ProcessExit { reason: ExitReason::Lease, ran });
        trace_line!(self, "n{at} {attempt:?} is killed by its fence");
        self.notify_exit(at, attempt);
    }

    /// Rejects a start after the fence has expired, because a replacement may be running.
    pub fn refuse_start(&mut self, agent: AgentId, attempt: Attempt) {
        self.queue.at(self.now + 1, Event::Driver(agent, crate::event::DriverEvent::Fenced(attempt)));
    }
}

/// Returns the task event for a start that the fence forbids.
pub fn fenced(attempt: u32) -> TaskEvent {
    TaskEvent::StartFailed { attempt, reason: ExitReason::Lease }
}
