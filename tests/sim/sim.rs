//! The simulated cluster: log, servers, machines, clients and faults on a clock that jumps from event to
//! event.

use std::collections::BTreeMap;

use proto::time::{BootTime, Timestamp};
use server_core::state::State;
use support::rng::Rng;

use crate::clients::Clients;
use crate::event::{Event, Leadership, Queue};
use crate::injected_bugs::Bug;
use crate::invariants::Invariants;
use crate::log::Log;
use crate::machine::Machine;
use crate::network::Conn;
use crate::run_clients::FIRST_SEED_WITH_RUNS;
use crate::servers::Server;
use crate::trace::Trace;
use crate::volumes::FIRST_SEED_WITH_VOLUMES;

/// The wall-clock time at the start of a run, in Unix milliseconds.
pub const START_TIME: u64 = 1_700_000_000_000;
/// The duration of fault injection, in milliseconds.
pub const FAULT_PERIOD: u64 = 40_000;
/// Milliseconds after the fault period within which the cluster must converge.
pub const CONVERGENCE_TIMEOUT: u64 = 400_000;

/// Adds a line to the trace if tracing is enabled.
macro_rules! trace_line {
    ($sim:expr, $($text:tt)*) => {
        if $sim.trace.on {
            let now = $sim.now;
            $sim.trace.add(now, format_args!($($text)*));
        }
    };
}
pub(crate) use trace_line;

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the invariant, usually that of its module.
    pub invariant: &'static str,
    pub message: String,
}

/// Independent random number streams, one per subsystem.
pub struct RngStreams {
    pub log: Rng,
    pub net: Rng,
    pub work: Rng,
    pub faults: Rng,
    pub clients: Rng,
    pub disks: Rng,
    pub preparations: Rng,
}

pub struct Sim {
    pub seed: u64,
    pub now: u64,
    pub queue: Queue,
    pub trace: Trace,
    pub rng: RngStreams,
    pub bug: Bug,
    pub log: Log,
    /// The reference state, to which each command is applied on commit. The servers' replicas follow.
    pub state: State,
    pub servers: Vec<Server>,
    pub leading: Option<Leadership>,
    pub term: u64,
    pub machines: Vec<Machine>,
    pub conns: BTreeMap<u64, Conn>,
    pub clients: Clients,
    pub invariants: Invariants,
    /// How far the wall clocks of the servers are ahead of the true time.
    pub clock_error_ms: i64,
    /// Fault injection has ended.
    pub faults_ended: bool,
    /// No further fault is injected before this time.
    pub faults_paused_until: u64,
    pub done: bool,
    pub violation: Option<Violation>,
}

impl Sim {
    /// Creates a cluster with its initial events scheduled.
    pub fn new(seed: u64, bug: Bug, trace: bool) -> Self {
        let rng = RngStreams {
            log: Rng::new(seed, "log"),
            net: Rng::new(seed, "net"),
            work: Rng::new(seed, "work"),
            faults: Rng::new(seed, "faults"),
            clients: Rng::new(seed, "people"),
            disks: Rng::new(seed, "disks"),
            preparations: Rng::new(seed, "preparations"),
        };
        let mut sim = Self {
            seed,
            now: 0,
            queue: Queue::default(),
            trace: Trace { on: trace, lines: Vec::new() },
            rng,
            bug,
            log: Log::default(),
            state: State::default(),
            servers: Vec::new(),
            leading: None,
            term: 0,
            machines: Vec::new(),
            conns: BTreeMap::new(),
            clients: Clients::default(),
            invariants: Invariants::default(),
            clock_error_ms: 0,
            faults_ended: false,
            faults_paused_until: 0,
            done: false,
            violation: None,
        };
        sim.invariants.health_and_alerts.alerter.bug = bug;
        if let Bug::Volumes(bug) = bug {
            sim.invariants.storage.bug = Some(bug);
        }
        sim.build();
        sim
    }

    fn build(&mut self) {
        // Even seeds have one server and odd seeds have three.
        for _ in 0..if self.seed.is_multiple_of(2) { 1 } else { 3 } {
            let skew = self.rng.faults.below(600);
            self.servers.push(Server::new(skew));
        }
        for number in 0..self.rng.faults.within(2, 5) {
            let machine = Machine::new(number, self.servers.len(), &mut self.rng.faults);
            self.machines.push(machine);
            self.queue.at(self.rng.faults.below(3000), Event::PowerOn(number as usize));
        }
        for _ in 0..self.rng.faults.below(3) {
            self.queue.at(self.rng.faults.within(6000, FAULT_PERIOD), Event::Join);
        }
        if crate::hangs::SEEDS_WITH_HANGS.contains(&self.seed) {
            self.queue.at(4000, Event::WatchHangs);
        }
        if crate::roles::SEEDS_WITH_ROLES.contains(&self.seed) {
            self.queue.at(1000, Event::ElectPrimaries);
        }
        if self.seed >= FIRST_SEED_WITH_VOLUMES {
            self.schedule_volumes();
        } else {
            self.schedule_requests();
            self.schedule_rollout_inputs();
            if self.seed >= FIRST_SEED_WITH_RUNS {
                self.schedule_runs();
            }
        }
        if crate::moves::SEEDS_WITH_MOVES.contains(&self.seed) {
            self.schedule_moves();
        }
        self.queue.at(100, Event::Elect);
        self.queue.at(5000, Event::Fault);
        self.queue.at(FAULT_PERIOD, Event::EndFaults);
    }

    /// Runs until the cluster converges, an invariant is violated or the convergence timeout passes.
    pub fn run(&mut self) -> Option<Violation> {
        while let Some((time, event)) = self.queue.pop() {
            if self.done || self.violation.is_some() {
                break;
            }
            self.now = time;
            if !self.defer_if_frozen(&event) {
                self.handle(event);
            }
        }
        if self.violation.is_none() {
            self.check_final_state();
        }
        self.violation.clone()
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Commit(lead) => self.commit(lead),
            Event::ProposalTimeout(id) => self.time_out_proposal(id),
            Event::Tick(lead) => self.tick(lead),
            Event::Wake(lead) => self.wake(lead),
            Event::Elect => self.elect(),
            Event::LearnLeader(server, lead) => self.learn_leader(server, lead),
            Event::CatchUp(server, boot) => self.catch_up(server, boot),
            Event::Rejoin(server) => self.rejoin(server),
            Event::ServerUp(server) => self.server_up(server),
            Event::Deliver(conn, up) => self.deliver(conn, up),
            Event::Dial(agent) => self.dial(agent),
            Event::Connect(agent, server) => self.try_connect(agent, server),
            Event::AgentTick(agent) => self.agent_tick(agent),
            Event::AgentUp(machine) => self.agent_up(machine),
            Event::PowerOn(machine) => self.power_on(machine),
            Event::Heal(machine) => self.heal(machine),
            Event::Join => self.join(),
            Event::DriverStart(agent, attempt) => self.deliver_start_request(agent, attempt),
            Event::Exit(machine, attempt, token) => self.exit(machine, &attempt, token),
            Event::Driver(agent, news) => self.handle_driver_event(agent, news),
            Event::Deadline(machine, attempt) => self.enforce_deadline(machine, &attempt),
            Event::Confirm(lead, conn, beat) => self.confirm(lead, conn, beat),
            Event::Acknowledge(lead, conn, beat) => self.acknowledge(lead, conn, beat),
            Event::Client(request) => self.send_request(request),
            Event::FailChecks(machine) => self.fail_checks(machine),
            Event::Render { job, changed } => self.render(&job, changed),
            Event::SetClocks(error_ms) => self.set_clocks(error_ms),
            Event::ElectPrimaries => self.elect_primaries(),
            Event::WatchHangs => self.watch_hangs(),
            Event::UseVolumes => self.use_volumes(),
            Event::Fault => self.fault(),
            Event::EndFaults => self.end_faults(),
            Event::CheckConverged => self.check_converged(),
        }
    }

    /// Records a violation. Only the first violation is kept.
    pub fn record_violation(&mut self, invariant: &'static str, message: String) {
        trace_line!(self, "violation of {invariant}: {message}");
        self.violation.get_or_insert(Violation { invariant, message });
    }

    /// Returns a server's state time, which includes the clock steps that it has applied.
    pub fn server_time(&self, server: usize) -> Timestamp {
        self.steady_time(server).shifted(self.servers[server].replica.state.clock.offset_ms)
    }

    /// Returns the time that a server puts into its commands.
    pub fn steady_time(&self, server: usize) -> Timestamp {
        Timestamp(START_TIME + self.now + self.servers[server].skew)
    }

    /// Returns a server's monotonic time.
    pub fn server_boottime(&self, server: usize) -> BootTime {
        BootTime(self.now + 7_000_000 * (server as u64 + 1))
    }

    /// Returns a machine's monotonic time, and its wall-clock time as the leader converts it.
    pub fn machine_time(&self, machine: usize) -> client_core::task_machine::Now {
        let machine = &self.machines[machine];
        client_core::task_machine::Now {
            boot: BootTime(1000 + self.now - machine.booted_at),
            wall: Timestamp(START_TIME + self.now + machine.skew).shifted(self.state.clock.offset_ms),
        }
    }
}
