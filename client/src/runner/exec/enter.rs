//! Enters a task's context between `fork` and `exec`. The parent has several threads, so this code only makes
//! system calls and does not allocate.
//!
//! This code must never enter a container. A command that runs as root there could reach the agent's binary through
//! `/proc/self/exe` (CVE-2019-5736).

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};

use executor::credentials::capabilities;
use nix::sched::CloneFlags;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, Mode, OFlags, RawDir};
use rustix::io::{Errno, FdFlags, write};
use rustix::process::{self, Gid, Signal, Uid};
use rustix::thread::{self, CapabilitySet, CapabilitySets};

use super::context::ExecContext;

/// A setup step in the child process. The number of a failed step is sent through a pipe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Step {
    Session = 1,
    Terminal,
    Cgroup,
    Limits,
    Ipc,
    Network,
    Mounts,
    Workdir,
    Descriptors,
    UnixSockets,
    Capabilities,
    User,
    Privileges,
    Agent,
}

/// Each step, with the text that follows "cannot" in an error message.
const STEPS: [(Step, &str); 14] = [
    (Step::Session, "create a session"),
    (Step::Terminal, "acquire a controlling terminal"),
    (Step::Cgroup, "enter the task's cgroup"),
    (Step::Limits, "apply the task's limits"),
    (Step::Ipc, "enter the task's ipc namespace"),
    (Step::Network, "enter the task's network namespace"),
    (Step::Mounts, "enter the task's mount namespace"),
    (Step::Workdir, "change to the task's working directory"),
    (Step::Descriptors, "close the agent's file descriptors"),
    (Step::UnixSockets, "apply the task's seccomp filter"),
    (Step::Capabilities, "apply the task's capabilities"),
    (Step::User, "switch user"),
    (Step::Privileges, "set no_new_privs"),
    (Step::Agent, "start the command because the agent has exited"),
];

impl Step {
    /// Returns the description of the step with this number.
    pub(super) fn describe(number: u8) -> Option<&'static str> {
        STEPS.into_iter().find(|(step, _)| *step as u8 == number).map(|(_, description)| description)
    }

    fn for_namespace(flag: CloneFlags) -> Self {
        match flag {
            CloneFlags::CLONE_NEWIPC => Self::Ipc,
            CloneFlags::CLONE_NEWNET => Self::Network,
            _ => Self::Mounts,
        }
    }
}

/// Everything that the child needs. It is prepared before the fork.
pub(super) struct Entry {
    context: ExecContext,
    groups: Vec<Gid>,
    has_terminal: bool,
    is_root: bool,
    /// Write end of a pipe for the number of the failed step. Only the agent holds the read end.
    report: OwnedFd,
}

type Failure = (Step, Errno);

impl Entry {
    pub(super) fn new(context: ExecContext, has_terminal: bool, report: OwnedFd) -> Self {
        let groups = context.user.groups.iter().copied().map(Gid::from_raw).collect();
        let is_root = nix::unistd::geteuid().is_root();
        Self { context, groups, has_terminal, is_root, report }
    }

    /// Runs in the child, after its standard streams are in place.
    ///
    /// # Errors
    /// Returns the error of the first failed step, and writes that step's number to the report pipe.
    pub(super) fn enter(&self) -> io::Result<()> {
        self.steps().map_err(|(step, errno)| {
            let _ = write(&self.report, &[step as u8]);
            errno.into()
        })
    }

    fn steps(&self) -> Result<(), Failure> {
        let context = &self.context;
        process::setsid().map_err(at(Step::Session))?;
        if self.has_terminal {
            // SAFETY: `TIOCSCTTY` takes an integer, not a pointer.
            check(unsafe { libc::ioctl(0, libc::TIOCSCTTY, 0) }).map_err(at(Step::Terminal))?;
        }
        for group in &context.cgroups {
            write(group, b"0").map_err(at(Step::Cgroup))?;
        }
        self.apply_limits().map_err(at(Step::Limits))?;
        // The task's mount namespace may have a different `/proc`.
        let descriptors =
            rustix::fs::open(c"/proc/self/fd", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
                .map_err(at(Step::Descriptors))?;
        for (flag, namespace) in &context.namespaces {
            let failed = |errno| (Step::for_namespace(*flag), Errno::from_raw_os_error(errno as i32));
            nix::sched::setns(namespace, *flag).map_err(failed)?;
        }
        process::fchdir(&context.workdir).map_err(at(Step::Workdir))?;
        close_descriptors(descriptors).map_err(at(Step::Descriptors))?;
        if context.deny_unix_sockets {
            let failed = |errno| (Step::UnixSockets, Errno::from_raw_os_error(errno as i32));
            executor::deny_unix_sockets().map_err(failed)?;
        }
        if self.is_root {
            self.switch_identity()?;
        }
        if context.no_new_privileges {
            thread::set_no_new_privs(true).map_err(at(Step::Privileges))?;
        }
        process::umask(Mode::from_raw_mode(0o022));
        self.exit_with_agent().map_err(at(Step::Agent))
    }

    fn apply_limits(&self) -> Result<(), Errno> {
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        if let Ok(file) = rustix::fs::open(c"/proc/self/oom_score_adj", flags, Mode::empty()) {
            // An unprivileged agent may not lower the score, but then it has not raised it either.
            let _ = write(file, self.context.oom_score.as_bytes());
        }
        for (resource, limit) in &self.context.rlimits {
            // SAFETY: `limit` is a valid `rlimit`.
            check(unsafe { libc::setrlimit(*resource as _, limit) })?;
        }
        process::setpriority_process(None, self.context.nice)
    }

    /// Switches to the user, with at most the task's capabilities. It uses the per-thread system calls,
    /// because libc's wrappers would try to signal the agent's other threads.
    fn switch_identity(&self) -> Result<(), Failure> {
        let context = &self.context;
        let (uid, gid) = (Uid::from_raw(context.user.uid), Gid::from_raw(context.user.gid));
        for capability in capabilities(!context.bounding) {
            // This fails after the last capability that the kernel supports.
            if thread::remove_capability_from_bounding_set(capability).is_err() {
                break;
            }
        }
        if context.ambient != 0 {
            thread::set_keep_capabilities(true).map_err(at(Step::Capabilities))?;
        }
        thread::set_thread_groups(&self.groups).map_err(at(Step::User))?;
        thread::set_thread_res_gid(gid, gid, gid).map_err(at(Step::User))?;
        thread::set_thread_res_uid(uid, uid, uid).map_err(at(Step::User))?;
        if context.ambient == 0 {
            return Ok(());
        }
        let set = CapabilitySet::from_bits_retain(context.ambient);
        thread::set_capabilities(None, CapabilitySets { effective: set, permitted: set, inheritable: set })
            .map_err(at(Step::Capabilities))?;
        capabilities(context.ambient)
            .try_for_each(|capability| thread::configure_capability_in_ambient_set(capability, true))
            .map_err(at(Step::Capabilities))
    }

    /// Has the kernel kill this process when the spawning thread exits. Switching users clears that setting,
    /// so this must be the last step.
    fn exit_with_agent(&self) -> Result<(), Errno> {
        process::set_parent_process_death_signal(Some(Signal::KILL))?;
        // The agent may have exited before the signal was set. Its end of the pipe is closed in that case.
        let mut report = [PollFd::new(&self.report, PollFlags::empty())];
        let _ = poll(&mut report, Some(&Timespec::default()));
        if report[0].revents().contains(PollFlags::ERR) { Err(Errno::PIPE) } else { Ok(()) }
    }
}

/// Closes the agent's descriptors, which `listing` names. Close-on-exec is not enough, because the kernel first
/// resolves a program or interpreter such as `/proc/self/fd/N/../file`.
///
/// Pipes and sockets lead to no file and stay open until `exec`, because errors are reported through them.
fn close_descriptors(listing: OwnedFd) -> Result<(), Errno> {
    let mut buffer = [MaybeUninit::uninit(); 2048];
    let mut entries = RawDir::new(&listing, &mut buffer);
    while let Some(entry) = entries.next() {
        let number = entry?.file_name().to_str().ok().and_then(|name| name.parse::<RawFd>().ok());
        let Some(number) = number.filter(|number| *number > 2 && *number != listing.as_raw_fd()) else {
            continue;
        };
        // SAFETY: The descriptor is listed, and this process has no other thread that could close it.
        let fd = unsafe { BorrowedFd::borrow_raw(number) };
        match rustix::fs::fstat(fd).map(|stat| FileType::from_raw_mode(stat.st_mode)) {
            Ok(FileType::Fifo | FileType::Socket) => rustix::io::fcntl_setfd(fd, FdFlags::CLOEXEC)?,
            // SAFETY: The child ends in `exec` or `_exit`, so the descriptor's owner never uses it again.
            _ => unsafe { rustix::io::close(number) },
        }
    }
    Ok(())
}

fn at(step: Step) -> impl Fn(Errno) -> Failure {
    move |errno| (step, errno)
}

/// Converts the result of a libc call.
fn check(result: i32) -> Result<(), Errno> {
    if result >= 0 { Ok(()) } else { Err(Errno::from_raw_os_error(nix::errno::Errno::last_raw())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_numbers_round_trip() {
        for (step, description) in STEPS {
            assert_eq!(Step::describe(step as u8), Some(description));
        }
        assert_eq!((Step::describe(0), Step::describe(200)), (None, None));
    }
}
