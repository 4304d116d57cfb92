//! Forwards requests to the leader, at most one hop.
//!
//! A request keeps its method, path, body and request id. The [`CALLER`] header replaces its credentials. If the
//! connection breaks, the outcome is reported as unknown, because the leader may have applied the request.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use proto::error::{Error, Kind};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::transport::Channel;
use tower::{Service, ServiceExt};

use super::Context;
use super::routes::Mode;
use crate::api::handlers::{Caller, Capabilities, Capability};
use crate::raft::{Dial, Leadership, Purpose};

/// How long responses from the previous leader may still arrive: one intercontinental round trip.
const OLD_LEADER_GRACE: Duration = Duration::from_millis(200);
/// How long a request waits for a leader. An election takes about a second.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The header that carries the original caller of a forwarded request, as JSON. Only a server may send it.
pub(super) const CALLER: HeaderName = HeaderName::from_static("minijob-caller");
/// The header, and for HTTP the parameter, that asks for what this server has, be it old.
pub(super) const STALE: &str = "minijob-stale";

/// What to do about an answer that did not come.
const AGAIN: &str =
    "try again with the same request id: another server leads soon, if enough of them are there";

/// Headers of one connection, and those that this server answers for itself: the rest goes along.
const NOT_FORWARDED: [HeaderName; 9] = [
    header::CONNECTION,
    header::HOST,
    header::ORIGIN,
    header::AUTHORIZATION,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    HeaderName::from_static("http2-settings"),
];

/// The way to the leader. Clones share the connection.
#[derive(Clone, Debug)]
pub struct Forward {
    dial: Arc<dyn Dial>,
    /// To who led when it was last needed.
    leader: Arc<Mutex<Option<(String, Channel)>>>,
}

impl Forward {
    /// Makes a way that connects when it is first needed.
    #[must_use]
    pub fn new(dial: Arc<dyn Dial>) -> Self {
        Self { dial, leader: Arc::default() }
    }

    fn to(&self, addr: &str) -> Result<Channel, Error> {
        let mut leader = self.leader.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, channel)) = leader.as_ref().filter(|(known, _)| known == addr) {
            return Ok(channel.clone());
        }
        let channel = self.dial.dial(addr, Purpose::Calls);
        let channel = channel.map_err(|error| Error::new(Kind::Internal, error.to_string()))?;
        *leader = Some((addr.to_owned(), channel.clone()));
        Ok(channel)
    }
}

/// The value of the [`CALLER`] header.
#[derive(Deserialize, Serialize)]
struct ForwardedCaller {
    actor: String,
    capabilities: Vec<String>,
    namespace: Option<String>,
}

fn encode_caller(caller: &Caller) -> Result<HeaderValue, Error> {
    let held = Capability::ALL.into_iter().filter(|capability| caller.capabilities.holds(*capability));
    let forwarded = ForwardedCaller {
        actor: caller.actor.clone(),
        capabilities: held.map(|capability| capability.word().to_owned()).collect(),
        namespace: caller.namespace.clone(),
    };
    let value = serde_json::to_vec(&forwarded).ok().and_then(|json| HeaderValue::from_bytes(&json).ok());
    value.ok_or_else(|| Error::new(Kind::Internal, "the caller has a name that no header can carry"))
}

/// Decodes the [`CALLER`] header. Capabilities that this version does not know are dropped.
pub(super) fn decode_caller(value: &HeaderValue) -> Result<Caller, Error> {
    let ForwardedCaller { actor, capabilities, namespace } = serde_json::from_slice(value.as_bytes())
        .map_err(|error| Error::new(Kind::Forbidden, format!("the header `{CALLER}` is invalid: {error}")))?;
    let held =
        Capability::ALL.into_iter().filter(|known| capabilities.iter().any(|word| word == known.word()));
    Ok(Caller { actor, capabilities: held.fold(Capabilities::default(), Capabilities::with), namespace })
}

/// Turns the parameter `stale` into the header, so that no endpoint need know it.
pub(super) fn take_stale(request: &mut Request) {
    let uri = request.uri();
    let Some(query) = uri.query().filter(|query| query.contains("stale")) else { return };
    let asks = |part: &&str| matches!(*part, "stale" | "stale=true");
    if !query.split('&').any(|part| asks(&part)) {
        return;
    }
    let rest: Vec<&str> = query.split('&').filter(|part| !asks(part)).collect();
    let path =
        if rest.is_empty() { uri.path().to_owned() } else { format!("{}?{}", uri.path(), rest.join("&")) };
    if let Ok(uri) = Uri::try_from(path) {
        *request.uri_mut() = uri;
        request.headers_mut().insert(STALE, HeaderValue::from_static("true"));
    }
}

/// Whether a request is content with what this server has.
fn is_stale(headers: &HeaderMap) -> bool {
    headers.get(STALE).is_some_and(|value| value == "true")
}

/// Returns where a request has to go; none: it is answered here.
///
/// # Errors
/// `not_leader` when nobody leads, or the request was passed on already; `unavailable` when no majority confirms that this server leads.
pub(super) async fn destination(
    context: &Context,
    mode: Mode,
    headers: &HeaderMap,
) -> Result<Option<String>, Error> {
    match mode {
        Mode::LocalRead | Mode::LocalWrite => return Ok(None),
        Mode::LeaderRead if is_stale(headers) => return Ok(None),
        Mode::LeaderRead | Mode::LeaderWrite => {}
    }
    let leadership = led(context.cluster.leadership()).await;
    if leadership.leading {
        // A write proves by itself that this server leads.
        if mode == Mode::LeaderRead {
            context.cluster.confirm_lead().await?;
        }
        return Ok(None);
    }
    match leadership.leader {
        // One hop: two servers that disagree about who leads must not send a request in a circle.
        Some(addr) if headers.contains_key(CALLER) => {
            Err(Error::new(Kind::NotLeader, "another server leads by now").hint(addr))
        }
        Some(addr) => Ok(Some(addr)),
        None => {
            let why = match leadership.is_cut_off {
                true => "this server reaches too few of the others for any of them to lead",
                false => "no server leads at the moment",
            };
            Err(Error::new(Kind::NotLeader, why).hint("`minijob server members` shows who is missing"))
        }
    }
}

/// Returns who leads. An election takes a moment, and whoever waits for it need not ask again; but a server that nobody answers, or that has heard nobody for
/// longer than one takes, knows less than any other.
async fn led(mut leadership: watch::Receiver<Leadership>) -> Leadership {
    let asked_at = Instant::now();
    loop {
        let now = leadership.borrow_and_update().clone();
        let until = now.silent_since.unwrap_or(asked_at) + LEADER_TIMEOUT;
        let is_known = now.leading || now.leader.is_some() || now.is_cut_off;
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
    caller: &Caller,
    addr: &str,
    request: Request,
) -> Result<Response, Error> {
    tokio::select! {
        response = send(&context.forward, caller, addr, request) => response,
        () = given_up(context.cluster.leadership(), addr) => {
            let why = format!("the server that led, at {addr}, has not answered, and is not heard any more");
            Err(Error::new(Kind::Unavailable, why).hint(AGAIN))
        }
    }
}

/// Waits until another server leads, and what the one before has answered is here; or until nobody answers us, or nobody was heard for longer than an
/// election takes.
async fn given_up(mut leadership: watch::Receiver<Leadership>, addr: &str) {
    loop {
        let now = leadership.borrow_and_update().clone();
        if now.leading || now.leader.is_some_and(|leader| leader != addr) {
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

/// Sends a request to another server on behalf of `caller`.
pub(super) async fn send(
    forward: &Forward,
    caller: &Caller,
    addr: &str,
    mut request: Request,
) -> Result<Response, Error> {
    let mut channel = forward.to(addr)?;
    for name in &NOT_FORWARDED {
        request.headers_mut().remove(name);
    }
    request.headers_mut().insert(CALLER, encode_caller(caller)?);
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    *request.uri_mut() =
        Uri::try_from(path).map_err(|error| Error::new(Kind::Internal, error.to_string()))?;
    *request.version_mut() = http::Version::HTTP_2;
    let unreached = |error: tonic::transport::Error| {
        let why = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
        Error::new(Kind::Unavailable, format!("the server that leads, at {addr}, does not answer: {why}"))
            .hint(AGAIN)
    };
    let ready = channel.ready().await.map_err(unreached)?;
    let response = ready.call(request.map(tonic::body::Body::new)).await.map_err(unreached)?;
    Ok(response.map(Body::new))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::Method;
    use tokio::time::timeout;

    use super::*;

    fn of(method: Method, path: &str) -> Request {
        Request::builder().method(method).uri(path).body(Body::empty()).unwrap()
    }

    fn led_by(leader: Option<&str>) -> Leadership {
        Leadership { leader: leader.map(str::to_owned), ..Leadership::default() }
    }

    fn silent_for(time: Duration) -> Leadership {
        Leadership { silent_since: Instant::now().checked_sub(time), ..led_by(None) }
    }

    #[tokio::test]
    async fn an_election_is_waited_for_from_the_last_sign_of_life_on() {
        let (raft, leadership) = watch::channel(silent_for(LEADER_TIMEOUT));
        let asked_at = Instant::now();
        assert_eq!(led(leadership.clone()).await.leader, None);
        assert!(asked_at.elapsed() < LEADER_TIMEOUT / 4, "one would have been elected by now");
        raft.send_replace(silent_for(LEADER_TIMEOUT / 2));
        let waiting = tokio::spawn(led(leadership));
        sleep(LEADER_TIMEOUT / 4).await;
        raft.send_replace(led_by(Some("b:1")));
        assert_eq!(waiting.await.unwrap().leader.as_deref(), Some("b:1"));
    }

    #[tokio::test]
    async fn nobody_waits_at_a_server_that_is_cut_off() {
        let cut_off = Leadership { is_cut_off: true, ..silent_for(Duration::ZERO) };
        let (_raft, leadership) = watch::channel(cut_off);
        let both = async { (led(leadership.clone()).await, given_up(leadership, "a:1").await) };
        assert!(timeout(OLD_LEADER_GRACE, both).await.is_ok());
    }

    #[tokio::test]
    async fn who_waits_for_an_answer_is_let_go_when_nobody_was_heard_for_long() {
        let (raft, leadership) = watch::channel(led_by(Some("a:1")));
        let waiting = tokio::spawn(async move { given_up(leadership, "a:1").await });
        raft.send_replace(silent_for(LEADER_TIMEOUT - OLD_LEADER_GRACE * 2));
        sleep(OLD_LEADER_GRACE).await;
        assert!(!waiting.is_finished(), "an election may still be won");
        assert!(timeout(OLD_LEADER_GRACE * 10, waiting).await.is_ok());
    }

    #[tokio::test]
    async fn who_waits_for_a_leader_is_let_go_when_another_leads_and_not_before() {
        let (raft, leadership) = watch::channel(led_by(Some("a:1")));
        let waiting = tokio::spawn(given_up(leadership, "a:1"));
        for now in [led_by(None), led_by(Some("a:1"))] {
            raft.send_replace(now);
            sleep(OLD_LEADER_GRACE * 2).await;
            assert!(!waiting.is_finished(), "nobody else could answer");
        }
        raft.send_replace(led_by(Some("b:1")));
        sleep(OLD_LEADER_GRACE / 2).await;
        assert!(!waiting.is_finished(), "its last answers may be on their way");
        assert!(timeout(OLD_LEADER_GRACE * 10, waiting).await.is_ok());
    }

    #[test]
    fn the_parameter_stale_becomes_the_header_and_the_rest_stays() {
        let mut request = of(Method::GET, "/v1/jobs?namespace=a&stale=true");
        take_stale(&mut request);
        assert!(is_stale(request.headers()));
        assert_eq!(request.uri().to_string(), "/v1/jobs?namespace=a");
        let mut request = of(Method::GET, "/v1/jobs?stale");
        take_stale(&mut request);
        assert!(is_stale(request.headers()) && request.uri().query().is_none());
        let mut request = of(Method::GET, "/v1/jobs?namespace=stale");
        take_stale(&mut request);
        assert!(!is_stale(request.headers()) && request.uri().query() == Some("namespace=stale"));
    }

    #[test]
    fn the_caller_header_preserves_actor_capabilities_and_namespace() {
        let capabilities = Capabilities::default().with(Capability::Read).with(Capability::Exec);
        let limited = Caller { actor: "Zoë".into(), capabilities, namespace: Some("shop".into()) };
        for caller in [limited, Caller::operator()] {
            assert_eq!(decode_caller(&encode_caller(&caller).unwrap()), Ok(caller));
        }
    }

    #[test]
    fn the_caller_header_grants_no_unknown_or_peer_capability() {
        let value = HeaderValue::from_static(r#"{"actor":"a","capabilities":["peer","future"]}"#);
        assert_eq!(decode_caller(&value).unwrap().capabilities, Capabilities::default());
        assert!(decode_caller(&HeaderValue::from_static("operator")).is_err());
    }
}
