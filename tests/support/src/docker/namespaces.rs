//! Separate network and mount namespaces for one Docker daemon. They isolate the daemon from the host's
//! addresses, ports and firewall. Removing them also removes the interfaces and mounts that a killed daemon
//! leaves behind.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sched::{CloneFlags, setns};

/// A helper process that keeps both namespaces alive. It cleans up when the test process exits, even after
/// SIGKILL.
pub(super) struct Namespaces {
    child: Child,
    dir: PathBuf,
    /// The file of the daemon's network namespace.
    net: PathBuf,
}

impl Namespaces {
    /// Creates the namespaces for a daemon that keeps its files in `dir` and its containers below the cgroup
    /// `group`.
    ///
    /// # Errors
    /// If the user lacks permission or the kernel does not support the namespaces.
    pub(super) fn new(dir: &Path, group: &str) -> Result<Self, String> {
        let mut command = Command::new("unshare");
        // With slave propagation, later mounts on the host are visible in the namespace, so containers can
        // use them.
        command.args([
            "--net",
            "--mount",
            "--propagation",
            "slave",
            "bash",
            "-c",
            include_str!("hold.sh"),
            "hold",
        ]);
        command.arg(dir).arg(group);
        let log = File::create(dir.join("hold.log")).map_err(|error| error.to_string())?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let mut child = command.spawn().map_err(|error| format!("unshare: {error}"))?;
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("piped")).read_line(&mut line).ok();
        if line == "ready\n" {
            let net = format!("/proc/{}/ns/net", child.id()).into();
            return Ok(Self { child, dir: dir.to_owned(), net });
        }
        child.wait().ok();
        let error = std::fs::read_to_string(dir.join("hold.log")).unwrap_or_default();
        std::fs::remove_dir_all(dir).ok();
        Err(format!("cannot create the namespaces: {}", error.trim()))
    }

    /// Replaces the network namespace and `/etc` of later commands.
    pub(super) fn use_host(&mut self, netns: &Path, etc: &Path) {
        netns.clone_into(&mut self.net);
        let status = self.command("mount").arg("--bind").arg(etc).arg("/etc").status();
        assert!(status.expect("run nsenter").success(), "cannot mount {}", etc.display());
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Builds a command that runs inside the namespaces.
    pub(super) fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.net.display()));
        command.args(["--mount", "--wd=/", "--target", &self.pid().to_string()]).arg(program);
        command
    }

    /// Moves this thread into the network namespace.
    pub(super) fn enter(&self) -> NetnsGuard {
        let original = File::open("/proc/thread-self/ns/net").expect("open this thread's network namespace");
        let target = File::open(&self.net).expect("open the daemon's network namespace");
        setns(target, CloneFlags::CLONE_NEWNET).expect("enter the network namespace");
        NetnsGuard { original, _not_send: PhantomData }
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        self.child.wait().ok();
        // Retry the removal, because a container's mount may have kept the directory busy briefly.
        std::fs::remove_dir_all(&self.dir).ok();
    }
}

/// Keeps this thread in the daemon's network namespace until dropped. Processes, threads and runtimes started
/// in the meantime inherit the namespace.
#[must_use = "dropping the guard returns the thread to its original network namespace"]
pub struct NetnsGuard {
    original: File,
    /// The namespace is per thread, so the guard must not be `Send`.
    _not_send: PhantomData<*const ()>,
}

impl Drop for NetnsGuard {
    fn drop(&mut self) {
        setns(&self.original, CloneFlags::CLONE_NEWNET).expect("root may return to its own network");
    }
}
