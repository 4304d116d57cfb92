//! An engine that was started here, with all that belongs to it.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::hold::Hold;
use crate::process::{is_alive, signal};

/// Until an engine answers: it looks at all containers first.
const ANSWERS_WITHIN: Duration = Duration::from_secs(60);

pub(super) struct Own {
    // Before the hold: that waits until all is gone.
    daemon: Mutex<Option<Child>>,
    pub(super) dir: PathBuf,
    group: String,
    flags: Vec<String>,
    env: Vec<(String, String)>,
    pub(super) hold: Hold,
}

impl Own {
    /// Makes its directory and its network.
    ///
    /// # Errors
    /// When this user may not.
    pub(super) fn new(flags: &[&str], env: &[(&str, String)]) -> Result<Self, String> {
        if !nix::unistd::geteuid().is_root() {
            return Err("only root can start one".to_owned());
        }
        let dir = tempfile::Builder::new()
            .prefix("minijob-engine-")
            .tempdir()
            .map_err(|error| error.to_string())?;
        // The hold removes it, also when this process can not.
        let dir = dir.keep();
        let group = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let hold = Hold::new(&dir, &group)?;
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let env = env.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        Ok(Self { daemon: Mutex::new(None), dir, group, flags, env, hold })
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.dir.join("sock")
    }

    /// Starts it unless it runs, and waits until it answers.
    pub(super) fn begin(&self, ping: impl Fn() -> Result<(), String>) -> Result<(), String> {
        let mut daemon = self.daemon.lock().expect("no holder panics");
        if daemon.is_none() {
            *daemon = Some(self.spawn()?);
        }
        let daemon = daemon.as_mut().expect("it was just started");
        let begun = Instant::now();
        while let Err(error) = ping() {
            let ended = daemon.try_wait().ok().flatten();
            if ended.is_some() || begun.elapsed() > ANSWERS_WITHIN {
                let log = std::fs::read_to_string(self.dir.join("log")).unwrap_or_default();
                let last: Vec<&str> = log.lines().rev().take(5).collect();
                return Err(format!(
                    "dockerd does not answer ({error}, {ended:?}); it said, the last first: {last:#?}"
                ));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    fn spawn(&self) -> Result<Child, String> {
        let mut command = self.hold.command("dockerd");
        // Without one it reads the file of this machine's own engine.
        std::fs::write(self.dir.join("conf.json"), "{}").map_err(|error| error.to_string())?;
        for (flag, name) in [
            ("--data-root", "data"),
            ("--exec-root", "exec"),
            ("--pidfile", "pid"),
            ("--config-file", "conf.json"),
        ] {
            command.arg(flag).arg(self.dir.join(name));
        }
        command.arg("--host").arg(format!("unix://{}", self.socket().display()));
        command.args(["--cgroup-parent", &format!("/{}", self.group)]).args(&self.flags);
        let log = File::options().create(true).append(true).open(self.dir.join("log"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.map_err(|error| error.to_string())?);
        command.envs(self.env.iter().cloned()).spawn().map_err(|error| format!("nsenter: {error}"))
    }

    /// Ends it with a signal, and waits until its containerd is dead as well. Until process 1 has reaped that the next engine would take it
    /// to run.
    pub(super) fn end(&self, with: Signal) {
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

impl Drop for Own {
    fn drop(&mut self) {
        if let Some(daemon) = self.daemon.get_mut().ok().and_then(Option::as_mut) {
            daemon.kill().ok();
            daemon.wait().ok();
        }
    }
}
