//! Captures the context that a command inherits from the main process of a process task.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

use nix::sched::CloneFlags;
use procfs::FromRead as _;
use procfs::process::Status;
use rustix::process::{Pid, PidfdFlags, getpriority_process, pidfd_open};

use super::proc;
use crate::drivers::UserIds;

#[derive(Debug, thiserror::Error)]
pub enum ExecContextError {
    #[error("the task's main process {pid} has exited")]
    Exited { pid: u32 },
    #[error("process {pid} belongs to another user; entering it requires an agent that runs as root")]
    PermissionDenied { pid: u32 },
    #[error("cannot read {resource} of process {pid}: {source}")]
    Read { resource: &'static str, pid: u32, source: io::Error },
    #[error("cannot enter cgroup `{group}`: its hierarchy is not mounted in the agent's mount namespace")]
    Cgroup {
        /// The line from `/proc/PID/cgroup`.
        group: String,
    },
}

/// The user, environment, namespaces and limits of a process. Its pidfd protects against PID reuse.
#[derive(Debug)]
pub struct ExecContext {
    /// Becomes readable when the process exits.
    pub pidfd: OwnedFd,
    /// The initial environment of the process.
    pub env: Vec<(String, String)>,
    pub user: UserIds,
    /// Whether the command gets the filter of a task without Unix sockets. The caller sets it.
    pub deny_unix_sockets: bool,
    pub(super) pid: u32,
    pub(super) workdir: File,
    pub(super) bounding: u64,
    pub(super) ambient: u64,
    pub(super) no_new_privileges: bool,
    /// The `cgroup.procs` files of the cgroups to join.
    pub(super) cgroups: Vec<File>,
    /// Namespaces to enter. The mount namespace is last, because it changes path resolution.
    pub(super) namespaces: Vec<(CloneFlags, File)>,
    /// The PID namespace in which the command is created.
    pub(super) pid_namespace: Option<File>,
    pub(super) rlimits: Vec<(u32, libc::rlimit)>,
    pub(super) nice: i32,
    pub(super) oom_score: String,
}

/// Namespaces that a task may have separately, by their names in `/proc/PID/ns`.
const NAMESPACES: [(&str, CloneFlags); 3] =
    [("ipc", CloneFlags::CLONE_NEWIPC), ("net", CloneFlags::CLONE_NEWNET), ("mnt", CloneFlags::CLONE_NEWNS)];

impl ExecContextError {
    /// Returns a function that converts an error from reading `/proc`.
    fn from_read(resource: &'static str, pid: u32) -> impl Fn(io::Error) -> Self {
        move |source| match source.kind() {
            io::ErrorKind::PermissionDenied => Self::PermissionDenied { pid },
            _ => Self::Read { resource, pid, source },
        }
    }
}

/// Opens a pidfd. The caller must verify afterward that the PID still belongs to the intended process.
///
/// # Errors
/// If no process has this PID.
pub fn open_pidfd(pid: u32) -> Result<OwnedFd, ExecContextError> {
    let number = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(ExecContextError::Exited { pid })?;
    pidfd_open(number, PidfdFlags::NONBLOCK).map_err(|_| ExecContextError::Exited { pid })
}

impl ExecContext {
    /// Captures the context of a running process, given its pidfd. Blocks only on `/proc`.
    ///
    /// # Errors
    /// If the process has exited, cannot be read, or is in an unreachable cgroup. See [`ExecContextError`].
    pub fn capture(pid: u32, pidfd: OwnedFd) -> Result<Self, ExecContextError> {
        let fail = |resource| ExecContextError::from_read(resource, pid);
        let text = |name: &'static str| fs::read_to_string(format!("/proc/{pid}/{name}")).map_err(fail(name));
        let own = |name: &'static str| fs::read_to_string(format!("/proc/self/{name}")).map_err(fail(name));
        let status = Status::from_read(text("status")?.as_bytes())
            .map_err(|error| fail("status")(io::Error::other(error)))?;
        let environ = environ(pid).map_err(fail("environ"))?;
        let paths = proc::cgroups_to_join(&text("cgroup")?, &own("cgroup")?, &own("mountinfo")?)
            .map_err(|group| ExecContextError::Cgroup { group })?;
        let open = |path| File::options().write(true).open(path).map_err(fail("the cgroup"));
        let cgroups = paths.into_iter().map(open).collect::<Result<_, _>>()?;
        let workdir = File::options()
            .read(true)
            .custom_flags(libc::O_PATH | libc::O_DIRECTORY)
            .open(format!("/proc/{pid}/cwd"))
            .map_err(fail("the working directory"))?;
        let mut namespaces = Vec::new();
        for (name, flag) in NAMESPACES {
            namespaces.extend(foreign_namespace(pid, name)?.map(|file| (flag, file)));
        }
        // Any process can get all capabilities in a user namespace of its own. The command does not enter it.
        let capability_mask = if foreign_namespace(pid, "user")?.is_some() { 0 } else { u64::MAX };
        let context = Self {
            env: proc::environment(&environ),
            user: UserIds { uid: status.euid, gid: status.egid, groups: status.groups },
            deny_unix_sockets: false,
            pid,
            workdir,
            bounding: status.capbnd.unwrap_or(0) & capability_mask,
            ambient: status.capamb.unwrap_or(0) & capability_mask,
            no_new_privileges: status.nonewprivs == Some(1),
            cgroups,
            namespaces,
            pid_namespace: foreign_namespace(pid, "pid")?,
            rlimits: proc::rlimits(&text("limits")?),
            // This fails only if the process has exited, which is checked below.
            nice: getpriority_process(Pid::from_raw(pid as i32)).unwrap_or(0),
            oom_score: text("oom_score_adj")?.trim().to_owned(),
            pidfd,
        };
        // The values only belong to this process if it is still alive.
        if context.has_exited() { Err(ExecContextError::Exited { pid }) } else { Ok(context) }
    }

    fn has_exited(&self) -> bool {
        let mut fds = [rustix::event::PollFd::new(&self.pidfd, rustix::event::PollFlags::IN)];
        rustix::event::poll(&mut fds, Some(&rustix::time::Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    /// Returns whether the process has overwritten its environment. nginx, PostgreSQL and Redis do so to set
    /// their process title.
    #[must_use]
    pub fn has_lost_environment(&self) -> bool {
        self.env.iter().all(|(name, _)| name != "MINIJOB_ALLOC_ID")
    }

    pub fn set_env(&mut self, name: &str, value: &str) {
        self.env.retain(|(existing, _)| existing != name);
        self.env.push((name.to_owned(), value.to_owned()));
    }

    /// Runs the command as another user, without the task's ambient capabilities. `login` holds the
    /// environment variables that describe that user.
    pub fn switch_user(&mut self, mut user: UserIds, login: impl IntoIterator<Item = (String, String)>) {
        // The job's group gives access to the allocation's directory.
        user.groups.extend(self.user.groups.iter().filter(|gid| proto::model::JOB_UIDS.contains(gid)));
        (self.user, self.ambient) = (user, 0);
        for (name, value) in login {
            self.set_env(&name, &value);
        }
    }
}

/// Reads a process's environment. It is briefly empty right after `exec`, and no task has an empty one, so
/// that case is retried.
fn environ(pid: u32) -> io::Result<Vec<u8>> {
    const MAX_ATTEMPTS: u32 = 40;
    for _ in 1..MAX_ATTEMPTS {
        let bytes = executor::read_environ(pid)?;
        if !bytes.is_empty() {
            return Ok(bytes);
        }
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    executor::read_environ(pid)
}

/// Opens a namespace of a process. Returns `None` if the agent is in the same namespace.
fn foreign_namespace(pid: u32, name: &'static str) -> Result<Option<File>, ExecContextError> {
    let fail = ExecContextError::from_read("the namespaces", pid);
    let path = format!("/proc/{pid}/ns/{name}");
    let theirs = fs::metadata(&path).map_err(&fail)?;
    let ours = fs::metadata(format!("/proc/self/ns/{name}")).map_err(&fail)?;
    if theirs.ino() == ours.ino() { Ok(None) } else { File::open(path).map(Some).map_err(fail) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_process_needs_no_cgroups_or_namespaces() {
        let mut child = std::process::Command::new("sleep").arg("100").env("SEEN", "yes").spawn().unwrap();
        let context =
            open_pidfd(child.id()).and_then(|pidfd| ExecContext::capture(child.id(), pidfd)).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(
            context.cgroups.is_empty() && context.namespaces.is_empty() && context.pid_namespace.is_none()
        );
        assert!(context.env.contains(&("SEEN".into(), "yes".into())));
        assert_eq!((context.user.uid, context.rlimits.len()), (nix::unistd::geteuid().as_raw(), 16));
        assert!(context.has_exited(), "the pidfd outlives the process");
    }

    #[test]
    fn exited_process_cannot_be_captured() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let pidfd = open_pidfd(child.id()).unwrap();
        child.wait().unwrap();
        assert!(ExecContext::capture(child.id(), pidfd).is_err());
        assert!(matches!(open_pidfd(u32::MAX), Err(ExecContextError::Exited { .. })));
    }

    #[test]
    fn switching_user_drops_ambient_capabilities() {
        let mut child = std::process::Command::new("sleep").arg("100").spawn().unwrap();
        let mut context =
            open_pidfd(child.id()).and_then(|pidfd| ExecContext::capture(child.id(), pidfd)).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        context.ambient = 1;
        context
            .switch_user(UserIds { uid: 5, gid: 5, groups: vec![] }, [("HOME".into(), "/home/five".into())]);
        assert_eq!((context.user.uid, context.ambient), (5, 0));
        assert_eq!(context.env.iter().filter(|(name, _)| name == "HOME").count(), 1);
    }
}
