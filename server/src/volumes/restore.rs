//! The work of a restore. Each phase can be repeated, so a new leader or a restarted agent only delays it.

use std::slice::from_ref;
use std::time::Duration;

use proto::error::{Error, Kind};
use proto::ids::JobKey;
use proto::model::{RunStatus, Volume};
use proto::volumes::{Inspection, Operation};
use server_core::state::State;
use server_core::state::volumes::{Phase, Restore, Source, Step, Transfer};
use tokio::time::{sleep, timeout};
use tracing::Instrument as _;

use super::{Agents, Driver, RETRY_INTERVAL};

/// How long the restore job may wait for its node, while the restored job is down.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// How often an agent may refuse to put the previous data back, for example while Docker restarts.
const REVERT_ATTEMPTS: usize = 60;

/// Carries out the current phase of a job's restore. After an error, the phase is due again.
pub(super) async fn advance(agents: Agents, key: &JobKey) -> Result<(), Error> {
    let active = agents.snapshot().jobs.get(key).and_then(|record| record.active_transfer().cloned());
    let Some(transfer) = active else { return Ok(()) };
    let Some(restore) = transfer.restore.clone() else { return Ok(()) };
    let driver = Driver::new(agents, key.clone(), transfer);
    advance_phase(&driver, &restore).instrument(driver.span()).await
}

/// Runs one phase. A temporary error is returned, so that the phase is retried. Any other fails the restore.
async fn advance_phase(driver: &Driver, restore: &Restore) -> Result<(), Error> {
    let work = async {
        match driver.transfer.phase {
            Phase::Emptying => driver.empty(restore).await,
            Phase::Reverting => driver.revert(restore).await,
            _ => driver.fill_from_source(restore).await,
        }
    };
    let Err(error) = driver.unless_interrupted(work).await else { return Ok(()) };

    let state = driver.agents.snapshot();
    let current = state.jobs.get(&driver.key).and_then(|record| record.active_transfer());
    // The restore has left this phase, so the error no longer matters.
    if current.is_none_or(|current| current.phase != driver.transfer.phase) {
        return Ok(());
    }

    // If the target is down, a restore to another node fails, so that the job can return to its source. A
    // restore on the job's own node has no such alternative, and waits for the node.
    let has_lost_target =
        driver.transfer.from != driver.transfer.to && !state.nodes.is_up(driver.transfer.to);
    if error.kind != Kind::Unavailable || has_lost_target {
        return driver.step(Step::Fail(error.message)).await;
    }
    driver.report(format!("waiting: {}", error.message)).await?;
    Err(error)
}

/// The state of the run that fills the volumes. The strings are messages for the user.
enum RunProgress {
    Unplaced(String),
    Active(String),
    Ended(Result<(), Error>),
}

impl Driver {
    /// Stops the job, and sets the data of its volumes aside.
    async fn empty(&self, restore: &Restore) -> Result<(), Error> {
        let node = self.transfer.to;
        if let Some(user) = self.find_alloc_using_volumes(&self.agents.snapshot(), |_| true) {
            self.report(format!("stopping {user}")).await?;
            self.until_unused(|_| true).await;
        }

        let set_aside = Operation::SetAside(restore.tag.clone());
        let mut agent = self.agents.start(node, &restore.volumes, set_aside).await?;
        self.report(format!("emptying the volumes on {}", self.agents.name(node))).await?;
        let had_data: Vec<bool> = agent.reply().await?;

        let kept = restore.volumes.iter().zip(had_data).filter(|(_, had_data)| *had_data);
        self.until_unused(|_| true).await;
        self.step(Step::Emptied(kept.map(|(volume, _)| volume.clone()).collect())).await
    }

    /// Waits for the restore job, or copies an old copy into the volume, and then finishes the restore.
    async fn fill_from_source(&self, restore: &Restore) -> Result<(), Error> {
        match (&restore.source, restore.run, restore.volumes.first()) {
            (Source::Job { key, .. }, Some(run), _) => self.follow_run(key, run).await?,
            (Source::OldCopy(tag), _, Some(volume)) => {
                self.agents.run(self.transfer.to, from_ref(volume), Operation::CopyBack(tag.clone())).await?;
            }
            _ => return Err(Error::internal("the restore has no source")),
        }

        self.until_unused(|_| true).await;
        self.finish_restore(restore.allow_empty).await
    }

    /// Reports the progress of a run until it ends. Fails if the run does not succeed, or if the same reason
    /// prevents its placement for `PLACEMENT_TIMEOUT`.
    async fn follow_run(&self, job: &JobKey, run: u64) -> Result<(), Error> {
        loop {
            let progress = run_progress(&self.agents.snapshot(), job, run);
            let (message, limit) = match progress {
                RunProgress::Ended(result) => return result,
                RunProgress::Unplaced(message) => (message, PLACEMENT_TIMEOUT),
                RunProgress::Active(message) => (message, Duration::MAX),
            };
            self.report(message.clone()).await?;

            let changed = self.agents.until_true(|state| match run_progress(state, job, run) {
                RunProgress::Unplaced(now) | RunProgress::Active(now) => now != message,
                RunProgress::Ended(_) => true,
            });
            if timeout(limit, changed).await.is_err() {
                return Err(Error::refused(message));
            }
        }
    }

    /// Checks what the volumes hold, and lets the job start on it.
    ///
    /// # Errors
    /// `refused` if a volume is empty, is in use, or has a file that an import would refuse.
    pub async fn finish_restore(&self, allow_empty: bool) -> Result<(), Error> {
        let node = self.transfer.to;
        let restore = self.transfer.restore.as_ref();
        let volumes = restore.map_or(&self.transfer.volumes, |restore| &restore.volumes);

        let found: Vec<Inspection> = self.agents.ask(node, volumes, Operation::Inspect).await?;
        for (volume, found) in volumes.iter().zip(found) {
            let name = volume.source.name();
            if !found.has_data && !allow_empty {
                let hint = "fill it with `minijob volume import`, or pass `--allow-empty`";
                return Err(Error::refused(format!("{name} is still empty")).hint(hint));
            }
            if let Some(file) = found.forbidden {
                return Err(Error::refused(format!("{name}: {file}")));
            }
        }

        let ids = self.agents.mark(node, volumes).await?;

        // The end of the transfer cancels the caller, so the cleanup needs its own task.
        let (finished, result) = tokio::sync::oneshot::channel();
        let driver = self.clone();
        let finish = async move {
            let result = driver.step(Step::Finish(ids)).await;
            finished.send(result.clone()).ok();
            if result.is_ok() {
                driver.clean_up().await;
            }
        };
        tokio::spawn(finish.in_current_span());
        result.await.map_err(|_| crate::errors::stopping())?
    }

    /// Removes the old copies that have no data, and flags the previous data if it is on another node.
    async fn clean_up(&self) {
        let Some(restore) = &self.transfer.restore else { return };
        let Transfer { from, to, .. } = self.transfer;
        let state = self.agents.snapshot();

        let mut empty: Vec<Volume> = restore.volumes.clone();
        empty.retain(|volume| state.volumes.unbound(&restore.old_copy(volume), to).is_none());
        // A failure leaves only empty directories.
        self.agents.run(to, &empty, Operation::RemoveAside(restore.tag.clone())).await.ok();

        if from != to && state.nodes.is_up(from) {
            self.supersede_source().await;
        }
    }

    /// Puts the previous data back.
    async fn revert(&self, restore: &Restore) -> Result<(), Error> {
        let mut attempts = 0;
        loop {
            self.until_unused(|_| true).await;
            let put_back = Operation::PutBack(restore.tag.clone());
            match self.agents.run(self.transfer.to, &restore.volumes, put_back).await {
                Ok(()) => return self.step(Step::Reverted).await,
                Err(error) if error.kind == Kind::Unavailable || attempts == REVERT_ATTEMPTS => {
                    return Err(error);
                }
                Err(error) => self.report(format!("cannot put the previous data back yet: {error}")).await?,
            }
            attempts += 1;
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Commits a progress message, unless the state already has it.
    async fn report(&self, message: String) -> Result<(), Error> {
        let state = self.agents.snapshot();
        let active = state.jobs.get(&self.key).and_then(|record| record.active_transfer());
        if active.is_some_and(|active| active.message == message) {
            return Ok(());
        }
        self.step(Step::Advance(self.transfer.phase, message)).await
    }
}

fn run_progress(state: &State, job: &JobKey, id: u64) -> RunProgress {
    let Some((record, run)) = state.jobs.get(job).and_then(|record| Some((record, record.runs.get(id)?)))
    else {
        return RunProgress::Ended(Err(Error::refused(format!("job `{job}` was removed"))));
    };
    let name = format!("run {id} of `{job}`");
    let logs = format!("see `minijob logs {job} --run {id}`");
    let wait = record.groups.values().find_map(|group| group.wait.as_ref());

    match (run.status, wait) {
        (RunStatus::Succeeded, _) => RunProgress::Ended(Ok(())),
        (RunStatus::Running, _)
            if state.live_allocs(record).any(|alloc| alloc.run == Some(id) && alloc.lost) =>
        {
            RunProgress::Active(format!("the node of {name} is down; waiting for it to return"))
        }
        (RunStatus::Running, _) => RunProgress::Active(format!("{name} is filling the volumes; {logs}")),
        (RunStatus::Pending, Some(wait)) => {
            RunProgress::Unplaced(format!("{name} cannot start: {}", wait.message))
        }
        (RunStatus::Queued | RunStatus::Pending, _) => RunProgress::Active(format!("starting {name}")),
        _ => {
            let output = run.tail.lines().next_back().map(|line| format!(" ({line})")).unwrap_or_default();
            let message = format!("{name} did not succeed: {}{output}; {logs}", run.message);
            RunProgress::Ended(Err(Error::refused(message)))
        }
    }
}
