//! Connections that an agent opens at the server's request. A random ticket matches each connection to the
//! waiting request.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use proto::error::{Error, Kind as ErrorKind};
use proto::ids::random_u64;
use tokio::sync::oneshot;

/// Maximum requests that wait for a reverse connection.
const MAX_PENDING_CONNS: usize = 1000;

/// Those who wait for an agent to dial, each with what its connection is to be joined to. Clones are the same.
pub(super) struct ReverseConns<T> {
    waiting: Arc<Mutex<HashMap<u64, Waiting<T>>>>,
}

struct Waiting<T> {
    wires: T,
    dialled: oneshot::Sender<()>,
}

/// The waiting side of a dial. Dropping it gives the ticket back.
pub(super) struct PendingConn<T> {
    pub(super) ticket: u64,
    pub(super) dialled: oneshot::Receiver<()>,
    conns: ReverseConns<T>,
}

impl<T> Drop for PendingConn<T> {
    fn drop(&mut self) {
        self.conns.lock().remove(&self.ticket);
    }
}

impl<T> Clone for ReverseConns<T> {
    fn clone(&self) -> Self {
        Self { waiting: self.waiting.clone() }
    }
}

impl<T> Default for ReverseConns<T> {
    fn default() -> Self {
        Self { waiting: Arc::default() }
    }
}

impl<T> ReverseConns<T> {
    /// Issues a ticket; a random one, because it is what lets a connection in.
    ///
    /// # Errors
    /// `unavailable` when too many wait.
    pub(super) fn expect(&self, wires: T) -> Result<PendingConn<T>, Error> {
        let (dialled_in, dialled) = oneshot::channel();
        let ticket = random_u64();
        let mut waiting = self.lock();
        if waiting.len() >= MAX_PENDING_CONNS {
            return Err(Error::new(ErrorKind::Unavailable, "too many requests wait for agents to answer"));
        }
        waiting.insert(ticket, Waiting { wires, dialled: dialled_in });
        drop(waiting);
        Ok(PendingConn { ticket, dialled, conns: self.clone() })
    }

    /// Takes what a ticket stands for, and lets who waits know; none when nobody waits with it (any more).
    pub(super) fn take(&self, ticket: u64) -> Option<T> {
        let Waiting { wires, dialled } = self.lock().remove(&ticket)?;
        dialled.send(()).ok().map(|()| wires)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Waiting<T>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_is_good_once_and_as_long_as_somebody_waits() {
        let conns = ReverseConns::default();
        let dial = conns.expect("wires").expect("a ticket");
        assert_eq!(conns.take(dial.ticket.wrapping_add(1)), None, "a guess");
        assert_eq!((conns.take(dial.ticket), conns.take(dial.ticket)), (Some("wires"), None));
        let gone = conns.expect("wires").expect("a ticket");
        let ticket = gone.ticket;
        drop(gone);
        assert_eq!(conns.take(ticket), None);
    }

    #[test]
    fn those_who_wait_are_bounded() {
        let conns = ReverseConns::default();
        let all: Vec<_> = (0..MAX_PENDING_CONNS).map(|_| conns.expect(()).expect("there is room")).collect();
        assert_eq!(conns.expect(()).err().map(|error| error.kind), Some(ErrorKind::Unavailable));
        drop(all);
        assert!(conns.expect(()).is_ok());
    }
}
