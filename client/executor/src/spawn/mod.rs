//! Spawns a task. The executor prepares everything, and the child only makes system calls.
//!
//! The child's steps, in order: new session; v1 cgroups; OOM score; pid to the reaper; stdio; umask 022;
//! namespaces and mounts; limits; capabilities, groups, gid, uid and no-new-privileges; working directory;
//! signals; close descriptors; `exec`. The environment is exactly the requested one plus a mark that
//! identifies the process tree when cgroups are unavailable.

pub(crate) mod clone;

use std::ffi::{CString, c_char, c_void};
use std::fs::File;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};

use clone::Stack;

use crate::isolation::{ChildError, PreparedIsolation, Step, check, root_hint};
use crate::link::{HEADER_BYTES, KIND_PID};
use crate::process::Inherited;
use crate::process::tree::MARK;
use crate::protocol::{Start, StartFailed, User, failed};

const PATH_DEFAULT: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

#[derive(Debug)]
pub(crate) struct ChildFds<'a> {
    pub(crate) stdin: BorrowedFd<'a>,
    pub(crate) stdout: BorrowedFd<'a>,
    pub(crate) stderr: BorrowedFd<'a>,
    pub(crate) link: BorrowedFd<'a>,
    /// The directory of a v2 cgroup, for `CLONE_INTO_CGROUP`.
    pub(crate) cgroup_dir: Option<BorrowedFd<'a>>,
    /// The `cgroup.procs` file to write if the child was not created in its cgroup.
    pub(crate) cgroup_procs: Option<BorrowedFd<'a>>,
    /// Additional `cgroup.procs` files that the child always writes.
    pub(crate) cgroup_others: &'a [File],
}

/// The child's arguments as raw pointers into [`Prepared`], and the field in which the child stores its
/// error.
struct Child {
    programs: *const *const c_char,
    argv: *const *const c_char,
    envp: *const *const c_char,
    workdir: *const c_char,
    stdio: [RawFd; 3],
    link: RawFd,
    cgroup_procs: RawFd,
    join_cgroup: bool,
    cgroup_others: *const [File],
    pid_message: [u8; HEADER_BYTES + 4],
    oom_score: *const [u8],
    nofile: libc::rlimit,
    user: *const User,
    is_root: bool,
    isolated: *mut PreparedIsolation,
    error: ChildError,
}

/// A start request with all strings converted to C strings.
#[derive(Debug)]
pub(crate) struct Prepared {
    programs: Vec<CString>,
    argv: Vec<CString>,
    env: Vec<CString>,
    workdir: CString,
    isolated: PreparedIsolation,
}

impl Prepared {
    /// Prepares a start request. `mark` is added to the environment.
    ///
    /// # Errors
    /// Fails if the command is empty, a string contains a NUL byte, or the isolation settings are invalid.
    pub(crate) fn new(start: &Start, mark: &str) -> Result<Prepared, StartFailed> {
        if start.command.is_empty() {
            return Err(failed("exec", libc::ENOENT, "exec: the command is empty"));
        }
        let mut argv = vec![c_string("args", &start.command)?];
        for argument in &start.args {
            argv.push(c_string("args", argument)?);
        }
        let mut env = Vec::with_capacity(start.env.len() + 1);
        for variable in &start.env {
            env.push(c_string("env", &format!("{}={}", variable.name, variable.value))?);
        }
        env.push(c_string("env", &format!("{MARK}={mark}"))?);
        let workdir = if start.workdir.is_empty() { "/" } else { &start.workdir };
        let programs =
            candidates(start).iter().map(|path| c_string("args", path)).collect::<Result<_, _>>()?;
        let mut isolated = PreparedIsolation::new(&start.isolation)?;
        if let Some((mounts, user)) = isolated.mounts.as_mut().zip(start.user.as_ref()) {
            mounts.grant_volumes(user.uid);
        }
        Ok(Prepared { programs, argv, env, workdir: c_string("workdir", workdir)?, isolated })
    }

    /// Returns whether the task needs a pid namespace, and therefore an init process.
    pub(crate) fn needs_init(&self) -> bool {
        self.isolated.pid
    }

    /// Spawns the task and returns its PID after a successful `exec`.
    ///
    /// # Errors
    /// Names the step that failed. The child has exited by then, and the reaper reaps it.
    pub(crate) fn run(
        &mut self,
        start: &Start,
        slot: u64,
        fds: &ChildFds<'_>,
        inherited: &Inherited,
        stack: &mut Stack,
    ) -> Result<u32, StartFailed> {
        let (programs, argv, envp) = (pointers(&self.programs), pointers(&self.argv), pointers(&self.env));
        let mut pid_message = [0u8; HEADER_BYTES + 4];
        pid_message[0] = KIND_PID;
        pid_message[1..HEADER_BYTES].copy_from_slice(&slot.to_le_bytes());
        let user = other_user(start);
        let mut child = Child {
            programs: programs.as_ptr(),
            argv: argv.as_ptr(),
            envp: envp.as_ptr(),
            workdir: self.workdir.as_ptr(),
            stdio: [fds.stdin.as_raw_fd(), fds.stdout.as_raw_fd(), fds.stderr.as_raw_fd()],
            link: fds.link.as_raw_fd(),
            cgroup_procs: fds.cgroup_procs.map_or(-1, |fd| fd.as_raw_fd()),
            join_cgroup: fds.cgroup_dir.is_none(),
            cgroup_others: fds.cgroup_others,
            pid_message,
            oom_score: inherited.oom_score.as_bytes(),
            nofile: inherited.nofile,
            user: user.map_or(std::ptr::null(), std::ptr::from_ref),
            is_root: user.map_or_else(|| nix::unistd::geteuid().is_root(), |user| user.uid == 0),
            isolated: &raw mut self.isolated,
            error: ChildError { step: Step::None, errno: 0 },
        };
        let shared = &raw mut child;
        let dir = fds.cgroup_dir.map(|fd| fd.as_raw_fd());
        // SAFETY: `in_child` expects a `Child`, and `child` and everything it points to outlive the call. The
        // executor has one thread and blocks all signals.
        let spawned = unsafe { stack.run(in_child, shared.cast(), dir, || (*shared).join_cgroup = true) };
        // SAFETY: `shared` points to `child`, and the child process has executed or exited, so nothing else
        // accesses it. The read is volatile because the compiler does not know that the child wrote to it.
        let child_error = unsafe { (&raw const (*shared).error).read_volatile() };
        match spawned {
            Err(error) => {
                let errno = error.raw_os_error().unwrap_or(0);
                Err(failed("fork", errno, &format!("fork: {}", describe(errno))))
            }
            Ok(pid) if child_error.step == Step::None => Ok(pid),
            Ok(_) => Err(self.explain(start, child_error)),
        }
    }

    fn explain(&self, start: &Start, error: ChildError) -> StartFailed {
        let ChildError { step, errno } = error;
        let cause = describe(errno);
        match step {
            Step::Exec => {
                let program = if self.programs.len() == 1 {
                    self.programs[0].to_string_lossy().into_owned()
                } else {
                    format!("{} (searched in PATH)", start.command)
                };
                failed("exec", errno, &format!("exec {program}: {cause}"))
            }
            Step::Workdir => {
                failed("workdir", errno, &format!("workdir {}: {cause}", self.workdir.to_string_lossy()))
            }
            Step::User => {
                let user = start.user.clone().unwrap_or_default();
                let text = format!("user {}:{}: {cause}{}", user.uid, user.gid, root_hint(errno));
                failed("user", errno, &text)
            }
            Step::Cgroup => failed("cgroup", errno, &format!("cgroup: {cause}")),
            Step::Stdio => failed("stdio", errno, &format!("stdio: {cause}")),
            Step::Link | Step::None => failed("reaper", errno, &format!("reaper: {cause}")),
            _ => self.isolated.explain(start, error),
        }
    }
}

/// Returns the user to switch to. Returns `None` if a non-root executor is asked for its own user, because it
/// lacks permission to set even that.
fn other_user(start: &Start) -> Option<&User> {
    let (uid, gid) = (nix::unistd::geteuid(), nix::unistd::getegid());
    start.user.as_ref().filter(|user| uid.is_root() || user.uid != uid.as_raw() || user.gid != gid.as_raw())
}

fn describe(errno: i32) -> String {
    nix::errno::Errno::from_raw(errno).desc().to_owned()
}

fn c_string(step: &str, value: &str) -> Result<CString, StartFailed> {
    CString::new(value)
        .map_err(|_| failed(step, libc::EINVAL, &format!("{step}: {value:?} contains a NUL byte")))
}

/// Returns the paths to try for the program: the command itself if it contains a slash, otherwise one path
/// per `PATH` directory.
fn candidates(start: &Start) -> Vec<String> {
    if start.command.contains('/') {
        return vec![start.command.clone()];
    }
    let given =
        start.env.iter().rev().find(|variable| variable.name == "PATH").map(|found| found.value.as_str());
    let join = |dir: &str| {
        if dir.is_empty() { format!("./{}", start.command) } else { format!("{dir}/{}", start.command) }
    };
    given.unwrap_or(PATH_DEFAULT).split(':').map(join).collect()
}

fn pointers(strings: &[CString]) -> Vec<*const c_char> {
    strings.iter().map(|string| string.as_ptr()).chain([std::ptr::null()]).collect()
}

/// The child's entry point. It runs in the executor's memory, so it may only make system calls and must not
/// allocate, panic or return.
extern "C" fn in_child(argument: *mut c_void) -> i32 {
    // SAFETY: `Prepared::run` passes a valid `Child` and is suspended until this process executes or exits.
    let child = unsafe { &mut *argument.cast::<Child>() };
    // SAFETY: This is the cloned child, and `Prepared::run` keeps the pointers in `child` valid.
    unsafe {
        let error = enter(child).err().unwrap_or_else(|| execute(child));
        // Write the error last. The parent reads it to learn whether the start failed.
        (&raw mut child.error).write_volatile(error);
        libc::_exit(127)
    }
}

/// # Safety
/// Call this only in the cloned child, while the pointers in `child` are valid.
unsafe fn enter(child: &mut Child) -> Result<(), ChildError> {
    // SAFETY: The caller guarantees that the pointers in `child` are valid. All other pointers refer to
    // locals of the types and sizes that the calls expect. The descriptor table is a private copy, so
    // replacing and closing descriptors does not affect the executor.
    unsafe {
        let isolated = &mut *child.isolated;
        libc::setsid();
        if child.join_cgroup && child.cgroup_procs >= 0 {
            join_group(child.cgroup_procs)?;
        }
        for group in &*child.cgroup_others {
            join_group(group.as_raw_fd())?;
        }
        isolated.set_oom_score(&*child.oom_score)?;
        let pid = if isolated.pid { pid_outside()? } else { libc::getpid() as u32 };
        child.pid_message[HEADER_BYTES..].copy_from_slice(&pid.to_le_bytes());
        let (bytes, length) = (child.pid_message.as_ptr().cast(), child.pid_message.len());
        check(libc::send(child.link, bytes, length, libc::MSG_NOSIGNAL) as i64, Step::Link)?;
        for (target, source) in (0..).zip(child.stdio) {
            check(libc::dup2(source, target).into(), Step::Stdio)?;
        }
        // Set the umask before mounting, so that the task's user can traverse newly created mount points.
        libc::umask(0o022);
        isolated.isolate()?;
        libc::setrlimit(libc::RLIMIT_NOFILE, &child.nofile);
        isolated.set_limits()?;
        isolated.set_credentials(child.user.as_ref(), child.is_root)?;
        // This comes first, because the working directory could be `/proc/self/fd/N`.
        // Before Linux 5.9 this fails, and only CLOEXEC keeps the executor's descriptors from leaking.
        libc::syscall(libc::SYS_close_range, 3u32, u32::MAX, 0u32);
        check(libc::chdir(child.workdir).into(), Step::Workdir)?;
        let mut none: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&mut none);
        // Use the raw system call, because libc refuses to change signals 32 and 33, which a parent may have
        // left ignored. An all-zero struct means SIG_DFL with no flags or mask.
        let default = [0usize; 4];
        for signal in 1..=64 {
            libc::syscall(
                libc::SYS_rt_sigaction,
                signal,
                default.as_ptr(),
                std::ptr::null::<usize>(),
                8usize,
            );
        }
        libc::sigprocmask(libc::SIG_SETMASK, &none, std::ptr::null_mut());
    }
    Ok(())
}

fn join_group(procs: RawFd) -> Result<(), ChildError> {
    // SAFETY: The buffer is a static string of at least one byte.
    check(unsafe { libc::write(procs, c"0".as_ptr().cast(), 1) } as i64, Step::Cgroup)
}

/// Returns the child's PID in the executor's namespace, read from the `/proc` that both still share.
fn pid_outside() -> Result<u32, ChildError> {
    let mut text = [0u8; 16];
    // SAFETY: The path is a static C string, and the length is that of the buffer.
    let length = unsafe { libc::readlink(c"/proc/self".as_ptr(), text.as_mut_ptr().cast(), text.len()) };
    check(length as i64, Step::Proc)?;
    let digits = text.iter().take(length as usize).filter(|byte| byte.is_ascii_digit());
    Ok(digits.fold(0u32, |pid, digit| pid.wrapping_mul(10).wrapping_add(u32::from(digit - b'0'))))
}

/// # Safety
/// Call this only in the cloned child, while the pointers in `child` are valid.
unsafe fn execute(child: &mut Child) -> ChildError {
    let mut last_errno = libc::ENOENT;
    let mut program = child.programs;
    // SAFETY: The caller guarantees that `programs`, `argv` and `envp` are null-terminated arrays of C
    // strings. The loop stops at the terminator.
    unsafe {
        while !(*program).is_null() {
            libc::execve(*program, child.argv, child.envp);
            match *libc::__errno_location() {
                // Continue searching like `execvp`, but prefer reporting EACCES over ENOENT.
                libc::ENOENT | libc::ENOTDIR => {}
                libc::EACCES => last_errno = libc::EACCES,
                errno => {
                    last_errno = errno;
                    break;
                }
            }
            program = program.add(1);
        }
    }
    ChildError { step: Step::Exec, errno: last_errno }
}
