//! Simulated servers: elections, partitions, freezes and crashes. At most one server can commit at a time,
//! but a deposed leader learns of its successor late and acts on stale state until then.

use crate::event::{Event, Leadership};
use crate::leader::Leader;
use crate::replica::Replica;
use crate::sim::{Sim, trace_line};

pub struct Server {
    pub up: bool,
    pub boot: u64,
    /// How far the server's clock is ahead, in milliseconds.
    pub skew: u64,
    /// The server is partitioned from all other servers.
    pub partitioned: bool,
    /// The process is frozen until this time.
    pub frozen_until: u64,
    /// The newest leader that this server knows of.
    pub known_leader: Option<Leadership>,
    pub replica: Replica,
    pub leader: Option<Leader>,
}

impl Server {
    pub fn new(skew: u64) -> Self {
        Self {
            up: true,
            boot: 0,
            skew,
            partitioned: false,
            frozen_until: 0,
            known_leader: None,
            replica: Replica::default(),
            leader: None,
        }
    }

    /// Returns whether the other servers can reach this server.
    pub const fn is_reachable(&self, now: u64) -> bool {
        self.up && !self.partitioned && self.frozen_until <= now
    }
}

impl Sim {
    /// Elects a server if a quorum is reachable. The previous leader learns of it later.
    pub fn elect(&mut self) {
        let reachable: Vec<usize> =
            (0..self.servers.len()).filter(|at| self.servers[*at].is_reachable(self.now)).collect();
        if reachable.len() * 2 <= self.servers.len() {
            self.queue.at(self.now + 500, Event::Elect);
            return;
        }
        let alone = self.servers.len() == 1;
        if self.leading.is_some() && (alone || self.faults_ended) {
            return;
        }
        let old = self.leading.take();
        self.settle_predecessor();
        let server = *self.rng.faults.pick(&reachable);
        self.term += 1;
        let lead = Leadership { server, term: self.term };
        trace_line!(self, "server {server} is elected, term {}", self.term);
        self.leading = Some(lead);
        self.learn_leader(server, lead);
        for other in (0..self.servers.len()).filter(|other| *other != server) {
            let hands_over = self.faults_ended || self.rng.faults.chance(300);
            let late = old.is_some_and(|old| old.server == other) && !hands_over;
            let after = self.rng.faults.within(1, if late { 5000 } else { 100 });
            self.queue.at(self.now + after, Event::LearnLeader(other, lead));
        }
        self.servers[server].leader = Some(Leader::new(lead, self.servers[server].replica.state.clone()));
        self.establish_leadership(lead);
        self.queue.at(self.now + 100, Event::Tick(lead));
    }

    /// Informs a server of a newer leader. The server steps down if it was leading.
    pub fn learn_leader(&mut self, server: usize, lead: Leadership) {
        let host = &mut self.servers[server];
        if !host.up || host.known_leader.is_some_and(|heard| heard.term >= lead.term) {
            return;
        }
        if host.partitioned {
            self.queue.at(self.now + 300, Event::LearnLeader(server, lead));
            return;
        }
        host.known_leader = Some(lead);
        if let Some(before) = host.leader.as_ref().map(|leader| leader.lead) {
            self.depose(before);
        }
    }

    /// Stops a former leader's loops and closes its sessions.
    fn depose(&mut self, lead: Leadership) {
        trace_line!(self, "server {} learns that term {} is over", lead.server, lead.term);
        if self.bug.sessions_outlive_epoch() {
            return;
        }
        self.close_sessions(lead);
        self.servers[lead.server].leader = None;
    }

    /// Partitions a server from the other servers for a while. Agents can still reach it.
    pub fn partition_server(&mut self, server: usize) {
        if self.servers.len() == 1 || !self.servers[server].up {
            return;
        }
        trace_line!(self, "server {server} is partitioned from the other servers");
        self.servers[server].partitioned = true;
        self.queue.at(self.now + self.rng.faults.within(300, 12_000), Event::Rejoin(server));
        self.schedule_failover(server);
    }

    /// Cuts the leader and one machine off from the rest of the cluster, for longer than a fence lasts. Prefers
    /// a machine with a fenced process, because only that case puts the fencing protocol to the test.
    pub fn split_network(&mut self, machine: usize) {
        let Some(Leadership { server, .. }) = self.leading.filter(|_| self.servers.len() > 1) else { return };
        let is_fenced = |at: &usize| {
            self.machines[*at].processes.values().any(|it| it.ended.is_none() && it.deadline.is_some())
        };
        let fenced = (machine..self.machines.len()).chain(0..machine).find(is_fenced);
        let machine = fenced.unwrap_or(machine);
        let until = self.now + self.rng.faults.within(14_000, 25_000);
        if fenced.is_some() {
            // Another fault would usually end the old leader's session before the fence has expired.
            self.faults_paused_until = until;
        }
        trace_line!(self, "server {server} and n{machine} are partitioned from the rest until {until}");
        self.servers[server].partitioned = true;
        self.queue.at(until, Event::Rejoin(server));
        for other in (0..self.machines.len()).filter(|other| *other != machine) {
            self.machines[other].blocked_links.extend([(server, true), (server, false)]);
            self.queue.at(until, Event::Heal(other));
        }
        self.schedule_failover(server);
    }

    /// Heals a server's partition.
    pub fn rejoin(&mut self, server: usize) {
        self.servers[server].partitioned = false;
    }

    /// Freezes a server process for a while.
    pub fn freeze_server(&mut self, server: usize) {
        let until = self.now + self.rng.faults.within(300, 12_000);
        trace_line!(self, "server {server} is frozen until {until}");
        self.servers[server].frozen_until = until;
        if self.servers.len() > 1 {
            self.schedule_failover(server);
        }
    }

    /// Schedules an election if `server` is the leader.
    fn schedule_failover(&mut self, server: usize) {
        if self.leading.is_some_and(|lead| lead.server == server) {
            self.queue.at(self.now + self.rng.faults.within(600, 2500), Event::Elect);
        }
    }

    /// Kills a server process and schedules its restart.
    pub fn crash_server(&mut self, server: usize) {
        trace_line!(self, "server {server} is killed");
        let host = &mut self.servers[server];
        (host.up, host.leader, host.known_leader, host.frozen_until) = (false, None, None, 0);
        host.boot += 1;
        if self.leading.is_some_and(|lead| lead.server == server) {
            self.leading = None;
            self.queue.at(self.now + self.rng.faults.within(600, 2500), Event::Elect);
        }
        self.queue.at(self.now + self.rng.faults.within(500, 6000), Event::ServerUp(server));
    }

    /// Restarts a server as a follower from the state on its disk.
    pub fn server_up(&mut self, server: usize) {
        let old_copy = self.servers.len() > 1 && !self.faults_ended && self.rng.faults.chance(200);
        trace_line!(
            self,
            "server {server} starts{}",
            if old_copy { " from an old copy of its disk" } else { "" }
        );
        self.servers[server].up = true;
        self.restart_replica(server, old_copy);
        if let Some(lead) = self.leading {
            let after = self.rng.faults.within(1, 300);
            self.queue.at(self.now + after, Event::LearnLeader(server, lead));
        }
    }

    /// Describes a server that is a stale leader or has not applied the whole log.
    pub fn server_behind(&self) -> Option<String> {
        for (at, server) in self.servers.iter().enumerate() {
            let acting_as = server.leader.as_ref().map(|leader| leader.lead);
            if acting_as.is_some() && acting_as != self.leading {
                return Some(format!("server {at} still acts as leader"));
            }
            if server.replica.applied < self.log.committed.len() {
                return Some(format!("server {at} has applied only {} commands", server.replica.applied));
            }
        }
        None
    }
}
