//! The limits on connections and log messages. `docs/reference/limits.md` lists them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use pool::Pool;
use rustix::process::{Resource, getrlimit};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::tables::Tables;

/// The maximum number of proxied connections in each direction.
const MAX_CONNECTIONS: u64 = 32_768;
/// A connection needs two file descriptors, so both directions together leave a fifth of them for other uses.
const DESCRIPTOR_SHARE: u64 = 5;
const MAX_LINKS: usize = 4_096;
/// The maximum number of connections of one listener whose caller is not known yet.
pub(super) const MAX_UNIDENTIFIED: usize = 1_024;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const LOG_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Limits {
    /// The connections of this node's tasks, by job.
    pub(super) outgoing: Pool,
    /// The connections from other nodes, by the caller's job.
    pub(super) incoming: Pool,
    /// The same connections by node, because a node can name any job.
    pub(super) tunnels: Pool,
    pub(super) links: Pool,
}

impl Limits {
    pub(super) fn new() -> Self {
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let connections = (descriptors / DESCRIPTOR_SHARE).min(MAX_CONNECTIONS) as usize;
        Self {
            outgoing: Pool::new("connections to service names", connections),
            incoming: Pool::new("connections from other nodes", connections),
            tunnels: Pool::new("tunnels", connections),
            links: Pool::new("peer links", MAX_LINKS),
        }
    }

    /// Reports the pools that have refused a connection in the past minute. Never returns.
    pub(super) async fn report(&self, tables: &Tables) {
        loop {
            for pool in [&self.outgoing, &self.incoming, &self.tunnels, &self.links] {
                let message = pool.exhausted().map(|exhausted| exhausted.to_string());
                tables.set_problem(&format!("limit on {}", pool.name()), message);
            }
            sleep(REPORT_INTERVAL).await;
        }
    }
}

/// The connections whose caller is not known yet. A full set closes the oldest connection of the address that has the
/// most. A pool would refuse the newest one, so a task could lock out its whole node with idle connections.
#[derive(Clone, Debug, Default)]
pub(super) struct Unidentified(Arc<Mutex<Tickets>>);

#[derive(Debug, Default)]
struct Tickets {
    /// No inner map is empty. Dropping a sender closes its connection.
    by_address: BTreeMap<IpAddr, BTreeMap<u64, oneshot::Sender<()>>>,
    taken: usize,
    next_number: u64,
}

impl Tickets {
    fn remove(&mut self, address: IpAddr, number: u64) {
        let Some(tickets) = self.by_address.get_mut(&address) else { return };
        self.taken -= usize::from(tickets.remove(&number).is_some());
        if tickets.is_empty() {
            self.by_address.remove(&address);
        }
    }
}

/// The place of one connection in [`Unidentified`].
#[derive(Debug)]
pub(super) struct Ticket {
    unidentified: Unidentified,
    address: IpAddr,
    number: u64,
    evicted: oneshot::Receiver<()>,
}

impl Unidentified {
    fn lock(&self) -> MutexGuard<'_, Tickets> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn enter(&self, address: IpAddr) -> Ticket {
        let mut tickets = self.lock();
        if tickets.taken >= MAX_UNIDENTIFIED {
            let oldest = tickets
                .by_address
                .iter()
                .filter_map(|(from, all)| Some((all.len(), *all.keys().next()?, *from)));
            if let Some((_, number, from)) =
                oldest.max_by_key(|(count, number, _)| (*count, u64::MAX - number))
            {
                tickets.remove(from, number);
            }
        }
        let ((sender, evicted), number) = (oneshot::channel(), tickets.next_number);
        tickets.next_number += 1;
        tickets.taken += 1;
        tickets.by_address.entry(address).or_default().insert(number, sender);
        Ticket { unidentified: self.clone(), address, number, evicted }
    }
}

impl Ticket {
    /// Runs `identify` unless the connection is evicted first, and then frees the ticket.
    pub(super) async fn wait<T>(mut self, identify: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        tokio::select! {
            biased;
            result = identify => result,
            _ = &mut self.evicted => {
                Err(io::Error::other(format!("more than {MAX_UNIDENTIFIED} connections have not identified their caller")))
            }
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.unidentified.lock().remove(self.address, self.number);
    }
}

/// Logs at most one warning per second, with the number of warnings that it has omitted.
#[derive(Debug, Default)]
pub(super) struct Throttle(Mutex<(Option<Instant>, u64)>);

impl Throttle {
    pub(super) fn warn(&self, message: fmt::Arguments<'_>) {
        let (logged_at, omitted) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if logged_at.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            *omitted += 1;
        } else {
            *logged_at = Some(Instant::now());
            tracing::warn!(omitted = std::mem::take(omitted), "{message}");
        }
    }
}
