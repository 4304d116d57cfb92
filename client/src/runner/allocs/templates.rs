//! Re-renders a task's templates while it runs.

use std::sync::Arc;
use std::time::Duration;

use client_core::spec::Spec;
use client_core::task_machine::Phase;
use proto::ids::{AllocId, random_u64};
use proto::model::{OnChange, TaskFile, Template};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::alloc::{Alloc, Shared};
use crate::drivers::UserIds;
use crate::runner::checks::Target;
use crate::runner::tasks::dirs::TaskDirs;
use crate::runner::tasks::files;
use crate::runner::tasks::perform::attempt_id;
use crate::runner::tasks::templates::render_all;

/// Timeout of the command that notifies a task of a changed file.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for a task to install a handler for its reload signal. The signal is then sent anyway.
const SIGNAL_HANDLER_TIMEOUT: Duration = Duration::from_secs(10);

/// Retry delay after a template of a running task could not be rendered or written.
const TEMPLATE_RETRY: Duration = Duration::from_secs(5);

/// How often to check whether a task has installed a signal handler.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Keeps the templates of one attempt up to date until it is dropped.
pub(super) struct WatcherGuard {
    attempt: u32,
    _cancel: DropGuard,
}

impl Alloc {
    /// Starts a task's template watcher when the task begins running, and stops it when the attempt ends.
    pub(super) fn sync_template_watcher(&mut self, name: &str) {
        let Some(task) = self.record.tasks.get(name) else { return };
        let has_any = self.spec.group.tasks.get(name).is_some_and(|task| !task.templates.is_empty());
        if !has_any || task.phase != Phase::Running {
            self.guard.remove(name);
            return;
        }
        if self.guard.get(name).is_some_and(|guard| guard.attempt == task.attempt) {
            return;
        }
        let dir = TaskDirs::new(&self.shared.tasks.store.alloc_dir(self.record.id), name).task;
        let target = Target::new(attempt_id(self.record.id, name, task.attempt), task.pid, dir);
        let watcher = TemplateWatcher { shared: self.shared.clone(), spec: self.spec.clone(), target };
        let cancel = CancellationToken::new();
        self.shared.tracker.spawn(cancel.clone().run_until_cancelled_owned(watcher.run()));
        self.guard
            .insert(name.to_owned(), WatcherGuard { attempt: task.attempt, _cancel: cancel.drop_guard() });
    }
}

struct TemplateWatcher {
    shared: Arc<Shared>,
    spec: Arc<Spec>,
    target: Target,
}

impl Drop for TemplateWatcher {
    fn drop(&mut self) {
        self.set_restart_pending(false);
    }
}

impl TemplateWatcher {
    async fn run(self) {
        let stop = self.shared.token.clone();
        let templates = &self.spec.group.tasks[&self.target.id.task].templates;
        let debounce = templates.iter().map(|template| template.debounce).max().unwrap_or_default();
        let splay = templates.iter().map(|template| template.splay).max().unwrap_or_default();
        stop.run_until_cancelled(async {
            loop {
                match render_all(&self.shared.tasks, &self.spec, &self.target.id).await {
                    Ok(mut rendered) => {
                        self.apply(templates, &rendered.files, rendered.user.as_ref()).await;
                        if !rendered.may_change() {
                            return;
                        }
                        rendered.changed().await;
                    }
                    // The task keeps its last rendered files.
                    Err((reason, _)) => {
                        tracing::warn!(attempt = %self.target.id, ?reason, "cannot render template");
                        tokio::time::sleep(TEMPLATE_RETRY).await;
                    }
                }
                tokio::time::sleep(debounce + jitter(splay)).await;
            }
        })
        .await;
    }

    /// Writes the changed files and performs their `on_change` actions.
    async fn apply(&self, templates: &[Template], rendered: &[TaskFile], user: Option<&UserIds>) {
        let mut needs_restart = false;
        let mut actions: Vec<&OnChange> = Vec::new();
        for (template, file) in templates.iter().zip(rendered) {
            let restarts = template.on_change == OnChange::Restart;
            match self.sync_file(file, user, !restarts).await {
                Ok(false) => {}
                Ok(true) if restarts => needs_restart = true,
                Ok(true) if actions.contains(&&template.on_change) => {}
                Ok(true) => actions.push(&template.on_change),
                Err(message) => {
                    tracing::warn!(attempt = %self.target.id, error = message, "cannot write rendered template")
                }
            }
        }
        self.set_restart_pending(needs_restart);
        for on_change in actions {
            if let Err(message) = self.notify_task(on_change).await {
                tracing::warn!(attempt = %self.target.id, error = message, "cannot notify task of changed template");
            }
        }
    }

    /// Returns whether the file on disk differs from `file`. If so, and `may_write` is set, overwrites it.
    async fn sync_file(
        &self,
        file: &TaskFile,
        user: Option<&UserIds>,
        may_write: bool,
    ) -> Result<bool, String> {
        let id = &self.target.id;
        let dir = TaskDirs::new(&self.shared.tasks.store.alloc_dir(AllocId(id.alloc)), &id.task).task;
        let (file, user) = (file.clone(), user.cloned());
        let work = move || {
            if files::is_up_to_date(&dir, &file) {
                return Ok(false);
            }
            let written = if may_write { files::write_all(&dir, &[file], user.as_ref()) } else { Ok(()) };
            written.map(|()| true)
        };
        let done = self.shared.tasks.run_blocking(work).await.map_err(|error| error.to_string())?;
        done.map_err(|error| error.to_string())
    }

    async fn notify_task(&self, on_change: &OnChange) -> Result<(), String> {
        let Target { id, .. } = &self.target;
        tracing::info!(attempt = %id, ?on_change, "rendered template changed");
        match on_change {
            OnChange::Restart | OnChange::Nothing => Ok(()),
            OnChange::Signal(number) => {
                self.wait_for_handler(*number).await;
                match self.shared.tasks.driver.signal(id.clone(), *number).await {
                    Ok(Ok(())) => Ok(()),
                    Ok(Err(rejection)) => Err(rejection.message),
                    Err(error) => Err(error.to_string()),
                }
            }
            OnChange::Reload(argv) => {
                self.shared.check_runner.run(&self.target, argv.clone(), RELOAD_TIMEOUT).await
            }
        }
    }

    /// Waits, for a limited time, until the main process catches or ignores `signal`. The signal would kill a
    /// process that is still starting.
    async fn wait_for_handler(&self, signal: i32) {
        let catches = async {
            while !catches(self.target.pid, signal) {
                tokio::time::sleep(SIGNAL_POLL_INTERVAL).await;
            }
        };
        let _ = timeout(SIGNAL_HANDLER_TIMEOUT, catches).await;
    }

    fn set_restart_pending(&self, needs_restart: bool) {
        self.shared.restarts.set(AllocId(self.target.id.alloc), &self.target.id.task, needs_restart);
    }
}

/// Returns whether a process catches or ignores a signal. Returns `true` if the process no longer exists.
fn catches(pid: u32, signal: i32) -> bool {
    let status = procfs::process::Process::new(pid as i32).and_then(|process| process.status());
    status.ok().is_none_or(|status| (status.sigcgt | status.sigign) >> (signal - 1) & 1 == 1)
}

/// Returns a random duration up to `splay`.
fn jitter(splay: Duration) -> Duration {
    splay.mul_f64((random_u64() % 1024) as f64 / 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_whether_process_handles_signal() {
        let own = std::process::id();
        // The Rust runtime ignores SIGPIPE, and SIGKILL cannot be caught.
        assert!(catches(own, 13));
        assert!(!catches(own, 9));
        assert!(catches(0, 1), "the process does not exist");
    }
}
