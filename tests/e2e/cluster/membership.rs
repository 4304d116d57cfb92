use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::pids;
use support::command::{CommandOutput, clean_command};
use support::job;
use support::process::{is_alive, kill_mentioning, signal};
use support::wait::until;

/// A generous timeout, for heavily loaded hosts.
const TIMEOUT: Duration = Duration::from_secs(60);
const MEMBERS: &[&str] = &["operator", "member", "list"];

/// A single server with a cluster key. Dropping it kills the server and the processes of its agents.
struct KeyedCluster {
    dir: tempfile::TempDir,
    addr: String,
    server: Daemon,
}

/// A daemon process and its captured stderr.
struct Daemon {
    child: Child,
    logs: Arc<Mutex<String>>,
    data_dir: String,
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

impl Daemon {
    fn spawn(args: &[&str], data: &str) -> Self {
        let mut command = clean_command(args);
        command.args(["--data-dir", data]).env("MINIJOB_TEST_DIR", data).env("XDG_CONFIG_HOME", data);
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the program starts");
        let (stderr, logs) = (child.stderr.take().expect("piped"), Arc::new(Mutex::new(String::new())));
        let captured = logs.clone();
        std::thread::spawn(move || {
            for line in BufReader::new(stderr).lines().map_while(Result::ok) {
                eprintln!("{line}");
                let mut logs = captured.lock().expect("the lock is not poisoned");
                logs.push_str(&line);
                logs.push('\n');
            }
        });
        Self { child, logs, data_dir: data.to_owned() }
    }

    fn wait_for_log(&self, text: &str) {
        until(TIMEOUT, &format!("the log contains {text:?}"), || {
            let logs = self.logs.lock().expect("the lock is not poisoned").clone();
            if logs.contains(text) { Ok(()) } else { Err(logs) }
        });
    }
}

impl KeyedCluster {
    fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("minijob-e2e-").tempdir().expect("a directory");
        std::fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .expect("writable");
        let port = TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = port.local_addr().expect("bound").to_string();
        drop(port);
        for key in ["key", "another"] {
            let path = dir.path().join(key).to_string_lossy().into_owned();
            let generated: CommandOutput =
                clean_command(&["operator", "key", &path]).output().expect("the command runs").into();
            assert_eq!(generated.code, 0, "{generated:?}");
        }
        let path = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
        let args = ["server", "--listen", &addr, "--name", "s0", "--key-file", &path("key")];
        let server = Daemon::spawn(&args, &path("s0"));
        let cluster = Self { addr, server, dir };
        until(TIMEOUT, "the server answers over TLS", || match cluster.run(&["status"]) {
            answer if answer.code == 0 => Ok(()),
            answer => Err(format!("{answer:?}")),
        });
        cluster
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_string_lossy().into_owned()
    }

    fn token(&self) -> String {
        std::fs::read_to_string(self.path("s0/token")).unwrap_or_default().trim().to_owned()
    }

    /// Runs a CLI command with the cluster's CA and the admin token.
    fn run(&self, args: &[&str]) -> CommandOutput {
        let mut command = clean_command(args);
        command.env("MINIJOB_ADDR", &self.addr).env("MINIJOB_CA_FILE", self.path("s0/ca.pem"));
        command.env("MINIJOB_TOKEN", self.token()).output().expect("the command runs").into()
    }

    /// Returns the output of a command that must succeed.
    #[track_caller]
    fn ok(&self, args: &[&str]) -> String {
        let answer = self.run(args);
        assert_eq!(answer.code, 0, "{answer:?}");
        answer.stdout
    }

    /// Waits until a command prints a line that contains all of `parts`.
    fn wait_for_line(&self, args: &[&str], parts: &[&str]) {
        until(TIMEOUT, &format!("{args:?} prints {parts:?}"), || {
            let text = self.run(args).stdout;
            let is_found = text.lines().any(|line| parts.iter().all(|part| line.contains(part)));
            if is_found { Ok(()) } else { Err(text) }
        });
    }

    /// Purges the only node, whose agent has been stopped.
    fn purge(&self, name: &str) {
        self.wait_for_nodes_up(&[]);
        self.ok(&["node", "purge", name]);
        self.wait_for_line(MEMBERS, &[name, "purged"]);
    }

    fn agent(&self, data: &str, name: &str, more: &[&str]) -> Daemon {
        let args = ["agent", "--servers", &self.addr, "--name", name];
        Daemon::spawn(&[&args[..], more].concat(), &self.path(data))
    }

    fn wait_for_nodes_up(&self, names: &[&str]) {
        until(TIMEOUT, &format!("{names:?} are up"), || {
            let answer = self.run(&["node", "status", "--json"]);
            let items = answer.json()["items"].as_array().cloned().unwrap_or_default();
            let is_up = |node: &Value| node["liveness"] == "up" || node["status"] == "up";
            let mut up: Vec<String> = items
                .iter()
                .filter(|node| is_up(node))
                .filter_map(|node| Some(node["name"].as_str()?.to_owned()))
                .collect();
            up.sort();
            if up == names { Ok(()) } else { Err(format!("{answer:?}")) }
        });
    }
}

impl Drop for KeyedCluster {
    fn drop(&mut self) {
        self.server.child.kill().ok();
        for name in ["n0", "n1", "n2"] {
            kill_mentioning(&self.dir.path().join(name));
        }
    }
}

/// An agent enrolls once with a join token and then needs only its certificate. An agent with a used or revoked
/// token, or with another node's certificate, is rejected and logs the reason.
#[test]
fn agent_enrolls_once_with_a_join_token() {
    let cluster = KeyedCluster::start();
    let line = cluster.run(&["join-token", "create", "--uses", "1"]).stdout;
    let token = line
        .strip_prefix(&format!("sudo minijob up --join {} --join-token ", cluster.addr))
        .expect(&line)
        .trim();
    assert_eq!(cluster.run(&["status", "--token", token]).code, 5, "a join token is not an API token");
    let first = cluster.agent("n0", "n0", &["--join-token", token]);
    cluster.wait_for_nodes_up(&["n0"]);
    let file = cluster.dir.path().join("job.yml");
    std::fs::write(&file, job::shell("web", 1, "echo hello; while :; do sleep 1; done")).expect("written");
    let ran = cluster.run(&["run", &file.to_string_lossy(), "--timeout", "60s"]);
    assert_eq!(ran.code, 0, "{ran:?}");
    // Logs use a separate agent connection, which must present the certificate too.
    until(TIMEOUT, "the logs are readable", || match cluster.run(&["logs", "web"]) {
        answer if answer.stdout.contains("hello") => Ok(()),
        answer => Err(format!("{answer:?}")),
    });
    let certificate = std::fs::metadata(cluster.path("n0/member.pem")).expect("the certificate is saved");
    assert_eq!(std::os::unix::fs::PermissionsExt::mode(&certificate.permissions()) & 0o777, 0o600);

    drop(first);
    let again = cluster.agent("n0", "n0", &[]);
    again.wait_for_log("registered");

    let late = cluster.agent("n1", "n1", &["--join-token", token]);
    late.wait_for_log("no uses left");
    assert!(cluster.run(&["join-token", "list"]).stdout.contains("1 of 1"));
    assert_eq!(cluster.run(&["join-token", "revoke", token]).code, 0);
    late.wait_for_log("revoked");
    let audit = cluster.run(&["audit", "--json"]).stdout;
    assert!(
        audit.contains("agent enroll") && audit.contains("join-token revoke") && !audit.contains(token),
        "{audit}"
    );
    // The certificate of n0 is valid only for n0.
    std::fs::create_dir_all(cluster.path("n2")).expect("writable");
    for file in ["member.pem", "ca.pem"] {
        std::fs::copy(format!("{}/{file}", again.data_dir), format!("{}/{file}", cluster.path("n2")))
            .expect("copied");
    }
    let impostor = cluster.agent("n2", "n2", &[]);
    impostor.wait_for_log("enrolling again requires a join token");
    cluster.wait_for_nodes_up(&["n0"]);
}

/// The CLI verifies the server against the cluster's CA. With no CA or the wrong one, the CLI sends no
/// request and explains the error.
#[test]
fn cli_verifies_the_server_against_the_cluster_ca() {
    let cluster = KeyedCluster::start();
    let status = |addr: &str, ca: Option<&str>| -> CommandOutput {
        let mut command = clean_command(&["status"]);
        command.env("MINIJOB_ADDR", addr).env("MINIJOB_TOKEN", cluster.token());
        command.env("HOME", "/nonexistent").env_remove("MINIJOB_CA_FILE");
        command.envs(ca.map(|ca| ("MINIJOB_CA_FILE", ca))).output().expect("the command runs").into()
    };
    let https = format!("https://{}", cluster.addr);
    assert_eq!(status(&https, Some(&cluster.path("s0/ca.pem"))).code, 0);
    let unknown = status(&https, None);
    assert_eq!(unknown.code, 2, "{unknown:?}");
    assert!(unknown.stderr.contains("--ca-file"), "{unknown:?}");
    let other = KeyedCluster::start();
    let foreign = status(&https, Some(&other.path("s0/ca.pem")));
    assert_eq!(foreign.code, 4, "{foreign:?}");
    assert!(foreign.stderr.contains("another cluster"), "{foreign:?}");
    let plain = status(&format!("http://{}", cluster.addr), None);
    assert_eq!(plain.code, 4, "{plain:?}");
    let curl = std::process::Command::new("curl")
        .args(["-s", "-m", "10", "--cacert", &cluster.path("s0/ca.pem"), &format!("{https}/health")])
        .output()
        .expect("curl runs");
    assert!(curl.status.success(), "other clients can verify the server with the CA: {curl:?}");
}

/// A revoked agent is disconnected immediately and reconnects when it is reinstated. Both commands are
/// idempotent.
#[test]
fn agent_can_be_revoked_and_reinstated() {
    let cluster = KeyedCluster::start();
    let agent = cluster.agent("n0", "n0", &["--join-token-file", &cluster.path("s0/join-token")]);
    cluster.wait_for_nodes_up(&["n0"]);
    let changed = |args: &[&str]| -> bool {
        let answer = cluster.run(&[&["operator", "member"][..], args, &["--json"]].concat());
        assert_eq!(answer.code, 0, "{answer:?}");
        answer.json()["changed"].as_bool().expect("a boolean")
    };
    assert!(changed(&["revoke", "n0"]));
    assert!(!changed(&["revoke", "n0"]));
    cluster.wait_for_nodes_up(&[]);
    let listed = cluster.run(&["operator", "member", "list"]);
    assert!(listed.stdout.contains("revoked"), "{listed:?}");
    agent.wait_for_log("revoked");
    let unknown = cluster.run(&["operator", "member", "revoke", "n9"]);
    assert!(unknown.code != 0 && unknown.stderr.contains("operator member list"), "{unknown:?}");
    assert!(changed(&["reinstate", "n0"]));
    assert!(!changed(&["reinstate", "n0"]));
    cluster.wait_for_nodes_up(&["n0"]);
}

/// The agent keeps a join token that is still valid, and a snapshot from before the purge is restored.
#[test]
fn purged_node_stops_its_tasks_and_returns_only_with_a_new_join_token() {
    let cluster = KeyedCluster::start();
    let token = cluster.path("token");
    let renew_token =
        || std::fs::write(&token, cluster.ok(&["join-token", "create", "-q"])).expect("written");
    renew_token();
    let agent = cluster.agent("n0", "n0", &["--join-token-file", &token]);
    cluster.wait_for_nodes_up(&["n0"]);
    std::fs::write(cluster.path("job.yml"), job::shell("web", 1, "while :; do sleep 1; done"))
        .expect("written");
    cluster.ok(&["run", &cluster.path("job.yml"), "--timeout", "60s"]);
    let task = pids(&cluster.run(&["status", "web", "--json"]).json())[0];
    cluster.ok(&["operator", "snapshot", "save", &cluster.path("snapshot")]);
    drop(agent);
    cluster.purge("n0");
    assert!(is_alive(task));

    let agent = cluster.agent("n0", "n0", &["--join-token-file", &token]);
    agent.wait_for_log("the enrollment of node n0 has ended");
    agent.wait_for_log("the join token is older than the purge");
    until(TIMEOUT, "the task stops", || if is_alive(task) { Err(task.to_string()) } else { Ok(()) });
    cluster.wait_for_line(&["audit"], &["denied", "agent `n0`", "agent register", "was purged"]);
    cluster.wait_for_nodes_up(&[]);
    assert_eq!(cluster.run(&["operator", "member", "reinstate", "n0"]).code, 1);

    cluster.ok(&["operator", "snapshot", "restore", "--yes", &cluster.path("snapshot")]);
    cluster.wait_for_line(MEMBERS, &["n0", "purged"]);

    let old_certificate = std::fs::read(cluster.path("n0/member.pem")).expect("a certificate");
    renew_token();
    until(TIMEOUT, "the job runs again", || {
        let status = cluster.run(&["status", "web", "--json"]).json();
        if pids(&status).into_iter().any(is_alive) { Ok(()) } else { Err(status.to_string()) }
    });
    cluster.wait_for_line(MEMBERS, &["n0", "member"]);
    let audit = cluster.ok(&["audit"]);
    assert_eq!(audit.matches("agent enroll n0").count(), 2, "{audit}");

    drop(agent);
    std::fs::write(cluster.path("n0/member.pem"), old_certificate).expect("written");
    cluster.agent("n0", "n0", &["--join-token-file", &token]).wait_for_log("another key for node n0");
}

#[test]
fn purged_agent_of_a_server_can_be_revoked_and_returns_only_as_a_new_node() {
    let cluster = KeyedCluster::start();
    let start = || cluster.agent("n0", "n0", &["--join-token-file", &cluster.path("s0/join-token")]);
    let agent = start();
    cluster.wait_for_nodes_up(&["n0"]);
    drop(agent);
    cluster.purge("n0");
    let agent = start();
    agent.wait_for_log("its current join token failed");
    cluster.wait_for_nodes_up(&[]);
    cluster.ok(&["operator", "member", "revoke", "n0"]);
    agent.wait_for_log("revoked");
    drop(agent);
    std::fs::remove_file(cluster.path("n0/node_id")).expect("the agent has an ID");
    let _agent = start();
    cluster.wait_for_nodes_up(&["n0"]);
}

/// The agent of another cluster can enroll, but its registration is refused.
#[test]
fn agent_that_never_registered_is_listed_and_can_be_revoked() {
    let (cluster, other) = (KeyedCluster::start(), KeyedCluster::start());
    let start = |of: &KeyedCluster| {
        let args =
            ["agent", "--servers", &of.addr, "--name", "n0", "--join-token-file", &of.path("s0/join-token")];
        Daemon::spawn(&args, &cluster.path("n0"))
    };
    let agent = start(&other);
    std::fs::write(other.path("job.yml"), job::shell("web", 1, "while :; do sleep 1; done"))
        .expect("written");
    other.ok(&["run", &other.path("job.yml"), "--timeout", "60s"]);
    drop(agent);
    let agent = start(&cluster);
    cluster.wait_for_line(MEMBERS, &["n0", "not registered"]);
    cluster.ok(&["operator", "member", "revoke", "n0"]);
    cluster.wait_for_line(MEMBERS, &["n0", "revoked"]);
    agent.wait_for_log("revoked");
}

/// The cluster key is rotated without downtime. The old key cannot be retired before the server has loaded
/// the new one, and is rejected afterwards.
#[test]
fn cluster_key_is_rotated_with_a_reload() {
    let cluster = KeyedCluster::start();
    let (key, old) = (cluster.path("key"), cluster.path("old"));
    let token = cluster.path("s0/join-token");
    let _member = cluster.agent("n0", "n0", &["--join-token-file", &token]);
    cluster.wait_for_nodes_up(&["n0"]);
    std::fs::copy(&token, &old).expect("copied");
    let reload = || signal(cluster.server.child.id(), Signal::SIGHUP);
    let rotated = cluster.run(&["operator", "key", "rotate", &key]);
    assert_eq!(rotated.code, 0, "{rotated:?}");
    let early = cluster.run(&["operator", "key", "retire", &key]);
    assert!(
        early.code != 0 && early.stderr.contains("s0"),
        "the server has not loaded the new key: {early:?}"
    );
    let twice = cluster.run(&["operator", "key", "rotate", &key]);
    assert!(twice.code != 0 && twice.stderr.contains("retire"), "{twice:?}");
    reload();
    until(TIMEOUT, "the old key can be retired", || {
        match cluster.run(&["operator", "key", "retire", &key]) {
            answer if answer.code == 0 => Ok(()),
            answer => Err(format!("{answer:?}")),
        }
    });
    let again = cluster.run(&["operator", "key", "retire", &key, "--json"]);
    assert_eq!(again.json()["changed"], false, "{again:?}");
    reload();
    cluster.server.wait_for_log("reloaded the key file: 1 cluster key(s)");
    let old_key_agent = cluster.agent("n1", "n1", &["--join-token-file", &old]);
    old_key_agent.wait_for_log("join token is unknown");
    let _third = cluster.agent("n2", "n2", &["--join-token-file", &token]);
    cluster.wait_for_nodes_up(&["n0", "n2"]);
}

/// Rotation invalidates the old operator token immediately and writes the new one to a file with mode 0600. A
/// lost token can be replaced using the cluster key.
#[test]
fn token_rotation_invalidates_the_old_token() {
    let cluster = KeyedCluster::start();
    let run_with_token = |token: &str, args: &[&str]| -> CommandOutput {
        let mut command = clean_command(args);
        command.env("MINIJOB_ADDR", &cluster.addr).env("MINIJOB_CA_FILE", cluster.path("s0/ca.pem"));
        command.env("MINIJOB_TOKEN", token).output().expect("the command runs").into()
    };
    let (first, file) = (cluster.token(), cluster.path("admin"));
    let without_out = run_with_token(&first, &["operator", "token", "rotate"]);
    assert!(without_out.code != 0 && without_out.stderr.contains("--out"), "{without_out:?}");
    assert_eq!(run_with_token(&first, &["operator", "token", "rotate", "--out", &file]).code, 0);
    let mode = std::fs::metadata(&file).expect("exists").permissions();
    assert_eq!(std::os::unix::fs::PermissionsExt::mode(&mode) & 0o777, 0o600);
    let second = std::fs::read_to_string(&file).expect("a token").trim().to_owned();
    assert_eq!(run_with_token(&second, &["status"]).code, 0);
    let refused = run_with_token(&first, &["status"]);
    assert_eq!(refused.code, 5, "{refused:?}");
    let other = run_with_token(
        &second,
        &["operator", "token", "rotate", "--out", &file, "--key-file", &cluster.path("another")],
    );
    assert!(other.code == 5 && other.stderr.starts_with("error: cluster key mismatch"), "{other:?}");
    assert_eq!(run_with_token(&second, &["status"]).code, 0, "nothing was changed");
    let lost = run_with_token(
        "",
        &["operator", "token", "rotate", "--out", &file, "--key-file", &cluster.path("key")],
    );
    assert_eq!(lost.code, 0, "{lost:?}");
    let third = std::fs::read_to_string(&file).expect("a token").trim().to_owned();
    assert_eq!(run_with_token(&third, &["status"]).code, 0);
    assert_eq!(run_with_token(&second, &["status"]).code, 5);
}
