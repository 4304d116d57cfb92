//! Simulation events and the time-ordered event queue.

use std::collections::BTreeMap;

use proto::ids::AllocId;

use crate::fences::FenceHeartbeat;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The leader's oldest proposal is due for commit.
    Commit(Leadership),
    /// A proposal times out.
    ProposalTimeout(u64),
    /// The leader's periodic timer fires.
    Tick(Leadership),
    /// The leader processes state changes.
    Wake(Leadership),
    /// A reachable server is elected leader.
    Elect,
    /// A server learns of the current leader.
    LearnLeader(usize, Leadership),
    /// A server applies committed entries, unless it has restarted since the given boot.
    CatchUp(usize, u64),
    /// A server's network partition heals.
    Rejoin(usize),
    /// A server restarts.
    ServerUp(usize),
    /// The oldest message of a connection arrives at the server (`true`) or the agent (`false`).
    Deliver(u64, bool),
    /// An agent selects a server to connect to.
    Dial(AgentId),
    /// An agent opens a stream to a server.
    Connect(AgentId, usize),
    /// An agent's periodic timer fires.
    AgentTick(AgentId),
    /// An agent process starts.
    AgentUp(usize),
    /// A machine boots.
    PowerOn(usize),
    /// A machine's network partition heals.
    Heal(usize),
    /// A new machine joins the cluster.
    Join,
    /// The driver receives a start request.
    DriverStart(AgentId, Attempt),
    /// A process exits.
    Exit(usize, Attempt, u64),
    /// The fence deadline of a process may have passed.
    Deadline(usize, Attempt),
    /// The leader asks a quorum to confirm its leadership for a heartbeat.
    Confirm(Leadership, u64, FenceHeartbeat),
    /// The quorum has confirmed the heartbeat.
    Acknowledge(Leadership, u64, FenceHeartbeat),
    /// A driver event reaches the agent.
    Driver(AgentId, DriverEvent),
    /// A client sends the request with this index.
    Client(usize),
    /// The health checks on a machine fail for a short time.
    FailChecks(usize),
    /// The templates of a job render differently than at the start of its tasks, or the same again.
    Render {
        job: String,
        changed: bool,
    },
    /// The wall clocks of all servers are set to this many milliseconds ahead of the true time.
    SetClocks(i64),
    /// The user or the leader works on the volumes.
    UseVolumes,
    WatchHangs,
    ElectPrimaries,
    /// A random fault is injected.
    Fault,
    /// Fault injection ends.
    EndFaults,
    /// The simulation checks whether the cluster has converged.
    CheckConverged,
}

/// Identifies one term of leadership of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub server: usize,
    pub term: u64,
}

/// Identifies one agent process on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgentId {
    pub machine: usize,
    pub run: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempt {
    pub alloc: AllocId,
    pub task: String,
    pub number: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DriverEvent {
    /// A start request succeeded.
    Started(Attempt),
    /// A start request failed.
    Failed {
        attempt: Attempt,
        job_fault: bool,
    },
    /// A stop request named an attempt that the driver does not have.
    Unknown(Attempt),
    Exited(Attempt),
    /// The attempt was not started because the allocation's fence has expired.
    Fenced(Attempt),
}

#[derive(Debug, Default)]
pub struct Queue {
    events: BTreeMap<(u64, u64), Event>,
    count: u64,
}

impl Queue {
    /// Schedules an event. Events with the same time run in insertion order.
    pub fn at(&mut self, time: u64, event: Event) {
        self.count += 1;
        self.events.insert((time, self.count), event);
    }

    pub fn pop(&mut self) -> Option<(u64, Event)> {
        self.events.pop_first().map(|((time, _), event)| (time, event))
    }
}
