//! One agent's control stream: registration, heartbeats, desired allocations and status reports.
//!
//! The session ends when the node is marked down, when the node starts a newer session, or when this server
//! loses leadership. An agent that reads too slowly is disconnected.

mod fence_renewal;
pub mod message;
mod register;

use std::pin::pin;

use pki::Member;
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{AllocId, Generation, NodeId, Reign, Revision};
use proto::model::Liveness;
use proto::wire::neighbour;
use proto::wire::v1::{self, agent_message, server_message};
use server_core::state::{NEIGHBOURS_PER_NODE, State, Touched};
use tonic::{Status, Streaming};

use super::Hub;
use super::desired::DesiredSet;
use super::hub::{Outgoing, SessionHandle};
use super::inbox::{self, Inbox, Settled};
use fence_renewal::{FenceHeartbeat, FenceRenewal};

/// Why a session ended.
pub(super) enum End {
    /// The agent went away, or reads too slowly to be told.
    Gone,
    /// Another server leads, or none.
    NotLeading,
    /// The agent is told why and comes back.
    Status(Status),
}

impl From<Error> for End {
    fn from(error: Error) -> Self {
        Self::Status(error.into())
    }
}

/// Serves a session until it ends. `shown` is the member that the agent has proven to be; none: there is no TLS.
pub(super) async fn run(
    hub: Hub,
    shown: Option<Member>,
    inbound: Streaming<v1::AgentMessage>,
    out: Outgoing,
) {
    let closing = hub.closing().clone();
    let served = async {
        match register::open(&hub, shown, inbound, &out).await {
            Ok(session) => session.serve().await,
            Err(end) => end,
        }
    };
    let end = closing.run_until_cancelled(served).await;
    // A stopping server gives up its reign too, and the agent is to hear the reason rather than its consequence.
    let end = end.filter(|_| !closing.is_cancelled());
    let end = end.unwrap_or_else(|| End::Status(Status::unavailable("the server is stopping")));
    // With a full queue nobody reads, and the closed stream says the same.
    match end {
        End::Gone => {}
        End::NotLeading => drop(out.try_send(Ok(message::redirect(&hub)))),
        End::Status(status) => drop(out.try_send(Err(status))),
    }
}

/// A registered agent.
struct Session {
    hub: Hub,
    inbound: Streaming<v1::AgentMessage>,
    out: Outgoing,
    node: NodeId,
    generation: Generation,
    reign: Reign,
    entry: SessionHandle,
    wanted: DesiredSet,
    inbox: Inbox,
    /// The revision of the last set or increment sent.
    base: Revision,
    /// The last one that is known to know this session: in a quiet cluster a heartbeat need not look at it again.
    checked: Revision,
    /// Heartbeats that ask for an acknowledgement to fences.
    fences: FenceRenewal,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.hub.remove_session(self.node, self.generation);
    }
}

impl Session {
    async fn serve(mut self) -> End {
        let (reign, mut reigns) = (self.reign, self.hub.cluster().reigns());
        // Thousands of sessions wait in the same list: who is in it stays, instead of leaving and coming back with each message.
        let mut reigned = pin!(reigns.wait_for(|now| *now != Some(reign)));
        let mut closed = pin!(self.entry.close.clone().cancelled_owned());
        loop {
            let step = tokio::select! {
                message = self.inbound.message() => match message {
                    Ok(Some(message)) => self.handle(message),
                    Ok(None) | Err(_) => Err(End::Gone),
                },
                (touched, state) = self.entry.changes.taken() => self.send_changes(&touched, &state),
                settled = self.inbox.settled() => self.acknowledge(settled),
                beat = self.fences.confirmed() => self.renew_fences(&beat),
                () = &mut closed => Err(superseded().into()),
                _ = &mut reigned => Err(End::NotLeading),
            };
            if let Err(end) = step {
                return end;
            }
        }
    }

    fn handle(&mut self, message: v1::AgentMessage) -> Result<(), End> {
        match message.kind {
            Some(agent_message::Kind::Heartbeat(heartbeat)) => self.heartbeat(&heartbeat),
            Some(agent_message::Kind::Status(batch)) => self.take_in(batch),
            Some(agent_message::Kind::NeedComplete(_)) => {
                self.wanted.start_over();
                self.send_complete_set()
            }
            Some(agent_message::Kind::Answer(answer)) => {
                self.hub.calls().settle(self.node, self.generation, answer);
                Ok(())
            }
            Some(agent_message::Kind::Register(_)) => {
                Err(Error::new(ErrorKind::Invalid, "an agent registers once per session").into())
            }
            Some(agent_message::Kind::Stale(stale)) => {
                let state = self.hub.cluster().snapshot();
                // An agent has no say in what runs elsewhere.
                let is_own = |id: &AllocId| state.allocs.get(*id).is_some_and(|it| it.node == self.node);
                let stale = stale.alloc_ids.into_iter().map(AllocId).filter(is_own).collect();
                self.hub.turns().put(self.node, self.generation, stale);
                Ok(())
            }
            Some(agent_message::Kind::Neighbours(said)) => {
                // Those of a kind that this version does not know are none of its business.
                let all = said.all.into_iter().take(NEIGHBOURS_PER_NODE).map(neighbour::from_wire);
                self.hub.neighbours().put(self.node, self.generation, all.flatten().collect());
                Ok(())
            }
            // A newer agent may say what this version does not know.
            None => Ok(()),
        }
    }

    fn heartbeat(&mut self, heartbeat: &v1::Heartbeat) -> Result<(), End> {
        let state = self.hub.cluster().snapshot();
        if state.revision != self.checked {
            self.check(&state)?;
            self.checked = state.revision;
        }
        self.hub.leases().renew(&state, self.node, self.generation);
        if heartbeat.fenced {
            self.fences.begin(self.hub.cluster(), heartbeat.boottime_ms);
        }
        self.send(server_message::Kind::HeartbeatAck(message::heartbeat_ack(&state, heartbeat.boottime_ms)))
    }

    /// Tells the agent that the fences of its allocations hold on from a heartbeat. Noted before it is sent.
    fn renew_fences(&mut self, beat: &FenceHeartbeat) -> Result<(), End> {
        let is_current = || self.check(&self.hub.cluster().snapshot()).is_ok();
        match self.hub.leases().acknowledge(self.node, beat.arrived, is_current) {
            true => self.send(server_message::Kind::FenceAck(v1::FenceAck { boottime_ms: beat.boottime_ms })),
            // The next heartbeat is told why.
            false => Ok(()),
        }
    }

    fn take_in(&mut self, batch: v1::StatusBatch) -> Result<(), End> {
        let reports: Result<Vec<_>, _> = batch.statuses.into_iter().map(inbox::read).collect();
        let reports = reports.map_err(|bad| Error::new(ErrorKind::Invalid, bad.to_string()))?;
        for (status, _) in &reports {
            self.wanted.reported(status.id, status.state.has_ended());
        }
        let taken = self.inbox.accept(batch.batch, reports);
        taken.map_err(|overflow| Error::new(ErrorKind::Unavailable, overflow.to_string()).into())
    }

    fn acknowledge(&mut self, settled: Settled) -> Result<(), End> {
        match settled {
            // The newest number answers for all before it: after a stall of the log a thousand may have settled at once.
            Settled::Acks(batches) => batches
                .into_iter()
                .max()
                .map_or(Ok(()), |batch| self.send(server_message::Kind::StatusAck(v1::StatusAck { batch }))),
            Settled::Refused(refusal) => Err(Error::from(refusal).into()),
            Settled::NotLeading => Err(End::NotLeading),
        }
    }

    /// Sends what was touched since the last set or increment.
    fn send_changes(&mut self, touched: &Touched, state: &State) -> Result<(), End> {
        self.check(state)?;
        if state.revision <= self.base {
            return Ok(());
        }
        let delta = self.wanted.diff_touched(state, touched);
        if delta.is_empty() {
            return Ok(());
        }
        let base = std::mem::replace(&mut self.base, state.revision);
        message::increment(state, base, delta).into_iter().try_for_each(|kind| self.send(kind))
    }

    /// Sends the complete set.
    fn send_complete_set(&mut self) -> Result<(), End> {
        let state = self.hub.cluster().snapshot();
        self.check(&state)?;
        let delta = self.wanted.diff(&state);
        self.base = state.revision;
        message::complete(&state, delta).into_iter().try_for_each(|kind| self.send(kind))
    }

    /// Makes sure that the state still knows this session.
    fn check(&self, state: &State) -> Result<(), End> {
        if state.reign.map(|record| record.reign) != Some(self.reign) {
            return Err(End::NotLeading);
        }
        match state.nodes.get(&self.node).filter(|node| node.generation == self.generation) {
            Some(node) if node.liveness == Liveness::Up => Ok(()),
            Some(_) => Err(conflict(
                "this node did not answer in time and is taken for lost: it must register again",
            )
            .into()),
            None => Err(superseded().into()),
        }
    }

    fn send(&self, kind: server_message::Kind) -> Result<(), End> {
        let sent = self.out.try_send(Ok(v1::ServerMessage { kind: Some(kind) }));
        sent.map_err(|_| {
            tracing::warn!(node = %self.node, "the agent does not read what it is sent and is disconnected");
            End::Gone
        })
    }
}

fn superseded() -> Error {
    conflict("a newer session of this node has begun")
}

fn conflict(message: &str) -> Error {
    Error::new(ErrorKind::Conflict, message)
}
