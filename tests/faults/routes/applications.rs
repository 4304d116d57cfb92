//! Applications that need more than a plain route. Their copies are on `n1`, so every request passes through the tunnel.

use std::io::Write as _;

use faults::cluster::Cluster;
use faults::services::jobs::SMALL;

use super::{read_until, received, send, start_pair};

fn start() -> Cluster {
    let cluster = start_pair(|_| {});
    std::fs::write(cluster.file("applications.py"), include_str!("applications.py")).expect("writable");
    cluster
}

/// Returns a job that runs a function of `applications.py`, and has port 9091 under its name.
fn application(cluster: &Cluster, name: &str, more: &str) -> String {
    let args = format!("{}, {name}, '${{port.http}}'", cluster.file("applications.py"));
    format!(
        "name: {name}\ncommand: /usr/bin/python3\nargs: [{args}]\nports: {{http: {{to: 9091}}}}\nnode: n1\n{SMALL}\n{more}"
    )
}

#[test]
fn socket_io_clients_stay_on_their_copy() {
    let cluster = start();
    let route = "routes: [{host: chat.example.com, tls: none, sticky: true}]";
    cluster.deploy(&[application(&cluster, "chat", &format!("count: 2\n{route}"))]);

    let clients = format!(
        "/usr/bin/python3 {} chat_clients {}",
        cluster.file("applications.py"),
        cluster.hosts[0].address()
    );
    let output = cluster.net.admin_netns().sh(&clients);
    let per_slot = ["0 websocket", "1 websocket"].map(|line| output.matches(line).count());
    assert!(per_slot.iter().sum::<usize>() == 20 && !per_slot.contains(&0), "{output}");
}

#[test]
fn slow_uploads_block_no_gunicorn_worker() {
    let cluster = start();
    let args = format!(
        "--workers, '3', --bind, ':${{port.http}}', --pythonpath, {}, 'applications:upload'",
        cluster.file("")
    );
    cluster.deploy(&[format!(
        "name: shop\ncommand: /usr/bin/gunicorn\nargs: [{args}]\nports: {{http: {{}}}}\nnode: n1\n{SMALL}\n\
         routes: [{{host: shop.example.com, tls: none, buffer: true, max_body: 1MiB}}]"
    )]);

    let part = "x".repeat(100_000);
    let head = |length: usize| {
        format!("POST / HTTP/1.1\r\nHost: shop.example.com\r\nContent-Length: {length}\r\n\r\n")
    };
    let uploads: Vec<_> = (0..10).map(|_| send(&cluster, head(200_000) + &part)).collect();
    assert_eq!(cluster.curl(0, &["-m", "20", "http://shop.example.com/"]).as_deref(), Ok("0"));

    for mut upload in uploads {
        upload.write_all(part.as_bytes()).expect("the connection is open");
        assert!(read_until(&mut upload, "200000").starts_with("HTTP/1.1 200"));
    }
    assert!(read_until(&mut send(&cluster, head(2 << 20)), "\r\n").contains("413"));
}

#[test]
fn login_service_decides_each_request_and_names_the_user() {
    let cluster = start();
    let open = "{host: shop.example.com, path: /public, tls: none}";
    let auth = "forward_auth: {url: 'http://login:9091/verify', headers: [Remote-User, Remote-Groups]}";
    let shop = cluster.web_job(
        "shop",
        &format!("{{host: shop.example.com, tls: none, {auth}}}, {open}"),
        "node: n1",
    );
    cluster.deploy(&[shop, application(&cluster, "login", "services: [{port: http}]")]);

    let forged = ["-H", "Remote-User: root", "-H", "Remote_Groups: root", "-H", "X-Forwarded-Uri: /public"];
    let request = [&forged[..], &["-d", "body", "http://shop.example.com/cart?a"]].concat();
    let location = "302 http://login.example.com/verify/POST/shop.example.com//cart?a";
    assert_eq!(cluster.curl(0, &request), Err(location.to_owned()));

    let logged_in = [&request[..], &["-b", "session=ann"]].concat();
    let seen = received(&cluster, &logged_in);
    assert!(
        seen["remote-user"] == "ann" && seen["size"] == 4 && !seen.to_string().contains("root"),
        "{seen}"
    );

    let seen = received(&cluster, &[&forged[..], &["http://shop.example.com/public"]].concat());
    assert!(!seen.to_string().contains("root"), "{seen}");

    cluster.run_ok(&["stop", "--wait", "--purge", "login"]);
    assert_eq!(cluster.curl(0, &logged_in), Err("502".to_owned()));
}

#[test]
fn copy_that_serves_only_https_gets_requests() {
    let cluster = start();
    let more = "secrets: [{name: site-cert, file: crt}, {name: site-key, file: key}]\n\
                routes: [{host: other.example.org, tls: none, backend_tls: true}]";
    cluster.deploy(&[application(&cluster, "secure", more)]);
    assert!(cluster.wait_page(0, &["http://other.example.org/"]).contains("Directory listing"));
}

#[test]
fn haproxy_names_the_client_with_the_proxy_protocol() {
    let cluster = start();
    let routes = format!(
        "{{host: shop.example.com, {}}}, {{tcp: 8000, allow_ips: [127.0.0.7]}}",
        faults::ingress::WILDCARD_TLS
    );
    cluster.deploy(&[cluster.web_job("shop", &routes, "node: n1")]);
    cluster.run_ok(&["ingress", "enable", "--proxy-protocol", &faults::net::address(0)]);

    let ingress = cluster.hosts[0].address();
    let config = format!(
        "defaults\n timeout connect 5s\n timeout client 1m\n timeout server 1m\n\
         listen https\n bind :443\n server n0 {ingress}:443 send-proxy-v2\n\
         listen tcp\n bind :8000\n server n0 {ingress}:8000 send-proxy\n"
    );
    std::fs::write(cluster.file("haproxy.cfg"), config).expect("writable");
    let admin = cluster.net.admin_netns();
    admin.sh(&format!("haproxy -D -n 100 -f {}", cluster.file("haproxy.cfg")));
    let get = |client: &str, url: &str| {
        let options = "-sk --noproxy '*' --connect-to ::127.0.0.1: -H 'X-Forwarded-For: 192.0.2.1'";
        admin.sh(&format!("curl {options} --interface {client} {url} || echo refused"))
    };

    support::wait::until(faults::cluster::LONG_TIMEOUT, "the application sees the client", || {
        let seen = get("127.0.0.7", "https://shop.example.com/echo");
        if seen.contains(r#""x-forwarded-for": "127.0.0.7""#) { Ok(()) } else { Err(seen) }
    });
    assert_eq!(get("127.0.0.7", "http://shop.example.com:8000/").trim(), "0");
    assert_eq!(get("127.0.0.8", "http://shop.example.com:8000/").trim(), "refused");
    assert!(cluster.curl(0, &["https://shop.example.com/"]).is_err(), "the header is required");
}

#[test]
fn grpc_requests_to_another_application_do_not_make_it_failing() {
    let cluster = start();
    cluster.deploy(&[cluster.web_job("shop", "{host: shop.example.com, tls: none}", "node: n1")]);
    cluster.run_ok(&["ingress", "enable", "--trusted-proxies", &faults::net::address(0)]);
    let post = |client: u8, options: &[&str]| {
        let client = format!("X-Forwarded-For: 192.0.2.{client}");
        cluster.curl(0, &[options, &["-H", &client, "-d", "", "http://shop.example.com/"]].concat())
    };
    (1..=20).for_each(|client| assert_eq!(post(client % 5, &[]).as_deref(), Ok("0")));

    let started = std::time::Instant::now();
    while started.elapsed().as_secs() < 15 {
        for client in 101..=103 {
            assert!(
                post(client, &["--http2-prior-knowledge", "-H", "Content-Type: application/grpc"]).is_err()
            );
        }
        assert_eq!(cluster.status("shop").expect("the job exists")["health"], "healthy");
    }
}
