//! Runs commands in containers through Docker's exec API.
//!
//! Docker applies the container's seccomp and AppArmor profiles, and keeps the node's files away from the
//! command. It cannot end a command, so the agent signals the processes itself.

use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bollard::Docker;
use bollard::container::LogOutput;
use bollard::exec::{ResizeExecOptions, StartExecOptions, StartExecResults};
use bollard::models::{ExecConfig, ExecInspectResponse};
use bollard::query_parameters::ResizeContainerTTYOptions;
use futures::StreamExt;
use futures::stream::BoxStream;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncWrite, Interest};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::daemon::{DOCKER_TIMEOUT, Status};
use super::error::{DockerError, Result};
use super::{Shared, leaked, unavailable};
use crate::async_fd::register;
use crate::drivers::{AttemptId, Reply, StartFailure, Unavailable};

/// How long a caller waits for Docker to start a command.
const START_TIMEOUT: Duration = Duration::from_secs(15);

/// How long to poll for a command's PID or exit code. A command that starts late must still be killed.
const POLL_TIMEOUT: Duration = Duration::from_secs(120);

/// How long the input of an aborted command stays open if the command does not exit.
const ABORT_TIMEOUT: Duration = Duration::from_hours(1);

/// Docker ends a terminal session at these keys and cannot turn that off. Its default, Ctrl-P Ctrl-Q, would delay
/// every Ctrl-P.
pub(super) const DETACH_KEYS: &str = "ctrl-^,ctrl-],ctrl-^,ctrl-_,ctrl-]";

/// Fragments of Docker errors which mean that the command or the container is at fault, and not Docker.
const REFUSAL_PATTERNS: [&str; 4] =
    ["OCI runtime exec failed", "unable to find user", "unable to find group", "is paused"];

/// A command to run with a container's environment and working directory.
#[derive(Clone, Debug, Default)]
pub struct ExecRequest {
    pub argv: Vec<String>,
    /// A user of the image. Defaults to the container's user.
    pub user: Option<String>,
    /// Additional variables, as `NAME=value`.
    pub env: Vec<String>,
    pub stdin: bool,
    /// Rows and columns of the pseudo-terminal to allocate, if any.
    pub terminal: Option<(u16, u16)>,
    /// A health check is safe to start at any time, and its background processes are killed when it exits.
    pub is_check: bool,
}

/// A started command and its standard streams.
pub struct Exec {
    pub process: ExecProcess,
    pub output: BoxStream<'static, Result<LogOutput, bollard::errors::Error>>,
    pub input: Pin<Box<dyn AsyncWrite + Send>>,
}

impl std::fmt::Debug for Exec {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.process.fmt(out)
    }
}

/// A command in a container. Dropping it kills the command's session, unless it was released.
#[derive(Debug)]
pub struct ExecProcess {
    client: Docker,
    runtime: tokio::runtime::Handle,
    /// `None` for the container's main process.
    exec_id: Option<String>,
    container: String,
    user: Option<String>,
    /// The PID on the node, which is also the session ID.
    pid: Pid,
    /// `None` if the command had already exited.
    pidfd: Option<AsyncFd<OwnedFd>>,
    is_released: AtomicBool,
}

impl Shared {
    pub(super) async fn exec(
        self: Arc<Self>,
        id: AttemptId,
        request: ExecRequest,
    ) -> Reply<Exec, StartFailure> {
        // Only a known outage fails at once. An agent that has just started may still be connecting.
        let has_outage = self.daemon.uptime().is_none();
        if has_outage && let Status::Unavailable { message } = &*self.daemon.status().borrow() {
            return Err(unavailable(message));
        }

        let (caller, started) = oneshot::channel();
        // The task continues after the caller times out, so that it can kill a command that starts late.
        tokio::spawn(async move {
            let reply = match self.start_exec(&id, &request, &caller).await {
                Ok(exec) => Ok(Ok(exec)),
                Err(error) if REFUSAL_PATTERNS.iter().any(|pattern| error.to_string().contains(pattern)) => {
                    Ok(Err(error.into_start_failure(request.argv.first().map_or("", String::as_str))))
                }
                Err(DockerError::Unavailable(error)) => Err(unavailable(error.message)),
                Err(error) => Err(unavailable(error)),
            };
            caller.send(reply).ok();
        });
        let reply = timeout(START_TIMEOUT, started).await.ok().and_then(Result::ok);
        reply.unwrap_or_else(|| Err(unavailable(format!("no response for {START_TIMEOUT:?}"))))
    }

    async fn start_exec<T>(
        &self,
        id: &AttemptId,
        request: &ExecRequest,
        caller: &oneshot::Sender<T>,
    ) -> Result<Exec> {
        let client = self.daemon.client().await?;
        let container = self.docker_id(&client, id).await?;
        let container = container.ok_or_else(|| failure("the container does not exist"))?;
        let exec_id = self.daemon.check(client.create_exec(&container, config(request)).await)?.id;
        // Docker discards an exec instance only after it has run, or with its container. Checks would accumulate.
        if caller.is_closed() && !request.is_check {
            return Err(DockerError::Canceled);
        }
        // Without `tty` here, Docker also frames a terminal's output. bollard misreads unframed binary output.
        let options = StartExecOptions { detach: false, tty: false, output_capacity: None };
        let started = self.daemon.check(client.start_exec(&exec_id, Some(options)).await)?;
        let StartExecResults::Attached { mut output, input } = started else {
            return Err(failure("the command has no streams"));
        };
        // Docker before 23.0 ignores the initial size.
        if let Some((height, width)) = request.terminal {
            client.resize_exec(&exec_id, ResizeExecOptions { height, width }).await.ok();
        }
        let has_started = |state: &ExecInspectResponse| state.pid > Some(0) || state.exit_code.is_some();
        let state =
            poll_until(&client, &exec_id, has_started).await.map_err(|error| failure(error.message))?;
        let Some(pid) = state.pid.and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?)) else {
            // The reason is the only output of a command that did not start.
            let reason = timeout(DOCKER_TIMEOUT, output.next()).await.ok().flatten().and_then(Result::ok);
            return Err(failure(reason.map_or("no reason given".into(), |it| it.to_string()).trim()));
        };
        // Runtimes that use a virtual machine report its PID for every process.
        let is_main =
            self.tracked.lock().get(id).is_some_and(|it| i64::from(it.started.pid) == state.pid.unwrap_or(0));
        let pidfd = pidfd_open(pid, PidfdFlags::NONBLOCK).ok().filter(|_| state.exit_code.is_none());
        let process = ExecProcess {
            pidfd: pidfd.and_then(|pidfd| register(pidfd, Interest::READABLE).ok()),
            runtime: tokio::runtime::Handle::current(),
            user: request.user.clone(),
            is_released: is_main.into(),
            client,
            exec_id: Some(exec_id),
            container,
            pid,
        };
        Ok(Exec { process, output, input })
    }
}

fn config(request: &ExecRequest) -> ExecConfig {
    ExecConfig {
        cmd: Some(request.argv.clone()),
        user: request.user.clone(),
        env: Some(request.env.clone()),
        attach_stdin: Some(request.stdin || request.terminal.is_some()),
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        tty: Some(request.terminal.is_some()),
        console_size: request.terminal.map(|(rows, columns)| vec![rows.into(), columns.into()]),
        detach_keys: Some(DETACH_KEYS.to_owned()),
        ..ExecConfig::default()
    }
}

pub(super) fn failure(message: impl Into<String>) -> DockerError {
    super::daemon::ApiError { status: 500, message: message.into() }.into()
}

/// Inspects an exec instance until its state satisfies `is_done`.
async fn poll_until(
    client: &Docker,
    exec_id: &str,
    is_done: impl Fn(&ExecInspectResponse) -> bool,
) -> Result<ExecInspectResponse, Unavailable> {
    let polling = async {
        let mut delay = Duration::from_millis(10);
        loop {
            let state = client.inspect_exec(exec_id).await.map_err(unavailable)?;
            if is_done(&state) {
                return Ok(state);
            }
            tokio::time::sleep(delay).await;
            delay = (delay * 3 / 2).min(Duration::from_millis(250));
        }
    };
    timeout(POLL_TIMEOUT, polling).await.map_err(unavailable)?
}

impl ExecProcess {
    /// Describes the main process of a container, which the driver stops. `pid` is 0 if it has exited.
    pub(super) fn main(client: Docker, container: String, pid: u32) -> Self {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let pidfd = pid
            .and_then(|pid| register(pidfd_open(pid, PidfdFlags::NONBLOCK).ok()?, Interest::READABLE).ok());
        let (runtime, pid) = (tokio::runtime::Handle::current(), pid.unwrap_or(Pid::INIT));
        Self { client, runtime, exec_id: None, container, user: None, pid, pidfd, is_released: true.into() }
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid.as_raw_nonzero().get().unsigned_abs()
    }

    /// Waits until the command has exited. It does not depend on Docker.
    pub async fn exited(&self) {
        if let Some(pidfd) = &self.pidfd {
            pidfd.readable().await.ok();
        }
    }

    fn has_exited(&self) -> bool {
        self.pidfd.as_ref().is_none_or(|pidfd| {
            let mut fds = [PollFd::new(pidfd.get_ref(), PollFlags::IN)];
            poll(&mut fds, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
        })
    }

    /// Returns whether the command runs and Docker responds. Otherwise a missing result may be Docker's fault.
    pub async fn is_running(&self) -> bool {
        let Some(exec_id) = &self.exec_id else { return !self.has_exited() };
        let state = timeout(DOCKER_TIMEOUT, self.client.inspect_exec(exec_id)).await;
        matches!(state, Ok(Ok(_))) && !self.has_exited()
    }

    /// Waits for the exit code, which is 128 + N after signal N. Returns `None` if Docker does not report it.
    /// For a main process it returns 0 once that has exited, because the driver reports the real code.
    pub async fn exit_code(&self) -> Option<u32> {
        let Some(exec_id) = &self.exec_id else {
            // A process that outlasts its streams has lost output, as during a restart of Docker.
            return timeout(DOCKER_TIMEOUT, self.exited()).await.ok().map(|()| 0);
        };
        let state = poll_until(&self.client, exec_id, |state| state.exit_code.is_some()).await;
        u32::try_from(state.ok()?.exit_code?).ok()
    }

    pub async fn resize(&self, height: u16, width: u16) {
        let resize = async {
            let size = ResizeContainerTTYOptions { h: height.into(), w: width.into() };
            match &self.exec_id {
                Some(id) => self.client.resize_exec(id, ResizeExecOptions { height, width }).await,
                None => self.client.resize_container_tty(&self.container, size).await,
            }
        };
        timeout(DOCKER_TIMEOUT, resize).await.ok();
    }

    /// Lets the command's background processes keep running.
    pub fn release(&self) {
        self.is_released.store(true, Ordering::Relaxed);
    }

    /// Sends SIGHUP, and drops the handle after `grace` or when the agent stops.
    pub fn hang_up(self: Arc<Self>, grace: Duration) {
        self.signal(Signal::HUP);
        self.runtime.clone().spawn(async move {
            tokio::time::sleep(grace).await;
            drop(self);
        });
    }

    /// Stops and then kills the command's session, also that of a main process. Drops `stdin` once it has exited.
    pub fn abort(self: Arc<Self>, stdin: impl Send + 'static) {
        if self.exec_id.is_none() && !self.has_exited() {
            self.is_released.store(false, Ordering::Relaxed);
        }
        self.signal(Signal::STOP);
        self.signal(Signal::KILL);

        // An agent that is not root sends its signals through Docker, and leaves a main process to the driver.
        self.runtime.clone().spawn(async move {
            timeout(ABORT_TIMEOUT, self.exited()).await.ok();
            drop(stdin);
        });
    }

    /// Signals the processes of the command's session, unless it was released. A reused PID cannot lead to a
    /// process outside the container.
    pub fn signal(&self, signal: Signal) {
        let is_reused = self.has_exited() && leaked::is_member(self.pid, &self.container);
        if is_reused || self.is_released.load(Ordering::Relaxed) {
            return;
        }
        let session = nix::unistd::Pid::from_raw(self.pid.as_raw_nonzero().get());
        let in_session =
            |pid: &i32| nix::unistd::getsid(Some(nix::unistd::Pid::from_raw(*pid))) == Ok(session);
        let members =
            executor::processes().map(|pid| pid as i32).filter(in_session).filter_map(Pid::from_raw);
        let denied = members.filter(|pid| leaked::signal(*pid, &self.container, signal) == Err(Errno::PERM));
        let inner_pids: Vec<String> = denied.filter_map(pid_in_container).collect();
        if inner_pids.is_empty() {
            return;
        }
        // The agent is not root, so the container's shell has to send the signal.
        let script = format!("kill -{} {}", signal.as_raw(), inner_pids.join(" "));
        let cmd = Some(vec!["sh".to_owned(), "-c".to_owned(), script]);
        let config = ExecConfig { cmd, user: self.user.clone(), ..ExecConfig::default() };
        let (client, container) = (self.client.clone(), self.container.clone());
        self.runtime.spawn(async move {
            let options = Some(StartExecOptions { detach: true, ..StartExecOptions::default() });
            let kill = async { client.start_exec(&client.create_exec(&container, config).await?.id, options).await };
            if let Err(error) = kill.await {
                tracing::warn!(container, %error, "cannot end a command in a container; run the agent as root");
            }
        });
    }
}

impl Drop for ExecProcess {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

fn pid_in_container(pid: Pid) -> Option<String> {
    let status = procfs::process::Process::new(pid.as_raw_nonzero().get()).ok()?.status().ok()?;
    Some(status.nspid?.last()?.to_string())
}
