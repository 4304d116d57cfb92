//! A network and mounts of an engine's own. Nothing of this machine's network is met or changed - its addresses, its ports, its firewall -
//! and with them goes all that an engine leaves when it is killed.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sched::{CloneFlags, setns};

/// The process that holds both; it sweeps up when this process ends, also by SIGKILL.
pub(super) struct Hold {
    child: Child,
    dir: PathBuf,
}

impl Hold {
    /// Makes them for an engine that keeps its files in `dir` and its containers below the control group `group`.
    ///
    /// # Errors
    /// When this user may not, or the machine cannot.
    pub(super) fn new(dir: &Path, group: &str) -> Result<Self, String> {
        let mut command = Command::new("unshare");
        // Mounts that others make later are seen, so that containers can have them.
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
        let mut said = String::new();
        BufReader::new(child.stdout.take().expect("piped")).read_line(&mut said).ok();
        if said == "ready\n" {
            return Ok(Self { child, dir: dir.to_owned() });
        }
        child.wait().ok();
        let why = std::fs::read_to_string(dir.join("hold.log")).unwrap_or_default();
        std::fs::remove_dir_all(dir).ok();
        Err(format!("a network of its own: {}", why.trim()))
    }

    /// Returns its process.
    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns a program that will run there.
    pub(super) fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--mount", "--wd=/", "--target", &self.pid().to_string()]).arg(program);
        command
    }

    /// Takes this thread there.
    pub(super) fn enter(&self) -> Inside {
        let own = File::open("/proc/thread-self/ns/net").expect("a thread has a network");
        let there = File::open(format!("/proc/{}/ns/net", self.child.id())).expect("it is held");
        setns(there, CloneFlags::CLONE_NEWNET).expect("who made it may enter it");
        Inside { own, stays: PhantomData }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        self.child.wait().ok();
        // What a container's mount kept busy for an instant.
        std::fs::remove_dir_all(&self.dir).ok();
    }
}

/// While it lives this thread is in the engine's network, and so is what it starts: programs, threads, runtimes.
#[must_use = "dropping it takes the thread back"]
pub struct Inside {
    own: File,
    /// It is of its thread alone.
    stays: PhantomData<*const ()>,
}

impl Drop for Inside {
    fn drop(&mut self) {
        setns(&self.own, CloneFlags::CLONE_NEWNET).expect("root may return to its own network");
    }
}
