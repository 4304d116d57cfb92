//! Opens a connection to a group or a slot, on this node or through the tunnel.

use std::io;
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use client_core::names::access::{Connect, PortRef, Refusal};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use proto::catalog::{Selector, Target};
use proto::ids::{AllocId, JobKey, NodeId};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::Proxy;
use super::destination::Activity;
use crate::peers::{HOLD_TIMEOUT, Link, Order};
use crate::tunnel::{self, Request, Socket, within};

/// An attempt that takes longer continues, but the next copy is tried in parallel.
const NEXT_ATTEMPT_AFTER: Duration = Duration::from_millis(250);
const MAX_PARALLEL_ATTEMPTS: usize = 3;
const MAX_ATTEMPTS: usize = 16;
/// A new connection without a candidate waits this long for one, for example during a blue/green promotion.
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between the rounds of attempts while a connection waits for a restarting copy.
const HOLD_RETRY: Duration = Duration::from_millis(50);
/// A connection that a primary refuses is retried for this long, because its port closes before its check fails.
const DEMOTION_WAIT: Duration = Duration::from_secs(3);
/// The time for all attempts together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// An open connection to a copy. Dropping it resets the connection.
pub struct Upstream {
    pub alloc: AllocId,
    pub(super) socket: Box<dyn Socket>,
    pub(super) place: Place,
    /// Present if the copy was chosen for being the primary. It is also canceled when the copy's node dies.
    pub(super) demotion: Option<CancellationToken>,
}

pub(super) enum Place {
    Local(Arc<Activity>),
    /// The reference keeps the link open, so that the node's death is noticed after its copy has left the catalog.
    Remote {
        _link: Arc<Link>,
        reset: CancellationToken,
    },
}

impl Upstream {
    /// Returns the token that ends the connection when the copy is demoted or its node dies.
    pub(super) fn reset(&self) -> Option<CancellationToken> {
        match (&self.demotion, &self.place) {
            (Some(reset), _) | (None, Place::Remote { reset, .. }) => Some(reset.clone()),
            (None, Place::Local(_)) => None,
        }
    }

    /// Forwards bytes between the copy and `client` until the connection ends or is reset.
    pub async fn relay(mut self, client: &mut dyn Socket) {
        let reset = self.reset();
        let touch = || {
            if let Place::Local(activity) = &self.place {
                activity.touch();
            }
        };

        // An error needs no handling, because dropping the sockets reports it to both ends as a reset.
        match reset {
            Some(reset) => {
                drop(reset.run_until_cancelled(tunnel::relay(client, &mut *self.socket, touch)).await)
            }
            None => drop(tunnel::relay(client, &mut *self.socket, touch).await),
        }
    }
}

impl Proxy {
    /// Connects to a copy behind a virtual address, on behalf of `caller`. No byte of the client is sent before one
    /// attempt has succeeded, so a copy that loses the race sees only an empty connection.
    ///
    /// # Errors
    /// Returns the error of the last attempt, or an error if there is no candidate.
    pub async fn connect(&self, caller: &JobKey, destination: SocketAddrV4) -> io::Result<Upstream> {
        let target = self.0.tables.catalog.borrow().target(*destination.ip()).cloned();
        let target = target.ok_or_else(|| io::Error::other("no group has this address"))?;

        let peers = &self.0.peers;
        if !peers.follow(&target.group) {
            peers.wait_for_health(&target).await;
        }

        let address = *destination.ip();
        let started = Instant::now();
        let order = Order { turn: peers.next_turn(&target), ..Order::default() };

        // A connection is *held* if its address has lost its last copy but is still live. It keeps retrying
        // even after a new copy is ready, because a copy without a check is ready before it listens.
        let mut is_held = peers.is_holding(address);
        loop {
            let port = PortRef::Number(destination.port());
            let result = within(CONNECT_TIMEOUT, self.try_copies(caller, &target, port, &order)).await;
            if result.is_ok() {
                return result;
            }

            is_held |= peers.is_holding(address);
            let may_hand_over = started.elapsed() < DEMOTION_WAIT
                && peers.candidates(&target).iter().any(|copy| copy.is_primary);
            let waits = is_held || may_hand_over;
            if !waits || !peers.live.borrow().contains(&address) || started.elapsed() >= HOLD_TIMEOUT {
                return result;
            }
            sleep(HOLD_RETRY).await;
        }
    }

    /// Connects to one copy of a route, for a probe. The outer error means that its node is unreachable.
    pub(crate) async fn connect_copy(
        &self,
        target: &Target,
        ports: &[String],
        alloc: AllocId,
    ) -> io::Result<Result<Upstream, Refusal>> {
        let Some(node) = self.node_of(target, alloc) else { return Ok(Err(Refusal::NotReady)) };
        let link = if node == self.0.tables.node {
            None
        } else if self.0.peers.tls.is_none() {
            return Err(io::ErrorKind::HostUnreachable.into());
        } else {
            Some(self.0.peers.link_to(node).ok_or(io::ErrorKind::HostUnreachable)?)
        };

        let request = Connect {
            caller: target.group.job.clone(),
            alloc,
            selector: Selector::Group,
            accepts_slow: true,
            port: PortRef::Names(ports.to_vec()),
        };
        self.attempt(request, link, None).await
    }

    fn node_of(&self, target: &Target, alloc: AllocId) -> Option<NodeId> {
        let catalog = self.0.tables.catalog.borrow();
        let copy = catalog.groups().get(&target.group)?.copies.get(&alloc)?;
        Some(copy.node)
    }

    /// Like [`Self::connect`], for a route of the target's own job. The caller must bound the wait.
    pub(crate) async fn connect_route(
        &self,
        target: &Target,
        ports: &[String],
        order: &Order,
    ) -> io::Result<Upstream> {
        self.try_copies(&target.group.job, target, PortRef::Names(ports.to_vec()), order).await
    }

    /// Tries the copies with staggered starts, and returns the first connection. If no attempt succeeds and a copy was
    /// refused as slow, a second round accepts slow copies.
    async fn try_copies(
        &self,
        caller: &JobKey,
        target: &Target,
        port: PortRef,
        order: &Order,
    ) -> io::Result<Upstream> {
        let peers = &self.0.peers;
        let mut passes = peers.passes.subscribe();
        let mut tried = Vec::new();
        let mut attempts = FuturesUnordered::new();
        let mut next_attempt_at = Instant::now();
        let mut give_up_at = next_attempt_at + CANDIDATE_TIMEOUT;
        let mut error = io::Error::other("no copy is ready");
        let mut is_refusal_final = false;
        let mut was_refused_as_slow = false;
        let mut accepts_slow = false;

        loop {
            let may_start = attempts.len() < MAX_PARALLEL_ATTEMPTS && tried.len() < MAX_ATTEMPTS;
            let mut is_due = may_start && next_attempt_at <= Instant::now();
            if is_due && let Some((copy, link)) = peers.choose(target, &tried, order) {
                tried.push(copy);
                let request = Connect {
                    caller: caller.clone(),
                    alloc: copy.alloc,
                    selector: target.selector,
                    accepts_slow: accepts_slow || copy.rank > 0,
                    port: port.clone(),
                };
                let demotion = copy.is_primary.then(|| peers.demotion_of(&target.group, copy.alloc));
                attempts.push(self.attempt(request, link, demotion));
                next_attempt_at = Instant::now() + NEXT_ATTEMPT_AFTER;
                is_due = false;
            }

            // No better copy has accepted the connection, so start the second round.
            if attempts.is_empty() && was_refused_as_slow && !accepts_slow {
                accepts_slow = true;
                tried.clear();
                continue;
            }
            if attempts.is_empty() && (is_refusal_final || give_up_at <= Instant::now()) {
                return Err(io::Error::other(format!(
                    "{}: {error}",
                    target.group.host_name(target.selector)
                )));
            }

            tokio::select! {
                biased;
                Some(result) = attempts.next() => match result {
                    Ok(Ok(upstream)) => return Ok(upstream),
                    Ok(Err(refusal)) => {
                        // The remaining candidates are still tried, but waiting for a new one is useless
                        // after these refusals.
                        is_refusal_final = matches!(refusal, Refusal::Denied | Refusal::Closed);
                        was_refused_as_slow |= refusal == Refusal::Slow;
                        error = io::Error::other(refusal);
                        next_attempt_at = Instant::now();
                        give_up_at = next_attempt_at + CANDIDATE_TIMEOUT;
                    }
                    Err(failure) => {
                        error = pki::tls::with_explanation(failure);
                        next_attempt_at = Instant::now();
                    }
                },
                () = sleep_until(next_attempt_at), if may_start && !is_due => {}
                // An attempt is due, but there is no candidate. The next pass may find one.
                _ = passes.changed(), if is_due => {}
                () = sleep_until(give_up_at), if attempts.is_empty() => {}
            }
        }
    }

    /// Connects to one copy, which is on this node if there is no link. The outer error is that of the tunnel.
    async fn attempt(
        &self,
        request: Connect,
        link: Option<Arc<Link>>,
        demotion: Option<CancellationToken>,
    ) -> io::Result<Result<Upstream, Refusal>> {
        let Some((link, tls)) = link.zip(self.0.peers.tls.as_ref()) else {
            return Ok(self
                .connect_locally(&request)
                .await
                .map(|upstream| Upstream { demotion, ..upstream }));
        };

        let alloc = request.alloc;
        let (mut stream, reset) = link.open(tls).await?;
        let answer =
            reset.run_until_cancelled(tunnel::request(&mut stream, &Request::Connect(request))).await;
        let answer = answer.ok_or(io::ErrorKind::HostUnreachable)??;
        Ok(answer.map(|()| Upstream {
            alloc,
            socket: stream,
            place: Place::Remote { _link: link, reset },
            demotion,
        }))
    }
}
