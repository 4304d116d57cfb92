//! Judges a copy by the requests of several clients. This finds the faults of pages that no probe can request.

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::time::Duration;

use proto::time::BootTime;

use super::Visit;
use super::pages::{ADDRESSES_OF_A_VISITOR, Urls};

const MAX_CLIENTS: usize = 256;
const MIN_FAILURES: u32 = 5;
const FAILING_PERCENT: u8 = 25;
const RECOVERED_PERCENT: u8 = 10;
const MIN_REQUESTS: u32 = 10;
/// A shorter sample would take one burst of errors for a fault.
const MIN_AGE: Duration = Duration::from_secs(5);
const MAX_AGE: Duration = Duration::from_secs(300);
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

    pub(super) fn percent(self) -> u8 {
        (u64::from(self.failed) * 100 / u64::from(self.total.max(1))) as u8
    }
}

#[derive(Debug, Default)]
pub(super) struct Visitors {
    /// The start of the sample. A copy without failures has none.
    since: Option<BootTime>,
    clients: BTreeMap<IpAddr, Tally>,
    /// The requests that are never left out.
    trusted: Tally,
    failed_urls: Urls,
    /// Whether a URL that had failed has worked in this sample.
    has_retried: bool,
    /// The last sample with a result, if it was a bad one, and its end.
    pub(super) failure: Option<(Tally, BootTime)>,
    /// The share of failures in the last sample.
    pub(super) failed_percent: u8,
}

impl Visitors {
    pub(super) fn record(&mut self, visit: Visit<'_>, has_failed: bool, is_trusted: bool, now: BootTime) {
        if has_failed || self.failure.is_some() {
            self.since.get_or_insert(now);
        }
        if self.since.is_none() {
            return;
        }

        if has_failed {
            self.failed_urls.add(visit.url);
        } else {
            self.has_retried |= self.failed_urls.contains(visit.url);
        }

        if is_trusted {
            self.trusted.record(has_failed);
        } else if self.clients.len() < MAX_CLIENTS || self.clients.contains_key(&visit.client) {
            self.clients.entry(visit.client).or_default().record(has_failed);
        }
    }

    /// Returns whether the current sample would be a bad one if it ended now.
    fn looks_bad(&self) -> bool {
        let sum = self.sum();
        sum.failed >= MIN_FAILURES && sum.percent() >= FAILING_PERCENT
    }

    /// Leaves out the clients with the most failures.
    fn sum(&self) -> Tally {
        let mut tallies: Vec<Tally> = self.clients.values().copied().collect();
        tallies.sort_by_key(|tally| std::cmp::Reverse(tally.failed));
        let ignored = tallies.iter().take(ADDRESSES_OF_A_VISITOR).filter(|tally| tally.failed > 0).count();

        tallies[ignored..].iter().fold(self.trusted, |sum, tally| Tally {
            failed: sum.failed.saturating_add(tally.failed),
            total: sum.total.saturating_add(tally.total),
        })
    }

    /// Ends the sample if it has a result.
    pub(super) fn evaluate(&mut self, now: BootTime) {
        let age = self.since.map_or(Duration::ZERO, |since| now.since(since));
        let sum = self.sum();
        self.failed_percent = if sum.failed >= MIN_FAILURES { sum.percent() } else { 0 };
        if age < MIN_AGE {
            return;
        }

        let is_clean = sum.failed == 0 && self.clients.values().all(|tally| tally.failed == 0);
        let looks_good = sum.total >= MIN_REQUESTS && sum.percent() < RECOVERED_PERCENT;
        // Other URLs say little about those that have failed, but those may never be requested again.
        let is_relevant = self.has_retried || self.failure.is_none_or(|(_, at)| now.since(at) >= MAX_AGE);

        if self.looks_bad() {
            self.failure = Some((sum, now));
        } else if (looks_good && is_relevant) || (is_clean && age >= MAX_AGE) {
            self.failure = None;
            self.failed_urls = Urls::default();
        } else if age < MAX_AGE && sum.total < MAX_REQUESTS {
            return;
        }
        self.since = None;
        self.clients.clear();
        self.trusted = Tally::default();
        self.has_retried = false;
    }
}
