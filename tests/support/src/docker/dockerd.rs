//! Manages a `dockerd` process, its data directory and its namespaces.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::namespaces::Namespaces;
use crate::process::{is_alive, signal};

/// Time allowed for `dockerd` to respond. It restores all containers first.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Dockerd {
    pub(super) has_containerd_store: bool,
    // Must be cleaned up before `namespaces`, whose destructor waits until all processes have exited.
    daemon: Mutex<Option<Child>>,
    pub(super) dir: PathBuf,
    group: String,
    flags: Vec<String>,
    env: Vec<(String, String)>,
    pub(super) namespaces: Namespaces,
}

impl Dockerd {
    /// Creates the data directory and the namespaces.
    ///
    /// # Errors
    /// If the user is not root, or either cannot be created.
    pub(super) fn new(flags: &[&str], env: &[(&str, String)]) -> Result<Self, String> {
        if !nix::unistd::geteuid().is_root() {
            return Err("starting dockerd needs root".to_owned());
        }
        let dir = tempfile::Builder::new()
            .prefix("minijob-engine-")
            .tempdir()
            .map_err(|error| error.to_string())?;
        // The namespace helper removes the directory, even if this process is killed.
        let dir = dir.keep();
        let group = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let namespaces = Namespaces::new(&dir, &group)?;
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let env = env.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        Ok(Self { has_containerd_store: false, daemon: Mutex::new(None), dir, group, flags, env, namespaces })
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.dir.join("sock")
    }

    /// Starts `dockerd` if it is not running, and waits until it responds.
    pub(super) fn ensure_running(&self, ping: impl Fn() -> Result<(), String>) -> Result<(), String> {
        let mut daemon = self.daemon.lock().expect("no holder panics");
        if daemon.is_none() {
            *daemon = Some(self.spawn()?);
        }
        let daemon = daemon.as_mut().expect("it was just started");
        let start = Instant::now();
        while let Err(error) = ping() {
            let exit_status = daemon.try_wait().ok().flatten();
            if exit_status.is_some() || start.elapsed() > STARTUP_TIMEOUT {
                let log = std::fs::read_to_string(self.dir.join("log")).unwrap_or_default();
                let last: Vec<&str> = log.lines().rev().take(5).collect();
                return Err(format!(
                    "dockerd does not respond ({error}, {exit_status:?}); last log lines, newest first: {last:#?}"
                ));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    fn spawn(&self) -> Result<Child, String> {
        let (program, configuration) = match self.has_containerd_store {
            true => (crate::paths::peer("dockerd-26"), r#"{"features": {"containerd-snapshotter": true}}"#),
            false => ("dockerd".into(), "{}"),
        };
        let mut command = self.namespaces.command(&program);
        // Without an explicit configuration file, `dockerd` would read the host's.
        std::fs::write(self.dir.join("conf.json"), configuration).map_err(|error| error.to_string())?;
        for (flag, name) in [
            ("--data-root", "data"),
            ("--exec-root", "exec"),
            ("--pidfile", "pid"),
            ("--config-file", "conf.json"),
        ] {
            command.arg(flag).arg(self.dir.join(name));
        }
        command.arg("--host").arg(format!("unix://{}", self.socket().display()));
        // Otherwise `dockerd` could ask the host's systemd for cgroups, which a test cannot clean up.
        command.args(["--exec-opt", "native.cgroupdriver=cgroupfs"]);
        command.args(["--cgroup-parent", &format!("/{}", self.group)]).args(&self.flags);
        let log = File::options().create(true).append(true).open(self.dir.join("log"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.map_err(|error| error.to_string())?);
        command.envs(self.env.iter().cloned()).spawn().map_err(|error| format!("nsenter: {error}"))
    }

    pub(super) fn freeze(&self) {
        signal(
            self.daemon.lock().expect("no holder panics").as_ref().expect("it runs").id(),
            Signal::SIGSTOP,
        );
    }

    /// Signals `dockerd` and waits until its containerd has exited too. Then removes containerd's PID file,
    /// because the next `dockerd` would mistake an unreaped containerd for a running one.
    pub(super) fn terminate(&self, with: Signal) {
        let Some(mut daemon) = self.daemon.lock().expect("no holder panics").take() else { return };
        signal(daemon.id(), with);
        daemon.wait().ok();
        let file = self.dir.join("exec/containerd/containerd.pid");
        let pid = std::fs::read_to_string(&file).ok().and_then(|pid| pid.trim().parse().ok());
        while pid.is_some_and(is_alive) {
            std::thread::sleep(Duration::from_millis(5));
        }
        std::fs::remove_file(file).ok();
    }
}

impl Drop for Dockerd {
    fn drop(&mut self) {
        if let Some(daemon) = self.daemon.get_mut().ok().and_then(Option::as_mut) {
            daemon.kill().ok();
            daemon.wait().ok();
        }
    }
}
