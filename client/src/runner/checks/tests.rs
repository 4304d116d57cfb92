use proto::model::HttpProbe;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::drivers::testing::mock::Mock;

fn runner() -> CheckRunner {
    CheckRunner::new(Arc::new(Mock::default()), Clock::System, Limits::default())
}

fn target() -> Target {
    Target::new(
        JobKey::new("default", "web"),
        AttemptId { alloc: 1, task: "web".into(), attempt: 1 },
        0,
        std::env::temp_dir(),
    )
}

async fn run_check(probe: Probe, port: u16) -> CheckOutcome {
    let check = Check { timeout: Duration::from_millis(300), ..Check::new(probe) };
    runner().run_once(&target(), &check, Some(("127.0.0.1".into(), port))).await.1
}

/// Starts a server that sends `response` to every request. Returns its port and the last request.
async fn server(response: &'static str) -> (u16, tokio::sync::watch::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let (last_request, last) = tokio::sync::watch::channel(String::new());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = vec![0; 4096];
            let count = stream.read(&mut request).await.unwrap_or(0);
            last_request.send_replace(String::from_utf8_lossy(&request[..count]).into_owned());
            let _ = stream.write_all(response.as_bytes()).await;
            if response.is_empty() {
                tokio::time::sleep(Duration::from_secs(5)).await;
            }
        }
    });
    (port, last)
}

#[tokio::test]
async fn http_check_passes_on_success_status() {
    let (port, request) = server("HTTP/1.1 204 No Content\r\n\r\n").await;
    let headers = [("host".into(), "shop.example".into()), ("x-city".into(), "Zürich".into())].into();
    let probe =
        HttpProbe { method: "POST".into(), headers, body: "deep".into(), ..HttpProbe::get("/health?x=1") };
    assert_eq!(run_check(Probe::Http(probe), port).await, CheckOutcome::Passed);
    let request = request.borrow().clone();
    assert!(
        request.starts_with("POST /health?x=1 HTTP/1.1\r\n") && request.ends_with("\r\n\r\ndeep"),
        "{request}"
    );
    assert!(request.contains("host: shop.example\r\n") && !request.contains("127.0.0.1"), "{request}");
    assert!(request.contains("x-city: Zürich\r\n"), "{request}");
}

#[tokio::test]
async fn http_check_reports_other_responses() {
    for (response, message) in [
        (
            "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 4\r\n\r\nsoon",
            "GET /: 503 Service Unavailable",
        ),
        (
            "HTTP/1.1 302 Found\r\nLocation: /login\r\n\r\n",
            "GET /: 302 Found; redirects are not followed, so check the target path instead",
        ),
        ("", "GET /: timed out after 300ms"),
    ] {
        let (port, _) = server(response).await;
        assert_eq!(
            run_check(Probe::Http(HttpProbe::get("/")), port).await,
            CheckOutcome::Failed(message.into())
        );
    }
    let (port, _) = server("SSH-2.0-OpenSSH\r\n").await;
    let CheckOutcome::Failed(message) = run_check(Probe::Http(HttpProbe::get("/")), port).await else {
        panic!("a non-HTTP server must fail the check")
    };
    assert!(message.starts_with("GET /: HTTP request failed: "), "{message}");
}

#[tokio::test]
async fn tcp_check_passes_if_port_accepts_connections() {
    let (port, _) = server("").await;
    assert_eq!(run_check(Probe::Tcp, port).await, CheckOutcome::Passed);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let free = listener.local_addr().unwrap().port();
    drop(listener);
    assert_eq!(run_check(Probe::Tcp, free).await, CheckOutcome::Failed("tcp: connection refused".into()));
}

#[tokio::test]
async fn docker_check_is_unknown_while_driver_is_unavailable() {
    let mock = Mock::default();
    mock.set_unavailable(true);
    let runner = CheckRunner::new(Arc::new(mock), Clock::System, Limits::default());
    let (_, outcome) = runner.run_once(&target(), &Check::new(Probe::Docker), None).await;
    assert!(matches!(outcome, CheckOutcome::Unknown(_)), "{outcome:?}");
}

#[test]
fn output_is_sanitized_to_one_short_line() {
    assert_eq!(sanitize("a\nb\tc\u{1b} "), "a b c");
    assert_eq!(sanitize(&"é".repeat(1000)).chars().count(), MAX_MESSAGE_CHARS);
}

/// A gRPC health service whose status depends on the service name.
struct FakeHealth;

#[tonic::async_trait]
impl proto::wire::health::health_server::Health for FakeHealth {
    async fn check(
        &self,
        request: tonic::Request<proto::wire::health::HealthCheckRequest>,
    ) -> Result<tonic::Response<proto::wire::health::HealthCheckResponse>, tonic::Status> {
        use proto::wire::health::health_check_response::ServingStatus;
        let status = match request.into_inner().service.as_str() {
            "" | "good" => ServingStatus::Serving,
            "bad" => ServingStatus::NotServing,
            _ => return Err(tonic::Status::not_found("no")),
        };
        Ok(tonic::Response::new(proto::wire::health::HealthCheckResponse { status: status.into() }))
    }
}

#[tokio::test]
async fn grpc_check_reports_service_status() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let health = proto::wire::health::health_server::HealthServer::new(FakeHealth);
    tokio::spawn(tonic::transport::Server::builder().add_service(health).serve_with_incoming(incoming));
    let check = |service: &str| run_check(Probe::Grpc(service.into()), port);
    assert_eq!((check("").await, check("good").await), (CheckOutcome::Passed, CheckOutcome::Passed));
    assert_eq!(check("bad").await, CheckOutcome::Failed("grpc bad: status is NOT_SERVING".into()));
    assert_eq!(check("x").await, CheckOutcome::Failed("grpc x: unknown service".into()));
    let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
    assert_eq!(
        run_check(Probe::Grpc(String::new()), free).await,
        CheckOutcome::Failed("grpc: connection refused".into())
    );
}

#[tokio::test]
async fn ttl_check_passes_while_file_is_fresh() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let id = AttemptId { alloc: 1, task: "web".into(), attempt: 1 };
    let target = Target::new(JobKey::new("default", "web"), id, 0, dir.path().to_owned());
    let check = Check::new(Probe::Ttl(Duration::from_secs(60)));
    let ask = || async { runner().run_once(&target, &check, None).await.1 };
    assert_eq!(
        ask().await,
        CheckOutcome::Failed("ttl 1m: file `alive` not found in the task directory".into())
    );
    let file = std::fs::File::create(dir.path().join("alive")).expect("create file");
    assert_eq!(ask().await, CheckOutcome::Passed);
    let now = file.metadata().and_then(|file| file.modified()).expect("file has a modification time");
    let long_ago = now - Duration::from_secs(120);
    file.set_modified(long_ago).expect("set modification time");
    assert!(
        matches!(ask().await, CheckOutcome::Failed(message) if message.starts_with("ttl 1m: not updated for 2m"))
    );
}
