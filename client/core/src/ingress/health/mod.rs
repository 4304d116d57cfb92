//! Decides from the requests of a route which of its copies serve clients. See `docs/design/health.md`.
//!
//! A visitor's failed request only makes a copy a suspect. A fault is confirmed by the ingress's own requests, the *probes*,
//! or by the failures of several clients.

mod broken_urls;
mod pages;
mod requests;
mod stalls;
#[cfg(test)]
mod tests;
mod visitors;

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::time::Duration;

use proto::catalog::{CopyEntry, CopyFault};
use proto::ids::AllocId;
use proto::ingress::{CopyState, Verdict};
use proto::time::BootTime;

use self::broken_urls::BrokenUrls;
use self::pages::{ENOUGH_ANSWERS, Pages, Slowest};
use self::requests::{Endpoint, Endpoints, Recent};
use self::stalls::Stalls;
use self::visitors::{Tally, Visitors};

/// A request without an answer for this long makes its copy a suspect.
pub const SUSPECT_AFTER: Duration = Duration::from_secs(1);
/// The least time after which a probe is *late*. Its copy is then ejected, unless it has answered another
/// request within this time.
const LATE_AFTER: Duration = Duration::from_secs(2);
/// The shortest time limit for the probe of a page with a known latency, unless the route's timeout is
/// shorter.
const MIN_TIME_LIMIT: Duration = Duration::from_secs(10);
/// A client that gives up sooner may only have left the page.
const MIN_ABANDONED: Duration = Duration::from_secs(2);

/// A failed probe adds this to a copy's score, and a good one subtracts 1. The score therefore grows if more than a fifth
/// of the probes fail (a CUSUM test), and the probes end when it is 0.
const FAILURE_SCORE: u32 = 4;
/// The score at which probes that get errors confirm a fault.
const FAILING_SCORE: u32 = 20;
/// Bounds the number of good probes that a recovered copy needs.
const MAX_SCORE: u32 = 30;
/// The score after a server error, so that one lucky probe does not clear the copy.
const SUSPECT_SCORE: u32 = 5;
/// The score after a weak sign, such as a slow request. One good probe clears it.
const LOWEST_SCORE: u32 = 1;
/// The pause after a copy was cleared. It bounds the probes that a visitor can cause.
const CLEARED_TIME: Duration = Duration::from_secs(2);
const PROBE_PAUSE: Duration = Duration::from_millis(50);
const FAILING_PROBE_PAUSE: Duration = Duration::from_millis(500);

/// How long a copy that has failed several clients is tried last, like `base_ejection_time` in Envoy.
const EJECTION_TIME: Duration = Duration::from_secs(30);
/// How long a success proves that a copy serves.
const PROOF_TIME: Duration = Duration::from_secs(3);
/// For this long after a fault, a new copy is probed even if no visitor comes.
const FAULT_MEMORY: Duration = Duration::from_secs(600);

/// A visitor's request.
#[derive(Clone, Copy, Debug)]
pub struct Visit<'a> {
    pub client: IpAddr,
    pub method: &'a str,
    /// The path and the query.
    pub url: &'a str,
    /// Whether it is a GET without a query. No other request is ever repeated as a probe.
    pub is_page: bool,
    /// `None` while the request waits for a copy.
    pub copy: Option<AllocId>,
}

/// A request that the ingress sends to one copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    pub path: String,
    pub time_limit: Duration,
    /// Whether the page had never answered, so that the time limit was a guess.
    is_limit_guessed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// The copy answered after this time, with a status below 500 or with 501 (Not Implemented).
    Answered(Duration),
    Failed(CopyState, String),
    /// The copy gets no requests anyway.
    NotReady,
}

/// The health of the copies of one route, as this ingress sees it.
#[derive(Debug)]
pub struct RouteHealth {
    pages: Pages,
    slowest: Slowest,
    /// The URLs that have recently been answered with a status below 400.
    working_urls: Recent,
    endpoints: Endpoints,
    broken_urls: BrokenUrls,
    /// The number of visitors' requests that any copy has answered with a status below 500.
    answers: u32,
    /// How often a visitor's request was slow, abandoned or failed. One request can count several times.
    suspicions: u32,
    /// When a probe last confirmed a fault of any copy.
    last_fault: Option<BootTime>,
    copies: BTreeMap<AllocId, CopyHealth>,
}

#[derive(Debug, Default)]
struct CopyHealth {
    /// The fault that the servers have recorded.
    listed: Option<CopyFault>,
    /// The copy is a suspect while this is above 0. See [`FAILURE_SCORE`].
    score: u32,
    /// Whether a series of probes is running.
    is_probed: bool,
    /// Whether a request for the popular page has raised suspicion, so that the probes should request that
    /// page.
    prefers_popular: bool,
    /// Whether a visitor's request was slow or has failed since the copy last answered a visitor.
    has_failed_last_visit: bool,
    /// When the last series of probes ended.
    cleared_at: Option<BootTime>,
    /// The time at which the running probe becomes late.
    late_at: Option<BootTime>,
    probes: Tally,
    /// The fault that the probes have confirmed.
    fault: Option<(CopyState, String)>,
    visitors: Visitors,
    stalls: Stalls,
    /// When the copy last answered a visitor or a probe.
    answered_at: Option<BootTime>,
}

impl CopyHealth {
    /// Returns whether the running probe is overdue, and the copy answers no other request either.
    fn is_late(&self, now: BootTime) -> bool {
        self.late_at.is_some_and(|at| at <= now) && self.is_silent(now)
    }

    fn is_silent(&self, now: BootTime) -> bool {
        self.answered_at.is_none_or(|at| now.since(at) >= LATE_AFTER)
    }

    fn record_stall_if_hanging(&mut self, now: BootTime) {
        let is_unreachable = matches!(self.fault, Some((CopyState::Unreachable, _)));
        if self.is_late(now) || (is_unreachable && self.is_silent(now)) {
            self.stalls.record(now);
        }
    }

    /// Records an answer. Returns whether its latency is *typical*, which means that no fault or stall has
    /// affected it. Other latencies would inflate the time limits.
    fn record_answer(&mut self, latency: Duration, now: BootTime) -> bool {
        self.record_stall_if_hanging(now);
        self.stalls.end();
        self.answered_at = Some(now);
        self.fault.is_none() && !self.stalls.explains(latency, now)
    }

    /// Ends the probes. The history of the copy's visitors and stalls remains.
    fn clear(&mut self, now: BootTime) {
        let Self { listed, visitors, stalls, answered_at, .. } = std::mem::take(self);
        *self = Self { listed, visitors, stalls, answered_at, cleared_at: Some(now), ..Self::default() };
    }

    /// Requests probes, unless the copy is already a suspect.
    fn suspect(&mut self, score: u32) {
        if self.score == 0 {
            self.score = score;
        }
    }

    /// Returns the most serious finding about the copy, or `None` if there is nothing to report to the
    /// leader.
    fn verdict(&self, route: &str, now: BootTime) -> Option<Verdict> {
        let failed_percent = self.probes.percent().max(self.visitors.failed_percent);
        if self.stalls.is_fault(now) {
            let message = format!("{route} repeatedly gives no response for seconds");
            return Some(Verdict { state: CopyState::Unanswered, failed_percent: 100, message });
        }
        if let Some((state, message)) = self.fault.clone() {
            return Some(Verdict { state, failed_percent, message });
        }
        if let Some((tally, _)) = self.visitors.failure {
            let message =
                format!("{} of {} recent requests to {route} have failed", tally.failed, tally.total);
            return Some(Verdict { state: CopyState::Errors, failed_percent: tally.percent(), message });
        }
        if self.is_late(now) {
            return Some(Verdict { failed_percent: 100, ..CopyState::Suspected.into() });
        }
        if failed_percent > 0 {
            return Some(Verdict { failed_percent, ..CopyState::Suspected.into() });
        }

        // A working copy is reported only to clear a fault that the servers have recorded.
        let is_proven = self.answered_at.is_some_and(|at| now.since(at) < PROOF_TIME);
        (is_proven && self.listed == Some(CopyFault::Requests)).then(|| CopyState::Serving.into())
    }
}

impl RouteHealth {
    /// `root` is the path of the route.
    #[must_use]
    pub fn new(root: String) -> Self {
        Self {
            pages: Pages::new(root),
            slowest: Slowest::default(),
            working_urls: Recent::default(),
            endpoints: Endpoints::default(),
            broken_urls: BrokenUrls::default(),
            answers: 0,
            suspicions: 0,
            last_fault: None,
            copies: BTreeMap::new(),
        }
    }

    /// Tracks the eligible copies of the catalog, and suspects those that need probes even without visitors.
    /// Call it when the catalog changes, and about once a second.
    pub fn set_copies(&mut self, listed: &BTreeMap<AllocId, CopyEntry>, now: BootTime) {
        self.copies.retain(|id, _| listed.get(id).is_some_and(|entry| entry.is_eligible));
        let follows_fault = self.last_fault.is_some_and(|at| now.since(at) < FAULT_MEMORY);

        for (id, entry) in listed.iter().filter(|(_, entry)| entry.is_eligible) {
            let copy = self.copies.entry(*id).or_default();
            copy.listed = entry.fault;
            if copy.stalls.is_fault(now) {
                copy.suspect(LOWEST_SCORE);
            } else if entry.fault == Some(CopyFault::Requests)
                || (follows_fault && copy.answered_at.is_none())
            {
                copy.suspect(SUSPECT_SCORE);
            }
        }
    }

    /// Records the end of a request. `status` is `None` if the client has given up. Returns whether the request
    /// has failed.
    pub fn record(
        &mut self,
        visit: Visit<'_>,
        status: Option<u16>,
        latency: Duration,
        now: BootTime,
    ) -> bool {
        let endpoint = self.endpoints.record(visit, status.is_some_and(|status| status < 400));
        let has_failed = match status {
            Some(status) if status < 500 => {
                self.record_answer(visit, status, latency, now);
                false
            }
            Some(_) => {
                self.raise_suspicion(visit, SUSPECT_SCORE);
                true
            }
            None => {
                self.suspect(visit);
                if latency >= SUSPECT_AFTER {
                    self.copies_of(visit).for_each(|copy| copy.stalls.record_lost_visitor());
                }

                // Clients also abandon long polls. The request is therefore a failure only if its endpoint
                // has worked, and it has waited much longer than the route's slowest answer.
                let is_overdue =
                    self.slowest.limit().is_some_and(|limit| latency >= limit.max(MIN_ABANDONED));
                is_overdue && endpoint.has_worked
            }
        };

        // An abandoned request that has not failed has no known outcome.
        if status.is_some() || has_failed {
            self.add_to_sample(visit, endpoint, has_failed, now);
        }
        has_failed
    }

    /// Adds a request to the sample by which [`Visitors`] judges its copy. Skips the failures that
    /// [`BrokenUrls`] attributes to the URL.
    fn add_to_sample(&mut self, visit: Visit<'_>, endpoint: Endpoint, has_failed: bool, now: BootTime) {
        let Some(copy) = visit.copy.and_then(|id| self.copies.get_mut(&id)) else { return };
        // During a confirmed fault, failures are not sampled. They would count against the copy after its
        // recovery.
        if copy.fault.is_some() {
            return;
        }

        let clients = &self.pages.clients;
        if has_failed
            && !self.working_urls.contains(visit.exact())
            && !self.broken_urls.record(visit, endpoint, clients.are_several(), now)
        {
            return;
        }

        // Two clients normally prove nothing. They must suffice if the route has no others and probes cannot
        // repeat the request, because nothing else could confirm the fault.
        let can_probe = visit.is_page && self.pages.can_probe(visit.url);
        let route_clients =
            if endpoint.has_worked && !can_probe { clients.few_including(visit.client) } else { None };
        copy.visitors.record(visit.client, endpoint, has_failed, route_clients, now);
    }

    /// Records a response with a status below 500, and learns from it which URLs work and how long they take.
    fn record_answer(&mut self, visit: Visit<'_>, status: u16, latency: Duration, now: BootTime) {
        let Some(copy) = visit.copy.and_then(|id| self.copies.get_mut(&id)) else { return };
        let is_typical = copy.record_answer(latency, now);
        copy.has_failed_last_visit = false;

        self.answers = self.answers.saturating_add(1);
        // Request a probe while the copy works, to learn whether the page answers probes at all. The
        // application may still be warming up, so this is retried after 10, 20, 40 and so on answers.
        let has_doubled =
            self.answers.is_multiple_of(ENOUGH_ANSWERS) && (self.answers / ENOUGH_ANSWERS).is_power_of_two();
        if has_doubled && !self.pages.choose(false).has_answered_probe {
            copy.suspect(LOWEST_SCORE);
        }
        if is_typical {
            self.slowest.record(latency, now);
        }

        if status < 400 {
            self.working_urls.add(visit.exact());
            self.pages.clients.add(visit.client);
        }
        if !visit.is_page {
            return;
        }

        if status < 400 {
            self.pages.vote(visit.url, visit.client);
        }
        if let Some(page) = self.pages.get_mut(visit.url).filter(|page| is_typical || !page.has_answered()) {
            page.slowest.record(latency, now);
        }
    }

    /// Suspects the copy of a request that is slow or abandoned, or all copies if none has accepted the
    /// request.
    pub fn suspect(&mut self, visit: Visit<'_>) {
        self.raise_suspicion(visit, LOWEST_SCORE);
    }

    /// Records that a response of a known length has ended early. Its client may have given up.
    pub fn suspect_body(&mut self, copy: AllocId) {
        if let Some(copy) = self.copies.get_mut(&copy) {
            copy.has_failed_last_visit = true;
            copy.suspect(LOWEST_SCORE);
        }
    }

    /// Returns the copy of a request, or all copies if none has accepted it.
    fn copies_of(&mut self, visit: Visit<'_>) -> impl Iterator<Item = &mut CopyHealth> {
        let copies = self.copies.iter_mut().filter(move |(id, _)| visit.copy.is_none_or(|copy| copy == **id));
        copies.map(|(_, copy)| copy)
    }

    fn raise_suspicion(&mut self, visit: Visit<'_>, score: u32) {
        self.suspicions = self.suspicions.saturating_add(1);
        let is_popular = visit.is_page && self.pages.is_popular(visit.url);

        for copy in self.copies_of(visit) {
            copy.prefers_popular |= is_popular;
            copy.has_failed_last_visit = true;
            copy.suspect(score);
        }
    }

    /// Returns the suspects whose probes must begin. Call [`Self::next_probe`] for each until it returns `None`.
    pub fn take_suspects(&mut self, now: BootTime) -> Vec<AllocId> {
        let mut suspects = Vec::new();
        for (id, copy) in &mut self.copies {
            let is_pause_over = copy.cleared_at.is_none_or(|at| now.since(at) >= CLEARED_TIME);
            if copy.score > 0 && !copy.is_probed && is_pause_over {
                copy.is_probed = true;
                suspects.push(*id);
            }
        }
        suspects
    }

    /// Returns whether a failed probe is a fault of the copy, and not of the page.
    fn is_significant(&self, copy: &CopyHealth, probe: &Probe) -> bool {
        let page = self.pages.choose(copy.prefers_popular);
        if !page.has_answered() {
            // The page may always be broken. Its failure counts only if the route has hardly answered any
            // visitor, and most requests have raised suspicion.
            return self.answers < ENOUGH_ANSWERS && self.suspicions > 2 * (self.answers + 1);
        }

        // An answer during the probe may have shown that the page needs more time than the guessed limit.
        let was_too_short = probe.is_limit_guessed && page.slowest.limit() > Some(probe.time_limit);
        !was_too_short && (page.has_answered_probe || copy.has_failed_last_visit)
    }

    /// Begins a probe, unless the copy is no longer a suspect. `timeout` is that of the route.
    pub fn next_probe(&mut self, id: AllocId, timeout: Duration, now: BootTime) -> Option<Probe> {
        let copy = self.copies.get_mut(&id).filter(|copy| copy.is_probed)?;
        let page = self.pages.choose(copy.prefers_popular);
        let limit = page.slowest.limit();

        let may_be_significant = page.has_answered() || self.answers < ENOUGH_ANSWERS;
        copy.late_at = may_be_significant.then(|| now.plus(limit.unwrap_or_default().max(LATE_AFTER)));
        // A page that has never answered may be a long poll, so it gets most of the route's timeout. The full
        // timeout would delay the alert too long.
        let time_limit = limit.map_or(timeout / 3 * 2, |limit| limit.max(MIN_TIME_LIMIT).min(timeout));
        Some(Probe { path: page.path.clone(), time_limit, is_limit_guessed: limit.is_none() })
    }

    /// Updates the copy's score with the result of a probe, which may confirm a fault or clear the copy.
    /// Returns the pause before the next probe.
    pub fn record_probe(
        &mut self,
        id: AllocId,
        probe: &Probe,
        result: ProbeResult,
        now: BootTime,
    ) -> Duration {
        let is_significant = self.copies.get(&id).is_some_and(|copy| self.is_significant(copy, probe));
        let Some(copy) = self.copies.get_mut(&id) else { return Duration::ZERO };
        copy.record_stall_if_hanging(now);
        copy.late_at = None;

        match result {
            ProbeResult::Answered(latency) => {
                let is_typical = copy.record_answer(latency, now) && !copy.stalls.is_fault(now);
                if let Some(page) = self.pages.get_mut(&probe.path) {
                    page.has_answered_probe = true;
                    if is_typical || !page.has_answered() {
                        page.slowest.record(latency, now);
                    }
                }
                copy.probes.record(false);
                copy.score = copy.score.saturating_sub(1);
            }
            // An unreachable node is a fault whichever page was requested.
            ProbeResult::Failed(state, message) if is_significant || state == CopyState::Unreachable => {
                copy.probes.record(true);
                // Errors must add up to `FAILING_SCORE`. A copy that does not answer or is unreachable has a
                // fault at once.
                let is_error = state == CopyState::Errors;
                copy.score = if is_error {
                    MAX_SCORE.min(copy.score + FAILURE_SCORE)
                } else {
                    copy.score.max(SUSPECT_SCORE)
                };
                if !is_error || copy.score >= FAILING_SCORE {
                    copy.fault = Some((state, message));
                    copy.visitors = Visitors::default();
                    self.last_fault = Some(now);
                    return FAILING_PROBE_PAUSE;
                }
            }
            // The failure may be due to the page, so further probes would prove nothing.
            ProbeResult::Failed(..) => copy.score = 0,
            ProbeResult::NotReady => *copy = CopyHealth { listed: copy.listed, ..CopyHealth::default() },
        }

        if copy.score == 0 {
            copy.clear(now);
        }
        PROBE_PAUSE
    }

    /// Returns whether the copy has a fault that probes have confirmed, or a late probe. Also true for
    /// `None`, which stands for a request that no copy has accepted.
    #[must_use]
    pub fn is_unresponsive(&self, copy: Option<AllocId>, now: BootTime) -> bool {
        copy.is_none_or(|id| {
            self.copies.get(&id).is_some_and(|copy| copy.fault.is_some() || copy.is_late(now))
        })
    }

    /// Returns the copies that get requests only if there is no other.
    #[must_use]
    pub fn ejected(&self, now: BootTime) -> Vec<AllocId> {
        let is_ejected = |copy: &CopyHealth| {
            copy.fault.is_some()
                || copy.listed == Some(CopyFault::Checks)
                || copy.stalls.is_fault(now)
                || copy.is_late(now)
                || copy.visitors.failure.is_some_and(|(_, at)| now.since(at) < EJECTION_TIME)
        };
        self.copies.iter().filter(|(_, copy)| is_ejected(copy)).map(|(id, _)| *id).collect()
    }

    /// Returns the verdicts for the leader. Call it about once a second. `route` is the name of the route.
    pub fn evaluate(&mut self, route: &str, now: BootTime) -> Vec<(AllocId, Verdict)> {
        for copy in self.copies.values_mut() {
            copy.record_stall_if_hanging(now);
            copy.visitors.evaluate(now);
        }
        self.copies.iter().filter_map(|(id, copy)| Some((*id, copy.verdict(route, now)?))).collect()
    }
}
