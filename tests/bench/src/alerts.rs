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
use support::receivers::webhook::{Got, Webhook};

use crate::report::{self, Row};
use crate::{Options, Result};

/// One channel is given a pause after five messages: this many take two hundred in a row.
const CHANNELS: usize = 40;
/// Rounds for each that is asked for: a figure of one in a hundred needs hundreds.
const ROUNDS: usize = 40;
/// Jobs that fail together.
const STORM: usize = 1000;
/// As many as a file holds.
const JOBS_PER_FILE: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(crate) fn run(options: &Options) -> Result<()> {
    let (cluster, hook) = (Cluster::start(1), Webhook::start());
    listen(&cluster, &hook)?;
    let mut latency = Row::new("task killed until the webhook receives the notification", "ms");
    for round in 0..usize::from(options.rounds) * ROUNDS {
        let limit = posted(&hook)?;
        latency.add_with(death(&cluster, &hook, round)?, limit);
    }
    let size = options.size(STORM);
    let mut messages = Row::new(format!("{size} jobs fail together: notifications"), "");
    messages.add(storm(&cluster, &hook, size)? as f64);
    report::print(&[latency, messages]);
    Ok(())
}

/// Has one receiver told by many channels; each job names its own.
fn listen(cluster: &Cluster, hook: &Webhook) -> Result<(), String> {
    let mut file = String::from("channels:\n");
    for number in 0..=CHANNELS {
        file += &format!("  c{number}: {{webhook: {{url: \"{}\"}}}}\n", hook.url(&format!("/c{number}")));
    }
    std::fs::write(cluster.dir().join("alerts.yml"), file).map_err(|error| error.to_string())?;
    let applied = cluster.run(&["alert", "apply", "alerts.yml"]);
    if applied.code == 0 { Ok(()) } else { Err(applied.stderr) }
}

fn death(cluster: &Cluster, hook: &Webhook, round: usize) -> Result<f64, String> {
    let (name, channel) = (format!("one-{round}"), round % CHANNELS);
    let restart = "restart: {attempts: -1, delay: 30s, backoff: constant}";
    let more = format!("{restart}\nalerts: {{channels: [c{channel}]}}");
    cluster.submit(&job::with(&name, "service", 1, "exec sleep 1000", &more));
    let status = cluster.wait_job(&name, "healthy", |status| status["health"] == "healthy");
    let pid = *pids(&status).first().ok_or("it does not run")?;
    let killed = Instant::now();
    signal(pid, Signal::SIGKILL);
    let got =
        arrived(hook, |got| got.path == format!("/c{channel}") && body(got)["alerts"][0]["job"] == name)?;
    let stopped = cluster.run(&["stop", "--purge", &name]);
    if stopped.code != 0 {
        return Err(stopped.stderr);
    }
    Ok(got.at.duration_since(killed).as_secs_f64() * 1e3)
}

fn body(got: &Got) -> Value {
    serde_json::from_slice(&got.body).unwrap_or_default()
}

fn arrived(hook: &Webhook, wanted: impl Fn(&Got) -> bool) -> Result<Got, String> {
    let begun = Instant::now();
    loop {
        if let Some(got) = hook.got().into_iter().rev().find(|got| wanted(got)) {
            return Ok(got);
        }
        if begun.elapsed() > TIMEOUT {
            return Err("no message has come".to_owned());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Posts a body of that size directly, and returns how long it takes until that is answered, in milliseconds.
fn posted(hook: &Webhook) -> Result<f64, String> {
    let url = hook.url("/direct");
    let address = url.trim_start_matches("http://").split('/').next().unwrap_or_default().to_owned();
    let text = "x".repeat(1000);
    let begun = Instant::now();
    let post = || -> std::io::Result<()> {
        let mut stream = TcpStream::connect(&address)?;
        let head = format!(
            "POST /direct HTTP/1.1\r\nhost: {address}\r\ncontent-length: 1000\r\nconnection: close\r\n\r\n"
        );
        stream.write_all((head + &text).as_bytes())?;
        stream.read_to_end(&mut Vec::new()).map(drop)
    };
    post().map_err(|error| error.to_string())?;
    Ok(begun.elapsed().as_secs_f64() * 1e3)
}

/// Lets many jobs fail together, and returns how many messages that was when all have been told.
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
    cluster.wait_job_within(TIMEOUT, &format!("s{}", size - 1), "the last one runs", |status| {
        status["running"] == 1
    });
    std::fs::write(&go, "").map_err(|error| error.to_string())?;
    let begun = Instant::now();
    loop {
        let path = format!("/c{CHANNELS}");
        let messages: Vec<Value> = hook.got().iter().filter(|got| got.path == path).map(body).collect();
        let named = |message: &Value| {
            message["alerts"].as_array().map_or(0, Vec::len) + message["more"].as_u64().unwrap_or(0) as usize
        };
        if messages.iter().map(named).sum::<usize>() >= size {
            return Ok(messages.len());
        }
        if begun.elapsed() > TIMEOUT {
            return Err("not all of the storm was told".to_owned());
        }
        std::thread::sleep(POLL_INTERVAL * 100);
    }
}
