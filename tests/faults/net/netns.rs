//! A named network namespace and the processes in it.

use std::fs::File;
use std::io;
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use nix::sys::signal::Signal;
use support::process::{is_alive, signal};

use super::run::{ip, run};

/// The directory in which `ip netns` keeps named namespaces.
pub const NETNS_DIR: &str = "/run/netns";

/// A handle to a network namespace. Dropping it has no effect, because [`super::Net`] removes the namespace.
#[derive(Clone, Debug)]
pub struct Netns {
    name: String,
}

impl Netns {
    pub(super) fn create(name: &str) -> Self {
        ip(&format!("netns add {name}"));
        let netns = Self::from_name(name);
        netns.ip("link set lo up");
        // A new namespace inherits these settings from the real host, where Docker may have enabled forwarding.
        netns.sh("cd /proc/sys/net/ipv4; echo 0 >ip_forward; echo 2 >conf/all/rp_filter");
        netns
    }

    pub(super) fn from_name(name: &str) -> Self {
        Self { name: name.to_owned() }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the namespace file, for use with `setns` or `nsenter`.
    pub fn path(&self) -> PathBuf {
        Path::new(NETNS_DIR).join(&self.name)
    }

    /// Runs `ip` in the namespace.
    pub(super) fn ip(&self, args: &str) {
        ip(&format!("-n {} {args}", self.name));
    }

    /// Runs a system program in the namespace, with `text` on its standard input.
    pub(super) fn run(&self, program: &str, text: &str) {
        run(&mut self.enter(&Command::new(program)), text);
    }

    /// Runs a shell script in the namespace, and returns its standard output.
    ///
    /// # Panics
    /// If one of its commands fails.
    pub fn sh(&self, script: &str) -> String {
        run(&mut self.enter(Command::new("sh").args(["-ec", script])), "")
    }

    /// Opens a TCP connection from the namespace.
    pub fn connect(&self, address: &str, port: u16) -> io::Result<TcpStream> {
        self.within(|| TcpStream::connect((address, port)))
    }

    /// Calls a function in the namespace. The threads that it starts stay there.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let inside = || {
            self.enter_thread();
            work()
        };
        std::thread::scope(|scope| scope.spawn(inside).join().expect("enter the namespace"))
    }

    /// Wraps a command so that it runs in the namespace, without an extra process. Unlike `ip netns exec`,
    /// this leaves mounts and cgroups visible.
    pub fn enter(&self, command: &Command) -> Command {
        let mut entered = Command::new("nsenter");
        entered.arg(format!("--net={}", self.path().display())).arg("--").arg(command.get_program());
        entered.args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => entered.env(name, value),
                None => entered.env_remove(name),
            };
        }
        if let Some(dir) = command.get_current_dir() {
            entered.current_dir(dir);
        }
        entered
    }

    /// Moves this thread into the namespace permanently, so that its new sockets belong to the namespace.
    pub fn enter_thread(&self) {
        let file = File::open(self.path()).expect("open the namespace");
        setns(file, CloneFlags::CLONE_NEWNET).expect("enter the namespace");
    }

    /// Returns all processes in the namespace, including tasks and executors.
    pub fn pids(&self) -> Vec<u32> {
        let Ok(metadata) = std::fs::metadata(self.path()) else { return Vec::new() };
        let is_inside = |pid: &u32| {
            std::fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|net| net.ino() == metadata.ino())
        };
        let names = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = names.filter_map(|entry| entry.file_name().to_string_lossy().parse().ok());
        pids.filter(is_inside).filter(|pid| is_alive(*pid)).collect()
    }

    /// Repeatedly kills all processes in the namespace until none remain.
    pub fn kill_all(&self) {
        let me = std::process::id();
        for _ in 0..500 {
            let pids: Vec<u32> = self.pids().into_iter().filter(|pid| *pid != me).collect();
            if pids.is_empty() {
                return;
            }
            pids.into_iter().for_each(|pid| signal(pid, Signal::SIGKILL));
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub(super) fn remove(&self) {
        self.kill_all();
        Command::new("ip").args(["netns", "del", &self.name]).status().ok();
    }
}
