//! The supervisor's main loop. It handles commands and allocation changes until all tasks are finished.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client_core::assignments::{self, ForeignClusterError};
use client_core::spec::Spec;
use client_core::standalone::completion::{Completion, evaluate};
use client_core::standalone::events::status_events;
use client_core::standalone::reconcile::{Step, steps};
use client_core::standalone::slots::{Slot, label, slots};
use proto::ids::{AllocId, JobVersion};
use proto::model::{Job, JobType, Lifecycle, TaskStatus};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::registry::{self, Registration};
use super::relay::Relay;
use super::sinks::{Line, Report, Sinks};
use super::state::State;
use super::watcher::Watcher;
use crate::agent::{self, Agent};
use crate::drivers::Driver;
use crate::logs::reader::ReadFrom;
use crate::runner::allocs::manager::AgentStopping;
use crate::runner::allocs::view::View;
use crate::runner::tasks::dirs::TaskDirs;
use crate::runner::tasks::perform::attempt_id;
use crate::runner::tasks::user::DefaultUser;

/// Capacity of the queue of allocation changes. Senders wait when it is full.
const CHANGE_QUEUE: usize = 64;

/// How long the supervisor tries to forward remaining output before it exits.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Log files per stream when logs are only buffered for standard output. The directory may be in memory.
const SPOOL_FILES: u32 = 2;

/// Size of each of the `SPOOL_FILES`, for a total of 16 MiB per task.
const SPOOL_FILE_BYTES: u64 = 4 << 20;

/// How often waiting slots are evaluated, because a task without checks becomes healthy without an event.
const WAIT_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub struct Config {
    /// The data directory, created if missing. Tasks that a previous supervisor left running there are taken
    /// over.
    pub data_dir: PathBuf,
    /// Whether logs are retained as the job files specify. Otherwise they are only a small buffer for
    /// forwarding.
    pub keeps_output: bool,
    /// Default environment variables for every task. They are not interpolated, and a task's own `env`
    /// overrides them.
    pub environment: BTreeMap<String, String>,
    pub registration: Registration,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Agent(#[from] agent::StartError),
    /// The data directory belongs to a cluster node.
    #[error(transparent)]
    Foreign(#[from] ForeignClusterError),
    /// The embedded agent stopped during startup.
    #[error(transparent)]
    Gone(#[from] AgentStopping),
}

#[derive(Clone, Debug)]
pub enum SupervisorCommand {
    /// Replace the set of jobs.
    Load(Vec<Job>),
    /// Stop all tasks gracefully.
    Stop,
    /// Kill all tasks immediately.
    Kill,
    /// Send a signal to the critical tasks, or to the only task.
    Signal(i32),
}

type Change = (AllocId, View);

/// Runs an embedded agent whose assignments come from job files.
pub struct Supervisor {
    agent: agent::Handle,
    driver: Arc<dyn Driver>,
    config: Config,
    state: State,
    /// Allocations taken over from a previous supervisor. Their earlier output is not forwarded again.
    recovered: BTreeSet<AllocId>,
    desired: BTreeMap<Slot, Spec>,
    /// The slots that wait for a dependency, each with the last message about it.
    waiting: BTreeMap<Slot, String>,
    version: JobVersion,
    sinks: Sinks,
    dropped_lines: u64,
    log_watcher: Watcher,
    relays: JoinSet<()>,
    watchers: JoinSet<()>,
    /// The sender that is cloned for each allocation watcher.
    changed: mpsc::Sender<Change>,
    changes: mpsc::Receiver<Change>,
    /// The exit code, set once shutdown has begun.
    exit_code: Option<u8>,
    is_killing: bool,
}

impl Supervisor {
    /// Locks the data directory and takes over the tasks that are still running. Waits for the driver to
    /// respond.
    ///
    /// # Errors
    /// Fails if the agent cannot start or the directory belongs to a cluster node. See [`StartError`].
    pub async fn start(config: Config, driver: Arc<dyn Driver>, sinks: Sinks) -> Result<Self, StartError> {
        let mut agent_config = crate::config::Config::new(config.data_dir.clone());
        // Tasks run as the invoking user, because a container may have no other user.
        agent_config.default_user = DefaultUser::SameAsAgent;
        agent_config.permissions.root = proto::model::Namespaces::All;
        // The invoking user wrote the job files, so tasks may mount any path that this user can access.
        agent_config.permissions.paths = vec![proto::model::Grant::to_all("/")];
        config.registration.configure(&mut agent_config);
        let agent = Agent::start(agent_config, driver.clone()).await?;
        let registry_lines = registry::forward_status(agent.registry_status(), sinks.lines.clone());
        let manager = agent.manager();
        let registration = manager.registration().await?;
        let found = manager.views().await?;
        let state = State::new(registration.position, found, proto::ids::random_u64());
        manager.handshake(state.position(), None).await??;
        let (changed, changes) = mpsc::channel(CHANGE_QUEUE);
        let mut supervisor = Self {
            driver,
            config,
            recovered: state.ids(),
            state,
            agent,
            desired: BTreeMap::new(),
            waiting: BTreeMap::new(),
            version: JobVersion(0),
            sinks,
            dropped_lines: 0,
            log_watcher: Watcher::new(),
            relays: JoinSet::new(),
            watchers: JoinSet::new(),
            changed,
            changes,
            exit_code: None,
            is_killing: false,
        };
        let (conditions, sinks) = (supervisor.driver.conditions(), supervisor.sinks.clone());
        supervisor.watchers.spawn(super::relay::forward_conditions(conditions, sinks));
        supervisor.watchers.spawn(registry_lines);
        for id in supervisor.recovered.clone() {
            supervisor.track(id).await?;
        }
        Ok(supervisor)
    }

    /// Runs the jobs until they finish or are stopped, and returns the exit code. All tasks have exited and
    /// the data directory is unlocked by then.
    ///
    /// # Errors
    /// Fails if the embedded agent stops unexpectedly.
    pub async fn run(
        mut self,
        jobs: &[Job],
        mut commands: mpsc::Receiver<SupervisorCommand>,
    ) -> Result<u8, AgentStopping> {
        self.load(jobs);
        self.reconcile().await?;
        // After a reboot, no task starts before the first assignments, even if the jobs are unchanged.
        self.agent.manager().apply(self.state.message(BTreeMap::new(), BTreeSet::new()), None).await?;
        let code = loop {
            self.reconcile().await?;
            if self.exit_code.is_none() && self.check_completion() {
                self.reconcile().await?;
            }
            if let Some(code) = self.exit_code.filter(|_| !self.state.any_active()) {
                break code;
            }
            tokio::select! {
                Some(command) = commands.recv() => self.handle_command(command).await,
                Some((id, view)) = self.changes.recv() => self.handle_change(id, view).await,
                () = tokio::time::sleep(WAIT_INTERVAL), if !self.waiting.is_empty() => {}
            }
        };
        // Forward the remaining output, but do not let a stalled reader block the exit.
        let relays = &mut self.relays;
        let drained = async { while relays.join_next().await.is_some() {} };
        if tokio::time::timeout(OUTPUT_DRAIN_TIMEOUT, drained).await.is_err() {
            self.notify("", "discarded the remaining output because it is not being read");
        }
        self.watchers.shutdown().await;
        let registry_status = self.agent.registry_status();
        self.agent.stop().await;
        registry::report_deregistration(registry_status, &self.sinks.lines);
        Ok(code)
    }

    async fn handle_command(&mut self, command: SupervisorCommand) {
        // A shutdown that a failure has caused must not resolve the alert for that failure.
        if matches!(command, SupervisorCommand::Stop | SupervisorCommand::Kill) && self.exit_code.is_none() {
            (self.sinks.observer)(Report::Jobs(&[]));
        }
        match command {
            SupervisorCommand::Load(_) if self.exit_code.is_some() => {}
            SupervisorCommand::Load(jobs) => self.load(&jobs),
            SupervisorCommand::Stop => self.begin_shutdown(0),
            SupervisorCommand::Kill => {
                self.begin_shutdown(0);
                self.is_killing = true;
                self.kill().await;
            }
            SupervisorCommand::Signal(signal) => self.signal(signal).await,
        }
    }

    fn load(&mut self, jobs: &[Job]) {
        (self.sinks.observer)(Report::Jobs(jobs));
        self.version = self.version.next();
        let mut desired = slots(jobs, self.version);
        desired.values_mut().for_each(|spec| self.adapt(spec));
        self.desired = desired;
        self.state.rerun();
    }

    /// Applies the supervisor's log limits and default environment to a spec.
    fn adapt(&self, spec: &mut Spec) {
        for task in spec.group.tasks.values_mut() {
            if !self.config.keeps_output {
                task.logs.max_files = task.logs.max_files.min(SPOOL_FILES);
                task.logs.max_file_bytes = task.logs.max_file_bytes.min(SPOOL_FILE_BYTES);
            }
            for (name, value) in &self.config.environment {
                if task.user.is_some() && crate::runner::tasks::user::LOGIN_VARIABLES.contains(&name.as_str())
                {
                    continue;
                }
                // Escape `${`, so that inherited values are not interpolated.
                task.env.entry(name.clone()).or_insert_with(|| value.replace("${", "$${"));
            }
        }
    }

    /// Computes the reconciliation steps and sends the resulting assignments to the manager.
    async fn reconcile(&mut self) -> Result<(), AgentStopping> {
        let steps = steps(&self.desired, &self.state.local_allocs(proto::time::now()));
        self.report_waits(&steps);
        let mut desired_statuses = BTreeMap::new();
        let mut released = BTreeSet::new();
        let mut started = Vec::new();
        for step in steps {
            match step {
                Step::Wait { .. } => {}
                Step::Stop(id) => {
                    self.state.retire(id);
                    desired_statuses.insert(id, assignments::DesiredStatus::Stop(Duration::ZERO));
                }
                Step::Release(id) => {
                    released.insert(id);
                }
                Step::Update(id, slot) => {
                    let Some(spec) = self.desired.get(&slot) else { continue };
                    desired_statuses.insert(id, assignments::DesiredStatus::Run(Box::new(spec.clone())));
                }
                Step::Start(slot) => {
                    let Some(spec) = self.desired.get(&slot) else { continue };
                    let id = self.state.next_id();
                    desired_statuses.insert(id, assignments::DesiredStatus::Run(Box::new(spec.clone())));
                    started.push(id);
                }
            }
        }
        if desired_statuses.is_empty() && released.is_empty() {
            return Ok(());
        }
        let message = self.state.message(desired_statuses, released.clone());
        self.agent.manager().apply(message, None).await?;
        for id in released {
            self.state.remove(id);
        }
        for id in started {
            self.track(id).await?;
        }
        Ok(())
    }

    /// Reports why slots wait. A failed dependency ends the supervisor, unless the jobs came from a reload: a
    /// broken new version must not stop the running tasks.
    fn report_waits(&mut self, steps: &[Step]) {
        let before = std::mem::take(&mut self.waiting);
        for step in steps {
            let Step::Wait { slot, dependency, condition, has_failed } = step else { continue };
            let text = match has_failed {
                true => format!("cannot start: {dependency} failed before it was {}", condition.as_str()),
                false => format!("waiting for {dependency} to be {}", condition.as_str()),
            };
            if before.get(slot) != Some(&text) {
                self.notify(&slot.to_string(), &text);
            }
            self.waiting.insert(slot.clone(), text);
            if *has_failed && self.version == JobVersion(1) {
                self.begin_shutdown(1);
            }
        }
    }

    /// Starts watching an allocation and forwarding its output.
    async fn track(&mut self, id: AllocId) -> Result<(), AgentStopping> {
        let Some(view) = self.agent.manager().watch(id).await? else { return Ok(()) };
        let first = view.borrow().clone();
        let spec = first.spec.clone();
        self.watchers.spawn(watch_alloc(id, view.clone(), self.changed.clone()));
        let start = if self.recovered.contains(&id) { ReadFrom::Tail(0) } else { ReadFrom::Start };
        for task in spec.group.tasks.keys() {
            let dir = TaskDirs::new(&self.config.data_dir.join("allocs").join(id.to_string()), task).logs;
            // Create the directory now, so that it is watched before the first write. If this fails, the
            // task's start reports the error.
            let changes = std::fs::create_dir_all(&dir).ok().and_then(|()| self.log_watcher.subscribe(&dir));
            let relay = Relay {
                log_dir: dir,
                task: task.clone(),
                label: label(&spec, task).into(),
                start,
                view: view.clone(),
                changes,
                output: self.sinks.output.clone(),
                lines: self.sinks.lines.clone(),
            };
            self.relays.spawn(relay.run());
        }
        if !self.recovered.contains(&id) {
            self.report_changes(&[], &spec, &first.status.tasks);
            self.state.insert(id, first);
        }
        Ok(())
    }

    fn report_changes(&mut self, before: &[TaskStatus], spec: &Spec, after: &[TaskStatus]) {
        for status in after {
            let previous = before.iter().find(|previous| previous.name == status.name);
            // A hook that exits with code 0 is done, even in a service.
            let lifecycle = spec.group.tasks.get(&status.name).map(|task| task.lifecycle);
            let is_hook = lifecycle.is_some_and(|it| it != Lifecycle::Main && !it.is_sidecar());
            for event in status_events(previous, status, if is_hook { JobType::Batch } else { spec.kind }) {
                let label = label(spec, &status.name);
                self.send_line(Line { label, kind: event.kind, text: event.text });
            }
        }
    }

    async fn handle_change(&mut self, id: AllocId, view: View) {
        let after = (view.spec.clone(), view.status.clone());
        if let Some(before) = self.state.update(id, view) {
            (self.sinks.observer)(Report::Alloc(&after.0, &after.1));
            self.report_changes(&before.status.tasks, &after.0, &after.1.tasks);
        }
        if self.is_killing {
            self.kill().await;
        }
        while self.relays.try_join_next().is_some() {}
        while self.watchers.try_join_next().is_some() {}
    }

    /// Begins shutdown if a critical task has exited or all allocations are terminal. Returns whether it did.
    fn check_completion(&mut self) -> bool {
        match evaluate(&self.state.supervised(), !self.waiting.is_empty()) {
            Completion::Continue => return false,
            // Retired allocations are still stopping, and their replacements start afterward.
            Completion::Finished { .. } if self.state.any_active() => return false,
            Completion::Finished { code } => self.begin_shutdown(code),
            Completion::CriticalExit { code, task } => {
                if self.state.any_active() {
                    self.notify(&task, "critical task exited; stopping all other tasks");
                }
                self.begin_shutdown(code);
            }
        }
        true
    }

    /// Clears the desired slots, so that all tasks stop. The first exit code is kept.
    fn begin_shutdown(&mut self, code: u8) {
        self.desired.clear();
        self.exit_code.get_or_insert(code);
    }

    async fn kill(&self) {
        for attempt in self.driver.list().await.unwrap_or_default() {
            // Ignore errors. The attempt may already have exited.
            let _ = self.driver.stop(attempt.id, libc::SIGKILL, Duration::ZERO).await;
        }
    }

    async fn signal(&mut self, signal: i32) {
        let count: usize = self.state.views().map(|(_, view)| view.spec.group.tasks.len()).sum();
        let mut reached = false;
        for (id, view) in self.state.views() {
            for (task, attempt) in &view.running {
                if count == 1 || view.spec.group.tasks.get(task).is_some_and(|task| task.critical) {
                    reached = true;
                    let _ = self.driver.signal(attempt_id(id, task, *attempt), signal).await;
                }
            }
        }
        if !reached {
            self.notify("", &format!("cannot forward signal {signal}: no critical task is running"));
        }
    }

    fn notify(&mut self, label: &str, text: &str) {
        self.send_line(Line::note(label, text));
    }

    /// Queues a status line. If the queue is full, the line is dropped and the count is reported later.
    fn send_line(&mut self, line: Line) {
        if self.dropped_lines > 0 {
            let text =
                format!("dropped {} status lines because they were not being read", self.dropped_lines);
            if self.sinks.lines.try_send(Line::note("", text)).is_ok() {
                self.dropped_lines = 0;
            }
        }
        if self.sinks.lines.try_send(line).is_err() {
            self.dropped_lines += 1;
        }
    }
}

/// Sends the changes of an allocation until it is terminal. Intermediate changes may be coalesced.
async fn watch_alloc(id: AllocId, mut view: watch::Receiver<View>, changes: mpsc::Sender<Change>) {
    loop {
        let latest = view.borrow_and_update().clone();
        let is_terminal = latest.status.state.is_terminal();
        if changes.send((id, latest)).await.is_err() || is_terminal || view.changed().await.is_err() {
            return;
        }
    }
}
