//! Runs an exec command for a server. It uses a separate connection, so that its output never delays a
//! heartbeat.

mod image;
mod one_off;
mod port_forward;
mod volumes;

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client_core::spec::Spec;
use proto::error::{Error, Kind};
use proto::ids::AllocId;
use proto::wire::v1::{
    ExecCommand, ExecEnd, ExecInput, ExecOutput, ExecUp, NotStarted, OpenExec, Window, exec_end, exec_input,
    exec_output, exec_up,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;

use super::connection::SessionContext;
use super::task_ops::{TaskOps, admit, error_to_wire, not_running};
use crate::async_fd::register;
use crate::drivers::docker::exec::{ExecProcess, ExecRequest};
use crate::drivers::{AttemptId, AttemptInfo};
use crate::runner::exec::EXEC_IDLE_TIMEOUT;
use crate::runner::exec::context::{ExecContext, ExecContextError, open_pidfd};
use crate::runner::exec::pipe::Pipe;
use crate::runner::exec::spawn::{CommandExit, CommandSpec, Running, SpawnError, Streams, container, spawn};
use crate::runner::tasks::environment::TaskEnvironment;
use crate::runner::tasks::user;

/// Capacity of one command's outgoing queue. The command blocks when it is full.
const EXEC_QUEUE: usize = 4;

/// Maximum output bytes per message: half the capacity of a pipe.
const EXEC_CHUNK_BYTES: usize = 32 << 10;

/// Maximum number of bytes forwarded after a command exits: the largest pipe capacity.
const EXEC_LAST_BYTES: usize = 1 << 20;

/// Timeout for sending a command's exit status over a stalled connection.
const EXIT_SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// The end-of-transmission character, which a terminal treats as end of input.
const EOT: &[u8] = &[4];

/// Default terminal size, as rows and columns.
const TERMINAL_SIZE: (u16, u16) = (24, 80);

type OutputSender = mpsc::Sender<ExecUp>;

/// Serves one exec request: connects to the server, runs the command, and sends its exit status. The command is
/// terminated when the agent stops.
///
/// # Errors
/// If the requester has too many commands, or the connection cannot be opened.
pub(super) async fn serve(context: SessionContext, server: String, request: OpenExec) -> Result<(), Error> {
    let SessionContext { ops, dialer, cancel, .. } = context;
    let _permit = admit(&ops.tasks.limits.execs, request.requester.as_ref())?;
    let mut client = dialer.dial(&server).await?;
    let (up, queue) = mpsc::channel(EXEC_QUEUE);
    // The queue is empty, so this cannot fail.
    let _ = up.try_send(ExecUp { kind: Some(exec_up::Kind::Ticket(request.ticket)) });
    let down = client.exec(dialer.request(ReceiverStream::new(queue))).await;
    let mut down = down.map_err(|status| Error::unavailable(status.message()))?.into_inner();
    let end = tokio::select! {
        end = run(&ops, request, &mut down, &up) => end.unwrap_or_else(|failure| failure),
        () = up.closed() => return Ok(()),
        () = cancel.cancelled() => aborted("the agent on its node is shutting down"),
    };
    let send_exit = async {
        send(&up, exec_output::Kind::End(ExecEnd { kind: Some(end) })).await;
        drop(up);
        // The server closes the stream once it has received everything.
        while let Ok(Some(_)) = down.message().await {}
    };
    if timeout(EXIT_SEND_TIMEOUT, send_exit).await.is_err() {
        tracing::debug!("timed out sending the exit status of a command");
    }
    Ok(())
}

/// Returns whether the server still reads the output.
async fn send(up: &OutputSender, output: exec_output::Kind) -> bool {
    let output = ExecOutput { kind: Some(output) };
    up.send(ExecUp { kind: Some(exec_up::Kind::Output(output)) }).await.is_ok()
}

/// Runs the command and returns its exit status. An error means that it did not start or was aborted.
async fn run(
    ops: &TaskOps,
    request: OpenExec,
    down: &mut Streaming<ExecInput>,
    up: &OutputSender,
) -> Result<exec_end::Kind, exec_end::Kind> {
    if let Some(port) = request.forward {
        return port_forward::run(&ops.tasks.local_allocs, AllocId(request.alloc_id), port, down, up).await;
    }
    if let Some(image_request) = &request.image {
        return Ok(image::run(ops, image_request, down, up).await);
    }
    if let Some(volume_request) = request.volumes {
        return volumes::run(ops, volume_request, down, up).await;
    }
    if request.one_off.as_ref().is_some_and(|task| task.prepare_only) {
        return one_off::prepare(ops, request).await;
    }
    if request.one_off.is_some() {
        return one_off::run(ops, request, down, up).await;
    }
    let has_terminal = request.command.as_ref().is_some_and(|command| command.terminal.is_some());
    let (task_exit, mut running) = start(ops, request).await?;
    let end = tokio::select! {
        end = relay(&mut running, has_terminal, down, up) => end?,
        _ = task_exit.readable() => return Err(aborted("the task exited")),
    };
    running.release();
    Ok(end)
}

/// Forwards the streams of a command until it exits, and returns its exit status.
async fn relay(
    running: &mut Running,
    has_terminal: bool,
    down: &mut Streaming<ExecInput>,
    up: &OutputSender,
) -> Result<exec_end::Kind, exec_end::Kind> {
    let (exited, in_container) = (CancellationToken::new(), running.in_container());
    let Streams { stdin, stdout, stderr, exit: exit_rx } = running.streams();
    let output = async {
        let stderr = async {
            if let Some(stderr) = stderr {
                forward_output(stderr, exec_output::Kind::Stderr, &exited, up).await;
            }
        };
        futures::join!(forward_output(stdout, exec_output::Kind::Stdout, &exited, up), stderr);
    };
    let exit = async {
        let end = exit_rx.await.unwrap_or(CommandExit::Unknown);
        exited.cancel();
        end
    };
    let end = tokio::select! {
        (end, ()) = async { futures::join!(exit, output) } => end,
        () = forward_input(stdin, has_terminal, in_container.as_deref(), down) => {
            return Err(aborted("the caller disconnected"));
        }
    };
    match end {
        CommandExit::Code(code) => Ok(exec_end::Kind::Code(code)),
        CommandExit::Signal(signal) => Ok(exec_end::Kind::Signal(signal)),
        CommandExit::Unknown if in_container.is_some() => Err(aborted("the connection to Docker broke")),
        CommandExit::Unknown => Err(aborted("the exit status is unknown")),
    }
}

/// Starts the command. Also returns a descriptor that becomes readable when the task exits.
async fn start(ops: &TaskOps, request: OpenExec) -> Result<(AsyncFd<OwnedFd>, Running), exec_end::Kind> {
    let (id, task, command) = (AllocId(request.alloc_id), &request.task, request.command.unwrap_or_default());
    let refuse = |error: Error| not_started(0, error);
    let attempt = ops.attempt(id, task).await.map_err(refuse)?;
    let view = ops.view(id).await.map_err(refuse)?;
    let pid = view.status.tasks.iter().find(|status| status.name == *task).map_or(0, |status| status.pid);
    let pidfd = open_pidfd(pid).map_err(|_| refuse(not_running(task, id)))?;
    let task_exit = pidfd.try_clone().and_then(|pidfd| register(pidfd, Interest::READABLE));
    let task_exit =
        task_exit.map_err(|error| refuse(Error::internal(format!("cannot watch the task: {error}"))))?;
    let (argv, stdin, terminal) = (command.argv.clone(), command.stdin, terminal_size(&command));
    let started = if TaskEnvironment::new(&ops.tasks, &view.spec).is_container(&attempt) {
        let env = term(&command).map(|term| format!("TERM={term}")).into_iter().collect();
        let user = Some(command.user).filter(|user| !user.is_empty());
        let request = ExecRequest { argv, user, env, stdin, terminal, is_check: false };
        container::spawn(ops.driver(), attempt, request).await
    } else {
        let context = task_context(ops, &view.spec, &attempt, pid, pidfd, &command).await.map_err(refuse)?;
        spawn(CommandSpec { argv, stdin, terminal }, context).await
    };
    let running = started.map_err(|error| {
        let hint = match &error {
            SpawnError::Exec { .. } => "the program is looked up in the task's file system and PATH",
            SpawnError::Enter { .. } => "run the agent as root so that it can enter any task",
            SpawnError::Container(_) => "the program and the user must exist in the container",
            SpawnError::DockerUnavailable(_) => "run `docker info` on the node, and try again",
        };
        let is_unavailable = matches!(error, SpawnError::DockerUnavailable(_));
        let kind = if is_unavailable { Kind::Unavailable } else { Kind::Refused };
        not_started(error.code(), Error::new(kind, error.to_string()).hint(hint))
    })?;
    tracing::info!(alloc = %id, task, pid = running.pid(), "exec command started");
    Ok((task_exit, running))
}

fn term(command: &ExecCommand) -> Option<&str> {
    command.terminal.as_ref().map(|terminal| if terminal.term.is_empty() { "xterm" } else { &terminal.term })
}

/// Captures the context of a process task, and applies the command's terminal and user settings.
async fn task_context(
    ops: &TaskOps,
    spec: &Arc<Spec>,
    attempt: &AttemptId,
    pid: u32,
    pidfd: OwnedFd,
    command: &ExecCommand,
) -> Result<ExecContext, Error> {
    let exited = || not_running(&attempt.task, AllocId(attempt.alloc));
    // The pidfd is already open. If the attempt is still running, the pidfd refers to the right process.
    let listed = ops.driver().list().await;
    let listed = listed.map_err(|error| Error::unavailable(error.to_string()).hint("try again"))?;
    let is_running = |info: &AttemptInfo| info.id == *attempt && info.pid == pid && info.is_running();
    if !listed.iter().any(is_running) {
        return Err(exited());
    }
    let mut context = ExecContext::capture(pid, pidfd).map_err(|error| match error {
        ExecContextError::Exited { .. } => exited(),
        error => Error::refused(error.to_string()).hint("run the node's agent as root"),
    })?;
    TaskEnvironment::new(&ops.tasks, spec).complete(attempt, &mut context).await;
    if let Some(term) = term(command) {
        context.set_env("TERM", term);
    }
    if !command.user.is_empty() {
        let policy = ops.tasks.settings.borrow().for_namespace(&spec.namespace).users;
        let name = command.user.clone();
        let found = ops.tasks.run_blocking(move || user::resolve_for_exec(&name, &policy)).await;
        let found = found.map_err(|error| Error::internal(format!("internal error: {error}")))?;
        let identity = found.map_err(|error| {
            Error::refused(error.to_string()).hint("specify a user that exists on the node, or omit --user")
        })?;
        context.switch_user(identity.user, identity.login.variables());
    }
    Ok(context)
}

/// Forwards a command's output while it runs, and the remaining output after it exits.
async fn forward_output(
    pipe: &Pipe,
    kind: fn(Bytes) -> exec_output::Kind,
    exited: &CancellationToken,
    up: &OutputSender,
) {
    let mut buffer = vec![0; EXEC_CHUNK_BYTES];
    let mut bytes_after_exit = 0;
    while bytes_after_exit < EXEC_LAST_BYTES {
        let has_exited = exited.is_cancelled();
        let read = tokio::select! {
            read = pipe.read(&mut buffer) => read,
            // Continue reading with the idle timeout.
            () = exited.cancelled(), if !has_exited => continue,
            () = tokio::time::sleep(EXEC_IDLE_TIMEOUT), if has_exited => return,
        };
        // A read error ends the output too.
        let Ok(count @ 1..) = read else { return };
        bytes_after_exit += if has_exited { count } else { 0 };
        if !send(up, kind(Bytes::copy_from_slice(&buffer[..count]))).await {
            return;
        }
    }
}

/// Forwards input to a command until the server closes the stream.
async fn forward_input(
    stdin: &mut Option<Pipe>,
    has_terminal: bool,
    in_container: Option<&ExecProcess>,
    down: &mut Streaming<ExecInput>,
) {
    while let Ok(Some(input)) = down.message().await {
        let Some(pipe) = stdin else { continue };
        let written = match input.kind {
            Some(exec_input::Kind::Stdin(bytes)) => pipe.write_all(&bytes).await,
            Some(exec_input::Kind::StdinEnd(_)) if has_terminal => pipe.write_all(EOT).await,
            Some(exec_input::Kind::StdinEnd(_)) => {
                *stdin = None;
                continue;
            }
            Some(exec_input::Kind::Window(window)) => {
                let (rows, columns) = window_size(&window);
                match in_container {
                    Some(process) => process.resize(rows, columns).await,
                    None => pipe.resize(rows, columns),
                }
                continue;
            }
            // Input that is not for a command, or a message kind that a newer server has added.
            Some(exec_input::Kind::Volume(_)) | None => continue,
        };
        if written.is_err() {
            // The command has closed its input but may keep running.
            *stdin = None;
        }
    }
}

fn terminal_size(command: &ExecCommand) -> Option<(u16, u16)> {
    command.terminal.as_ref().map(|terminal| terminal.window.as_ref().map_or(TERMINAL_SIZE, window_size))
}

fn window_size(window: &Window) -> (u16, u16) {
    let bounded = |count: u32| u16::try_from(count).unwrap_or(u16::MAX);
    (bounded(window.rows), bounded(window.columns))
}

fn not_started(code: u32, error: Error) -> exec_end::Kind {
    exec_end::Kind::NotStarted(NotStarted { code, error: Some(error_to_wire(error)) })
}

fn aborted(message: &str) -> exec_end::Kind {
    let error = Error::unavailable(format!("the command was terminated: {message}"));
    exec_end::Kind::Aborted(error_to_wire(error))
}
