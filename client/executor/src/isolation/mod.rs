//! Applies resource limits, priorities, namespaces and privileges to a child before `exec`.
//!
//! The executor prepares everything. The functions for the child run in the executor's address space and only
//! make system calls.

mod id_map;
mod mounts;
pub(crate) mod pid_namespace;
pub(crate) mod unix_sockets;

use std::ffi::CString;

use mounts::Mounts;
use proto::model::{CAPABILITIES, RLIMITS};

use crate::protocol::{Isolation, Start, StartFailed, User, failed};

/// The setup step in which a child failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    None,
    Cgroup,
    Link,
    Stdio,
    OomScore,
    /// Creating the namespace with this clone flag.
    Isolate(i32),
    Loopback,
    Tmp,
    /// Covering the hidden directories, and restoring the task's directories below them or below `/tmp`.
    Hide,
    UnixSockets,
    Proc,
    /// The index of the bind mount, and whether the error concerns its source rather than its target.
    Bind(u32, bool),
    /// The index of the bind mount that the job's user cannot access, because its owner cannot be mapped.
    IdMap(u32),
    /// The index of the resource limit.
    Rlimit(u32),
    Nice,
    Capabilities,
    Privileges,
    User,
    Workdir,
    Exec,
}

/// The error that prevented a child from executing its program.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChildError {
    pub(crate) step: Step,
    pub(crate) errno: i32,
}

/// Converts a system call's return value to a `Result`, reading `errno` on failure.
pub(crate) fn check(result: i64, step: Step) -> Result<(), ChildError> {
    if result >= 0 { Ok(()) } else { Err(ChildError { step, errno: nix::errno::Errno::last_raw() }) }
}

/// An [`Isolation`] converted to system call arguments.
#[derive(Debug)]
pub(crate) struct PreparedIsolation {
    /// Whether the task gets its own pid namespace.
    pub(crate) pid: bool,
    ipc: bool,
    network: bool,
    deny_unix_sockets: bool,
    pub(crate) mounts: Option<Mounts>,
    rlimits: Vec<(u32, libc::rlimit)>,
    nice: Option<i32>,
    oom_score: Option<CString>,
    capabilities: Option<u64>,
    no_new_privileges: bool,
}

impl PreparedIsolation {
    /// Converts `isolation` to the form that system calls take.
    ///
    /// # Errors
    /// Fails if a soft limit exceeds its hard limit or a mount path is invalid.
    pub(crate) fn new(isolation: &Isolation) -> Result<PreparedIsolation, StartFailed> {
        let bound = |value: Option<u64>| value.unwrap_or(libc::RLIM_INFINITY);
        let mut rlimits = Vec::new();
        for limit in &isolation.rlimits {
            let (rlim_cur, rlim_max) = (bound(limit.soft), bound(limit.hard));
            if rlim_cur > rlim_max {
                let name = rlimit_name(limit.resource);
                let message =
                    format!("rlimits: {name}: the soft limit {rlim_cur} exceeds the hard limit {rlim_max}");
                return Err(failed("rlimits", libc::EINVAL, &message));
            }
            rlimits.push((limit.resource, libc::rlimit { rlim_cur, rlim_max }));
        }
        let score = isolation.oom_score_adj.map(|score| CString::new(score.to_string()).unwrap_or_default());
        Ok(PreparedIsolation {
            pid: isolation.pid,
            ipc: isolation.ipc,
            network: isolation.network,
            deny_unix_sockets: isolation.deny_unix_sockets,
            mounts: Mounts::new(isolation)?,
            rlimits,
            nice: isolation.nice,
            oom_score: score,
            capabilities: isolation.capabilities,
            no_new_privileges: !isolation.new_privileges,
        })
    }

    /// Sets the OOM score adjustment in the child. If the task specifies none, the child restores the agent's
    /// value and ignores errors.
    pub(crate) fn set_oom_score(&self, inherited: &[u8]) -> Result<(), ChildError> {
        let requested = self.oom_score.as_ref().map(CString::as_bytes);
        let text = requested.unwrap_or(inherited);
        // SAFETY: The path is a static C string, the pointer and length come from one slice, and only the
        // descriptor that was just opened is closed.
        let result = unsafe {
            let file = libc::open(c"/proc/self/oom_score_adj".as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC);
            let written =
                if file >= 0 { libc::write(file, text.as_ptr().cast(), text.len()) as i64 } else { -1 };
            let outcome = check(written, Step::OomScore);
            libc::close(file);
            outcome
        };
        if requested.is_some() { result } else { Ok(()) }
    }

    /// Creates the IPC, network and mount namespaces in the child, and installs its seccomp filter. The child is
    /// already in its pid namespace.
    pub(crate) fn isolate(&mut self) -> Result<(), ChildError> {
        let unshare_if = |enabled: bool, flag| {
            // SAFETY: The call takes no pointers.
            if enabled { check(unsafe { libc::unshare(flag) }.into(), Step::Isolate(flag)) } else { Ok(()) }
        };
        unshare_if(self.ipc, libc::CLONE_NEWIPC)?;
        unshare_if(self.network, libc::CLONE_NEWNET)?;
        if self.network {
            raise_loopback()?;
        }
        if let Some(mounts) = &mut self.mounts {
            unshare_if(true, libc::CLONE_NEWNS)?;
            mounts.enter()?;
        }
        if self.deny_unix_sockets {
            let failed = |errno| ChildError { step: Step::UnixSockets, errno: errno as i32 };
            unix_sockets::deny_unix_sockets().map_err(failed)?;
        }
        Ok(())
    }

    /// Sets resource limits and priority in the child. Call this before dropping privileges, which may be
    /// needed to raise them.
    pub(crate) fn set_limits(&self) -> Result<(), ChildError> {
        for (number, (resource, limit)) in (0..).zip(&self.rlimits) {
            // SAFETY: `limit` is a valid `rlimit`.
            check(unsafe { libc::setrlimit(*resource as _, limit) }.into(), Step::Rlimit(number))?;
        }
        if let Some(nice) = self.nice {
            // SAFETY: The call takes no pointers.
            check(unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, nice) }.into(), Step::Nice)?;
        }
        Ok(())
    }

    /// Switches the child to the task's user and capabilities.
    ///
    /// Uses raw system calls, because the libc wrappers would signal all threads of the executor, whose
    /// memory the child shares.
    pub(crate) fn set_credentials(&self, user: Option<&User>, is_root: bool) -> Result<(), ChildError> {
        // SAFETY: `groups` points to `count` group ids. The other calls, including these `prctl` options,
        // take only integers.
        unsafe {
            if let Some(set) = self.capabilities {
                bound_capabilities(set)?;
                if !is_root {
                    check(prctl(libc::PR_SET_KEEPCAPS, 1, 0), Step::Capabilities)?;
                }
            }
            if let Some(user) = user {
                let (groups, count) = (user.groups.as_ptr(), user.groups.len());
                let (uid, gid) = (user.uid, user.gid);
                check(libc::syscall(libc::SYS_setgroups, count, groups), Step::User)?;
                check(libc::syscall(libc::SYS_setresgid, gid, gid, gid), Step::User)?;
                check(libc::syscall(libc::SYS_setresuid, uid, uid, uid), Step::User)?;
            }
            if let Some(set) = self.capabilities {
                set_capabilities(set)?;
                // Root regains its bounding set on `exec`. Other users keep only ambient capabilities.
                let raised = (0..64).filter(|number| !is_root && set >> number & 1 == 1);
                for number in raised {
                    let raise = libc::PR_CAP_AMBIENT_RAISE as u64;
                    check(prctl(libc::PR_CAP_AMBIENT, raise, number), Step::Capabilities)?;
                }
            }
            if self.no_new_privileges {
                check(prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0), Step::Privileges)?;
            }
        }
        Ok(())
    }

    /// Converts a child's error in an isolation step to a start failure. Runs in the executor.
    pub(crate) fn explain(&self, start: &Start, error: ChildError) -> StartFailed {
        let cause = nix::errno::Errno::from_raw(error.errno).desc();
        let isolation = &start.isolation;
        let (step, object) = match error.step {
            Step::OomScore => ("oom_score_adj", isolation.oom_score_adj.unwrap_or(0).to_string()),
            Step::Nice => ("nice", isolation.nice.unwrap_or(0).to_string()),
            Step::Rlimit(number) => {
                let limit = isolation.rlimits.get(number as usize).copied().unwrap_or_default();
                let show = |value: Option<u64>| value.map_or("unlimited".into(), |value| value.to_string());
                let name = rlimit_name(limit.resource);
                ("rlimits", format!("{name} {}:{}", show(limit.soft), show(limit.hard)))
            }
            Step::Capabilities => ("capabilities", capability_names(isolation.capabilities.unwrap_or(0))),
            Step::Isolate(libc::CLONE_NEWIPC) => ("isolate", "ipc".into()),
            Step::Isolate(libc::CLONE_NEWNET) => ("isolate", "network".into()),
            Step::Isolate(_) => ("isolate", "mount".into()),
            Step::Loopback => ("isolate", "network: loopback".into()),
            Step::Tmp => ("isolate", "mount: /tmp".into()),
            Step::Hide => ("isolate", "mount: hiding the node's volumes".into()),
            Step::UnixSockets => ("isolate", "unix sockets: seccomp".into()),
            Step::Proc => ("isolate", "pid: /proc".into()),
            Step::Bind(number, is_source) => {
                let bind = isolation.binds.get(number as usize).cloned().unwrap_or_default();
                let (path, hint) = match (is_source, error.errno) {
                    (true, _) => (bind.source, ""),
                    (false, libc::ENOENT) => {
                        (bind.target, "; create it on this node, or mount below the task's directory or /tmp")
                    }
                    (false, _) => (bind.target, ""),
                };
                let text = format!("mount {path}: {cause}{hint}{}", root_hint(error.errno));
                return failed("mount", error.errno, &text);
            }
            Step::IdMap(number) => {
                let source = isolation.binds.get(number as usize).map_or("", |bind| &bind.source);
                let uid = start.user.as_ref().map_or(0, |user| user.uid);
                let text = format!(
                    "mount {source}: the job's UID {uid} has no access, and this kernel or file system does not \
                     support an ID-mapped mount ({cause}); set `user` to the owner of the volume, or run \
                     `chown -R {uid}:{uid} {source}` on the node"
                );
                return failed("mount", libc::EACCES, &text);
            }
            _ => ("privileges", "no_new_privs".into()),
        };
        failed(step, error.errno, &format!("{step} {object}: {cause}{}", root_hint(error.errno)))
    }
}

/// Returns a hint to append to a permission error if the agent is not root, which is the usual cause.
pub(crate) fn root_hint(errno: i32) -> &'static str {
    let denied = matches!(errno, libc::EPERM | libc::EACCES) && !nix::unistd::geteuid().is_root();
    if denied { "; this requires the agent to run as root" } else { "" }
}

fn rlimit_name(resource: u32) -> String {
    let known = RLIMITS.iter().find(|(_, number)| *number == resource);
    known.map_or_else(|| resource.to_string(), |(name, _)| (*name).to_owned())
}

fn capability_names(set: u64) -> String {
    let names: Vec<&str> = CAPABILITIES
        .iter()
        .enumerate()
        .filter(|(bit, _)| set >> bit & 1 == 1)
        .map(|(_, name)| *name)
        .collect();
    format!("[{}]", names.join(", "))
}

/// # Safety
/// `option` must take only integer arguments.
unsafe fn prctl(option: i32, second: u64, third: u64) -> i64 {
    // SAFETY: The caller guarantees that no argument is interpreted as a pointer.
    unsafe { libc::syscall(libc::SYS_prctl, option, second, third, 0u64, 0u64) }
}

/// Drops all capabilities except `set` from the bounding set.
fn bound_capabilities(set: u64) -> Result<(), ChildError> {
    for number in (0..64).filter(|number| set >> number & 1 == 0) {
        // SAFETY: `PR_CAPBSET_DROP` takes only an integer.
        match check(unsafe { prctl(libc::PR_CAPBSET_DROP, number, 0) }, Step::Capabilities) {
            // The number is past the last capability that the kernel knows.
            Err(ChildError { errno: libc::EINVAL, .. }) => break,
            outcome => outcome?,
        }
    }
    Ok(())
}

/// Sets the effective, permitted and inheritable capabilities to `set`.
fn set_capabilities(set: u64) -> Result<(), ChildError> {
    /// `_LINUX_CAPABILITY_VERSION_3`, which uses two 32-bit words per set.
    const VERSION: u32 = 0x2008_0522;
    let mut head = [VERSION, 0];
    let (low, high) = (set as u32, (set >> 32) as u32);
    let sets = [[low, low, low], [high, high, high]];
    // SAFETY: Version 3 of `capset` reads a header of two words and two sets of three words. The kernel
    // writes to the header only if it does not support the version.
    check(unsafe { libc::syscall(libc::SYS_capset, head.as_mut_ptr(), sets.as_ptr()) }, Step::Capabilities)
}

/// Brings up `lo`, which is down in a new network namespace.
fn raise_loopback() -> Result<(), ChildError> {
    /// The kernel's `struct ifreq`.
    #[repr(C)]
    struct Request {
        name: [u8; 16],
        flags: i16,
        rest: [u8; 22],
    }
    let mut request =
        Request { name: [0; 16], flags: (libc::IFF_UP | libc::IFF_RUNNING) as i16, rest: [0; 22] };
    request.name[0] = b'l';
    request.name[1] = b'o';
    // SAFETY: `request` has the size and layout of `struct ifreq`, and only the socket that was just opened
    // is closed.
    unsafe {
        let socket = libc::socket(libc::AF_INET, libc::SOCK_DGRAM | libc::SOCK_CLOEXEC, 0);
        check(socket.into(), Step::Loopback)?;
        let outcome =
            check(libc::ioctl(socket, libc::SIOCSIFFLAGS as _, &raw mut request).into(), Step::Loopback);
        libc::close(socket);
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Rlimit;

    #[test]
    fn soft_limit_above_hard_limit_is_rejected() {
        let rlimits = vec![Rlimit { resource: 7, soft: Some(10), hard: Some(5) }];
        let error = PreparedIsolation::new(&Isolation { rlimits, ..<_>::default() }).unwrap_err();
        assert!(error.job_fault && error.message.contains("nofile"), "{error:?}");
    }

    #[test]
    fn errors_name_the_rejected_setting() {
        let rlimits = vec![Rlimit { resource: 8, soft: Some(10), hard: None }];
        let isolation = Isolation { rlimits, capabilities: Some(1 << 12 | 1), ..<_>::default() };
        let isolated = PreparedIsolation::new(&isolation).unwrap();
        let start = Start { isolation, ..<_>::default() };
        let error_for = |step| isolated.explain(&start, ChildError { step, errno: libc::EINVAL }).message;
        assert_eq!(error_for(Step::Rlimit(0)), "rlimits memlock 10:unlimited: Invalid argument");
        assert_eq!(error_for(Step::Capabilities), "capabilities [chown, net_admin]: Invalid argument");
        assert_eq!(error_for(Step::Isolate(libc::CLONE_NEWNET)), "isolate network: Invalid argument");
    }
}
