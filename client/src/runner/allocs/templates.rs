//! Re-renders a task's templates while it runs.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use client_core::names::lookup::Losses;
use client_core::spec::Spec;
use client_core::task_machine::{Phase, TaskEvent};
use proto::ids::{AllocId, random_u64};
use proto::model::{ExitReason, OnChange, TaskFile, Template};
use tokio::time::timeout;
use tokio_util::sync::DropGuard;
use tracing::Instrument as _;

use super::alloc::{Alloc, Message, Shared, WeakHandle};
use super::problems::name_of;
use crate::drivers::UserIds;
use crate::node::problems::{Problem, Scoped};
use crate::runner::checks::Target;
use crate::runner::tasks::dirs::TaskDirs;
use crate::runner::tasks::environment::TaskEnvironment;
use crate::runner::tasks::files::WriteFileError;
use crate::runner::tasks::perform::attempt_id;
use crate::runner::tasks::secrets::TaskSecrets;
use crate::runner::tasks::templates::{RenderError, render_all, save_services};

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
        let target =
            Target::new(self.spec.job_key(), attempt_id(self.record.id, name, task.attempt), task.pid, dir)
                .with_environment(TaskEnvironment::new(&self.shared.tasks, &self.spec));
        let conditions = self.shared.tasks.conditions.of_task(self.record.id, name);
        let watcher = TemplateWatcher {
            // This is the name of the registry's own condition, so that an outage of Consul is one alert.
            lookup_problem: conditions.scoped("consul"),
            render_problem: conditions.scoped(name_of("template", &self.spec, name)),
            notify_problem: conditions.scoped(name_of("on_change", &self.spec, name)),
            shared: self.shared.clone(),
            spec: self.spec.clone(),
            target,
            alloc: self.sender.clone(),
        };
        let cancel = self.shared.token.child_token();
        self.shared.tracker.spawn(cancel.clone().run_until_cancelled_owned(watcher.run()).in_current_span());
        self.guard
            .insert(name.to_owned(), WatcherGuard { attempt: task.attempt, _cancel: cancel.drop_guard() });
    }
}

struct TemplateWatcher {
    shared: Arc<Shared>,
    spec: Arc<Spec>,
    target: Target,
    alloc: WeakHandle,
    lookup_problem: Scoped,
    render_problem: Scoped,
    notify_problem: Scoped,
}

impl TemplateWatcher {
    async fn run(self) {
        let templates = &self.spec.group.tasks[&self.target.id.task].templates;
        let debounce = templates.iter().map(|template| template.debounce).max().unwrap_or_default();
        let splay = templates.iter().map(|template| template.splay).max().unwrap_or_default();
        let mut losses = Losses::default();
        loop {
            let now = self.shared.clock.boot();
            let (tasks, expired) = (&self.shared.tasks, losses.expired(now));
            match render_all(tasks, &self.spec, &self.target.id, &expired, Duration::ZERO).await {
                Ok(mut rendered) => {
                    let error = rendered.lookup_error().map(|error| self.target.redactor().text(&error));
                    self.lookup_problem.set(error.map(Problem::new));
                    losses.update(&rendered.lost, now);
                    let saved = self.save_services(rendered.services.take()).await;
                    let applied =
                        self.apply(templates, &rendered.files, rendered.user.as_ref()).await.and(saved);
                    self.render_problem.set(applied.as_ref().err().map(|error| stale(&error.to_string())));
                    match (applied, losses.next_expiry(now)) {
                        (Ok(()), Some(expiry)) => tokio::select! {
                            () = rendered.changed() => {}
                            () = self.shared.clock.sleep_until(expiry) => {}
                        },
                        (Ok(()), None) => rendered.changed().await,
                        (Err(_), _) => tokio::time::sleep(TEMPLATE_RETRY).await,
                    }
                }
                // The task keeps its last rendered files.
                Err(error) => {
                    self.report_failure(error);
                    tokio::time::sleep(TEMPLATE_RETRY).await;
                }
            }
            tokio::time::sleep(debounce + jitter(splay)).await;
        }
    }

    async fn save_services(&self, services: Option<Vec<u8>>) -> io::Result<()> {
        let (spec, name) = (self.spec.clone(), self.target.id.task.clone());
        let root = self.shared.tasks.store.alloc_dir(AllocId(self.target.id.alloc));
        let save = move || save_services(&TaskSecrets::load(&spec, &root, &name), services.as_deref());
        self.shared.tasks.run_for(self.spec.job_key(), save).await?
    }

    fn report_failure(&self, error: RenderError) {
        let is_lookup = matches!(error, RenderError::Lookup(_));
        let message = match ExitReason::from(error) {
            ExitReason::StartFailed { message, .. } => self.target.redactor().text(&message),
            other => other.to_string(),
        };
        self.lookup_problem.set(is_lookup.then(|| Problem::new(&message)));
        if !is_lookup {
            self.render_problem.set(Some(stale(&message)));
        }
    }

    /// Performs the `on_change` actions of the templates whose rendering has changed.
    async fn apply(
        &self,
        templates: &[Template],
        rendered: &[TaskFile],
        user: Option<&UserIds>,
    ) -> io::Result<()> {
        let id = &self.target.id;
        let root = self.shared.tasks.store.alloc_dir(AllocId(id.alloc));
        let mut needs_restart = false;
        let mut actions: Vec<&OnChange> = Vec::new();
        let (mut updated, mut written) = (Vec::new(), Ok(()));
        for (index, (template, file)) in templates.iter().zip(rendered).enumerate() {
            let restarts = template.on_change == OnChange::Restart;
            // The copy must remain the environment of the running task, which `exec` may need.
            if template.to.is_none() && !restarts {
                continue;
            }
            let (spec, root, name) = (self.spec.clone(), root.clone(), id.task.clone());
            let (file, user) = (file.clone(), user.cloned());
            let sync = move || {
                let secrets = TaskSecrets::load(&spec, &root, &name);
                let last = secrets.last_rendering(index)?;
                let is_changed = last.differs_from(&file.content)?;
                if is_changed && !restarts {
                    last.clear()?;
                    let written = secrets.write_rendered(index, &file, user.as_ref());
                    written.map_err(|source| {
                        io::Error::other(WriteFileError::Write { to: file.to.clone(), source })
                    })?;
                }
                io::Result::Ok(is_changed.then_some((last, file)))
            };
            match self.shared.tasks.run_for(self.spec.job_key(), sync).await? {
                Ok(None) => {}
                Err(error) if restarts => return Err(error),
                // A file that cannot be written must not hold up the other templates.
                Err(error) => written = Err(error),
                Ok(Some(_)) if restarts => needs_restart = true,
                Ok(Some(update)) => {
                    updated.push(update);
                    if !actions.contains(&&template.on_change) {
                        actions.push(&template.on_change);
                    }
                }
            }
        }
        let event = TaskEvent::Rendered { attempt: id.attempt, changed: needs_restart };
        self.alloc.send(Message::Task(id.task.clone(), event)).await;
        let mut failure = None;
        for on_change in &actions {
            failure = self.notify_task(on_change).await.err().or(failure);
        }
        if !actions.is_empty() {
            self.notify_problem.set(failure.map(|error| {
                Problem::new(format!("the task may still use its old configuration: {error}"))
                    .after(Duration::ZERO)
            }));
        }
        let record = move || updated.iter().try_for_each(|(last, file)| last.set(&file.content));
        self.shared.tasks.run_for(self.spec.job_key(), record).await?.and(written)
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
            OnChange::Reload(argv) => loop {
                match self.shared.check_runner.run(&self.target, argv.clone(), RELOAD_TIMEOUT).await {
                    Ok(result) => break result,
                    Err(error) => self.notify_problem.set(Some(Problem::new(format!(
                        "the task uses its old configuration until Docker can run the reload command: {}",
                        error.message
                    )))),
                }
                tokio::time::sleep(TEMPLATE_RETRY).await;
            },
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
}

/// Describes a template that cannot be updated. The delay covers a key that is deleted and written again.
fn stale(error: &str) -> Problem {
    Problem::new(format!("the task keeps its last rendered files: {error}")).after(TEMPLATE_RETRY)
}

/// Returns whether a process catches or ignores a signal. Returns `true` if the process no longer exists.
fn catches(pid: u32, signal: i32) -> bool {
    let status = procfs::process::Process::new(pid as i32).and_then(|process| process.status());
    status.ok().is_none_or(|status| (status.sigcgt | status.sigign) >> (signal - 1) & 1 == 1)
}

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
