use proto::model::HttpProbe;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::drivers::testing::mock::Mock;

fn asker() -> CheckRunner {
    CheckRunner::new(Arc::new(Mock::default()), Clock::Machine)
}

fn target() -> Target {
    Target::new(AttemptId { alloc: 1, task: "web".into(), attempt: 1 }, 0, std::env::temp_dir())
}

async fn ask(probe: Probe, port: u16) -> Answer {
    let check = Check { timeout: Duration::from_millis(300), ..Check::new(probe) };
    asker().ask(&target(), &check, Some(("127.0.0.1".into(), port))).await.1
}

/// Answers every request with these bytes; returns the port, and what was asked last.
async fn server(answer: &'static str) -> (u16, tokio::sync::watch::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let (heard, last) = tokio::sync::watch::channel(String::new());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = vec![0; 4096];
            let count = stream.read(&mut request).await.unwrap_or(0);
            heard.send_replace(String::from_utf8_lossy(&request[..count]).into_owned());
            let _ = stream.write_all(answer.as_bytes()).await;
            if answer.is_empty() {
                tokio::time::sleep(Duration::from_secs(5)).await;
            }
        }
    });
    (port, last)
}

#[tokio::test]
async fn a_server_is_well_when_it_answers_with_success() {
    let (port, heard) = server("HTTP/1.1 204 No Content\r\n\r\n").await;
    let headers = [("host".to_owned(), "shop.example".to_owned())].into();
    let probe =
        HttpProbe { method: "POST".into(), headers, body: "deep".into(), ..HttpProbe::get("/health?x=1") };
    assert_eq!(ask(Probe::Http(probe), port).await, Answer::Good);
    let heard = heard.borrow().clone();
    assert!(heard.starts_with("POST /health?x=1 HTTP/1.1\r\n") && heard.ends_with("\r\n\r\ndeep"), "{heard}");
    assert!(heard.contains("host: shop.example\r\n") && !heard.contains("127.0.0.1"), "{heard}");
}

#[tokio::test]
async fn whatever_else_it_answers_is_told() {
    for (answer, why) in [
        (
            "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 4\r\n\r\nsoon",
            "GET /: 503 Service Unavailable",
        ),
        (
            "HTTP/1.1 302 Found\r\nLocation: /login\r\n\r\n",
            "GET /: 302 Found; write the path that it leads to",
        ),
        ("", "GET /: no answer within 300ms"),
    ] {
        let (port, _) = server(answer).await;
        assert_eq!(ask(Probe::Http(HttpProbe::get("/")), port).await, Answer::Bad(why.into()));
    }
    let (port, _) = server("SSH-2.0-OpenSSH\r\n").await;
    let Answer::Bad(why) = ask(Probe::Http(HttpProbe::get("/")), port).await else {
        panic!("no server of HTTP")
    };
    assert!(why.starts_with("GET /: no answer of HTTP: "), "{why}");
}

#[tokio::test]
async fn a_port_is_well_when_it_takes_a_connection() {
    let (port, _) = server("").await;
    assert_eq!(ask(Probe::Tcp, port).await, Answer::Good);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let free = listener.local_addr().unwrap().port();
    drop(listener);
    assert_eq!(ask(Probe::Tcp, free).await, Answer::Bad("tcp: connection refused".into()));
}

#[tokio::test]
async fn who_is_away_says_nothing_about_a_container() {
    let mock = Mock::default();
    mock.set_away(true);
    let asker = CheckRunner::new(Arc::new(mock), Clock::Machine);
    assert_eq!(asker.ask(&target(), &Check::new(Probe::Docker), None).await.1, Answer::None);
}

#[test]
fn what_others_say_is_one_short_line() {
    assert_eq!(line("a\nb\tc\u{1b} "), "a b c");
    assert_eq!(line(&"é".repeat(1000)).chars().count(), CHECK_WHY_CHARS);
}

/// Says of every service what its name says.
struct Said;

#[tonic::async_trait]
impl proto::wire::health::health_server::Health for Said {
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
async fn a_server_of_grpc_says_how_its_services_are() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let health = proto::wire::health::health_server::HealthServer::new(Said);
    tokio::spawn(tonic::transport::Server::builder().add_service(health).serve_with_incoming(incoming));
    let of = |service: &str| ask(Probe::Grpc(service.into()), port);
    assert_eq!((of("").await, of("good").await), (Answer::Good, Answer::Good));
    assert_eq!(of("bad").await, Answer::Bad("grpc bad: it says NOT_SERVING".into()));
    assert_eq!(of("x").await, Answer::Bad("grpc x: it knows no such service".into()));
    let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
    assert_eq!(ask(Probe::Grpc(String::new()), free).await, Answer::Bad("grpc: connection refused".into()));
}

#[tokio::test]
async fn a_task_is_well_as_long_as_it_says_so() {
    let folder = tempfile::tempdir().expect("a scratch folder");
    let id = AttemptId { alloc: 1, task: "web".into(), attempt: 1 };
    let target = Target::new(id, 0, folder.path().to_owned());
    let check = Check::new(Probe::Ttl(Duration::from_secs(60)));
    let ask = || async { asker().ask(&target, &check, None).await.1 };
    assert_eq!(ask().await, Answer::Bad("ttl 1m: there is no file `alive` in its directory".into()));
    let file = std::fs::File::create(folder.path().join("alive")).expect("ours");
    assert_eq!(ask().await, Answer::Good);
    let now = file.metadata().and_then(|file| file.modified()).expect("it has a time");
    let long_ago = now - Duration::from_secs(120);
    file.set_modified(long_ago).expect("ours");
    assert!(
        matches!(ask().await, Answer::Bad(why) if why.starts_with("ttl 1m: the task has said nothing for 2m"))
    );
}
