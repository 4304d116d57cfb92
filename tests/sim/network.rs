//! Connections between agents and servers. Messages are ordered, delayed, and held back during a partition.
//!
//! A connection never drops messages from the middle. Messages sent before a close may arrive late,
//! interleaved with those of a newer connection. The tail of a broken connection may be lost, including the
//! close itself.

use std::collections::VecDeque;

use proto::ids::ClusterEpoch;
use proto::model::{AllocStatus, NodeIdentity, Resources};
use proto::time::BootTime;
use proto::wire::v1::{self, server_message};

use crate::event::{AgentId, Event};
use crate::sim::Sim;

/// One control stream.
pub struct Conn {
    pub agent: AgentId,
    pub server: usize,
    server_boot: u64,
    up: VecDeque<AgentMessage>,
    down: VecDeque<server_message::Kind>,
    up_free: u64,
    down_free: u64,
    pub agent_open: bool,
    server_open: bool,
    /// The connection is broken. Only the close may still be delivered.
    broken: bool,
}

/// A message from an agent to a server.
#[derive(Clone)]
pub enum AgentMessage {
    Open,
    /// The node's identity, its allocations, and the revision from the server's hello.
    Register(Box<NodeIdentity>, Vec<(ClusterEpoch, AllocStatus, Resources)>, u64),
    /// Carries the send time if the agent runs a fenced allocation.
    Heartbeat(Option<BootTime>),
    Status(v1::StatusBatch),
    NeedComplete,
    Closed,
}

impl Sim {
    pub fn connect(&mut self, agent: AgentId, server: usize) -> u64 {
        let id = self.conns.last_key_value().map_or(1, |(id, _)| id + 1);
        let conn = Conn {
            agent,
            server,
            server_boot: self.servers[server].boot,
            up: VecDeque::new(),
            down: VecDeque::new(),
            up_free: 0,
            down_free: 0,
            agent_open: true,
            server_open: true,
            broken: false,
        };
        self.conns.insert(id, conn);
        id
    }

    /// Sends to the server.
    pub fn send_up(&mut self, id: u64, message: AgentMessage) {
        let delay = self.delay();
        let double =
            !self.faults_ended && matches!(message, AgentMessage::Status(_)) && self.rng.net.chance(30);
        let ends = matches!(message, AgentMessage::Closed);
        let Some(conn) = self.conns.get_mut(&id).filter(|conn| conn.agent_open) else { return };
        if conn.broken && !ends {
            return;
        }
        for _ in 0..=usize::from(double) {
            conn.up.push_back(message.clone());
            conn.up_free = conn.up_free.max(self.now + delay);
            self.queue.at(conn.up_free, Event::Deliver(id, true));
        }
    }

    /// Sends to the agent.
    pub fn send_down(&mut self, id: u64, message: server_message::Kind) {
        use server_message::Kind;
        let delay = self.delay();
        let set = matches!(message, Kind::Complete(_) | Kind::Increment(_));
        let double = !self.faults_ended && set && self.rng.net.chance(20);
        let ends = matches!(message, Kind::Redirect(_));
        let Some(conn) = self.conns.get_mut(&id).filter(|conn| conn.server_open) else { return };
        if conn.broken && !ends {
            return;
        }
        for _ in 0..=usize::from(double) {
            conn.down.push_back(message.clone());
            conn.down_free = conn.down_free.max(self.now + delay);
            self.queue.at(conn.down_free, Event::Deliver(id, false));
        }
    }

    fn delay(&mut self) -> u64 {
        let long = !self.faults_ended && self.rng.net.chance(20);
        if long { self.rng.net.within(200, 3000) } else { self.rng.net.within(1, 20) }
    }

    /// Closes the agent's side. Messages already sent may still arrive.
    pub fn close_by_agent(&mut self, id: u64) {
        if self.rng.net.chance(700) {
            self.send_up(id, AgentMessage::Closed);
        }
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.agent_open = false;
        }
    }

    /// Closes the server's side. The agent sees the close as the last message.
    pub fn close_by_server(&mut self, id: u64) {
        self.redirect(id, String::new());
    }

    /// Closes the server's side with a redirect to the leader.
    pub fn redirect(&mut self, id: u64, leader: String) {
        self.send_down(id, server_message::Kind::Redirect(v1::Redirect { leader }));
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.server_open = false;
        }
    }

    /// Breaks the connection and drops a random suffix of the messages in flight.
    pub fn drop_tail(&mut self, id: u64) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.broken = true;
        conn.up.truncate(self.rng.net.below(conn.up.len() as u64 + 1) as usize);
        conn.down.truncate(self.rng.net.below(conn.down.len() as u64 + 1) as usize);
    }

    /// Delivers the oldest message in one direction.
    pub fn deliver(&mut self, id: u64, up: bool) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let machine = &self.machines[conn.agent.machine];
        if machine.is_blocked(conn.server, up) || (up && !machine.powered) {
            self.queue.at(self.now + 300, Event::Deliver(id, up));
            return;
        }
        // Messages of a closed connection may arrive late, such as a superseded registration from the
        // kernel's send buffer, or assignments that the agent read before it switched servers.
        if !conn.agent_open && !self.faults_ended && self.rng.net.chance(400) {
            let late = self.rng.net.within(500, if up { 4000 } else { 9000 });
            self.queue.at(self.now + late, Event::Deliver(id, up));
            return;
        }
        if up {
            let Some(message) = conn.up.pop_front() else { return };
            let server = &self.servers[conn.server];
            if server.up && server.boot == conn.server_boot && conn.server_open {
                self.handle_up(id, message);
            }
        } else {
            let Some(message) = conn.down.pop_front() else { return };
            let agent = conn.agent;
            let Some(process) = machine.agent.as_ref().filter(|process| process.run == agent.run) else {
                return;
            };
            let current = conn.agent_open && process.conn == Some(id);
            let late =
                matches!(message, server_message::Kind::Complete(_) | server_message::Kind::Increment(_));
            if current || (late && !self.faults_ended && self.rng.net.chance(500)) {
                self.handle_down(agent, id, message);
            }
        }
    }
}
