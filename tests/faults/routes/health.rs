//! The requests of clients count as health.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

use faults::cluster::{Cluster, LONG_TIMEOUT};
use faults::ingress::HTTP_CHECK;
use faults::services::IMAGE;
use faults::services::jobs::SMALL;
use support::load::Load;
use support::prometheus::Prometheus;
use support::wait::until;

use super::{enable_alerts, read_until, send, start_pair};

const ROUTE: &str = "{host: shop.example.com, tls: none}";
const URL: &str = "http://shop.example.com";

fn load(cluster: &Cluster) -> Load {
    let ingress = format!("{}:80", cluster.hosts[0].address());
    cluster.net.admin_netns().within(|| Load::start(&ingress, "shop.example.com"))
}

#[test]
fn hanging_site_times_out_and_is_reported_until_it_answers_again() {
    let cluster = start_pair(|_| {});
    enable_alerts(&cluster);
    cluster.run_ok(&["ingress", "enable", "--access-log", "true"]);
    let more = format!("node: n1\nupdate: {{order: stop_first}}\n{HTTP_CHECK}");
    cluster.deploy(&[cluster.web_job("shop", &ROUTE.replace('}', ", timeout: 4s}"), &more)]);
    cluster.wait_page(0, &[URL]);

    // The time of a slow upload does not count.
    let mut upload =
        send(&cluster, "POST /up HTTP/1.1\r\nHost: shop.example.com\r\nContent-Length: 2\r\n\r\na");
    std::thread::sleep(Duration::from_secs(5));
    upload.write_all(b"b").expect("the connection is open");
    assert!(read_until(&mut upload, "\r\n").starts_with("HTTP/1.1 200"));

    let set_fault = cluster.fault_switch("shop", 1);
    set_fault("hang");
    assert_eq!(cluster.curl(0, &[URL]), Err("504".to_owned()));
    let cause = "GET shop.example.com/ got no response";
    cluster.wait_output(&["alert", "list", "--json"], &["route_failing", cause]);
    cluster.wait_output(&["why", "shop"], &["failing", cause]);
    cluster.wait_output(&["uptime", "shop"], &["fails requests"]);

    cluster.curl(0, &["-m", "1", URL]).expect_err("it hangs");
    cluster.wait_output(&["ingress", "status"], &["0 4xx, 1 5xx, 1 unanswered"]);
    let log =
        std::fs::read_to_string(cluster.hosts[0].dir().join("agent/ingress/access.log")).expect("readable");
    for error in ["got no response in 4s", "the client gave up"] {
        assert!(log.lines().any(|line| line.contains(error) && line.contains("shop.0 on n1")), "{log}");
    }

    set_fault("none");
    cluster.wait_job("shop", "the job is healthy", |status| status["health"] == "healthy");
}

#[test]
fn hanging_copy_leaves_the_rotation_and_is_tried_again() {
    let cluster = start_pair(|_| {});
    cluster.deploy(&[cluster.web_job("shop", ROUTE, "type: system")]);
    cluster.wait_page(0, &[URL]);
    let switches = [0, 1].map(|host| cluster.fault_switch("shop", host));

    for (set_fault, fault) in switches.into_iter().zip(["hang", "body-hang"]) {
        set_fault(fault);
        until(Duration::from_secs(30), "all requests reach the other copy", || {
            (0..10).try_for_each(|_| cluster.curl(0, &["-m", "2", URL]).map(drop))
        });
        set_fault("none");
    }
}

#[test]
fn version_with_errors_is_rolled_back_but_a_visitor_cannot_cause_that() {
    let cluster = start_pair(|_| {});
    enable_alerts(&cluster);
    let job = |env: &str| cluster.web_job("shop", ROUTE, &format!("env: {{{env}}}\n{HTTP_CHECK}"));
    cluster.deploy(&[job("VERSION: '1'")]);

    cluster.submit(&job("VERSION: '2'"));
    cluster.wait_job("shop", "version 2 is stable", |status| {
        cluster.curl(0, &[&format!("{URL}/fail#[1-20]")]).expect_err("the URL is broken");
        cluster.curl(0, &["-m", "1.5", &format!("{URL}/sleep/100")]).expect_err("a long poll");
        status["version"] == 2 && status["deployment"]["status"] == "successful"
    });
    assert!(!cluster.run_ok(&["alert", "list"]).contains("shop"));

    let load = load(&cluster);
    cluster
        .submit(&job("VERSION: '3', FAULT: errors").replace("env:", "update: {min_healthy_time: 30s}\nenv:"));
    cluster.wait_output(
        &["alert", "list", "--json"],
        &["rolled_back", "fails more requests than the old version"],
    );
    std::thread::sleep(Duration::from_secs(2));
    let report = load.finish();
    assert!(report.final_pages.iter().eq(["2"]), "{report:?}");
}

#[test]
fn prometheus_computes_percentiles_and_sees_each_job_and_node() {
    let cluster = start_pair(|_| {});
    cluster.deploy(&[cluster.web_job("shop", ROUTE, "")]);
    cluster.wait_page(0, &[URL]);
    cluster.curl(0, &["-Z", "--parallel-immediate", &format!("{URL}/sleep/2.6#[1-5]")]).ok();
    let route = || cluster.run(&["ingress", "status", "--json"]).json()["routes"][0].clone();
    until(LONG_TIMEOUT, "the maximum is reported", || {
        route()["traffic"]["max_latency_ms"]
            .as_u64()
            .filter(|max| *max >= 2600)
            .ok_or_else(|| route().to_string())
    });

    let environment = BTreeMap::from_iter(cluster.environment());
    let scrapes = format!(
        "- {{job_name: servers, scheme: https, tls_config: {{ca_file: {}}}, authorization: {{credentials: '{}'}}, \
         static_configs: [{{targets: ['{}']}}]}}",
        environment["MINIJOB_CA_FILE"],
        environment["MINIJOB_TOKEN"],
        cluster.addresses()
    );
    cluster.net.admin_netns().within(|| {
        let prometheus = Prometheus::start(&scrapes);
        let value = |query: &str| until(LONG_TIMEOUT, query, || prometheus.value(query));
        let slow = value("histogram_quantile(0.9,minijob_server_route_latency_seconds_bucket)");
        assert!((2.5..=7.5).contains(&slow), "{slow}");
        assert_eq!(value("minijob_server_job_health{name='shop',health='healthy'}"), 1.0);
        assert_eq!(value("minijob_server_node_up{node='n1'}"), 1.0);
    });
}

#[test]
fn failed_check_names_the_port_on_which_the_task_listens() {
    let cluster = start_pair(|cluster| cluster.start_docker(&[1]));
    let cases = [("other", "3000"), ("local", "127.0.0.1:8080")];
    for (name, listen) in cases {
        cluster.submit(&format!(
            "name: {name}\nimage: {IMAGE}\nargs: [httpd, -f, -p, '{listen}']\n{SMALL}\nports: {{http: {{to: 8080}}}}\n\
             routes: [{{host: {name}.example.com, tls: none}}]"
        ));
    }
    for (name, listen) in cases {
        cluster.wait_output(&["why", name], &[&format!("checked port 8080; the task listens on {listen}")]);
    }
}
