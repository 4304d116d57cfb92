//! Carries out the operations on the data of volumes on the leader. See `docs/design/volumes.md`.
//!
//! Each runs as a task that outlives its client. A change of the leader ends a move, an export or an import. The next
//! leader continues a restore and the moves of a drain.

mod agents;
mod archive;
mod copies;
mod evacuation;
mod leader;
mod moving;
mod procedures;
mod restore;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use agents::Agents;
pub use moving::check_idle;
pub use procedures::run;
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::JobKey;
use proto::model::{DataIds, Group};
use server_core::state::volumes::{Phase, Step, Transfer};
use server_core::state::{Kind, Outcome, State};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Carries out one transfer of a job's volumes, and commits its steps.
#[derive(Clone)]
pub struct Driver {
    pub agents: Agents,
    pub key: JobKey,
    /// The transfer as it was planned.
    pub transfer: Transfer,
}

impl Driver {
    #[must_use]
    pub fn new(agents: Agents, key: JobKey, transfer: Transfer) -> Self {
        Self { agents: Agents { transfer: Some(transfer.id), ..agents }, key, transfer }
    }

    /// Returns a span for work on the transfer. The agents log the same ID.
    #[must_use]
    pub fn span(&self) -> tracing::Span {
        let transfer_id = format!("{:016x}", self.transfer.id);
        tracing::error_span!("transfer", %transfer_id, job = %self.key)
    }

    /// Commits a step. It retries while this server is the leader, because the job may be waiting for that step.
    pub async fn step(&self, step: Step) -> Result<(), Error> {
        log_step(&step);

        let leader = &self.agents.leader;
        loop {
            let kind = Kind::TransferVolumes {
                key: self.key.clone(),
                id: self.transfer.id,
                step: Box::new(step.clone()),
            };
            match leader.propose(kind).await {
                Ok(Outcome::Rejected(rejection)) => return Err(rejection.into()),
                Err(error) if error.kind == ErrorKind::Unavailable && leader.leader_epoch().is_some() => {
                    tokio::time::sleep(RETRY_INTERVAL).await
                }
                result => return result.map(drop),
            }
        }
    }

    /// Runs `work`, and cancels it if the transfer ends or begins to revert, if a node that it needs goes
    /// down, or if this server loses the leadership.
    async fn unless_interrupted<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let mut epochs = self.agents.leader.leader_epochs();
        let obstacle = self.agents.until(|state| self.interruption(state));

        let cause = tokio::select! {
            result = work => return result,
            cause = obstacle => cause,
            _ = epochs.wait_for(Option::is_none) => "the leader has changed".to_owned(),
        };
        Err(Error::unavailable(cause))
    }

    /// Returns why the current work must stop, if it must.
    fn interruption(&self, state: &State) -> Option<String> {
        // A canceled restore keeps its ID, and begins to revert.
        let is_reverting = |transfer: &Transfer| transfer.phase == Phase::Reverting;
        let is_same_work = |active: &&Transfer| {
            active.id == self.transfer.id && is_reverting(active) == is_reverting(&self.transfer)
        };

        let active = state.jobs.get(&self.key).and_then(|record| record.active_transfer());
        let Some(active) = active.filter(is_same_work) else {
            return Some("the operation was canceled".to_owned());
        };

        // Only a move reads from the source.
        let down = if !state.nodes.is_up(active.to) {
            active.to
        } else if active.phase.is_move() && !state.nodes.is_up(active.from) {
            active.from
        } else {
            return None;
        };
        Some(format!("node {} is down", self.agents.name(down)))
    }

    /// Commits `Step::Finish` after a success. If the work or that step has failed, it tries to commit
    /// `Step::Fail`, and returns the original error.
    async fn conclude(&self, result: Result<DataIds, Error>) -> Result<(), Error> {
        let result = match result {
            Ok(ids) => self.step(Step::Finish(ids)).await,
            Err(error) => Err(error),
        };
        if let Err(error) = &result {
            // This is rejected if the transfer has ended for another reason.
            self.step(Step::Fail(error.message.clone())).await.ok();
        }
        result
    }

    /// Returns the name of an allocation that uses the volumes, and whose group is selected.
    fn find_alloc_using_volumes(&self, state: &State, is_selected: fn(&Group) -> bool) -> Option<String> {
        let users = state.allocs_in_transfer(state.jobs.get(&self.key)?, &self.transfer);
        users.into_iter().find(|(_, spec)| is_selected(spec)).map(|(alloc, _)| alloc.name())
    }

    /// Waits until no allocation of a selected group uses the volumes.
    async fn until_unused(&self, is_selected: fn(&Group) -> bool) {
        self.agents.until_true(|state| self.find_alloc_using_volumes(state, is_selected).is_none()).await;
    }
}

fn log_step(step: &Step) {
    match step {
        Step::Begin(transfer) => tracing::info!(phase = ?transfer.phase, "beginning the transfer"),
        Step::Advance(phase, progress) => tracing::debug!(?phase, "{progress}"),
        Step::Import(volume) => tracing::debug!(%volume, "importing a volume"),
        Step::Imported(volume, _) => tracing::debug!(%volume, "the import has ended"),
        Step::Emptied(_) => tracing::debug!("the volumes are empty"),
        Step::Reverted => tracing::debug!("the previous data is back"),
        Step::Finish(_) => tracing::info!("finishing the transfer"),
        Step::Fail(cause) => tracing::warn!(%cause, "the transfer failed"),
    }
}
