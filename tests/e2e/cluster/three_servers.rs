use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::pids;
use support::command::{CommandOutput, clean_command};
use support::daemon::is_enrolled;
use support::job;
use support::process::{is_alive, kill_mentioning, signal};
use support::receivers::webhook::{ReceivedRequest, Webhook};
use support::wait::until;

/// Timeout for every wait, generous enough for a busy host.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Three servers and one agent, each a real process. Dropping the value kills them and their tasks.
pub(crate) struct ThreeServers {
    dir: tempfile::TempDir,
    addrs: Vec<String>,
    servers: Vec<Option<Child>>,
    agent: Option<Child>,
}

impl ThreeServers {
    pub(crate) fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("minijob-e2e-").tempdir().expect("a directory");
        std::fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .expect("set permissions");
        // Hold all listeners until every address is known, so that the ports are distinct.
        let ports: Vec<_> = (0..3).map(|_| TcpListener::bind("127.0.0.1:0").expect("a port")).collect();
        let addrs = ports.iter().map(|port| port.local_addr().expect("bound").to_string()).collect();
        drop(ports);
        let mut cluster = Self { dir, addrs, servers: vec![None, None, None], agent: None };
        let key = cluster.path("key");
        let made: CommandOutput =
            clean_command(&["operator", "key", &key]).output().expect("run the command").into();
        assert_eq!(made.code, 0, "{made:?}");
        for number in [1, 2, 0] {
            cluster.start_server(number);
        }
        until(TIMEOUT, "three servers form a cluster", || cluster.expect_voters(3));
        cluster.start_agent();
        cluster
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_string_lossy().into_owned()
    }

    fn start_server(&mut self, number: usize) {
        let (data, name, join) =
            (self.path(&format!("s{number}")), format!("s{number}"), self.addrs.join(","));
        let key = self.path("key");
        let listen = &self.addrs[number];
        let args = ["server", "--listen", listen, "--data-dir", &data, "--name", &name, "--join", &join];
        let extra = ["--bootstrap-expect", "3", "--key-file", &key];
        self.servers[number] = Some(spawn(&[&args[..], &extra[..]].concat(), &[]));
    }

    fn start_agent(&mut self) {
        let (data, servers, token) = (self.path("agent"), self.addrs.join(","), self.path("s0/join-token"));
        let args = [
            "agent",
            "--servers",
            &servers,
            "--data-dir",
            &data,
            "--name",
            "n0",
            "--join-token-file",
            &token,
        ];
        self.agent = Some(spawn(&args, &[("MINIJOB_TEST_DIR", &data)]));
    }

    fn token(&self) -> String {
        let path = self.dir.path().join("s0/token");
        let token = until(TIMEOUT, "the server writes its token", || {
            std::fs::read_to_string(&path).map_err(|error| error.to_string())
        });
        token.trim().to_owned()
    }

    /// Returns a command for the given servers, which the CLI tries in order.
    pub(crate) fn command_at(&self, servers: &[usize], args: &[&str]) -> std::process::Command {
        let addrs: Vec<_> = servers.iter().map(|number| format!("https://{}", self.addrs[*number])).collect();
        let mut command = clean_command(args);
        command.env("MINIJOB_ADDR", addrs.join(",")).env("MINIJOB_TOKEN", self.token());
        command.env("MINIJOB_CA_FILE", self.path("s0/ca.pem"));
        command
    }

    pub(crate) fn run_at(&self, servers: &[usize], args: &[&str], input: &str) -> CommandOutput {
        let mut command = self.command_at(servers, args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("run the command");
        child.stdin.take().expect("piped").write_all(input.as_bytes()).ok();
        child.wait_with_output().expect("wait for exit").into()
    }

    fn members(&self, servers: &[usize]) -> Result<Vec<Value>, String> {
        let result = self.run_at(servers, &["server", "members", "--json"], "");
        if result.code != 0 {
            return Err(format!("{result:?}"));
        }
        result.json()["items"].as_array().cloned().ok_or_else(|| format!("{result:?}"))
    }

    fn expect_voters(&self, expected: usize) -> Result<(), String> {
        let members = self.members(&[0, 1, 2])?;
        let reachable = members.iter().filter(|one| one["voter"] == true && one["reachable"] == true).count();
        let has_leader = members.iter().any(|one| one["leader"] == true);
        let data_dir = |one: &Value| self.dir.path().join(one["name"].as_str().unwrap_or_default());
        let are_enrolled = members.iter().all(|one| is_enrolled(&data_dir(one)));
        if reachable == expected && has_leader && are_enrolled { Ok(()) } else { Err(format!("{members:?}")) }
    }

    pub(crate) fn leader(&self) -> usize {
        until(TIMEOUT, "a leader is elected", || {
            let members = self.members(&[0, 1, 2])?;
            let leader = members.iter().find(|one| one["leader"] == true && one["reachable"] == true);
            let name = leader.and_then(|one| one["name"].as_str()).ok_or_else(|| format!("{members:?}"))?;
            name.trim_start_matches('s').parse().map_err(|_| name.to_owned())
        })
    }

    pub(crate) fn status(&self, servers: &[usize], job: &str) -> Result<Value, String> {
        let result = self.run_at(servers, &["status", job, "--json"], "");
        if result.code == 0 { Ok(result.json()) } else { Err(format!("{result:?}")) }
    }

    pub(crate) fn kill(&mut self, number: usize) {
        let mut child = self.servers[number].take().expect("server is running");
        signal(child.id(), Signal::SIGKILL);
        child.wait().ok();
    }
}

impl Drop for ThreeServers {
    fn drop(&mut self) {
        for mut child in self.servers.iter_mut().chain([&mut self.agent]).filter_map(Option::take) {
            child.kill().ok();
            child.wait().ok();
        }
        kill_mentioning(&self.dir.path().join("agent"));
    }
}

/// Starts a daemon and forwards its stderr to the test output.
fn spawn(args: &[&str], env: &[(&str, &str)]) -> Child {
    let mut command = clean_command(args);
    command.envs(env.iter().copied()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the program starts");
    let stderr = child.stderr.take().expect("piped");
    let name = args[0].to_owned();
    std::thread::spawn(move || {
        BufReader::new(stderr).lines().map_while(Result::ok).for_each(|line| eprintln!("{name}: {line}"));
    });
    child
}

/// In a TLS cluster bootstrapped from only a key file, any one server may die, including the leader.
/// Acknowledged writes survive, tasks keep running, and both remaining servers accept commands within
/// seconds.
#[test]
fn leader_crash_loses_no_writes_and_restarts_no_tasks() {
    let mut cluster = ThreeServers::start();
    let web = job::shell("web", 1, "while :; do sleep 1; done");
    let submitted = cluster.run_at(&[0], &["run", "-", "--timeout", "60s"], &web);
    assert_eq!(submitted.code, 0, "{submitted:?}");
    let before = pids(&cluster.status(&[1], "web").expect("job status"));
    assert_eq!(before.len(), 1);
    for number in 0..3 {
        let text = job::batch(&format!("note{number}"), "true");
        let written = cluster.run_at(&[number], &["run", "-", "--detach"], &text);
        assert_eq!(written.code, 0, "{written:?}");
    }

    let leader = cluster.leader();
    let survivors: Vec<usize> = (0..3).filter(|number| *number != leader).collect();
    cluster.kill(leader);
    let died = Instant::now();
    for number in &survivors {
        let name = format!("after{number}");
        let text = job::shell(&name, 1, "while :; do sleep 1; done");
        let written = cluster.run_at(&[*number], &["run", "-", "--timeout", "60s"], &text);
        assert_eq!(written.code, 0, "{written:?}");
        assert_eq!(cluster.status(&[*number], &name).expect("job status")["running"], 1);
    }
    let took = died.elapsed();
    assert!(took < Duration::from_secs(30), "two services were started after {took:?}");
    for number in &survivors {
        assert_eq!(
            pids(&cluster.status(&[*number], "web").expect("job status")),
            before,
            "the task was not restarted"
        );
        for note in 0..3 {
            cluster.status(&[*number], &format!("note{note}")).expect("acknowledged writes survive");
        }
    }
    assert!(is_alive(before[0]));
    let members = cluster.run_at(&survivors, &["server", "members"], "");
    assert!(members.stdout.contains("quorum at risk: 2 of 3"), "{members:?}");

    // Repeating the same commands is safe: the server rejoins with its old identity, and the job is
    // unchanged.
    cluster.start_server(leader);
    until(TIMEOUT, "all three servers are reachable", || cluster.expect_voters(3));
    let again = cluster.run_at(&[leader], &["run", "-", "--json", "--timeout", "60s"], &web);
    assert_eq!(again.code, 0, "{again:?}");
    assert_eq!(pids(&cluster.status(&[leader], "web").expect("job status")), before);
    assert_eq!(cluster.members(&[leader]).expect("a list").len(), 3);
}

/// If the leader dies before a notification is confirmed as delivered, the next leader resends it with the
/// same ID. Without a quorum, a remaining server sends the no-leader alert itself and later resolves it.
#[test]
fn alerts_survive_leader_crash_and_quorum_loss() {
    let (mut cluster, hook) = (ThreeServers::start(), Webhook::start());
    let payload = |got: &ReceivedRequest| serde_json::from_slice::<Value>(&got.body).unwrap_or_default();
    let is_alert = |got: &ReceivedRequest, action: &str, kind: &str| {
        let message = payload(got);
        message["action"] == action && message["alerts"][0]["kind"] == kind
    };
    let added = cluster.run_at(&[0, 1, 2], &["alert", "add", "webhook", &hook.url("/hook")], "");
    assert_eq!(added.code, 0, "{added:?}");
    hook.hang(true);
    let leader = cluster.leader();
    let failing = cluster.run_at(&[leader], &["run", "-", "--detach"], &job::batch("nightly", "exit 3"));
    assert_eq!(failing.code, 0, "{failing:?}");
    let first = hook.wait_for("the failure notification", |got| is_alert(got, "firing", "retries_exhausted"));
    cluster.kill(leader);
    hook.hang(false);
    let before = hook.requests().len();
    let again = until(TIMEOUT, "the new leader resends the notification", || {
        let all = hook.requests();
        let later = all.iter().skip(before).find(|got| is_alert(got, "firing", "retries_exhausted"));
        later.cloned().ok_or_else(|| format!("{} messages", all.len()))
    });
    assert_eq!(payload(&again)["id"], payload(&first)["id"], "the notification keeps its ID");

    let second = cluster.leader();
    cluster.kill(second);
    let alone = hook.wait_for("the no-leader alert fires", |got| is_alert(got, "firing", "no_leader"));
    assert!(
        payload(&alone)["alerts"][0]["summary"]
            .as_str()
            .is_some_and(|text| text.contains("has had no leader"))
    );
    cluster.start_server(leader);
    hook.wait_for("the no-leader alert is resolved", |got| is_alert(got, "resolved", "no_leader"));
}

/// The error must explain how to create a key.
#[test]
fn server_without_key_listens_only_on_loopback() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data").to_string_lossy().into_owned();
    for extra in [&["--listen", "0.0.0.0:0"][..], &["--listen", "127.0.0.1:0", "--join", "127.0.0.1:1"]] {
        let args = [&["server", "--data-dir", &data][..], extra].concat();
        let refused: CommandOutput = clean_command(&args).output().expect("run the command").into();
        assert_eq!(refused.code, 1, "{refused:?}");
        assert!(refused.stderr.contains("minijob operator key FILE"), "{refused:?}");
    }
    assert!(!dir.path().join("data").exists());
}
