//! Creates the user namespace that describes an ID-mapped mount.

use std::fs::File;
use std::io;

/// Returns a user namespace in which the UID and GID of `owner` trade places with `id`. All other IDs stay.
pub(super) fn swapping(owner: (u32, u32), id: u32) -> io::Result<File> {
    // The child only provides the namespace, which it keeps as a zombie. It has no exit signal, so only the wait
    // below reaps it.
    // SAFETY: Without `CLONE_VM` the child has its own copy of the memory, and it exits at once.
    let pid = unsafe {
        match libc::syscall(libc::SYS_clone, libc::CLONE_NEWUSER, 0usize, 0usize, 0usize, 0usize) {
            0 => libc::_exit(0),
            -1 => return Err(io::Error::last_os_error()),
            pid => pid as i32,
        }
    };
    let namespace = std::fs::write(format!("/proc/{pid}/uid_map"), swap_table(owner.0, id))
        .and_then(|()| std::fs::write(format!("/proc/{pid}/gid_map"), swap_table(owner.1, id)))
        .and_then(|()| File::open(format!("/proc/{pid}/ns/user")));
    // SAFETY: The status pointer may be null.
    unsafe { libc::waitpid(pid, std::ptr::null_mut(), libc::__WALL) };
    namespace
}

/// Formats the lines of `uid_map`, as described in user_namespaces(7).
fn swap_table(one: u32, other: u32) -> String {
    let (low, high) = (one.min(other), one.max(other));
    let between = |from: u32, to: u32| (from, from, to.saturating_sub(from));
    let (after_low, after_high) = (low.saturating_add(1), high.saturating_add(1));
    let swapped = [(low, high, 1), (high, low, u32::from(low != high))];
    let kept = [between(0, low), between(after_low, high), between(after_high, u32::MAX)];
    let lines = swapped.into_iter().chain(kept).filter(|(.., count)| *count > 0);
    lines.map(|(inside, outside, count)| format!("{inside} {outside} {count}\n")).collect()
}
