use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::Cluster;
use support::job;
use support::process::is_alive;
use support::wait::{DEFAULT_TIMEOUT, until};

use support::http;
use support::kill_after_sync::{KillPoint, Killer};

/// On a single server, an acknowledged write survives SIGKILL at any moment, and no write is applied twice.
///
/// Clients submit 200 jobs in batches of ten, and the server is killed and restarted in the middle of each batch.
/// Every acknowledged job must exist afterwards, at version 1.
#[test]
fn acknowledged_write_survives_sigkill() {
    let mut cluster = Cluster::start(0);
    let mut acknowledged = Vec::new();
    let (mut number, mut kills) = (0, 0);
    while number < 200 {
        let mut writers: Vec<_> = (0..10)
            .map(|_| {
                number += 1;
                spawn_writer(&cluster, number)
            })
            .collect();

        // After a fixed delay, no client would have connected yet on a slow host, and all would be done on a fast one.
        wait_for_exits(&mut writers, 1 + kills % 5);
        cluster.kill_server(Signal::SIGKILL);
        kills += 1;
        cluster.start_server();
        for (number, mut child) in writers {
            if child.wait().expect("the process exits").success() {
                acknowledged.push(number);
            }
        }
    }
    assert!(
        acknowledged.len() > 50,
        "only {} of {number} writes were acknowledged over {kills} kills",
        acknowledged.len()
    );
    for number in &acknowledged {
        let status = cluster.wait_job(&format!("w{number}"), "the job exists", |_| true);
        assert_eq!(status["version"], 1, "applied once: {status}");
    }
}

/// Returns within a millisecond after `count` of the writers have exited.
fn wait_for_exits(writers: &mut [(u32, std::process::Child)], count: usize) {
    while writers.iter_mut().filter_map(|(_, child)| child.try_wait().expect("poll the process")).count()
        < count
    {
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn spawn_writer(cluster: &Cluster, number: u32) -> (u32, std::process::Child) {
    let path = cluster.dir().join(format!("w{number}.yml"));
    std::fs::write(&path, job::shell(&format!("w{number}"), 1, "exec sleep 1000")).expect("writable");
    let mut command = cluster.command(&["run", "--detach", &path.to_string_lossy()]);
    let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the command runs");
    (number, child)
}

/// A write with an idempotency key, and the response that it got before the server died.
struct Write {
    job: String,
    body: String,
    response: Option<Value>,
}

impl Write {
    fn new(number: u32) -> Self {
        let job = format!("s{number}");
        let file = format!("name: {job}\ncount: 1\ncommand: /bin/true\n");
        let body = json!({"job_file": file, "request_id": format!("{:032x}", number + 1)}).to_string();
        Self { job, body, response: None }
    }

    /// Sends the write and returns its result without the placement, which changes over time.
    fn send(&self, addr: &str, token: &str) -> std::io::Result<Value> {
        let answer = http::request(addr, "POST /v1/jobs", token, &self.body, DEFAULT_TIMEOUT)?;
        assert_eq!(answer.status, 200, "{answer:?}");
        let mut item = answer.json()["items"][0].take();
        item.as_object_mut().expect("an item").remove("placement");
        Ok(item)
    }
}

/// A server that dies just before or just after an fsync loses no acknowledged write and applies none twice.
/// A client that retries gets the original response.
///
/// A preloaded library kills the server around its n-th fsync while four clients write. The server is then
/// restarted without the library.
#[test]
fn write_is_applied_once_despite_a_crash_around_fsync() {
    const ROUNDS: u32 = 24;
    let mut cluster = Cluster::start(0);
    let killer = Killer::compile(cluster.dir());
    let token = cluster.token();
    let (mut writes, mut unknown): (Vec<Write>, usize) = (Vec::new(), 0);
    for round in 0..ROUNDS {
        let when = if round % 2 == 0 { KillPoint::After } else { KillPoint::Before };
        let armed = cluster.dir().join(format!("armed{round}"));
        let env = killer.env(when, round / 2 + 1, Some(&armed));
        let env: Vec<(&str, &str)> = env.iter().map(|(name, value)| (*name, value.as_str())).collect();
        cluster.kill_server(Signal::SIGKILL);
        cluster.start_server_with(&env);
        wait_for_leader(&cluster, &token);
        std::fs::write(&armed, "").expect("writable");
        let new = write_until_crash(&cluster, &token, round);
        until(
            DEFAULT_TIMEOUT,
            &format!("the server dies {when:?} sync {} of round {round}", round / 2 + 1),
            || {
                if is_alive(cluster.server_pid()) { Err("still running".to_owned()) } else { Ok(()) }
            },
        );
        unknown += new.iter().filter(|write| write.response.is_none()).count();
        cluster.kill_server(Signal::SIGKILL);
        cluster.start_server();
        wait_for_leader(&cluster, &token);
        new.iter().for_each(|write| assert_applied_once(&cluster, &token, write));
        writes.extend(new);
    }
    for write in &writes {
        assert_eq!(version(&cluster, &token, write), (200, json!(1)), "{} survives every crash", write.job);
    }
    let acknowledged = writes.len() - unknown;
    assert!(
        acknowledged > 40 && unknown > 20,
        "{acknowledged} acknowledged, {unknown} not: too few to prove anything"
    );
}

fn wait_for_leader(cluster: &Cluster, token: &str) {
    until(DEFAULT_TIMEOUT, "the server is the leader", || {
        let answer = http::request(cluster.addr(), "GET /health", token, "", DEFAULT_TIMEOUT)
            .map_err(|error| error.to_string())?;
        if answer.json()["leader"] == true { Ok(()) } else { Err(answer.body) }
    });
}

/// Submits jobs from four concurrent clients until the server stops responding.
fn write_until_crash(cluster: &Cluster, token: &str, round: u32) -> Vec<Write> {
    const WRITES: u32 = 60;
    let client = |client: u32| {
        let first = (round * 4 + client) * WRITES;
        let mut writes = Vec::new();
        for number in first..first + WRITES {
            let mut write = Write::new(number);
            write.response = write.send(cluster.addr(), token).ok();
            let died = write.response.is_none();
            writes.push(write);
            if died {
                break;
            }
        }
        writes
    };
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..4).map(|number| scope.spawn(move || client(number))).collect();
        clients.into_iter().flat_map(|client| client.join().expect("no client panics")).collect()
    })
}

/// Asserts that an acknowledged write exists, and that retries return the same response without applying the
/// write again.
fn assert_applied_once(cluster: &Cluster, token: &str, write: &Write) {
    if write.response.is_some() {
        assert_eq!(version(cluster, token, write), (200, json!(1)), "{} was acknowledged", write.job);
    }
    let retry = || write.send(cluster.addr(), token).expect("the server responds");
    let (first, second) = (retry(), retry());
    assert_eq!((&first["changed"], &first["version"]), (&json!(true), &json!(1)), "{}: {first}", write.job);
    assert_eq!(
        write.response.as_ref().unwrap_or(&first),
        &first,
        "{}: a retry gets the same response",
        write.job
    );
    assert_eq!(first, second, "{}: a retry gets the same response", write.job);
    assert_eq!(version(cluster, token, write), (200, json!(1)), "{} is applied once", write.job);
}

fn version(cluster: &Cluster, token: &str, write: &Write) -> (u16, Value) {
    let path = format!("GET /v1/jobs/{}", write.job);
    let answer =
        http::request(cluster.addr(), &path, token, "", DEFAULT_TIMEOUT).expect("the server responds");
    (answer.status, answer.json()["version"].clone())
}

/// A server that crashes around any fsync of its first start can be started again.
#[test]
fn server_recovers_from_a_crash_during_its_first_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let killer = Killer::compile(dir.path());
    let mut crashes = 0;
    for number in 1..200 {
        let mut all_served = true;
        for when in [KillPoint::Before, KillPoint::After] {
            let data = dir.path().join(format!("{when:?}{number}"));
            let env = killer.env(when, number, None);
            if becomes_leader(&data, &env) {
                continue;
            }
            (all_served, crashes) = (false, crashes + 1);
            assert!(
                becomes_leader(&data, &[]),
                "the server does not start after a crash {when:?} sync {number}"
            );
        }
        if all_served {
            assert!(crashes > 10, "only {crashes} crashes");
            return;
        }
    }
    panic!("the first start needs 200 syncs or more");
}

/// Starts a server and returns whether it becomes the leader before it dies. The server is killed in either
/// case.
fn becomes_leader(data: &Path, env: &[(&str, String)]) -> bool {
    let args = ["server", "--listen", "127.0.0.1:0", "--data-dir", &data.to_string_lossy(), "--name", "s0"];
    let mut command = support::command::clean_command(&args);
    command.envs(env.iter().map(|(name, value)| (*name, value))).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the command runs");
    let logs = BufReader::new(child.stderr.take().expect("piped")).lines().map_while(Result::ok);
    let is_leader = logs.inspect(|line| eprintln!("{line}")).any(|line| line.contains("became the leader"));
    child.kill().ok();
    child.wait().expect("the process exits");
    is_leader
}

/// A restarted server keeps its state and reschedules nothing.
#[test]
fn server_restart_does_not_restart_tasks() {
    let mut cluster = Cluster::start(1);
    let before = cluster.serve("web", 3, "exec sleep 1000");
    for _ in 0..5 {
        cluster.kill_server(Signal::SIGKILL);
        cluster.start_server();
        cluster.wait_for_nodes(1);
    }
    let status = cluster.wait_job("web", "all allocations are running", |status| status["running"] == 3);
    assert_eq!(support::cluster::pids(&status), before);
    assert_eq!(status["allocs"].as_array().map(Vec::len), Some(3), "nothing was placed twice: {status}");
}

/// The error names the format and says how to proceed.
#[test]
fn data_directory_with_a_newer_format_is_rejected() {
    let mut cluster = Cluster::start(0);
    cluster.kill_server(Signal::SIGKILL);
    let formats: Vec<_> =
        walk(&cluster.server_dir()).into_iter().filter(|path| path.ends_with("format")).collect();
    assert_eq!(formats.len(), 1, "there is exactly one format file: {formats:?}");
    let text = std::fs::read_to_string(&formats[0]).expect("valid UTF-8");
    let newer = text.replacen("format ", "format 9", 1);
    assert_ne!(text, newer, "{text}");
    std::fs::write(&formats[0], newer).expect("writable");
    let dir = cluster.server_dir();
    let args = ["server", "--listen", "127.0.0.1:0", "--data-dir", &dir.to_string_lossy()];
    let output = support::command::clean_command(&args).output().expect("the command runs");
    let logs = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success(), "{logs}");
    assert!(logs.contains("has format 9") && logs.contains("use the version that wrote it"), "{logs}");
}

fn walk(dir: &std::path::Path) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { walk(&path) } else { vec![path] }).collect()
}
