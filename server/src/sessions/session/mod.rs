//! One agent's control stream: registration, heartbeats, desired allocations and status reports.
//!
//! The session ends when the node is marked down, when the node starts a newer session, or when this server
//! loses leadership. An agent that reads too slowly is disconnected.

mod admit;
mod fence_renewal;
mod ingress;
pub mod message;
mod register;

use std::net::IpAddr;
use std::pin::pin;

use pki::CertificateInfo;
use proto::error::Error;
use proto::ids::{Generation, LeaderEpoch, NodeId, Revision};
use proto::model::MonitoredResource;
use proto::wire::monitored;
use proto::wire::v1::{self, agent_message, server_message};
use server_core::catalog::Rows;
use server_core::state::{MAX_MONITORED_PER_NODE, State, Touched};
use tonic::{Status, Streaming};

use super::Hub;
use super::desired::DesiredSet;
use super::hub::{Outgoing, SessionHandle};
use super::inbox::{self, Inbox, ReportOutcome};
use super::node_time::NodeClock;
use fence_renewal::{FenceHeartbeat, FenceRenewal};
use proto::encoding::encode;

/// While this many messages are queued for an agent, changes of the catalog wait and are merged.
const CATALOG_QUEUE_LIMIT: usize = 16;

pub(super) enum SessionEnd {
    /// The agent disconnected or reads too slowly.
    Disconnected,
    NotLeader,
    /// The session ends with this error, and the agent reconnects.
    Status(Status),
}

impl SessionEnd {
    fn reason(&self) -> &str {
        match self {
            Self::Disconnected => "the agent disconnected",
            Self::NotLeader => "this server is not the leader",
            Self::Status(status) => status.message(),
        }
    }
}

impl From<Error> for SessionEnd {
    fn from(error: Error) -> Self {
        Self::Status(error.into())
    }
}

/// Serves a session until it ends. `certified` is the identity in the agent's certificate, or `None` without
/// TLS.
pub(super) async fn run(
    hub: Hub,
    certified: Option<CertificateInfo>,
    source: Option<IpAddr>,
    inbound: Streaming<v1::AgentMessage>,
    out: Outgoing,
) {
    let closing = hub.shared.closing.clone();
    let served = async {
        match register::open(&hub, certified, source, inbound, &out).await {
            Ok(session) => {
                tracing::debug!(node_id = %session.node, source = source.map(tracing::field::display), "agent registered");
                session.serve().await
            }
            Err(end) => end,
        }
    };
    let end = closing.run_until_cancelled(served).await;
    // A stopping server also loses leadership. Report the shutdown to the agent, since that is the cause.
    let end = end.filter(|_| !closing.is_cancelled());
    let end = end.unwrap_or_else(|| SessionEnd::Status(Status::unavailable("the server is stopping")));
    tracing::debug!(reason = end.reason(), "session ended");

    // If the queue is full, the agent is not reading, and closing the stream is enough.
    match end {
        SessionEnd::Disconnected => {}
        SessionEnd::NotLeader => drop(out.try_send(Ok(message::redirect(&hub)))),
        SessionEnd::Status(status) => drop(out.try_send(Err(status))),
    }
}

/// A registered agent.
struct Session {
    hub: Hub,
    inbound: Streaming<v1::AgentMessage>,
    out: Outgoing,
    node: NodeId,
    /// The hash of the key in the agent's certificate. `None` without TLS.
    key: Option<[u8; 32]>,
    generation: Generation,
    leader_epoch: LeaderEpoch,
    entry: SessionHandle,
    desired: DesiredSet,
    inbox: Inbox,
    /// The revision of the last complete set or increment that was sent.
    base: Revision,
    /// The catalog that was sent last.
    catalog: Rows,
    ingress: Option<ingress::SentIngress>,
    /// Whether a change of the catalog waits for room in the queue. The next heartbeat tries again.
    is_catalog_deferred: bool,
    /// The last revision at which this session was validated. Heartbeats skip the check while the revision is
    /// unchanged.
    checked: Revision,
    /// Heartbeats that are waiting for a fence renewal.
    fences: FenceRenewal,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.hub.remove_session(self.node, self.generation);
    }
}

impl Session {
    async fn serve(mut self) -> SessionEnd {
        let (leader_epoch, mut epochs) = (self.leader_epoch, self.hub.cluster().leader_epochs());
        // Create these futures once. Thousands of sessions share the same waiter list, and registering again
        // for each message is costly.
        let mut epoch_ended = pin!(epochs.wait_for(|now| *now != Some(leader_epoch)));
        let mut closed = pin!(self.entry.close.clone().cancelled_owned());
        loop {
            let step = tokio::select! {
                message = self.inbound.message() => match message {
                    Ok(Some(message)) => self.handle(message),
                    Ok(None) | Err(_) => Err(SessionEnd::Disconnected),
                },
                (touched, state) = self.entry.changes.take() => self.send_changes(&touched, &state),
                () = self.entry.catalog_changed.notified() => self.offer_catalog(),
                outcome = self.inbox.outcome() => self.acknowledge(outcome),
                fence_heartbeat = self.fences.confirmed() => self.renew_fences(&fence_heartbeat),
                () = &mut closed => Err(superseded().into()),
                _ = &mut epoch_ended => Err(SessionEnd::NotLeader),
            };
            if let Err(end) = step {
                return end;
            }
        }
    }

    fn handle(&mut self, message: v1::AgentMessage) -> Result<(), SessionEnd> {
        let clock = NodeClock::new(message.wall_ms, self.hub.cluster().now());
        if let Some(offset_ms) = clock.offset_ms {
            self.hub.cluster().skew().record_node(self.node, offset_ms);
        }
        match message.kind {
            Some(agent_message::Kind::Heartbeat(heartbeat)) => self.heartbeat(&heartbeat)?,
            Some(agent_message::Kind::Status(batch)) => self.handle_status(batch, clock)?,
            Some(agent_message::Kind::NeedComplete(_)) => {
                self.desired.reset();
                self.catalog = Rows::default();
                self.send_complete_set()?;
            }
            Some(agent_message::Kind::Response(answer)) => {
                self.hub.shared.calls.complete(self.node, self.generation, answer)
            }
            Some(agent_message::Kind::Register(_)) => {
                return Err(Error::invalid("an agent registers once per session").into());
            }
            Some(agent_message::Kind::Monitored(report)) => self.handle_monitored(report, clock),
            Some(agent_message::Kind::Traffic(report)) => self.handle_traffic(&report),
            // Ignore messages of a newer agent that this version does not know.
            None => {}
        }
        Ok(())
    }

    /// Keeps the resources that fit into one command and whose kind this version knows. A resource can affect
    /// only the allocations of its own node.
    fn handle_monitored(&self, report: v1::MonitoredResources, clock: NodeClock) {
        let (state, mut room) = (self.hub.cluster().snapshot(), inbox::STATUS_BYTES_MAX / 2);
        let fits = |resource: &MonitoredResource| {
            room.checked_sub(encode(resource).len()).map(|left| room = left).is_some()
        };
        let all =
            report.all.into_iter().take(MAX_MONITORED_PER_NODE).flat_map(monitored::from_wire).filter(fits);
        let all = all.map(|mut resource| {
            resource.allocs.retain(|id| state.allocs.get(*id).is_none_or(|alloc| alloc.node == self.node));
            clock.convert_resource(resource)
        });
        self.hub.monitored().put(self.node, self.generation, all.collect());
    }

    fn heartbeat(&mut self, heartbeat: &v1::Heartbeat) -> Result<(), SessionEnd> {
        let state = self.hub.cluster().snapshot();
        if state.revision != self.checked {
            self.check(&state)?;
            self.checked = state.revision;
        }
        self.hub.shared.leases.renew(&state, self.node, self.generation);
        if state.must_register_again(self.node, self.hub.cluster().now()) {
            return Err(
                Error::conflict("the fence of the previous boot has expired; registering again").into()
            );
        }
        if let Some(usage) = heartbeat.usage {
            self.hub.cluster().usage().record(self.node, usage);
        }
        if heartbeat.fenced {
            self.fences.begin(self.hub.cluster(), heartbeat.boottime_ms);
        }
        let ack = message::heartbeat_ack(&self.hub, &state, heartbeat.boottime_ms);
        self.send(server_message::Kind::HeartbeatAck(ack))?;
        if self.is_catalog_deferred { self.offer_catalog() } else { Ok(()) }
    }

    /// Renews the node's fences from a confirmed heartbeat. The renewal is recorded before it is sent.
    fn renew_fences(&mut self, fence_heartbeat: &FenceHeartbeat) -> Result<(), SessionEnd> {
        let is_current = || self.check(&self.hub.cluster().snapshot()).is_ok();
        let state = self.hub.cluster().snapshot();
        let inherited = state.nodes.get(&self.node).into_iter().flat_map(|node| &node.inherited);
        match self.hub.shared.leases.acknowledge(self.node, fence_heartbeat.arrived, is_current) {
            true => self.send(server_message::Kind::FenceAck(v1::FenceAck {
                boottime_ms: fence_heartbeat.boottime_ms,
                withheld: inherited.map(|id| id.0).collect(),
            })),
            // The session is no longer valid. The next heartbeat ends it with the reason.
            false => Ok(()),
        }
    }

    fn handle_status(&mut self, batch: v1::StatusBatch, clock: NodeClock) -> Result<(), SessionEnd> {
        let reports: Result<Vec<_>, _> = batch.statuses.into_iter().map(inbox::read).collect();
        let mut reports = reports.map_err(|bad| Error::invalid(bad.to_string()))?;
        for (status, _) in &mut reports {
            clock.convert_status(status);
            self.desired.record_report(status.id, status.state.is_terminal());
        }
        if self.desired.reported_count() > inbox::STATUSES_PENDING {
            let message = "the agent reports more allocations than a node can have";
            return Err(Error::invalid(message).into());
        }
        let taken = self.inbox.accept(batch.batch, reports);
        taken.map_err(|overflow| Error::unavailable(overflow.to_string()).into())
    }

    fn acknowledge(&mut self, outcome: ReportOutcome) -> Result<(), SessionEnd> {
        match outcome {
            // Acknowledgments are cumulative, so send only the highest. A thousand batches may complete at
            // once after a log stall.
            ReportOutcome::Acks(batches) => {
                let Some(batch) = batches.into_iter().max() else { return Ok(()) };
                self.send(server_message::Kind::StatusAck(v1::StatusAck { batch }))
            }
            ReportOutcome::Refused(refusal) => Err(Error::from(refusal).into()),
            ReportOutcome::NotLeader => Err(SessionEnd::NotLeader),
        }
    }

    /// Sends what was touched since the last set or increment.
    fn send_changes(&mut self, touched: &Touched, state: &State) -> Result<(), SessionEnd> {
        self.check(state)?;
        if state.revision <= self.base {
            return Ok(());
        }
        let mut delta = self.desired.diff_touched(state, touched);
        self.hub.secret_store().fill(state, self.node, &mut delta.assignments);
        if delta.is_empty() {
            return Ok(());
        }
        self.send_catalog(state)?;
        let base = std::mem::replace(&mut self.base, state.revision);
        message::increment(state, base, delta).into_iter().try_for_each(|kind| self.send(kind))
    }

    fn send_complete_set(&mut self) -> Result<(), SessionEnd> {
        let state = self.hub.cluster().snapshot();
        self.check(&state)?;
        let mut delta = self.desired.diff(&state);
        self.hub.secret_store().fill(&state, self.node, &mut delta.assignments);
        self.base = state.revision;
        self.send_catalog(&state)?;
        message::complete(&state, delta).into_iter().try_for_each(|kind| self.send(kind))
    }

    /// Sends the changes of the catalog, unless the agent is behind with reading.
    fn offer_catalog(&mut self) -> Result<(), SessionEnd> {
        self.is_catalog_deferred = self.out.max_capacity() - self.out.capacity() >= CATALOG_QUEUE_LIMIT;
        if self.is_catalog_deferred {
            return Ok(());
        }
        let state = self.hub.cluster().snapshot();
        self.check(&state)?;
        self.send_catalog(&state)
    }

    /// Sends the changes of the catalog up to `state`. They precede all assignments, so that a task finds the names of its job.
    fn send_catalog(&mut self, state: &State) -> Result<(), SessionEnd> {
        let (rows, position) = self.hub.shared.catalog.at_least(state);
        let mut updates = rows.updates_since(&self.catalog);
        updates.extend(self.ingress_updates(state, &rows));
        self.catalog = rows;
        message::catalog(position, updates).into_iter().try_for_each(|kind| self.send(kind))
    }

    /// Checks that the leader epoch is unchanged, the node is up and has the same key, and this is its current session.
    fn check(&self, state: &State) -> Result<(), SessionEnd> {
        if state.leader_epoch.map(|record| record.epoch) != Some(self.leader_epoch) {
            return Err(SessionEnd::NotLeader);
        }
        check_key(state, self.node, self.key)?;
        match state.nodes.get(&self.node).filter(|node| node.generation == self.generation) {
            Some(node) if node.is_up() => Ok(()),
            Some(_) => Err(Error::conflict(
                "this node missed its heartbeats and was marked as lost; it must register again",
            )
            .into()),
            None => Err(superseded().into()),
        }
    }

    fn send(&self, kind: server_message::Kind) -> Result<(), SessionEnd> {
        let sent = self.out.try_send(Ok(v1::ServerMessage { kind: Some(kind) }));
        sent.map_err(|_| {
            tracing::warn!("disconnecting an agent that is not reading its messages");
            SessionEnd::Disconnected
        })
    }
}

/// Rejects a certificate that a later enrollment of its node has replaced.
fn check_key(state: &State, node: NodeId, key: Option<[u8; 32]>) -> Result<(), Error> {
    key.and_then(|key| state.reject_replaced_key(node, &key))
        .map_or(Ok(()), |rejection| Err(rejection.into()))
}

fn superseded() -> Error {
    Error::conflict("a newer session of this node has started")
}
