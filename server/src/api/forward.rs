//! Forwards requests to the leader, at most one hop.
//!
//! A request keeps its method, path, body and request id. The [`CALLER`] header replaces its credentials. If the
//! connection breaks, the outcome is reported as unknown, because the leader may have applied the request.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use proto::api::Mode;
use proto::error::Error;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tower::{Service, ServiceExt};

use server_core::membership::recovery::RECOVERY_ADVICE;

use super::Context;
use super::credential::Credential;
use crate::raft::{Dial, Leadership, Purpose};

/// How long responses from the previous leader may still arrive: one intercontinental round trip.
const OLD_LEADER_GRACE: Duration = Duration::from_millis(200);
/// How long a request waits for a leader. An election takes about a second.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The header that carries the [`Credential`] of a forwarded request, as JSON. Only a server may send it.
pub(super) const CALLER: HeaderName = HeaderName::from_static("minijob-caller");
/// The header, or HTTP query parameter, that allows a stale read from this server.
pub(super) const STALE: &str = "minijob-stale";

/// The call that gets a connection of its own. Its end would wait behind any input that the command has not read, so
/// only a closed connection tells the leader at once that the client is gone.
const EXEC_PATH: &str = "/minijob.v1.Control/Exec";

/// The hint for a forwarded request that got no response.
const RETRY_HINT: &str =
    "retry with the same request id: a new leader will be elected shortly if a quorum of servers is up";

/// Headers that are not forwarded: hop-by-hop headers, and those that this server has already checked.
const NOT_FORWARDED: [HeaderName; 11] = [
    header::CONNECTION,
    header::HOST,
    header::ORIGIN,
    header::AUTHORIZATION,
    header::COOKIE,
    super::ui::session::CSRF,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    HeaderName::from_static("http2-settings"),
];

/// Forwards requests to the leader. Clones share the connection.
#[derive(Clone, Debug)]
pub struct Forwarder {
    dial: Arc<dyn Dial>,
    /// The address of the most recently used leader and the channel to it.
    leader: Arc<Mutex<Option<(String, Channel)>>>,
}

impl Forwarder {
    /// Creates a forwarder that connects on first use.
    #[must_use]
    pub fn new(dial: Arc<dyn Dial>) -> Self {
        Self { dial, leader: Arc::default() }
    }

    pub(super) fn channel_to(&self, addr: &str) -> Result<Channel, Error> {
        let mut leader = self.leader.lock();
        if let Some((_, channel)) = leader.as_ref().filter(|(known, _)| known == addr) {
            return Ok(channel.clone());
        }
        let channel = self.dial.dial(addr, Purpose::Calls);
        let channel = channel.map_err(|error| Error::internal(error.to_string()))?;
        *leader = Some((addr.to_owned(), channel.clone()));
        Ok(channel)
    }
}

pub(super) fn decode_credential(value: &HeaderValue) -> Result<Credential, Error> {
    serde_json::from_slice(value.as_bytes())
        .map_err(|error| Error::forbidden(format!("the header `{CALLER}` is invalid: {error}")))
}

/// Moves the `stale` query parameter into a header, so that endpoints need not handle it.
pub(super) fn take_stale(request: &mut Request) {
    let uri = request.uri();
    let Some(query) = uri.query().filter(|query| query.contains("stale")) else { return };
    let is_stale_param = |part: &&str| matches!(*part, "stale" | "stale=true" | "stale=false");
    if !query.split('&').any(|part| is_stale_param(&part)) {
        return;
    }
    let value = if query.split('&').any(|part| part == "stale=false") { "false" } else { "true" };

    let rest: Vec<&str> = query.split('&').filter(|part| !is_stale_param(part)).collect();
    let path =
        if rest.is_empty() { uri.path().to_owned() } else { format!("{}?{}", uri.path(), rest.join("&")) };
    if let Ok(uri) = Uri::try_from(path) {
        *request.uri_mut() = uri;
        request.headers_mut().insert(STALE, HeaderValue::from_static(value));
    }
}

/// Returns whether the request allows a stale read.
fn is_stale(headers: &HeaderMap) -> bool {
    headers.get(STALE).is_some_and(|value| value == "true")
}

/// Returns the leader's address if the request must be forwarded, or `None` if this server handles it.
///
/// # Errors
/// `not_leader` if there is no leader or the request was already forwarded. `unavailable` if a quorum does
/// not confirm this server's leadership.
pub(super) async fn destination(
    context: &Context,
    mode: Mode,
    headers: &HeaderMap,
) -> Result<Option<String>, Error> {
    match mode {
        Mode::LocalRead | Mode::LocalWrite => return Ok(None),
        Mode::LeaderRead if is_stale(headers) => return Ok(None),
        Mode::LeaderRead | Mode::PreferLeader | Mode::LeaderWrite => {}
    }
    let leadership = wait_for_leader(context.cluster.leadership()).await;
    if leadership.is_leader {
        // A write needs no separate check, because committing it proves leadership. However, a new leader may
        // not have applied the revocation of its token yet.
        if mode != Mode::LeaderWrite || context.cluster.leader_epoch().is_none() {
            context.cluster.confirm_leadership().await?;
        }
        return Ok(None);
    }
    match leadership.leader {
        // Forward at most once, so that servers that disagree about the leader cannot create a loop.
        Some(addr) if headers.contains_key(CALLER) => {
            Err(Error::not_leader("the leader has changed").hint(addr))
        }
        Some(addr) => Ok(Some(addr)),
        None => {
            let message = match leadership.is_cut_off {
                true => "no leader: this server cannot reach a quorum",
                false => "no leader",
            };
            let hint =
                format!("run `minijob server members` to see which servers are down; {RECOVERY_ADVICE}");
            Err(Error::not_leader(message).hint(hint))
        }
    }
}

/// Waits briefly for a leader, so that clients need not retry during an election. Returns immediately if this
/// server is cut off from the others, or has not heard from a leader for longer than an election takes.
async fn wait_for_leader(mut leadership: watch::Receiver<Leadership>) -> Leadership {
    let started_at = Instant::now();
    loop {
        let now = leadership.borrow_and_update().clone();
        let until = now.silent_since.unwrap_or(started_at) + LEADER_TIMEOUT;
        let is_known = now.has_leader() || now.is_cut_off;
        if is_known || !matches!(timeout_at(until, leadership.changed()).await, Ok(Ok(()))) {
            return now;
        }
    }
}

/// Forwards a request to the leader at `addr` and streams its response.
///
/// A host that disappears does not close its connections, so the wait also ends when the leader changes or is lost.
pub(super) async fn to_leader(
    context: &Context,
    credential: &Credential,
    addr: &str,
    request: Request,
) -> Result<Response, Error> {
    tracing::debug!(leader = addr, "forwarding the request");
    tokio::select! {
        response = send(&context.forward, credential, addr, request) => response,
        () = leader_lost(context.cluster.leadership(), addr) => {
            let message = format!("lost contact with the leader at {addr} before it responded");
            Err(Error::unavailable(message).hint(RETRY_HINT).with_unknown_outcome())
        }
    }
}

/// Returns whether another server takes over from the leader at `addr` within the time of an election.
pub(super) async fn is_replaced(context: &Context, addr: &str) -> bool {
    let mut leadership = context.cluster.leadership();
    let replaced = leadership.wait_for(|now| now.is_cut_off || has_other_leader(now, addr));
    matches!(timeout(LEADER_TIMEOUT, replaced).await, Ok(Ok(now)) if !now.is_cut_off)
}

fn has_other_leader(leadership: &Leadership, addr: &str) -> bool {
    leadership.is_leader || leadership.leader.as_ref().is_some_and(|leader| leader != addr)
}

/// Returns when no response can be expected from the leader at `addr`: shortly after another server becomes
/// the leader, when this server is cut off, or when there has been no leader for longer than an election
/// takes.
async fn leader_lost(mut leadership: watch::Receiver<Leadership>, addr: &str) {
    loop {
        let now = leadership.borrow_and_update().clone();
        if has_other_leader(&now, addr) {
            return sleep(OLD_LEADER_GRACE).await;
        }
        if now.is_cut_off {
            return;
        }
        let changed = match now.silent_since {
            Some(since) => match timeout_at(since + LEADER_TIMEOUT, leadership.changed()).await {
                Ok(changed) => changed,
                Err(_) => return,
            },
            None => leadership.changed().await,
        };
        if changed.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Sends a request to another server on behalf of a client.
pub(super) async fn send(
    forward: &Forwarder,
    credential: &Credential,
    addr: &str,
    mut request: Request,
) -> Result<Response, Error> {
    let closed = CancellationToken::new();
    let mut channel = if request.uri().path() == EXEC_PATH {
        forward.dial.dial_until(addr, closed.clone()).map_err(|error| Error::internal(error.to_string()))?
    } else {
        forward.channel_to(addr)?
    };
    let close_guard = closed.drop_guard();

    for name in &NOT_FORWARDED {
        request.headers_mut().remove(name);
    }
    let value = serde_json::to_vec(credential).ok().and_then(|json| HeaderValue::from_bytes(&json).ok());
    let value = value.ok_or_else(|| Error::internal("the credential cannot be encoded in a header"))?;
    request.headers_mut().insert(CALLER, value);
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    *request.uri_mut() = Uri::try_from(path).map_err(|error| Error::internal(error.to_string()))?;
    *request.version_mut() = http::Version::HTTP_2;
    let unreachable = |error: tonic::transport::Error| {
        let message =
            std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
        Error::unavailable(format!("the leader at {addr} is not responding: {message}")).hint(RETRY_HINT)
    };
    let ready = channel.ready().await.map_err(unreachable)?;
    let response = ready.call(request.map(tonic::body::Body::new)).await;
    let response = response.map_err(|error| unreachable(error).with_unknown_outcome())?;

    // The closure owns the guard, so the connection lasts as long as the response.
    let keep_open = move |frame| {
        let _guard = &close_guard;
        frame
    };
    Ok(response.map(|body| Body::new(body.map_frame(keep_open))))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::Method;

    use super::*;

    fn empty_request(method: Method, path: &str) -> Request {
        Request::builder().method(method).uri(path).body(Body::empty()).unwrap()
    }

    fn led_by(leader: Option<&str>) -> Leadership {
        Leadership { leader: leader.map(str::to_owned), ..Leadership::default() }
    }

    fn silent_for(time: Duration) -> Leadership {
        Leadership { silent_since: Instant::now().checked_sub(time), ..led_by(None) }
    }

    #[tokio::test]
    async fn leader_timeout_counts_from_last_leader_contact() {
        let (raft, leadership) = watch::channel(silent_for(LEADER_TIMEOUT));
        let started_at = Instant::now();
        assert_eq!(wait_for_leader(leadership.clone()).await.leader, None);
        assert!(started_at.elapsed() < LEADER_TIMEOUT / 4, "the timeout has already elapsed");
        raft.send_replace(silent_for(LEADER_TIMEOUT / 2));
        let waiting = tokio::spawn(wait_for_leader(leadership));
        sleep(LEADER_TIMEOUT / 4).await;
        raft.send_replace(led_by(Some("b:1")));
        assert_eq!(waiting.await.unwrap().leader.as_deref(), Some("b:1"));
    }

    #[tokio::test]
    async fn cut_off_server_does_not_wait() {
        let cut_off = Leadership { is_cut_off: true, ..silent_for(Duration::ZERO) };
        let (_raft, leadership) = watch::channel(cut_off);
        let both =
            async { (wait_for_leader(leadership.clone()).await, leader_lost(leadership, "a:1").await) };
        assert!(timeout(OLD_LEADER_GRACE, both).await.is_ok());
    }

    #[tokio::test]
    async fn forwarded_request_is_abandoned_after_leader_timeout() {
        let (raft, leadership) = watch::channel(led_by(Some("a:1")));
        let waiting = tokio::spawn(async move { leader_lost(leadership, "a:1").await });
        raft.send_replace(silent_for(LEADER_TIMEOUT - OLD_LEADER_GRACE * 2));
        sleep(OLD_LEADER_GRACE).await;
        assert!(!waiting.is_finished(), "an election may still be won");
        assert!(timeout(OLD_LEADER_GRACE * 10, waiting).await.is_ok());
    }

    #[tokio::test]
    async fn forwarded_request_is_abandoned_only_after_leader_change() {
        let (raft, leadership) = watch::channel(led_by(Some("a:1")));
        let waiting = tokio::spawn(leader_lost(leadership, "a:1"));
        for now in [led_by(None), led_by(Some("a:1"))] {
            raft.send_replace(now);
            sleep(OLD_LEADER_GRACE * 2).await;
            assert!(!waiting.is_finished(), "no other server is the leader");
        }
        raft.send_replace(led_by(Some("b:1")));
        sleep(OLD_LEADER_GRACE / 2).await;
        assert!(!waiting.is_finished(), "the old leader's response may still arrive");
        assert!(timeout(OLD_LEADER_GRACE * 10, waiting).await.is_ok());
    }

    #[test]
    fn stale_parameter_becomes_header() {
        let mut request = empty_request(Method::GET, "/v1/jobs?namespace=a&stale=true");
        take_stale(&mut request);
        assert!(is_stale(request.headers()));
        assert_eq!(request.uri().to_string(), "/v1/jobs?namespace=a");
        let mut request = empty_request(Method::GET, "/v1/jobs?stale");
        take_stale(&mut request);
        assert!(is_stale(request.headers()) && request.uri().query().is_none());
        let mut request = empty_request(Method::GET, "/v1/jobs?namespace=stale");
        take_stale(&mut request);
        assert!(!is_stale(request.headers()) && request.uri().query() == Some("namespace=stale"));
    }
}
