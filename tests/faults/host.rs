//! A simulated host: a network namespace with an address, a directory, and optionally a server and an agent.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use support::command::clean_command;
use support::daemon::Daemon;
use support::process;

use crate::net::{DelayQueue, Filter, Netns, address};

/// The listen port of every server.
pub(crate) const PORT: u16 = 4650;

/// A simulated host. Host 0 runs server `s0` and agent `n0`, and so on.
pub(crate) struct Host {
    number: usize,
    dir: PathBuf,
    pub(crate) netns: Netns,
    pub(crate) filter: Filter,
    pub(crate) delay_queue: Option<DelayQueue>,
    pub(crate) server: Option<Daemon>,
    pub(crate) agent: Option<Daemon>,
    /// Extra environment variables for the daemons.
    pub(crate) environment: Vec<(String, String)>,
    /// The binary for the server and the agent, or `None` for the binary under test.
    pub(crate) program: Option<PathBuf>,
    /// The logs of daemons that have been killed.
    past_logs: String,
}

impl Host {
    pub(crate) fn new(number: usize, dir: &Path, netns: Netns) -> Self {
        let dir = dir.join(format!("m{number}"));
        std::fs::create_dir(&dir).expect("a directory");
        let host = Self {
            number,
            dir,
            netns,
            filter: Filter::default(),
            delay_queue: None,
            server: None,
            agent: None,
            environment: Vec::new(),
            program: None,
            past_logs: String::new(),
        };
        host.reset_boot_id();
        host
    }

    pub(crate) fn address(&self) -> String {
        address(self.number + 1)
    }

    pub(crate) fn server_address(&self) -> String {
        format!("{}:{PORT}", self.address())
    }

    pub(crate) fn node(&self) -> String {
        format!("n{}", self.number)
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn server_dir(&self) -> PathBuf {
        self.dir.join("server")
    }

    pub(crate) fn start_server(&mut self, flags: &[String]) {
        let (dir, name, listen) =
            (self.server_dir().display().to_string(), format!("s{}", self.number), self.server_address());
        let mut args = vec!["server", "--listen", &listen, "--data-dir", &dir, "--name", &name];
        args.extend(flags.iter().map(String::as_str));
        let command = self.command(self.minijob(&args));
        self.server = Some(Daemon::spawn(self.netns.enter(&command)));
    }

    /// Starts the agent with the given server addresses.
    pub(crate) fn start_agent(&mut self, servers: &str, environment: &[(&str, String)]) {
        let (dir, name) = (self.dir.join("agent").display().to_string(), self.node());
        let args = ["agent", "--servers", servers, "--data-dir", &dir, "--name", &name];
        let mut command = self.command(with_boot_id(&self.dir.join("boot"), &self.minijob(&args)));
        command.envs(environment.iter().map(|(name, value)| (name, value)));
        self.agent = Some(Daemon::spawn(self.netns.enter(&command)));
    }

    fn minijob(&self, args: &[&str]) -> Command {
        let command = clean_command(args);
        match &self.program {
            Some(program) => {
                let mut custom = Command::new(program);
                custom.args(args).stdin(Stdio::null());
                with_environment(custom, &command)
            }
            None => command,
        }
    }

    fn command(&self, mut command: Command) -> Command {
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Generates a new boot ID, so that the agent's next start looks like a reboot.
    pub(crate) fn reset_boot_id(&self) {
        let fresh = std::fs::read_to_string("/proc/sys/kernel/random/uuid").expect("read a random UUID");
        std::fs::write(self.dir.join("boot"), fresh).expect("writable");
    }

    /// Applies the current packet filter to the namespace.
    pub(crate) fn apply_filter(&self) {
        self.filter.apply(&self.netns);
    }

    /// Saves the log of a daemon that is about to be killed.
    pub(crate) fn save_log(&mut self, daemon: &Daemon) {
        self.past_logs += &format!("== killed on m{}\n{}\n", self.number, daemon.logs());
    }

    /// Returns the logs of this host's current and earlier daemons.
    pub(crate) fn logs(&self) -> String {
        let section = |prefix: &str, daemon: &Option<Daemon>| {
            let logs =
                daemon.as_ref().map(|daemon| format!("== {prefix}{}\n{}\n", self.number, daemon.logs()));
            logs.unwrap_or_default()
        };
        format!("{}{}{}", self.past_logs, section("s", &self.server), section("n", &self.agent))
    }

    /// Returns the subset of `pids` that is running on this host.
    pub(crate) fn local_pids(&self, pids: &[u32]) -> Vec<u32> {
        let mine = self.netns.pids();
        pids.iter().copied().filter(|pid| mine.contains(pid) && process::is_alive(*pid)).collect()
    }
}

/// Wraps a command in a mount namespace in which the file `boot` replaces the kernel's boot ID.
fn with_boot_id(boot: &Path, command: &Command) -> Command {
    let script = "mount --bind \"$0\" /proc/sys/kernel/random/boot_id && exec \"$@\"";
    let mut wrapped = Command::new("unshare");
    wrapped.args(["--mount", "--", "/bin/sh", "-c", script]).arg(boot);
    wrapped.arg(command.get_program()).args(command.get_args());
    with_environment(wrapped, command)
}

/// Copies the environment changes of `from` to `to`.
fn with_environment(mut to: Command, from: &Command) -> Command {
    for (name, value) in from.get_envs() {
        match value {
            Some(value) => to.env(name, value),
            None => to.env_remove(name),
        };
    }
    to
}
