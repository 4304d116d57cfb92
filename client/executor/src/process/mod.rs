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

/// What the agent's process had and a task gets back.
#[derive(Debug, Clone)]
pub(crate) struct Origin {
    /// Limits of open files, soft and hard.
    pub(crate) nofile: libc::rlimit,
    /// Contents of `oom_score_adj`.
    pub(crate) oom_score: String,
}

/// The open-file limit an executor asks for when it may: four descriptors per attempt and room.
const FILES_WANTED: u64 = 1 << 18;

/// Blocks all signals and returns the set of `read` ones, for a signalfd.
pub(crate) fn block_all_signals<const N: usize>(read: [Signal; N]) -> SigSet {
    // It fails only for an invalid `how`.
    let _ = sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::all()), None);
    read.into_iter().collect()
}

/// Ends this process without running anything of the agent it was forked from.
pub(crate) fn exit(code: i32) -> ! {
    // SAFETY: `_exit` has no preconditions. It skips the exit handlers that this process inherited from the
    // agent.
    unsafe { libc::_exit(code) }
}

/// Writes one line to the executor's log; a full disk costs the line.
pub(crate) fn note(line: &str) {
    let _ = writeln!(io::stderr(), "{} [{}] {line}", crate::clock::wall_ms(), std::process::id());
}

/// Whether process 1 is ending everything because the machine goes down: systemd has become another program by then.
pub(crate) fn machine_goes_down() -> bool {
    // The kernel keeps 15 bytes of a name.
    fs::read_to_string("/proc/1/comm").is_ok_and(|name| name.trim_end() == "systemd-shutdow")
}

/// Counts this process' threads.
pub(crate) fn threads() -> io::Result<usize> {
    Ok(fs::read_dir("/proc/self/task")?.count())
}

/// Detaches from terminal, directory and standard streams; standard error goes to `log`.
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

/// Returns what a task gets back, as this process has it before [`take_protection`].
pub(crate) fn origin() -> Origin {
    let (rlim_cur, rlim_max) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((1024, 4096));
    let nofile = libc::rlimit { rlim_cur, rlim_max };
    let text = fs::read_to_string("/proc/self/oom_score_adj").unwrap_or_default();
    // An agent may be protected, its tasks are not with it.
    let oom_score = text.trim().parse().unwrap_or(0).max(0i32);
    Origin { nofile, oom_score: oom_score.to_string() }
}

/// Returns how many descriptors this process may have.
pub(crate) fn files_max() -> usize {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft as usize)
}

/// Takes the reaper's own protection and limits as far as permitted.
pub(crate) fn take_protection(origin: &Origin) {
    // Without permission (not root) the executor is as mortal as anybody.
    let _ = fs::write("/proc/self/oom_score_adj", "-900");
    let most = origin.nofile.rlim_max;
    for hard in [most.max(FILES_WANTED), most] {
        if setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok() {
            break;
        }
    }
}

/// Names the program this process runs, so that an executor of an older one can be told from our own.
pub(crate) fn image() -> String {
    use std::os::unix::fs::MetadataExt;
    let version = env!("CARGO_PKG_VERSION");
    match fs::metadata("/proc/self/exe") {
        Ok(file) => format!("{version} {}:{}:{}.{}", file.dev(), file.ino(), file.mtime(), file.mtime_nsec()),
        Err(_) => version.into(),
    }
}

/// Renames this process for `ps`, `top` and whoever kills agents by their command line.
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

/// Returns the address and length of this process's argument strings.
fn argument_area() -> Option<(usize, usize)> {
    let stat = Stat::from_file("/proc/self/stat").ok()?;
    let (start, end) = (stat.arg_start? as usize, stat.arg_end? as usize);
    (start != 0 && end > start).then(|| (start, end - start))
}
