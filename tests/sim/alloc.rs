//! Runs an allocation with the production record and state machines, like the agent's allocation runner. The
//! agent may crash before any effect.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use client::store::record::Record;
use client_core::alloc_status::alloc_state;
use client_core::hold;
use client_core::lifecycle::{self, has_ended};
use client_core::spec::Spec;
use client_core::starts::{Starts, Step, Stop};
use client_core::task_machine::{self, AttemptExit, Effect, TaskEvent, TaskPolicy};
use proto::ids::AllocId;
use proto::model::{AllocStatus, CheckResult, CheckStatus, Lifecycle, TaskPhase};
use proto::time::BootTime;

use crate::event::{AgentId, Attempt, DriverEvent, Event};
use crate::fences;
use crate::releases::Flaw;
use crate::rollout_inputs::start_failure;
use crate::sim::{Sim, trace_line};

/// The agent's in-memory state for an allocation.
pub struct Alloc {
    pub record: Record,
    seq: u64,
    pub reported: Option<AllocStatus>,
    timers: BTreeMap<String, BootTime>,
    /// The time of the next lifecycle evaluation.
    wake_at: Option<BootTime>,
    /// When the running preparation ends.
    prepared_at: Option<BootTime>,
    pub checks_fail_until: Option<BootTime>,
    pub starts: Starts<()>,
    /// The save that precedes a start has failed, and its retries fail until this time.
    saves_fail_until: Option<BootTime>,
    /// Start requests that the driver has not read yet, with their fence deadlines.
    pub unread: BTreeMap<String, (u32, Option<BootTime>)>,
}

impl Sim {
    /// Adds an allocation and processes its initial events. Returns false if the agent crashed while doing
    /// so.
    pub fn begin_alloc(&mut self, agent: AgentId, record: Record, events: Vec<(String, TaskEvent)>) -> bool {
        let id = record.id;
        let checks_fail_until =
            self.checks_fail_until(agent.machine, Flaw::of(&record.spec.group.tasks["main"]));
        let mut alloc = Alloc {
            record,
            seq: 0,
            reported: None,
            timers: BTreeMap::new(),
            wake_at: None,
            prepared_at: None,
            checks_fail_until,
            starts: Starts::default(),
            saves_fail_until: None,
            unread: BTreeMap::new(),
        };
        if let Some(sent) = self.agent(agent).and_then(|proc| proc.confirmed) {
            alloc.starts.confirm(sent, alloc.record.start_inputs(true, sent));
        }
        self.report(agent, &mut alloc);
        if let Some(proc) = self.agent(agent) {
            proc.allocs.insert(id, alloc);
        }
        self.process_events(agent, id, events)
    }

    pub fn update_alloc(&mut self, agent: AgentId, id: AllocId, spec: &Spec) -> bool {
        let Some(alloc) = self.agent(agent).and_then(|proc| proc.allocs.get_mut(&id)) else { return true };
        alloc.record.update(spec);
        let record = alloc.record.clone();
        self.machines[agent.machine].disk.records.insert(id, record);
        self.process_events(agent, id, Vec::new())
    }

    pub fn stop_alloc(&mut self, agent: AgentId, id: AllocId, delay: Duration) -> bool {
        let Some(alloc) = self.agent(agent).and_then(|proc| proc.allocs.get_mut(&id)) else { return true };
        alloc.record.flags.request_stop(delay);
        self.process_events(agent, id, Vec::new())
    }

    /// Releases an allocation whose terminal state the servers have recorded. The record is randomly kept, as
    /// the real agent does for logs, or removed.
    pub fn release_alloc(&mut self, agent: AgentId, id: AllocId) {
        let keep = self.rng.work.chance(300);
        let wall = self.machine_time(agent.machine).wall;
        let Some(proc) = self.agent(agent) else { return };
        proc.outbox.remove(id);
        if keep && let Some(alloc) = proc.allocs.get_mut(&id) {
            alloc.record.released_at = Some(wall);
            let record = alloc.record.clone();
            self.machines[agent.machine].disk.records.insert(id, record);
        } else {
            proc.allocs.remove(&id);
            self.machines[agent.machine].disk.records.remove(&id);
        }
    }

    /// Fires the timers that are due.
    pub fn fire_timers(&mut self, agent: AgentId, now: BootTime) {
        self.retry_saves(agent, now);
        let Some(proc) = self.agent(agent) else { return };
        let mut due = Vec::new();
        let (mut wakeups, mut prepared) = (Vec::new(), Vec::new());
        for (id, alloc) in &mut proc.allocs {
            prepared.extend(alloc.prepared_at.take_if(|at| now >= *at).map(|_| *id));
            let has_recovered = alloc.checks_fail_until.take_if(|at| now >= *at).is_some();
            if has_recovered || alloc.wake_at.is_some_and(|at| now >= at) {
                wakeups.push(*id);
            }
            let expired: Vec<String> =
                alloc.timers.iter().filter(|(_, at)| now >= **at).map(|(task, _)| task.clone()).collect();
            for task in expired {
                alloc.timers.remove(&task);
                due.push((*id, task));
            }
        }
        if !prepared.into_iter().all(|id| self.finish_preparation(agent, id)) {
            return;
        }
        for id in wakeups {
            if !self.process_events(agent, id, Vec::new()) {
                return;
            }
        }
        for (id, task) in due {
            if !self.process_events(agent, id, vec![(task, TaskEvent::Timer)]) {
                return;
            }
        }
    }

    /// Repeats the failed saves, and fails the starts that have waited too long for one.
    fn retry_saves(&mut self, agent: AgentId, now: BootTime) {
        let Some(proc) = self.agent(agent) else { return };
        let (mut saved, mut timed_out) = (Vec::new(), Vec::new());
        for (id, alloc) in &mut proc.allocs {
            match alloc.saves_fail_until {
                Some(until) if now >= until => saved.push(*id),
                Some(_) => {
                    let attempts = alloc.starts.save_failed(now).into_iter();
                    timed_out.extend(attempts.map(|(task, number)| Attempt { alloc: *id, task, number }));
                }
                None => {}
            }
        }
        for id in saved {
            self.perform(agent, id, "", Effect::Save);
            self.advance_starts(agent, id);
        }
        for attempt in timed_out {
            self.queue
                .at(self.now + 1, Event::Driver(agent, DriverEvent::Failed { attempt, job_fault: false }));
        }
    }

    /// Allows task starts after a complete set has arrived, and resumes the deferred starts.
    pub fn allow_starts(&mut self, agent: AgentId) {
        let machine = &mut self.machines[agent.machine];
        machine.disk.confirmed_boot = Some(machine.boot_id());
        let Some(proc) = self.agent(agent) else { return };
        proc.may_start = true;
        proc.allocs.values_mut().for_each(|alloc| alloc.starts.assignments_received());
        for id in proc.allocs.keys().copied().collect::<Vec<_>>() {
            self.advance_starts(agent, id);
        }
    }

    /// Handles an event from the driver.
    pub fn handle_driver_event(&mut self, agent: AgentId, driver_event: DriverEvent) {
        let wall = self.machine_time(agent.machine).wall;
        let (DriverEvent::Started(attempt)
        | DriverEvent::Failed { attempt, .. }
        | DriverEvent::Unknown(attempt)
        | DriverEvent::Fenced(attempt)
        | DriverEvent::Exited(attempt)) = driver_event.clone();
        let number = attempt.number;
        let process = self.machines[agent.machine].processes.get(&attempt).cloned();
        let Some(alloc) = self.agent(agent).and_then(|proc| proc.allocs.get_mut(&attempt.alloc)) else {
            // The attempt belongs to no known allocation.
            if self.agent(agent).is_some() && matches!(driver_event, DriverEvent::Exited(_)) {
                self.machines[agent.machine].processes.remove(&attempt);
            }
            return;
        };
        let event = match driver_event {
            DriverEvent::Unknown(_) => TaskEvent::Unknown { attempt: number },
            DriverEvent::Fenced(_) => fences::fenced(number),
            DriverEvent::Started(_) => TaskEvent::Started { attempt: number, pid: 7, at: wall },
            DriverEvent::Failed { job_fault, .. } => {
                TaskEvent::StartFailed { attempt: number, reason: start_failure(job_fault) }
            }
            DriverEvent::Exited(_) => {
                let Some(end) = process.and_then(|process| process.ended) else { return };
                TaskEvent::Exited(AttemptExit {
                    attempt: number,
                    reason: end.reason,
                    at: wall,
                    ran: end.ran,
                    tail: String::new(),
                    oom_kills: Default::default(),
                })
            }
        };
        alloc.starts.finish(&attempt.task, &event);
        if self.process_events(agent, attempt.alloc, vec![(attempt.task, event)]) {
            self.send_reports(agent);
        }
    }

    /// Feeds events to the task state machines and performs the effects. Returns false if the agent crashed
    /// while doing so.
    pub fn process_events(&mut self, agent: AgentId, id: AllocId, events: Vec<(String, TaskEvent)>) -> bool {
        let mut events = VecDeque::from(events);
        let mut lifecycle_changed = false;
        loop {
            let now = self.machine_time(agent.machine);
            let Some(alloc) = self.agent(agent).and_then(|proc| proc.allocs.get_mut(&id)) else {
                return true;
            };
            let record = &mut alloc.record;
            let mut due = Vec::new();
            if !events.front().is_some_and(|(_, event)| lifecycle::comes_first(event)) {
                let decision = lifecycle::decide(&record.spec.group, &record.tasks, record.flags, now);
                lifecycle_changed |= decision.flags != record.flags;
                (record.flags, alloc.wake_at) = (decision.flags, decision.wake_at);
                due = decision.commands;
            }
            if due.is_empty() {
                let Some(next) = events.pop_front() else { break };
                due.push(next);
            }
            for (task, event) in due {
                if !self.step(agent, id, &task, &event) {
                    return false;
                }
            }
        }
        if lifecycle_changed {
            self.perform(agent, id, "", Effect::Save);
        }
        self.advance_starts(agent, id);
        let taken = self.agent(agent).and_then(|proc| proc.allocs.remove(&id));
        if let Some(mut alloc) = taken {
            if alloc.prepared_at.is_none() && hold::needs_preparation(alloc.record.flags, &alloc.record.tasks)
            {
                let duration = Duration::from_millis(self.rng.work.within(1, 1500));
                alloc.prepared_at = Some(self.machine_time(agent.machine).boot.plus(duration));
            }
            self.report(agent, &mut alloc);
            if let Some(proc) = self.agent(agent) {
                proc.allocs.insert(id, alloc);
            }
        }
        true
    }

    /// Steps one task. Returns false if the agent crashed before one of the effects.
    fn step(&mut self, agent: AgentId, id: AllocId, name: &str, event: &TaskEvent) -> bool {
        let now = self.machine_time(agent.machine);
        let bug = self.bug;
        let Some(alloc) = self.agent(agent).and_then(|proc| proc.allocs.get_mut(&id)) else { return true };
        let record = &mut alloc.record;
        let spec = record.spec.clone();
        let rules = TaskPolicy::for_task(id, name, spec.kind, &spec.group, record.flags.timed_out);
        let (Some(rules), Some(task)) = (rules, record.tasks.get_mut(name)) else { return true };
        let (next, effects) = task_machine::step(std::mem::take(task), event.clone(), rules, now);
        let (next, effects) = bug.after_step(next, effects);
        *task = next;
        trace_line!(self, "n{} alloc {} {name}: {event:?} -> {effects:?}", agent.machine, id.0);
        let precedes_start = effects.iter().any(|effect| matches!(effect, Effect::Start(_)));
        for effect in effects {
            if !self.faults_ended && self.rng.faults.chance(2) {
                self.crash_agent(agent.machine);
                return false;
            }
            if effect == Effect::Save && precedes_start && self.fail_save(agent, id) {
                continue;
            }
            self.perform(agent, id, name, effect);
        }
        true
    }

    /// Decides whether the save that precedes a start fails. This fault occurs in every tenth seed.
    fn fail_save(&mut self, agent: AgentId, id: AllocId) -> bool {
        if self.seed % 10 != 9 || self.faults_ended || !self.rng.disks.chance(150) {
            return false;
        }
        let duration = Duration::from_millis(self.rng.disks.within(1, 40_000));
        let until = self.machine_time(agent.machine).boot.plus(duration);
        trace_line!(self, "n{} cannot save alloc {} for {duration:?}", agent.machine, id.0);
        if let Some(alloc) = self.agent(agent).and_then(|proc| proc.allocs.get_mut(&id)) {
            alloc.saves_fail_until = Some(until);
        }
        true
    }

    pub fn perform(&mut self, agent: AgentId, id: AllocId, task: &str, effect: Effect) {
        let attempt = |number| Attempt { alloc: id, task: task.to_owned(), number };
        match effect {
            Effect::Save => {
                let Some(alloc) = self.agent(agent).and_then(|proc| proc.allocs.get_mut(&id)) else { return };
                alloc.saves_fail_until = None;
                alloc.starts.saved();
                let record = alloc.record.clone();
                self.machines[agent.machine].disk.records.insert(id, record);
            }
            Effect::Start(number) => self.begin_start(agent, &attempt(number)),
            Effect::Forget(number) => {
                let processes = &mut self.machines[agent.machine].processes;
                if processes.get(&attempt(number)).is_some_and(|process| process.ended.is_some()) {
                    processes.remove(&attempt(number));
                }
            }
            Effect::Stop(number) => self.begin_stop(agent, &attempt(number)),
            Effect::Timer(at) => {
                if let Some(alloc) = self.agent(agent).and_then(|proc| proc.allocs.get_mut(&id)) {
                    alloc.timers.insert(task.to_owned(), at);
                }
            }
            Effect::Report => {}
        }
    }

    fn begin_start(&mut self, agent: AgentId, attempt: &Attempt) {
        let (now, bug) = (self.machine_time(agent.machine).boot, self.bug);
        let Some(alloc) = self.agent(agent).and_then(|proc| proc.allocs.get_mut(&attempt.alloc)) else {
            return;
        };
        bug.before_start(&mut alloc.starts, alloc.record.start_inputs(true, now));
        alloc.starts.add(&attempt.task, attempt.number, alloc.saves_fail_until.is_none(), now);
        self.advance_starts(agent, attempt.alloc);
    }

    /// Takes all steps that the allocation's pending starts can take now.
    pub fn advance_starts(&mut self, agent: AgentId, id: AllocId) {
        let now = self.machine_time(agent.machine).boot;
        while let Some(proc) = self.agent(agent)
            && let Some(alloc) = proc.allocs.get_mut(&id)
            && let Some((task, number, step)) =
                alloc.starts.next(alloc.record.start_inputs(proc.may_start, now))
        {
            let attempt = Attempt { alloc: id, task, number };
            let is_poststop = alloc.record.spec.group.tasks[&attempt.task].lifecycle == Lifecycle::Poststop;
            let is_dropped = step == Step::Wait && !alloc.starts.is_withheld(&attempt.task);
            if alloc.record.flags.stop_requested && !is_poststop && !is_dropped {
                let message = format!("{attempt:?} started on n{} after a stop was requested", agent.machine);
                self.record_violation("monotonicity", message);
                return;
            }
            match step {
                // No other program takes ports here.
                Step::CheckPorts => {
                    alloc.starts.ports_checked(&attempt.task, alloc.saves_fail_until.is_none(), now);
                    continue;
                }
                Step::Request { deadline, .. } => {
                    alloc.unread.insert(attempt.task.clone(), (number, deadline));
                }
                Step::Wait | Step::Refuse => {}
            }
            let after = self.rng.work.within(1, 40);
            match step {
                Step::Request { .. } => self.queue.at(self.now + after, Event::DriverStart(agent, attempt)),
                Step::Refuse => self.refuse_start(agent, attempt),
                Step::Wait | Step::CheckPorts => {}
            }
        }
    }

    fn begin_stop(&mut self, agent: AgentId, attempt: &Attempt) {
        let Some(alloc) = self.agent(agent).and_then(|proc| proc.allocs.get_mut(&attempt.alloc)) else {
            return;
        };
        match alloc.starts.stop(&attempt.task) {
            Stop::NeverRequested => {
                self.queue.at(self.now + 1, Event::Driver(agent, DriverEvent::Unknown(attempt.clone())));
            }
            // The simulated driver answers every request.
            Stop::Cancel(()) => {}
            Stop::AskDriver => self.driver_stop(agent, attempt),
        }
    }

    /// Queues a status report if the allocation's status has changed.
    fn report(&mut self, agent: AgentId, alloc: &mut Alloc) {
        let now = self.machine_time(agent.machine);
        let record = &mut alloc.record;
        record.state = alloc_state(record.state, &record.spec.group, &record.tasks, record.flags);
        let restart = &record.spec.group.restart;
        let tasks = record.tasks.iter();
        let mut tasks: Vec<_> =
            tasks.map(|(name, task)| task_machine::status(name, task, restart, now)).collect();
        if alloc.checks_fail_until.is_some() {
            for task in
                tasks.iter_mut().filter(|task| task.name == "main" && task.phase == TaskPhase::Running)
            {
                let (since, message) = (task.started_at.unwrap_or_default(), "connection refused".to_owned());
                task.health = Some(CheckResult { status: CheckStatus::Failing, since, message });
            }
        }
        // No other program takes ports here, and a group has at most one dynamic port, so the seeds keep them distinct.
        let ports =
            client_core::ports::choose(&record.spec.group.ports, BTreeMap::new(), record.id.0, |_| true);
        let status = AllocStatus {
            ports: ports.unwrap_or_default(),
            data: record.spec.data.clone(),
            replication_role: client_core::role::role_of(&record.spec.group, &record.tasks),
            ..AllocStatus::new(record.id, 0, record.state, tasks)
        };
        if alloc.reported.as_ref().is_none_or(|before| differs(before, &status)) {
            alloc.seq += 1;
            let status = AllocStatus { seq: alloc.seq, ..status };
            alloc.reported = Some(status.clone());
            if record.released_at.is_none()
                && let Some(proc) = self.machines[agent.machine].agent.as_mut()
            {
                proc.outbox.put(status);
            }
        }
        if has_ended(&record.tasks) {
            alloc.timers.clear();
            alloc.wake_at = None;
        }
    }
}

fn differs(before: &AllocStatus, after: &AllocStatus) -> bool {
    let normalized = |status: &AllocStatus| {
        let mut status = AllocStatus { seq: 0, ..status.clone() };
        for task in &mut status.tasks {
            if let TaskPhase::Backoff(until) = &mut task.phase {
                until.0 = 0;
            }
        }
        status
    };
    normalized(before) != normalized(after)
}
