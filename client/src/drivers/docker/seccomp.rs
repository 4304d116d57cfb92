//! The seccomp profile of a container that must not use Unix sockets.
//!
//! Docker cannot add rules to its default profile, only replace it. This profile therefore also denies the system calls
//! that the default one denies and that need no capability. The rules for sockets are those of
//! [`executor::deny_unix_sockets`].

use serde_json::{Value, json};

/// Calls that fail with `EPERM`, as under Docker's default profile.
const DENIED: &str = "add_key bpf fanotify_init get_mempolicy io_pgetevents kcmp keyctl mbind migrate_pages move_pages \
                      perf_event_open personality pidfd_getfd process_madvise quotactl quotactl_fd request_key \
                      set_mempolicy setns sysfs syslog unshare uselib userfaultfd ustat vmsplice";
/// Calls whose arguments a filter cannot inspect. Programs fall back to others after `ENOSYS`.
const MISSING: &str = "clone3 io_uring_setup socketcall";
/// The kernel ignores the upper half of an `int` argument, so the filter must too.
const INT_MASK: u32 = u32::MAX;
/// The bits of a socket's type that are not flags.
const TYPE_MASK: u32 = 0xf;

/// Returns the value for Docker's `SecurityOpt`. It lists no architectures, so only native programs can run.
pub(super) fn without_unix_sockets() -> String {
    let deny = |names: &str, errno: i32, args: Value| {
        let names: Vec<&str> = names.split(' ').collect();
        json!({"names": names, "action": "SCMP_ACT_ERRNO", "errnoRet": errno, "args": args})
    };
    let argument = |index: u8, mask: u32, value: i32| json!([{"index": index, "op": "SCMP_CMP_MASKED_EQ", "value": mask, "valueTwo": value}]);
    let rules = [
        deny("socket", libc::EAFNOSUPPORT, argument(0, INT_MASK, libc::AF_UNIX)),
        deny("socketpair", libc::EAFNOSUPPORT, argument(1, TYPE_MASK, libc::SOCK_DGRAM)),
        deny("socketpair", libc::EAFNOSUPPORT, argument(1, TYPE_MASK, libc::SOCK_RAW)),
        deny("socket", libc::EPERM, argument(0, INT_MASK, libc::AF_ALG)),
        deny("socket", libc::EPERM, argument(0, INT_MASK, libc::AF_VSOCK)),
        deny("clone", libc::EPERM, argument(0, libc::CLONE_NEWUSER as u32, libc::CLONE_NEWUSER)),
        deny(DENIED, libc::EPERM, json!([])),
        deny(MISSING, libc::ENOSYS, json!([])),
    ];
    format!("seccomp={}", json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": rules}))
}
