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
use nix::sys::signalfd::{SignalFd, siginfo};
use procfs::FromRead as _;
use procfs::process::{MMapPath, MemoryMaps};

use crate::process;
use crate::process::tree;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Init {
    /// The PID in the executor's namespace.
    pub(crate) pid: u32,
    /// The inode number of the namespace, which guards against PID reuse.
    pub(crate) namespace: u64,
}

/// Places the next children of this process in a new pid namespace. Dropping the guard restores the original
/// namespace.
pub(crate) struct PidNsGuard {
    original: File,
    init: Init,
    /// The socket on which the init waits for [`PidNsGuard::commit`]. The init exits if the socket closes
    /// first.
    socket: UnixStream,
}

impl PidNsGuard {
    /// Creates a pid namespace and its init process, which joins the cgroups with these `cgroup.procs` files.
    pub(crate) fn new<'a>(groups: impl Iterator<Item = &'a File>) -> io::Result<PidNsGuard> {
        let original = File::open("/proc/self/ns/pid")?;
        let (socket, child_end) = UnixStream::pair()?;
        unshare(CloneFlags::CLONE_NEWPID)?;
        let forked = fork_sibling();
        if let Ok(0) = forked {
            drop(socket);
            run_init(child_end, groups)
        }
        drop(child_end);
        // Build the guard now, so that any later error restores the original namespace on drop.
        let init = Init { pid: 0, namespace: 0 };
        let mut pid_ns = PidNsGuard { original, init, socket };
        pid_ns.init.pid = forked?;
        let mut ready = [0u8];
        pid_ns
            .socket
            .read_exact(&mut ready)
            .map_err(|_| io::Error::other("the init process did not start"))?;
        pid_ns.init.namespace =
            namespace_of(pid_ns.init.pid).ok_or_else(|| io::Error::other("the init process exited"))?;
        Ok(pid_ns)
    }

    pub(crate) fn init(&self) -> Init {
        self.init
    }

    /// Lets the init outlive this process. Call this once the reaper has a record of the init.
    pub(crate) fn commit(&mut self) {
        // If the init is gone, creating the task fails and reports the error.
        let _ = self.socket.write_all(&[1]);
    }
}

impl Drop for PidNsGuard {
    fn drop(&mut self) {
        if setns(&self.original, CloneFlags::CLONE_NEWPID).is_err() {
            // All later children would start in the wrong namespace. Exit, so that the reaper forks a fresh
            // executor.
            process::log_line(
                "cannot return to the original pid namespace; exiting so that the executor is restarted",
            );
            process::exit(101)
        }
    }
}

impl Init {
    pub(crate) fn is_alive(self) -> bool {
        self.pid != 0 && namespace_of(self.pid) == Some(self.namespace)
    }

    /// Kills the init, and with it all remaining processes in the namespace.
    pub(crate) fn kill(self) {
        if self.is_alive() {
            tree::signal(self.pid, libc::SIGKILL);
        }
    }
}

/// Returns the inode number of a process's pid namespace, or `None` if the process is gone or a zombie.
fn namespace_of(pid: u32) -> Option<u64> {
    Some(fs::metadata(format!("/proc/{pid}/ns/pid")).ok()?.ino())
}

/// Forks a child of this process's parent, and returns 0 in the child. The caller must have one thread.
fn fork_sibling() -> io::Result<u32> {
    // SAFETY: Without `CLONE_VM` and a stack this acts like `fork`, and the executor has one thread. All
    // other arguments are zero, so their architecture-specific order does not matter.
    let pid = unsafe { libc::syscall(libc::SYS_clone, libc::CLONE_PARENT, 0, 0, 0, 0) };
    if pid < 0 { Err(io::Error::last_os_error()) } else { Ok(pid as u32) }
}

/// The main loop of the init process.
fn run_init<'a>(mut socket: UnixStream, mut groups: impl Iterator<Item = &'a File>) -> ! {
    process::rename(c"minijob init");
    // The init's memory is a copy of the executor's, so untrusted processes in the namespace must not read
    // it.
    let _ = nix::sys::prctl::set_dumpable(false);
    // The pages that it shares with the executor can make the init look like the task's largest process.
    let _ = fs::write("/proc/self/oom_score_adj", "-1000");
    // Continue the node's numbering. If every attempt had PID 2, it would find itself in its own stale PID file.
    if let Ok(outside) = fs::read_link("/proc/self") {
        let _ = fs::write("/proc/sys/kernel/ns_last_pid", outside.as_os_str().as_encoded_bytes());
    }
    let joined = groups.try_for_each(|mut group| group.write_all(b"0"));
    let closed = joined.and_then(|()| process::close_all_but(&[socket.as_fd()]));

    // SIGCHLD is blocked like all signals, so it stays pending until it is read.
    let Ok(exits) = SignalFd::new(&SigSet::from(Signal::SIGCHLD)) else { process::exit(1) };

    let ready = closed.and_then(|()| socket.write_all(&[1]));
    if ready.and_then(|()| socket.read_exact(&mut [0])).is_err() {
        process::exit(1)
    }
    drop(socket);

    reap_without_heap(&exits)
}

/// Reaps orphans forever. It first discards the heap, because each page that the executor writes later would otherwise
/// leave a private copy here: about 130 kB per task.
fn reap_without_heap(exits: &SignalFd) -> ! {
    if let Some((start, end)) = heap_range() {
        // SAFETY: This process has one thread and blocks all signals. The function never returns, and the loop only makes
        // system calls with arguments on the stack, so nothing reads the heap again.
        unsafe { libc::madvise(start as *mut libc::c_void, (end - start) as usize, libc::MADV_DONTNEED) };
    }

    loop {
        while let Ok(Some(_)) = rustix::process::wait(rustix::process::WaitOptions::NOHANG) {}
        let _ = rustix::io::read(exits, &mut [0u8; size_of::<siginfo>()]);
    }
}

fn heap_range() -> Option<(u64, u64)> {
    let maps = MemoryMaps::from_file("/proc/self/maps").ok()?;
    let heap = maps.iter().filter(|map| map.pathname == MMapPath::Heap).map(|map| map.address);
    heap.reduce(|(start, _), (_, end)| (start, end))
}
