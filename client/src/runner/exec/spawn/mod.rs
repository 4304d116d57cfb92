//! Spawns a command: in a container through Docker, and otherwise from a dedicated thread.
//!
//! The thread is needed for three reasons. Entering a pid namespace affects only the calling thread's
//! children. The parent-death signal is tied to the creating thread. And the exit must be awaited without
//! reaping, so that the pid cannot be reused before the session is killed.

pub mod container;

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::{Pid, getsid};
use rustix::pipe::PipeFlags;
use tokio::io::Interest;
use tokio::sync::oneshot;

use super::context::ExecContext;
use super::enter::{Entry, Step};
use super::pipe::Pipe;
use crate::drivers::docker::exec::ExecProcess;

/// Time between SIGHUP and SIGKILL for a command whose caller disconnected.
pub const HANGUP_GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandSpec {
    pub argv: Vec<String>,
    /// Whether the command gets a stdin pipe. Without one, and without a terminal, stdin is `/dev/null`.
    pub stdin: bool,
    /// Rows and columns of the pseudo-terminal to allocate, if any.
    pub terminal: Option<(u16, u16)>,
}

#[derive(Debug, thiserror::Error)]
pub enum SpawnError {
    #[error("cannot run `{program}`: {source}")]
    Exec { program: String, source: io::Error },
    /// Setting up the task's context failed.
    #[error("cannot {step}: {source}")]
    Enter { step: &'static str, source: io::Error },
    /// The container cannot run the command, for example because the user does not exist.
    #[error("{0}")]
    Container(String),
    /// Docker failed, which says nothing about the container.
    #[error("Docker did not start the command: {0}")]
    DockerUnavailable(String),
}

impl SpawnError {
    /// Returns the exit code that a shell would use: 127 if the program was not found, and 126 if it cannot
    /// be executed. Returns 0 if the failure came before `exec`.
    #[must_use]
    pub fn code(&self) -> u32 {
        match self {
            Self::Exec { source, .. } if source.kind() == io::ErrorKind::NotFound => 127,
            Self::Exec { .. } => 126,
            Self::Enter { .. } | Self::Container(_) | Self::DockerUnavailable(_) => 0,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandExit {
    Code(u32),
    Signal(u32),
    Unknown,
}

/// A running command. Dropping it sends SIGHUP, and SIGKILL after [`HANGUP_GRACE`].
///
/// A command whose input pipe is still open gets no grace period. Any of its processes that outlived another one could
/// read an end of file and act on truncated input, so all of them are stopped first and then killed.
#[derive(Debug)]
pub struct Running {
    stdin: Option<Pipe>,
    has_terminal: bool,
    stdout: Pipe,
    stderr: Option<Pipe>,
    exit: oneshot::Receiver<CommandExit>,
    process: Process,
    pid: u32,
}

#[derive(Debug)]
enum Process {
    /// A child of the agent. Dropping the sender allows it to be reaped.
    Child(mpsc::Sender<()>),
    Container(Arc<ExecProcess>),
    Released,
}

#[derive(Debug)]
pub struct Streams<'a> {
    /// The command's input, if any. Taking it closes the input. It is always present for a terminal, because
    /// resizing uses it.
    pub stdin: &'a mut Option<Pipe>,
    pub stdout: &'a Pipe,
    /// `None` or empty for a terminal, which has a single output stream.
    pub stderr: Option<&'a Pipe>,
    pub exit: &'a mut oneshot::Receiver<CommandExit>,
}

/// The agent's ends of a command's standard streams.
struct StdioFds {
    stdin: Option<OwnedFd>,
    stdout: OwnedFd,
    stderr: Option<OwnedFd>,
}

/// Starts a command in the context of a process task, and returns once the program is executing.
///
/// # Errors
/// See [`SpawnError`]. No process remains in that case.
pub async fn spawn(spec: CommandSpec, context: ExecContext) -> Result<Running, SpawnError> {
    let setup_error = |source| SpawnError::Enter { step: "create a process", source };
    let (started_tx, started_rx) = oneshot::channel();
    let (exit_tx, exit) = oneshot::channel();
    let (reap_guard, reap_rx) = mpsc::channel();
    let has_terminal = spec.terminal.is_some();
    let thread = std::thread::Builder::new().name("exec".into());
    let run = move || match start(&spec, context) {
        Ok((child, fds)) => wait(child, fds, started_tx, exit_tx, &reap_rx),
        Err(error) => drop(started_tx.send(Err(error))),
    };
    thread.spawn(run).map_err(setup_error)?;
    let thread_died = || setup_error(io::Error::other("internal error: the exec thread ended unexpectedly"));
    let (pid, fds) = started_rx.await.map_err(|_| thread_died())??;
    let read = |fd| Pipe::new(fd, Interest::READABLE).map_err(setup_error);
    Ok(Running {
        stdin: fds.stdin.map(|fd| Pipe::new(fd, Interest::WRITABLE)).transpose().map_err(setup_error)?,
        has_terminal,
        stdout: read(fds.stdout)?,
        stderr: fds.stderr.map(read).transpose()?,
        exit,
        process: Process::Child(reap_guard),
        pid,
    })
}

impl Running {
    pub fn streams(&mut self) -> Streams<'_> {
        let (stdin, stderr) = (&mut self.stdin, self.stderr.as_ref());
        Streams { stdin, stdout: &self.stdout, stderr, exit: &mut self.exit }
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid
    }

    #[must_use]
    pub fn in_container(&self) -> Option<Arc<ExecProcess>> {
        if let Process::Container(process) = &self.process { Some(process.clone()) } else { None }
    }

    /// Kills the processes that remain in the command's process group, or in its session in a container.
    pub fn kill_group(&self) {
        if let Process::Container(process) = &self.process {
            return process.signal(rustix::process::Signal::KILL);
        }
        // The PID still identifies the group, because the command is reaped only after `release` or a drop.
        let _ = killpg(Pid::from_raw(self.pid as i32), Signal::SIGKILL);
    }

    /// Releases an exited command without killing its session, so its background processes keep running with
    /// the task.
    pub fn release(mut self) {
        if let Process::Container(process) = std::mem::replace(&mut self.process, Process::Released) {
            process.release();
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let open_pipe = self.stdin.take_if(|_| !self.has_terminal);
        let reap_guard = match std::mem::replace(&mut self.process, Process::Released) {
            Process::Child(_reap_guard) if open_pipe.is_some() => return kill_session(self.pid),
            Process::Container(process) if open_pipe.is_some() => return process.abort(open_pipe),
            Process::Child(reap_guard) => reap_guard,
            Process::Container(process) => return process.hang_up(HANGUP_GRACE),
            Process::Released => return,
        };
        let pid = self.pid;
        // Closing a terminal would do the same. The command may already have exited.
        let _ = killpg(Pid::from_raw(pid as i32), Signal::SIGHUP);
        // The PID cannot be reused until `reap_guard` is dropped, which happens after its last use here.
        let kill_later = move || {
            std::thread::sleep(HANGUP_GRACE);
            kill_session(pid);
            drop(reap_guard);
        };
        if std::thread::Builder::new().name("hang-up".into()).spawn(kill_later).is_err() {
            kill_session(pid);
        }
    }
}

/// Stops and then kills every process in the command's session, including those in other process groups.
///
/// The command must not have been reaped yet, because its PID only identifies its session until then.
fn kill_session(leader: u32) {
    let leader = Pid::from_raw(leader as i32);
    for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
        let pids = executor::processes().map(|pid| Pid::from_raw(pid as i32));
        for member in pids.filter(|candidate| getsid(Some(*candidate)) == Ok(leader)) {
            let _ = kill(member, signal);
        }
    }
}

type StartedSender = oneshot::Sender<Result<(u32, StdioFds), SpawnError>>;

/// Waits for the exit without reaping and reports it. Reaps the process once its PID is no longer needed.
fn wait(
    mut child: Child,
    fds: StdioFds,
    started_tx: StartedSender,
    exit_tx: oneshot::Sender<CommandExit>,
    reap_rx: &mpsc::Receiver<()>,
) {
    let pid = child.id();
    // If the caller is gone, kill the command that has just started.
    let has_caller = started_tx.send(Ok((pid, fds))).is_ok();
    if !has_caller {
        kill_session(pid);
    }
    let exit = loop {
        match waitid(Id::Pid(Pid::from_raw(pid as i32)), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT) {
            Err(nix::errno::Errno::EINTR) => {}
            Ok(WaitStatus::Exited(_, code)) => break CommandExit::Code(code.unsigned_abs()),
            Ok(WaitStatus::Signaled(_, signal, _)) => {
                break CommandExit::Signal((signal as i32).unsigned_abs());
            }
            Ok(_) | Err(_) => break CommandExit::Unknown,
        }
    };
    // Nothing is ever sent on `reap_rx`. It returns when the sender is dropped.
    exit_tx.send(exit).ok();
    reap_rx.recv().ok();
    child.wait().ok();
}

#[expect(unsafe_code, reason = "`pre_exec` runs code between fork and exec")]
fn start(spec: &CommandSpec, context: ExecContext) -> Result<(Child, StdioFds), SpawnError> {
    let fail = |step| move |source: io::Error| SpawnError::Enter { step, source };
    if let Some(namespace) = &context.pid_namespace {
        // This only affects the children of this thread.
        let entered = setns(namespace, CloneFlags::CLONE_NEWPID).map_err(io::Error::from);
        entered.map_err(fail("enter the task's pid namespace"))?;
    }
    let report = rustix::pipe::pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK);
    let (report_rx, report_tx) = report.map_err(|errno| fail("create a pipe")(errno.into()))?;
    let Some((program, args)) = spec.argv.split_first() else {
        return Err(fail("run an empty command")(io::ErrorKind::InvalidInput.into()));
    };
    let mut command = Command::new(program);
    command.args(args).env_clear().envs(context.env.iter().map(|(name, value)| (name, value)));
    let streams = match spec.terminal {
        Some(size) => terminal(&mut command, size, context.user.uid),
        None => pipes(&mut command, spec.stdin),
    };
    let fds = streams.map_err(fail("create the standard streams"))?;
    let search_paths = candidates(&context, program);
    let entry = Entry::new(context, spec.terminal.is_some(), report_tx);
    // SAFETY: `enter` is async-signal-safe: it only makes system calls on data that was prepared before the
    // fork, and neither allocates nor takes locks.
    unsafe { command.pre_exec(move || entry.enter()) };
    let spawned = command.spawn();
    // Close the agent's copies of the child's ends, so that end of file can be detected.
    drop(command);
    let child = spawned.map_err(|source| explain(report_rx.as_fd(), program, &search_paths, source))?;
    Ok((child, fds))
}

fn explain(report: BorrowedFd<'_>, program: &str, search_paths: &[PathBuf], source: io::Error) -> SpawnError {
    let mut number = [0u8];
    if rustix::io::read(report, &mut number) == Ok(1)
        && let Some(step) = Step::describe(number[0])
    {
        return SpawnError::Enter { step, source };
    }
    // An unsearchable `PATH` directory causes `EACCES` even if the program does not exist anywhere.
    let is_hidden = source.kind() == io::ErrorKind::PermissionDenied;
    let is_missing = is_hidden && !search_paths.is_empty() && !search_paths.iter().any(|path| path.exists());
    let source = if is_missing { io::Error::from_raw_os_error(libc::ENOENT) } else { source };
    SpawnError::Exec { program: program.to_owned(), source }
}

/// Returns the paths at which `PATH` lookup could find `program`, as seen from the agent. Empty if it
/// contains a slash.
fn candidates(context: &ExecContext, program: &str) -> Vec<PathBuf> {
    let path = context.env.iter().find(|(name, _)| name == "PATH").filter(|_| !program.contains('/'));
    let dirs = path.into_iter().flat_map(|(_, path)| path.split(':')).filter(|dir| dir.starts_with('/'));
    dirs.map(|dir| PathBuf::from(format!("/proc/{}/root{dir}/{program}", context.pid))).collect()
}

fn pipes(command: &mut Command, has_stdin: bool) -> io::Result<StdioFds> {
    let pipe = executor::stdio_pipe;
    let (stdout, stdout_in) = pipe()?;
    let (stderr, stderr_in) = pipe()?;
    command.stdout(stdout_in).stderr(stderr_in);
    let stdin = if has_stdin {
        let (stdin_out, stdin) = pipe()?;
        command.stdin(stdin_out);
        Some(stdin)
    } else {
        command.stdin(Stdio::null());
        None
    };
    Ok(StdioFds { stdin, stdout, stderr: Some(stderr) })
}

fn terminal(command: &mut Command, (rows, columns): (u16, u16), uid: u32) -> io::Result<StdioFds> {
    let size = nix::pty::Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    let pair = nix::pty::openpty(Some(&size), None)?;
    // openpty(3) cannot set close-on-exec. A command that another thread starts must not keep this terminal
    // open.
    for fd in [&pair.master, &pair.slave] {
        rustix::io::fcntl_setfd(fd, rustix::io::FdFlags::CLOEXEC)?;
    }
    if nix::unistd::geteuid().is_root() {
        // Programs open `/dev/tty` and `/proc/self/fd/0` by path, so the user must own the terminal.
        nix::unistd::fchown(&pair.slave, Some(nix::unistd::Uid::from_raw(uid)), None)?;
    }
    command.stdin(pair.slave.try_clone()?).stdout(pair.slave.try_clone()?).stderr(pair.slave);
    Ok(StdioFds { stdin: Some(pair.master.try_clone()?), stdout: pair.master, stderr: None })
}

#[cfg(test)]
mod tests;
