//! Judges a copy by the requests of several clients. This finds the faults of pages that no probe can request.

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::time::Duration;

use proto::time::BootTime;

use super::pages::ADDRESSES_OF_A_VISITOR;
use super::requests::{Endpoint, Recent};

const MAX_CLIENTS: usize = 256;
/// A sample is *bad* if it has at least this many failures, and their share is at least [`FAILING_PERCENT`].
const MIN_FAILURES: u32 = 5;
const FAILING_PERCENT: u8 = 25;
/// A sample is *good* if its share of failures is below this, and it has at least [`MIN_REQUESTS`].
const RECOVERED_PERCENT: u8 = 10;
const MIN_REQUESTS: u32 = 10;
/// A shorter sample would take one burst of errors for a fault.
const MIN_AGE: Duration = Duration::from_secs(5);
const MAX_AGE: Duration = Duration::from_secs(300);
/// For this long after a copy's first request, a few failures hold its deployment until the sample has a result.
const PROBATION: Duration = Duration::from_secs(60);

/// A sample that is neither good nor bad is discarded at this size, so that it does not hide a later change.
const MAX_REQUESTS: u32 = 200;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    pub(super) failed: u32,
    pub(super) total: u32,
}

impl Tally {
    pub(super) fn record(&mut self, has_failed: bool) {
        self.failed = self.failed.saturating_add(has_failed.into());
        self.total = self.total.saturating_add(1);
    }

    fn plus(self, other: &Self) -> Self {
        Self {
            failed: self.failed.saturating_add(other.failed),
            total: self.total.saturating_add(other.total),
        }
    }

    pub(super) fn percent(self) -> u8 {
        (u64::from(self.failed) * 100 / u64::from(self.total.max(1))) as u8
    }
}

/// Counts the requests to one copy in *samples*. A sample begins with a failure, or with any request after a
/// bad sample. It ends when it is clearly good or bad, too old or too large.
#[derive(Debug, Default)]
pub(super) struct Visitors {
    /// The time of the first recorded request, which starts the [`PROBATION`].
    first_at: Option<BootTime>,
    /// Whether the sample has a failure of an endpoint that has worked on any copy.
    has_regression: bool,
    /// The start of the sample. A copy without failures has none.
    since: Option<BootTime>,
    clients: BTreeMap<IpAddr, Tally>,
    /// The requests that no probe can repeat, if the route has only one or two clients. Their failures count if each
    /// of those clients has some.
    only_clients: BTreeMap<IpAddr, Tally>,
    /// The number of those clients, which may not all be in the sample.
    route_clients: usize,
    failed_endpoints: Recent,
    /// Whether an endpoint that had failed has worked in this sample.
    has_endpoint_recovered: bool,
    /// The counts and the end time of the last bad sample. `None` once the copy has recovered.
    pub(super) failure: Option<(Tally, BootTime)>,
    /// The share of failures at the last evaluation, or 0 if there were too few to count.
    pub(super) failed_percent: u8,
}

impl Visitors {
    /// `route_clients` is present if the request belongs in `only_clients`.
    pub(super) fn record(
        &mut self,
        client: IpAddr,
        endpoint: Endpoint,
        has_failed: bool,
        route_clients: Option<usize>,
        now: BootTime,
    ) {
        self.first_at.get_or_insert(now);
        if has_failed || self.failure.is_some() {
            self.since.get_or_insert(now);
        }
        if self.since.is_none() {
            return;
        }

        if has_failed {
            self.failed_endpoints.add(endpoint.key);
            self.has_regression |= endpoint.has_worked;
        } else {
            self.has_endpoint_recovered |= self.failed_endpoints.contains(endpoint.key);
        }

        if let Some(count) = route_clients {
            self.route_clients = count;
            self.only_clients.entry(client).or_default().record(has_failed);
        } else if self.clients.len() < MAX_CLIENTS || self.clients.contains_key(&client) {
            self.clients.entry(client).or_default().record(has_failed);
        }
    }

    /// Returns whether the current sample would be a bad one if it ended now.
    fn looks_bad(&self) -> bool {
        let sum = self.sum_without_worst_clients();
        sum.failed >= MIN_FAILURES && sum.percent() >= FAILING_PERCENT
    }

    /// Adds up the sample without the two clients that have the most failures, because they may be a single
    /// visitor.
    fn sum_without_worst_clients(&self) -> Tally {
        let mut tallies: Vec<Tally> = self.clients.values().copied().collect();
        tallies.sort_by_key(|tally| std::cmp::Reverse(tally.failed));
        let ignored = tallies.iter().take(ADDRESSES_OF_A_VISITOR).filter(|tally| tally.failed > 0).count();

        tallies[ignored..].iter().fold(self.sum_of_only_clients(), Tally::plus)
    }

    /// Adds up `only_clients`. A client that is alone with its failures is left out.
    fn sum_of_only_clients(&self) -> Tally {
        let tallies = self.only_clients.values();
        let do_all_fail = tallies.clone().filter(|tally| tally.failed > 0).count() >= self.route_clients;
        tallies.filter(|tally| do_all_fail || tally.failed == 0).fold(Tally::default(), Tally::plus)
    }

    /// Returns the share of failures of a new copy whose sample is still too small, so that a deployment with
    /// little traffic waits for the result. Returns 0 unless an endpoint that has worked before fails, and
    /// several clients, or several requests of the route's only clients, have failures.
    fn early_percent(&self, now: BootTime) -> u8 {
        let is_new = self.first_at.is_some_and(|at| now.since(at) < PROBATION);
        let failing_clients = self.clients.values().filter(|tally| tally.failed > 0).count();
        let is_credible = failing_clients > 1 || self.sum_of_only_clients().failed > 1;
        if !is_new || !self.has_regression || !is_credible {
            return 0;
        }

        self.clients.values().fold(self.sum_of_only_clients(), Tally::plus).percent()
    }

    /// Updates `failed_percent` and `failure`, and ends the sample if it is good, bad, too old or too large.
    pub(super) fn evaluate(&mut self, now: BootTime) {
        let age = self.since.map_or(Duration::ZERO, |since| now.since(since));
        let sum = self.sum_without_worst_clients();
        self.failed_percent =
            if sum.failed >= MIN_FAILURES { sum.percent() } else { self.early_percent(now) };
        if age < MIN_AGE {
            return;
        }

        let is_clean = self.clients.values().chain(self.only_clients.values()).all(|tally| tally.failed == 0);
        let looks_good = sum.total >= MIN_REQUESTS && sum.percent() < RECOVERED_PERCENT;
        // A recovery needs a success of an endpoint that had failed. That requirement ends after `MAX_AGE`,
        // because the endpoint may never be requested again.
        let is_relevant =
            self.has_endpoint_recovered || self.failure.is_none_or(|(_, at)| now.since(at) >= MAX_AGE);

        if self.looks_bad() {
            self.failure = Some((sum, now));
        } else if (looks_good && is_relevant) || (is_clean && age >= MAX_AGE) {
            self.failure = None;
            self.failed_endpoints = Recent::default();
        } else if age < MAX_AGE && sum.total < MAX_REQUESTS {
            return;
        }

        self.since = None;
        self.clients.clear();
        self.only_clients.clear();
        self.has_endpoint_recovered = false;
        self.has_regression = false;
    }
}
