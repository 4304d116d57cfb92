//! The server's side of the control streams, modeled on `server::sessions` and using the production
//! `DesiredSet`.

use std::collections::BTreeMap;

use proto::ids::{AllocId, ClusterEpoch, Generation, NodeId, RequestId, Revision};
use proto::model::{AllocStatus, Liveness};
use proto::time::BootTime;
use proto::wire::{status, v1, v1::server_message};
use server::sessions::desired::DesiredSet;
use server::sessions::session::message;
use server_core::state::{Kind, Outcome, Touched, Touches};

use crate::event::Leadership;
use crate::log::Proposer;
use crate::network::AgentMessage;
use crate::sim::{Sim, trace_line};

/// The session of a connected agent.
pub struct Session {
    pub node: NodeId,
    /// `None` while the registration is in flight.
    generation: Option<Generation>,
    held: Vec<(ClusterEpoch, AllocStatus)>,
    desired: Option<DesiredSet>,
    base: Revision,
    pending: BTreeMap<AllocId, AllocStatus>,
    acks: Vec<u64>,
    in_flight: Option<Vec<u64>>,
}

impl Sim {
    /// Handles a message from an agent.
    pub fn handle_up(&mut self, conn: u64, message: AgentMessage) {
        let server = self.conns[&conn].server;
        let lead = self.servers[server].leader.as_ref().filter(|leader| leader.epoch.is_some());
        let opens = matches!(message, AgentMessage::Open);
        let lead = lead.filter(|leader| leader.has_current_epoch() || !opens);
        let Some(lead) = lead.map(|leader| leader.lead) else {
            let leader = self.servers[server].known_leader.filter(|lead| lead.server != server);
            self.redirect(conn, leader.map_or_else(String::new, |lead| lead.server.to_string()));
            return;
        };
        match message {
            AgentMessage::Open => {
                let revision = self.leader(lead).map_or(0, |leader| leader.view.revision.0);
                self.send_down(
                    conn,
                    server_message::Kind::Hello(v1::Hello { revision, ..Default::default() }),
                );
            }
            AgentMessage::Register(identity, reported, seen) => {
                let session = Session {
                    node: identity.id,
                    generation: None,
                    held: reported.iter().map(|(of, status, _)| (*of, status.clone())).collect(),
                    desired: None,
                    base: Revision(0),
                    pending: BTreeMap::new(),
                    acks: Vec::new(),
                    in_flight: None,
                };
                if let Some(leader) = self.leader(lead) {
                    leader.sessions.insert(conn, session);
                }
                let kind = Kind::RegisterNode { identity: *identity, reported, seen: Some(Revision(seen)) };
                self.propose(lead, Proposer::Register(conn), kind, RequestId(0));
            }
            AgentMessage::Heartbeat(fenced) => self.heartbeat(lead, conn, fenced),
            AgentMessage::Status(batch) => self.receive_statuses(lead, conn, batch),
            AgentMessage::NeedComplete => {
                if let Some(desired) = self.session(lead, conn).and_then(|entry| entry.desired.as_mut()) {
                    desired.reset();
                }
                self.send_complete_set(lead, conn);
            }
            AgentMessage::Closed => {
                if let Some(leader) = self.leader(lead) {
                    leader.sessions.remove(&conn);
                }
            }
        }
    }

    fn session(&mut self, lead: Leadership, conn: u64) -> Option<&mut Session> {
        self.leader(lead)?.sessions.get_mut(&conn)
    }

    fn end_session(&mut self, lead: Leadership, conn: u64, reason: &str) {
        trace_line!(self, "server {} ends session {conn}: {reason}", lead.server);
        if let Some(leader) = self.leader(lead) {
            leader.sessions.remove(&conn);
        }
        self.close_by_server(conn);
    }

    pub fn register_answered(&mut self, lead: Leadership, conn: u64, outcome: Option<Outcome>) {
        let now = self.server_boottime(lead.server);
        let Some(Outcome::Registered { generation }) = outcome else {
            self.end_session(lead, conn, "registration failed");
            return;
        };
        let Some(leader) = self.leader(lead) else { return };
        let Some(node) = leader.sessions.get(&conn).map(|session| session.node) else { return };
        let others: Vec<(u64, Option<Generation>)> = leader
            .sessions
            .iter()
            .filter(|(id, entry)| **id != conn && entry.node == node)
            .map(|(id, entry)| (*id, entry.generation))
            .collect();
        if others.iter().any(|(_, other)| *other > Some(generation)) {
            self.end_session(lead, conn, "a newer session has begun");
            return;
        }
        let timeout = leader.view.settings.node_timeout;
        if let Some(leases) = &mut leader.leases {
            leases.renew(node, generation, now, timeout);
        }
        let incarnation = leader.view.epochs.current;
        let Some(session) = leader.sessions.get_mut(&conn) else { return };
        session.generation = Some(generation);
        let held = session.held.iter().map(|(of, status)| (*of, status));
        session.desired = Some(DesiredSet::new(node, incarnation, held));
        session.base = leader.view.revision;
        let hello = v1::Registered {
            replaced_nodes: Vec::new(),
            earlier_executors: Vec::new(),
            position: Some(message::position(&leader.view)),
            previous_cluster_epoch: leader.view.epochs.previous.map_or(0, |id| id.0),
            heartbeat_ms: 1000,
            node_timeout_ms: timeout.as_millis() as u64,
        };
        for (other, _) in others.iter().filter(|(_, generation)| generation.is_some()) {
            self.end_session(lead, *other, "a newer session has begun");
        }
        self.send_down(conn, server_message::Kind::Registered(hello));
        self.send_complete_set(lead, conn);
    }

    /// Returns whether the session is still valid in the state, and closes a session that is outdated.
    pub fn is_current(&mut self, lead: Leadership, conn: u64) -> bool {
        let outlives = self.bug.sessions_outlive_epoch();
        let Some(leader) = self.leader(lead) else { return false };
        if !leader.has_current_epoch() && !outlives {
            self.end_session(lead, conn, "another leader epoch has begun");
            return false;
        }
        let Some(session) = leader.sessions.get(&conn) else { return false };
        let Some(generation) = session.generation else { return false };
        let node = leader.view.nodes.get(&session.node);
        if node.is_some_and(|node| node.generation == generation && node.liveness == Liveness::Up) {
            return true;
        }
        self.end_session(lead, conn, "the node was lost or registered again");
        false
    }

    fn heartbeat(&mut self, lead: Leadership, conn: u64, fenced: Option<BootTime>) {
        if !self.is_current(lead, conn) {
            return;
        }
        let (now, time) = (self.server_boottime(lead.server), self.server_time(lead.server));
        let Some(leader) = self.leader(lead) else { return };
        let session = &leader.sessions[&conn];
        let timeout = leader.view.settings.node_timeout;
        if let (Some(leases), Some(generation)) = (&mut leader.leases, session.generation) {
            leases.renew(session.node, generation, now, timeout);
        }
        let node = session.node;
        if leader.view.must_register_again(node, time) {
            return self.end_session(lead, conn, "the fence of the previous boot has expired");
        }
        if let Some(sent) = fenced {
            self.confirm_later(lead, conn, sent);
        }
        self.send_down(conn, server_message::Kind::HeartbeatAck(v1::HeartbeatAck::default()));
    }

    fn receive_statuses(&mut self, lead: Leadership, conn: u64, batch: v1::StatusBatch) {
        let Some(session) = self.session(lead, conn) else { return };
        for entry in batch.statuses {
            let status = status::from_wire(entry).expect("an agent's report can be read");
            if let Some(desired) = &mut session.desired {
                desired.record_report(status.id, status.state.is_terminal());
            }
            session.pending.insert(status.id, status);
        }
        session.acks.push(batch.batch);
        self.propose_statuses(lead, conn);
    }

    fn propose_statuses(&mut self, lead: Leadership, conn: u64) {
        let Some(session) = self.session(lead, conn) else { return };
        let Some(generation) = session.generation else { return };
        if session.in_flight.is_some() || session.acks.is_empty() {
            return;
        }
        let node = session.node;
        session.in_flight = Some(std::mem::take(&mut session.acks));
        let statuses = std::mem::take(&mut session.pending).into_values().collect();
        let kind = Kind::AllocStatus { node, generation, statuses };
        self.propose(lead, Proposer::Status(conn), kind, RequestId(0));
    }

    pub fn status_answered(&mut self, lead: Leadership, conn: u64, outcome: Option<Outcome>) {
        let Some(session) = self.session(lead, conn) else { return };
        let batches = session.in_flight.take().unwrap_or_default();
        match outcome {
            Some(Outcome::Rejected(_)) => self.end_session(lead, conn, "status reports were rejected"),
            // The agent resends unacknowledged reports.
            None => self.propose_statuses(lead, conn),
            Some(_) => {
                for batch in batches {
                    self.send_down(conn, server_message::Kind::StatusAck(v1::StatusAck { batch }));
                }
                self.propose_statuses(lead, conn);
            }
        }
    }

    /// Sends increments to the sessions of the changed nodes.
    pub fn update_sessions(&mut self, lead: Leadership, touches: Touches) {
        let Some(leader) = self.leader(lead) else { return };
        let touches: BTreeMap<NodeId, Touched> = touches.into_iter().collect();
        let of = |entry: &Session| touches.get(&entry.node).cloned();
        let sessions = leader.sessions.iter().filter_map(|(conn, entry)| Some((*conn, of(entry)?)));
        for (conn, touched) in sessions.collect::<Vec<_>>() {
            self.send_increment(lead, conn, &touched);
        }
    }

    fn send_increment(&mut self, lead: Leadership, conn: u64, touched: &Touched) {
        if !self.is_current(lead, conn) {
            return;
        }
        let Some(leader) = self.leader(lead) else { return };
        let Some(session) = leader.sessions.get_mut(&conn) else { return };
        if leader.view.revision <= session.base {
            return;
        }
        let Some(desired) = &mut session.desired else { return };
        let delta = desired.diff_touched(&leader.view, touched);
        // The session knows of a report before it is committed, so the full diff is comparable only when no
        // report is pending.
        if session.in_flight.is_none() && session.pending.is_empty() {
            let missed = desired.clone().diff(&leader.view);
            if !missed.is_empty() {
                let message = format!("the touched set of {:?} is incomplete: {missed:?}", session.node);
                self.record_violation("touched_set", message);
                return;
            }
        }
        if delta.is_empty() {
            return;
        }
        let base = std::mem::replace(&mut session.base, leader.view.revision);
        for kind in message::increment(&leader.view, base, delta) {
            self.send_down(conn, kind);
        }
    }

    fn send_complete_set(&mut self, lead: Leadership, conn: u64) {
        if !self.is_current(lead, conn) {
            return;
        }
        let Some(leader) = self.leader(lead) else { return };
        let Some(session) = leader.sessions.get_mut(&conn) else { return };
        let Some(desired) = &mut session.desired else { return };
        let delta = desired.diff(&leader.view);
        session.base = leader.view.revision;
        for kind in message::complete(&leader.view, delta) {
            for part in self.maybe_split(kind) {
                self.send_down(conn, part);
            }
        }
    }

    /// Randomly splits a complete set in two, as the production code does with large sets.
    fn maybe_split(&mut self, kind: server_message::Kind) -> Vec<server_message::Kind> {
        match kind {
            server_message::Kind::Complete(mut set)
                if set.assignments.len() > 1 && self.rng.net.chance(300) =>
            {
                let rest = set.assignments.split_off(set.assignments.len() / 2);
                let second = v1::CompleteSet { assignments: rest, released: Vec::new(), ..set.clone() };
                set.more = true;
                [set, second].map(server_message::Kind::Complete).into()
            }
            whole => vec![whole],
        }
    }
}
