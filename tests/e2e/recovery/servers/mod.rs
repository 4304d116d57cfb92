//! The loss of servers, and the bootstrap of a cluster of one.

mod bootstrap;
mod failover;
mod quorum;

use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::pids;
use support::command::{CommandOutput, clean_command, run_with_stdin};
use support::daemon::{Daemon, is_enrolled};
use support::process::{kill_mentioning, signal};
use support::wait::until;

/// Timeout for every wait, generous enough for a busy host.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Servers with a cluster key and at most one agent. Dropping the value kills them and their tasks.
pub(crate) struct Servers {
    dir: tempfile::TempDir,
    pub(crate) addrs: Vec<String>,
    servers: Vec<Option<Daemon>>,
    agent: Option<Daemon>,
}

impl Servers {
    /// Chooses addresses and creates the key, but starts nothing.
    fn prepare(count: usize) -> Self {
        let dir = tempfile::Builder::new().prefix("minijob-e2e-").tempdir().expect("a directory");
        std::fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .expect("set permissions");
        let ports: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0").expect("a port")).collect();
        let addrs = ports.iter().map(|port| port.local_addr().expect("bound").to_string()).collect();
        let this = Self { dir, addrs, servers: (0..count).map(|_| None).collect(), agent: None };
        let made = clean_command(&["operator", "key", &this.path("key")]).output().expect("run the command");
        assert!(made.status.success(), "{made:?}");
        this
    }

    /// Starts a cluster and waits until it has formed.
    pub(crate) fn start(count: usize) -> Self {
        let mut this = Self::prepare(count);
        (0..count).for_each(|number| this.start_server(number));
        this.wait_for_voters(0, count);
        this
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_string_lossy().into_owned()
    }

    fn data_dir(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("s{number}"))
    }

    /// Starts a server with the flags that all servers share.
    pub(crate) fn start_server(&mut self, number: usize) {
        let (join, expect) = (self.addrs.join(","), self.addrs.len().to_string());
        self.start_server_with(number, &["--join", &join, "--bootstrap-expect", &expect]);
    }

    fn start_server_with(&mut self, number: usize, flags: &[&str]) {
        let name = format!("s{number}");
        let mut command = clean_command(&["server", "--listen", &self.addrs[number], "--name", &name]);
        command.args(["--data-dir", &self.path(&name), "--key-file", &self.path("key")]).args(flags);
        self.servers[number] = Some(Daemon::spawn(command));
    }

    /// Starts the agent with the address of only one server.
    fn start_agent(&mut self, server: usize) {
        let data = self.path("agent");
        let mut command = clean_command(&["agent", "--servers", &self.addrs[server], "--name", "n0"]);
        command
            .args(["--data-dir", &data, "--join-token-file", &self.path(&format!("s{server}/join-token"))])
            .env("MINIJOB_TEST_DIR", &data);
        self.agent = Some(Daemon::spawn(command));
    }

    fn signal(&self, number: usize, which: Signal) {
        signal(self.servers[number].as_ref().expect("the server was started").pid(), which);
    }

    pub(crate) fn kill(&mut self, number: usize) {
        self.servers[number].take().expect("the server was started").kill(Signal::SIGKILL);
    }

    fn wait_for_log(&self, number: usize, text: &str) {
        let server = self.servers[number].as_ref().expect("the server was started");
        until(TIMEOUT, text, || if server.logs().contains(text) { Ok(()) } else { Err(server.logs()) });
    }

    /// Runs a command against these servers, with the token and the CA of the last one.
    pub(crate) fn run(&self, servers: &[usize], args: &[&str], input: &str) -> CommandOutput {
        let addrs: Vec<_> = servers.iter().map(|number| format!("https://{}", self.addrs[*number])).collect();
        let data = self.data_dir(*servers.last().expect("at least one server"));
        let token = std::fs::read_to_string(data.join("token")).unwrap_or_default();
        let mut command = clean_command(args);
        command.env("MINIJOB_ADDR", addrs.join(",")).env("MINIJOB_TOKEN", token.trim());
        command.env("MINIJOB_CA_FILE", data.join("ca.pem"));
        run_with_stdin(command, input)
    }

    fn json(&self, server: usize, args: &[&str]) -> Result<Value, String> {
        let output = self.run(&[server], &[args, &["--json"]].concat(), "");
        if output.code == 0 { Ok(output.json()) } else { Err(format!("{output:?}")) }
    }

    /// Waits until `server` reports exactly `count` members, all of them reachable, enrolled voters. Returns the
    /// leader.
    pub(crate) fn wait_for_voters(&self, server: usize, count: usize) -> usize {
        until(TIMEOUT, "the servers have a leader", || {
            let list = self.json(server, &["server", "members"])?;
            let members = list["items"].as_array().ok_or("no members")?;
            let data_dir = |one: &Value| self.dir.path().join(one["name"].as_str().unwrap_or_default());
            let is_complete = members.len() == count
                && members.iter().all(|one| is_enrolled(&data_dir(one)))
                && members.iter().all(|one| one["voter"] == true && one["reachable"] == true);
            let leader = members.iter().find(|one| is_complete && one["leader"] == true);
            leader.and_then(|one| one["name"].as_str()?[1..].parse().ok()).ok_or_else(|| list.to_string())
        })
    }

    /// Runs a service with extra job-file keys and returns the PID of its task.
    fn serve(&self, server: usize, name: &str, keys: &str) -> u32 {
        let job = support::job::with(name, "service", 1, "exec sleep 600", keys);
        let output = self.run(&[server], &["run", "-", "--detach"], &job);
        assert_eq!(output.code, 0, "{output:?}");
        self.task(server, name)
    }

    /// Waits until a job's only task runs, and returns its PID.
    fn task(&self, server: usize, job: &str) -> u32 {
        until(TIMEOUT, "the task runs", || {
            let status = self.json(server, &["status", job])?;
            match pids(&status)[..] {
                [pid] => Ok(pid),
                _ => Err(status.to_string()),
            }
        })
    }

    fn assert_no_node_was_lost(&self, server: usize) {
        let events = self.run(&[server], &["events"], "");
        assert!(events.code == 0 && !events.stdout.contains("is not responding"), "{events:?}");
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for daemon in self.servers.iter_mut().chain([&mut self.agent]).filter_map(Option::take) {
            if std::thread::panicking() {
                eprintln!("== process {}\n{}", daemon.pid(), daemon.logs());
            }
            daemon.kill(Signal::SIGKILL);
        }
        kill_mentioning(&self.dir.path().join("agent"));
    }
}
