//! The audit log over HTTP.

use serde_json::json;
use server_core::state::Kind;

use super::rig::Rig;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_writes_and_coalesced_denials_are_listed_without_tokens() {
    let rig = Rig::leading().await;
    assert_eq!(rig.request("DELETE /v1/jobs/web").await.status, 404);
    let revision = rig.cluster.snapshot().revision;
    for _ in 0..20 {
        let response = rig.send(&format!("GET /v1/jobs/{}", rig.token), &["Host: localhost"], "").await;
        assert_eq!(response.status, 401);
    }
    assert_eq!(rig.cluster.snapshot().revision, revision, "a denied request writes nothing by itself");
    rig.propose(Kind::Audit(rig.cluster.take_audit_batch())).await;
    let path = format!("/v1/jobs/{}...", &rig.token[..8]);
    for (query, expected) in [
        ("actor=admin&since=1h", json!(["admin", "127.0.0.1", "job stop", "default/web", "failed", 1])),
        ("after=1", json!(["", "127.0.0.1", "GET", path, "denied", 20])),
        ("limit=1", json!(["", "127.0.0.1", "GET", path, "denied", 20])),
    ] {
        let list = rig.request(&format!("GET /v1/audit?{query}")).await.json();
        let fields =
            ["actor", "source", "action", "target", "result", "count"].map(|key| &list["items"][0][key]);
        assert_eq!((json!(fields), list["items"].get(1)), (expected, None), "{query}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_can_be_traced_to_revoked_tokens_members_and_join_tokens() {
    let rig = Rig::leading().await;
    let created = rig.post("/v1/tokens", &json!({ "name": "ci", "role": "viewer" })).await.json();
    let token = created["token"].as_str().unwrap();
    rig.post("/v1/tokens/ci/revoke", &json!({})).await;
    rig.send("GET /v1/jobs", &["Host: localhost", &format!("Authorization: Bearer {token}")], "").await;
    for actor in ["agent `w1`", "join token abc"] {
        rig.cluster.audit(actor, "test", "").await.unwrap();
    }
    rig.propose(Kind::Audit(rig.cluster.take_audit_batch())).await;
    let hash = proto::token::short_hash(&proto::token::hash(token.as_bytes()));
    assert_eq!(rig.request("GET /v1/audit").await.body.matches(&hash).count(), 2);
    for (actor, count) in [("w1", 1), ("abc", 1), ("w", 0)] {
        let list = rig.request(&format!("GET /v1/audit?actor={actor}")).await.json();
        assert_eq!(list["items"].as_array().map(Vec::len), Some(count), "{actor}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_alert_configuration_is_recorded_with_its_cluster_secrets() {
    let rig = Rig::leading().await;
    let reference = server_core::state::secrets::reference(&proto::ids::JobKey::new("bank", "db"));
    let (secrets, channels) = ([("bot.token".into(), reference)].into(), ["bot".into()].into());
    let put = server_core::state::AlertChange::Put { text: String::new(), secrets, channels, expected: None };
    rig.cluster.write("ann", Default::default(), Kind::ChangeAlerts(Box::new(put))).await.ok();
    assert_eq!(rig.request("GET /v1/audit").await.json()["items"][0]["target"], "secret bank/db, bot");
}
