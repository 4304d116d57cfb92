//! Connects a command that Docker runs to pipes, so that callers can treat it like a child process.

use std::io;
use std::sync::Arc;

use bollard::container::LogOutput;
use futures::StreamExt;
use rustix::process::Signal;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::{CommandExit, Pipe, Process, Running, SpawnError};
use crate::drivers::docker::exec::{Exec, ExecProcess, ExecRequest};
use crate::drivers::{AttemptId, Driver};

/// Bytes of output that are read ahead of the caller. Docker's frames hold at most 32 KiB.
const READ_AHEAD_BYTES: usize = 64 << 10;

/// Maximum number of frames that are read ahead of the caller.
const READ_AHEAD_FRAMES: usize = 1 << 16;

/// Additional bytes that are read ahead after the exit. Docker discards output that is unread 2 s later.
const READ_AHEAD_AFTER_EXIT_BYTES: usize = 4 << 20;

/// Starts a command in an attempt's container.
///
/// # Errors
/// See [`SpawnError`]. A command that Docker starts after the timeout is killed.
pub async fn spawn(driver: &dyn Driver, id: AttemptId, request: ExecRequest) -> Result<Running, SpawnError> {
    let reply = driver.containers().exec(id, request.clone()).await;
    let reply = reply.map_err(|error| SpawnError::DockerUnavailable(error.message))?;
    let exec = reply.map_err(|failure| match failure.errno {
        Some(errno) => SpawnError::Exec {
            program: request.argv.first().cloned().unwrap_or_default(),
            source: io::Error::from_raw_os_error(errno),
        },
        None => SpawnError::Container(failure.message),
    })?;
    connect(exec, &request)
}

/// Connects a process that Docker has started to the pipes that `request` needs.
///
/// # Errors
/// If the pipes cannot be created.
pub fn connect(exec: Exec, request: &ExecRequest) -> Result<Running, SpawnError> {
    let (has_terminal, is_check) = (request.terminal.is_some(), request.is_check);
    let has_stdin = request.stdin || has_terminal;
    let Exec { process, output, mut input } = exec;
    let (stdin_out, stdin) = pipe()?;
    let (stdout, stdout_in) = pipe()?;
    let (stderr, stderr_in) = pipe()?;
    let copy_input = async move {
        let mut buffer = vec![0; if has_stdin { 32 << 10 } else { 0 }];
        while has_stdin && let Ok(count) = stdin_out.read(&mut buffer).await {
            if count == 0 || input.write_all(&buffer[..count]).await.is_err() {
                input.shutdown().await.ok();
                break;
            }
        }
        drop(stdin_out);
        // Dropping this would close the connection to Docker.
        input
    };
    let (process, (mut exit_tx, exit)) = (Arc::new(process), oneshot::channel());
    let running = Running {
        stdin: has_stdin.then_some(stdin),
        has_terminal,
        stdout,
        stderr: Some(stderr),
        exit,
        pid: process.pid(),
        process: Process::Container(process.clone()),
    };
    tokio::spawn(async move {
        // The connection to Docker must outlast the input pipe, because the command reads its loss as an end of file.
        let abandoned = async {
            let _connection = copy_input.await;
            exit_tx.closed().await;
        };
        tokio::select! {
            exit = copy_output(&process, output, [stdout_in, stderr_in], is_check) => {
                exit_tx.send(exit).ok();
            }
            () = abandoned => {}
        }
    });
    Ok(running)
}

/// Copies the output to the pipes for stdout and stderr, and returns the exit status.
async fn copy_output(
    process: &ExecProcess,
    mut output: impl futures::Stream<Item = Result<LogOutput, bollard::errors::Error>> + Unpin,
    pipes: [Pipe; 2],
    is_check: bool,
) -> CommandExit {
    let space = &Semaphore::new(READ_AHEAD_BYTES);
    let (queue, mut queued) = mpsc::channel(READ_AHEAD_FRAMES);
    let read = async move {
        while let Some(frame) = output.next().await {
            let frame = frame.ok()?;
            let pipe = usize::from(matches!(frame, LogOutput::StdErr { .. }));
            let bytes = frame.into_bytes();
            let permit = space.acquire_many(bytes.len().min(READ_AHEAD_BYTES) as u32).await;
            queue.send((pipe, bytes, permit)).await.ok();
        }
        process.exit_code().await
    };
    let write = async {
        while let Some((pipe, bytes, _permit)) = queued.recv().await {
            pipes[pipe].write_all(&bytes).await.ok();
        }
    };
    let after_exit = async {
        process.exited().await;
        space.add_permits(READ_AHEAD_AFTER_EXIT_BYTES);
        // Docker delays the result while a background process holds the output open.
        if is_check {
            process.signal(Signal::KILL);
        }
        std::future::pending().await
    };
    let code = tokio::select! {
        (code, ()) = async { futures::join!(read, write) } => code,
        never = after_exit => never,
    };
    code.map_or(CommandExit::Unknown, CommandExit::Code)
}

fn pipe() -> Result<(Pipe, Pipe), SpawnError> {
    let create = || {
        let (read, write) = executor::stdio_pipe()?;
        Ok((Pipe::new(read, Interest::READABLE)?, Pipe::new(write, Interest::WRITABLE)?))
    };
    create().map_err(|source| SpawnError::Enter { step: "create the standard streams", source })
}
