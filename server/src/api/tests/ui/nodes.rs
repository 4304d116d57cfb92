//! The node map and the page of a node.

use std::time::Duration;

use serde_json::json;

use crate::api::tests::rig::{Rig, TIMEOUT};
use crate::testing::job;

/// Loads a page until it contains `text`, because the loss simulation runs in the background.
async fn page_with(rig: &Rig, bearer: &str, path: &str, text: &str) -> String {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let page = rig.send(&format!("GET {path}"), &["Host: localhost", bearer], "").await.body;
        if page.contains(text) {
            return page;
        }
        assert!(tokio::time::Instant::now() < deadline, "{path} lacks `{text}`: {page}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loss_simulation_follows_the_state_and_the_scope() {
    let rig = Rig::leading().await;
    let admin = rig.bearer();
    page_with(&rig, &admin, "/ui/nodes", "No nodes yet").await;
    rig.node(1).await;
    rig.put(&job("payroll", 1)).await;
    let alloc = rig.placed("payroll", 1).await;
    rig.node(2).await;
    let map = page_with(&rig, &admin, "/ui/nodes?q=PAY", "can lose any one node").await;
    assert!(map.contains(&proto::links::alloc(alloc)) && !map.contains("/ui/nodes/n2"), "{map}");
    let page = page_with(&rig, &admin, "/ui/nodes/n1", "Would move 1 to n2").await;
    assert!(page.contains("/drain") && !page.contains("cannot move"), "{page}");

    rig.lose(2).await;
    page_with(&rig, &admin, "/ui/nodes", "1 node cannot be lost").await;
    page_with(&rig, &admin, "/ui/nodes/n1", "<code>payroll</code> cannot move").await;

    let token =
        rig.post("/v1/tokens", &json!({ "name": "ci", "role": "operator", "scopes": ["shop"] })).await;
    let scoped = format!("Authorization: Bearer {}", token.json()["token"].as_str().unwrap());
    for path in ["/ui/nodes", "/ui/nodes/n1"] {
        let page = page_with(&rig, &scoped, path, "1 would not fit").await;
        assert!(!page.contains("payroll") && !page.contains("data-action"), "{page}");
    }
}
