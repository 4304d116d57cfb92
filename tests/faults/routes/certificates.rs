//! Certificates from Pebble.

use std::time::Duration;

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::ingress::{Pebble, WILDCARD_TLS};
use support::wait::until;

/// traefik/traefik#5792 and Dokploy/dokploy#3724
#[test]
fn one_order_serves_all_nodes_despite_a_leader_change_and_a_wrong_record() {
    let mut cluster = Cluster::start_three();
    cluster.run_ok(&["operator", "settings", "set", "node_timeout=2m"]);
    let pebble = Pebble::start(&cluster, Duration::from_hours(24));
    pebble.add_record("shop.example.com");
    let leader = cluster.leader();
    cluster.submit(&cluster.web_job("shop", "shop.example.com", ""));
    until(LONG_TIMEOUT, "the order is stored", || {
        cluster.logs().contains("ordering a certificate").then_some(()).ok_or_else(String::new)
    });
    cluster.kill_server(leader);
    (0..3).for_each(|node| drop(cluster.wait_page(node, &["https://shop.example.com/"])));
    assert!(!cluster.hosts[leader].logs().contains("obtained a certificate"));
    assert_eq!((pebble.orders(), pebble.certificates()), (1, 1));

    pebble.add_record("ui.example.com");
    cluster.deploy(&[cluster.web_job("shop", "shop.example.com, late.example.com", "")]);
    cluster.run_ok(&["ingress", "enable", "--ui", "ui.example.com"]);
    cluster.wait_output(
        &["status", "shop", "--json"],
        &["cannot order a certificate for late.example.com", "DNS"],
    );
    assert!(cluster.wait_page(leader, &["-L", "https://ui.example.com/"]).contains("<form"));
    assert_eq!(cluster.curl(leader, &["https://ui.example.com/v1/jobs"]), Err("401".to_owned()));
    pebble.add_record("late.example.com");
    cluster.run_ok(&["ingress", "retry", "shop"]);
    cluster.wait_page(1, &["https://late.example.com/"]);
    assert_eq!((pebble.orders(), pebble.certificates()), (4, 3));
}

#[test]
#[ignore = "waits for a renewal and for a second failed order"]
fn certificate_is_renewed_before_it_expires_and_a_failing_order_raises_an_alert() {
    let cluster = Cluster::start_for_names(1);
    super::enable_alerts(&cluster);
    let pebble = Pebble::start(&cluster, Duration::from_secs(60));
    pebble.add_record("shop.example.com");
    cluster.deploy(&[cluster.web_job("shop", "shop.example.com, wrong.example.com", "")]);
    cluster.wait_page(0, &["https://shop.example.com/"]);
    let started = std::time::Instant::now();
    while started.elapsed() < Duration::from_secs(65) {
        assert_eq!(cluster.curl(0, &["https://shop.example.com/"]), Ok("0".to_owned()));
        std::thread::sleep(Duration::from_millis(500));
    }
    assert_eq!(pebble.certificates(), 2);
    cluster.wait_output(&["alert", "list", "--json"], &["certificate_failing", "wrong.example.com"]);
}

#[test]
fn expired_certificate_replaces_no_valid_one() {
    let cluster = super::start_pair(|_| {});
    cluster.deploy(&[cluster.web_job("shop", &format!("{{host: shop.example.com, {WILDCARD_TLS}}}"), "")]);

    let site = cluster.file("site");
    cluster
        .net
        .admin_netns()
        .sh(&format!("openssl x509 -in {site}.crt -key {site}.key -days -1 -out {site}.old"));
    let refused = cluster.user().run(&["secret", "set", &format!("site-cert=@{site}.old")]);
    assert!(refused.code != 0 && refused.stderr.contains("the certificate expired at"), "{refused:?}");

    assert_eq!(cluster.wait_page(0, &["https://shop.example.com/"]), "0");
}

#[test]
fn recipe_orders_and_renews_a_wildcard_certificate() {
    let cluster = Cluster::start_for_names(1);
    cluster.run_ok(&["ingress", "enable", "n0"]);
    let pebble = Pebble::start_for_dns_challenges(&cluster);
    let ca = faults::net::address(0);

    // The provider `exec` of lego runs this script in place of a DNS provider's API.
    let provider = format!(
        r#"[ $1 = present ] || exit 0; curl -fsS -d "{{\"host\": \"$2\", \"value\": \"$3\"}}" {ca}:8055/set-txt"#
    );
    std::fs::write(cluster.file("provider"), format!("#!/bin/sh\n{provider}\n")).expect("writable");
    std::fs::copy(support::command::program(), cluster.bin_dir().join("minijob")).expect("copy the binary");

    let options = format!(
        "exec --server https://{ca}:14000/dir --dns.resolvers {ca}:5353 --dns.disable-cp\\n  EXEC_PATH: $PWD/provider\\n  \
         EXEC_SEQUENCE_INTERVAL: 1\\n  LEGO_CA_CERTIFICATES: $PWD/pebble.crt"
    );
    cluster.shell(&format!(
        r#"chmod 755 provider
           steps=$(minijob init wildcard-tls | grep '^  minijob')
           sed -i "s|cloudflare|{options}|" wildcard-tls/renew.yml
           echo unused | sh -ec "$steps" || {{ minijob logs wildcard-tls >&2; exit 1; }}"#
    ));

    cluster.deploy(&[cluster.web_job("pages", &format!("{{host: '*.example.com', {WILDCARD_TLS}}}"), "")]);
    let served =
        || cluster.curl(0, &["-o", "/dev/null", "-w", "%{certs}%{stderr}200", "https://any.example.com/"]);
    cluster.wait_page(0, &["https://any.example.com/"]);
    let first = served();

    cluster.run_ok(&["trigger", "wildcard-tls", "--wait"]);
    until(LONG_TIMEOUT, "the new certificate is served", || match served() {
        Ok(second) if Ok(&second) != first.as_ref() => Ok(()),
        same => Err(format!("{same:?}")),
    });
    assert_eq!(pebble.certificates(), 2);
}
