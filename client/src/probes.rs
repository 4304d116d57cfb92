//! The agent's HTTP health and metrics endpoints. Disabled unless an address is configured.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, header};
use hyper_util::rt::{TokioIo, TokioTimer};
use pool::{Owner, Pool};
use prometheus_client::encoding::text;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use proto::model::AllocState;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::agent::{Observer, Status};
use crate::discovery as registries;
use crate::history::History;

const MAX_PROBE_CONNECTIONS: usize = 128;

/// Maximum lifetime of a probe connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

type U64Gauge = Gauge<u64, AtomicU64>;
type TextResponse = Response<String>;

/// Serves `GET /health` without authentication and `GET /metrics` with `token` in the background, until
/// `stop` is canceled.
///
/// `/health` returns 200 and `{"status":"ok"}` while the agent is registered with a server. Otherwise it
/// returns 503 and `no_server`; tasks keep running in that state.
///
/// # Errors
/// If the listener cannot be registered with the runtime.
pub async fn serve(
    listener: TcpListener,
    agent: Observer,
    token: Option<String>,
    stop: CancellationToken,
) -> std::io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let bearer: Arc<Option<String>> = Arc::new(token.map(|token| format!("Bearer {token}")));
    let connections = Pool::new("probe connections", MAX_PROBE_CONNECTIONS);
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        loop {
            let Ok((stream, peer)) = listener.accept().await else {
                tokio::time::sleep(PROBE_TIMEOUT / 10).await;
                continue;
            };
            let permit = match connections.try_acquire(&Owner::Address(peer.ip()), 1) {
                Ok(permit) => permit,
                Err(exhausted) => {
                    let response = format!("HTTP/1.1 503 Service Unavailable\r\n\r\n{exhausted}\n");
                    stream.into_std().and_then(|mut stream| stream.write_all(response.as_bytes())).ok();
                    continue;
                }
            };
            let (agent, bearer) = (agent.clone(), bearer.clone());
            tokio::spawn(async move {
                // Slow clients are disconnected without logging.
                let _ = tokio::time::timeout(PROBE_TIMEOUT, serve_connection(stream, agent, bearer)).await;
                drop(permit);
            });
        }
    }));
    Ok(())
}

async fn serve_connection(stream: TcpStream, agent: Observer, bearer: Arc<Option<String>>) {
    let service = service_fn(|request: Request<Incoming>| {
        let (agent, bearer) = (agent.clone(), bearer.clone());
        async move { Ok::<_, !>(handle_request(&request, &agent, bearer.as_deref()).await) }
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.timer(TokioTimer::new()).keep_alive(false).max_buf_size(16 << 10);
    // Errors caused by a client that disconnects can be ignored.
    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
}

async fn handle_request<B>(request: &Request<B>, agent: &Observer, bearer: Option<&str>) -> TextResponse {
    let is_known_path = matches!(request.uri().path(), "/health" | "/metrics");
    if !is_known_path {
        return text_response(StatusCode::NOT_FOUND, "not found; try /health or /metrics\n");
    }
    if request.method() != Method::GET {
        return text_response(StatusCode::METHOD_NOT_ALLOWED, "only GET is allowed\n");
    }
    let metrics = request.uri().path() == "/metrics";
    if metrics && !is_authorized(request, bearer) {
        let body = "missing or invalid token; send `Authorization: Bearer TOKEN`\n";
        return text_response(StatusCode::FORBIDDEN, body);
    }
    match agent.status().await {
        Ok(status) if metrics => {
            let content_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            typed_response(StatusCode::OK, content_type, &render(&status, agent.history()))
        }
        Ok(status) => health(status.link.server.is_some()),
        Err(_) => text_response(StatusCode::SERVICE_UNAVAILABLE, "the agent is shutting down\n"),
    }
}

/// Checks the bearer token of a request with a constant-time comparison.
fn is_authorized<B>(request: &Request<B>, bearer: Option<&str>) -> bool {
    let provided = request.headers().get(header::AUTHORIZATION).map(header::HeaderValue::as_bytes);
    let (Some(provided), Some(bearer)) = (provided, bearer.map(str::as_bytes)) else { return false };
    let differences = provided.iter().zip(bearer).fold(0, |sum, (a, b)| sum | (a ^ b));
    provided.len() == bearer.len() && differences == 0
}

fn health(registered: bool) -> TextResponse {
    let (code, status_text) =
        if registered { (StatusCode::OK, "ok") } else { (StatusCode::SERVICE_UNAVAILABLE, "no_server") };
    typed_response(code, "application/json", &format!("{{\"status\":\"{status_text}\"}}\n"))
}

fn typed_response(code: StatusCode, content_type: &'static str, body: &str) -> TextResponse {
    let mut response = text_response(code, body);
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(content_type));
    response
}

fn text_response(code: StatusCode, body: &str) -> TextResponse {
    let mut response = Response::new(body.to_owned());
    *response.status_mut() = code;
    response
}

/// Renders the agent's metrics in the OpenMetrics text format.
fn render(status: &Status, history: History) -> String {
    let mut all = Registry::default();
    all.register_collector(Box::new(history));
    let registry = all.sub_registry_with_prefix("minijob_agent");
    let mut set = |name: &str, help: &str, value: u64| {
        let gauge = U64Gauge::default();
        gauge.set(value);
        registry.register(name, help, gauge);
    };
    let registered = u64::from(status.link.server.is_some());
    set("registered", "1 if the agent is registered with a server", registered);
    let unreported = status.unreported as u64;
    set("unreported", "Allocations with status changes not yet acknowledged by the servers", unreported);
    if let Some((services, registry_status)) = &status.registry {
        set("services", "Services that should be registered", *services as u64);
        let is_up = *registry_status == registries::Status::Up;
        set("registries_up", "1 if all registries are in sync", is_up.into());
    }
    let mut counts: BTreeMap<&str, u64> = AllocState::ALL.map(|state| (state.as_str(), 0)).into();
    for view in status.allocs.values() {
        *counts.entry(view.status.state.as_str()).or_default() += 1;
    }
    let allocs: Family<[(&str, &str); 1], U64Gauge> = Family::default();
    for (state, count) in counts {
        allocs.get_or_create(&[("state", state)]).set(count);
    }
    registry.register("allocations", "Allocations on this node, by state", allocs);
    let mut out = String::new();
    if let Err(error) = text::encode(&mut out, &all) {
        tracing::error!(%error, "cannot encode metrics");
    }
    out
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::agent::Agent;
    use crate::config::Config;
    use crate::drivers::testing::mock::Mock;

    async fn send_request(address: std::net::SocketAddr, head: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(format!("{head}\r\nHost: x\r\n\r\n").as_bytes()).await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    #[tokio::test]
    async fn health_is_public_and_metrics_require_token() {
        let dir = tempfile::tempdir().unwrap();
        let agent =
            Agent::start(Config::new(dir.path().to_owned()), Arc::new(Mock::default())).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, stop) = (listener.local_addr().unwrap(), CancellationToken::new());
        serve(listener, agent.observer(), Some("s3cret".into()), stop.clone()).await.unwrap();

        let health = send_request(address, "GET /health HTTP/1.1").await;
        assert!(health.starts_with("HTTP/1.1 503") && health.contains("no_server"), "{health}");
        for head in ["GET /metrics HTTP/1.1", "GET /metrics HTTP/1.1\r\nAuthorization: Bearer s3creT"] {
            let refused = send_request(address, head).await;
            assert!(refused.starts_with("HTTP/1.1 403"), "{refused}");
        }
        let metrics = send_request(address, "GET /metrics HTTP/1.1\r\nAuthorization: Bearer s3cret").await;
        assert!(metrics.contains("minijob_agent_registered 0\n"), "{metrics}");
        assert!(metrics.contains("minijob_agent_allocations{state=\"running\"} 0\n"), "{metrics}");
        assert!(send_request(address, "GET / HTTP/1.1").await.starts_with("HTTP/1.1 404"));
        assert!(send_request(address, "POST /health HTTP/1.1").await.starts_with("HTTP/1.1 405"));
        stop.cancel();
        agent.stop().await;
    }

    #[test]
    fn registered_agent_is_healthy() {
        assert_eq!(health(true).status(), StatusCode::OK);
    }
}
