//! The parts of the agent that feed a rollout: preparation on hold, health checks and template changes.

use std::time::Duration;

use client_core::hold::{self, PrepareFailure};
use client_core::task_machine::{Effect, TaskEvent};
use proto::ids::AllocId;
use proto::model::ExitReason;
use proto::time::BootTime;

use crate::event::{AgentId, Event};
use crate::releases::Flaw;
use crate::sim::{FAULT_PERIOD, Sim, trace_line};

/// Returns the reason for a failed start or preparation.
pub fn start_failure(job_fault: bool) -> ExitReason {
    let (step, message) = if job_fault { ("exec", "no such file") } else { ("pull", "registry unreachable") };
    ExitReason::StartFailed { step: step.into(), errno: 2, message: message.into(), job_fault }
}

impl Sim {
    /// Schedules the failed health checks and the template changes of a run.
    pub fn schedule_rollout_inputs(&mut self) {
        let rng = &mut self.rng.work;
        for _ in 0..rng.below(4) {
            let machine = rng.below(self.machines.len() as u64) as usize;
            self.queue.at(rng.within(5000, FAULT_PERIOD), Event::FailChecks(machine));
        }
        for _ in 0..rng.below(3) {
            let (job, at) = (format!("job{}", rng.below(3)), rng.within(5000, FAULT_PERIOD));
            self.queue.at(at, Event::Render { job: job.clone(), changed: true });
            if rng.chance(200) {
                self.queue.at(at + rng.within(100, 3000), Event::Render { job, changed: false });
            }
        }
    }

    /// Returns until when the checks of a newly added allocation fail.
    pub fn checks_fail_until(&self, machine: usize, flaw: Option<Flaw>) -> Option<BootTime> {
        let remaining = FAULT_PERIOD.checked_sub(self.now).filter(|_| flaw == Some(Flaw::NeverHealthy))?;
        Some(self.machine_time(machine).boot.plus(Duration::from_millis(remaining)))
    }

    /// Makes the checks of a machine's allocations fail for a short time.
    pub fn fail_checks(&mut self, machine: usize) {
        let duration = Duration::from_millis(self.rng.work.within(300, 4000));
        let until = self.machine_time(machine).boot.plus(duration);
        trace_line!(self, "the checks on n{machine} fail for {duration:?}");
        for (agent, id) in self.responsive_allocs(machine) {
            if let Some(alloc) = self.agent(agent).and_then(|proc| proc.allocs.get_mut(&id)) {
                alloc.checks_fail_until = alloc.checks_fail_until.max(Some(until));
                self.process_events(agent, id, Vec::new());
            }
        }
    }

    /// Renders the templates of a job's running allocations again.
    pub fn render(&mut self, job: &str, changed: bool) {
        let allocs: Vec<_> = (0..self.machines.len()).flat_map(|at| self.responsive_allocs(at)).collect();
        for (agent, id) in allocs {
            let alloc = self.agent(agent).and_then(|proc| proc.allocs.get(&id));
            let Some(alloc) = alloc.filter(|alloc| alloc.record.spec.job == job) else { continue };
            let event = TaskEvent::Rendered { attempt: alloc.record.tasks["main"].attempt, changed };
            self.process_events(agent, id, vec![("main".to_owned(), event)]);
        }
    }

    /// Returns the allocations of a machine whose agent is running and not frozen.
    pub fn responsive_allocs(&self, machine: usize) -> Vec<(AgentId, AllocId)> {
        let procs = self.machines[machine].agent.iter().filter(|proc| proc.frozen_until <= self.now);
        procs
            .flat_map(|proc| proc.allocs.keys().map(|id| (AgentId { machine, run: proc.run }, *id)))
            .collect()
    }

    /// Ends the preparation of a held allocation. Returns false if the agent crashed while doing so.
    pub fn finish_preparation(&mut self, agent: AgentId, id: AllocId) -> bool {
        let Some(alloc) = self.agent(agent).and_then(|proc| proc.allocs.get(&id)) else { return true };
        let tasks = alloc.record.spec.group.tasks.clone();
        let failure = tasks.into_iter().find_map(|(name, task)| {
            let job_fault = self.fails_to_start(agent.machine, &task)?;
            Some(PrepareFailure { task: name, reason: start_failure(job_fault) })
        });
        trace_line!(self, "n{} has prepared alloc {}, failure: {failure:?}", agent.machine, id.0);
        let Some(alloc) = self.agent(agent).and_then(|proc| proc.allocs.get_mut(&id)) else { return true };
        let event = hold::finish(&mut alloc.record.flags, &alloc.record.tasks, failure.map_or(Ok(()), Err));
        self.perform(agent, id, "", Effect::Save);
        self.process_events(agent, id, event.into_iter().collect())
    }
}
