//! The pages of logs and allocations.

use crate::api::tests::rig::Rig;
use crate::testing::job;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_say_what_they_cannot_read_from_an_agent() {
    let rig = Rig::leading().await;
    rig.node(1).await;
    rig.put(&job("web", 1)).await;
    let id = rig.placed("web", 1).await;
    rig.report_running(1).await;
    let logs = "/ui/jobs/default/web/logs";
    for (path, status, expected) in [
        ("/ui/jobs/default/web/usage".to_owned(), 200, "n1".to_owned()),
        (format!("/ui/allocs/{id}/logs?task=web"), 200, format!("{logs}/stream?alloc={id}&#38;task=web\"")),
        (format!("{logs}/download"), 200, "the output of web.0 cannot be read".to_owned()),
        (format!("{logs}/download?task=other"), 404, "has no task".to_owned()),
        // The stream ends, so that the browser tries again.
        (
            format!("{logs}/stream?task=other"),
            200,
            r#"{"type":"idle","text":"job `web` has no task"#.to_owned(),
        ),
    ] {
        let response = rig.request(&format!("GET {path}")).await;
        assert!(response.status == status && response.body.contains(&expected), "{path}: {response:?}");
    }
}
