//! A server and agents that run as real processes of the built binary, on this host, in a temporary
//! directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::command::{CommandOutput, clean_command, run_with_stdin};
use crate::daemon::Daemon;
use crate::disk::Disk;
use crate::wait::{DEFAULT_TIMEOUT, until};
use crate::{job, process};

/// A running cluster. Dropping it kills its server, agents, executors and tasks.
pub struct Cluster {
    dir: tempfile::TempDir,
    server: Option<Daemon>,
    agents: Vec<Option<Daemon>>,
    addr: String,
}

fn daemon(args: &[&str], env: &[(&str, &str)]) -> Daemon {
    let mut command = clean_command(args);
    command.envs(env.iter().copied());
    Daemon::spawn(command)
}

impl Cluster {
    /// Starts a server and the given number of agents, and waits until all agents have registered.
    #[must_use]
    pub fn start(agents: usize) -> Self {
        Self::start_with(agents, &[])
    }

    /// Like `start`, but with a node timeout of one minute, so that a busy agent on a loaded host is not
    /// marked as lost.
    #[must_use]
    pub fn start_with_long_timeout(agents: usize) -> Self {
        let cluster = Self::start(0);
        cluster.set_long_timeout();
        cluster.with_agents(agents)
    }

    /// Sets the node timeout to one minute.
    pub fn set_long_timeout(&self) {
        let output = self.run(&["operator", "settings", "set", "node_timeout=60s"]);
        assert_eq!(output.code, 0, "{output:?}");
    }

    /// Like `start`, with extra environment variables for the server.
    #[must_use]
    pub fn start_with(agents: usize, env: &[(&str, &str)]) -> Self {
        let dir = tempfile::Builder::new().prefix("minijob-e2e-").tempdir().expect("a directory");
        // A root agent runs tasks as other users, and they must be able to traverse this directory.
        std::fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .expect("set permissions");
        let mut cluster = Self { dir, server: None, agents: Vec::new(), addr: "127.0.0.1:0".into() };
        cluster.start_server_with(env);
        cluster.with_agents(agents)
    }

    fn with_agents(mut self, agents: usize) -> Self {
        for _ in 0..agents {
            self.add_agent();
        }
        self.wait_for_nodes(agents);
        self
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the server's listen address.
    #[must_use]
    pub fn addr(&self) -> &str {
        &self.addr
    }

    #[must_use]
    pub fn server_pid(&self) -> u32 {
        self.server.as_ref().map_or(0, |server| server.pid())
    }

    #[must_use]
    pub fn agent_pid(&self, number: usize) -> u32 {
        self.agents[number].as_ref().map_or(0, |agent| agent.pid())
    }

    #[must_use]
    pub fn token(&self) -> String {
        let text =
            std::fs::read_to_string(self.server_dir().join("token")).expect("the first start writes a token");
        text.trim().to_owned()
    }

    #[must_use]
    pub fn server_dir(&self) -> PathBuf {
        self.dir.path().join("server")
    }

    #[must_use]
    pub fn agent_dir(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("agent{number}"))
    }

    /// Starts the server. After a restart it listens on the same port as before.
    pub fn start_server(&mut self) {
        self.start_server_with(&[]);
    }

    /// Starts the server with extra environment variables.
    pub fn start_server_with(&mut self, env: &[(&str, &str)]) {
        let dir = self.server_dir();
        let args = ["server", "--listen", &self.addr, "--data-dir", &dir.to_string_lossy(), "--name", "s0"];
        let server = daemon(&args, env);
        self.addr = until(DEFAULT_TIMEOUT, "the server logs its listen address", || {
            let output = server.logs();
            let at = output.find("http://").ok_or_else(|| output.clone())? + "http://".len();
            let end = output[at..]
                .find(|c: char| c != '.' && c != ':' && !c.is_ascii_digit())
                .unwrap_or(output.len() - at);
            Ok(output[at..at + end].to_owned())
        });
        self.server = Some(server);
    }

    /// Starts an additional agent and returns its index.
    pub fn add_agent(&mut self) -> usize {
        self.add_agent_with(&[])
    }

    /// Like `add_agent`, with extra flags.
    pub fn add_agent_with(&mut self, flags: &[&str]) -> usize {
        self.agents.push(None);
        self.start_agent_with(self.agents.len() - 1, flags);
        self.agents.len() - 1
    }

    /// Starts an additional agent on a disk of the given size. See [`crate::disk::with_own_mounts`].
    pub fn add_agent_on_disk(&mut self, bytes: u64) -> Disk {
        let disk = Disk::mount(&self.agent_dir(self.agents.len()), bytes);
        self.add_agent();
        disk
    }

    /// Starts an agent on its existing data directory.
    pub fn start_agent(&mut self, number: usize) {
        self.start_agent_with(number, &[]);
    }

    /// Like `start_agent`, with extra flags.
    pub fn start_agent_with(&mut self, number: usize, flags: &[&str]) {
        let (dir, name, token) = (self.agent_dir(number), format!("n{number}"), self.token());
        let dir = dir.to_string_lossy();
        let mut args = vec!["agent", "--servers", &self.addr, "--data-dir", &dir, "--name", &name];
        args.extend(flags);
        // The executor changes its process name, so cleanup finds its processes by this environment variable.
        let mark = self.agent_dir(number).to_string_lossy().into_owned();
        self.agents[number] = Some(daemon(&args, &[("MINIJOB_TOKEN", &token), ("MINIJOB_TEST_DIR", &mark)]));
    }

    /// Kills only the server process.
    pub fn kill_server(&mut self, signal: Signal) {
        if let Some(server) = self.server.take() {
            server.kill(signal);
        }
    }

    /// Kills only the agent process. Its executor and tasks keep running.
    pub fn kill_agent(&mut self, number: usize) {
        if let Some(agent) = self.agents[number].take() {
            agent.kill(Signal::SIGKILL);
        }
    }

    /// Kills only the executor of an agent. A new executor replaces it.
    pub fn kill_executor(&self, number: usize) {
        process::signal(self.executor_pid(number), Signal::SIGKILL);
    }

    /// # Panics
    /// If no executor is running.
    #[must_use]
    pub fn executor_pid(&self, number: usize) -> u32 {
        let is_executor = |pid: &u32| {
            // The kernel truncates the process name `minijob executor` to 15 bytes.
            std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|comm| comm == "minijob executo\n")
        };
        let executor = process::mentioning(&self.agent_dir(number)).into_iter().find(is_executor);
        executor.expect("the executor is running")
    }

    /// Kills the agent, executor and tasks of a node, to simulate a host failure.
    pub fn kill_node(&mut self, number: usize) {
        self.kill_agent(number);
        process::kill_mentioning(&self.agent_dir(number));
    }

    /// Runs a CLI command against this cluster.
    #[must_use]
    pub fn run(&self, args: &[&str]) -> CommandOutput {
        self.command(args).output().expect("the program runs").into()
    }

    /// Builds a CLI command that targets this cluster.
    #[must_use]
    pub fn command(&self, args: &[&str]) -> std::process::Command {
        let mut command = clean_command(args);
        command.env("MINIJOB_ADDR", format!("http://{}", self.addr)).env("MINIJOB_TOKEN", self.token());
        command.current_dir(self.dir.path());
        command
    }

    /// Submits a job file without waiting for the job to start.
    ///
    /// # Panics
    /// If the job is rejected.
    pub fn submit(&self, text: &str) -> CommandOutput {
        let output = self.submit_with(text, &["--detach"]);
        assert_eq!(output.code, 0, "refused: {output:?}");
        output
    }

    /// Submits a job file with extra flags.
    #[must_use]
    pub fn submit_with(&self, text: &str, flags: &[&str]) -> CommandOutput {
        let mut args = vec!["run", "-"];
        args.extend(flags);
        let command = self.command(&args);
        run_with_stdin(command, text)
    }

    /// Returns the output of `minijob status JOB --json`, or a description of the failure.
    pub fn status(&self, job: &str) -> Result<Value, String> {
        let output = self.run(&["status", job, "--json"]);
        if output.code == 0 { Ok(output.json()) } else { Err(format!("{output:?}")) }
    }

    /// Waits until the job's status satisfies the condition, and returns that status.
    pub fn wait_job(&self, job: &str, description: &str, condition: impl Fn(&Value) -> bool) -> Value {
        self.wait_job_within(DEFAULT_TIMEOUT, job, description, condition)
    }

    /// Like [`Self::wait_job`], with a custom timeout.
    pub fn wait_job_within(
        &self,
        timeout: Duration,
        job: &str,
        description: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        // A blocking read returns as soon as the state changes. Its limit is short because health also changes with time alone.
        let mut query = String::new();
        until(timeout, description, || {
            let status = self.http(&format!("/v1/jobs/{job}{}", std::mem::take(&mut query)))?;
            let revision = status["revision"].as_u64().ok_or_else(|| status.to_string())?;
            query = format!("?wait=200ms&revision={revision}");
            if condition(&status) { Ok(status) } else { Err(status.to_string()) }
        })
    }

    /// Waits until all allocations of a stopped job are terminal. The job's health alone is not enough,
    /// because it changes to `stopped` immediately.
    pub fn wait_ended(&self, timeout: Duration, job: &str) {
        self.wait_job_within(timeout, job, "all allocations are terminal", |status| {
            status["health"] == "stopped" && live(status).count() == 0
        });
    }

    /// Waits until exactly the given number of nodes are up.
    pub fn wait_for_nodes(&self, count: usize) {
        until(DEFAULT_TIMEOUT, "agents have registered", || {
            let nodes = self.http("/v1/nodes")?;
            let up = nodes["items"]
                .as_array()
                .map_or(0, |nodes| nodes.iter().filter(|node| node["liveness"] == "up").count());
            if up == count { Ok(()) } else { Err(nodes.to_string()) }
        });
    }

    /// Reads a JSON document from the HTTP API. An error document is returned like any other.
    pub fn http(&self, path: &str) -> Result<Value, String> {
        let response =
            crate::http::request(&self.addr, &format!("GET {path}"), &self.token(), "", DEFAULT_TIMEOUT);
        let body = response.map_err(|error| error.to_string())?.body;
        serde_json::from_str(&body).map_err(|_| body)
    }

    /// Returns the logs of the server and the agents, for diagnosing a failed test.
    #[must_use]
    pub fn logs(&self) -> String {
        let server = self.server.as_ref().map(|server| format!("== server\n{}", server.logs()));
        let agents = self.agents.iter().flatten().map(|agent| format!("== agent\n{}", agent.logs()));
        server.into_iter().chain(agents).collect::<Vec<_>>().join("\n")
    }

    /// Runs a shell script as a service, waits until all allocations are running, and returns their PIDs.
    pub fn serve(&self, name: &str, count: u32, script: &str) -> Vec<u32> {
        self.submit(&job::shell(name, count, script));
        let status = self.wait_job(name, "all allocations are running", |status| status["running"] == count);
        pids(&status)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
        self.kill_server(Signal::SIGKILL);
        for number in 0..self.agents.len() {
            self.kill_agent(number);
        }
        process::kill_mentioning(self.dir.path());
        // A killed agent leaves its secrets in memory-backed storage.
        let allocs =
            (0..self.agents.len()).filter_map(|number| self.agent_dir(number).join("allocs").read_dir().ok());
        for dir in
            allocs.flatten().flatten().filter_map(|alloc| alloc.path().join("secrets").read_link().ok())
        {
            remove_secrets(&dir);
        }
    }
}

/// Makes the processes that start from now on see a new boot. Must be called in [`crate::disk::with_own_mounts`].
///
/// # Panics
/// If the boot ID cannot be replaced.
pub fn change_boot_id(dir: &Path) {
    let (boot_id, nothing) = (dir.join("boot_id"), None::<&str>);
    std::fs::write(&boot_id, "00000000-0000-4000-8000-000000000002\n").expect("write the boot ID");
    nix::mount::mount(
        Some(&boot_id),
        "/proc/sys/kernel/random/boot_id",
        nothing,
        nix::mount::MsFlags::MS_BIND,
        nothing,
    )
    .expect("replace the boot ID");
}

/// Removes the memory-backed directory of an allocation and its mounts, as a reboot does.
pub fn remove_secrets(dir: &Path) {
    let tasks = dir.read_dir().into_iter().flatten().flatten();
    for entry in tasks.flat_map(|task| task.path().read_dir()).flatten().flatten() {
        let _ = nix::mount::umount2(&entry.path(), nix::mount::MntFlags::MNT_DETACH);
    }
    let _ = std::fs::remove_dir_all(dir);
}

/// Returns the sorted PIDs of a job's running tasks.
#[must_use]
pub fn pids(status: &Value) -> Vec<u32> {
    let mut pids: Vec<u32> = live(status)
        .flat_map(|alloc| alloc["tasks"].as_array().into_iter().flatten())
        .filter_map(|task| task["pid"].as_u64())
        .map(|pid| pid as u32)
        .collect();
    pids.sort_unstable();
    pids
}

/// Returns the non-terminal allocations in a job status.
pub fn live(status: &Value) -> impl Iterator<Item = &Value> {
    let ended =
        |alloc: &&Value| ["complete", "failed", "stopped"].iter().any(|state| alloc["state"] == *state);
    status["allocs"].as_array().into_iter().flatten().filter(move |alloc| !ended(alloc))
}
