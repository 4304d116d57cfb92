//! Creates a pid namespace with a minimal init process that only reaps orphans.
//!
//! The task is created in the namespace beside the init, and is still a child of the reaper. Its pid, signals
//! and exit status therefore need no forwarding. The executor kills the init when no other process of the
//! attempt is left. If the init dies, the kernel kills everything in the namespace.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;

use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::{SigSet, Signal};

use crate::process;
use crate::process::tree;

/// The init of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Init {
    /// Its process as the executor sees it.
    pub(crate) pid: u32,
    /// Number of the namespace: unlike a pid it is not given to another one while this lives.
    pub(crate) namespace: u64,
}

/// A namespace that the next child of this process is born into. Dropping it makes children be born where they used to be.
pub(crate) struct PidNsGuard {
    own: File,
    init: Init,
    /// Where the init waits for [`PidNsGuard::adopt`]; when it is closed before that, the init leaves.
    line: UnixStream,
}

impl PidNsGuard {
    /// Makes a namespace and its init, which joins the control groups with these `cgroup.procs`.
    pub(crate) fn new<'a>(groups: impl Iterator<Item = &'a File>) -> io::Result<PidNsGuard> {
        let own = File::open("/proc/self/ns/pid")?;
        let (line, theirs) = UnixStream::pair()?;
        unshare(CloneFlags::CLONE_NEWPID)?;
        let born = fork_sibling();
        if let Ok(0) = born {
            drop(line);
            serve(theirs, groups)
        }
        drop(theirs);
        // From here on errors must not leave the next children in the wrong place, which dropping sees to.
        let init = Init { pid: 0, namespace: 0 };
        let mut pid_ns = PidNsGuard { own, init, line };
        pid_ns.init.pid = born?;
        let mut ready = [0u8];
        pid_ns.line.read_exact(&mut ready).map_err(|_| io::Error::other("its init did not start"))?;
        pid_ns.init.namespace =
            namespace_of(pid_ns.init.pid).ok_or_else(|| io::Error::other("its init is gone"))?;
        Ok(pid_ns)
    }

    /// Returns the init.
    pub(crate) fn init(&self) -> Init {
        self.init
    }

    /// Lets the init live on without this process; to be called when somebody else knows it.
    pub(crate) fn adopt(&mut self) {
        // An init that is gone makes the birth fail.
        let _ = self.line.write_all(&[1]);
    }
}

impl Drop for PidNsGuard {
    fn drop(&mut self) {
        if setns(&self.own, CloneFlags::CLONE_NEWPID).is_err() {
            // Every child from now on would be born into the wrong namespace. The next executor is not.
            process::note("the keeper cannot return to its pid namespace and leaves its place to another");
            process::exit(101)
        }
    }
}

impl Init {
    /// Whether it lives.
    pub(crate) fn is_alive(self) -> bool {
        self.pid != 0 && namespace_of(self.pid) == Some(self.namespace)
    }

    /// Kills it, and with it all that is left in its namespace.
    pub(crate) fn kill(self) {
        if self.is_alive() {
            tree::signal(self.pid, libc::SIGKILL);
        }
    }
}

/// The number of the namespace of a process that lives. A zombie has none any more.
fn namespace_of(pid: u32) -> Option<u64> {
    Some(fs::metadata(format!("/proc/{pid}/ns/pid")).ok()?.ino())
}

/// Forks a child of this process' parent; 0 in the child. This process has one thread.
fn fork_sibling() -> io::Result<u32> {
    // SAFETY: Without `CLONE_VM` and a stack this acts like `fork`, and the executor has one thread. All
    // other arguments are zero, so their architecture-specific order does not matter.
    let pid = unsafe { libc::syscall(libc::SYS_clone, libc::CLONE_PARENT, 0, 0, 0, 0) };
    if pid < 0 { Err(io::Error::last_os_error()) } else { Ok(pid as u32) }
}

/// The life of an init.
fn serve<'a>(mut line: UnixStream, mut groups: impl Iterator<Item = &'a File>) -> ! {
    process::rename(c"minijob init");
    // Its memory began as the executor's, and its neighbours are strangers.
    let _ = nix::sys::prctl::set_dumpable(false);
    let joined = groups.try_for_each(|mut group| group.write_all(b"0"));
    let ready =
        joined.and_then(|()| process::close_all_but(&[line.as_fd()])).and_then(|()| line.write_all(&[1]));
    let mut known = [0u8];
    if ready.and_then(|()| line.read_exact(&mut known)).is_err() {
        process::exit(1)
    }
    drop(line);
    // Blocked, as all are: the kernel keeps it until it is waited for.
    let children: SigSet = [Signal::SIGCHLD].into_iter().collect();
    loop {
        while let Ok(Some(_)) = rustix::process::wait(rustix::process::WaitOptions::NOHANG) {}
        let _ = children.wait();
    }
}
