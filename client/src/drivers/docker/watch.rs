//! Detects container exits, and reattaches to containers after the agent, the executor or Docker restarts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bollard::models::{
    ContainerState, ContainerStateStatusEnum, ContainerSummary, ContainerSummaryStateEnum as Phase,
};
use bollard::query_parameters::{ListContainersOptions, WaitContainerOptions};
use futures::StreamExt;
use tokio::time::timeout;

use super::engine::{ENGINE_POLL, ENGINE_TIMEOUT, Status};
use super::output::Target;
use super::{Shared, label, lock, output, state};
use crate::drivers::{AttemptId, Driver as _, EndCause, Ended, Gone, Known, KnownState};

/// How long reporting a container's exit waits for its remaining output to be written.
const OUTPUT_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

impl Shared {
    /// Hears from the executor which main processes have ended, and puts the whole end together.
    pub(super) async fn hear_ends(self: Arc<Self>) {
        let mut ends = self.held.ends();
        while let Some(kept) = ends.next().await {
            tokio::spawn(self.clone().conclude(kept.id.clone(), Some(kept)));
        }
    }

    /// Makes the end of a container known once its output is written. `kept` is what the executor saw of it.
    pub(super) async fn conclude(self: Arc<Self>, id: AttemptId, kept: Option<Ended>) {
        let now = self.last_state(&id).await;
        let mut end = match &now {
            Last::State(now) => {
                let end = state::end_of(&id, Some(now), kept.as_ref());
                let is_ours = matches!(end.cause, EndCause::Lease | EndCause::Killed) || end.stopped_by_us;
                let cause =
                    if !is_ours && self.engine.took_along(end.at_ms) { EndCause::Lost } else { end.cause };
                Ended { cause, ..end }
            }
            Last::Removed => {
                let end = state::end_of(&id, None, kept.as_ref());
                let cause = if end.cause == EndCause::Lost { EndCause::Removed } else { end.cause };
                Ended { cause, ..end }
            }
            // It went with its engine, or nobody can tell how.
            Last::Away => state::end_of(&id, None, kept.as_ref()),
        };
        let seen = self.known().get(&id).cloned();
        if let Some(mut seen) = seen {
            if !matches!(now, Last::Away) {
                let read = async { seen.read.wait_for(|done| *done).await.is_ok() };
                // What has not come by then is in the log all the same.
                let _ = timeout(OUTPUT_FLUSH_TIMEOUT, read).await;
            }
            let (dir, task, since) = (seen.logs, id.task.clone(), seen.started.started_at_ms);
            let tail = tokio::task::spawn_blocking(move || output::tail(&dir, &task, since)).await;
            end.tail = tail.unwrap_or_default();
        }
        self.board.put(end);
    }

    /// Returns how a container is that has ended, as soon as the engine has heard of it.
    pub(super) async fn last_state(&self, id: &AttemptId) -> Last {
        let Ok(client) = self.engine.client().await else { return Last::Away };
        // The engine hears of the end when the executor does.
        let options = WaitContainerOptions { condition: "not-running".into() };
        let name = self.owner.container(id);
        let mut ended = std::pin::pin!(client.wait_container(&name, Some(options)));
        let _ = timeout(ENGINE_TIMEOUT, ended.next()).await;
        match timeout(ENGINE_TIMEOUT, self.look(&client, id)).await {
            // Whoever removes a container that runs kills it first.
            Ok(Ok(Some(found))) => match found.state.unwrap_or_default() {
                now if now.status == Some(ContainerStateStatusEnum::REMOVING) => Last::Removed,
                now => Last::State(now),
            },
            Ok(Ok(None)) => Last::Removed,
            Ok(Err(_)) | Err(_) => Last::Away,
        }
    }

    /// Finds what ran on without the engine as soon as that is back: who follows its output need not wait until somebody asks what runs.
    pub(super) async fn find_when_back(self: Arc<Self>) {
        let mut status = self.engine.status();
        while status.wait_for(|status| matches!(status, Status::Up { .. })).await.is_ok() {
            if self.clone().list().await.is_err() {
                tokio::time::sleep(ENGINE_POLL).await;
                continue;
            }
            if status.wait_for(|status| matches!(status, Status::Away { .. })).await.is_err() {
                return;
            }
        }
    }

    /// Lists what the executor holds and what the engine has of ours beyond that, which the executor then looks after again. An engine that is
    /// away hides nothing that runs.
    pub(super) async fn list(self: Arc<Self>) -> Result<Vec<Known>, Gone> {
        let kept = self.held.list().await?;
        let mut known: BTreeMap<AttemptId, Known> =
            kept.into_iter().map(|one| (one.id.clone(), one)).collect();
        *lock(&self.kept) = known.keys().cloned().collect();
        let _one = self.finding.lock().await;
        for (id, container) in self.ours().await {
            if lock(&self.starting).contains_key(&id) && !self.known().contains_key(&id) {
                // Its start answers for it.
                continue;
            }
            // Made by a start that was interrupted or is under way.
            if container.state == Some(Phase::CREATED) {
                continue;
            }
            if !self.known().contains_key(&id) {
                self.find(&id, &container).await?;
            }
            let runs = matches!(
                container.state,
                Some(Phase::RUNNING | Phase::PAUSED | Phase::STOPPING | Phase::RESTARTING)
            );
            if !runs && self.board.get(&id).is_none() {
                match known.get(&id).map(|one| &one.state) {
                    // The executor is about to say how it ended.
                    Some(KnownState::Running { .. }) => continue,
                    Some(KnownState::Ended(kept)) => {
                        let kept = Some(Ended::clone(kept));
                        self.clone().conclude(id.clone(), kept).await;
                    }
                    None => self.clone().conclude(id.clone(), None).await,
                }
            }
            let started = self.known().get(&id).map(|seen| seen.started);
            let Some(started) = started else { continue };
            known.entry(id.clone()).or_insert_with(|| Known {
                id,
                pid: started.pid,
                started_at_ms: started.started_at_ms,
                state: KnownState::Running { stopping: false },
            });
        }
        let whole = |one: Known| match self.board.get(&one.id) {
            Some(end) => Known { state: KnownState::Ended(Box::new(end)), ..one },
            None => one,
        };
        Ok(known.into_values().map(whole).collect())
    }

    /// Takes in a container that this agent did not start.
    async fn find(self: &Arc<Self>, id: &AttemptId, container: &ContainerSummary) -> Result<(), Gone> {
        let Ok(client) = self.engine.client().await else { return Ok(()) };
        let target = container.labels.as_ref().and_then(Target::from_labels);
        let (Some(target), Ok(Some(found))) = (target, self.look(&client, id).await) else { return Ok(()) };
        if let Err(failure) = self.take_in(id.clone(), target, None, &found).await? {
            tracing::warn!(attempt = %id, error = %failure, "nobody looks after this container");
        }
        Ok(())
    }

    /// Returns all containers of ours; none when the engine is away.
    async fn ours(&self) -> Vec<(AttemptId, ContainerSummary)> {
        let Ok(client) = self.engine.client().await else { return Vec::new() };
        let filters = Some(self.owner.all());
        let options = ListContainersOptions { all: true, filters, ..ListContainersOptions::default() };
        let listed = match client.list_containers(Some(options)).await {
            Ok(listed) => listed,
            Err(error) => {
                if let Ok(refusal) = self.engine.answer(error) {
                    tracing::warn!(error = %refusal, "the container engine does not list its containers");
                }
                return Vec::new();
            }
        };
        let named = |one: ContainerSummary| Some((label::attempt(one.labels.as_ref()?)?, one));
        listed.into_iter().filter_map(named).collect()
    }
}

/// What the engine says of a container that has ended.
pub(super) enum Last {
    State(ContainerState),
    /// There is none: somebody removed it.
    Removed,
    /// Nobody answers.
    Away,
}
