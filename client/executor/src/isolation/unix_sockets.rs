//! A seccomp filter that keeps a process and its descendants from using Unix sockets.
//!
//! Connected pairs of stream sockets remain, because runtimes need them and they cannot reach another task. A datagram
//! socket can send to any path, even if it belongs to a pair. `io_uring` and the system calls of other architectures
//! would bypass the filter, so they fail with `ENOSYS`.

use libc::{BPF_ABS, BPF_ALU, BPF_AND, BPF_JEQ, BPF_JGE, BPF_JMP, BPF_LD, BPF_RET, BPF_W, sock_filter};
use nix::errno::Errno;

/// `AUDIT_ARCH_X86_64` or `AUDIT_ARCH_AARCH64`. Both are little-endian.
const ARCHITECTURE: u32 = if cfg!(target_arch = "x86_64") { 0xC000_003E } else { 0xC000_00B7 };
/// The first system call number of the x32 ABI.
const X32: u32 = 0x4000_0000;
/// The bits of a socket's type that are not flags.
const TYPE_MASK: u32 = 0xf;

/// The offsets in `struct seccomp_data`. Those of the arguments select their lower 32 bits, which the kernel uses.
const NUMBER: u32 = 0;
const ARCH: u32 = 4;
const FIRST_ARGUMENT: u32 = 16;
const SECOND_ARGUMENT: u32 = 24;

const fn statement(code: u32, k: u32) -> sock_filter {
    sock_filter { code: code as u16, jt: 0, jf: 0, k }
}

const fn load(offset: u32) -> sock_filter {
    statement(BPF_LD | BPF_W | BPF_ABS, offset)
}

/// Compares the loaded value with `k`, and skips `jt` instructions if the test holds, and otherwise `jf`.
const fn jump(test: u32, k: u32, jt: u8, jf: u8) -> sock_filter {
    sock_filter { jt, jf, ..statement(BPF_JMP | test, k) }
}

const fn fail(errno: i32) -> sock_filter {
    statement(BPF_RET, libc::SECCOMP_RET_ERRNO | errno as u32)
}

static FILTER: [sock_filter; 16] = [
    load(ARCH),
    jump(BPF_JEQ, ARCHITECTURE, 0, 3),
    load(NUMBER),
    jump(BPF_JGE, X32, 1, 0),
    jump(BPF_JEQ, libc::SYS_io_uring_setup as u32, 0, 1),
    fail(libc::ENOSYS),
    jump(BPF_JEQ, libc::SYS_socket as u32, 0, 2),
    load(FIRST_ARGUMENT),
    jump(BPF_JEQ, libc::AF_UNIX as u32, 5, 6),
    jump(BPF_JEQ, libc::SYS_socketpair as u32, 0, 5),
    load(SECOND_ARGUMENT),
    statement(BPF_ALU | BPF_AND, TYPE_MASK),
    jump(BPF_JEQ, libc::SOCK_STREAM as u32, 2, 0),
    jump(BPF_JEQ, libc::SOCK_SEQPACKET as u32, 1, 0),
    fail(libc::EAFNOSUPPORT),
    statement(BPF_RET, libc::SECCOMP_RET_ALLOW),
];

/// Installs the filter in the calling thread. Makes one system call, so it is safe between `fork` and `exec`.
///
/// # Errors
/// If the caller is not root, or the kernel or the architecture is not supported.
pub fn deny_unix_sockets() -> nix::Result<()> {
    if !cfg!(any(target_arch = "x86_64", target_arch = "aarch64")) {
        return Err(Errno::ENOSYS);
    }
    let program = libc::sock_fprog { len: FILTER.len() as u16, filter: FILTER.as_ptr().cast_mut() };
    // Without this flag, kernels before 5.16 turn on Spectre mitigations that slow the task down.
    let flags = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: `program` describes a static array, which the kernel only reads.
    let result = unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &program) };
    Errno::result(result).map(drop)
}
