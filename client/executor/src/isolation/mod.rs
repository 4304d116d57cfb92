//! Applies resource limits, priorities, namespaces and privileges to a child before `exec`.
//!
//! The executor prepares everything. The functions for the child run in the executor's address space and only
//! make system calls.

mod id_map;
mod mounts;
pub(crate) mod pid_namespace;
pub(crate) mod unix_sockets;

use mounts::Mounts;
use proto::model::{CAPABILITIES, RLIMITS};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::thread::{self, CapabilitySet, CapabilitySets};

use crate::credentials::capabilities;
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

#[derive(Debug, Clone, Copy)]
pub(crate) struct ChildError {
    pub(crate) step: Step,
    pub(crate) errno: i32,
}

/// Converts a system call's return value to a `Result`, reading `errno` on failure.
pub(crate) fn check(result: i64, step: Step) -> Result<(), ChildError> {
    if result >= 0 { Ok(()) } else { Err(ChildError { step, errno: nix::errno::Errno::last_raw() }) }
}

fn at(step: Step) -> impl Fn(Errno) -> ChildError {
    move |errno| ChildError { step, errno: errno.raw_os_error() }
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
    oom_score: Option<String>,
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
        Ok(PreparedIsolation {
            pid: isolation.pid,
            ipc: isolation.ipc,
            network: isolation.network,
            deny_unix_sockets: isolation.deny_unix_sockets,
            mounts: Mounts::new(isolation)?,
            rlimits,
            nice: isolation.nice,
            oom_score: isolation.oom_score_adj.map(|score| score.to_string()),
            capabilities: isolation.capabilities,
            no_new_privileges: !isolation.new_privileges,
        })
    }

    /// Sets the OOM score adjustment in the child. If the task specifies none, the child restores the agent's
    /// value and ignores errors.
    pub(crate) fn set_oom_score(&self, inherited: &[u8]) -> Result<(), ChildError> {
        let requested = self.oom_score.as_ref().map(String::as_bytes);
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        let file = rustix::fs::open(c"/proc/self/oom_score_adj", flags, Mode::empty());
        let written = file.and_then(|file| rustix::io::write(file, requested.unwrap_or(inherited)));
        if requested.is_some() { written.map(drop).map_err(at(Step::OomScore)) } else { Ok(()) }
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
        if let Some(set) = self.capabilities {
            bound_capabilities(set).map_err(at(Step::Capabilities))?;
            if !is_root {
                thread::set_keep_capabilities(true).map_err(at(Step::Capabilities))?;
            }
        }
        if let Some(User { uid, gid, groups }) = user {
            // SAFETY: The pointer and the length come from one vector. The other calls take only integers.
            unsafe {
                check(libc::syscall(libc::SYS_setgroups, groups.len(), groups.as_ptr()), Step::User)?;
                check(libc::syscall(libc::SYS_setresgid, *gid, *gid, *gid), Step::User)?;
                check(libc::syscall(libc::SYS_setresuid, *uid, *uid, *uid), Step::User)?;
            }
        }
        if let Some(mask) = self.capabilities {
            let set = CapabilitySet::from_bits_retain(mask);
            let sets = CapabilitySets { effective: set, permitted: set, inheritable: set };
            thread::set_capabilities(None, sets).map_err(at(Step::Capabilities))?;
            // Root regains its bounding set on `exec`. Other users keep only ambient capabilities.
            if !is_root {
                capabilities(mask)
                    .try_for_each(|capability| thread::configure_capability_in_ambient_set(capability, true))
                    .map_err(at(Step::Capabilities))?;
            }
        }
        if self.no_new_privileges {
            thread::set_no_new_privs(true).map_err(at(Step::Privileges))?;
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

/// Drops all capabilities except `set` from the bounding set.
fn bound_capabilities(set: u64) -> Result<(), Errno> {
    match capabilities(!set).try_for_each(thread::remove_capability_from_bounding_set) {
        // The number is past the last capability that the kernel knows.
        Err(Errno::INVAL) => Ok(()),
        outcome => outcome,
    }
}

/// Brings up `lo`, which is down in a new network namespace.
fn raise_loopback() -> Result<(), ChildError> {
    // SAFETY: All zeros are a valid `ifreq`, which is the argument that the `ioctl` expects. Only the socket that
    // was just opened is closed.
    unsafe {
        let mut request: libc::ifreq = std::mem::zeroed();
        request.ifr_name[0] = b'l' as libc::c_char;
        request.ifr_name[1] = b'o' as libc::c_char;
        request.ifr_ifru.ifru_flags = (libc::IFF_UP | libc::IFF_RUNNING) as i16;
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
