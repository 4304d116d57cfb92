//! The editor, and the tabs that show a job's versions and definitions.

use serde_json::{Value, json};

use crate::api::tests::rig::Rig;

const WEB: &str = "name: web\ncommand: /bin/web\n";

async fn submit(rig: &Rig, body: Value) {
    let response = rig.post("/v1/jobs", &body).await;
    assert_eq!(response.status, 200, "{response:?}");
}

/// Plans a file in the editor of version `base` of `web`, or in the editor for a new job.
async fn plan(rig: &Rig, job_file: &str, base: Option<u64>) -> String {
    let base = base.map(|version| json!([{ "namespace": "default", "name": "web" }, version]));
    let response = rig.post("/ui/plan", &json!({ "job_file": job_file, "base": base })).await;
    assert_eq!(response.status, 200, "{response:?}");
    response.body
}

/// Returns the unescaped text between the first `start` and the next `end`.
fn between(html: &str, start: &str, end: &str) -> Option<String> {
    let text = html.split_once(start)?.1.split_once(end)?.0;
    Some(text.replace("&#34;", "\"").replace("&#60;", "<").replace("&#62;", ">"))
}

/// Returns a field of the button that submits a planned file.
fn field(html: &str, name: &str) -> Option<String> {
    between(html, &format!("name=\"{name}\" value=\""), "\"")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn editor_never_overwrites_a_version_that_the_user_has_not_seen() {
    let rig = Rig::leading().await;
    submit(&rig, json!({ "job_file": WEB })).await;
    submit(&rig, json!({ "job_file": format!("{WEB}priority: 60\n") })).await;
    let renamed = WEB.replace("name: web", "name: api");
    for (file, base, text, expected_version) in [
        (WEB, Some(2), "Update web to version 3", Some("2")),
        (WEB, Some(1), "has changed from version 1 to version 2", None),
        (WEB, None, "already exists", None),
        (&renamed, Some(2), "neither renamed nor stopped", Some("0")),
        (&format!("{WEB}---\n{renamed}"), None, "the file has 2 jobs", None),
        (&format!("{WEB}cuont: 2\n"), Some(2), "data-line=\"3\"", None),
    ] {
        let html = plan(&rig, file, base).await;
        assert!(html.contains(text), "{text}: {html}");
        assert_eq!(field(&html, "expected_version").as_deref(), expected_version, "{html}");
    }
    let starter = between(&rig.request("GET /ui/new").await.body, "autocomplete=\"off\">", "</textarea>");
    assert_eq!(field(&plan(&rig, starter.as_ref().expect("a file"), None).await, "job_file"), starter);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn definition_round_trips_and_passwords_stay_hidden() {
    let rig = Rig::leading().await;
    for word in ["old", "new"] {
        let job_file = format!(
            "name: web\nimage: hub.local/web\nargs: [{}{word}-end, </textarea>]\nenv: {{KEY: key-{word}}}\n\
             sensitive_env: [KEY]\ndocker: {{auth: {{username: ci, password: hunter-{word}}}}}\n",
            "x".repeat(300)
        );
        submit(&rig, json!({ "job_file": job_file })).await;
    }
    let editor = rig.request("GET /ui/jobs/default/web/edit").await.body;
    let text = between(&editor, "autocomplete=\"off\">", "</textarea>").expect("a file");
    assert!(!editor.contains("hunter") && !editor.contains("data-live"), "{editor}");
    assert!(plan(&rig, &text, Some(2)).await.contains("Nothing would change"), "{text}");

    let viewer = rig.post("/v1/tokens", &json!({ "name": "ann", "role": "viewer" })).await.json();
    let viewer = format!("Authorization: Bearer {}", viewer["token"].as_str().expect("a token"));
    for tab in ["versions", "definition?version=1"] {
        let request = format!("GET /ui/jobs/default/web/{tab}");
        let html = rig.request(&request).await.body;
        assert!(html.contains("old-end") && !html.contains("hunter") && !html.contains("key-old"), "{html}");
        let limited = rig.send(&request, &["Host: localhost", &viewer], "").await;
        assert!(limited.status == 200 && !limited.body.contains("old-end"), "{limited:?}");
    }
}
