use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use support::cluster::Cluster;
use support::wait::{DEFAULT_TIMEOUT, until};
use support::{job, process};

use support::http;

/// Memory limit for the agent and for each executor process, in bytes.
const MAX_MEMORY: u64 = 16 << 20;

/// Retained output of the noisy task: `max_files` times `max_file_size`.
const MAX_LOG_BYTES: u64 = 2 << 20;

/// A task that prints as fast as it can does not grow the agent's memory or delay other tasks, and its logs
/// stay bounded.
#[test]
fn noisy_task_does_not_disturb_other_tasks() {
    let cluster = Cluster::start(1);
    cluster.serve("quiet", 1, "while true; do date +%s%3N; sleep 0.1; done");
    cluster.submit(&job::shell("crashes", 1, "echo again; exit 1"));
    let policy = "logs: {max_files: 2, max_file_size: 1MiB}";
    cluster.submit(&job::with("loud", "service", 1, "exec yes $(printf 'y%.0s' $(seq 1000))", policy));
    cluster.wait_job("loud", "the job is running", |status| status["running"] == 1);
    let dir = cluster.agent_dir(0);
    let loud = until(DEFAULT_TIMEOUT, "the noisy task has two log files", || {
        let files = log_files(&dir, "loud.stdout.");
        if files.len() > 1 { Ok(files) } else { Err(format!("{files:?}")) }
    });

    let (done, peak_memory, peak_log_bytes) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    let delay = std::thread::scope(|scope| {
        let watch = scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                sample_usage(&cluster, &dir, &peak_memory, &peak_log_bytes);
            }
        });
        let delay = max_follow_delay(&cluster, 50);
        done.store(true, Ordering::Relaxed);
        watch.join().expect("the node stays up");
        delay
    });
    let peak_memory = peak_memory.load(Ordering::Relaxed);
    assert!(peak_memory > 0 && peak_memory < MAX_MEMORY, "{peak_memory} bytes in one process of the node");
    let peak_log_bytes = peak_log_bytes.load(Ordering::Relaxed);
    // During rotation, the oldest file may briefly coexist with the new one.
    assert!(
        peak_log_bytes > 0 && peak_log_bytes <= MAX_LOG_BYTES + (1 << 20),
        "{peak_log_bytes} bytes of output are kept"
    );
    assert!(delay < Duration::from_secs(2), "a line of the quiet task was delayed by {delay:?}");
    let later = log_files(&dir, "loud.stdout.");
    assert!(
        loud.iter().all(|path| !later.contains(path)),
        "the log files must have rotated: {loud:?}, then {later:?}"
    );
    let crashed = cluster.wait_job("crashes", "the crashing task keeps restarting", |status| {
        status["allocs"][0]["tasks"][0]["attempt"].as_u64().is_some_and(|attempt| attempt > 3)
    });
    assert_eq!(crashed["allocs"].as_array().map(Vec::len), Some(1), "{crashed}");
    let stopped = cluster.run(&["stop", "loud"]);
    assert_eq!(stopped.code, 0, "{stopped:?}");
}

/// Follows `lines` lines of the quiet task, each of which is a timestamp, and returns the longest delay.
fn max_follow_delay(cluster: &Cluster, lines: usize) -> Duration {
    let mut child = cluster
        .command(&["logs", "-f", "--tail", "0", "quiet"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("run the command");
    let output = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let delay = output.take(lines).map(|line| {
        let printed = line
            .rsplit(' ')
            .next()
            .and_then(|word| word.parse().ok())
            .and_then(|millis| Timestamp::from_millisecond(millis).ok());
        Timestamp::now().duration_since(printed.unwrap_or_else(|| panic!("no time: {line}"))).unsigned_abs()
    });
    let delay: Vec<Duration> = delay.collect();
    child.kill().ok();
    child.wait().ok();
    assert_eq!(delay.len(), lines, "the log stream ended early");
    delay.into_iter().max().expect("some lines")
}

/// Samples memory and log size, and asserts that the node is up.
fn sample_usage(cluster: &Cluster, dir: &Path, most: &AtomicU64, kept: &AtomicU64) {
    let tasks: Vec<u32> =
        ["yes", "sh", "date", "sleep"].into_iter().flat_map(|name| pids_named(dir, name)).collect();
    for pid in process::mentioning(dir).into_iter().filter(|pid| !tasks.contains(pid)) {
        most.fetch_max(support::process::anonymous_memory(pid).unwrap_or(0), Ordering::Relaxed);
    }
    let files = log_files(dir, "loud.stdout.");
    let bytes = files.iter().filter_map(|path| path.metadata().ok()).map(|meta| meta.len()).sum();
    kept.fetch_max(bytes, Ordering::Relaxed);
    let nodes = http::request(cluster.addr(), "GET /v1/nodes", &cluster.token(), "", DEFAULT_TIMEOUT)
        .expect("the server answers")
        .json();
    assert_eq!(nodes["items"][0]["liveness"], "up", "{nodes}");
    std::thread::sleep(Duration::from_millis(50));
}

fn pids_named(dir: &Path, name: &str) -> Vec<u32> {
    let has_name = |pid: &u32| {
        std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|comm| comm.trim() == name)
    };
    process::mentioning(dir).into_iter().filter(has_name).collect()
}

fn log_files(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let found = entries.filter(|path| !path.is_symlink()).flat_map(|path| {
        let is_log = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix));
        if path.is_dir() {
            log_files(&path, prefix)
        } else if is_log {
            vec![path]
        } else {
            vec![]
        }
    });
    found.collect()
}
