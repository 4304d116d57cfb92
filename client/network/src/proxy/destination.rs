//! Connects to the allocations on this node, and counts their connections for draining.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use client_core::names::access::{self, Connect, PortRef, Refusal};
use parking_lot::Mutex;
use pki::tls::PeerId;
use proto::catalog::{Selector, Target};
use proto::ids::AllocId;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use super::source::{Place, Upstream};
use super::{Proxy, listener};
use crate::tunnel;

/// The only copy of a group is drained once its connections have been idle for this long.
const IDLE_AFTER: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The other node may have learned of a placement or a route before this one.
const PLACEMENT_WAIT: Duration = Duration::from_secs(5);

/// The time of an allocation's last transfer. Each open connection to the allocation holds one reference.
#[derive(Debug)]
pub(super) struct Activity(Mutex<Instant>);

impl Activity {
    fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(Instant::now())))
    }

    pub(super) fn touch(&self) {
        *self.0.lock() = Instant::now();
    }
}

#[derive(Debug, Default)]
pub(super) struct Usage(Mutex<BTreeMap<AllocId, Weak<Activity>>>);

impl Usage {
    /// Counts a connection until the result is dropped.
    fn open(&self, alloc: AllocId) -> Arc<Activity> {
        let mut all = self.0.lock();
        if let Some(activity) = all.get(&alloc).and_then(Weak::upgrade) {
            activity.touch();
            return activity;
        }

        let activity = Activity::new();
        all.retain(|_, other| other.strong_count() > 0);
        all.insert(alloc, Arc::downgrade(&activity));
        activity
    }

    /// Returns `None` if no connection is open.
    fn idle_for(&self, alloc: AllocId) -> Option<Duration> {
        self.0.lock().get(&alloc)?.upgrade().map(|activity| activity.0.lock().elapsed())
    }
}

impl Proxy {
    /// Checks that another node may connect as the caller in its request, so that a stolen key cannot pose as any job.
    pub(super) async fn verify_caller(&self, peer: PeerId, request: &Connect) -> Result<(), Refusal> {
        let tables = &self.0.tables;
        let group = tables.allocs.borrow().get(&request.alloc).ok_or(Refusal::NotReady)?.group.clone();
        let is_permitted = || {
            let catalog = tables.catalog.borrow();
            if peer.is_ingress {
                return access::is_routed(&catalog, peer.node, &group, request);
            }
            // A node without servers does not learn of new placements, and must not lock their tasks out.
            access::is_placed(&catalog, peer.node, request) || !tables.is_catalog_current()
        };

        let started = Instant::now();
        while !is_permitted() {
            if started.elapsed() >= PLACEMENT_WAIT {
                let Connect { caller, .. } = request;
                let node = peer.node;
                self.0.denials.warn(format_args!(
                    "denied node {node} a connection as job `{caller}`, which it does not run"
                ));
                return Err(Refusal::NotPlaced);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Checks readiness and access, and connects to the allocation. Callers on all nodes pass through this function.
    pub(super) async fn connect_locally(&self, request: &Connect) -> Result<Upstream, Refusal> {
        let (addresses, activity) = {
            // The borrow blocks changes of readiness, so a drain sees every connection that was admitted before it.
            let allocs = self.0.tables.allocs.borrow();
            let alloc = allocs.get(&request.alloc);
            let admitted = access::admit(alloc, request);
            if let (Err(Refusal::Denied), Some(alloc)) = (&admitted, alloc) {
                let Connect { caller, port, .. } = request;
                let name = alloc.group.host_name(Selector::Group);
                self.0.denials.warn(format_args!(
                    "denied a connection from job `{caller}` to {name}:{port}; to allow it, add `{}` to the group's \
                     `allow_from`",
                    caller.namespace
                ));
            }

            let usage = match request.port {
                PortRef::Number(_) => &self.0.name_usage,
                PortRef::Names(_) => &self.0.route_usage,
            };
            // The members of a replicated group never close their connections to each other.
            let is_between_members = alloc
                .is_some_and(|alloc| alloc.role.is_some() && alloc.group.job == request.caller)
                && matches!(request.selector, Selector::Slot(_));
            (admitted?, if is_between_members { Activity::new() } else { usage.open(request.alloc) })
        };

        for address in addresses {
            if let Some(socket) = self.dial_task(request.alloc, address).await {
                let place = Place::Local(activity);
                return Ok(Upstream {
                    alloc: request.alloc,
                    socket: Box::new(socket),
                    place,
                    demotion: None,
                });
            }
        }
        Err(Refusal::Closed)
    }

    /// Connects to an address of an allocation, unless another program listens there.
    async fn dial_task(&self, alloc: AllocId, address: SocketAddr) -> Option<TcpStream> {
        let cgroups = self.0.tables.allocs.borrow().get(&alloc)?.cgroups_at(address.ip());
        let socket = tunnel::dial(address).await.ok()?;

        if listener::is_foreign(&socket, &cgroups) {
            self.0.denials.warn(format_args!(
                "{address} gets no connections for allocation {alloc}: another program listens there"
            ));
            return None;
        }
        Some(socket)
    }

    /// Waits until the allocation is no longer ready and has no open connection. If its group has no other copy to take
    /// the clients, only the active requests of routes get more than a second, because a pooled connection never ends. The
    /// caller must bound the wait.
    pub async fn drain(&self, alloc: AllocId) {
        let mut allocs = self.0.tables.allocs.subscribe();
        let unready = allocs.wait_for(|allocs| allocs.get(&alloc).is_none_or(|local| !local.is_ready)).await;
        let Some(local) = unready.ok().and_then(|allocs| allocs.get(&alloc).cloned()) else { return };

        // A primary keeps getting connections until it hands over.
        if local.status().claims_primary() {
            return;
        }

        let selector = if local.role.is_some() { Selector::Replicas } else { Selector::Group };
        let target = Target { group: local.group, selector };
        let started = Instant::now();
        loop {
            // Connections by name count as idle from the start of the drain at the latest.
            let by_name = self.0.name_usage.idle_for(alloc).map(|idle| idle.max(started.elapsed()));
            let by_route = self.0.route_usage.idle_for(alloc);
            let Some(idle) = by_name.into_iter().chain(by_route).min() else {
                // No connection is open.
                return;
            };

            let knows_other_copies = self.0.peers.follow(&target.group);
            if idle >= IDLE_AFTER
                && knows_other_copies
                && self.0.peers.candidates(&target).iter().all(|copy| copy.alloc == alloc)
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
