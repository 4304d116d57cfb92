//! Keeps one network process or ingress process with the current settings running, and reports its problems.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use network::control::{self, Settings, Started};
use network::tick;
use proto::catalog::{Catalog, FLAPPING_LINK, UNREACHABLE_PREFIX};
use proto::ids::AllocId;
use proto::model::{Protocol, Route};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{timeout, timeout_at};

use super::link::{Inputs, Link, Process};
use crate::node::problems::{Conditions, Problem, Scoped};
use crate::node::sockets;

/// The file in the control directory to which network processes write their log.
const LOG: &str = "log";

const START_TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_BACKOFF: Duration = Duration::from_millis(10);
const BACKOFF_FACTOR: u32 = 4;
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// A process that has run this long ends a crash loop.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// This many failures in a row are a crash loop.
const CRASH_LOOP: u32 = 3;

/// How often the problems of the processes are copied to the node conditions.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The delay before a flapping peer link becomes a node condition. It is short because the link has already
/// failed repeatedly, but lets the servers notice a lost node first.
const FLAPPING_DELAY: Duration = Duration::from_secs(5);

/// The variables that a network process does not inherit.
const SECRET_VARIABLES: [&str; 2] = ["MINIJOB_TOKEN", "MINIJOB_JOIN_TOKEN"];

/// The settings of the running process, or the reason why there is none.
pub type Status = Result<Settings, String>;

pub struct Supervisor {
    settings: Settings,
    inputs: Inputs,
    conditions: Conditions,
    status: watch::Sender<Option<Status>>,
    links: JoinSet<()>,
    /// The processes that accept connections or are about to.
    processes: Vec<Process>,
    problems: BTreeMap<String, Scoped>,
    /// The ports of the TCP routes that cannot be opened, each with its node condition.
    blocked_ports: BTreeMap<u16, Scoped>,
}

impl Supervisor {
    #[must_use]
    pub fn new(settings: Settings, inputs: Inputs, conditions: Conditions) -> Self {
        Self {
            settings,
            inputs,
            conditions,
            status: watch::Sender::default(),
            links: JoinSet::new(),
            processes: Vec::new(),
            problems: BTreeMap::new(),
            blocked_ports: BTreeMap::new(),
        }
    }

    /// Subscribes to the status, which is `None` until the first start has succeeded or failed.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<Option<Status>> {
        self.status.subscribe()
    }

    /// Runs until the future is dropped, which leaves the processes running.
    pub async fn run(mut self) -> ! {
        let directory = self.settings.directory();
        self.attach_running(&directory).await;

        let kind = self.settings.kind();
        let log = directory.join(LOG);
        let fault = self.conditions.scoped(format!("{kind} process"));
        let purpose = if self.is_ingress() { "serves routes" } else { "provides service names" };
        // If service names have never worked on this node, a failed start raises no node condition. Only the
        // status gives the reason.
        let mut is_expected_to_run = self.is_ingress() || !self.processes.is_empty();
        let mut failures = 0u32;
        loop {
            self.settings.tcp_ports = self.available_ports().await;
            let started = self.ensure_running(&directory).await;
            self.publish_status(&started);

            let cause = match started {
                Ok(Process { retired, .. }) => {
                    is_expected_to_run = true;
                    if retired.run_until_cancelled(self.report_for(STABLE_AFTER)).await == Some(true) {
                        fault.set(None);
                        failures = 0;
                        retired.run_until_cancelled(self.report()).await;
                    }
                    if !retired.is_cancelled() {
                        // The ports have changed, which needs a successor.
                        continue;
                    }
                    tracing::warn!("restarting the {kind} process, which has exited; see {}", log.display());
                    format!("keeps exiting; see {}", log.display())
                }
                Err(cause) => format!("cannot start: {cause}"),
            };

            failures = failures.saturating_add(1);
            if failures >= CRASH_LOOP && is_expected_to_run {
                let problem = Problem::new(format!("the process that {purpose} {cause}"));
                fault.set(Some(problem.affecting(self.affected()).after(Duration::ZERO)));
            }

            let backoff = FIRST_BACKOFF.saturating_mul(BACKOFF_FACTOR.saturating_pow(failures - 1));
            self.report_for(backoff.min(MAX_BACKOFF)).await;
        }
    }

    const fn is_ingress(&self) -> bool {
        self.settings.ingress.is_some()
    }

    /// Takes over the processes that an earlier agent has started.
    async fn attach_running(&mut self, directory: &Path) {
        for socket in control::sockets(directory) {
            // After an error, the process has exited or has been killed.
            if let Ok(link) = Link::attach(socket, &self.inputs.allocs).await {
                self.add(link);
            }
        }
    }

    fn publish_status(&self, started: &Result<Process, String>) {
        let status: Status = match self.processes.last() {
            // After a failed upgrade, this is the previous process, which continues.
            Some(running) => Ok(running.settings.clone()),
            None => started.clone().map(|process| process.settings),
        };
        self.status.send_if_modified(|current| current.replace(status.clone()) != Some(status));
    }

    fn add(&mut self, link: Link) {
        self.processes.push(link.process.clone());
        self.links.spawn(link.run(self.inputs.clone()));
        self.forget_retired();
    }

    fn forget_retired(&mut self) {
        self.processes.retain(|process| !process.retired.is_cancelled());
        while self.links.try_join_next().is_some() {}
    }

    /// Returns the process with the current settings, and starts it if necessary.
    async fn ensure_running(&mut self, directory: &Path) -> Result<Process, String> {
        self.forget_retired();
        if let Some(current) = self.processes.iter().find(|process| process.settings == self.settings) {
            return Ok(current.clone());
        }

        let started = timeout(START_TIMEOUT, spawn(&self.settings, directory)).await;
        let pid = started.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| error.to_string())?;
        let link = Link::attach(directory.join(control::socket_name(pid)), &self.inputs.allocs).await;
        let link = link.map_err(|error| error.to_string())?;
        tracing::info!(pid, "started the {} process", self.settings.kind());

        let process = link.process.clone();
        self.add(link);
        Ok(process)
    }

    /// Returns the ports of the TCP routes that a new process can get, and raises a condition for each other one. A port
    /// that another program has must not keep the ingress from starting.
    async fn available_ports(&mut self) -> BTreeSet<u16> {
        let Some(addresses) = self.settings.ingress else { return BTreeSet::new() };
        let Some(config) = self.inputs.catalog.watch().borrow().ingress().cloned() else {
            // The ingress was disabled, and needs no successor.
            return self.settings.tcp_ports.clone();
        };
        let mut ports: BTreeSet<u16> = config.routes.iter().filter_map(|entry| entry.route.tcp).collect();

        let mut blocked = BTreeMap::new();
        self.forget_retired();
        for port in ports.clone() {
            let is_open = self.processes.iter().any(|process| process.settings.tcp_ports.contains(&port));
            if !is_open && let Err(failure) = network::process::try_port((addresses.http.ip(), port).into()) {
                ports.remove(&port);
                blocked.insert(port, failure);
            }
        }

        self.blocked_ports.retain(|port, _| blocked.contains_key(port));
        blocked.retain(|port, _| !self.blocked_ports.contains_key(port));
        for (port, failure) in blocked {
            let cause = match failure {
                Started::Failed(cause) => cause,
                _ => format!("TCP port {port} is in use{}", describe_holder(port).await),
            };
            let problem = Problem::new(format!("{cause}; free it, or give the route another port"));
            let condition = self.conditions.scoped(Route::blocked_port_condition(port));
            condition.set(Some(problem.after(Duration::ZERO)));
            self.blocked_ports.insert(port, condition);
        }
        ports
    }

    /// Like [`Self::report`], for at most `duration`. Returns whether all that time has passed.
    async fn report_for(&mut self, duration: Duration) -> bool {
        timeout(duration, self.report()).await.is_err()
    }

    /// Service names concern all allocations of the node, and the ingress none in particular.
    fn affected(&self) -> Vec<AllocId> {
        if self.is_ingress() { Vec::new() } else { self.inputs.allocs.ids() }
    }

    /// Returns the node condition for a problem. Both kinds of process may have a problem of the same name.
    fn condition_name(&self, problem: &str) -> String {
        if self.is_ingress() { format!("ingress: {problem}") } else { problem.to_owned() }
    }

    /// Returns false for a peer that becomes unreachable while the agent has no session. The catalog may then list dead
    /// nodes as alive, or this node may be the one that is cut off.
    fn may_report(&self, problem: &str) -> bool {
        if !problem.starts_with(UNREACHABLE_PREFIX) || (self.inputs.has_session)() {
            return true;
        }

        // An earlier report stays, or the peer's services would be healthy again after each change of leader.
        let name = self.condition_name(problem);
        self.conditions.reported().borrow().iter().any(|condition| condition.name == name)
    }

    /// Reports the problems of the processes as node conditions. Returns when the ports of the TCP routes change.
    async fn report(&mut self) {
        let mut catalog = self.inputs.catalog.watch();
        while self.available_ports().await == self.settings.tcp_ports {
            self.forget_retired();

            let mut current: BTreeMap<String, String> =
                self.processes.iter().flat_map(|process| process.problems.borrow().clone()).collect();
            current.retain(|name, _| self.may_report(name));

            self.problems.retain(|name, _| current.contains_key(name));
            for (name, message) in current {
                let mut problem = Problem::new(&message).affecting(self.affected());
                if message.contains(FLAPPING_LINK) {
                    problem = problem.after(FLAPPING_DELAY);
                }

                let condition = self.condition_name(&name);
                let scoped = || self.conditions.scoped(condition);
                self.problems.entry(name).or_insert_with(scoped).set(Some(problem));
            }

            let config = catalog.borrow().ingress().cloned();
            let has_new_routes =
                |catalog: &Catalog| catalog.ingress().map(Arc::as_ptr) != config.as_ref().map(Arc::as_ptr);
            // The timeout is the normal end.
            timeout_at(tick::next(REPORT_INTERVAL), catalog.wait_for(has_new_routes)).await.ok();
        }
    }
}

/// Ends the processes that have their control sockets in `directory`.
pub async fn end_processes(directory: &Path) {
    for socket in control::sockets(directory) {
        if let Ok(link) = Link::attach(socket, &Default::default()).await {
            link.quit().await;
        }
    }
}

/// Ends the ingress processes and the network processes of a data directory.
pub async fn shut_down(data_dir: &Path) {
    end_processes(&data_dir.join(control::INGRESS)).await;
    turn_off(data_dir).await;
}

/// Ends the network processes of a data directory, and removes their firewall rules.
pub async fn turn_off(data_dir: &Path) {
    let directory = data_dir.join(control::NETWORK);
    if !directory.exists() {
        return;
    }

    end_processes(&directory).await;
    // A process that was killed has left its rules behind.
    network::process::remove_unused_rules().await;
    // A directory that remains only makes the next call repeat these steps.
    proto::fs::remove_tree(&directory).ok();
}

/// Starts a network process, and returns its PID once it listens on its control socket.
async fn spawn(settings: &Settings, directory: &Path) -> io::Result<u32> {
    let log = open_log(directory)
        .map_err(|error| io::Error::other(format!("cannot write to {}: {error}", directory.display())))?;

    let mut command = Command::new("/proc/self/exe");
    command.arg0("minijob").args(settings.to_arguments()).current_dir(directory);
    for name in SECRET_VARIABLES {
        command.env_remove(name);
    }
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).spawn()?;

    let exited = || {
        let log = directory.join(LOG);
        io::Error::other(format!("the {} process has exited; see {}", settings.kind(), log.display()))
    };
    let pid = child.id().ok_or_else(exited)?;
    let mut output = child.stdout.take().ok_or_else(exited)?;
    // Reaps the process when it exits.
    tokio::spawn(async move { child.wait().await });

    match control::receive(&mut output).await.map_err(|_| exited())? {
        Started::Listening => Ok(pid),
        Started::PortInUse(port) => Err(io::Error::other(describe_port_in_use(port, settings).await)),
        Started::Failed(message) => Err(io::Error::other(message)),
    }
}

/// Opens the log for appending. Creates the control directory if it is missing.
fn open_log(directory: &Path) -> io::Result<File> {
    if let Err(error) = fs::DirBuilder::new().mode(0o700).create(directory)
        && !directory.is_dir()
    {
        return Err(error);
    }
    File::options().create(true).append(true).open(directory.join(LOG))
}

/// Returns a text such as ` by sshd (PID 7)`, which is empty if the program is unknown.
async fn describe_holder(port: u16) -> String {
    let find = move || sockets::listener(Some(Ipv4Addr::UNSPECIFIED.into()), port, Protocol::Tcp)?.holder();
    let holder = tokio::task::spawn_blocking(find).await.ok().flatten();
    holder.map(|holder| format!(" by {} (PID {})", holder.program, holder.pid)).unwrap_or_default()
}

async fn describe_port_in_use(port: u16, settings: &Settings) -> String {
    let holder = describe_holder(port).await;
    let alternative = match settings.ingress {
        Some(addresses) if addresses.http.port() == port => ", or set `ingress_http` in agent.yml",
        Some(_) if settings.tcp_ports.contains(&port) => "",
        Some(_) => ", or set `ingress_https` in agent.yml",
        None if settings.port == port => ", or set `names_port` in agent.yml",
        None => "",
    };
    format!("TCP port {port} is in use{holder}; free it{alternative}")
}
