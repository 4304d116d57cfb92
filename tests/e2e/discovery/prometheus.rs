//! Service discovery by a real Prometheus, through the HTTP API and through Consul.

use support::cluster::Cluster;
use support::consul::Consul;
use support::prometheus::Prometheus;
use support::wait::{DEFAULT_TIMEOUT, until};

/// Returns a job file for a service that serves one metric. `meta` can advertise the metrics path.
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

fn wait_until_only_shop_is_scraped(prometheus: &Prometheus) {
    until(2 * DEFAULT_TIMEOUT, "Prometheus scrapes only `shop`", || {
        let jobs = prometheus.jobs_with("up_to_date")?;
        if jobs == ["shop"] { Ok(()) } else { Err(format!("{jobs:?}; {}", prometheus.targets())) }
    });
}

#[test]
fn prometheus_scrapes_only_services_with_metrics_path() {
    let cluster = Cluster::start(1);
    submit_both(&cluster);
    let token = cluster.dir().join("prometheus.token");
    std::fs::write(&token, cluster.token()).expect("write the file");
    wait_until_only_shop_is_scraped(&Prometheus::start(&format!(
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

/// Uses the relabeling rules from `docs/guides/consul.md`.
#[test]
fn prometheus_discovers_services_through_consul() {
    let consul = Consul::start();
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--consul", &consul.addr()]);
    cluster.wait_for_nodes(1);
    submit_both(&cluster);
    let page = include_str!("../../../docs/guides/consul.md");
    let (_, rest) = page.split_once("  - job_name: consul\n").expect("the documentation has the example");
    let (rules, _) = rest.split_once("```").expect("the code block is closed");
    let rules = rules.replace("127.0.0.1:8500\"", &format!("{}\", refresh_interval: 1s", consul.addr()));
    assert!(rules.contains(&consul.addr()), "{rules}");
    wait_until_only_shop_is_scraped(&Prometheus::start(&format!("  - job_name: consul\n{rules}")));
}
