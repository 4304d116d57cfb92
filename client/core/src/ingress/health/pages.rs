//! Chooses the page that the probes of a route request. A visitor must not be able to choose one that is broken or slow.

use core::net::IpAddr;
use std::time::Duration;

use proto::time::BootTime;

/// A page with this many answers is no one-time link, and a route with this many is known to work.
pub(super) const ENOUGH_ANSWERS: u32 = 10;
/// One visitor can have an IPv4 and an IPv6 address.
pub(super) const ADDRESSES_OF_A_VISITOR: usize = 2;
/// Lets another page become the most popular one.
const MAX_LEAD: u32 = 1000;
const MAX_PATH_BYTES: usize = 200;
const LATENCY_MEMORY: Duration = Duration::from_secs(600);

/// Counts distinct clients, up to the number that is more than one visitor.
#[derive(Debug, Default)]
pub(super) struct Clients(Vec<IpAddr>);

impl Clients {
    pub(super) fn add(&mut self, client: IpAddr) {
        if self.0.len() <= ADDRESSES_OF_A_VISITOR && !self.0.contains(&client) {
            self.0.push(client);
        }
    }

    pub(super) fn is_only(&self, client: IpAddr) -> bool {
        self.0 == [client]
    }
}

/// The latency of the slowest recent success. `None` if there has never been one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Slowest(Option<(Duration, BootTime)>);

impl Slowest {
    pub(super) fn record(&mut self, latency: Duration, now: BootTime) {
        if self.0.is_none_or(|(slowest, at)| latency >= slowest || now.since(at) > LATENCY_MEMORY) {
            self.0 = Some((latency, now));
        }
    }

    /// Returns the time after which an answer is clearly overdue.
    pub(super) fn limit(self) -> Option<Duration> {
        self.0.map(|(slowest, _)| slowest.saturating_mul(2))
    }
}

#[derive(Debug, Default)]
pub(super) struct Page {
    pub(super) path: String,
    pub(super) slowest: Slowest,
    /// Until a probe has worked, the page may need a header or a cookie that only visitors send.
    pub(super) answers_probes: bool,
    voters: Clients,
}

impl Page {
    pub(super) fn has_worked(&self) -> bool {
        self.slowest.0.is_some()
    }
}

#[derive(Debug)]
pub(super) struct Pages {
    /// The route's own path.
    root: Page,
    /// The other page with the most answers, by the majority vote algorithm of Boyer and Moore.
    popular: Page,
    lead: u32,
    /// The clients that the route has served.
    pub(super) clients: Clients,
}

impl Pages {
    pub(super) fn new(root: String) -> Self {
        Self {
            root: Page { path: root, ..Page::default() },
            popular: Page::default(),
            lead: 0,
            clients: Clients::default(),
        }
    }

    /// Counts a visitor's successful GET.
    pub(super) fn vote(&mut self, path: &str, client: IpAddr) {
        if path == self.root.path || path.len() > MAX_PATH_BYTES {
            return;
        }

        if path == self.popular.path {
            self.lead = MAX_LEAD.min(self.lead + 1);
            self.popular.voters.add(client);
        } else if self.lead > 0 {
            self.lead -= 1;
        } else {
            self.popular = Page { path: path.to_owned(), ..Page::default() };
            self.lead = 1;
        }
    }

    pub(super) fn get_mut(&mut self, path: &str) -> Option<&mut Page> {
        [&mut self.root, &mut self.popular].into_iter().find(|page| page.path == path)
    }

    /// A page that only one of several visitors uses is that visitor's choice.
    fn has_popular(&self) -> bool {
        self.lead >= ENOUGH_ANSWERS && self.popular.voters.0.len() == self.clients.0.len()
    }

    pub(super) fn is_popular(&self, path: &str) -> bool {
        self.has_popular() && self.popular.path == path
    }

    pub(super) fn choose(&self, prefers_popular: bool) -> &Page {
        let is_wanted = prefers_popular || !self.root.has_worked();
        if is_wanted && self.has_popular() { &self.popular } else { &self.root }
    }
}
