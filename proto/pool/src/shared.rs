//! The pool that tasks share: permits, waiting, and the error for a limit that is reached.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proto::error::{Error, Kind};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::ledger::Ledger;
use crate::owner::Owner;

/// [`Pool::exhausted`] reports a refusal for this long.
const REFUSAL_SHOWN_FOR: Duration = Duration::from_secs(60);

/// [`Pool::exhausted`] reports a request that has waited this long. Shorter waits are normal in a burst.
const LONG_WAIT: Duration = Duration::from_secs(10);

/// A limit that jobs or clients share fairly. Clones refer to the same pool.
#[derive(Clone, Debug)]
pub struct Pool {
    name: &'static str,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    ledger: Ledger,
    /// The requests that wait, by owner and ticket. Tickets increase, so an owner's oldest request is first.
    waiting: BTreeMap<Owner, BTreeMap<u64, Waiter>>,
    next_ticket: u64,
    last_refusal: Option<(Instant, Exhausted)>,
}

#[derive(Debug)]
struct Waiter {
    units: usize,
    since: Instant,
    granted: Arc<Notify>,
}

/// Units of a pool. Dropping the permit returns them.
#[derive(Debug)]
#[must_use]
pub struct Permit {
    pool: Pool,
    owner: Owner,
    units: usize,
    /// The ticket with which the request waited, if it did.
    ticket: Option<u64>,
}

/// An owner has reached its share of a pool. The message names no other owner.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the limit on {limit} is reached: {owner} uses {held} of {capacity}, and others use {others}")]
pub struct Exhausted {
    /// The name of the pool.
    pub limit: &'static str,
    pub owner: Owner,
    pub held: usize,
    pub others: usize,
    pub capacity: usize,
}

impl Exhausted {
    /// Returns a `refused` error, for a request whose `unavailable` error would mean that a node is unreachable.
    #[must_use]
    pub fn into_refusal(self) -> Error {
        Error { kind: Kind::Refused, ..self.into() }
    }
}

impl From<Exhausted> for Error {
    fn from(exhausted: Exhausted) -> Self {
        Self::new(Kind::Unavailable, exhausted.to_string())
            .hint("wait until other requests have finished, and try again")
    }
}

impl Pool {
    /// Creates a pool. `name` is a plural noun for its units, such as "script checks".
    #[must_use]
    pub fn new(name: &'static str, capacity: usize) -> Self {
        let ledger = Ledger::new(capacity);
        let state = State { ledger, waiting: BTreeMap::new(), next_ticket: 0, last_refusal: None };
        Self { name, state: Arc::new(Mutex::new(state)) }
    }

    /// Gives an owner at most one of `shares` equal parts, instead of one of two. Use it if the same work also counts
    /// against a larger owner in another pool, as a client's request counts against a job. Values below 2 count as 2.
    #[must_use]
    pub fn with_shares(self, shares: usize) -> Self {
        self.lock().ledger.shares = shares.max(2);
        self
    }

    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    #[must_use]
    pub fn capacity(&self) -> usize {
        self.lock().ledger.capacity()
    }

    /// Changes the capacity, and with it the shares. Existing permits stay valid.
    pub fn set_capacity(&self, capacity: usize) {
        let mut state = self.lock();
        state.ledger.set_capacity(capacity);
        state.grant();
    }

    #[must_use]
    pub fn held_by(&self, owner: &Owner) -> usize {
        self.lock().ledger.held_by(owner)
    }

    /// Returns the units that all owners hold together.
    #[must_use]
    pub fn used(&self) -> usize {
        self.lock().ledger.used()
    }

    /// Takes `units` without waiting.
    ///
    /// # Errors
    /// When the owner has reached its share, or the pool is full.
    pub fn try_acquire(&self, owner: &Owner, units: usize) -> Result<Permit, Exhausted> {
        let mut state = self.lock();
        if !state.ledger.admits(owner, units) {
            return Err(self.refuse(&mut state, owner));
        }
        state.ledger.take(owner, units);
        Ok(Permit { pool: self.clone(), owner: owner.clone(), units, ticket: None })
    }

    /// Waits until the owner may take `units`, which must not exceed the capacity. Cancel-safe.
    ///
    /// Free units go to the waiting owner that holds the fewest, and then to the oldest request. The caller
    /// must bound the number of requests that wait.
    pub async fn acquire(&self, owner: &Owner, units: usize) -> Permit {
        let granted = Arc::new(Notify::new());
        // The permit exists before it is granted, so that its `drop` also handles a canceled request.
        let mut permit = Permit { pool: self.clone(), owner: owner.clone(), units, ticket: None };
        {
            let mut state = self.lock();
            if state.ledger.admits(owner, units) {
                state.ledger.take(owner, units);
                return permit;
            }
            let ticket = state.next_ticket;
            state.next_ticket += 1;
            let waiter = Waiter { units, since: Instant::now(), granted: granted.clone() };
            state.waiting.entry(owner.clone()).or_default().insert(ticket, waiter);
            permit.ticket = Some(ticket);
        }
        granted.notified().await;
        permit
    }

    /// Like [`Self::acquire`], but waits at most `limit`.
    ///
    /// # Errors
    /// When the time is up.
    pub async fn acquire_within(
        &self,
        owner: &Owner,
        units: usize,
        limit: Duration,
    ) -> Result<Permit, Exhausted> {
        timeout(limit, self.acquire(owner, units)).await.map_err(|_| self.refuse(&mut self.lock(), owner))
    }

    /// Returns a request that has waited for ten seconds, or else the last refusal of the past minute.
    #[must_use]
    pub fn exhausted(&self) -> Option<Exhausted> {
        let state = self.lock();
        let oldest = state.heads().min_by_key(|(_, ticket, _)| *ticket);
        if let Some((owner, ..)) = oldest.filter(|(.., waiter)| waiter.since.elapsed() >= LONG_WAIT) {
            return Some(self.describe(&state.ledger, owner));
        }
        let (at, refusal) = state.last_refusal.as_ref()?;
        (at.elapsed() < REFUSAL_SHOWN_FOR).then(|| refusal.clone())
    }

    fn refuse(&self, state: &mut State, owner: &Owner) -> Exhausted {
        let exhausted = self.describe(&state.ledger, owner);
        state.last_refusal = Some((Instant::now(), exhausted.clone()));
        exhausted
    }

    fn describe(&self, ledger: &Ledger, owner: &Owner) -> Exhausted {
        let held = ledger.held_by(owner);
        let others = ledger.used() - held;
        Exhausted { limit: self.name, owner: owner.clone(), held, others, capacity: ledger.capacity() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Grants the waiting requests that the ledger admits.
    fn grant(&mut self) {
        while let Some((owner, ticket)) = self.next_admitted()
            && let Some(waiter) = self.remove(&owner, ticket)
        {
            self.ledger.take(&owner, waiter.units);
            waiter.granted.notify_one();
        }
    }

    fn next_admitted(&self) -> Option<(Owner, u64)> {
        let admitted = self.heads().filter(|(owner, _, waiter)| self.ledger.admits(owner, waiter.units));
        let next = admitted.min_by_key(|(owner, ticket, _)| (self.ledger.held_by(owner), *ticket));
        next.map(|(owner, ticket, _)| (owner.clone(), ticket))
    }

    /// Returns the oldest request of each owner, so that a long queue does not make a release expensive.
    fn heads(&self) -> impl Iterator<Item = (&Owner, u64, &Waiter)> {
        self.waiting.iter().filter_map(|(owner, queue)| {
            queue.first_key_value().map(|(ticket, waiter)| (owner, *ticket, waiter))
        })
    }

    fn remove(&mut self, owner: &Owner, ticket: u64) -> Option<Waiter> {
        let queue = self.waiting.get_mut(owner)?;
        let waiter = queue.remove(&ticket);
        if queue.is_empty() {
            self.waiting.remove(owner);
        }
        waiter
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.pool.lock();
        let was_waiting = self.ticket.is_some_and(|ticket| state.remove(&self.owner, ticket).is_some());
        if !was_waiting {
            state.ledger.release(&self.owner, self.units);
        }
        state.grant();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn token(name: &str) -> Owner {
        Owner::Token(name.into())
    }

    fn fill(pool: &Pool, owner: &Owner) -> Vec<Permit> {
        std::iter::from_fn(|| pool.try_acquire(owner, 1).ok()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_names_the_limit_and_is_reported_for_a_minute() {
        let pool = Pool::new("log streams", 8);
        assert_eq!(pool.exhausted(), None);
        let _held = fill(&pool, &token("ci"));
        let error = pool.acquire_within(&token("ci"), 1, SECOND).await.expect_err("the share is used");
        let expected = "the limit on log streams is reached: token `ci` uses 4 of 8, and others use 0";
        assert_eq!(error.to_string(), expected);
        assert_eq!(pool.exhausted(), Some(error));
        tokio::time::sleep(REFUSAL_SHOWN_FOR).await;
        assert_eq!(pool.exhausted(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_requests_of_one_owner_do_not_delay_another_owner() {
        let pool = Pool::new("checks", 8);
        let mut held = fill(&pool, &token("a"));
        let clone = pool.clone();
        let queued = tokio::spawn(async move { clone.acquire(&token("a"), 1).await });
        tokio::time::sleep(REFUSAL_SHOWN_FOR).await;
        assert!(!queued.is_finished());
        assert_eq!(pool.exhausted().map(|it| it.owner), Some(token("a")));

        drop(pool.acquire_within(&token("b"), 1, SECOND).await.expect("half of the pool is free"));
        held.pop();
        drop(timeout(SECOND, queued).await.expect("a unit is free"));
    }

    #[tokio::test(start_paused = true)]
    async fn canceled_request_keeps_no_units() {
        let pool = Pool::new("checks", 1);
        let owner = token("b");
        let held = pool.acquire(&token("a"), 1).await;
        assert!(pool.acquire_within(&owner, 1, SECOND).await.is_err());

        // This request is granted, and is canceled before it is polled again.
        let mut request = Box::pin(pool.acquire(&owner, 1));
        assert!(timeout(SECOND, &mut request).await.is_err());
        drop(held);
        assert!(pool.try_acquire(&token("c"), 1).is_err());
        drop(request);
        assert!(pool.try_acquire(&token("c"), 1).is_ok());
    }
}
