//! Sessions of the web UI on several servers.

use proto::api::tokens::CreateLoginCode;
use proto::model::access::Role::Viewer;
use serde_json::{Value, json};
use tower::ServiceExt as _;

use super::*;

fn is_marked_stale(page: &str) -> bool {
    !access::between(page, "id=\"stale\"", ">").contains("hidden")
}

impl TestCluster {
    /// Returns the status, the `Set-Cookie` header and the body. Retries while the server is unavailable.
    async fn browse(
        &self,
        number: usize,
        path: &str,
        cookie: &str,
        body: Option<Value>,
    ) -> (u16, String, String) {
        let (channel, deadline) =
            (self.channel(number, Credentials::for_client(self.trust())), Instant::now() + TIMEOUT);
        loop {
            let request = if body.is_some() { http::Request::post(path) } else { http::Request::get(path) };
            let request = request.header("content-type", "application/json").header("cookie", cookie);
            let text = axum::body::Body::from(body.as_ref().map(Value::to_string).unwrap_or_default());
            let response = channel.clone().oneshot(request.body(tonic::body::Body::new(text)).unwrap());
            let (head, text) = response.await.unwrap().into_parts();
            let text = axum::body::to_bytes(axum::body::Body::new(text), usize::MAX).await.unwrap();
            if !matches!(head.status.as_u16(), 421 | 503) || Instant::now() > deadline {
                let cookie = head.headers.get("set-cookie").map_or("", |value| value.to_str().unwrap());
                return (
                    head.status.as_u16(),
                    cookie.to_owned(),
                    String::from_utf8_lossy(&text).into_owned(),
                );
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn login_code(&self, number: usize) -> Value {
        let login = self.control(number).await.send(CreateLoginCode {}).await.unwrap();
        json!({ "code": login.code })
    }

    async fn until_overview(&self, number: usize, cookie: &str, is_stale: bool) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let (status, _, page) = self.browse(number, "/ui", cookie, None).await;
            assert!(status == 200 && Instant::now() < deadline, "{status}: {page}");
            if is_marked_stale(&page) == is_stale {
                return;
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn codes_and_cookies_work_on_every_server_and_without_a_quorum() {
    let mut cluster = TestCluster::formed().await;
    for number in 0..3 {
        cluster.until_members(number, "all have joined", |list| list.items.len() == 3).await;
    }
    let leader = cluster.leader().await;
    let (one, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let code = cluster.login_code(one).await;
    let (status, cookie, body) = cluster.browse(other, "/ui/login", "", Some(code.clone())).await;
    assert!(status == 200 && cookie.ends_with("; Secure"), "{cookie}: {body}");
    for number in 0..3 {
        cluster.until_overview(number, &cookie, false).await;
        let (status, _, body) = cluster.browse(number, "/ui/login", "", Some(code.clone())).await;
        assert!(status == 403 && body.contains("already been used"), "{body}");
    }
    // A follower learns of a commit after the leader has acknowledged it.
    for name in ["a", "b", "c", "d", "e"] {
        let token = json!({ "token": cluster.create_token(name, Viewer, "", None).await });
        let (_, cookie, _) = cluster.browse(one, "/ui/login", "", Some(token)).await;
        cluster.until_overview(one, &cookie, false).await;
        cluster.revoke_token(name).await;
        // Only a page that is marked as stale may ignore the revocation.
        let (status, _, page) = cluster.browse(one, "/ui", &cookie, None).await;
        assert!(status == 303 || (status == 200 && is_marked_stale(&page)), "{status}: {page}");
    }
    cluster.stop(one).await;
    cluster.stop(other).await;
    cluster.until_overview(leader, &cookie, true).await;
    let code = cluster.login_code(leader).await;
    assert_eq!(cluster.browse(leader, "/ui/login", "", Some(code)).await.0, 200);
}
