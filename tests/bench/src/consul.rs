//! Time to register and deregister a service in Consul, and the request rate that steady services cause.
//!
//! The baseline registers a passing service directly with Consul.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::json;
use support::cluster::Cluster;
use support::consul::Consul;
use support::process::signal;

use crate::report::{self, Row};
use crate::task::Task;
use crate::{Options, Result};

/// The number of services that run without changes.
const STEADY: usize = 200;
/// Time for the startup traffic to end and to drop out of Consul's metrics.
const SETTLE_TIME: Duration = Duration::from_secs(30);
/// The length of Consul's metrics interval, in seconds.
const METRICS_INTERVAL_SECS: f64 = 10.0;
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(crate) fn run(options: &Options) -> Result<()> {
    let consul = Consul::start();
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--consul", &consul.addr()]);
    cluster.wait_for_nodes(1);
    let task = Task::create(cluster.dir())?;
    let mut found = Row::new("task start until its service passes", "ms");
    let mut gone = Row::new("task killed until its service stops passing", "ms");
    for round in 0..usize::from(options.rounds) {
        let name = format!("one-{round}");
        let baseline = direct(&consul, round)?;
        cluster.submit(&service(&name, 1, &task.script().to_string_lossy()));
        let at = until_count(&consul, &name, 1)?;
        let start = task.starts(1, TIMEOUT)?[0];
        found.add_with(at.duration_since(start.at).as_secs_f64() * 1e3, baseline);
        let killed = Instant::now();
        signal(start.pid, Signal::SIGKILL);
        until_count(&consul, &name, 0)?;
        gone.add(killed.elapsed().as_secs_f64() * 1e3);
        let stopped = cluster.run(&["stop", "--purge", &name]);
        if stopped.code != 0 {
            return Err(stopped.stderr.into());
        }
    }
    let steady = options.size(STEADY);
    cluster.submit(&service("steady", steady, "exec sleep 100000"));
    until_count(&consul, "steady", steady)?;
    std::thread::sleep(options.duration(SETTLE_TIME));
    let mut request_rate = Row::new(format!("requests to Consul, {steady} steady services"), "/s");
    request_rate.add(requests_per_second(&consul)?);
    report::print(&[found, gone, request_rate]);
    Ok(())
}

fn service(name: &str, count: usize, script: &str) -> String {
    format!(
        "name: {name}
count: {count}
command: /bin/sh
args: [-c, '{script}']
ports: {{http: {{}}}}
resources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}
restart: {{attempts: -1, delay: 30s, backoff: constant}}
services: [{{checks: [{{script: ['true'], interval: 10s}}]}}]
"
    )
}

/// Waits until exactly `count` instances of a service pass, and returns the time at which they did.
fn until_count(consul: &Consul, name: &str, count: usize) -> Result<Instant, String> {
    let start = Instant::now();
    loop {
        let passing = consul.passing(name)?.len();
        if passing == count {
            return Ok(Instant::now());
        }
        if start.elapsed() > TIMEOUT {
            return Err(format!("{passing} instances of {name} are passing, expected {count}"));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Registers a service directly with Consul, and returns the time until it is discoverable, in milliseconds.
fn direct(consul: &Consul, round: usize) -> Result<f64, String> {
    let name = format!("direct-{round}");
    let start = Instant::now();
    let check = json!({"TTL": "1h", "Status": "passing"});
    consul.put("/v1/agent/service/register", &json!({"Name": name, "Port": 80, "Check": check}))?;
    until_count(consul, &name, 1)?;
    let elapsed = start.elapsed().as_secs_f64() * 1e3;
    consul.put(&format!("/v1/agent/service/deregister/{name}"), &serde_json::Value::Null)?;
    Ok(elapsed)
}

/// Returns the HTTP requests per second that Consul handled in its last metrics interval, excluding this
/// query.
fn requests_per_second(consul: &Consul) -> Result<f64, String> {
    let metrics = consul.get("/v1/agent/metrics")?;
    let samples = metrics["Samples"].as_array().cloned().unwrap_or_default();
    let http = samples.iter().filter(|one| one["Name"].as_str().is_some_and(|name| name.contains(".http.")));
    let all: u64 = http.filter_map(|one| one["Count"].as_u64()).sum();
    Ok(all as f64 / METRICS_INTERVAL_SECS)
}
