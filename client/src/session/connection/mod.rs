//! A session with the leader, and the loop that reconnects whenever it ends.

mod failover;

use std::sync::Arc;
use std::time::Duration;

use client_core::assignments::{self, Position, position_from_wire, position_to_wire};
use futures::TryFutureExt as _;
use proto::ids::ClusterEpoch;
use proto::model::NodeIdentity;
use proto::time::BootTime;
use proto::wire::v1::agent_message::Kind as Up;
use proto::wire::v1::server_message::Kind as Down;
use proto::wire::v1::{self, ServerMessage};
use proto::wire::{WIRE_VERSION, agent};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;
use tracing::Instrument as _;

use self::failover::{RESPONSE_GRACE, find_successor};
use super::address::NodeAddress;
use super::apply::Update;
use super::dial::Dialer;
use super::disconnect::Disconnect;
use super::heartbeat::{self, Schedule};
use super::known_servers::KnownServers;
use super::leader_search::find_leader;
use super::route::ServerSelector;
use super::task_ops::TaskOps;
use super::uplink::{Uplink, uplink};
use super::{apply, exec, logs, report, rpc};
use crate::clock::Clock;
use crate::node::Observations;
use crate::runner::allocs::manager;
use crate::runner::allocs::outbox::Outbox;
use crate::store::standing::Standing;

/// Timeout of a registration. It goes through the Raft log and may wait for a new leader.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after a refused registration. The alert about a duplicate stays open while the attempts continue.
const ADMISSION_RETRY: Duration = Duration::from_secs(2);

/// Capacity of the queue of server messages. Applying them writes to disk; heartbeat acknowledgements are
/// delayed only when the queue is full.
const APPLY_QUEUE: usize = 16;

const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub struct SessionContext {
    /// The node's identity. A change triggers a new registration.
    pub identity: watch::Receiver<NodeIdentity>,
    pub address: Arc<NodeAddress>,
    pub standing: Arc<Standing>,
    /// Receives the IDs of the nodes whose name this node has taken over.
    pub replaced: watch::Sender<Vec<u64>>,
    pub dialer: Dialer,
    pub servers: KnownServers,
    pub manager: manager::Handle,
    pub outbox: Arc<Outbox>,
    /// External services and node conditions to report.
    pub monitored: Observations,
    pub clock: Clock,
    pub ops: Arc<TaskOps>,
    /// Ends the session and stops reconnecting.
    pub cancel: CancellationToken,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkStatus {
    /// The server with which the agent is registered, if any.
    pub server: Option<String>,
    /// The reason that the last session or connection attempt ended.
    pub last_error: Option<String>,
    /// Whether the current registration has notified the servers that the agent is shutting down.
    pub is_leaving: bool,
}

/// Maintains a session with the leader until the agent stops. No error of a session ends the attempts to reconnect,
/// because an agent that runs without them would stay lost.
pub async fn run(context: SessionContext, link: watch::Sender<LinkStatus>) {
    let mut selector = ServerSelector::new(context.servers.all());
    let dial = |server| open_stream(&context.dialer, server);
    let on_disconnect = |selector: &mut ServerSelector, server: &str, reason: Disconnect| {
        report_disconnect(&reason, server, &context.dialer, &link);
        match reason {
            Disconnect::Redirect(leader) => selector.redirected(&leader),
            Disconnect::NodeChanged => {}
            Disconnect::NotAdmitted(_) => selector.succeeded(server, ADMISSION_RETRY * 2),
            Disconnect::Timeout(_) => selector.timed_out(server),
            _ => selector.failed(),
        }
    };
    let sessions = async {
        let mut next = find_leader(&mut selector, dial, on_disconnect).await;
        while let Some((server, stream)) = next {
            let due = watch::Sender::new(Instant::now() + RESPONSE_GRACE);
            let successor = find_successor(&context, &server, stream.leader_epoch, due.subscribe());
            let (reason, successor) = tokio::select! {
                reason = run_session(&context, &server, stream, &mut selector, &link, &due) => (reason, None),
                found = successor => (Disconnect::LeaderReplaced, Some(found)),
            };
            selector.set_servers(context.servers.all());
            match reason {
                reason @ Disconnect::NotAdmitted(_) => {
                    on_disconnect(&mut selector, &server, reason);
                    tokio::time::sleep(ADMISSION_RETRY).await;
                }
                reason => on_disconnect(&mut selector, &server, reason),
            }
            next = match successor {
                Some(found) => Some(found),
                None => find_leader(&mut selector, dial, on_disconnect).await,
            };
        }
    };
    let node = context.identity.borrow().name.clone();
    let span = tracing::error_span!("session", %node);
    context.cancel.run_until_cancelled(sessions).instrument(span).await;
}

/// Logs why there is no session, and publishes the reason in the link status.
fn report_disconnect(reason: &Disconnect, server: &str, dialer: &Dialer, link: &watch::Sender<LinkStatus>) {
    let message = reason.explain();
    match reason {
        Disconnect::NodeChanged | Disconnect::Redirect(_) => tracing::info!(server, "{message}"),
        Disconnect::NotAdmitted(_) if link.borrow().last_error.as_ref() == Some(&message) => {}
        _ => tracing::warn!(server, "no session: {message}"),
    }
    link.send_replace(LinkStatus { last_error: Some(message), ..LinkStatus::default() });
    // A broken connection may hide a certificate rejection, so probe for one.
    if let Disconnect::Refused(error) | Disconnect::Broken(error) = reason
        && error.hint.is_empty()
    {
        let (dialer, server) = (dialer.clone(), server.to_owned());
        let probe = async move {
            if let Some(message) = dialer.certificate_rejection(&server).await {
                tracing::warn!(server, "{message}");
            }
        };
        tokio::spawn(probe.in_current_span());
    }
}

async fn run_session(
    context: &SessionContext,
    server: &str,
    stream: LeaderStream,
    selector: &mut ServerSelector,
    link: &watch::Sender<LinkStatus>,
    due: &watch::Sender<Instant>,
) -> Disconnect {
    context.address.refresh(server).await;
    // Mark these as seen before registering, so that a change during the registration triggers another one.
    let mut identity = context.identity.clone();
    let current_identity = identity.borrow_and_update().clone();
    let mut orphans = context.manager.orphans();
    let reported_orphans = orphans.borrow_and_update().clone();
    let is_leaving = current_identity.leaving.is_some() || current_identity.is_shutting_down();
    let session = match register(context, server, stream, current_identity).await {
        Ok(session) => session,
        Err(reason) => return reason,
    };
    selector.succeeded(server, session.timing.timeout);
    tracing::info!(server, "registered");
    link.send_modify(|link| (link.server, link.is_leaving) = (Some(server.to_owned()), is_leaving));
    tokio::select! {
        served = session.serve(context, server, due) => served.err().unwrap_or(Disconnect::Closed),
        // If the sender is dropped, the value cannot change anymore.
        Ok(()) = identity.changed() => Disconnect::NodeChanged,
        Ok(_) = orphans.wait_for(|current| *current != reported_orphans) => Disconnect::NodeChanged,
    }
}

/// A session that the leader has accepted.
struct Session {
    uplink: Uplink,
    down: Streaming<ServerMessage>,
    timing: Timing,
    /// The newest position that the agent had seen at the registration.
    newest: Position,
}

/// Heartbeat timing. It is a cluster setting and can change during a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Timing {
    heartbeat: Duration,
    /// How long the server may be silent before the agent disconnects.
    timeout: Duration,
}

impl Timing {
    fn new(heartbeat_ms: u64, node_timeout_ms: u64) -> Self {
        let heartbeat = Duration::from_millis(heartbeat_ms).max(MIN_HEARTBEAT_INTERVAL);
        // The next leader waits one node timeout for this node. The agent must time out, back off and find
        // that leader within that time.
        let timeout = Duration::from_millis(node_timeout_ms) * 3 / 4;
        Self { heartbeat, timeout: timeout.max(heartbeat * 3) }
    }
}

/// A stream on which the leader has sent its greeting, before registration.
struct LeaderStream {
    uplink: Uplink,
    down: Streaming<ServerMessage>,
    /// The revision in the greeting.
    hello_revision: u64,
    leader_epoch: u64,
}

async fn open_stream(dialer: &Dialer, server: String) -> Result<LeaderStream, Disconnect> {
    let mut client = dialer.dial(&server).await?;
    let (uplink, outgoing) = uplink();
    let refused = |status: tonic::Status| Disconnect::from_opening_status(&status, dialer);
    let greeting = async {
        let mut down = client.session(dialer.request(outgoing)).await?.into_inner();
        let hello = down.message().await?;
        Ok::<_, tonic::Status>((down, hello))
    };
    let greeting = tokio::time::timeout(REGISTER_TIMEOUT, greeting).await;
    let (down, hello) = greeting.map_err(|_| Disconnect::Timeout(REGISTER_TIMEOUT))?.map_err(refused)?;
    match hello.ok_or(Disconnect::Closed)?.kind {
        Some(Down::Hello(v1::Hello { revision, leader_epoch, .. })) => {
            Ok(LeaderStream { uplink, down, hello_revision: revision, leader_epoch })
        }
        Some(Down::Redirect(redirect)) => Err(Disconnect::Redirect(redirect.leader)),
        _ => Err(Disconnect::Protocol("the first message is neither a greeting nor a redirect")),
    }
}

async fn register(
    context: &SessionContext,
    server: &str,
    stream: LeaderStream,
    identity: NodeIdentity,
) -> Result<Session, Disconnect> {
    let LeaderStream { uplink, mut down, hello_revision, .. } = stream;
    let refused = |status: tonic::Status| Disconnect::from_opening_status(&status, &context.dialer);
    // Collect this only now, so that it includes every allocation that started before the greeting (see
    // `Hello`).
    let registration = context.manager.registration().await.map_err(|_| Disconnect::Stopped)?;
    let register = v1::Register {
        wire: WIRE_VERSION,
        identity: Some(agent::identity_to_wire(&identity)),
        allocs: registration.allocs,
        position: registration.position.map(position_to_wire),
        hello_revision,
        claim: Some(context.standing.claim()),
    };
    uplink.send(Up::Register(register)).await.map_err(|_| Disconnect::Closed)?;
    let response = tokio::time::timeout(REGISTER_TIMEOUT, down.message()).await;
    let response = response.map_err(|_| Disconnect::Timeout(REGISTER_TIMEOUT))?.map_err(refused)?;
    match response.ok_or(Disconnect::Closed)?.kind {
        Some(Down::Registered(registered)) => {
            let server_position = position_from_wire(registered.position)
                .map_err(|_| Disconnect::Protocol("registration response has no position"))?;
            let previous =
                Some(registered.previous_cluster_epoch).filter(|number| *number != 0).map(ClusterEpoch);
            context.manager.handshake(server_position, previous).await.map_err(|_| Disconnect::Stopped)??;
            let timing = Timing::new(registered.heartbeat_ms, registered.node_timeout_ms);
            if registration.position.is_some_and(|known| known.cluster_epoch != server_position.cluster_epoch)
            {
                let follow = context.dialer.clone().follow_restored_ca(server.to_owned()).in_current_span();
                context.ops.tasks.tracker.spawn(context.cancel.clone().run_until_cancelled_owned(follow));
            }
            if !registered.replaced_nodes.is_empty() {
                context.replaced.send_replace(registered.replaced_nodes);
            }
            let earlier = registered.earlier_executors;
            context.manager.check_earlier_executors(earlier).await.map_err(|_| Disconnect::Stopped)?;
            let accepted = assignments::accept_position(registration.position, server_position, previous);
            Ok(Session { uplink, down, timing, newest: accepted.unwrap_or(server_position) })
        }
        Some(Down::Refused(refused)) => {
            context.manager.refuse(refused.duplicate()).await.map_err(|_| Disconnect::Stopped)?;
            if let Some(Ok(stops)) = refused.stops.map(assignments::complete_from_wire) {
                context.manager.apply(stops, None).await.map_err(|_| Disconnect::Stopped)?;
            }
            if refused.must_enroll {
                // A purged node must not keep the keys of the routes.
                context.ops.tasks.catalog.apply(vec![proto::catalog::Change::Ingress(None)]);
            }
            let enrolled = if refused.must_enroll { context.dialer.reenroll(server).await } else { None };
            Err(match enrolled {
                Some(Ok(())) => Disconnect::NodeChanged,
                Some(Err(error)) => {
                    let message = refused.message;
                    Disconnect::NotAdmitted(format!("{message}; its current join token failed: {error}"))
                }
                None => Disconnect::NotAdmitted(refused.message),
            })
        }
        Some(Down::Redirect(redirect)) => Err(Disconnect::Redirect(redirect.leader)),
        _ => Err(Disconnect::Protocol("unexpected response to a registration")),
    }
}

impl Session {
    /// Starts the tasks that send heartbeats and reports, and the task that applies the servers' updates.
    fn spawn_background(
        &self,
        context: &SessionContext,
        schedule: watch::Receiver<Schedule>,
        messages: mpsc::Receiver<Update>,
    ) -> JoinSet<()> {
        let mut background = JoinSet::new();
        let tasks = &context.ops.tasks;
        let uplink = &self.uplink;
        background.spawn(heartbeat::run(uplink.clone(), context.clock, schedule));
        let apply = apply::run(context.manager.clone(), tasks.clone(), self.newest, uplink.clone(), messages);
        // An aborted task is dropped later. The agent's stop must wait for those that keep the data directory locked.
        background.spawn(tasks.tracker.track_future(apply.in_current_span()));
        background.spawn(report::monitored(context.monitored.watch(), uplink.clone()));
        background.spawn(report::traffic(tasks.traffic.clone(), uplink.clone()));
        background.spawn(report::statuses(context.outbox.clone(), uplink.clone(), context.clock));
        background
    }

    /// Receives server messages until the stream ends. Slow work runs in background tasks, which end with the
    /// session. Keeps `due` at the time by which the next heartbeat should be acknowledged.
    async fn serve(
        mut self,
        context: &SessionContext,
        server: &str,
        due: &watch::Sender<Instant>,
    ) -> Result<(), Disconnect> {
        let (updates, messages) = mpsc::channel(APPLY_QUEUE);
        let mut fence = context.manager.fence();
        let schedule = watch::Sender::new(Schedule::new(self.timing.heartbeat, *fence.borrow_and_update()));
        let mut background = self.spawn_background(context, schedule.subscribe(), messages);
        let tasks = &context.ops.tasks;
        let uplink = &self.uplink;
        let mut last_message = Instant::now();
        loop {
            while background.try_join_next().is_some() {}
            let message = tokio::select! {
                message = tokio::time::timeout_at(last_message + self.timing.timeout, self.down.message()) => message,
                // If the sender is dropped, the value cannot change anymore.
                Ok(()) = fence.changed() => {
                    schedule.send_replace(Schedule::new(self.timing.heartbeat, *fence.borrow_and_update()));
                    continue;
                }
            };
            let message = message
                .map_err(|_| Disconnect::Timeout(self.timing.timeout))?
                .map_err(|status| Disconnect::from_status(&status))?;
            last_message = Instant::now();
            let Some(message) = message else { return Ok(()) };
            let next_ack = message.kind.as_ref().and_then(|kind| schedule.borrow().next_ack_after(kind));
            if let Some(interval) = next_ack {
                due.send_replace(last_message + interval + RESPONSE_GRACE);
            }
            let invalid = |_| Disconnect::Protocol("assignment set has no position");
            // The task that applies the updates ends if the server has closed the stream, which may have unread messages.
            let queue = |update| updates.send(update).map_err(|_| Disconnect::Closed);
            match message.kind {
                Some(Down::Complete(set)) => {
                    let set = assignments::complete_from_wire(set).map_err(invalid)?;
                    queue(Update::Assignments(set)).await?;
                }
                Some(Down::Increment(increment)) => {
                    let increment = assignments::increment_from_wire(increment).map_err(invalid)?;
                    queue(Update::Assignments(increment)).await?;
                }
                Some(Down::Catalog(part)) => queue(Update::Catalog(part)).await?,
                Some(Down::FenceAck(ack)) => {
                    queue(Update::Confirmed(BootTime(ack.boottime_ms), ack.withheld)).await?;
                }
                Some(Down::StatusAck(ack)) => context.outbox.acknowledge(ack.batch),
                Some(Down::OpenLogs(request)) => {
                    let ticket = request.ticket;
                    let serve = logs::serve(context.clone(), server.to_owned(), request).in_current_span();
                    let connection = rpc::serve_connection(uplink.clone(), ticket, serve);
                    background.spawn(tasks.tracker.track_future(connection));
                }
                Some(Down::OpenExec(request)) => {
                    // The command is not tied to this session. It has its own connection and survives a
                    // leader change.
                    let ticket = request.ticket;
                    let serve = exec::serve(context.clone(), server.to_owned(), request).in_current_span();
                    tasks.tracker.spawn(rpc::serve_connection(uplink.clone(), ticket, serve));
                }
                Some(Down::Request(request)) => rpc::serve(&context.ops, uplink, request),
                Some(Down::Redirect(redirect)) => return Err(Disconnect::Redirect(redirect.leader)),
                Some(Down::HeartbeatAck(ack)) => {
                    self.timing = Timing::new(ack.heartbeat_ms, ack.node_timeout_ms);
                    let new = Schedule::new(self.timing.heartbeat, *fence.borrow());
                    schedule.send_if_modified(|old| std::mem::replace(old, new) != new);
                    remember_servers(context, ack.servers);
                }
                // `None` is a message kind that a newer server has added.
                Some(Down::Registered(_) | Down::Refused(_) | Down::Hello(_)) | None => {}
            }
        }
    }
}

fn remember_servers(context: &SessionContext, servers: Vec<String>) {
    // Without TLS there is only one server, and the token must not be sent to any other address.
    if context.dialer.uses_tls()
        && let Some(store) = context.servers.report(servers)
    {
        context.ops.tasks.tracker.spawn_blocking(store);
    }
}

#[cfg(test)]
mod tests;
