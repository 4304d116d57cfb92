//! Authentication of every endpoint with no token, a wrong token and the right token.

use super::rig::Rig;

const ENDPOINTS: [&str; 14] = [
    "GET /v1/jobs",
    "POST /v1/jobs",
    "GET /v1/jobs/secret-job",
    "DELETE /v1/jobs/secret-job",
    "GET /v1/jobs/secret-job/logs",
    "GET /v1/allocs/secret-job",
    "GET /v1/nodes",
    "GET /v1/events",
    "GET /v1/version",
    "GET /metrics",
    "GET /uix",
    "GET /nothing/here",
    "PUT /v1/jobs",
    "POST /health/",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_health_endpoint_works_without_token() {
    let rig = Rig::leading().await;
    let file = "name: secret-job\ncommand: /bin/true\n";
    let put = rig.post("/v1/jobs", &serde_json::json!({ "job_file": file })).await;
    assert_eq!(put.status, 200, "{put:?}");
    let host = "Host: localhost";
    let wrong = ["", "Authorization: Bearer", "Authorization: Bearer 00000000000000000000000000000000"];
    let almost = format!("Authorization: Bearer {}", &rig.token[..31]);
    let basic = format!("Authorization: Basic {}", rig.token);
    let mut errors = std::collections::BTreeSet::new();
    for endpoint in ENDPOINTS {
        for auth in wrong.iter().copied().chain([almost.as_str(), basic.as_str()]) {
            let head: Vec<&str> = [host, auth].into_iter().filter(|line| !line.is_empty()).collect();
            let response = rig.send(endpoint, &head, "").await;
            assert_eq!(response.status, 401, "{endpoint} {auth}: {response:?}");
            assert_eq!(response.json()["kind"], "unauthenticated");
            assert!(!response.body.contains("secret-job") && !response.body.contains(&rig.token));
            errors.insert(response.body);
        }
        let response = rig.send(endpoint, &[host, &rig.bearer()], "").await;
        assert!(![401, 403].contains(&response.status), "{endpoint}: {response:?}");
        assert!(!response.body.contains(&rig.token));
    }
    assert_eq!(errors.len(), 2, "errors depend only on whether a token was sent: {errors:?}");
    let health = rig.send("GET /health", &[host], "").await;
    assert_eq!((health.status, health.body.as_str()), (200, r#"{"status":"ok","leader":true}"#));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_hosts_origins_and_forms_are_rejected() {
    let rig = Rig::leading().await;
    let bearer = rig.bearer();
    let get =
        async |head: &[&str]| rig.send("GET /v1/jobs", &[&[bearer.as_str()], head].concat(), "").await.status;
    for host in ["Host: localhost:4650", "Host: 127.0.0.1", "Host: [::1]:4650", "Host: S1.example:4650"] {
        assert_eq!(get(&[host]).await, 200, "{host}");
    }
    for host in ["Host: evil.example", "Host: localhost.evil.example:4650"] {
        assert_eq!(get(&[host]).await, 403, "{host}");
    }
    assert_eq!(get(&[]).await, 400, "no host");
    assert_eq!(get(&["Host: localhost:4650", "Origin: http://localhost:4650"]).await, 200);
    for origin in [
        "Origin: http://localhost:8080",
        "Origin: http://localhost",
        "Origin: https://localhost:4650",
        "Origin: ",
    ] {
        assert_eq!(get(&["Host: localhost:4650", origin]).await, 403, "{origin}");
    }
    assert_eq!(get(&["Host: a b"]).await, 400);
    for origin in ["Origin: https://evil.example", "Origin: null", "Origin: http://s1.example"] {
        assert_eq!(get(&["Host: localhost", origin]).await, 403, "{origin}");
    }
    assert_eq!(rig.send("GET /health", &["Host: evil.example"], "").await.status, 403);
    let body = r#"{"job_file":"name: a\ncommand: /bin/true\n"}"#;
    for kind in
        ["Content-Type: text/plain", "Content-Type: application/x-www-form-urlencoded", "X-Nothing: 1"]
    {
        let response = rig.send("POST /v1/jobs", &["Host: localhost", &bearer, kind], body).await;
        assert_eq!((response.status, &response.json()["kind"]), (400, &"invalid".into()), "{kind}");
    }
    let kind = "Content-Type: application/json; charset=utf-8";
    assert_eq!(rig.send("POST /v1/jobs", &["Host: localhost", &bearer, kind], body).await.status, 200);
}
