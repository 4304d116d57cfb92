//! What a route forwards, and what it refuses.

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::ingress::WILDCARD_TLS;
use faults::net::address;
use faults::services::{IMAGE, jobs};
use serde_json::{Value, json};
use support::wait::until;

use super::{received, start_pair};

const ECHO: &str = "https://shop.example.com/echo";

#[test]
fn routes_apply_their_rules_and_a_wrong_one_changes_nothing() {
    let cluster = start_pair(|_| {});
    std::fs::write(cluster.file("users"), "ann:secret\n").expect("writable");
    cluster.run_ok(&["secret", "set", &format!("users=@{}", cluster.file("users"))]);
    let routes = [
        "host: shop.example.com",
        "host: shop.example.com, path: /api, strip_prefix: true",
        "host: shop.example.com, path: /admin, basic_auth: users",
        "host: shop.example.com, path: /office, allow_ips: [192.0.2.0/24]",
        "host: shop.example.com, path: /api/admin, basic_auth: users",
        "host: shop.example.com, path: /api/office, allow_ips: [192.0.2.0/24]",
        "host: '*.example.com', redirect: 'https://shop.example.com'",
    ];
    let routes = routes.map(|route| format!("{{{route}, {WILDCARD_TLS}}}"));
    cluster.deploy(&[cluster.web_job("shop", &routes[0], "node: n1")]);
    let pids = cluster.pids_of("shop");
    cluster.deploy(&[cluster.web_job("shop", &routes.join(", "), "node: n1")]);
    cluster.wait_page(0, &["-L", "https://www.example.com/"]);
    assert_eq!(cluster.pids_of("shop"), pids, "a change of the routes restarts no task");
    assert!(cluster.run_ok(&["status", "shop"]).contains("route: https://shop.example.com/api"));

    check_wrong_routes(&cluster);
    check_refusals(&cluster);
    check_headers(&cluster);
    check_trusted_proxy(&cluster);
    check_reports(&cluster);

    assert!(cluster.hosts[1].ingress_pids().is_empty());
    let has_key = |number: usize| {
        let catalog = std::fs::read(cluster.hosts[number].dir().join("agent/catalog")).expect("readable");
        String::from_utf8_lossy(&catalog).contains("PRIVATE KEY")
    };
    assert_eq!([0, 1].map(has_key), [true, false]);
    cluster.run_ok(&["ingress", "disable", "n0"]);
    assert!(cluster.curl(0, &[ECHO]).is_err_and(|error| error.contains("Failed to connect")));
    until(LONG_TIMEOUT, "the keys are deleted", || if has_key(0) { Err(String::new()) } else { Ok(()) });
}

fn check_wrong_routes(cluster: &Cluster) {
    for (route, more, message) in [
        ("shop.example.com", "", "job `shop` has it"),
        ("{host: a.example.com, path: /x}", "namespace: other", "belongs to another namespace"),
        (&format!("{{host: example.org, {WILDCARD_TLS}}}"), "", "not valid for example.org"),
        ("{host: example.org, basic_auth: site-key}", "", "line 1 is not `USER:PASSWORD`"),
        ("{host: example.org, basic_auth: missing}", "", "minijob secret set missing"),
        (
            "{host: example.org, path: /a, strip_prefix: true}, {host: example.org, path: /b, basic_auth: users}",
            "",
            "`/a/b` would reach `/b` without its access rules",
        ),
    ] {
        let output = cluster.user().submit(&cluster.web_job("wrong", route, more));
        assert!(output.code != 0 && output.stderr.contains(message), "{route}: {output:?}");
    }
    let token = cluster.run_ok(&["token", "create", "ci", "--role", "deployer", "--scope", "default/wrong"]);
    let job = cluster.web_job("wrong", "{host: shop.example.com, path: /login, tls: none}", "");
    std::fs::write(cluster.file("wrong.yml"), job).expect("writable");
    let output = cluster.run(&["--token", token.trim(), "run", &cluster.file("wrong.yml")]);
    assert!(output.stderr.contains("a job outside the token's scope has that host"), "{output:?}");
    let output = cluster.run(&["secret", "set", &format!("site-key=@{}", cluster.file("users"))]);
    assert!(output.stderr.contains("expected a private key"), "{output:?}");
    assert!(cluster.run(&["secret", "rm", "users"]).stderr.contains("in use by job `shop`"));
}

fn check_refusals(cluster: &Cluster) {
    for (url, expected) in [
        ("http://shop.example.com/admin?a", "301 https://shop.example.com/admin?a"),
        ("https://www.example.com/a?b", "301 https://shop.example.com/a?b"),
        ("http://example.org/", "404"),
        ("https://shop.example.com/admin", "401"),
        ("https://ann:wrong@SHOP.example.com/admin/a", "401"),
        ("https://shop.example.com/office", "403"),
        ("https://shop.example.com/a/../admin", "400"),
        ("https://shop.example.com//%6fffice", "400"),
    ] {
        let args = ["-H", "X-Forwarded-For: 192.0.2.1", "-H", "X-Forwarded-Proto: https", url];
        assert_eq!(cluster.curl(0, &args), Err(expected.to_owned()), "{url}");
    }
    assert_eq!(received(cluster, &["https://ann:secret@shop.example.com/admin"])["path"], "/admin");
    std::fs::write(cluster.file("upload"), vec![0; 20 << 20]).expect("writable");
    for version in ["--http1.1", "--http2"].repeat(3) {
        let args =
            [version, "-H", "Expect:", "-T", &cluster.file("upload"), "https://shop.example.com/admin"];
        assert_eq!(cluster.curl(0, &args), Err("401".to_owned()), "{version}");
    }
}

/// moby/moby#25526 and cloudflare/pingora#892
fn check_headers(cluster: &Cluster) {
    for version in ["--http1.1", "--http2"] {
        let forged = [
            "X-Forwarded-For: 1.1.1.1",
            "X_Forwarded_Host: evil",
            "X.Forwarded.For: evil",
            "Forwarded: for=x",
            "Connection: x-real-ip",
        ];
        let headers = forged.into_iter().chain(["Cookie: a=1", "Cookie: b=2", "Accept:", "User-Agent:"]);
        let url = [version, "https://shop.example.com/api/echo?q"];
        let args: Vec<_> = headers.flat_map(|header| ["-H", header]).chain(url).collect();
        let expected = json!({
            "path": "/echo?q", "size": 0, "host": "shop.example.com", "cookie": "a=1; b=2", "x-real-ip": address(0),
            "x-forwarded-for": address(0), "x-forwarded-host": "shop.example.com", "x-forwarded-port": "443",
            "x-forwarded-prefix": "/api", "x-forwarded-proto": "https",
        });
        assert_eq!(received(cluster, &args), expected);
        let upload = [version, "-H", "Transfer-Encoding: chunked", "-X", "GET", "-d", "abc", ECHO];
        assert_eq!(received(cluster, &upload)["size"], 3);
    }
}

/// coollabsio/coolify#3004
fn check_trusted_proxy(cluster: &Cluster) {
    cluster.run_ok(&["ingress", "enable", "--trusted-proxies", &address(0), "--access-log", "true"]);
    let args = |clients| ["-H", clients, "-H", "X-Forwarded-Proto: https", "http://shop.example.com/office"];
    let seen: Value =
        cluster.wait_page(0, &args("X-Forwarded-For: 1.1.1.1, 192.0.2.1")).parse().expect("JSON");
    assert_eq!(
        (&seen["x-forwarded-for"], &seen["x-forwarded-proto"]),
        (&json!("192.0.2.1"), &json!("https"))
    );
    assert_eq!(cluster.curl(0, &args("X-Forwarded-For: 192.0.2.1, 1.1.1.1")), Err("403".to_owned()));
}

fn check_reports(cluster: &Cluster) {
    cluster.curl(0, &["https://shop.example.com/api/{fail,fail,fail,fail}#[1-5]"]).expect_err("all fail");
    cluster.wait_output(&["ingress", "status"], &["22 requests, 0 4xx, 20 5xx"]);
    let metric = r#"minijob_server_route_requests_total{route="shop.example.com/api",class="5xx"}"#;
    assert_eq!(cluster.user().metric(metric), Ok(20.0));

    cluster.wait_output(&["why", "shop", "--at", "1s"], &["route shop.example.com/api: 22 requests, 20 5xx"]);
    let log =
        std::fs::read_to_string(cluster.hosts[0].dir().join("agent/ingress/access.log")).expect("readable");
    assert_eq!(log.matches(r#""path":"/api/fail","status":500"#).count(), 20, "{log}");
}

#[test]
fn routed_container_port_is_checked_and_not_published() {
    let cluster = start_pair(|cluster| cluster.start_docker(&[1]));
    let job = |port: &str| {
        let script = "sleep 3; cd /; printf hello >index.html; exec busybox httpd -f -p 8080";
        format!(
            "name: shop\nimage: {IMAGE}\nargs: [sh, -c, '{script}']\nstop_timeout: 1s\nports: {{http: {{to: 8080, {port}}}}}\n\
             routes: [{{host: shop.example.com, tls: none}}]\n{}\n{}",
            jobs::SMALL,
            jobs::version(1, "")
        )
    };
    let published = || {
        let socket = cluster.hosts[1].docker().socket();
        cluster.hosts[1]
            .netns
            .sh(&format!("docker -H unix://{} ps --format '{{{{.Ports}}}}'", socket.display()))
    };
    cluster.deploy(&[job("")]);
    assert_eq!(
        cluster.status("shop").expect("a status")["allocs"][0]["tasks"][0]["health"]["status"],
        "passing"
    );
    assert_eq!(cluster.curl(0, &["http://shop.example.com/"]), Ok("hello".to_owned()));
    assert_eq!(published().trim(), "");
    cluster.deploy(&[job("address: 0.0.0.0")]);
    assert!(published().contains("->8080"), "{}", published());
}

#[test]
#[ignore = "starts another Docker daemon"]
fn traefik_labels_of_a_stack_become_a_working_route() {
    let cluster = start_pair(|cluster| cluster.start_docker(&[1]));
    let labels = [
        "traefik.http.routers.web.rule=Host(`shop.example.com`) && PathPrefix(`/shop`)",
        "traefik.http.routers.web.entrypoints=web",
        "traefik.http.routers.web.middlewares=strip",
        "traefik.http.middlewares.strip.stripprefix.prefixes=/shop",
        "traefik.http.services.web.loadbalancer.server.port=8080",
    ];
    let command = ["sh", "-c", "cd /; printf hello >index.html; exec busybox httpd -f -p 8080"];
    let stack =
        json!({"services": {"web": {"image": IMAGE, "command": command, "deploy": {"labels": labels}}}});
    std::fs::write(cluster.file("stack.yml"), stack.to_string()).expect("writable");
    let output = cluster.run_ok(&["run", "--stack", "shop", &cluster.file("stack.yml")]);
    assert!(output.contains("http://shop.example.com/shop"), "{output}");
    assert_eq!(cluster.curl(0, &["http://shop.example.com/shop/"]), Ok("hello".to_owned()));
}
