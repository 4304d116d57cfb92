//! Time from a crash until a webhook receives the notification, and the number of notifications when many jobs fail together.
//!
//! The baseline posts a body of the same size directly to the webhook.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::{Cluster, pids};
use support::job;
use support::process::signal;
use support::receivers::webhook::{ReceivedRequest, Webhook};

use crate::report::{self, Row};
use crate::{Options, Result};

/// A channel is rate-limited after five messages, so 40 channels allow 200 messages in a row.
const CHANNELS: usize = 40;
/// Samples per `--rounds` round. A 99th percentile needs hundreds of samples.
const SAMPLES_PER_ROUND: usize = 40;
/// The number of jobs that fail together.
const STORM: usize = 1000;
/// The maximum number of jobs in one job file.
const JOBS_PER_FILE: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(crate) fn run(options: &Options) -> Result<()> {
    let (cluster, hook) = (Cluster::start(1), Webhook::start());
    configure_channels(&cluster, &hook)?;
    let mut latency = Row::new("task killed until the webhook receives the notification", "ms");
    for round in 0..usize::from(options.rounds) * SAMPLES_PER_ROUND {
        let baseline = time_direct_post(&hook)?;
        latency.add_with(time_crash_notification(&cluster, &hook, round)?, baseline);
    }
    let size = options.size(STORM);
    let mut messages = Row::new(format!("{size} jobs fail together: notifications"), "");
    messages.add(storm(&cluster, &hook, size)? as f64);
    report::print(&[latency, messages]);
    Ok(())
}

/// Configures many channels that all post to one webhook, so that each job can use a different channel.
fn configure_channels(cluster: &Cluster, hook: &Webhook) -> Result<(), String> {
    let mut file = String::from("channels:\n");
    for number in 0..=CHANNELS {
        file += &format!("  c{number}: {{webhook: {{url: \"{}\"}}}}\n", hook.url(&format!("/c{number}")));
    }
    std::fs::write(cluster.dir().join("alerts.yml"), file).map_err(|error| error.to_string())?;
    let applied = cluster.run(&["alert", "apply", "alerts.yml"]);
    if applied.code == 0 { Ok(()) } else { Err(applied.stderr) }
}

fn time_crash_notification(cluster: &Cluster, hook: &Webhook, round: usize) -> Result<f64, String> {
    let (name, channel) = (format!("one-{round}"), round % CHANNELS);
    let restart = "restart: {attempts: -1, delay: 30s, backoff: constant}";
    let more = format!("{restart}\nalerts: {{channels: [c{channel}]}}");
    cluster.submit(&job::with(&name, "service", 1, "exec sleep 1000", &more));
    let status = cluster.wait_job(&name, "healthy", |status| status["health"] == "healthy");
    let pid = *pids(&status).first().ok_or("the task is not running")?;
    let killed = Instant::now();
    signal(pid, Signal::SIGKILL);
    let request = wait_for_request(hook, |request| {
        request.path == format!("/c{channel}") && body(request)["alerts"][0]["job"] == name
    })?;
    let stopped = cluster.run(&["stop", "--purge", &name]);
    if stopped.code != 0 {
        return Err(stopped.stderr);
    }
    Ok(request.at.duration_since(killed).as_secs_f64() * 1e3)
}

fn body(request: &ReceivedRequest) -> Value {
    serde_json::from_slice(&request.body).unwrap_or_default()
}

fn wait_for_request(
    hook: &Webhook,
    predicate: impl Fn(&ReceivedRequest) -> bool,
) -> Result<ReceivedRequest, String> {
    let start = Instant::now();
    loop {
        if let Some(request) = hook.requests().into_iter().rev().find(|request| predicate(request)) {
            return Ok(request);
        }
        if start.elapsed() > TIMEOUT {
            return Err("timed out waiting for a notification".to_owned());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Posts a 1000-byte body directly to the webhook, and returns the response time in milliseconds.
fn time_direct_post(hook: &Webhook) -> Result<f64, String> {
    let url = hook.url("/direct");
    let address = url.trim_start_matches("http://").split('/').next().unwrap_or_default().to_owned();
    let text = "x".repeat(1000);
    let start = Instant::now();
    let post = || -> std::io::Result<()> {
        let mut stream = TcpStream::connect(&address)?;
        let head = format!(
            "POST /direct HTTP/1.1\r\nhost: {address}\r\ncontent-length: 1000\r\nconnection: close\r\n\r\n"
        );
        stream.write_all((head + &text).as_bytes())?;
        stream.read_to_end(&mut Vec::new()).map(drop)
    };
    post().map_err(|error| error.to_string())?;
    Ok(start.elapsed().as_secs_f64() * 1e3)
}

/// Makes `size` jobs fail together, and returns the number of messages needed to report all of them.
fn storm(cluster: &Cluster, hook: &Webhook, size: usize) -> Result<usize, String> {
    let go = cluster.dir().join("go");
    let script = format!("while [ ! -e {} ]; do sleep 1; done; exit 1", go.display());
    let more =
        format!("restart: {{attempts: 0}}\nreschedule: {{attempts: 0}}\nalerts: {{channels: [c{CHANNELS}]}}");
    let jobs: Vec<String> =
        (0..size).map(|number| job::with(&format!("s{number}"), "batch", 1, &script, &more)).collect();
    for some in jobs.chunks(JOBS_PER_FILE) {
        cluster.submit(&some.join("---\n"));
    }
    cluster.wait_job_within(TIMEOUT, &format!("s{}", size - 1), "the last job is running", |status| {
        status["running"] == 1
    });
    std::fs::write(&go, "").map_err(|error| error.to_string())?;
    let start = Instant::now();
    loop {
        let path = format!("/c{CHANNELS}");
        let messages: Vec<Value> =
            hook.requests().iter().filter(|request| request.path == path).map(body).collect();
        let alert_count = |message: &Value| {
            message["alerts"].as_array().map_or(0, Vec::len) + message["more"].as_u64().unwrap_or(0) as usize
        };
        if messages.iter().map(alert_count).sum::<usize>() >= size {
            return Ok(messages.len());
        }
        if start.elapsed() > TIMEOUT {
            return Err("timed out before all failures were reported".to_owned());
        }
        std::thread::sleep(POLL_INTERVAL * 100);
    }
}
