//! Runs a script in virtual time, and passes each event to the promises.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::model::{Desired, Eligibility, Liveness, Resources};
use proto::time::Timestamp;
use server_core::controllers::mass_loss::mass_loss;
use server_core::state::secrets::DataKey;
use server_core::state::{DrainStep, Kind, LivenessChange, Outcome};

use crate::agents::{Copy, Link, Node, Phase, identity, node_id};
use crate::commands::Following;
use crate::coverage;
use crate::history::History;
use crate::injected_bugs::Bug;
use crate::job::Shape;
use crate::promises::{self, Event};
use crate::script::{Action, Command, Script};
use crate::servers::{CLUSTER_EPOCH, Servers};

/// The time that agents take to find a new leader.
const REGISTRATION_DELAY: Duration = Duration::from_millis(800);
/// Enough to replace all copies twice with slow stops, after the longest reschedule delay.
pub const RECOVERY_TIME: Duration = Duration::from_secs(1500);
/// The most commands that the leader may propose without time passing.
const PROPOSALS_AT_ONCE: usize = 200;

/// The results of a script.
#[derive(Default)]
pub struct Findings {
    /// The first violation of each promise, by the name of the promise.
    pub violations: BTreeMap<&'static str, String>,
    /// The entries of [`coverage::SITUATIONS`] that occurred.
    pub situations: BTreeSet<&'static str>,
    pub trace: Vec<String>,
}

pub struct World {
    pub shape: Shape,
    pub bug: Bug,
    pub servers: Servers,
    pub nodes: Vec<Node>,
    /// The copies that run, or whose end has not been reported yet.
    pub copies: Vec<Copy>,
    pub history: History,
    /// The commands that have not exited yet.
    pub following: Vec<Following>,
    /// The last time at which a node was unavailable.
    pub disturbed_at: Timestamp,
    pub is_restored: bool,
    findings: Findings,
    is_traced: bool,
}

pub fn run(script: &Script, bug: Bug, is_traced: bool) -> Findings {
    let mut world = World {
        shape: script.shape,
        bug,
        servers: Servers::new(bug),
        nodes: (0..script.nodes).map(|_| Node { link: Link::Down, is_cordoned: false }).collect(),
        copies: Vec::new(),
        history: History::default(),
        following: Vec::new(),
        disturbed_at: Timestamp(0),
        is_restored: false,
        findings: Findings::default(),
        is_traced: false,
    };
    (0..script.nodes).for_each(|node| world.register(node));
    let key = DataKey { id: 1, wrapped_by: 1, wrapped: "key".into() };
    world.apply(Kind::PutDataKey { key, replaces: None });
    world.execute(&Command::SetSecrets([Some(0); 3]));
    world.execute(&Command::Run(script.first_file()));
    world.sleep(Duration::from_secs(60));
    assert!(world.history.last_stable().is_some(), "the first version is not stable:\n{script}");
    world.is_traced = is_traced;
    let mut snapshot = None;
    for (at, step) in script.steps.iter().enumerate() {
        if script.snapshot_step() == Some(at) {
            snapshot = Some(world.servers.state.clone());
        }
        world.act(&step.action);
        match step.sleep {
            Some(ms) => world.sleep(Duration::from_millis(ms)),
            None => world.wait_for_exit(),
        }
    }
    world.act(&Action::Recover);
    crate::maintenance::run(&mut world);
    snapshot.iter().for_each(|saved| world.restore(saved));
    let inconsistencies = world.servers.state.check();
    assert!(inconsistencies.is_empty(), "{inconsistencies:#?}\n{script}");
    world.findings
}

impl World {
    pub fn now(&self) -> Timestamp {
        self.servers.now
    }

    pub fn all_nodes_are_available(&self) -> bool {
        self.nodes.iter().all(Node::is_available)
    }

    /// Returns the active copies of a group, except on nodes that the servers know to be down.
    pub fn active(&self, group: usize) -> impl Iterator<Item = &Copy> {
        let counts = move |copy: &&Copy| copy.group == group && self.nodes[copy.node].link != Link::Down;
        self.copies.iter().filter(counts).filter(|copy| copy.is_active())
    }

    pub fn healthy(&self, group: usize) -> u32 {
        self.active(group).filter(|copy| copy.phase == Phase::Healthy).count() as u32
    }

    pub fn trace(&mut self, line: impl FnOnce(&Self) -> String) {
        if self.is_traced {
            let seconds = self.now().0 as f64 / 1000.0;
            self.findings.trace.push(format!("{seconds:9.1} {}", line(self)));
        }
    }

    pub fn check(&mut self, event: &Event<'_>) {
        for promise in promises::ALL {
            if let Err(violation) = (promise.check)(self, event) {
                self.trace(|_| format!("! {}: {violation}", promise.name));
                self.findings.violations.entry(promise.name).or_insert(violation);
            }
        }
        for (name, occurs) in coverage::SITUATIONS {
            if occurs(self, event) {
                self.findings.situations.insert(name);
            }
        }
    }

    pub fn act(&mut self, action: &Action) {
        if !matches!(action, Action::Command(_)) {
            self.trace(|world| action.text(world.shape));
        }
        match *action {
            Action::Command(ref command) => self.execute(command),
            Action::Drain(node) => {
                self.nodes[node].is_cordoned = true;
                let step =
                    DrainStep::Begin { deadline: None, maintenance_timeout: None, message: String::new() };
                self.apply(Kind::DrainNode { node: node_id(node), step });
            }
            Action::Cordon(node) => self.set_eligibility(node, Eligibility::Cordoned),
            Action::Uncordon(node) if self.nodes[node].is_cordoned => {
                self.apply(Kind::DrainNode { node: node_id(node), step: DrainStep::Cancel });
                self.set_eligibility(node, Eligibility::Eligible);
            }
            Action::Disconnect(node) if self.nodes[node].is_reachable() => {
                self.nodes[node].link = Link::Silent(self.lease_end());
            }
            Action::Reconnect(node) if !self.nodes[node].is_reachable() => self.register(node),
            Action::Uncordon(_) | Action::Disconnect(_) | Action::Reconnect(_) => {}
            Action::ElectLeader => self.elect_leader(),
            Action::Rebalance { waits } => self.rebalance(waits),
            Action::Recover => self.recover(),
        }
        self.settle();
    }

    fn set_eligibility(&mut self, node: usize, eligibility: Eligibility) {
        self.nodes[node].is_cordoned = eligibility == Eligibility::Cordoned;
        self.apply(Kind::NodeEligibility { node: node_id(node), eligibility });
    }

    fn lease_end(&self) -> Timestamp {
        self.now().plus(self.servers.state.settings.node_timeout)
    }

    fn elect_leader(&mut self) {
        self.servers.elect_leader();
        let (registers_at, lease_end) = (self.now().plus(REGISTRATION_DELAY), self.lease_end());
        for node in &mut self.nodes {
            node.link = match node.link {
                Link::Connected | Link::Registering(_) => Link::Registering(registers_at),
                Link::Silent(_) => Link::Silent(lease_end),
                Link::Down => Link::Down,
            };
        }
        // The new leader counts no copy as available until its node has registered.
        self.observe();
    }

    fn recover(&mut self) {
        for node in 0..self.nodes.len() {
            if !self.nodes[node].is_reachable() {
                self.act(&Action::Reconnect(node));
            }
            if self.nodes[node].is_cordoned {
                self.act(&Action::Uncordon(node));
            }
        }
        if self.history.current().is_paused_by_user {
            self.execute(&Command::Resume);
        }
        self.sleep(RECOVERY_TIME);
        if self.history.current().deployment.awaiting_promotion {
            self.execute(&Command::Promote);
            self.sleep(RECOVERY_TIME);
        }
        self.check(&Event::Recovered);
    }

    fn register(&mut self, node: usize) {
        self.nodes[node].link = Link::Connected;
        let on_node = self.copies.iter_mut().filter(|copy| copy.node == node);
        let reported = on_node.map(|copy| (CLUSTER_EPOCH, copy.report(), Resources::default())).collect();
        self.apply(Kind::RegisterNode { identity: identity(node), reported, seen: None });
    }

    fn expire_lease(&mut self, node: usize) {
        let is_silent = |node: &usize| matches!(self.nodes[*node].link, Link::Silent(_));
        let silent: Vec<_> = (0..self.nodes.len()).filter(is_silent).map(node_id).collect();
        if let Some(nodes) = mass_loss(&self.servers.state, &silent, self.now()) {
            self.apply(Kind::PauseRescheduling(nodes));
        }
        self.nodes[node].link = Link::Down;
        let node = node_id(node);
        let generation = self.servers.state.nodes.get(&node).unwrap().generation;
        self.apply(Kind::NodeLiveness(vec![LivenessChange { node, generation, liveness: Liveness::Down }]));
    }

    /// Applies a command that is not a user's command for the job, and observes its effects.
    pub fn apply(&mut self, kind: Kind) -> Outcome {
        let outcome = self.servers.apply(kind);
        self.observe();
        outcome
    }

    /// Reports what the last command has changed to the history, the promises and the running commands.
    pub fn observe(&mut self) {
        if self.servers.record().is_none() || self.is_restored {
            return;
        }
        let mut stopped = Vec::new();
        for copy in self.copies.iter_mut().filter(|copy| copy.stop_reason.is_none()) {
            if let Desired::Stop(reason) = self.servers.state.allocs.get(copy.id).unwrap().desired {
                copy.stop_reason = Some(reason);
                stopped.push(copy.clone());
            }
        }
        self.update_history();
        for copy in &stopped {
            self.trace(|_| format!("    stop for {copy} ({:?})", copy.stop_reason.unwrap()));
            self.check(&Event::StopDecided(copy));
        }
        self.poll_commands();
    }

    /// Runs the leader until it has nothing to propose.
    pub fn run_leader(&mut self) {
        for _ in 0..PROPOSALS_AT_ONCE {
            let Some(kind) = self.servers.next_proposal() else { return };
            self.apply(kind);
        }
        panic!("the leader does not stop proposing: {:?}", self.servers.next_proposal());
    }

    /// Runs the leader and the agents until nothing more happens at the current time.
    fn settle(&mut self) {
        loop {
            self.run_leader();
            let revision = self.servers.state.revision;
            for node in 0..self.nodes.len() {
                self.run_agent(node);
            }
            if self.servers.state.revision == revision {
                return;
            }
        }
    }

    fn run_agent(&mut self, node: usize) {
        let now = self.now();
        match self.nodes[node].link {
            Link::Registering(at) if at <= now => self.register(node),
            Link::Silent(at) if at <= now => self.expire_lease(node),
            _ => {}
        }
        let is_reachable = self.nodes[node].is_reachable();
        for copy in self.copies.iter_mut().filter(|copy| copy.node == node) {
            copy.advance(now);
            let is_outdated = copy.program != self.history.current().groups[copy.group].program;
            copy.may_be_outdated = !is_reachable || (copy.may_be_outdated && is_outdated);
        }
        if self.nodes[node].link != Link::Connected {
            return;
        }
        self.receive_assignments(node);
        let mut statuses = Vec::new();
        for at in 0..self.copies.len() {
            if self.copies[at].node == node && !self.copies[at].is_reported {
                statuses.push(self.copies[at].report());
                self.trace(|world| format!("    {}", world.copies[at]));
            }
        }
        self.copies.retain(|copy| !(copy.has_ended() && copy.is_reported));
        if !statuses.is_empty() {
            let generation = self.servers.state.nodes.get(&node_id(node)).unwrap().generation;
            self.apply(Kind::AllocStatus { node: node_id(node), generation, statuses });
        }
    }

    fn receive_assignments(&mut self, node: usize) {
        let (state, now) = (&self.servers.state, self.now());
        let (record, mut started) = (state.nodes.get(&node_id(node)).unwrap(), Vec::new());
        for copy in self.copies.iter_mut().filter(|copy| record.orphans_to_stop.contains(&copy.id)) {
            copy.stop(now, self.shape.stops_slowly);
        }
        for id in &record.allocs {
            let alloc = state.allocs.get(*id).unwrap();
            let known = self.copies.iter().position(|copy| copy.id == *id);
            if known.is_none() && alloc.is_terminal() {
                continue;
            }
            let at = known.unwrap_or_else(|| {
                let group = crate::job::GROUPS.iter().position(|name| **name == *alloc.group).unwrap();
                self.copies.push(Copy::new(alloc, self.servers.program(alloc.version, group), now));
                self.copies.len() - 1
            });
            let copy = &mut self.copies[at];
            if alloc.is_terminal() || alloc.desired != Desired::Run {
                copy.stop(now, self.shape.stops_slowly);
            } else if !alloc.lost {
                copy.version = alloc.version;
                copy.is_canary = alloc.is_canary();
                if copy.started_at.is_none() && !copy.has_ended() && !alloc.is_held() {
                    copy.start(now);
                    started.extend(self.is_restored.then(|| copy.clone()));
                }
                self.history.record_assignment(copy);
            }
        }
        started.iter().for_each(|copy| self.check(&Event::StartedAfterRestore(copy)));
    }

    pub fn sleep(&mut self, duration: Duration) {
        let end = self.now().plus(duration);
        self.settle();
        while self.now() < end {
            self.advance(end);
        }
    }

    /// Waits until all commands have exited.
    fn wait_for_exit(&mut self) {
        let end = self.now().plus(RECOVERY_TIME);
        while !self.following.is_empty() && self.now() < end {
            self.advance(end);
        }
    }

    /// Moves the clock to the next timer, or to `end` if that is earlier.
    fn advance(&mut self, end: Timestamp) {
        let links = self.nodes.iter().filter_map(|node| match node.link {
            Link::Registering(at) | Link::Silent(at) => Some(at),
            Link::Connected | Link::Down => None,
        });
        let timers = links
            .chain(self.copies.iter().filter_map(|copy| copy.due))
            .chain(self.following.iter().map(|command| command.poll_at))
            .chain(self.servers.wake_at());
        self.servers.now = timers.fold(end, Timestamp::min).max(self.now().plus(Duration::from_millis(1)));
        if !self.all_nodes_are_available() {
            self.disturbed_at = self.now();
        }
        let revision = self.servers.state.revision;
        self.settle();
        if self.servers.state.revision == revision {
            // The documents also change with time.
            self.observe();
        }
    }
}
