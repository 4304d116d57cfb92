//! Simulated task processes and the executor, which outlives the agent. Starts are idempotent per attempt,
//! exits are retained until collected, and a process may ignore a stop until the kill timeout.

use std::time::Duration;

use client::drivers::{AttemptId, ExitCause, Exited};
use client_core::spec::Spec;
use proto::model::{ExitReason, JobType, Lifecycle, Task};
use proto::time::BootTime;

use crate::event::{AgentId, Attempt, DriverEvent, Event};
use crate::fence_exclusion::{self, Slot};
use crate::lifecycle_order;
use crate::releases::Flaw;
use crate::sim::{Sim, trace_line};

/// A running process, or an exited process that has not been collected.
#[derive(Clone, Debug)]
pub struct Process {
    pub pid: u32,
    /// Milliseconds since boot.
    pub started_boot: u64,
    pub stopping: bool,
    /// Identifies the currently scheduled exit. Exit events with an older token are ignored.
    token: u64,
    /// The boot time at which the process is killed unless its fence is renewed. `None` if it has no fence.
    pub deadline: Option<BootTime>,
    /// The fenced slot. No other allocation of this slot may run at the same time.
    pub slot: Option<Slot>,
    pub ended: Option<ProcessExit>,
}

#[derive(Clone, Debug)]
pub struct ProcessExit {
    pub reason: ExitReason,
    pub ran: Duration,
}

/// Returns the exit of a process as the driver reports it.
pub fn exit_report(attempt: &Attempt, process: &Process) -> Exited {
    let end = process.ended.as_ref();
    let ran = end.map(|end| end.ran).unwrap_or_default();
    let is_fenced = end.is_some_and(|end| end.reason == ExitReason::Lease);
    Exited {
        id: AttemptId { alloc: attempt.alloc.0, task: attempt.task.clone(), attempt: attempt.number },
        cause: if is_fenced { ExitCause::Lease } else { ExitCause::Exit(0) },
        dropped_bytes: 0,
        oom_kills: Default::default(),
        stop_requested: process.stopping,
        at_ms: 0,
        ran_ms: ran.as_millis() as u64,
        tail: String::new(),
    }
}

impl Sim {
    /// Delivers a start request to the driver. The request is dropped if its agent has exited.
    pub fn deliver_start_request(&mut self, agent: AgentId, attempt: Attempt) {
        let Some(proc) = self.agent(agent) else { return };
        let alloc = proc.allocs.get_mut(&attempt.alloc);
        let deadline =
            alloc.and_then(|alloc| alloc.unread.remove(&attempt.task)).and_then(|(_, until)| until);
        self.driver_start(agent, attempt, deadline);
    }

    /// Starts an attempt unless the driver already has it.
    pub fn driver_start(&mut self, agent: AgentId, attempt: Attempt, deadline: Option<BootTime>) {
        let at = agent.machine;
        if !self.machines[at].powered {
            return;
        }
        let after = self.now + self.rng.work.within(1, 30);
        let known = self.machines[at].processes.contains_key(&attempt);
        let now = self.machine_time(at).boot;
        if !known {
            if deadline.is_some_and(|until| until <= now) {
                self.queue.at(after, Event::Driver(agent, DriverEvent::Failed { attempt, job_fault: false }));
                return;
            }
            let record = self.machines[at].disk.records.get(&attempt.alloc);
            let task = record.map(|record| record.spec.group.tasks[&attempt.task].clone());
            let failure = task.and_then(|task| self.fails_to_start(at, &task));
            if let Some(job_fault) =
                failure.or_else(|| self.open_volume(at, &attempt).is_err().then_some(false))
            {
                self.queue.at(after, Event::Driver(agent, DriverEvent::Failed { attempt, job_fault }));
                return;
            }
            self.start_process(at, &attempt, deadline);
        }
        self.queue.at(after, Event::Driver(agent, DriverEvent::Started(attempt)));
    }

    /// Decides whether a start or a preparation fails on a machine, and if so, whether the job is at fault.
    pub fn fails_to_start(&mut self, at: usize, task: &Task) -> Option<bool> {
        let cannot = task.env.get("cannot").is_some_and(|on| on.contains(&at.to_string()));
        let flaw = Flaw::of(task);
        // Every cause passes, so a run converges only if no failed start is permanent.
        if !self.faults_ended && (cannot || flaw == Some(Flaw::MissingProgram)) {
            return Some(true);
        }
        let permille = if flaw == Some(Flaw::FlakyRegistry) { 700 } else { 20 };
        (!self.faults_ended && self.rng.work.chance(permille)).then_some(false)
    }

    fn start_process(&mut self, at: usize, attempt: &Attempt, deadline: Option<BootTime>) {
        let boot = self.machine_time(at).boot.0;
        let machine = &self.machines[at];
        let host = (at, machine.disk.number, machine.boot);
        let result = self.invariants.uniqueness.start(&machine.processes, host, attempt);
        let record = machine.disk.records.get(&attempt.alloc);
        let result = result.and_then(|()| lifecycle_order::start(record, &machine.processes, attempt));
        let result =
            result.and_then(|()| self.invariants.stop_first.start(&self.state, &self.machines, attempt));
        let result = result.and_then(|()| self.invariants.runs.start(attempt.alloc));
        let slot = record.and_then(fence_exclusion::slot);
        // A poststop task may run late and be rejected by storage. That is harmless, so its token is not
        // checked.
        let is_poststop = |spec: &Spec| spec.group.tasks[&attempt.task].lifecycle == Lifecycle::Poststop;
        let spec = record.map(|record| &record.spec).filter(|spec| !is_poststop(spec));
        let token = spec.and_then(|spec| spec.fence).map(|fence| fence.token);
        let result = result.and_then(|()| match &slot {
            Some(slot) => fence_exclusion::start(&self.machines, attempt.alloc, slot)
                .and_then(|()| token.map_or(Ok(()), |token| self.invariants.tokens.start(slot, token))),
            None => Ok(()),
        });
        if let Err(violation) = result {
            self.record_violation(violation.invariant, violation.message);
        }
        let process =
            Process { pid: 7, started_boot: boot, stopping: false, token: 1, deadline, slot, ended: None };
        self.machines[at].processes.insert(attempt.clone(), process);
        if let Some(until) = deadline {
            self.watch_deadline(at, attempt.clone(), until);
        }
        if let Err(violation) = self.invariants.capacity.check_running(&self.machines[at]) {
            self.record_violation(violation.invariant, violation.message);
        }
        trace_line!(self, "n{at} runs {attempt:?}");
        self.schedule_exit(at, attempt);
    }

    /// Decides whether and when a new process exits by itself.
    fn schedule_exit(&mut self, at: usize, attempt: &Attempt) {
        let Some(record) = self.machines[at].disk.records.get(&attempt.alloc) else { return };
        let (kind, spec) = (record.spec.kind, &record.spec.group.tasks[&attempt.task]);
        let crashy = spec.env.get("mode").is_some_and(|mode| mode == "crashy");
        let flaw = Flaw::of(spec).filter(|_| !self.faults_ended);
        // After the faults end, tasks finish well within `max_run`. Otherwise they could be retried forever.
        let share =
            record.spec.group.max_run.filter(|_| self.faults_ended).map(|run| run.as_millis() as u64 / 8);
        let at_most = |usual: u64| share.map_or(usual, |share| usual.min(share));
        let lifetime = match kind {
            // Let some poststop tasks hang. The agent eventually kills them.
            _ if spec.lifecycle == Lifecycle::Poststop && !self.faults_ended && self.rng.work.chance(30) => {
                None
            }
            _ if runs_once(spec.lifecycle) => Some(self.rng.work.within(1, at_most(1500))),
            _ if kind.is_batch() && spec.lifecycle.is_sidecar() => None,
            JobType::Batch | JobType::SysBatch => Some(self.rng.work.within(50, at_most(6000))),
            _ if flaw == Some(Flaw::CrashesAtOnce) => Some(self.rng.work.within(1, 100)),
            _ if flaw == Some(Flaw::CrashesLate) => Some(self.rng.work.within(1200, 6000)),
            _ if crashy && !self.faults_ended && self.rng.work.chance(600) => {
                Some(self.rng.work.within(1, 15_000))
            }
            _ if !self.faults_ended && self.rng.work.chance(60) => Some(self.rng.work.within(1, 30_000)),
            JobType::Service | JobType::System => None,
        };
        if let Some(lifetime) = lifetime {
            self.queue.at(self.now + lifetime, Event::Exit(at, attempt.clone(), 1));
        }
    }

    /// Asks the driver to stop an attempt.
    pub fn driver_stop(&mut self, agent: AgentId, attempt: &Attempt) {
        let at = agent.machine;
        let ignores_stop = self.rng.work.chance(200);
        let after =
            if ignores_stop { self.rng.work.within(1000, 5000) } else { self.rng.work.within(5, 400) };
        match self.machines[at].processes.get_mut(attempt) {
            None => {
                let driver_event = DriverEvent::Unknown(attempt.clone());
                self.queue.at(self.now + 2, Event::Driver(agent, driver_event));
            }
            Some(process) if process.ended.is_none() && !process.stopping => {
                process.stopping = true;
                process.token += 1;
                self.queue.at(self.now + after, Event::Exit(at, attempt.clone(), process.token));
            }
            Some(_) => {}
        }
    }

    /// Makes a process exit, unless `token` is outdated.
    pub fn exit(&mut self, at: usize, attempt: &Attempt, token: u64) {
        let boot = self.machine_time(at).boot.0;
        let (signalled, code) = (self.rng.work.chance(200), self.rng.work.below(3) as i32);
        let fails = !self.faults_ended && self.rng.work.chance(250);
        let machine = &mut self.machines[at];
        let meant_to_end = machine.disk.records.get(&attempt.alloc).is_some_and(|record| {
            let hook = record.spec.group.tasks[&attempt.task].lifecycle;
            record.spec.kind.is_batch() || runs_once(hook)
        });
        let Some(process) = machine.processes.get_mut(attempt) else { return };
        if process.ended.is_some() || process.token != token {
            return;
        }
        let reason = match (process.stopping, meant_to_end && !fails) {
            (true, _) => ExitReason::Stopped,
            (false, true) => ExitReason::Exit(0),
            (false, false) if signalled => ExitReason::Signal(9),
            (false, false) => ExitReason::Exit(code),
        };
        let ran = Duration::from_millis(boot.saturating_sub(process.started_boot));
        process.ended = Some(ProcessExit { reason: reason.clone(), ran });
        trace_line!(self, "n{at} {attempt:?} exited: {reason}");
        self.notify_exit(at, attempt);
    }

    /// Notifies the agent of an exit, if the agent is running.
    pub fn notify_exit(&mut self, at: usize, attempt: &Attempt) {
        let agent = self.machines[at].agent.as_ref().map(|proc| AgentId { machine: at, run: proc.run });
        if let Some(agent) = agent {
            let after = self.now + self.rng.work.within(1, 20);
            self.queue.at(after, Event::Driver(agent, DriverEvent::Exited(attempt.clone())));
        }
    }
}

/// Returns whether a task is a hook that runs to completion.
fn runs_once(lifecycle: Lifecycle) -> bool {
    lifecycle != Lifecycle::Main && !lifecycle.is_sidecar()
}
