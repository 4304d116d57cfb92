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
use crate::runner::tasks::files;
use crate::runner::tasks::folders::Folders;
use crate::runner::tasks::perform::attempt_id;
use crate::runner::tasks::templates::make;

/// Timeout of the command that notifies a task of a changed file.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for a task to install a handler for its reload signal. The signal is then sent anyway.
const SIGNAL_HANDLER_TIMEOUT: Duration = Duration::from_secs(10);

/// Retry delay after a template of a running task could not be rendered or written.
const TEMPLATE_RETRY: Duration = Duration::from_secs(5);

/// Between two looks whether a task catches a signal.
const SIGNAL_LOOK: Duration = Duration::from_millis(50);

/// The files of one attempt are kept true until this is dropped.
pub(super) struct Keeping {
    attempt: u32,
    _ends: DropGuard,
}

impl Alloc {
    /// Begins with a task that has come to run, and ends that with its attempt.
    pub(super) fn keep_files(&mut self, name: &str) {
        let Some(task) = self.record.tasks.get(name) else { return };
        let has_any = self.spec.group.tasks.get(name).is_some_and(|task| !task.templates.is_empty());
        if !has_any || task.phase != Phase::Running {
            self.kept.remove(name);
            return;
        }
        if self.kept.get(name).is_some_and(|kept| kept.attempt == task.attempt) {
            return;
        }
        let folder = Folders::of(&self.shared.tasks.store.folder(self.record.id), name).task;
        let target = Target::new(attempt_id(self.record.id, name, task.attempt), task.pid, folder);
        let watcher = TemplateWatcher { shared: self.shared.clone(), spec: self.spec.clone(), target };
        let ends = CancellationToken::new();
        self.shared.tracker.spawn(ends.clone().run_until_cancelled_owned(watcher.run()));
        self.kept.insert(name.to_owned(), Keeping { attempt: task.attempt, _ends: ends.drop_guard() });
    }
}

struct TemplateWatcher {
    shared: Arc<Shared>,
    spec: Arc<Spec>,
    target: Target,
}

impl Drop for TemplateWatcher {
    fn drop(&mut self) {
        self.note(false);
    }
}

impl TemplateWatcher {
    async fn run(self) {
        let stop = self.shared.token.clone();
        let templates = &self.spec.group.tasks[&self.target.id.task].templates;
        let quiet = templates.iter().map(|template| template.quiet).max().unwrap_or_default();
        let splay = templates.iter().map(|template| template.splay).max().unwrap_or_default();
        stop.run_until_cancelled(async {
            loop {
                match make(&self.shared.tasks, &self.spec, &self.target.id).await {
                    Ok(mut made) => {
                        self.take_over(templates, &made.files, made.user.as_ref()).await;
                        if !made.may_change() {
                            return;
                        }
                        made.changed().await;
                    }
                    // The task has what was true last.
                    Err((reason, _)) => {
                        tracing::warn!(attempt = %self.target.id, ?reason, "a template cannot be rendered");
                        tokio::time::sleep(TEMPLATE_RETRY).await;
                    }
                }
                tokio::time::sleep(quiet + part_of(splay)).await;
            }
        })
        .await;
    }

    /// Writes what has changed, and does what follows from that.
    async fn take_over(&self, templates: &[Template], made: &[TaskFile], user: Option<&UserIds>) {
        let mut is_stale = false;
        let mut follows: Vec<&OnChange> = Vec::new();
        for (template, file) in templates.iter().zip(made) {
            let waits = template.on_change == OnChange::Restart;
            match self.put(file, user, !waits).await {
                Ok(false) => {}
                Ok(true) if waits => is_stale = true,
                Ok(true) if follows.contains(&&template.on_change) => {}
                Ok(true) => follows.push(&template.on_change),
                Err(why) => {
                    tracing::warn!(attempt = %self.target.id, why, "a template's file cannot be written")
                }
            }
        }
        self.note(is_stale);
        for on_change in follows {
            if let Err(why) = self.tell(on_change).await {
                tracing::warn!(attempt = %self.target.id, why, "the task was not told that its file has changed");
            }
        }
    }

    /// Returns whether a file reads otherwise on the disk; then it is written, if it may be.
    async fn put(&self, file: &TaskFile, user: Option<&UserIds>, may_write: bool) -> Result<bool, String> {
        let id = &self.target.id;
        let folder = Folders::of(&self.shared.tasks.store.folder(AllocId(id.alloc)), &id.task).task;
        let (file, user) = (file.clone(), user.cloned());
        let work = move || {
            if files::holds(&folder, &file) {
                return Ok(false);
            }
            let written = if may_write { files::write_all(&folder, &[file], user.as_ref()) } else { Ok(()) };
            written.map(|()| true)
        };
        let done = self.shared.tasks.on_disk(work).await.map_err(|error| error.to_string())?;
        done.map_err(|error| error.to_string())
    }

    async fn tell(&self, on_change: &OnChange) -> Result<(), String> {
        let Target { id, .. } = &self.target;
        tracing::info!(attempt = %id, ?on_change, "a template's file has changed");
        match on_change {
            OnChange::Restart | OnChange::Nothing => Ok(()),
            OnChange::Signal(number) => {
                self.until_caught(*number).await;
                match self.shared.tasks.driver.signal(id.clone(), *number).await {
                    Ok(Ok(())) => Ok(()),
                    Ok(Err(no)) => Err(no.message),
                    Err(gone) => Err(gone.to_string()),
                }
            }
            OnChange::Reload(argv) => self.shared.asker.run(&self.target, argv.clone(), RELOAD_TIMEOUT).await,
        }
    }

    /// Waits until the main process has a use for a signal, but not for ever: one that has only begun to start would be ended by it.
    async fn until_caught(&self, signal: i32) {
        let catches = async {
            while !catches(self.target.pid, signal) {
                tokio::time::sleep(SIGNAL_LOOK).await;
            }
        };
        let _ = timeout(SIGNAL_HANDLER_TIMEOUT, catches).await;
    }

    fn note(&self, is_stale: bool) {
        self.shared.stale.note(AllocId(self.target.id.alloc), &self.target.id.task, is_stale);
    }
}

/// Returns whether a process catches or ignores a signal; one that is gone needs no care.
fn catches(pid: u32, signal: i32) -> bool {
    let status = procfs::process::Process::new(pid as i32).and_then(|process| process.status());
    status.ok().is_none_or(|status| (status.sigcgt | status.sigign) >> (signal - 1) & 1 == 1)
}

/// Returns a moment within a time, another one each time.
fn part_of(splay: Duration) -> Duration {
    splay.mul_f64((random_u64() % 1024) as f64 / 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_has_a_use_for_a_signal_is_told_from_one_that_it_would_end() {
        let own = std::process::id();
        // The test's runtime ignores SIGPIPE, and nobody can catch SIGKILL.
        assert!(catches(own, 13));
        assert!(!catches(own, 9));
        assert!(catches(0, 1), "it is gone");
    }
}
