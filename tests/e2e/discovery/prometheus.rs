//! A real Prometheus finds what runs by itself, by both ways that it can be told.

use support::cluster::Cluster;
use support::consul::Consul;
use support::prometheus::Prometheus;
use support::wait::{SOON, until};

/// A service that has a metric, and says where or keeps it to itself.
fn service(name: &str, meta: &str) -> String {
    format!(
        "name: {name}
command: /bin/sh
args: [-c, 'echo up_to_date 1 > metrics; exec python3 -m http.server $MINIJOB_PORT_HTTP']
ports: {{http: {{}}}}
services: [{{checks: [{{http: /metrics, interval: 1s}}]{meta}}}]
"
    )
}

fn submit_both(cluster: &Cluster) {
    cluster.submit(&service("shop", ", meta: {metrics_path: /metrics}"));
    cluster.submit(&service("quiet", ""));
}

fn wait_for_the_shop_alone(prometheus: &Prometheus) {
    until(2 * SOON, "it asks the one that has metrics", || {
        let jobs = prometheus.jobs_with("up_to_date")?;
        if jobs == ["shop"] { Ok(()) } else { Err(format!("{jobs:?}; {}", prometheus.targets())) }
    });
}

/// Promise: a service that says where its metrics are is scraped, and another one is not.
#[test]
fn prometheus_scrapes_what_says_where_its_metrics_are() {
    let cluster = Cluster::start(1);
    submit_both(&cluster);
    let token = cluster.dir().join("prometheus.token");
    std::fs::write(&token, cluster.token()).expect("ours");
    wait_for_the_shop_alone(&Prometheus::start(&format!(
        "  - job_name: servers
    http_sd_configs:
      - url: http://{}/v1/sd/prometheus
        refresh_interval: 1s
        authorization: {{type: Bearer, credentials_file: {}}}
",
        cluster.addr(),
        token.display(),
    )));
}

/// The same by way of Consul, with the rules of `docs/discovery.md`.
#[test]
fn prometheus_finds_the_same_in_consul() {
    let consul = Consul::start();
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--consul", &consul.addr()]);
    cluster.wait_for_nodes(1);
    submit_both(&cluster);
    let page = include_str!("../../../docs/discovery.md");
    let (_, rest) = page.split_once("  - job_name: consul\n").expect("the page has it");
    let (rules, _) = rest.split_once("```").expect("it ends");
    let rules = rules.replace("127.0.0.1:8500\"", &format!("{}\", refresh_interval: 1s", consul.addr()));
    assert!(rules.contains(&consul.addr()), "{rules}");
    wait_for_the_shop_alone(&Prometheus::start(&format!("  - job_name: consul\n{rules}")));
}
