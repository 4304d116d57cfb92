//! Fences, as leader, agent and the parent of the tasks have them: a heartbeat counts once a majority stands behind it, makes a deadline, and who is not
//! given another one is killed, whether its agent lives or not.

use std::time::Duration;

use client_core::fence::{self, deadline};
use client_core::task_machine::{Phase, TaskEvent, TaskState};
use proto::ids::AllocId;
use proto::model::EndReason;
use proto::time::BootTime;
use proto::wire::v1::{self, server_message};

use crate::agent::Life;
use crate::alloc::Alloc;
use crate::driver::End;
use crate::event::{Agent, Attempt, Event, Lead};
use crate::sim::{Sim, say};

/// How long a kill may take after its deadline.
const KILLED_WITHIN: u64 = 900;

/// A heartbeat that asks to be confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beat {
    /// When it came, by the server's clock.
    pub arrived: BootTime,
    /// When it was sent, by the agent's.
    pub sent: BootTime,
}

/// Whether a task may be started now.
pub enum Start {
    /// With this deadline; none: it has no fence.
    Now(Option<BootTime>),
    Later,
    Never,
}

/// Says whether a task of an allocation may start.
pub fn may_start(alloc: &Alloc, confirmed: Option<BootTime>, now: BootTime) -> Start {
    let Some(fence) = alloc.record.spec.fence else { return Start::Now(None) };
    let fenced_off =
        |task: &TaskState| task.last_end.as_ref().is_some_and(|end| end.reason == EndReason::Lease);
    if alloc.may_be_replaced || alloc.record.tasks.values().any(fenced_off) {
        return Start::Never;
    }
    fence::may_start(confirmed, fence.after, now).map_or(Start::Later, |deadline| Start::Now(Some(deadline)))
}

impl Life {
    /// The shortest fence of what it runs.
    pub fn shortest_fence(&self) -> Option<Duration> {
        let lives = |alloc: &&Alloc| !alloc.record.state.has_ended();
        self.allocs.values().filter(lives).filter_map(|alloc| Some(alloc.record.spec.fence?.after)).min()
    }
}

impl Sim {
    /// A heartbeat has come that asks for it: the leader will ask the others whether it still leads.
    pub fn confirm_later(&mut self, lead: Lead, conn: u64, sent: BootTime) {
        let beat = Beat { arrived: self.server_boottime(lead.server), sent };
        let round = if self.servers.len() == 1 { 1 } else { self.dice.net.within(1, 250) };
        self.queue.at(self.now + round, Event::Confirm(lead, conn, beat));
    }

    /// The others are asked.
    pub fn confirm(&mut self, lead: Lead, conn: u64, beat: Beat) {
        let is_followed = self.leading == Some(lead) && !self.servers[lead.server].cut;
        if is_followed || self.bug.acknowledges_fences_alone() {
            let answered = self.dice.net.within(1, 20);
            self.queue.at(self.now + answered, Event::Acknowledge(lead, conn, beat));
        }
    }

    /// They have answered: it is noted, then told.
    pub fn acknowledge(&mut self, lead: Lead, conn: u64, beat: Beat) {
        if !self.is_current(lead, conn) {
            return;
        }
        let Some(leader) = self.leader(lead) else { return };
        let heard = leader.fences.heard.entry(leader.sessions[&conn].node).or_insert(beat.arrived);
        *heard = beat.arrived.max(*heard);
        let ack = v1::FenceAck { boottime_ms: beat.sent.0 };
        self.send_down(conn, server_message::Kind::FenceAck(ack));
    }

    /// An agent hears that a heartbeat counts: what runs goes on for longer, and what has waited for it starts.
    pub fn hold_on(&mut self, agent: Agent, sent: BootTime) {
        let Some(one) = self.agent(agent).filter(|one| Some(sent) > one.confirmed) else { return };
        let before = one.confirmed.replace(sent);
        let (mut fenced, mut waiting) = (Vec::new(), Vec::new());
        for (id, alloc) in &mut one.allocs {
            let Some(fence) = alloc.record.spec.fence else { continue };
            let until = deadline(sent, fence.after);
            let runs = |task: &TaskState| matches!(task.phase, Phase::Running | Phase::Stopping);
            alloc.may_be_replaced |= alloc.record.course.stop_ordered
                && !alloc.record.tasks.values().any(runs)
                && fence::may_have_run_out(before, fence.after, sent);
            alloc.unread.values_mut().for_each(|start| start.1 = Some(until));
            fenced.push((*id, until));
            let unfenced = std::mem::take(&mut alloc.unfenced).into_iter();
            waiting.extend(unfenced.map(|(task, number)| Attempt { alloc: *id, task, number }));
        }
        for (id, until) in fenced {
            self.move_deadlines(agent.machine, id, until);
        }
        for attempt in waiting {
            self.begin_start(agent, attempt);
        }
    }

    /// Nobody takes back a deadline that has passed.
    fn move_deadlines(&mut self, at: usize, id: AllocId, until: BootTime) {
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

    /// Looks at a process again when its deadline has passed.
    pub fn watch_deadline(&mut self, at: usize, attempt: Attempt, until: BootTime) {
        let left = until.since(self.machine_time(at).boot).as_millis() as u64;
        let kill = self.dice.work.below(KILLED_WITHIN);
        self.queue.at(self.now + left + kill, Event::Deadline(at, attempt));
    }

    /// The deadline of a process may have passed: then it is killed.
    pub fn deadline(&mut self, at: usize, attempt: &Attempt) {
        let now = self.machine_time(at).boot;
        let Some(process) = self.machines[at].processes.get_mut(attempt) else { return };
        if process.ended.is_some() || process.deadline.is_none_or(|until| now < until) {
            return;
        }
        let ran = Duration::from_millis(now.0.saturating_sub(process.started_boot));
        process.ended = Some(End { reason: EndReason::Lease, ran });
        say!(self, "n{at} {attempt:?} is killed by its fence");
        self.tell_end(at, attempt);
    }

    /// What the fence has ended does not start again here: its replacement may run.
    pub fn refuse_start(&mut self, agent: Agent, attempt: Attempt) {
        self.queue.at(self.now + 1, Event::Driver(agent, crate::event::DriverNews::Fenced(attempt)));
    }
}

/// The event of a start that its fence does not allow.
pub fn fenced(attempt: u32) -> TaskEvent {
    TaskEvent::StartFailed { attempt, reason: EndReason::Lease, hopeless: true }
}
