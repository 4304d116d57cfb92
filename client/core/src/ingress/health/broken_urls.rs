//! Keeps a broken URL from deciding the health of a copy, even if its visitor has several addresses.
//!
//! Most sites have a URL that always fails, and anybody can call it. Such failures are no change in the copy. They count only
//! once they affect so many clients or endpoints that they must be part of the site's normal use.

use core::net::IpAddr;
use std::time::Duration;

use proto::time::BootTime;

use super::Visit;
use super::requests::{Endpoint, Key, Recent};

/// The failures of broken URLs count once they affect more clients than this, or more than [`MAX_ENDPOINTS`].
const MAX_CLIENTS: usize = 10;
const MAX_ENDPOINTS: usize = 2;
const MEMORY: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct BrokenUrls {
    /// The URLs that have failed without a known earlier success.
    urls: Recent,
    clients: Distinct<IpAddr>,
    endpoints: Distinct<Key>,
}

impl BrokenUrls {
    /// Records the failure of a URL that is not known to have worked. Returns whether it counts against the
    /// copy.
    /// `serves_others` means that the route has served more clients than one visitor can be.
    pub(super) fn record(
        &mut self,
        visit: Visit<'_>,
        endpoint: Endpoint,
        serves_others: bool,
        now: BootTime,
    ) -> bool {
        let is_repeated = self.urls.contains(visit.exact());
        self.urls.add(visit.exact());

        // If `/item/7` has worked, `/item/8` is expected to work too, so its first failure counts. Further
        // failures of `/item/8` may only mean that this one item is broken.
        if endpoint.has_worked && (!is_repeated || !visit.has_parameters()) {
            return true;
        }

        let has_many_clients = self.clients.add(visit.client, MAX_CLIENTS, now);
        let has_many_endpoints = self.endpoints.add(endpoint.key, MAX_ENDPOINTS, now);
        // One broken handler can have any number of URLs, so their number matters only if hardly anything works.
        has_many_clients || (has_many_endpoints && !serves_others)
    }
}

/// The latest distinct values within [`MEMORY`], oldest first.
#[derive(Debug)]
struct Distinct<T>(Vec<(T, BootTime)>);

impl<T> Default for Distinct<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: PartialEq> Distinct<T> {
    /// Adds or refreshes a value, and drops the expired ones. Returns whether there are now more than `limit`
    /// values.
    fn add(&mut self, value: T, limit: usize, now: BootTime) -> bool {
        self.0.retain(|(other, at)| *other != value && now.since(*at) < MEMORY);
        if self.0.len() > limit {
            self.0.remove(0);
        }

        self.0.push((value, now));
        self.0.len() > limit
    }
}
