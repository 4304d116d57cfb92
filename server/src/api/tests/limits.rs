//! One caller cannot take all of a limit, and the error names the limit.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use pool::{Owner, Permit, Pool};
use proto::api::grpc::encode;
use proto::api::jobs::{ExportJob, ListJobs};
use proto::api::streams::Events;
use proto::error::{Error, Kind};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use super::rig::{Rig, TIMEOUT};
use super::tokens::{create, send};
use crate::testing::client::Client;
use crate::testing::flood::{stalled_upload, until};

fn endpoint(rig: &Rig) -> Endpoint {
    Channel::from_shared(format!("http://{}", rig.addr)).unwrap()
}

/// Takes an owner's whole share of a pool.
fn fill(pool: &Pool, owner: &Owner) -> Vec<Permit> {
    std::iter::from_fn(|| pool.try_acquire(owner, 1).ok()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_requests_of_a_viewer_hold_only_its_share_of_the_memory() {
    let rig = Rig::leading().await;
    let viewer = create(&rig, "ann", "viewer", &[]).await;
    let memory = &rig.cluster.limits().clients.memory;
    let channel = endpoint(&rig).connect().await.unwrap();
    let upload = |_| stalled_upload(channel.clone(), "Control/ListJobs", viewer.clone());
    let mut uploads: FuturesUnordered<_> = (0..100).map(upload).collect();
    // The share holds eight messages of 8 MiB.
    for _ in 8..100 {
        let error = timeout(TIMEOUT, uploads.next()).await.unwrap().flatten().unwrap();
        assert_eq!(error.kind, Kind::Unavailable);
        assert!(error.message.contains("message memory (KiB) is reached: token `ann` uses"), "{error}");
        assert!(memory.used() <= memory.capacity() / 2);
    }

    let large = json!({ "job_file": format!("name: web\ncommand: /bin/true\n#{}", "x".repeat(500_000)) });
    assert_eq!(rig.post("/v1/jobs", &large).await.status, 200);
    let warnings = rig.request("GET /v1/jobs").await.json()["warnings"].to_string();
    assert!(warnings.contains("message memory") && warnings.contains("`ann`"), "{warnings}");
    let metrics = rig.request("GET /metrics").await.body;
    assert!(metrics.contains("minijob_server_limit_reached{limit=\"message memory (KiB)\"} 1"), "{metrics}");
    let own = send(&rig, &viewer, "GET /v1/jobs", &Value::Null).await;
    assert!(own.status == 200 && !own.body.contains("limit"), "small requests still work: {own:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_messages_of_streams_count_too() {
    let rig = Rig::leading().await;
    let limits = rig.cluster.limits();
    for (method, memory) in [("Control/Exec", &limits.clients.memory), ("Agent/Logs", &limits.agents.memory)]
    {
        let channel = endpoint(&rig).connect().await.unwrap();
        let upload = |_| stalled_upload(channel.clone(), method, rig.token.clone());
        let uploads = tokio::spawn(futures::future::join_all((0..12).map(upload)));
        until(|| memory.exhausted().is_some()).await;
        uploads.abort();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_response_counts_until_the_client_is_gone() {
    let rig = Rig::leading().await;
    let env: String = (0..40).map(|number| format!("  A{number}: {}\n", "x".repeat(4000))).collect();
    let large = json!({ "job_file": format!("name: web\ncommand: /bin/true\nenv:\n{env}") });
    assert_eq!(rig.post("/v1/jobs", &large).await.status, 200);
    let token = create(&rig, "ann", "deployer", &[]).await;
    let memory = &rig.cluster.limits().clients.memory;
    until(|| memory.used() == 0).await;

    let channel = endpoint(&rig).initial_stream_window_size(1).connect().await.unwrap();
    let request =
        http::Request::get("/v1/jobs/web/export").header("authorization", format!("Bearer {token}"));
    let request = request.body(tonic::body::Body::empty()).unwrap();
    let response = tower::ServiceExt::oneshot(channel, request).await.unwrap();
    assert_eq!(response.status(), 200);
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    assert!(memory.used() >= 150, "{}", memory.used());
    drop(response);
    until(|| memory.used() == 0).await;

    let _share = memory.try_acquire(&Owner::Token("ann".into()), memory.capacity() / 2).unwrap();
    let refused = send(&rig, &token, "GET /v1/jobs/web/export", &Value::Null).await;
    assert!(refused.status == 503 && refused.body.contains("message memory"), "{refused:?}");
    let client = Client::new(endpoint(&rig).connect().await.unwrap()).with_token(&token);
    let export = ExportJob { name: "web".into(), namespace: String::new(), version: None };
    let status = client.send(export).await.unwrap_err();
    assert!(Error::from(&status).message.contains("message memory"), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_and_connections_count_while_they_are_open() {
    let rig = Rig::leading().await;
    let viewer = create(&rig, "ann", "viewer", &[]).await;
    let clients = &rig.cluster.limits().clients;
    let counts =
        || [&clients.connections, &clients.requests, &rig.cluster.limits().live_pages].map(Pool::used);
    let client = Client::new(endpoint(&rig).connect().await.unwrap()).with_token(&viewer);
    let follow = encode(&Events { follow: true, ..Events::default() }).unwrap();
    let events = client.streams().events(follow).await.unwrap();
    let mut page = TcpStream::connect(rig.addr).await.unwrap();
    let head = format!("Host: localhost\r\nAccept: text/event-stream\r\nAuthorization: Bearer {viewer}");
    page.write_all(format!("GET /ui HTTP/1.1\r\n{head}\r\n\r\n").as_bytes()).await.unwrap();
    until(|| counts() == [2, 2, 1]).await;
    client.send(ListJobs::default()).await.unwrap();
    drop((client, events, page));
    until(|| counts() == [0, 0, 0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_at_a_limit_gets_its_name_and_an_admin_gets_into_a_full_pool() {
    let rig = Rig::leading().await;
    let (ci, other) =
        (create(&rig, "ci", "deployer", &[]).await, create(&rig, "other", "deployer", &[]).await);
    let limits = rig.cluster.limits();
    let file = json!({ "job_file": "name: web\ncommand: /bin/true" });
    for pool in [&limits.clients.connections, &limits.clients.requests, &limits.pending_writes] {
        until(|| pool.used() == 0).await;
        let mut held = fill(pool, &Owner::Token("ci".into()));
        assert_eq!(send(&rig, &other, "POST /v1/jobs", &file).await.status, 200);
        let refused = send(&rig, &ci, "POST /v1/jobs", &file).await;
        let expected = format!("the limit on {} is reached: token `ci`", pool.name());
        assert!(refused.status == 503 && refused.body.contains(&expected), "{refused:?}");
        held.extend((0..20).flat_map(|number| fill(pool, &Owner::Token(number.to_string()))));
        assert_eq!(rig.post("/v1/jobs", &file).await.status, 200, "{}", pool.name());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unauthenticated_flood_affects_neither_tokens_nor_probes() {
    let rig = Rig::leading().await;
    let _held = fill(&rig.cluster.limits().unauthenticated.requests, &Owner::Address(rig.addr.ip()));
    let unknown = send(&rig, &proto::token::generate(None), "GET /v1/jobs", &Value::Null).await;
    assert!(unknown.body.contains("the limit on unauthenticated requests"), "{unknown:?}");
    assert_eq!(rig.send("GET /health", &["Host: localhost"], "").await.status, 200);
    assert_eq!(rig.request("GET /v1/jobs").await.status, 200);
}
