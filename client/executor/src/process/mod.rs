//! Process setup for the reaper and the executor: signals, standard streams, limits and names.

pub(crate) mod pidfd;
pub(crate) mod tree;

use std::fs;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::path::Path;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, sigprocmask};
use procfs::FromRead as _;
use procfs::process::Stat;

/// Size above which the executor's own log is truncated at startup.
const LOG_BYTES_MAX: u64 = 1 << 20;

/// The agent's original process settings, which are restored for each task.
#[derive(Debug, Clone)]
pub(crate) struct Inherited {
    pub(crate) nofile: libc::rlimit,
    /// The value for `oom_score_adj`.
    pub(crate) oom_score: String,
}

/// The open-file limit that the executor requests: four descriptors per attempt, plus headroom.
const NOFILE_TARGET: u64 = 1 << 18;

/// Blocks all signals and returns the signals in `read` as a set for a signalfd.
pub(crate) fn block_all_signals<const N: usize>(read: [Signal; N]) -> SigSet {
    // This fails only if `how` is invalid.
    let _ = sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::all()), None);
    read.into_iter().collect()
}

/// Unblocks all signals and stops ignoring SIGCHLD. Both settings survive `exec`, and while SIGCHLD is ignored the
/// kernel discards exit statuses. Call this before creating threads or children.
pub fn reset_signals() {
    // SAFETY: The default disposition runs no code in this process.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
    let _ = sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None);
}

/// Exits without running the destructors or exit handlers inherited from the agent.
pub(crate) fn exit(code: i32) -> ! {
    // SAFETY: `_exit` has no preconditions. It skips the exit handlers that this process inherited from the
    // agent.
    unsafe { libc::_exit(code) }
}

/// Writes one line to the executor's log. Write errors are ignored.
pub(crate) fn log_line(line: &str) {
    let _ = writeln!(io::stderr(), "{} [{}] {line}", crate::clock::wall_ms(), std::process::id());
}

/// Returns whether the host is in the final phase of shutdown, in which PID 1 is `systemd-shutdown` and kills
/// all processes.
pub(crate) fn is_host_shutting_down() -> bool {
    // The kernel truncates process names to 15 bytes.
    fs::read_to_string("/proc/1/comm").is_ok_and(|name| name.trim_end() == "systemd-shutdow")
}

/// Starts a new session, changes to `/` and redirects the standard streams. Standard error goes to `log`.
pub(crate) fn detach(log: &Path) -> io::Result<()> {
    nix::unistd::setsid()?;
    nix::unistd::chdir("/")?;
    let null = fs::OpenOptions::new().read(true).write(true).open("/dev/null")?;
    let long = fs::metadata(log).is_ok_and(|meta| meta.len() > LOG_BYTES_MAX);
    if long {
        fs::remove_file(log)?;
    }
    let log = fs::OpenOptions::new().create(true).append(true).open(log);
    nix::unistd::dup2_stdin(&null)?;
    nix::unistd::dup2_stdout(&null)?;
    nix::unistd::dup2_stderr(log.as_ref().unwrap_or(&null))?;
    Ok(())
}

/// Closes every descriptor above 2 except `kept`.
pub(crate) fn close_all_but(kept: &[BorrowedFd<'_>]) -> io::Result<()> {
    let open: Vec<RawFd> = fs::read_dir("/proc/self/fd")?
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .collect();
    for fd in open {
        if fd > 2 && !kept.iter().any(|kept| kept.as_raw_fd() == fd) {
            // SAFETY: This is a freshly forked process that never returns to the code that owns the
            // descriptor, so it is neither used nor closed again.
            unsafe { libc::close(fd) };
        }
    }
    Ok(())
}

/// Captures the settings to restore for tasks. Call this before [`raise_limits`].
pub(crate) fn inherited() -> Inherited {
    let (rlim_cur, rlim_max) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((1024, 4096));
    let nofile = libc::rlimit { rlim_cur, rlim_max };
    let text = fs::read_to_string("/proc/self/oom_score_adj").unwrap_or_default();
    // Tasks must not inherit the agent's protection from the OOM killer.
    let oom_score = text.trim().parse().unwrap_or(0).max(0i32);
    Inherited { nofile, oom_score: oom_score.to_string() }
}

pub(crate) fn files_max() -> usize {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft as usize)
}

/// Protects this process from the OOM killer and raises its open-file limit, as far as permitted.
pub(crate) fn raise_limits(origin: &Inherited) {
    // This fails without root, which leaves the OOM score unchanged.
    let _ = fs::write("/proc/self/oom_score_adj", "-900");
    let current_max = origin.nofile.rlim_max;
    for hard in [current_max.max(NOFILE_TARGET), current_max] {
        if setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok() {
            break;
        }
    }
}

/// Returns an identifier of the running binary, used to detect an executor or a network process that runs a
/// different one.
#[must_use]
pub fn binary_id() -> String {
    use std::os::unix::fs::MetadataExt;
    let version = env!("CARGO_PKG_VERSION");
    match fs::metadata("/proc/self/exe") {
        Ok(file) => format!("{version} {}:{}:{}.{}", file.dev(), file.ino(), file.mtime(), file.mtime_nsec()),
        Err(_) => version.into(),
    }
}

/// Sets the process name and command line shown by `ps` and `top`, so that `pkill -f` patterns for the agent
/// do not match. The kernel truncates the name to 15 bytes.
pub(crate) fn rename(name: &std::ffi::CStr) {
    let _ = nix::sys::prctl::set_name(name);
    if let Some((start, length)) = argument_area() {
        let bytes = name.to_bytes();
        let used = bytes.len().min(length.saturating_sub(1));
        // SAFETY: The kernel reports this writable range as the argument strings, and `used` is less than its
        // length. The process has one thread and holds no reference into the range.
        unsafe {
            std::ptr::write_bytes(start as *mut u8, 0, length);
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), start as *mut u8, used);
        }
    }
}

fn argument_area() -> Option<(usize, usize)> {
    let stat = Stat::from_file("/proc/self/stat").ok()?;
    let (start, end) = (stat.arg_start? as usize, stat.arg_end? as usize);
    (start != 0 && end > start).then(|| (start, end - start))
}

/// Creates a pipe for a standard stream of a task or command, and returns its read and write ends.
///
/// Opening `/dev/stdout` checks the pipe's mode, so every user gets access, including one that the program
/// switches to later. The only path to the pipe is `/proc/PID/fd`, which the kernel protects.
///
/// # Errors
/// Fails if the process or the system is out of file descriptors.
pub fn stdio_pipe() -> std::io::Result<(std::os::fd::OwnedFd, std::os::fd::OwnedFd)> {
    let (read, write) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC)?;
    // A sandboxed kernel may refuse. The inherited descriptors work regardless.
    let _ = rustix::fs::fchmod(&write, rustix::fs::Mode::from_raw_mode(0o666));
    Ok((read, write))
}
