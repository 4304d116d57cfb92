//! Records the end of a request in the traffic, the health of its copy and the access log, also if the client gives up.

use std::net::IpAddr;

use client_core::ingress::health::{SUSPECT_AFTER, Visit};
use hyper::http::uri::PathAndQuery;
use hyper::{Method, StatusCode};
use proto::ids::AllocId;
use proto::time::boottime;
use tokio::time::Instant;

use super::Ingress;
use super::access_log::Entry;
use super::body::UploadError;
use super::routes::ActiveRoute;

/// nginx's status for a request that its client has given up.
const ABANDONED: u16 = 499;

/// The facts about one request. They are filled in as the request proceeds, and recorded on drop.
pub(super) struct Outcome<'r> {
    ingress: &'r Ingress,
    /// The line for the access log. `None` if the log is turned off.
    entry: Option<Entry>,
    started: Instant,
    pub(super) route: Option<&'r ActiveRoute>,
    /// Set once the request has passed the rules of its route.
    pub(super) visitor: Option<Visitor>,
    /// The time of the first attempt to connect to a copy.
    pub(super) held_since: Option<Instant>,
    /// `None` while no copy has received the request, and for the web UI.
    pub(super) delivery: Option<Delivery>,
    /// `None` until there is a response. On drop, it means that the client has given up.
    pub(super) status: Option<StatusCode>,
    /// The reason why no copy has answered.
    pub(super) error: Option<String>,
}

/// The copy that has received a request, and when.
#[derive(Clone, Copy)]
pub(super) struct Delivery {
    pub(super) alloc: AllocId,
    pub(super) sent_at: Instant,
}

impl Delivery {
    pub(super) fn to(alloc: AllocId) -> Self {
        Self { alloc, sent_at: Instant::now() }
    }
}

pub(super) struct Visitor {
    pub(super) client: IpAddr,
    pub(super) method: Method,
    pub(super) url: Option<PathAndQuery>,
    /// See [`Visit::is_page`].
    pub(super) is_page: bool,
    /// An upload or a gRPC stream, which its client may end after any time.
    pub(super) is_stream: bool,
}

impl<'r> Outcome<'r> {
    pub(super) fn new(ingress: &'r Ingress, entry: Option<Entry>) -> Self {
        Self {
            ingress,
            entry,
            started: Instant::now(),
            route: None,
            visitor: None,
            held_since: None,
            delivery: None,
            status: None,
            error: None,
        }
    }

    pub(super) fn alloc(&self) -> Option<AllocId> {
        self.delivery.map(|delivery| delivery.alloc)
    }

    /// Records a fault of the request's body, and returns the status for its client.
    pub(super) fn fail_upload(&mut self, error: &UploadError) -> StatusCode {
        self.error = Some(error.to_string());
        error.status()
    }

    fn visit(&self) -> Option<Visit<'_>> {
        let Visitor { client, method, url, is_page, .. } = self.visitor.as_ref()?;
        let url = url.as_ref().map_or("/", PathAndQuery::as_str);
        Some(Visit { client: *client, method: method.as_str(), url, is_page: *is_page, copy: self.alloc() })
    }

    /// Requests a probe of the copy because the request is slow, or of all copies if none has received it.
    pub(super) fn suspect(&self) {
        if let Some((route, visit)) = self.route.zip(self.visit()) {
            route.health().suspect(visit);
        }
    }

    /// Records the request in the health of its copy. Returns whether the client has given up because of the route.
    fn record_health(&self, route: &ActiveRoute) -> bool {
        let Some(visit) = self.visit() else { return false };
        let mut health = route.health();
        let now = boottime();
        let latency = self.delivery.map_or(self.started, |delivery| delivery.sent_at).elapsed();
        let is_stream = self.visitor.as_ref().is_some_and(|visitor| visitor.is_stream);

        let mut has_failed = false;
        match self.status {
            // The body was incomplete or too large, so this answer is not the copy's.
            Some(StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE) if self.error.is_some() => {}
            // A client may end a stream at any time, so this causes a probe but is no failure.
            None if is_stream => health.suspect(visit),
            status => has_failed = health.record(visit, status.map(u16::from), latency, now),
        }

        // Clients also give up for their own reasons, such as a closed tab. The route is blamed only if a
        // copy had the request or the client waited long for one, and the answer was overdue or the copy is
        // unresponsive.
        let had_chance_to_answer = visit.copy.is_some() || latency >= SUSPECT_AFTER;
        let has_given_up = self.status.is_none();
        let is_route_at_fault = || has_failed || health.is_unresponsive(visit.copy, now);
        has_given_up && had_chance_to_answer && is_route_at_fault()
    }
}

impl Drop for Outcome<'_> {
    fn drop(&mut self) {
        let status = self.status.map_or(ABANDONED, u16::from);
        let latency = self.started.elapsed();

        let mut is_unanswered = false;
        if let Some(route) = self.route {
            is_unanswered = self.record_health(route);
            let answered_status = if is_unanswered { None } else { Some(status) };
            route.traffic().record(answered_status, latency);
        }

        let Some(mut entry) = self.entry.take() else { return };
        if let Some(alloc) = self.alloc() {
            entry.alloc = Some(alloc.to_string());
            entry.copy = self.route.and_then(|route| self.ingress.describe_copy(route, alloc));
        }
        entry.error = match self.status {
            Some(_) => self.error.take(),
            None if is_unanswered => Some("the client gave up, because no response came".to_owned()),
            None => Some("the client closed the connection".to_owned()),
        };
        self.ingress.access_log.write(entry, status, latency);
    }
}
