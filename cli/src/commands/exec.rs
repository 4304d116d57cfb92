//! `minijob exec`: runs a command in the environment of a running task, or as a one-off task.

use std::io::{self, IsTerminal, Read, Write};
use std::pin::Pin;

use bytes::Bytes;
use futures::future::pending;
use futures::{Stream, StreamExt};
use proto::error::{Error, Kind};
use proto::wire::v1::{self, exec_end, exec_input, exec_output, exec_request};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use super::target::{self, TaskName};
use crate::api_client::{self, Client, REQUEST_TIMEOUT, Servers, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Stderr;
use crate::output::terminal::{self, RawMode};

/// Maximum bytes of standard input per message. This is the servers' limit.
pub(super) const INPUT_CHUNK_BYTES: usize = 64 << 10;
/// Capacity of the message queues. A full queue blocks its sender.
pub(super) const QUEUE_MESSAGES: usize = 4;

const EXAMPLES: &str = "\
Examples:
  minijob exec web -- ls -l               Run in a job's only task
  minijob exec -it web.api.0 nginx -- sh  Open a shell in task nginx
  minijob exec -i db -- psql < dump.sql   Pipe standard input to a command
  minijob exec --new shop/web -- migrate  Run a one-off task
  minijob exec --new shop/backup          Run a group's own command once

The command runs with the task's user, environment, working directory and
limits, and is terminated when the task exits.

With --new, the command runs as a new task with the group's image,
environment, secrets, networks and volumes, even if the job is not running. It
replaces the image's command but not its entrypoint. Volumes that another task
may write to are mounted read-only.

minijob exits with the command's exit code, or with 126 if the command cannot
be executed, 127 if it is not found, and 128+N if it is killed by signal N. It
exits with 6 if the command may have run but its result is unknown.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Forward standard input
    #[arg(short, long)]
    pub interactive: bool,
    /// Allocate a pseudo-terminal
    #[arg(short, long)]
    pub tty: bool,
    /// Run as this user [default: the task's user]
    #[arg(short, long, value_name = "USER")]
    pub user: Option<String>,
    /// Run a one-off task with the settings of a job or group (shop/api), like `docker compose run --rm`
    #[arg(long)]
    pub new: bool,
    /// Leave the volumes of the one-off task writable, although other tasks may write to them
    #[arg(long, requires = "new")]
    pub writable: bool,
    /// Replace the entrypoint of the one-off task; an empty string removes it
    #[arg(long, requires = "new", value_name = "PROGRAM")]
    pub entrypoint: Option<String>,
    /// Run the one-off task on this node [default: the node with the volumes]
    #[arg(long, requires = "new", value_name = "NODE")]
    pub node: Option<String>,
    /// Do not ask for confirmation before running a one-off task beside a fenced group
    #[arg(short, long, requires = "new")]
    pub yes: bool,
    /// Allocation (web.0, shop.api.0 or ID prefix), or a job or service (shop/api) with one allocation
    #[arg(value_name = "ALLOC")]
    pub alloc: String,
    /// Task name [default: the only task]
    pub task: Option<String>,
    /// Command and arguments
    #[arg(last = true, required_unless_present = "new", value_name = "CMD")]
    pub command: Vec<String>,
}

/// Runs the remote command and returns its exit code.
///
/// # Errors
/// Fails if the server or agent rejects the request, or if the connection is lost.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let at_terminal = io::stdin().is_terminal();
    if args.tty && args.interactive && !at_terminal {
        let error = Error::invalid("cannot use -it: standard input is not a terminal");
        return Err(error.hint("remove -t").into());
    }
    let has_input = args.interactive;
    with_servers(global, async |servers| {
        let servers = servers.with_stall_tolerance();
        let (input, mut output) = if args.new {
            let (input, mut output) = open_one_off(&servers, args, global).await?;
            // The terminal is not raw yet, so Ctrl-C can interrupt an image pull.
            if let Some(end) = wait_for_start(&mut output, Stderr::new(global)).await? {
                return exit_status(end);
            }
            (input, output)
        } else {
            let task = target::find_task(&servers, global, &args.alloc, args.task.as_deref()).await?;
            open(&servers, start(args, task)).await?
        };
        // From here on, every exit path must drop `raw` to restore the terminal.
        let raw = (args.tty && has_input).then(RawMode::enter).transpose().map_err(raw_mode_error)?;
        let mut notice = None;
        let result = tokio::select! {
            end = receive(&mut output, &mut notice) => end,
            error = forward_stdin(&input), if has_input => Err(error.into()),
            never = resize(&input, args.tty) => never,
            // In a pipeline, Ctrl-C must end this process at once, or it could forward the end of file of its writer.
            signal = termination_signal(), if raw.is_some() => Ok(Exit(128 + signal)),
        };
        drop(raw);
        notice.iter().for_each(|text| Stderr::new(global).notice(text));
        result
    })
}

/// Connects the standard streams to a request that runs no command, such as an export.
pub(super) fn pipe(global: &Global, start: v1::ExecStart, has_input: bool) -> Result<Exit, Failure> {
    with_servers(global, async |servers| {
        let servers = servers.with_stall_tolerance();
        let (input, mut output) = open(&servers, start).await?;
        if let Some(end) = wait_for_start(&mut output, Stderr::new(global)).await? {
            return exit_status(end);
        }
        let mut notice = None;
        let result = tokio::select! {
            end = receive(&mut output, &mut notice) => end,
            error = forward_stdin(&input), if has_input => Err(error.into()),
        };
        notice.iter().for_each(|text| Stderr::new(global).notice(text));
        match result {
            // A closed pipe is no failure for other commands, but here it has truncated the data.
            Err(Failure::Output(error)) => {
                Err(Error::refused(format!("cannot write the output: {error}")).into())
            }
            Err(Failure::Rejected(error)) if error.outcome_unknown => {
                let hint = if has_input {
                    "the import may not have finished; repeat it"
                } else {
                    "the tar file is incomplete; repeat the export"
                };
                Err(error.hint(hint).into())
            }
            result => result,
        }
    })
}

fn start(args: &Args, TaskName { namespace, alloc, task }: TaskName) -> v1::ExecStart {
    let terminal = args.tty.then(|| v1::Terminal {
        term: std::env::var("TERM").unwrap_or_default(),
        window: terminal::size().map(|(rows, columns)| v1::Window { rows, columns }),
    });
    let command = v1::ExecCommand {
        argv: args.command.clone(),
        user: args.user.clone().unwrap_or_default(),
        stdin: args.interactive,
        terminal,
    };
    v1::ExecStart { namespace, alloc, task, command: Some(command), ..v1::ExecStart::default() }
}

/// Opens the stream of a one-off task. At a terminal, it asks for the confirmation that a fenced group needs.
async fn open_one_off(servers: &Servers, args: &Args, global: &Global) -> Result<(Input, Output), Error> {
    let (task, group) = target::find_group(servers, global, &args.alloc, args.task.as_deref()).await?;
    let start = start(args, task);
    let request = |confirmed| {
        let (node, entrypoint) = (args.node.clone().unwrap_or_default(), args.entrypoint.clone());
        let options =
            v1::OneOffOptions { group: group.clone(), node, writable: args.writable, confirmed, entrypoint };
        v1::ExecStart { one_off: Some(options), ..start.clone() }
    };
    match open(servers, request(args.yes)).await {
        Err(error) if error.kind == Kind::Conflict && super::prompt::ask_to_continue(&error.message) => {
            open(servers, request(true)).await
        }
        opened => opened,
    }
}

/// Prints the notices that precede the start of a one-off task. Returns its result if it does not start.
async fn wait_for_start(output: &mut Output, stderr: Stderr) -> Result<Option<v1::ExecEnd>, Error> {
    loop {
        match next(output).await? {
            Some(exec_output::Kind::Notice(text)) => stderr.notice(&text),
            Some(exec_output::Kind::End(end)) => return Ok(Some(end)),
            _ => return Ok(None),
        }
    }
}

async fn next(output: &mut Output) -> Result<Option<exec_output::Kind>, Error> {
    let message = "the server closed the stream before reporting the command's exit code";
    let received = output.next().await.ok_or_else(|| unknown_outcome(message))?;
    Ok(received.map_err(|status| stream_error(&status))?.kind)
}

/// The sending half of an exec stream. Dropping it hangs up the command.
pub(super) type Input = mpsc::Sender<v1::ExecRequest>;
pub(super) type Output = Pin<Box<dyn Stream<Item = Result<v1::ExecOutput, Status>> + Send>>;

/// Opens the exec stream. A request without a definite response is not retried, because the command may already have
/// started and must not run twice.
async fn open(servers: &Servers, start: v1::ExecStart) -> Result<(Input, Output), Error> {
    let call = |client: Client| {
        let first = v1::ExecRequest { kind: Some(exec_request::Kind::Start(start.clone())) };
        let (input, queue) = mpsc::channel(QUEUE_MESSAGES);
        async move {
            // The queue is empty, so this cannot fail.
            let _ = input.try_send(first);
            let mut streams = api_client::streams(client);
            let opened =
                tokio::time::timeout(REQUEST_TIMEOUT, streams.exec(ReceiverStream::new(queue))).await;
            let reason = match opened {
                Ok(Ok(result)) => return Ok(result.map(|output| Ok((input, output.boxed() as Output)))),
                Ok(Err(status)) if !is_indefinite(&status) => return Err(status),
                Ok(Err(status)) => api_client::stream_error(&status).message,
                Err(_) => "the server did not respond in time".to_owned(),
            };
            Ok(Response::new(Err(unknown_outcome(&reason))))
        }
    };
    // The additional wait lets the timeout above expire first.
    servers.call_with_wait(false, REQUEST_TIMEOUT, call).await?
}

/// Returns whether a request may have been executed although it failed with `status`.
fn is_indefinite(status: &Status) -> bool {
    std::error::Error::source(status).is_some() || Error::from(status).outcome_unknown
}

fn unknown_outcome(reason: &str) -> Error {
    Error::unavailable(format!("the outcome is unknown: {reason}"))
        .hint("the command may have run or may still run; check its effects before you repeat it")
        .with_unknown_outcome()
}

fn raw_mode_error(error: io::Error) -> Error {
    Error::internal(format!("cannot use the terminal: {error}"))
}

/// Forwards standard input and its end. Returns only after a read error, which must not pass for that end.
async fn forward_stdin(input: &Input) -> Error {
    if let Err(error) = read_stdin(input.clone()).await {
        return unknown_outcome(&format!("cannot read standard input: {error}"));
    }

    // If the stream has ended, its output says why.
    input.send(message(exec_input::Kind::StdinEnd(v1::StdinEnd {}))).await.ok();
    pending().await
}

/// Sends the bytes of standard input from a detached thread. A terminal read cannot be canceled, so the process
/// exits without joining the thread.
async fn read_stdin(input: Input) -> io::Result<()> {
    let read = move || {
        let mut buffer = vec![0; INPUT_CHUNK_BYTES];
        loop {
            let bytes = match io::stdin().lock().read(&mut buffer) {
                Ok(0) => return Ok(()),
                Ok(count) => Bytes::copy_from_slice(&buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            if input.blocking_send(message(exec_input::Kind::Stdin(bytes))).is_err() {
                return Ok(());
            }
        }
    };

    let (done, result) = oneshot::channel();
    std::thread::Builder::new().name("stdin".into()).spawn(move || done.send(read()))?;
    result.await.map_err(io::Error::other)?
}

pub(super) fn message(kind: exec_input::Kind) -> v1::ExecRequest {
    let input = v1::ExecInput { kind: Some(kind) };
    v1::ExecRequest { kind: Some(exec_request::Kind::Input(input)) }
}

/// Sends the terminal size whenever it changes.
async fn resize(input: &Input, tty: bool) -> ! {
    let Some(mut changes) = signal(SignalKind::window_change()).ok().filter(|_| tty) else { pending().await };
    loop {
        changes.recv().await;
        if let Some((rows, columns)) = terminal::size() {
            // If the queue is full, drop this size. Another resize usually follows.
            let _ = input.try_send(message(exec_input::Kind::Window(v1::Window { rows, columns })));
        }
    }
}

/// Waits for a termination signal and returns its number. Catching the signal lets the caller restore the
/// terminal.
async fn termination_signal() -> u8 {
    let wait_for = |kind: SignalKind| async move {
        match signal(kind) {
            Ok(mut signals) => signals.recv().await,
            Err(_) => pending().await,
        };
        kind.as_raw_value() as u8
    };
    tokio::select! {
        number = wait_for(SignalKind::interrupt()) => number,
        number = wait_for(SignalKind::terminate()) => number,
        number = wait_for(SignalKind::hangup()) => number,
        number = wait_for(SignalKind::quit()) => number,
    }
}

/// Forwards output to the writer thread until the command exits. Stores the notice that may precede the exit.
async fn receive(from: &mut Output, notice: &mut Option<String>) -> Result<Exit, Failure> {
    let (writer, written) = writer()?;
    let end = loop {
        let chunk = match next(from).await {
            Err(error) => break Err(error.into()),
            Ok(Some(exec_output::Kind::Stdout(bytes))) => (false, bytes),
            Ok(Some(exec_output::Kind::Stderr(bytes))) => (true, bytes),
            Ok(Some(exec_output::Kind::End(end))) => break exit_status(end),
            Ok(Some(exec_output::Kind::Notice(text))) => {
                *notice = Some(text);
                continue;
            }
            // Ignore message kinds added by newer servers.
            Ok(_) => continue,
        };
        if writer.send(chunk).await.is_err() {
            // The writer failed. Its error is returned below.
            break Ok(Exit::SUCCESS);
        }
    };
    drop(writer);
    match written.await {
        Ok(Err(error)) => Err(Failure::Output(error)),
        _ => end,
    }
}

type ChunkSender = mpsc::Sender<(bool, Bytes)>;

/// Starts a thread that writes the output, so that a blocked reader such as a pager does not stall the
/// connection.
fn writer() -> Result<(ChunkSender, oneshot::Receiver<io::Result<()>>), Error> {
    let (sender, mut queue) = mpsc::channel::<(bool, Bytes)>(QUEUE_MESSAGES);
    let (done, written) = oneshot::channel();
    let write = move || {
        let mut result = Ok(());
        while let (Ok(()), Some((is_stderr, bytes))) = (&result, queue.blocking_recv()) {
            if is_stderr {
                // A failure to write to standard error cannot be reported anywhere.
                let _ = io::stderr().lock().write_all(&bytes);
            } else {
                let mut stdout = io::stdout().lock();
                result = stdout.write_all(&bytes).and_then(|()| stdout.flush());
            }
        }
        drop(queue);
        let _ = done.send(result);
    };
    let thread = std::thread::Builder::new().name("stdout".into()).spawn(write);
    let spawn_error = |error| Error::internal(format!("cannot write the output: {error}"));
    thread.map(|_| (sender, written)).map_err(spawn_error)
}

fn stream_error(status: &Status) -> Error {
    let error = api_client::stream_error(status);
    let is_unknown = error.kind == Kind::Unavailable || is_indefinite(status);
    if is_unknown { unknown_outcome(&error.message) } else { error }
}

fn exit_status(end: v1::ExecEnd) -> Result<Exit, Failure> {
    let code = |number: u32| Exit(u8::try_from(number).unwrap_or(u8::MAX));
    match end.kind {
        Some(exec_end::Kind::Code(number)) => Ok(code(number)),
        Some(exec_end::Kind::Signal(number)) => Ok(code(128 + number)),
        Some(exec_end::Kind::NotStarted(v1::NotStarted { code: number, error })) => {
            let v1::AgentError { kind, message, hint, .. } = error.unwrap_or_default();
            let error = Error::new(Kind::from_name(&kind).unwrap_or(Kind::Refused), message).hint(hint);
            match number {
                0 => Err(error.into()),
                number => Err(Failure::WithExitCode(error, code(number))),
            }
        }
        Some(exec_end::Kind::Aborted(reason)) => Err(unknown_outcome(&reason.message).into()),
        None => {
            let message = "the command's exit status is not supported by this version of minijob";
            Err(Error::internal(message).into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message_and_code(kind: exec_end::Kind) -> (Option<String>, u8) {
        match exit_status(v1::ExecEnd { kind: Some(kind) }) {
            Ok(exit) => (None, exit.0),
            Err(failure) => {
                let (reported, code) = failure.error_and_exit_code();
                (reported.map(|error| error.message), code)
            }
        }
    }

    #[test]
    fn exit_codes_follow_shell_conventions() {
        assert_eq!(message_and_code(exec_end::Kind::Code(7)), (None, 7));
        assert_eq!(message_and_code(exec_end::Kind::Signal(9)), (None, 137));
        let reason = |kind: &str| {
            Some(v1::AgentError { kind: kind.into(), message: "no".into(), hint: String::new() })
        };
        let not = |code, kind| exec_end::Kind::NotStarted(v1::NotStarted { code, error: reason(kind) });
        assert_eq!(message_and_code(not(127, "refused")), (Some("no".into()), 127));
        assert_eq!(message_and_code(not(0, "not_found")), (Some("no".into()), 3));
        assert_eq!(message_and_code(not(0, "of the future")), (Some("no".into()), 1));
        assert_eq!(message_and_code(not(0, "unavailable")), (Some("no".into()), 4));
    }

    #[tokio::test]
    async fn stream_that_ends_without_a_result_has_an_unknown_outcome() {
        let broken = Status::from_error(Box::new(io::Error::from(io::ErrorKind::ConnectionReset)));
        let stopping = Error::unavailable("the server is shutting down").into();
        for last in [None, Some(broken), Some(stopping)] {
            let mut output: Output = futures::stream::iter(last.map(Err)).boxed();
            let error = next(&mut output).await.expect_err("the stream has no result");
            assert!(error.outcome_unknown && error.hint.contains("may still run"), "{error:?}");
        }
    }
}
