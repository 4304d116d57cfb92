use support::cluster::Cluster;

/// Without a valid token, every endpoint except `/health` rejects the request and leaks nothing.
#[test]
fn all_endpoints_except_health_require_the_token() {
    let cluster = Cluster::start(1);
    cluster.serve("secretive", 1, "exec sleep 1000");
    for args in [
        vec!["status"],
        vec!["status", "secretive"],
        vec!["logs", "secretive"],
        vec!["stop", "secretive"],
        vec!["events"],
    ] {
        for token in ["", "wrong"] {
            let mut command = support::command::clean_command(&args);
            command.env("MINIJOB_ADDR", format!("http://{}", cluster.addr())).env("HOME", "/nonexistent");
            if !token.is_empty() {
                command.env("MINIJOB_TOKEN", token);
            }
            let output = command.output().expect("the command runs");
            let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
            assert_eq!(output.status.code(), Some(5), "{args:?} with token {token:?}: {output:?}");
            assert_eq!(stdout, "", "{args:?} leaks");
        }
    }
    let status = |path: &str, more: &[&str]| {
        let url = format!("http://{}{path}", cluster.addr());
        let mut args = vec!["-s", "-o", "/dev/null", "-w", "%{http_code}", "-m", "10"];
        args.extend(more);
        args.push(&url);
        let output = std::process::Command::new("curl").args(&args).output().expect("curl runs");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert_eq!(status("/health", &[]), "200");
    for path in ["/metrics", "/v1/jobs", "/v1/nodes", "/v1/events", "/v1/jobs/secretive", "/nowhere"] {
        assert_eq!(status(path, &[]), "401", "{path}");
    }
    let bearer = format!("Authorization: Bearer {}", cluster.token());
    assert_eq!(status("/v1/jobs", &["-H", &bearer]), "200");
    assert_eq!(status("/v1/jobs", &["-H", &bearer, "-H", "Origin: http://evil.example"]), "403");
    assert_eq!(status("/v1/jobs", &["-H", &bearer, "-H", "Host: evil.example"]), "403");
}
