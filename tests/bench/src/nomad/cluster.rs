//! Three servers and three agents of one product, in a temporary directory.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, umount2};
use serde_json::Value;
use support::process;

use crate::task::Task;
use crate::{Result, wait};

/// Each host has one server and one agent.
pub(super) const HOSTS: usize = 3;
const START_TIMEOUT: Duration = Duration::from_secs(120);
const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// The directories and loopback ports of a cluster.
pub(super) struct Layout {
    pub(super) dir: PathBuf,
    /// Four free ports per host.
    pub(super) ports: [[u16; 4]; HOSTS],
    /// The address of each host's Consul agent, if services are registered.
    pub(super) consul: Option<[String; HOSTS]>,
}

impl Layout {
    pub(super) fn server_dir(&self, host: usize) -> PathBuf {
        self.dir.join(format!("server{host}"))
    }

    pub(super) fn agent_dir(&self, host: usize) -> PathBuf {
        self.dir.join(format!("agent{host}"))
    }

    /// Returns the IP address of a host's services. Separate addresses let all hosts use the same static port.
    pub(super) fn service_ip(host: usize) -> String {
        format!("127.0.0.{}", host + 2)
    }

    /// Returns one address per host, using the port at `index`.
    pub(super) fn addresses(&self, index: usize) -> [String; HOSTS] {
        self.ports.map(|ports| format!("127.0.0.1:{}", ports[index]))
    }
}

/// How to run and query a scheduler.
pub(super) trait Product {
    fn program(&self) -> &Path;
    fn server(&self, layout: &Layout, host: usize) -> Result<Command>;
    fn agent(&self, layout: &Layout, host: usize) -> Result<Command>;
    /// Returns a CLI command that is configured for the cluster.
    fn cli(&self, layout: &Layout) -> Result<Command>;
    /// Writes the file of a service job, and returns the CLI arguments that submit it without waiting.
    fn job(&self, layout: &Layout, name: &str, count: usize, script: &Path) -> Result<Vec<String>>;
    fn ready_nodes(&self, cluster: &Cluster) -> Result<usize>;
    /// Returns the index of the leader's host, once all servers are voters.
    fn leader(&self, cluster: &Cluster) -> Result<usize>;
}

/// A running cluster. Dropping it removes its processes, mounts, cgroups and files.
pub(super) struct Cluster<'a> {
    pub(super) product: &'a dyn Product,
    pub(super) layout: Layout,
    pub(super) task: Task,
    servers: Vec<Child>,
    agents: Vec<Child>,
    jobs: usize,
    /// The cgroups to remove at the end, relative to the root of a hierarchy.
    cgroups: BTreeSet<PathBuf>,
    _dir: tempfile::TempDir,
}

impl<'a> Cluster<'a> {
    /// Starts the daemons and waits until there is a leader and all nodes are ready.
    pub(super) fn start(product: &'a dyn Product, consul: Option<[String; HOSTS]>) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("minijob-bench-").tempdir()?;
        // Tasks may run as another user.
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755))?;
        let layout = Layout { dir: dir.path().to_owned(), ports: free_ports()?, consul };
        let task = Task::create(dir.path())?;
        // Nomad's cgroups have fixed names. They are left alone if another Nomad has created them.
        let is_unused = |name: &PathBuf| hierarchies().all(|root| !root.join(name).exists());
        let cgroups = ["nomad", "nomad.slice"].map(PathBuf::from).into_iter().filter(is_unused).collect();
        let mut cluster = Self {
            product,
            layout,
            task,
            servers: Vec::new(),
            agents: Vec::new(),
            jobs: 0,
            cgroups,
            _dir: dir,
        };
        cluster.start_daemons().map_err(|error| cluster.with_logs(&*error))?;
        Ok(cluster)
    }

    fn start_daemons(&mut self) -> Result<()> {
        for host in 0..HOSTS {
            let command = self.product.server(&self.layout, host)?;
            self.servers.push(spawn(command, &self.layout.server_dir(host))?);
        }
        wait::until(START_TIMEOUT, || self.leader())?;
        for host in 0..HOSTS {
            let command = self.product.agent(&self.layout, host)?;
            self.agents.push(spawn(command, &self.layout.agent_dir(host))?);
        }
        wait::until(START_TIMEOUT, || match self.product.ready_nodes(self)? {
            HOSTS => Ok(()),
            ready => Err(format!("{ready} of {HOSTS} nodes are ready").into()),
        })
    }

    /// Runs a CLI command and returns its standard output.
    pub(super) fn cli(&self, args: &[impl AsRef<std::ffi::OsStr>]) -> Result<String> {
        output(self.product.cli(&self.layout)?.args(args))
    }

    pub(super) fn cli_json(&self, args: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&self.cli(args)?)?)
    }

    /// Submits a new job with `count` tasks, and returns the time at which the CLI was started.
    pub(super) fn submit(&mut self, count: usize) -> Result<Instant> {
        self.jobs += 1;
        let args =
            self.product.job(&self.layout, &format!("job-{}", self.jobs), count, self.task.script())?;
        let start = Instant::now();
        self.cli(&args)?;
        Ok(start)
    }

    pub(super) fn leader(&self) -> Result<usize> {
        self.product.leader(self)
    }

    pub(super) fn server_pid(&self, host: usize) -> u32 {
        self.servers[host].id()
    }

    pub(super) fn agent_pid(&self, host: usize) -> u32 {
        self.agents[host].id()
    }

    /// Returns the daemons, their helper processes and the tasks.
    pub(super) fn processes(&self) -> Vec<u32> {
        process::mentioning(&self.layout.dir)
    }

    /// Returns one agent, its helper processes and its tasks.
    pub(super) fn node_processes(&self, host: usize) -> Vec<u32> {
        process::mentioning(&self.layout.agent_dir(host))
    }

    pub(super) fn kill_server(&mut self, host: usize) {
        kill(&mut self.servers[host]);
    }

    /// Kills the agent first, so that it cannot report the exit of its tasks.
    pub(super) fn kill_node(&mut self, host: usize) {
        kill(&mut self.agents[host]);
        self.cgroups.extend(self.node_processes(host).into_iter().filter_map(minijob_cgroup));
        process::kill_mentioning(&self.layout.agent_dir(host));
    }

    /// Returns the error message followed by the end of each daemon's log.
    pub(super) fn with_logs(&self, error: &dyn std::error::Error) -> String {
        let mut message = format!("{}: {error}", self.product.program().display());
        if wait::is_interrupted() {
            return message;
        }
        for dir in (0..HOSTS).flat_map(|host| [self.layout.server_dir(host), self.layout.agent_dir(host)]) {
            let log = fs::read_to_string(dir.join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            message +=
                &format!("\n== {}\n{}", dir.display(), lines[lines.len().saturating_sub(10)..].join("\n"));
        }
        message
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        self.servers.iter_mut().for_each(kill);
        (0..self.agents.len()).for_each(|host| self.kill_node(host));
        process::kill_mentioning(&self.layout.dir);
        // As root, Nomad mounts a tmpfs for the secrets of each task.
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let mounts = mounts.lines().rev().filter_map(|line| line.split(' ').nth(1)).map(Path::new);
        for mount in mounts.filter(|mount| mount.starts_with(&self.layout.dir)) {
            umount2(mount, MntFlags::MNT_DETACH).ok();
        }
        for root in hierarchies() {
            self.cgroups.iter().for_each(|cgroup| remove_cgroup(&root.join(cgroup)));
        }
    }
}

/// Returns a command that does not inherit the caller's `MINIJOB_*`, `NOMAD_*` or proxy settings.
pub(super) fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).stdin(Stdio::null());
    command
}

/// Runs a command and returns its standard output. A nonzero exit code is an error.
pub(super) fn output(command: &mut Command) -> Result<String> {
    let output = command.output().map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    if !output.status.success() {
        let args: Vec<_> = command.get_args().collect();
        return Err(format!("{args:?} failed: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Starts a daemon. Its descendants inherit `dir` as their working directory or `TMPDIR`, which is how they are found later.
fn spawn(mut command: Command, dir: &Path) -> Result<Child> {
    fs::create_dir_all(dir)?;
    let log = File::create(dir.join("log"))?;
    Ok(command.current_dir(dir).env("TMPDIR", dir).stdout(log.try_clone()?).stderr(log).spawn()?)
}

fn kill(daemon: &mut Child) {
    daemon.kill().ok();
    daemon.wait().ok();
}

fn free_ports() -> Result<[[u16; 4]; HOSTS]> {
    let mut ports = [[0; 4]; HOSTS];
    // All listeners stay open until the end, so that the ports differ.
    let mut listeners = Vec::new();
    for port in ports.as_flattened_mut() {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        *port = listener.local_addr()?.port();
        listeners.push(listener);
    }
    Ok(ports)
}

/// Returns the possible roots of cgroup hierarchies: the v2 root and the v1 mounts below it.
fn hierarchies() -> impl Iterator<Item = PathBuf> {
    subdirectories(Path::new(CGROUP_ROOT)).chain([PathBuf::from(CGROUP_ROOT)])
}

/// Returns the first two levels of the cgroup path for a process below the cgroup of a minijob agent, unless this process is in the same cgroup.
fn minijob_cgroup(pid: u32) -> Option<PathBuf> {
    let of = |pid: u32| {
        let text = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
        let path =
            text.lines().filter_map(|line| line.split_once(":/")).find(|it| it.1.starts_with("minijob"))?;
        Some(path.1.split('/').take(2).collect::<PathBuf>())
    };
    of(pid).filter(|cgroup| Some(cgroup) != of(std::process::id()).as_ref())
}

/// Removes a tree of cgroups. The kernel refuses to remove a cgroup that has processes.
fn remove_cgroup(dir: &Path) {
    subdirectories(dir).for_each(|child| remove_cgroup(&child));
    fs::remove_dir(dir).ok();
}

fn subdirectories(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).filter(|path| path.is_dir())
}
