//! One session with the servers, and the loop that always wants one.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client_core::assignments::{self, position_from_wire, position_to_wire};
use proto::ids::Incarnation;
use proto::model::NodeIdentity;
use proto::time::BootTime;
use proto::wire::v1::agent_message::Kind as Up;
use proto::wire::v1::server_message::Kind as Down;
use proto::wire::v1::{self, ServerMessage};
use proto::wire::{WIRE_VERSION, agent};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;

use super::dial::Way;
use super::follow::News;
use super::heartbeat::{self, Schedule};
use super::over::Over;
use super::reach::Reach;
use super::route::Route;
use super::search::search;
use super::uplink::{Uplink, uplink};
use super::{ask, exec, follow, logs, neighbours, report, stale};
use crate::clock::Clock;
use crate::node::Observations;
use crate::runner::allocs::manager;
use crate::runner::allocs::outbox::Outbox;
use crate::runner::allocs::template_restarts::PendingRestarts;

/// Timeout of a registration. It goes through the Raft log and may wait for a new leader.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(10);

/// Capacity of the queue of server messages. Applying them writes to disk; heartbeat acknowledgements are
/// delayed only when the queue is full.
const FOLLOW_QUEUE: usize = 16;

/// Maximum number of concurrent log streams. Each one uses a connection.
const LOG_STREAMS_MAX: usize = 32;

/// The least time between heartbeats that a server can ask for.
const HEARTBEAT_LEAST: Duration = Duration::from_millis(10);

/// What sessions need.
#[derive(Clone)]
pub struct Needs {
    /// Who this node is; a change is told to the servers at once.
    pub identity: watch::Receiver<NodeIdentity>,
    /// How servers are reached.
    pub way: Way,
    /// Follows orders.
    pub manager: manager::Handle,
    /// Has what is to be reported.
    pub outbox: Arc<Outbox>,
    /// Has what waits for a restart.
    pub stale: Arc<PendingRestarts>,
    /// Has what runs beside the servers' work.
    pub neighbours: Observations,
    /// Where time comes from.
    pub clock: Clock,
    /// Reaches running tasks for servers.
    pub reach: Arc<Reach>,
    /// The folder of all allocations, for logs.
    pub allocs: PathBuf,
    /// Ends all sessions.
    pub cancel: CancellationToken,
}

/// How the connection to the servers is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// The server that has this agent registered.
    pub server: Option<String>,
    /// Why there is none, or was none before.
    pub last_trouble: Option<String>,
}

/// Keeps a session with the servers until the agent is stopped.
pub async fn run(needs: Needs, servers: Vec<String>, link: watch::Sender<Link>) {
    let mut route = Route::new(servers);
    let knock = |server| knock(&needs.way, server);
    let ended = |route: &mut Route, server: &str, over: Over| {
        tell(&over, server, &needs.way, &link);
        match over {
            Over::Redirect(leader) => route.redirected(&leader),
            Over::Changed => {}
            Over::Silent(_) => route.silent(server),
            _ => route.failed(),
        }
    };
    let sessions = async {
        while let Some((server, greeted)) = search(&mut route, knock, ended).await {
            match one_session(&needs, &server, greeted, &mut route, &link).await {
                Over::Stopped => return tell(&Over::Stopped, &server, &needs.way, &link),
                over => ended(&mut route, &server, over),
            }
        }
    };
    needs.cancel.run_until_cancelled(sessions).await;
}

/// Tells the log, and who asks this agent, why there is no session.
fn tell(over: &Over, server: &str, way: &Way, link: &watch::Sender<Link>) {
    let trouble = over.explain();
    match over {
        Over::Changed | Over::Redirect(_) => tracing::info!(server, "{trouble}"),
        _ => tracing::warn!(server, "no session: {trouble}"),
    }
    link.send_replace(Link { server: None, last_trouble: Some(trouble) });
    // What a connection broke under is not always told with it.
    if let Over::Refused(error) | Over::Broken(error) = over
        && error.hint.is_empty()
    {
        let (way, server) = (way.clone(), server.to_owned());
        tokio::spawn(async move {
            if let Some(why) = way.refused(&server).await {
                tracing::warn!(server, "{why}");
            }
        });
    }
}

async fn one_session(
    needs: &Needs,
    server: &str,
    greeted: Greeted,
    route: &mut Route,
    link: &watch::Sender<Link>,
) -> Over {
    // Seen before the registration, so that a change while it is under way is one that it did not tell.
    let mut identity = needs.identity.clone();
    let told = identity.borrow_and_update().clone();
    let mut leftovers = needs.manager.leftovers();
    let known = leftovers.borrow_and_update().clone();
    let session = match register(needs, greeted, told).await {
        Ok(session) => session,
        Err(over) => return over,
    };
    route.succeeded(server, session.pace.patience);
    tracing::info!(server, "registered");
    link.send_modify(|link| link.server = Some(server.to_owned()));
    tokio::select! {
        served = session.serve(needs, server) => served.err().unwrap_or(Over::Closed),
        // Without its owner nothing changes any more.
        Ok(()) = identity.changed() => Over::Changed,
        Ok(_) = leftovers.wait_for(|now| !now.is_subset(&known)) => Over::Changed,
    }
}

/// A session that a server has accepted.
struct Session {
    uplink: Uplink,
    down: Streaming<ServerMessage>,
    pace: Pace,
}

/// How fast servers and agents miss each other; a setting of the cluster, which may change while a session lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pace {
    /// How often the servers want to hear that this node lives.
    heartbeat: Duration,
    /// When a server that says nothing counts as gone.
    patience: Duration,
}

impl Pace {
    fn of(heartbeat_ms: u64, node_timeout_ms: u64) -> Self {
        let heartbeat = Duration::from_millis(heartbeat_ms).max(HEARTBEAT_LEAST);
        // Who leads next waits one timeout for this node: it must have given up the last one, paused and asked around by then.
        let patience = Duration::from_millis(node_timeout_ms) * 3 / 4;
        Self { heartbeat, patience: patience.max(heartbeat * 3) }
    }
}

/// A stream that a server has answered as the one that leads. It knows nothing of this node yet.
struct Greeted {
    uplink: Uplink,
    down: Streaming<ServerMessage>,
    /// The revision of its greeting.
    seen: u64,
}

async fn knock(way: &Way, server: String) -> Result<Greeted, Over> {
    let mut client = way.dial(&server).await?;
    let (uplink, stream) = uplink();
    let refused = |status: tonic::Status| Over::at_opening(&status, way);
    let greeting = async {
        let mut down = client.session(way.request(stream)).await?.into_inner();
        let hello = down.message().await?;
        Ok::<_, tonic::Status>((down, hello))
    };
    let greeting = tokio::time::timeout(REGISTER_TIMEOUT, greeting).await;
    let (down, hello) = greeting.map_err(|_| Over::Silent(REGISTER_TIMEOUT))?.map_err(refused)?;
    match hello.ok_or(Over::Closed)?.kind {
        Some(Down::Hello(hello)) => Ok(Greeted { uplink, down, seen: hello.revision }),
        Some(Down::Redirect(redirect)) => Err(Over::Redirect(redirect.leader)),
        _ => Err(Over::Protocol("the first message is neither a greeting nor a redirect")),
    }
}

async fn register(needs: &Needs, greeted: Greeted, identity: NodeIdentity) -> Result<Session, Over> {
    let Greeted { uplink, mut down, seen } = greeted;
    let refused = |status: tonic::Status| Over::at_opening(&status, &needs.way);
    // Looked up only now: what has begun before the greeting is named, see `Hello`.
    let registration = needs.manager.registration().await.map_err(|_| Over::Stopped)?;
    let register = v1::Register {
        wire: WIRE_VERSION,
        identity: Some(agent::identity_to_wire(&identity)),
        held: registration.held,
        position: registration.position.map(position_to_wire),
        seen,
    };
    uplink.send(Up::Register(register)).await.map_err(|_| Over::Closed)?;
    let answer = tokio::time::timeout(REGISTER_TIMEOUT, down.message()).await;
    let answer = answer.map_err(|_| Over::Silent(REGISTER_TIMEOUT))?.map_err(refused)?;
    match answer.ok_or(Over::Closed)?.kind {
        Some(Down::Registered(registered)) => {
            let theirs = position_from_wire(registered.position)
                .map_err(|_| Over::Protocol("a registration without a position"))?;
            let previous =
                Some(registered.previous_incarnation).filter(|number| *number != 0).map(Incarnation);
            needs.manager.greet(theirs, previous).await.map_err(|_| Over::Stopped)??;
            let pace = Pace::of(registered.heartbeat_ms, registered.node_timeout_ms);
            Ok(Session { uplink, down, pace })
        }
        Some(Down::Redirect(redirect)) => Err(Over::Redirect(redirect.leader)),
        _ => Err(Over::Protocol("the answer to a registration is neither a registration nor a redirect")),
    }
}

impl Session {
    /// Reads what the server says until it says no more. Everything that takes time runs beside, and ends with this.
    async fn serve(mut self, needs: &Needs, server: &str) -> Result<(), Over> {
        let (wanted, messages) = mpsc::channel(FOLLOW_QUEUE);
        let log_slots = Arc::new(Semaphore::new(LOG_STREAMS_MAX));
        let mut beside = JoinSet::new();
        let mut fence = needs.manager.fence();
        let schedule = watch::Sender::new(Schedule::new(self.pace.heartbeat, *fence.borrow_and_update()));
        beside.spawn(heartbeat::run(self.uplink.clone(), needs.clock, schedule.subscribe()));
        beside.spawn(follow::run(needs.manager.clone(), self.uplink.clone(), messages));
        beside.spawn(neighbours::run(needs.neighbours.watch(), self.uplink.clone()));
        beside.spawn(stale::run(needs.stale.watch(), self.uplink.clone()));
        beside.spawn(report::run(needs.outbox.clone(), self.uplink.clone(), needs.clock));
        let mut last_message = Instant::now();
        loop {
            while beside.try_join_next().is_some() {}
            let message = tokio::select! {
                message = tokio::time::timeout_at(last_message + self.pace.patience, self.down.message()) => message,
                // Without its owner nothing changes any more.
                Ok(()) = fence.changed() => {
                    schedule.send_replace(Schedule::new(self.pace.heartbeat, *fence.borrow_and_update()));
                    continue;
                }
            };
            let message =
                message.map_err(|_| Over::Silent(self.pace.patience))?.map_err(|status| Over::of(&status))?;
            last_message = Instant::now();
            let Some(message) = message else { return Ok(()) };
            let unreadable = |_| Over::Protocol("a set without a position");
            match message.kind {
                Some(Down::Complete(set)) => {
                    let set = assignments::complete_from_wire(set).map_err(unreadable)?;
                    wanted.send(News::Set(set)).await.map_err(|_| Over::Stopped)?;
                }
                Some(Down::Increment(increment)) => {
                    let increment = assignments::increment_from_wire(increment).map_err(unreadable)?;
                    wanted.send(News::Set(increment)).await.map_err(|_| Over::Stopped)?;
                }
                Some(Down::FenceAck(ack)) => {
                    let confirmed = News::Confirmed(BootTime(ack.boottime_ms));
                    wanted.send(confirmed).await.map_err(|_| Over::Stopped)?;
                }
                Some(Down::StatusAck(ack)) => needs.outbox.acknowledge(ack.batch),
                Some(Down::OpenLogs(ask)) => match log_slots.clone().try_acquire_owned() {
                    Ok(slot) => {
                        let manager = needs.manager.clone();
                        let (allocs, way) = (needs.allocs.clone(), needs.way.clone());
                        let serve = logs::serve(manager, allocs, server.to_owned(), way, ask);
                        beside.spawn(async move {
                            serve.await;
                            drop(slot);
                        });
                    }
                    Err(_) => tracing::warn!("servers read too many logs at once; this one is not served"),
                },
                Some(Down::OpenExec(ask)) => {
                    // Not beside this session: the command has a connection of its own, and goes on when another server leads.
                    let (reach, way, cancel) = (needs.reach.clone(), needs.way.clone(), needs.cancel.clone());
                    needs.reach.tasks.tracker.spawn(exec::serve(reach, server.to_owned(), way, cancel, ask));
                }
                Some(Down::Ask(ask)) => ask::serve(&needs.reach, &self.uplink, ask),
                Some(Down::Redirect(redirect)) => return Err(Over::Redirect(redirect.leader)),
                Some(Down::HeartbeatAck(ack)) => {
                    self.pace = Pace::of(ack.heartbeat_ms, ack.node_timeout_ms);
                    let new = Schedule::new(self.pace.heartbeat, *fence.borrow());
                    schedule.send_if_modified(|old| std::mem::replace(old, new) != new);
                }
                // `None` is a message kind that a newer server has added.
                Some(Down::Registered(_) | Down::Hello(_)) | None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests;
