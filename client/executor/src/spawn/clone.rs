//! Creates a sibling process with `vfork` semantics: it shares memory with the caller until `exec`.
//!
//! `posix_spawn` cannot make the reaper the parent (`CLONE_PARENT`), create the child inside its cgroup
//! (`CLONE_INTO_CGROUP`, which avoids a slow migration), or let the child report its pid before `exec`. If
//! `clone3` is missing or filtered, libc's `clone` provides everything except the cgroup.

use std::ffi::c_void;
use std::io;
use std::os::fd::RawFd;

/// The function that runs in the child. It must not return, allocate, unwind or touch libc's thread-local
/// state.
pub(crate) type Body = extern "C" fn(*mut c_void) -> i32;

/// The stack on which children run until `exec`, one at a time.
#[derive(Debug)]
pub(crate) struct Stack {
    memory: Box<[u128]>,
}

const STACK_BYTES: usize = 64 << 10;

impl Stack {
    /// Allocates the stack. Its pages use memory only once a child has run.
    pub(crate) fn new() -> Stack {
        Stack { memory: vec![0u128; STACK_BYTES / 16].into_boxed_slice() }
    }

    /// Runs `body(argument)` in a new child and returns its PID once the child has called `exec` or exited.
    ///
    /// `before_fallback` is called if the child cannot be created in `cgroup`, so that `body` can join the
    /// cgroup itself.
    ///
    /// # Safety
    /// `argument` must be what `body` expects and stay valid during the call. This process must have one
    /// thread, and all signals must be blocked so that no handler runs in the child on this process's memory.
    pub(crate) unsafe fn run(
        &mut self,
        body: Body,
        argument: *mut c_void,
        cgroup: Option<RawFd>,
        before_fallback: impl FnOnce(),
    ) -> io::Result<u32> {
        // SAFETY: `clone3` has the same requirements as this function.
        match unsafe { self.clone3(body, argument, cgroup) } {
            Ok(pid) => return Ok(pid),
            Err(error) if may_be_unsupported(&error) => {}
            Err(error) => return Err(error),
        }
        before_fallback();
        let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::CLONE_PARENT | libc::SIGCHLD;
        // SAFETY: The stack is exclusively borrowed and 16-byte aligned, and `CLONE_VFORK` suspends this
        // process while the child uses it. The caller guarantees that `argument` suits `body`.
        let pid = unsafe {
            let top = self.memory.as_mut_ptr_range().end.cast::<c_void>();
            libc::clone(body, top, flags, argument)
        };
        if pid < 0 { Err(io::Error::last_os_error()) } else { Ok(pid as u32) }
    }

    /// # Safety
    /// Same requirements as [`Stack::run`].
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    unsafe fn clone3(&mut self, body: Body, argument: *mut c_void, cgroup: Option<RawFd>) -> io::Result<u32> {
        const INTO_CGROUP: u64 = 0x2_0000_0000;
        // SAFETY: All fields are integers.
        let mut arguments: libc::clone_args = unsafe { std::mem::zeroed() };
        // With CLONE_PARENT the child inherits the caller's exit signal, and `exit_signal` must be 0.
        arguments.flags = (libc::CLONE_VM | libc::CLONE_VFORK | libc::CLONE_PARENT) as u64;
        arguments.stack = self.memory.as_mut_ptr() as u64;
        arguments.stack_size = (self.memory.len() * 16) as u64;
        if let Some(fd) = cgroup {
            arguments.flags |= INTO_CGROUP;
            arguments.cgroup = fd as u64;
        }
        // SAFETY: `arguments` is a valid `clone_args` with `CLONE_VM`, `CLONE_VFORK` and an exclusively
        // borrowed, aligned stack. The caller guarantees that `argument` suits `body`.
        let result =
            unsafe { raw_clone3(&raw mut arguments as usize, size_of::<libc::clone_args>(), body, argument) };
        if result < 0 { Err(io::Error::from_raw_os_error(-result as i32)) } else { Ok(result as u32) }
    }

    /// # Safety
    /// Same requirements as [`Stack::run`].
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    unsafe fn clone3(&mut self, _: Body, _: *mut c_void, _: Option<RawFd>) -> io::Result<u32> {
        Err(io::Error::from_raw_os_error(libc::ENOSYS))
    }
}

/// Returns whether plain `clone` may succeed after this `clone3` error: the call is missing (ENOSYS),
/// filtered by seccomp (EPERM), lacks the flag (EINVAL, E2BIG), or the cgroup does not accept it (EBUSY,
/// EOPNOTSUPP, EACCES).
fn may_be_unsupported(error: &io::Error) -> bool {
    let known =
        [libc::ENOSYS, libc::EPERM, libc::EINVAL, libc::E2BIG, libc::EBUSY, libc::EOPNOTSUPP, libc::EACCES];
    error.raw_os_error().is_some_and(|errno| known.contains(&errno))
}

/// # Safety
/// `arguments` must point to a `clone_args` of `size` bytes with `CLONE_VFORK` and an unused, 16-byte aligned
/// stack. The requirements of [`Stack::run`] also apply.
#[cfg(target_arch = "x86_64")]
unsafe fn raw_clone3(arguments: usize, size: usize, body: Body, argument: *mut c_void) -> isize {
    let result: isize;
    // SAFETY: The child resumes after `syscall` on its own stack, with r12 and r13 preserved, and calls
    // `body`, which never returns. In the parent only rax, rcx and r11 change.
    unsafe {
        std::arch::asm!(
            "syscall",
            "test rax, rax",
            "jnz 2f",
            "xor ebp, ebp",
            "mov rdi, r12",
            "call r13",
            "ud2",
            "2:",
            inlateout("rax") libc::SYS_clone3 as isize => result,
            in("rdi") arguments,
            in("rsi") size,
            in("r12") argument,
            in("r13") body,
            lateout("rcx") _,
            lateout("r11") _,
        );
    }
    result
}

/// # Safety
/// `arguments` must point to a `clone_args` of `size` bytes with `CLONE_VFORK` and an unused, 16-byte aligned
/// stack. The requirements of [`Stack::run`] also apply.
#[cfg(target_arch = "aarch64")]
unsafe fn raw_clone3(arguments: usize, size: usize, body: Body, argument: *mut c_void) -> isize {
    let result: isize;
    // SAFETY: The child resumes after `svc` on its own stack, with x20 and x21 preserved, and calls `body`,
    // which never returns. In the parent only x0 changes.
    unsafe {
        std::arch::asm!(
            "svc 0",
            "cbnz x0, 2f",
            "mov x29, xzr",
            "mov x0, x20",
            "blr x21",
            "brk 1",
            "2:",
            inlateout("x0") arguments as isize => result,
            in("x1") size,
            in("x8") libc::SYS_clone3,
            in("x20") argument,
            in("x21") body,
        );
    }
    result
}
