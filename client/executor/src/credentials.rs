//! Accesses host files with the permissions of a task's user.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{CWD, Gid, Mode, OFlags, PROC_SUPER_MAGIC, ResolveFlags, Uid};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid, getgroups};
use rustix::thread::{CapabilitySet, set_thread_groups, set_thread_res_gid, set_thread_res_uid};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserIds {
    pub uid: u32,
    pub gid: u32,
    /// The complete list of supplementary groups.
    pub groups: Vec<u32>,
}

impl UserIds {
    /// Returns the user whose only group has the same number, such as the user of a job.
    #[must_use]
    pub fn with_own_group(id: u32) -> Self {
        Self { uid: id, gid: id, groups: vec![id] }
    }
}

/// Runs `work` on this thread with the effective IDs of `user`, and therefore without capabilities. Switching
/// only the file system UID would leave `/proc/sys` and the directories of other processes accessible. Nothing
/// is switched if `user` is `None` or the caller is not root.
///
/// # Errors
/// If the IDs cannot be switched, or `work` fails.
pub fn as_user<T>(user: Option<&UserIds>, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let Some(user) = user.filter(|_| geteuid().is_root()) else { return work() };
    let (own_gid, own_groups) = (getegid(), getgroups()?);
    let groups: Vec<Gid> = user.groups.iter().copied().map(Gid::from_raw).collect();
    set_thread_groups(&groups)?;
    let result = set_thread_res_gid(None, Gid::from_raw(user.gid), None)
        .and_then(|()| set_thread_res_uid(None, Uid::from_raw(user.uid), None))
        .map_err(io::Error::from)
        .and_then(|()| work());
    set_thread_res_uid(None, Uid::ROOT, None)?;
    set_thread_res_gid(None, own_gid, None)?;
    set_thread_groups(&own_groups)?;
    result
}

/// Opens a file that a job names. A new file gets mode 0640. The call does not wait for the other end of a FIFO.
///
/// With a `user`, files in `/proc` and links such as `/proc/self/fd/N` are refused, because `/proc/self` is the
/// calling daemon and not the task.
///
/// # Errors
/// If the user may not open the file.
pub fn open(user: Option<&UserIds>, path: &Path, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    let mode = Mode::from_raw_mode(if flags.contains(OFlags::CREATE) { 0o640 } else { 0 });
    if user.is_none() {
        return Ok(rustix::fs::open(path, flags, mode)?.into());
    }
    let file =
        as_user(user, || match rustix::fs::openat2(CWD, path, flags, mode, ResolveFlags::NO_MAGICLINKS) {
            // Linux before 5.6.
            Err(Errno::NOSYS) => Ok(rustix::fs::open(path, flags, mode)?),
            opened => Ok(opened?),
        })?;
    if rustix::fs::fstatfs(&file)?.f_type == PROC_SUPER_MAGIC {
        return Err(Errno::ACCESS.into());
    }
    Ok(file.into())
}

/// Splits a bit mask into single capabilities, in ascending order.
pub fn capabilities(mask: u64) -> impl Iterator<Item = CapabilitySet> {
    (0..64).map(|number| 1 << number).filter(move |bit| mask & bit != 0).map(CapabilitySet::from_bits_retain)
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn user_gains_nothing_from_the_daemon_as_root() {
        assert!(geteuid().is_root(), "this test needs root");
        let user = UserIds::with_own_group(65534);
        let held = open(Some(&user), "/etc/passwd".as_ref(), OFlags::RDONLY).unwrap();
        for (path, flags) in [
            ("/etc/passwd", OFlags::WRONLY),
            ("/proc/sys/kernel/domainname", OFlags::WRONLY),
            ("/proc/self/status", OFlags::RDONLY),
            ("/proc/self/root/etc/passwd", OFlags::RDONLY),
            (&format!("/proc/self/fd/{}", held.as_raw_fd()), OFlags::RDONLY),
        ] {
            assert!(open(Some(&user), path.as_ref(), flags).is_err(), "{path}");
        }
        open(None, "/etc/shadow".as_ref(), OFlags::RDONLY).expect("root's credentials are restored");
    }
}
