//! The keys of routes.

use super::super::{brief, parse};

const JOB: &str = r#"
name: shop
image: shop:7
ports: {http: {to: 80}, ssh: {to: 22}}
routes:
  - {tcp: 2222, port: ssh, allow_ips: [192.0.2.0/24]}
  - {host: shop.example, path: /docs/, exact: true}
  - host: shop.example
    path: /docs/
    sticky: true
    compress: true
    buffer: true
    max_body: 10MiB
    backend_tls: true
    redirect: [{from: '/old/(\w+)$', to: '/new/${1}x/$1', permanent: true}]
    request_headers: {X-Debug: ""}
    response_headers: {Strict-Transport-Security: max-age=31536000}
    forward_auth: {url: "http://auth:9091/verify?a=b", headers: [Remote-User]}
"#;

#[test]
fn every_key_survives_printing() {
    let job = parse("job.yml", JOB).unwrap().remove(0);
    let routes: Vec<_> = job.routes().collect();
    assert_eq!(
        Vec::from_iter(routes.iter().map(|route| route.name())),
        ["tcp:2222", "shop.example/docs/$", "shop.example/docs"]
    );
    assert_eq!(routes[2].redirect_rules[0].to, "/new/${1}x/$1");
    assert_eq!(routes[2].forward_auth.as_ref().unwrap().headers, ["remote-user"]);

    assert_eq!(parse("job.yml", &brief(&job)).unwrap(), [job]);
}
