//! Runs the command of `exec --new` in an allocation of its own.

use std::io;

use client_core::hold::{has_earlier_task, is_providable};
use proto::error::Error;
use proto::ids::AllocId;
use proto::model::{ExitReason, OomKills};
use proto::wire::v1::{ExecCommand, ExecInput, ExecStarted, OpenExec, exec_end, exec_output};
use tokio::sync::watch;
use tonic::Streaming;

use super::{OutputSender, aborted, not_started, relay, send, terminal_size};
use crate::drivers::AttemptId;
use crate::drivers::docker::exec::ExecRequest;
use crate::runner::allocs::foreign_writers::{self, Writer};
use crate::runner::allocs::view::View;
use crate::runner::exec::spawn::container;
use crate::runner::tasks::environment::TaskEnvironment;
use crate::runner::tasks::perform::attempt_id;
use crate::session::task_ops::TaskOps;

/// Starts the task, relays its streams and returns its result. The task is removed when the future ends or is
/// dropped.
pub(super) async fn run(
    ops: &TaskOps,
    mut request: OpenExec,
    down: &mut Streaming<ExecInput>,
    up: &OutputSender,
) -> Result<exec_end::Kind, exec_end::Kind> {
    let (id, task) = (AllocId(request.alloc_id), request.task.clone());
    let (attempt, command) = (attempt_id(id, &task, 1), request.command.clone().unwrap_or_default());
    mark_foreign_writers(ops, &mut request, up).await;
    let attached = ops.driver().containers().attach(attempt.clone());
    let mut alloc = ops.manager.start_one_off(request).await.map_err(|error| not_started(0, error))?;
    if !alloc.read_only.is_empty() {
        let names = alloc.read_only.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        let text =
            format!("read-only, because other tasks may write there: {names}; `--writable` overrides this");
        send(up, exec_output::Kind::Notice(text)).await;
    }
    let spec = alloc.view.borrow().spec.clone();
    let (environment, has_terminal) = (TaskEnvironment::new(&ops.tasks, &spec), command.terminal.is_some());
    wait_for_start(ops, &mut alloc.view, up).await?;
    let is_container = environment.is_container(&attempt);
    let mut running = if is_container {
        let exec = attached.await.map_err(|_| aborted("the container has no streams"))?;
        let terminal = terminal_size(&command);
        if let Some((rows, columns)) = terminal {
            exec.process.resize(rows, columns).await;
        }
        let streams = ExecRequest { stdin: command.stdin, terminal, ..ExecRequest::default() };
        container::connect(exec, &streams).map_err(|error| aborted(&error.to_string()))?
    } else {
        let argv = environment.argv(&attempt).await.map_err(to_end)?;
        let command = Some(ExecCommand { argv, user: String::new(), ..command });
        let request = OpenExec { alloc_id: id.0, task, command, ..OpenExec::default() };
        super::start(ops, request).await?.1
    };
    send(up, exec_output::Kind::Started(ExecStarted {})).await;
    let mut end = relay(&mut running, has_terminal, down, up).await?;
    if is_container {
        end = to_end(wait_for_exit(&mut alloc.view).await);
        ops.driver().containers().release(id).await;
    } else {
        running.release();
    }
    if let Some(kills) = oom_kills(ops, &attempt, &alloc.view).await {
        send(up, exec_output::Kind::Notice(kills.to_string())).await;
    }
    Ok(end)
}

/// Pulls the task's image and checks that it could start, without starting it.
pub(super) async fn prepare(ops: &TaskOps, request: OpenExec) -> Result<exec_end::Kind, exec_end::Kind> {
    let assigned = request.one_off.as_ref().and_then(|task| task.assignment.as_ref()?.spec.clone());
    let spec = assigned.and_then(|spec| client_core::spec::from_wire(spec).ok());
    let follows_hook = spec.is_some_and(|spec| has_earlier_task(&spec.group, &request.task));
    let follows_step = request.one_off.as_ref().is_some_and(|task| task.follows_step);

    let mut alloc = ops.manager.start_one_off(request).await.map_err(|error| not_started(0, error))?;
    let is_prepared = |view: &View| view.status.state == proto::model::AllocState::Prepared;
    let decided = alloc.view.wait_for(|view| is_prepared(view) || view.status.state.is_terminal());
    if decided.await.is_ok_and(|view| is_prepared(&view)) {
        return Ok(exec_end::Kind::Code(0));
    }

    // The task was prepared alone, but it will start after the hooks of its group and the steps of its job.
    let reason = wait_for_exit(&mut alloc.view).await;
    if (follows_hook || follows_step) && is_providable(&reason) {
        return Ok(exec_end::Kind::Code(0));
    }
    Err(not_started(0, Error::refused(reason.to_string())))
}

/// Returns the OOM kills in the task. The task of a process outlives its command, so its status may not have them yet.
async fn oom_kills(ops: &TaskOps, attempt: &AttemptId, view: &watch::Receiver<View>) -> Option<OomKills> {
    let running = ops.driver().oom_kills().await.unwrap_or_default();
    let view = view.borrow();
    let Some((_, kills)) = running.into_iter().find(|(id, _)| id == attempt) else {
        return view.status.tasks.first()?.oom_kills;
    };
    let limit = view.spec.group.tasks.get(&attempt.task)?.limits.memory_bytes;
    Some(OomKills { count: kills.count, last: kills.circumstances(limit) })
}

/// Marks the volumes as busy that a container outside minijob can write to, and names these containers to the caller.
async fn mark_foreign_writers(ops: &TaskOps, request: &mut OpenExec, up: &OutputSender) {
    let Some(task) = &mut request.one_off else { return };
    let spec = task.assignment.as_ref().and_then(|assignment| assignment.spec.clone());
    let Some(Ok(spec)) = spec.map(client_core::spec::from_wire) else { return };
    let Some(writers) = foreign_writers::of_one_off(&ops.tasks, &ops.manager, &spec).await else {
        task.is_active = true;
        let text = "Docker does not respond, so its containers may write to the volumes";
        send(up, exec_output::Kind::Notice(text.to_owned())).await;
        return;
    };
    for Writer { container, storage, owner } in writers {
        // The anonymous volumes are read-only whenever the group counts as active.
        task.is_active |= owner.is_none();
        task.busy_volumes.extend(owner);
        send(up, exec_output::Kind::Notice(format!("container {container} can write to {storage}"))).await;
    }
}

/// Waits until the task has started, and tells the caller if that needs a download.
async fn wait_for_start(
    ops: &TaskOps,
    view: &mut watch::Receiver<View>,
    up: &OutputSender,
) -> Result<(), exec_end::Kind> {
    let id = view.borrow().status.id;
    let announce_pull = async {
        while ops.driver().containers().pulls(id).is_empty() {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
        send(up, exec_output::Kind::Notice("pulling the image".to_owned())).await;
        std::future::pending().await
    };
    let has_started = |view: &View| view.status.tasks.iter().any(|task| task.started_at.is_some());
    let is_decided = |view: &View| has_started(view) || view.status.state.is_terminal();
    let started = tokio::select! {
        started = async { view.wait_for(is_decided).await.is_ok_and(|view| has_started(&view)) } => started,
        never = announce_pull => never,
    };
    if started {
        return Ok(());
    }
    match wait_for_exit(view).await {
        // The exit of a short task can arrive before its start.
        ExitReason::Exit(_) | ExitReason::Signal(_) | ExitReason::Oom(_) => Ok(()),
        reason => Err(to_end(reason)),
    }
}

async fn wait_for_exit(view: &mut watch::Receiver<View>) -> ExitReason {
    let ended = view.wait_for(|view| view.status.state.is_terminal()).await;
    let exit = ended.ok().and_then(|view| view.status.tasks.first()?.last_exit.clone());
    exit.map_or(ExitReason::Unknown, |exit| exit.reason)
}

fn to_end(reason: ExitReason) -> exec_end::Kind {
    match reason {
        ExitReason::Exit(code) => exec_end::Kind::Code(code.unsigned_abs()),
        ExitReason::Signal(signal) => exec_end::Kind::Signal(signal.unsigned_abs()),
        ExitReason::Oom(_) => exec_end::Kind::Signal(libc::SIGKILL.unsigned_abs()),
        ExitReason::StartFailed { step, errno, message, .. } => {
            let is_missing = io::Error::from_raw_os_error(errno).kind() == io::ErrorKind::NotFound;
            let code = if step != "exec" { 0 } else { 126 + u32::from(is_missing) };
            not_started(code, Error::refused(format!("cannot start the one-off task: {message}")))
        }
        reason => aborted(&reason.to_string()),
    }
}
