//! What tokens with roles and scopes may do and see. `server/tests/cluster/access.rs` covers every route.

use std::time::{Duration, Instant};

use proto::api::jobs::ListJobs;
use serde_json::{Value, json};

use super::rig::{HttpResponse, Rig, TIMEOUT};
use crate::api::credential::Credential;

pub(super) async fn create(rig: &Rig, name: &str, role: &str, scopes: &[&str]) -> String {
    let created = rig.post("/v1/tokens", &json!({ "name": name, "role": role, "scopes": scopes })).await;
    created.json()["token"].as_str().unwrap_or_else(|| panic!("{created:?}")).to_owned()
}

pub(super) async fn send(rig: &Rig, token: &str, request: &str, body: &Value) -> HttpResponse {
    let head =
        ["Host: localhost", &format!("Authorization: Bearer {token}"), "Content-Type: application/json"];
    rig.send(request, &head, &body.as_object().map(|_| body.to_string()).unwrap_or_default()).await
}

fn job(namespace: &str, name: &str, more: &str) -> Value {
    json!({ "job_file": format!("name: {name}\nnamespace: {namespace}\ncommand: /bin/true\n{more}") })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn creation_is_validated_and_can_be_retried() {
    let rig = Rig::leading().await;
    let secret = proto::token::generate(Some("shop"));
    let ci = json!({ "name": "ci", "role": "deployer", "scopes": ["shop"], "token": secret });
    for (body, status) in [
        (ci.clone(), 200),
        (ci, 200),
        (json!({ "name": "ci", "role": "viewer" }), 409),
        (json!({ "name": "admin", "role": "viewer" }), 400),
        (json!({ "name": "Server", "role": "viewer" }), 400),
        (json!({ "name": "a", "role": "admin", "scopes": ["shop"] }), 400),
        (json!({ "name": "a", "role": "viewer", "ttl": "1ms" }), 400),
        (json!({ "name": "a", "role": "viewer", "token": "mjt_password" }), 400),
    ] {
        assert_eq!(rig.post("/v1/tokens", &body).await.status, status, "{body}");
    }
    assert_eq!(send(&rig, &secret, "GET /v1/whoami", &Value::Null).await.json()["scopes"], json!(["shop"]));
    let root = create(&rig, "root", "admin", &[]).await;
    for (name, status) in [("admin", 422), ("root", 200), ("ci", 401)] {
        assert_eq!(
            send(&rig, &root, &format!("POST /v1/tokens/{name}/revoke"), &json!({})).await.status,
            status
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_role_reaches_beyond_itself() {
    let rig = Rig::leading().await;
    let (ci, ann) =
        (create(&rig, "ci", "deployer", &["shop/web*"]).await, create(&rig, "ann", "operator", &[]).await);
    let alerts = |command: &str, more: &str| json!({ "file": format!("channels:\n  run: {{command: [{command}]}}\n{more}") });
    let bot = |port: u16, secrets: Value| {
        let keys = format!("token_file: t, chats: [1], api_url: 'http://127.0.0.1:{port}'");
        json!({ "file": format!("channels: {{bot: {{telegram: {{{keys}}}}}}}"), "secrets": secrets })
    };
    for (token, path, body, status) in [
        (&rig.token, "/v1/alerts", bot(1, json!({ "bot.token": "1:a" })), 200),
        (&ann, "/v1/alerts", bot(1, json!({})), 200),
        (&ann, "/v1/alerts", bot(2, json!({})), 403),
        (&ann, "/v1/alerts", bot(2, json!({ "bot.token": "1:b" })), 200),
        (&rig.token, "/v1/alerts", bot(1, json!({})), 200),
        (&ci, "/v1/jobs", job("default", "web", "priority: 50"), 200),
        (&ci, "/v1/jobs/web/scale", json!({ "count": 2 }), 200),
        (&ci, "/v1/jobs", job("shop", "web", "priority: 51"), 403),
        (&ci, "/v1/jobs", job("shop", "web", "depends_on: [{job: db}]"), 403),
        (&ann, "/v1/jobs", job("shop", "web", "priority: 90"), 200),
        (&ci, "/v1/jobs/web/scale", json!({ "count": 99 }), 403),
        (&ci, "/v1/jobs/web/revert", json!({ "version": 1 }), 200),
        (&ci, "/v1/jobs/web/revert", json!({ "version": 3 }), 403),
        // No version is stable, because there is no node. The priority of version 3 does not matter.
        (&ci, "/v1/jobs/web/revert", json!({}), 404),
        (&ann, "/v1/alerts", alerts("/bin/true", ""), 403),
        (&rig.token, "/v1/alerts", alerts("/bin/true", ""), 200),
        (&ann, "/v1/alerts", alerts("/bin/true", "  hook: {webhook: {url: 'http://127.0.0.1:1'}}"), 200),
        (&ann, "/v1/alerts", alerts("/bin/true, x", ""), 403),
        (&ann, "/v1/channels/run/test", json!({}), 403),
    ] {
        let response = send(&rig, token, &format!("POST {path}"), &body).await;
        assert_eq!(response.status, status, "{path} {body}: {response:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scoped_token_sees_no_other_job_in_any_read() {
    let rig = Rig::leading().await;
    rig.node(1).await;
    let port = "ports: {http: {static: 8080}}\nservices: [{port: http, meta: {metrics_path: /m}}]";
    for (namespace, name, more) in [("bank", "xvault", port), ("shop", "xhidden", ""), ("shop", "web", port)]
    {
        assert_eq!(rig.post("/v1/jobs", &job(namespace, name, more)).await.status, 200);
    }
    let alloc = rig.placed("xvault", 1).await.to_string();
    rig.report_running(1).await;
    let mute = json!({ "namespace": "bank", "target": "xvault", "for": "1h" });
    assert_eq!(rig.post("/v1/mutes", &mute).await.status, 200);
    let scoped = create(&rig, "team", "operator", &["shop/web", "shop/xhidde", "bank/xvaul"]).await;
    let mut requests =
        Vec::from(["POST /v1/plan", "POST /ui/plan"].map(|it| (it.to_owned(), job("shop", "web", port))));
    // The stream of log lines never ends. It has the same source as the download.
    for (_, path, has_namespace) in crate::api::all_routes()
        .into_iter()
        .filter(|(method, path, _)| method == "GET" && !path.ends_with("/stream"))
    {
        for name in ["web", "n1", "xvaul", "xhidde", &alloc, &alloc[..4]] {
            let path =
                ["{name}", "{id}", "{target}"].iter().fold(path.clone(), |path, it| path.replace(it, name));
            let path = path.replace("/loss", "/loss?nodes=n1");
            if path.contains("{namespace}") {
                requests.extend(
                    ["shop", "bank"]
                        .map(|it| (format!("GET {}", path.replace("{namespace}", it)), Value::Null)),
                );
                continue;
            }
            let queries = ["", "?namespace=shop", "?namespace=bank"].into_iter().take(if has_namespace {
                3
            } else {
                1
            });
            requests.extend(queries.map(|query| (format!("GET {path}{query}"), Value::Null)));
        }
    }
    requests.sort_by(|one, other| one.0.cmp(&other.0));
    requests.dedup();
    let names_other_job =
        |response: &HttpResponse| ["xvault", "xhidden"].iter().any(|name| response.body.contains(name));
    let read_all = async || {
        let mut seen_by_admin = 0;
        for (request, body) in &requests {
            let response = send(&rig, &scoped, request, body).await;
            assert!(!names_other_job(&response), "{request}: {response:?}");
            seen_by_admin += usize::from(names_other_job(&send(&rig, &rig.token, request, body).await));
        }
        assert!(seen_by_admin > 20, "only {seen_by_admin} reads have something to hide");
    };
    read_all().await;
    assert_eq!(
        rig.post("/v1/alerts", &json!({ "file": "channels: {run: {command: [/bin/true]}}" })).await.status,
        200
    );
    rig.lose(1).await;
    let began = Instant::now();
    while !rig.request("GET /v1/alerts").await.json()["items"].to_string().contains("xhidden") {
        assert!(began.elapsed() < TIMEOUT, "an alert names a job of the lost node");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    read_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checking_a_token_costs_less_than_five_percent_of_a_request() {
    let rig = Rig::leading().await;
    let token = create(&rig, "ci", "viewer", &["shop"]).await;
    let client = rig.client().await.with_token(&token);
    let (mut check, mut request) = (Duration::MAX, Duration::MAX);
    for _ in 0..200 {
        let began = Instant::now();
        client.send(ListJobs::default()).await.unwrap();
        request = request.min(began.elapsed());
        let began = Instant::now();
        let credential =
            Credential { hash: Some(proto::token::hash(token.as_bytes())), ..Credential::cluster_key(None) };
        // The middleware looks a token up before and after it finds the leader, and while it sends the response.
        (0..3).for_each(|_| drop(credential.caller(&rig.cluster).unwrap()));
        check = check.min(began.elapsed());
    }
    assert!(check * 20 < request, "{check:?} of {request:?}");
}
