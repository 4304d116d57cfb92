//! Time to register and deregister a service in Consul, and the request rate that steady services cause.
//!
//! The baseline registers a passing service directly with Consul.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nix::sys::signal::Signal;
use serde_json::json;
use tests::cluster::{Cluster, pids};
use tests::consul::Consul;
use tests::process::signal;

use crate::Options;
use crate::report::{self, Row};

/// Services that run on and change nothing.
const STEADY: usize = 200;
/// Until what follows their start is over, and Consul's counts are of a time after that.
const SETTLED: Duration = Duration::from_secs(30);
/// Consul counts in intervals of this length.
const COUNTED: f64 = 10.0;
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(crate) fn run(options: &Options) -> Result<(), String> {
    let consul = Consul::start();
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--consul", &consul.addr()]);
    cluster.wait_for_nodes(1);
    let stamps = cluster.dir().join("stamps");
    std::fs::create_dir(&stamps).map_err(|error| error.to_string())?;
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o777);
    std::fs::set_permissions(&stamps, open).map_err(|error| error.to_string())?;
    let mut found = Row::new("task start until its service passes", "ms");
    let mut gone = Row::new("task killed until its service stops passing", "ms");
    for round in 0..usize::from(options.rounds) {
        let (name, stamp) = (format!("one-{round}"), stamps.join(round.to_string()));
        let limit = direct(&consul, round)?;
        cluster.submit(&service(&name, 1, &format!("date +%s%N > {}; exec sleep 1000", stamp.display())));
        let at = until_count(&consul, &name, 1)?;
        found.add_with(since_stamp(at, &stamp)?, limit);
        let pid = *pids(&cluster.status(&name)?).first().ok_or("it does not run")?;
        let killed = Instant::now();
        signal(pid, Signal::SIGKILL);
        until_count(&consul, &name, 0)?;
        gone.add(killed.elapsed().as_secs_f64() * 1e3);
        let stopped = cluster.run(&["stop", "--purge", &name]);
        if stopped.code != 0 {
            return Err(stopped.stderr);
        }
    }
    let steady = options.size(STEADY);
    cluster.submit(&service("steady", steady, "exec sleep 100000"));
    until_count(&consul, "steady", steady)?;
    std::thread::sleep(options.duration(SETTLED));
    let mut asked = Row::new(format!("requests to Consul, {steady} steady services"), "/s");
    asked.add(requests(&consul)?);
    report::print(&[found, gone, asked]);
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

/// Waits until so many of a service pass, and returns when that was.
fn until_count(consul: &Consul, name: &str, count: usize) -> Result<SystemTime, String> {
    let begun = Instant::now();
    loop {
        let passing = consul.passing(name)?.len();
        if passing == count {
            return Ok(SystemTime::now());
        }
        if begun.elapsed() > TIMEOUT {
            return Err(format!("{passing} of {name} pass, {count} should"));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn since_stamp(at: SystemTime, stamp: &Path) -> Result<f64, String> {
    let text = std::fs::read_to_string(stamp).map_err(|error| error.to_string())?;
    let nanos: u64 = text.trim().parse().map_err(|_| format!("invalid timestamp: {text}"))?;
    Ok(at.duration_since(UNIX_EPOCH + Duration::from_nanos(nanos)).unwrap_or_default().as_secs_f64() * 1e3)
}

/// Registers a service with Consul itself, and returns how long it takes until it is found, in milliseconds.
fn direct(consul: &Consul, round: usize) -> Result<f64, String> {
    let name = format!("direct-{round}");
    let begun = Instant::now();
    let check = json!({"TTL": "1h", "Status": "passing"});
    consul.put("/v1/agent/service/register", &json!({"Name": name, "Port": 80, "Check": check}))?;
    until_count(consul, &name, 1)?;
    let took = begun.elapsed().as_secs_f64() * 1e3;
    consul.put(&format!("/v1/agent/service/deregister/{name}"), &serde_json::Value::Null)?;
    Ok(took)
}

/// Returns how many requests it has taken in a second, ours for that number left out.
fn requests(consul: &Consul) -> Result<f64, String> {
    let metrics = consul.get("/v1/agent/metrics")?;
    let samples = metrics["Samples"].as_array().cloned().unwrap_or_default();
    let http = samples.iter().filter(|one| one["Name"].as_str().is_some_and(|name| name.contains(".http.")));
    let all: u64 = http.filter_map(|one| one["Count"].as_u64()).sum();
    Ok(all as f64 / COUNTED)
}
