//! The limits on connections and log messages. `docs/reference/limits.md` lists them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use pool::Pool;
use rustix::process::{Resource, getrlimit};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::tables::Tables;
use crate::tick;

/// The maximum number of outgoing connections, of incoming ones to names, and of incoming ones to routes.
const MAX_CONNECTIONS: u64 = 32_768;
/// A connection needs two file descriptors, so the three kinds together leave a seventh of them for other uses.
const DESCRIPTOR_SHARE: u64 = 7;
/// A node gets half of the incoming connections, and one job must not use up the share of its node.
const JOB_SHARES: usize = 4;
const MAX_LINKS: usize = 4_096;
/// The maximum number of connections of one listener whose caller is not known yet.
pub(super) const MAX_UNIDENTIFIED: usize = 1_024;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const LOG_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Limits {
    /// The connections of this node's tasks, by job.
    pub(super) outgoing: Pool,
    pub(super) names: Incoming,
    /// Apart from `names`, so that visitors cannot cut a service off from its database.
    pub(super) routes: Incoming,
    pub(super) links: Pool,
}

/// Connections from other nodes. Each counts against the calling job and the calling node.
#[derive(Debug)]
pub(super) struct Incoming {
    pub(super) by_job: Pool,
    pub(super) by_node: Pool,
}

impl Limits {
    pub(super) fn new() -> Self {
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let connections = (descriptors / DESCRIPTOR_SHARE).min(MAX_CONNECTIONS) as usize;
        Self {
            outgoing: Pool::new("connections to service names", connections),
            names: Incoming {
                by_job: Pool::new("connections from other nodes", connections).with_shares(JOB_SHARES),
                by_node: Pool::new("tunnels", connections),
            },
            routes: Incoming {
                by_job: Pool::new("connections from ingress nodes", connections).with_shares(JOB_SHARES),
                by_node: Pool::new("ingress tunnels", connections),
            },
            links: Pool::new("peer links", MAX_LINKS),
        }
    }

    pub(super) async fn report(&self, tables: &Tables) {
        let Self { outgoing, names, routes, links } = self;
        let pools = [outgoing, &names.by_job, &names.by_node, &routes.by_job, &routes.by_node, links];
        report_pools(&pools, tables).await;
    }
}

/// Reports the pools that have refused a request in the past minute. Never returns.
pub(crate) async fn report_pools(pools: &[&Pool], tables: &Tables) {
    loop {
        for pool in pools {
            let message = pool.exhausted().map(|exhausted| exhausted.to_string());
            tables.set_problem(&format!("limit on {}", pool.name()), message);
        }
        tick::wait(REPORT_INTERVAL).await;
    }
}

/// A bounded set of unauthenticated connections. A full set closes the oldest connection of the address that has the
/// most. A pool would refuse the newest one, so a task could lock out its whole node with idle connections.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionSet(Arc<Mutex<Tickets>>);

#[derive(Debug, Default)]
struct Tickets {
    /// No inner map is empty. Dropping a sender closes its connection.
    by_address: BTreeMap<IpAddr, BTreeMap<u64, oneshot::Sender<()>>>,
    taken: usize,
    capacity: usize,
    next_number: u64,
}

impl Tickets {
    /// Closes the oldest connection of the address that has the most.
    fn evict(&mut self) {
        let oldest_per_address = self
            .by_address
            .iter()
            .filter_map(|(address, tickets)| Some((tickets.len(), *tickets.keys().next()?, *address)));
        let victim = oldest_per_address.max_by_key(|(count, number, _)| (*count, Reverse(*number)));
        if let Some((_, number, address)) = victim {
            self.remove(address, number);
        }
    }

    fn remove(&mut self, address: IpAddr, number: u64) {
        let Some(tickets) = self.by_address.get_mut(&address) else { return };
        if tickets.remove(&number).is_some() {
            self.taken -= 1;
        }
        if tickets.is_empty() {
            self.by_address.remove(&address);
        }
    }
}

/// The place of one connection in [`ConnectionSet`].
#[derive(Debug)]
pub(crate) struct Ticket {
    set: ConnectionSet,
    address: IpAddr,
    number: u64,
    evicted: oneshot::Receiver<()>,
}

impl ConnectionSet {
    pub(crate) fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(Tickets { capacity, ..Tickets::default() })))
    }

    pub(crate) fn is_full(&self) -> bool {
        let tickets = self.0.lock();
        tickets.taken >= tickets.capacity
    }

    /// Adds a connection. If the set is full, another connection is evicted.
    pub(crate) fn enter(&self, address: IpAddr) -> Ticket {
        let mut tickets = self.0.lock();
        if tickets.taken >= tickets.capacity {
            tickets.evict();
        }

        let (sender, evicted) = oneshot::channel();
        let number = tickets.next_number;
        tickets.next_number += 1;
        tickets.taken += 1;
        tickets.by_address.entry(address).or_default().insert(number, sender);
        Ticket { set: self.clone(), address, number, evicted }
    }
}

impl Ticket {
    /// Runs `work` unless the connection is evicted first, and then frees the ticket.
    pub(crate) async fn wait<T>(mut self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        tokio::select! {
            biased;
            result = work => result,
            _ = &mut self.evicted => {
                let capacity = self.set.0.lock().capacity;
                Err(io::Error::other(format!("more than {capacity} connections have not identified their caller")))
            }
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.set.0.lock().remove(self.address, self.number);
    }
}

/// Logs at most one warning per second, with the number of warnings that it has omitted.
#[derive(Debug, Default)]
pub(crate) struct Throttle(Mutex<ThrottleState>);

#[derive(Debug, Default)]
struct ThrottleState {
    logged_at: Option<Instant>,
    omitted: u64,
}

impl Throttle {
    pub(crate) fn warn(&self, message: fmt::Arguments<'_>) {
        let ThrottleState { logged_at, omitted } = &mut *self.0.lock();
        if logged_at.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            *omitted += 1;
        } else {
            *logged_at = Some(Instant::now());
            tracing::warn!(omitted = std::mem::take(omitted), "{message}");
        }
    }
}
