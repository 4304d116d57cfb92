//! Logging in, and what a session cookie allows.

use std::time::Duration;

use proto::view::AuditResult;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::api::Logins;
use crate::api::credential::Credential;
use crate::api::serve::AUTH_TIMEOUT;
use crate::api::tests::rig::{HttpResponse, Rig, TIMEOUT};
use crate::api::ui::session::Session;

const HOST: &str = "Host: localhost:4650";
const JSON: &str = "Content-Type: application/json";

fn header<'a>(response: &'a HttpResponse, name: &str) -> &'a str {
    response.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap_or_default()
}

async fn try_login(rig: &Rig, token: &str, origin: &str) -> HttpResponse {
    let head = [HOST, JSON, &format!("Origin: {origin}")];
    rig.send("POST /ui/login", &head, &json!({ "token": token }).to_string()).await
}

/// Returns the header lines with the cookie and with the CSRF token.
async fn login(rig: &Rig, token: &str) -> (String, String) {
    let response = try_login(rig, token, "http://localhost:4650").await;
    let (cookie, attributes) = header(&response, "set-cookie").split_once("; ").unwrap();
    assert!(cookie.starts_with("minijob_session_4650=") && !cookie.contains(token));
    assert_eq!(attributes, "Path=/; Max-Age=604800; HttpOnly; SameSite=Lax");
    let csrf = format!("Minijob-Csrf: {}", response.json()["csrf"].as_str().unwrap());
    (format!("Cookie: other=é; minijob_session_1=AAAA; {cookie}"), csrf)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cookie_alone_only_reads_pages() {
    let rig = Rig::leading().await;
    let ((cookie, csrf), (_, other_csrf)) = (login(&rig, &rig.token).await, login(&rig, &rig.token).await);
    let job = json!({ "job_file": "name: a\ncommand: /bin/true" }).to_string();
    for (request, extra, status, text) in [
        ("GET /ui", "X: 1", 200, "Log out"),
        ("GET /ui/nothing", "X: 1", 404, "<h1>Not found"),
        ("GET /v1/jobs", "X: 1", 403, "log in again"),
        ("GET /metrics", "X: 1", 403, "log in again"),
        ("POST /ui/plan", "X: 1", 403, "log in again"),
        ("POST /v1/jobs", &other_csrf, 403, "log in again"),
        ("POST /v1/jobs", &csrf, 200, "items"),
        ("GET /v1/tokens", &csrf, 200, "items"),
        ("GET /v1/members", &csrf, 403, "browser session"),
        ("POST /ui/login/redeem", &csrf, 403, "other servers"),
        ("POST /minijob.v1.Control/CreateLoginCode", &csrf, 200, "grpc-status: 16"),
        ("POST /ui/logout", "X: 1", 200, "minijob_session_4650=; Path=/; Max-Age=0"),
        // This is what a copy of the cookie gets.
        ("GET /v1/jobs", &csrf, 403, "logged out"),
    ] {
        let body = if request == "POST /v1/jobs" { job.as_str() } else { "" };
        let response = rig.send(request, &[HOST, JSON, &cookie, extra], body).await;
        assert!(
            response.status == status && format!("{response:?}").contains(text),
            "{request}: {response:?}"
        );
    }
    let mut headers = http::HeaderMap::new();
    headers.insert("cookie", cookie.strip_prefix("Cookie: ").unwrap().as_bytes().try_into().unwrap());
    let elsewhere = tempfile::tempdir().unwrap();
    assert!(Session::find(&Logins::new(None, rig.dir.path()), &headers).is_some(), "after a restart");
    assert!(Session::find(&Logins::new(None, elsewhere.path()), &headers).is_none(), "in another cluster");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn visitors_are_redirected_and_only_logins_are_audited() {
    let rig = Rig::leading().await;
    for (path, location) in [
        ("/", "/ui"),
        ("/ui/", "/ui"),
        ("/ui/jobs?q=a&page=2", "/ui/login?next=/ui/jobs%3Fq%3Da%26page%3D2"),
        ("/ui/nothing", "/ui/login?next=/ui/nothing"),
        ("/ui/login", ""),
    ] {
        let response = rig.send(&format!("GET {path}"), &[HOST, "Cookie: minijob_session_4650=AQ"], "").await;
        assert_eq!(header(&response, "location"), location, "{response:?}");
        let is_protected = header(&response, "content-security-policy").starts_with("default-src 'none'")
            && header(&response, "cache-control") == "no-store";
        assert!(is_protected || path == "/", "{response:?}");
    }
    assert_eq!(rig.cluster.take_audit_batch(), []);
    login(&rig, &rig.token).await;
    for (token, origin, status) in
        [("mjt_wrong", "http://localhost:4650", 401), (&rig.token, "http://localhost:8080", 403)]
    {
        let response = try_login(&rig, token, origin).await;
        assert_eq!((response.status, header(&response, "set-cookie")), (status, ""));
    }
    let batch = rig.cluster.take_audit_batch();
    let mut entries: Vec<_> =
        batch.iter().map(|it| (it.result, it.actor.as_str(), it.action.as_str())).collect();
    entries.sort_unstable();
    let denied = (AuditResult::Denied, "", "POST");
    assert_eq!(entries, [(AuditResult::Ok, "admin", "login"), denied, denied]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_keeps_its_connection_and_ends_with_its_token() {
    let rig = Rig::leading().await;
    let created = rig.post("/v1/tokens", &json!({ "name": "ann", "role": "viewer" })).await.json();
    let (cookie, csrf) = login(&rig, created["token"].as_str().unwrap()).await;
    let refused = rig.send("GET /ui/cluster/audit", &[HOST, &cookie], "").await;
    assert!(refused.status == 403 && refused.body.contains("<h1>Not allowed"), "{refused:?}");
    assert_eq!(rig.send("DELETE /v1/jobs/a", &[HOST, &cookie, &csrf], "").await.status, 403);

    let mut stream = TcpStream::connect(rig.addr).await.unwrap();
    let request = format!("GET /ui HTTP/1.1\r\n{HOST}\r\n{cookie}\r\nAccept: text/event-stream\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    assert!(stream.read_u8().await.is_ok());
    let mut ended = tokio::spawn(async move { stream.read_to_end(&mut Vec::new()).await.is_ok() });
    sleep(AUTH_TIMEOUT + Duration::from_secs(2)).await;
    assert!(!ended.is_finished(), "the connection counts as authenticated");
    assert_eq!(rig.post("/v1/tokens/ann/revoke", &json!({})).await.status, 200);
    timeout(TIMEOUT, &mut ended).await.expect("the stream ends").unwrap();
    assert_eq!(header(&rig.send("GET /ui", &[HOST, &cookie], "").await, "location"), "/ui/login?next=/ui");

    let expired = Credential { session_expires_at: Some(rig.cluster.now()), ..Credential::cluster_key(None) };
    assert!(expired.caller(&rig.cluster).is_err());
}
