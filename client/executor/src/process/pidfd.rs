//! Uses pidfds to observe processes that are not children of the reaper.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

/// A placeholder for an unknown wait status. No real status has this value.
pub(crate) const STATUS_LOST: i32 = i32::MIN;

/// Opens a pidfd. Returns `None` if the process does not exist.
pub(crate) fn open(pid: u32) -> Option<OwnedFd> {
    pidfd_open(Pid::from_raw(i32::try_from(pid).ok()?)?, PidfdFlags::empty()).ok()
}

/// Returns the wait status of an exited process, or `None` while it is running. The status is [`STATUS_LOST`]
/// if the kernel does not provide it.
pub(crate) fn try_wait(pidfd: &OwnedFd) -> Option<i32> {
    let ready = poll(&mut [PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO).ok()? > 0;
    ready.then(|| exit_status(pidfd).unwrap_or(STATUS_LOST))
}

/// Returns the status of a process that another parent reaped (`PIDFD_GET_INFO` with `PIDFD_INFO_EXIT`, Linux
/// 6.15).
fn exit_status(pidfd: &OwnedFd) -> Option<i32> {
    /// The first version of the kernel's `struct pidfd_info`.
    #[repr(C)]
    #[derive(Default)]
    struct Info {
        mask: u64,
        cgroupid: u64,
        ids: [u32; 11],
        exit_code: i32,
    }
    const INFO_EXIT: u64 = 1 << 3;
    // _IOWR(0xFF, 11, struct pidfd_info)
    const GET_INFO: u64 = 3 << 30 | (size_of::<Info>() as u64) << 16 | 0xff << 8 | 11;
    let mut info = Info { mask: INFO_EXIT, ..Info::default() };
    // SAFETY: `info` is writable and has the size that is encoded in the request number.
    let failed = unsafe { libc::ioctl(pidfd.as_raw_fd(), GET_INFO as _, &mut info) } != 0;
    (!failed && info.mask & INFO_EXIT != 0).then_some(info.exit_code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_exit_and_status_if_kernel_supports_it() {
        let mut child = std::process::Command::new("/bin/sh")
            .args(["-c", "read x; exit 7"])
            .stdin(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let pidfd = open(child.id()).unwrap();
        assert_eq!(try_wait(&pidfd), None);
        drop(child.stdin.take());
        child.wait().unwrap();
        let status = try_wait(&pidfd).unwrap();
        assert!(status == 7 << 8 || status == super::super::pidfd::STATUS_LOST, "status {status:x}");
        assert!(open(child.id()).is_none());
    }
}
