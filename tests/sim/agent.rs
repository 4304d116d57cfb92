//! The simulated agent: startup, reattachment, and its side of the control stream. `alloc.rs` runs the
//! allocations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client::drivers::{AttemptId, AttemptInfo, AttemptState};
use client::runner::allocs::outbox::Outbox;
use client::runner::allocs::reattach;
use client::session::route::ServerSelector;
use client::store::record::Record;
use client_core::assignments::{
    self, Action, AssignmentUpdate, Decision, DesiredStatus, complete_from_wire, increment_from_wire,
};
use client_core::fence::heartbeat_interval;
use proto::ids::{AllocId, ClusterEpoch, Revision};
use proto::model::{AllocState, AllocStatus, Resources};
use proto::time::BootTime;
use proto::wire::v1::server_message;

use crate::alloc::Alloc;
use crate::event::{AgentId, Attempt, Event};
use crate::network::AgentMessage;
use crate::sim::{Sim, trace_line};

const TICK: u64 = 200;
const HEARTBEAT: Duration = Duration::from_secs(1);
/// Milliseconds without a message after which the agent tries another server.
const SILENCE_TIMEOUT: u64 = 4000;
const RESYNC_INTERVAL: u64 = 2000;

/// The in-memory state of one agent process.
pub struct AgentProcess {
    pub run: u64,
    pub allocs: BTreeMap<AllocId, Alloc>,
    pub outbox: Outbox,
    pub conn: Option<u64>,
    /// The process is frozen until this time.
    pub frozen_until: u64,
    pub route: ServerSelector,
    registered: bool,
    /// The agent has listed its allocations in a registration, and has received no assignments in reply yet.
    awaits_assignments: bool,
    base: Option<Revision>,
    /// False after a reboot until a complete set has arrived.
    pub may_start: bool,
    last_message_at: u64,
    last_heartbeat_at: u64,
    last_resync_at: u64,
    batch: u64,
    /// The send time of the last heartbeat that a quorum confirmed.
    pub confirmed: Option<BootTime>,
}

impl AgentProcess {
    fn new(run: u64, may_start: bool, route: ServerSelector) -> Self {
        Self {
            run,
            allocs: BTreeMap::new(),
            outbox: Outbox::default(),
            conn: None,
            frozen_until: 0,
            route,
            registered: false,
            awaits_assignments: false,
            base: None,
            may_start,
            last_message_at: 0,
            last_heartbeat_at: 0,
            last_resync_at: 0,
            batch: 0,
            confirmed: None,
        }
    }
}

impl Sim {
    /// Starts an agent process, which reattaches to the tasks on its machine.
    pub fn agent_up(&mut self, at: usize) {
        let now = self.machine_time(at);
        let machine = &mut self.machines[at];
        if !machine.powered || machine.agent.is_some() {
            return;
        }
        machine.agent_runs += 1;
        let agent = AgentId { machine: at, run: machine.agent_runs };
        let boot_id = machine.boot_id();
        let known: BTreeMap<AttemptId, AttemptInfo> = machine
            .processes
            .iter()
            .filter(|(_, process)| process.ended.is_none())
            .map(|(attempt, process)| {
                let id =
                    AttemptId { alloc: attempt.alloc.0, task: attempt.task.clone(), attempt: attempt.number };
                let state = AttemptState::Running { stopping: process.stopping };
                let started_at_ms = now.wall.0 - (now.boot.0 - process.started_boot);
                (id.clone(), AttemptInfo { id, pid: process.pid, started_at_ms, state })
            })
            .collect();
        let ended: Vec<Attempt> = machine
            .processes
            .iter()
            .filter(|(_, process)| process.ended.is_some())
            .map(|(attempt, _)| attempt.clone())
            .collect();
        let mut may_start = machine.disk.confirmed_boot.as_ref() == Some(&boot_id);
        let mut found = Vec::new();
        for stored in machine.disk.records.values() {
            let mut record = Record::decode(&stored.encode()).expect("a record that was written can be read");
            let expected = Record { flags: stored.flags.after_restart(), ..stored.clone() };
            assert_eq!(record, expected, "a record must survive an encoding round trip");
            may_start &= !record.update_boot(&boot_id, now.boot);
            let mut known = known.clone();
            for attempt in ended.iter().filter(|attempt| attempt.alloc == record.id) {
                let id =
                    AttemptId { alloc: attempt.alloc.0, task: attempt.task.clone(), attempt: attempt.number };
                let end = Box::new(crate::driver::exit_report(attempt, &machine.processes[attempt]));
                known.insert(
                    id.clone(),
                    AttemptInfo { id, pid: 0, started_at_ms: 0, state: AttemptState::Exited(end) },
                );
            }
            let events = reattach::events(&record, &known);
            found.push((record, events));
        }
        machine.agent = Some(AgentProcess::new(agent.run, may_start, machine.route()));
        trace_line!(self, "agent of n{at} starts with {} records, may start tasks: {may_start}", found.len());
        for attempt in ended {
            let at = self.now + self.rng.work.within(1, 50);
            self.queue.at(at, Event::Driver(agent, crate::event::DriverEvent::Exited(attempt)));
        }
        for (record, events) in found {
            if !self.begin_alloc(agent, record, events) {
                return;
            }
        }
        self.queue.at(self.now + 1, Event::Dial(agent));
        self.queue.at(self.now + TICK, Event::AgentTick(agent));
    }

    /// Returns the agent's process, or `None` if that process has exited.
    pub fn agent(&mut self, agent: AgentId) -> Option<&mut AgentProcess> {
        self.machines[agent.machine].agent.as_mut().filter(|proc| proc.run == agent.run)
    }

    /// Kills the agent process. Its tasks keep running.
    pub fn crash_agent(&mut self, machine: usize) {
        let Some(agent) = self.machines[machine].agent.take() else { return };
        trace_line!(self, "agent of n{machine} is killed");
        if let Some(conn) = agent.conn {
            self.close_by_agent(conn);
        }
        // The driver may or may not read each pending start request before the connection closes.
        let run = agent.run;
        for (id, alloc) in agent.allocs {
            for (task, (number, deadline)) in alloc.unread {
                if self.rng.faults.chance(500) {
                    let attempt = Attempt { alloc: id, task, number };
                    self.driver_start(AgentId { machine, run }, attempt, deadline);
                }
            }
        }
        let after = if self.faults_ended { 100 } else { self.rng.faults.within(50, 5000) };
        self.queue.at(self.now + after, Event::AgentUp(machine));
    }

    /// Selects the next server and schedules a connection attempt.
    pub fn dial(&mut self, agent: AgentId) {
        let Some(proc) = self.agent(agent) else { return };
        if proc.conn.is_some() {
            return;
        }
        let random = self.rng.net.next();
        let Some(proc) = self.agent(agent) else { return };
        let (server, pause) =
            (proc.route.next_server().expect("there is a server"), proc.route.backoff(random));
        let server = server.parse().expect("servers are numbered");
        self.queue.at(self.now + 1 + pause.as_millis() as u64, Event::Connect(agent, server));
    }

    /// Opens a control stream if the server is reachable.
    pub fn try_connect(&mut self, agent: AgentId, server: usize) {
        let machine = &self.machines[agent.machine];
        let reached = self.servers[server].up
            && !machine.is_blocked(server, true)
            && !machine.is_blocked(server, false);
        let Some(proc) = self.agent(agent) else { return };
        if proc.conn.is_some() {
            return;
        }
        if !reached {
            proc.route.failed();
            self.queue.at(self.now + self.rng.net.within(2, 400), Event::Dial(agent));
            return;
        }
        let conn = self.connect(agent, server);
        let now = self.now;
        let Some(proc) = self.agent(agent) else { return };
        (proc.conn, proc.registered, proc.base) = (Some(conn), false, None);
        (proc.last_message_at, proc.last_resync_at) = (now, now);
        self.send_up(conn, AgentMessage::Open);
    }

    /// Answers the server's hello with the node's identity and allocations.
    fn register(&mut self, agent: AgentId, seen: u64) {
        let identity = self.machines[agent.machine].identity();
        let Some(proc) = self.agent(agent) else { return };
        let Some(conn) = proc.conn else { return };
        proc.awaits_assignments = true;
        let held: Vec<(ClusterEpoch, AllocStatus, Resources)> = proc
            .allocs
            .values()
            .filter(|alloc| alloc.record.released_at.is_none())
            .filter_map(|alloc| {
                let origin = Some(Box::new(alloc.record.spec.origin()));
                let status = AllocStatus { origin, ..alloc.reported.clone()? };
                Some((alloc.record.cluster_epoch, status, alloc.record.spec.group.resources()))
            })
            .collect();
        self.send_up(conn, AgentMessage::Register(Box::new(identity), held, seen));
    }

    /// Closes the control stream and dials again, starting with `leader` if it is given.
    pub fn reconnect(&mut self, agent: AgentId, leader: Option<&str>) {
        let Some(proc) = self.agent(agent) else { return };
        match leader {
            Some(leader) => proc.route.redirected(leader),
            None => proc.route.failed(),
        }
        if let Some(conn) = proc.conn.take() {
            self.close_by_agent(conn);
        }
        self.queue.at(self.now + self.rng.net.within(1, 20), Event::Dial(agent));
    }

    /// Runs the agent's periodic work: timers, heartbeats, resync requests and status reports.
    pub fn agent_tick(&mut self, agent: AgentId) {
        let now = self.now;
        let clock = self.machine_time(agent.machine);
        if self.agent(agent).is_none() {
            return;
        }
        self.queue.at(now + TICK, Event::AgentTick(agent));
        self.fire_timers(agent, clock.boot);
        let Some(proc) = self.agent(agent) else { return };
        let Some(conn) = proc.conn else { return };
        if now - proc.last_message_at > SILENCE_TIMEOUT {
            self.reconnect(agent, None);
            return;
        }
        if !proc.registered {
            return;
        }
        let shortest = proc.shortest_fence();
        if now - proc.last_heartbeat_at >= heartbeat_interval(HEARTBEAT, shortest).as_millis() as u64 {
            proc.last_heartbeat_at = now;
            self.send_up(conn, AgentMessage::Heartbeat(shortest.map(|_| clock.boot)));
        }
        let Some(proc) = self.agent(agent) else { return };
        if proc.base.is_none() && now - proc.last_resync_at > RESYNC_INTERVAL {
            proc.last_resync_at = now;
            self.send_up(conn, AgentMessage::NeedComplete);
        }
        self.send_reports(agent);
    }

    /// Sends the next batch of unacknowledged status reports.
    pub fn send_reports(&mut self, agent: AgentId) {
        let clock = self.machine_time(agent.machine);
        let Some(proc) = self.agent(agent) else { return };
        let (Some(conn), true) = (proc.conn, proc.registered) else { return };
        if let Some(batch) = proc.outbox.take(proc.batch + 1, clock.boot) {
            proc.batch += 1;
            self.send_up(conn, AgentMessage::Status(batch));
        }
    }

    /// Handles a message from a server. The message may arrive on a superseded stream.
    pub fn handle_down(&mut self, agent: AgentId, conn: u64, message: server_message::Kind) {
        use server_message::Kind;
        let now = self.now;
        let server = self.conns[&conn].server;
        let Some(proc) = self.agent(agent) else { return };
        if proc.conn == Some(conn) {
            proc.last_message_at = now;
            proc.awaits_assignments &= !matches!(message, Kind::Complete(_));
        } else if proc.awaits_assignments {
            // The agent stops applying the assignments of a session before it lists its allocations for the next.
            return;
        }
        match message {
            Kind::Hello(hello) => self.register(agent, hello.revision),
            Kind::Registered(hello) => {
                let previous = Some(ClusterEpoch(hello.previous_cluster_epoch)).filter(|id| id.0 != 0);
                let server_position =
                    assignments::position_from_wire(hello.position).expect("servers have a position");
                self.invariants.epochs.observe(agent.machine, server_position);
                let newest = self.machines[agent.machine].disk.position;
                match assignments::accept_position(newest, server_position, previous) {
                    Ok(position) => self.machines[agent.machine].disk.position = Some(position),
                    Err(foreign) => {
                        self.record_violation(
                            "explicit_stop",
                            format!("n{} rejected the server: {foreign}", agent.machine),
                        );
                        return;
                    }
                }
                let Some(proc) = self.agent(agent) else { return };
                proc.registered = true;
                proc.route.succeeded(&server.to_string(), Duration::from_millis(hello.node_timeout_ms));
                proc.outbox.begin_session();
                // Fault: disconnect after registration, so that the assignments arrive late or never.
                if !self.faults_ended && self.rng.net.chance(80) {
                    self.reconnect(agent, None);
                }
            }
            Kind::Complete(set) => {
                let desired = complete_from_wire(set).expect("a set can be read");
                self.apply_assignments(agent, server, desired);
            }
            Kind::Increment(increment) => {
                let desired = increment_from_wire(increment).expect("an increment can be read");
                self.apply_assignments(agent, server, desired);
            }
            Kind::StatusAck(ack) => proc.outbox.acknowledge(ack.batch),
            Kind::Redirect(redirect) => self.reconnect(agent, Some(&redirect.leader)),
            Kind::FenceAck(ack) => self.renew_fences(agent, BootTime(ack.boottime_ms), &ack.withheld),
            Kind::Refused(_) => unreachable!("the simulation has no duplicate agents"),
            Kind::Catalog(_) => unreachable!("the invariant `catalog` checks the catalog without sessions"),
            Kind::HeartbeatAck(_) | Kind::OpenLogs(_) | Kind::OpenExec(_) | Kind::Request(_) => {}
        }
    }

    fn apply_assignments(&mut self, agent: AgentId, server: usize, desired: AssignmentUpdate) {
        let machine = agent.machine;
        let Some(newest) = self.machines[machine].disk.position else { return };
        let Some(proc) = self.agent(agent) else { return };
        let (position, completes) = (desired.position, desired.is_complete());
        let is_complete = desired.base.is_none();
        let held: BTreeMap<AllocId, assignments::LocalAlloc> = proc
            .allocs
            .iter()
            .map(|(id, alloc)| {
                let spec = Arc::new(alloc.record.spec.clone());
                (*id, assignments::LocalAlloc { spec, has_ended: alloc.record.state.is_terminal() })
            })
            .collect();
        let stop_requested: BTreeSet<AllocId> = desired
            .desired
            .iter()
            .filter(|(_, order)| matches!(order, DesiredStatus::Stop(_) | DesiredStatus::Superseded))
            .map(|(id, _)| *id)
            .collect();
        let named: BTreeSet<AllocId> = desired.desired.keys().chain(&desired.released).copied().collect();
        let base = proc.base;
        let effective_newest = self.bug.newest(newest, position);
        let mut decision = assignments::decide(effective_newest, base, &held, desired);
        if completes {
            self.bug.absent_are_stopped(&mut decision, &held, &named);
        }
        let Some(proc) = self.agent(agent) else { return };
        let actions = match decision {
            Decision::Apply(actions) => actions,
            Decision::Duplicate | Decision::Ignore => return,
            Decision::Resync => {
                let had_base = proc.base.take().is_some();
                let conn = proc.conn;
                if let (Some(conn), true, false) = (conn, had_base, is_complete) {
                    self.send_up(conn, AgentMessage::NeedComplete);
                }
                return;
            }
        };
        proc.base = Some(position.revision);
        if let Err(violation) = self.invariants.epochs.follow(machine, server, position) {
            self.record_violation(violation.invariant, violation.message);
        }
        self.invariants.epochs.observe(machine, position);
        self.machines[machine].disk.position = Some(position);
        if !self.faults_ended && self.rng.faults.chance(3) {
            // Fault: crash after saving the position but before acting on the assignments.
            self.crash_agent(machine);
            return;
        }
        for action in actions {
            if let Action::Stop(id, _) | Action::Kill(id) = action {
                let result = self.invariants.explicit_stop.stop(
                    &self.state,
                    id,
                    stop_requested.contains(&id),
                    position,
                    newest,
                );
                if let Err(violation) = result {
                    self.record_violation(violation.invariant, violation.message);
                }
            }
            if !self.act(agent, action, position.cluster_epoch) {
                return;
            }
        }
        if completes {
            self.allow_starts(agent);
        }
        self.send_reports(agent);
    }

    /// Performs one action. Returns false if the agent crashed while doing so.
    fn act(&mut self, agent: AgentId, action: Action, incarnation: ClusterEpoch) -> bool {
        let boot_id = self.machines[agent.machine].boot_id();
        match action {
            Action::Start(id, spec) => {
                trace_line!(self, "n{} starts alloc {}", agent.machine, id.0);
                let record = Record::new(id, incarnation, *spec, boot_id);
                self.begin_alloc(agent, record, Vec::new())
            }
            Action::Update(id, spec) => self.update_alloc(agent, id, &spec),
            Action::Stop(id, delay) => {
                trace_line!(self, "n{} stops alloc {}", agent.machine, id.0);
                self.stop_alloc(agent, id, delay)
            }
            Action::Kill(id) => self.stop_alloc(agent, id, std::time::Duration::ZERO),
            Action::Release(id) => {
                self.release_alloc(agent, id);
                true
            }
            Action::ReportAbsent(id) => {
                self.stop_orphans(agent, id);
                true
            }
            Action::ReportUnreadable(id, fault) => {
                self.record_violation("explicit_stop", format!("alloc {} cannot be read: {fault}", id.0));
                true
            }
            Action::KeepConflicting(id) => {
                let message =
                    format!("alloc {} is assigned to n{} again with a different slot", id.0, agent.machine);
                self.record_violation("uniqueness", message);
                true
            }
        }
    }

    /// Stops the processes of an allocation that has no record, as requested by the servers.
    fn stop_orphans(&mut self, agent: AgentId, id: AllocId) {
        let processes = &self.machines[agent.machine].processes;
        let remaining: Vec<Attempt> = processes
            .iter()
            .filter(|(attempt, process)| attempt.alloc == id && process.ended.is_none())
            .map(|(attempt, _)| attempt.clone())
            .collect();
        for attempt in &remaining {
            self.driver_stop(agent, attempt);
        }
        let Some(proc) = self.agent(agent) else { return };
        if remaining.is_empty() {
            proc.outbox.put(AllocStatus::new(id, 1, AllocState::Stopped, Vec::new()));
        } else {
            // Check again when the next complete set arrives.
            proc.base = None;
        }
    }
}
