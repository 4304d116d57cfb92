//! Runs an exec command for a server. It uses a separate connection, so that its output never delays a
//! heartbeat.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::error::{Error, Kind};
use proto::ids::AllocId;
use proto::wire::v1::{
    ExecCommand, ExecEnd, ExecInput, ExecOutput, ExecUp, NotStarted, OpenExec, Terminal, Window, exec_end,
    exec_input, exec_output, exec_up,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;

use super::dial::Dialer;
use super::task_ops::{TaskOps, error_to_wire, not_running};
use crate::async_fd::register;
use crate::drivers::{AttemptInfo, AttemptState};
use crate::runner::exec::EXEC_IDLE_TIMEOUT;
use crate::runner::exec::context::{ExecContext, ExecContextError, open_pidfd};
use crate::runner::exec::pipe::Pipe;
use crate::runner::exec::spawn::{CommandExit, CommandSpec, Running, SpawnError, Streams, spawn};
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

/// Serves one exec request: connects to the server, runs the command, and sends its exit status. `cancel`
/// terminates the command when the agent stops.
pub(super) async fn serve(
    ops: Arc<TaskOps>,
    server: String,
    dialer: Dialer,
    cancel: CancellationToken,
    request: OpenExec,
) {
    let slot = ops.execs.clone().try_acquire_owned();
    let mut client = match dialer.dial(&server).await {
        Ok(client) => client,
        Err(error) => return tracing::warn!(%error, "cannot connect to the server for an exec request"),
    };
    let (up, queue) = mpsc::channel(EXEC_QUEUE);
    // The queue is empty, so this cannot fail.
    let _ = up.try_send(ExecUp { kind: Some(exec_up::Kind::Ticket(request.ticket)) });
    let mut down = match client.exec(dialer.request(ReceiverStream::new(queue))).await {
        Ok(down) => down.into_inner(),
        Err(status) => return tracing::debug!(%status, "exec request is no longer wanted"),
    };
    let end = match slot {
        Ok(_slot) => tokio::select! {
            end = run(&ops, request, &mut down, &up) => end,
            () = up.closed() => return,
            () = cancel.cancelled() => aborted("the agent on its node is shutting down"),
        },
        Err(_) => not_started(
            0,
            Error::new(Kind::Unavailable, "too many concurrent exec commands on this node")
                .hint("try again after one has finished"),
        ),
    };
    let send_exit = async {
        let output = ExecOutput { kind: Some(exec_output::Kind::End(ExecEnd { kind: Some(end) })) };
        let _ = up.send(ExecUp { kind: Some(exec_up::Kind::Output(output)) }).await;
        drop(up);
        // The server closes the stream once it has received everything.
        while let Ok(Some(_)) = down.message().await {}
    };
    if timeout(EXIT_SEND_TIMEOUT, send_exit).await.is_err() {
        tracing::debug!("timed out sending the exit status of a command");
    }
}

async fn run(
    ops: &TaskOps,
    request: OpenExec,
    down: &mut Streaming<ExecInput>,
    up: &OutputSender,
) -> exec_end::Kind {
    let has_terminal = request.command.as_ref().is_some_and(|command| command.terminal.is_some());
    let (task_exit, mut running) = match start(ops, request).await {
        Ok(started) => started,
        Err(failure) => return failure,
    };
    let exited = CancellationToken::new();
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
        () = forward_input(stdin, has_terminal, down) => return aborted("the caller disconnected"),
        _ = task_exit.readable() => return aborted("the task exited"),
    };
    running.release();
    match end {
        CommandExit::Code(code) => exec_end::Kind::Code(code),
        CommandExit::Signal(signal) => exec_end::Kind::Signal(signal),
        CommandExit::Unknown => aborted("the exit status is unknown"),
    }
}

/// Starts the command. Also returns a descriptor that becomes readable when the task exits.
async fn start(ops: &TaskOps, request: OpenExec) -> Result<(AsyncFd<OwnedFd>, Running), exec_end::Kind> {
    let command = request.command.unwrap_or_default();
    let refuse = |error: Error| not_started(0, error);
    let context =
        task_context(ops, AllocId(request.alloc_id), &request.task, &command).await.map_err(refuse)?;
    let watch_error =
        |error: std::io::Error| Error::new(Kind::Internal, format!("cannot watch the task: {error}"));
    let pidfd = context.pidfd.try_clone().map_err(watch_error).map_err(refuse)?;
    let task_exit = register(pidfd, Interest::READABLE).map_err(watch_error).map_err(refuse)?;
    let size = |terminal: Terminal| terminal.window.as_ref().map_or(TERMINAL_SIZE, window_size);
    let spec = CommandSpec { argv: command.argv, stdin: command.stdin, terminal: command.terminal.map(size) };
    let running = spawn(spec, context).await.map_err(|error| {
        let hint = match &error {
            SpawnError::Exec { .. } => "the program is looked up in the task's file system and PATH",
            SpawnError::Enter { .. } => "run the agent as root so that it can enter any task",
        };
        not_started(error.code(), Error::new(Kind::Refused, error.to_string()).hint(hint))
    })?;
    tracing::info!(alloc = %AllocId(request.alloc_id), task = request.task, pid = running.pid(), "exec command started");
    Ok((task_exit, running))
}

/// Captures a task's context, and applies the command's terminal and user settings.
async fn task_context(
    ops: &TaskOps,
    id: AllocId,
    task: &str,
    command: &ExecCommand,
) -> Result<ExecContext, Error> {
    let attempt = ops.attempt(id, task).await?;
    let view = ops.view(id).await?;
    let pid = view
        .status
        .tasks
        .iter()
        .find(|status| status.name == task)
        .map(|status| status.pid)
        .filter(|pid| *pid != 0);
    let pid = pid.ok_or_else(|| not_running(task, id))?;
    let context_error = |error: ExecContextError| match error {
        ExecContextError::Exited { .. } => not_running(task, id),
        error => {
            let shell_hint = ops.driver().shell_hint(&attempt);
            let alternative = shell_hint.map(|command| format!(", or run this on the node: {command}"));
            let hint = format!("run the node's agent as root{}", alternative.unwrap_or_default());
            Error::new(Kind::Refused, error.to_string()).hint(hint)
        }
    };
    // Open the pidfd first. If the attempt is still running afterward, the pidfd refers to the right process.
    let pidfd = open_pidfd(pid).map_err(context_error)?;
    let listed = ops.driver().list().await;
    let listed =
        listed.map_err(|error| Error::new(Kind::Unavailable, error.to_string()).hint("try again"))?;
    let is_running = |info: &AttemptInfo| {
        info.id == attempt && info.pid == pid && matches!(info.state, AttemptState::Running { .. })
    };
    if !listed.iter().any(is_running) {
        return Err(not_running(task, id));
    }
    let mut context = ExecContext::capture(pid, pidfd).map_err(context_error)?;
    if context.has_lost_environment() {
        context.env =
            TaskEnvironment::new(&ops.tasks, &view.spec).rebuild(&attempt).await.unwrap_or(context.env);
    }
    if let Some(terminal) = &command.terminal {
        context.set_env("TERM", if terminal.term.is_empty() { "xterm" } else { &terminal.term });
    }
    if !command.user.is_empty() {
        change_user(ops, &mut context, command.user.clone()).await?;
    }
    Ok(context)
}

async fn change_user(ops: &TaskOps, context: &mut ExecContext, name: String) -> Result<(), Error> {
    let policy = ops.tasks.settings.borrow().users.clone();
    let found = ops.tasks.run_blocking(move || user::resolve_for_exec(&name, &policy)).await;
    let found = found.map_err(|error| Error::new(Kind::Internal, format!("internal error: {error}")))?;
    let identity = found.map_err(|error| {
        Error::new(Kind::Refused, error.to_string())
            .hint("specify a user that exists on the node, or omit --user")
    })?;
    context.switch_user(identity.user, identity.login.variables());
    Ok(())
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
        let output = ExecOutput { kind: Some(kind(Bytes::copy_from_slice(&buffer[..count]))) };
        if up.send(ExecUp { kind: Some(exec_up::Kind::Output(output)) }).await.is_err() {
            return;
        }
    }
}

/// Forwards input to a command until the server closes the stream.
async fn forward_input(stdin: &mut Option<Pipe>, has_terminal: bool, down: &mut Streaming<ExecInput>) {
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
                pipe.resize(rows, columns);
                continue;
            }
            // A message kind that a newer server has added.
            None => continue,
        };
        if written.is_err() {
            // The command has closed its input but may keep running.
            *stdin = None;
        }
    }
}

fn window_size(window: &Window) -> (u16, u16) {
    let bounded = |count: u32| u16::try_from(count).unwrap_or(u16::MAX);
    (bounded(window.rows), bounded(window.columns))
}

fn not_started(code: u32, error: Error) -> exec_end::Kind {
    exec_end::Kind::NotStarted(NotStarted { code, error: Some(error_to_wire(error)) })
}

fn aborted(message: &str) -> exec_end::Kind {
    exec_end::Kind::Aborted(error_to_wire(Error::new(
        Kind::Unavailable,
        format!("the command was terminated: {message}"),
    )))
}
