//! Chooses the page that the probes of a route request. A visitor must not be able to choose one that is broken or slow.

use core::net::IpAddr;
use std::time::Duration;

use proto::time::BootTime;

/// The number of answers after which a route is known to work. A page needs a lead of this many votes before
/// it is probed, which rules out one-time links.
pub(super) const ENOUGH_ANSWERS: u32 = 10;
/// One visitor can have an IPv4 and an IPv6 address.
pub(super) const ADDRESSES_OF_A_VISITOR: usize = 2;
/// Caps the lead of the popular page, so that another page can replace it when the traffic changes.
const MAX_LEAD: u32 = 1000;
const MAX_PATH_BYTES: usize = 200;
const LATENCY_MEMORY: Duration = Duration::from_secs(600);

/// The first distinct client addresses. It holds one more than a single visitor can have, which is enough to
/// show that there are several visitors.
#[derive(Debug, Default)]
pub(super) struct Clients(Vec<IpAddr>);

impl Clients {
    pub(super) fn add(&mut self, client: IpAddr) {
        if self.0.len() <= ADDRESSES_OF_A_VISITOR && !self.0.contains(&client) {
            self.0.push(client);
        }
    }

    pub(super) fn are_several(&self) -> bool {
        self.0.len() > ADDRESSES_OF_A_VISITOR
    }

    /// Returns the number of clients, if they are only one or two and `client` is among them.
    pub(super) fn few_including(&self, client: IpAddr) -> Option<usize> {
        (!self.are_several() && self.0.contains(&client)).then_some(self.0.len())
    }
}

/// The latency of the slowest answer, and when it came. After [`LATENCY_MEMORY`], any answer replaces it.
/// `None` until the first answer.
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

/// A path that probes can request.
#[derive(Debug, Default)]
pub(super) struct Page {
    pub(super) path: String,
    pub(super) slowest: Slowest,
    /// Whether a probe of this page has succeeded. Until then, a failed probe may only mean that the page
    /// needs a header or a cookie that visitors send.
    pub(super) has_answered_probe: bool,
    /// The clients that have voted for the page since it became the popular one. Empty for the route's own
    /// path.
    voters: Clients,
}

impl Page {
    /// Returns whether the page has answered any request without a server error, whether from a visitor or a
    /// probe.
    pub(super) fn has_answered(&self) -> bool {
        self.slowest.0.is_some()
    }
}

#[derive(Debug)]
pub(super) struct Pages {
    /// The route's own path.
    root: Page,
    /// An estimate of the most requested other page, by the majority vote algorithm of Boyer and Moore.
    popular: Page,
    /// The votes for `popular` minus those for other pages. At 0, a vote for another page replaces `popular`.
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

    /// Counts a visitor's successful GET as a vote for its path.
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

    /// Returns whether the popular page may be probed. It needs a clear lead, and votes from all clients of
    /// the route or from at least three. Otherwise, one visitor could choose the page for everybody.
    fn has_popular(&self) -> bool {
        self.lead >= ENOUGH_ANSWERS && self.popular.voters.0.len() == self.clients.0.len()
    }

    pub(super) fn is_popular(&self, path: &str) -> bool {
        self.has_popular() && self.popular.path == path
    }

    pub(super) fn can_probe(&self, path: &str) -> bool {
        self.root.path == path || self.is_popular(path)
    }

    /// Returns the page to probe. That is the route's own path, unless there is a popular page and either the
    /// caller prefers it or the own path has never answered.
    pub(super) fn choose(&self, prefers_popular: bool) -> &Page {
        let is_wanted = prefers_popular || !self.root.has_answered();
        if is_wanted && self.has_popular() { &self.popular } else { &self.root }
    }
}
