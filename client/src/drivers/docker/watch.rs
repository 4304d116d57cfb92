//! Detects container exits, and reattaches to containers after the agent, the executor or Docker restarts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bollard::Docker;
use bollard::models::{
    ContainerState, ContainerStateStatusEnum, ContainerSummary, ContainerSummaryStateEnum as Phase,
};
use bollard::query_parameters::{ListContainersOptions, WaitContainerOptions};
use client_core::problems::Problem;
use futures::StreamExt;
use proto::ids::AllocId;
use proto::images::LOST_IMAGE_CONDITION;
use tokio::time::timeout;

use super::containers::is_running;
use super::daemon::{DOCKER_POLL_INTERVAL, DOCKER_TIMEOUT, Status};
use super::output::OutputTarget;
use super::{Shared, label, output, state};
use crate::drivers::{AttemptId, AttemptInfo, AttemptState, Driver as _, ExitCause, Exited, Unavailable};

/// How long reporting a container's exit waits for its remaining output to be written.
const OUTPUT_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a listing waits for a connection to Docker if the executor knows the running containers. A restarted agent
/// lists them before its first heartbeat, so a longer wait for a slow daemon would make the node count as lost.
const LIST_CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

impl Shared {
    /// Receives main process exits from the executor and publishes the complete exit results.
    pub(super) async fn watch_exits(self: Arc<Self>) {
        let mut exits = self.executor.exits();
        while let Some(observed) = exits.next().await {
            tokio::spawn(self.clone().publish_exit(observed.id.clone(), Some(observed)));
        }
    }

    /// Publishes a container's exit once its output is written. `observed` is the executor's report, if any.
    pub(super) async fn publish_exit(self: Arc<Self>, id: AttemptId, observed: Option<Exited>) {
        self.exits.put(self.await_exit(id, observed).await);
    }

    async fn await_exit(&self, id: AttemptId, observed: Option<Exited>) -> Exited {
        let is_ours = observed.as_ref().is_some_and(|it| it.stop_requested || it.cause != ExitCause::Lost);
        let mut final_state = self.final_state(&id).await;
        // With `live-restore`, the next daemon knows the exit code.
        if matches!(final_state, FinalState::Unavailable)
            && !is_ours
            && self.daemon.has_live_restore()
            && self.daemon.await_client().await.is_ok()
        {
            final_state = self.final_state(&id).await;
        }
        let mut exit = match &final_state {
            FinalState::State(docker_state) => state::exit_result(&id, Some(docker_state), observed.as_ref()),
            FinalState::Removed => {
                let base = state::exit_result(&id, None, observed.as_ref());
                let cause = if base.cause == ExitCause::Lost { ExitCause::Removed } else { base.cause };
                Exited { cause, ..base }
            }
            // The container died with the daemon, or the cause cannot be determined.
            FinalState::Unavailable => state::exit_result(&id, None, observed.as_ref()),
        };
        if !is_ours && exit.cause != ExitCause::Oom && self.daemon.outage_caused_exit(exit.at_ms) {
            exit.cause = ExitCause::DockerRestarted;
        }
        let tracked = self.tracked.lock().get(&id).cloned();
        if let Some(tracked) = tracked {
            // The allocation of a short run ends before anyone has seen its condition.
            if tracked.lacks_build && !is_ours {
                let problem =
                    Problem::one_time(super::pull::LOST_IMAGE_MESSAGE).affecting([AllocId(id.alloc)]);
                self.executor.conditions().raise(LOST_IMAGE_CONDITION, problem);
            }

            if !matches!(final_state, FinalState::Unavailable) && exit.cause != ExitCause::DockerRestarted {
                // Output that arrives later still reaches the log file, but not the tail.
                self.wait_for_output(&id, OUTPUT_FLUSH_TIMEOUT).await;
            }
            let (dir, task, since) = (tracked.logs, id.task.clone(), tracked.started.started_at_ms);
            let tail = tokio::task::spawn_blocking(move || output::tail(&dir, &task, since)).await;
            exit.tail = tail.unwrap_or_default();
        }
        exit
    }

    /// Waits at most `limit` until all output of an exited container is copied. Removing the container deletes
    /// the rest.
    pub(super) async fn wait_for_output(&self, id: &AttemptId, limit: Duration) {
        let flushed = self.tracked.lock().get(id).map(|tracked| tracked.flushed.clone());
        if let Some(mut flushed) = flushed {
            let _ = timeout(limit, async { flushed.wait_for(|done| *done).await.is_ok() }).await;
        }
    }

    /// Waits until Docker has noticed a container's exit, and returns its final state.
    async fn final_state(&self, id: &AttemptId) -> FinalState {
        if self.daemon.uptime().is_none() {
            return FinalState::Unavailable;
        }
        let Ok(client) = self.daemon.client().await else { return FinalState::Unavailable };
        match timeout(DOCKER_TIMEOUT, self.docker_id(&client, id)).await {
            Ok(Ok(Some(docker_id))) => self.final_state_of(&client, &docker_id).await,
            Ok(Ok(None)) => FinalState::Removed,
            Ok(Err(_)) | Err(_) => FinalState::Unavailable,
        }
    }

    pub(super) async fn final_state_of(&self, client: &Docker, docker_id: &str) -> FinalState {
        // Docker notices the exit at about the same time as the executor.
        let options = WaitContainerOptions { condition: "not-running".into() };
        let mut ended = std::pin::pin!(client.wait_container(docker_id, Some(options)));
        let _ = timeout(DOCKER_TIMEOUT, ended.next()).await;
        match timeout(DOCKER_TIMEOUT, self.inspect_container(client, docker_id)).await {
            // Removing a running container kills it first.
            Ok(Ok(Some(found))) => match found.state.unwrap_or_default() {
                status if status.status == Some(ContainerStateStatusEnum::REMOVING) => FinalState::Removed,
                // `docker restart` has started it again, which resets the exit code.
                status if status.running == Some(true) => FinalState::Unavailable,
                status => FinalState::State(status),
            },
            Ok(Ok(None)) => FinalState::Removed,
            Ok(Err(_)) | Err(_) => FinalState::Unavailable,
        }
    }

    /// Reattaches to containers whenever Docker becomes available, so that copying their output resumes
    /// without waiting for the next `list`.
    pub(super) async fn reattach_on_reconnect(self: Arc<Self>) {
        let mut status = self.daemon.status();
        while status.wait_for(|status| matches!(status, Status::Up { .. })).await.is_ok() {
            if self.list().await.is_err() {
                tokio::time::sleep(DOCKER_POLL_INTERVAL).await;
                continue;
            }
            if status.wait_for(|status| matches!(status, Status::Unavailable { .. })).await.is_err() {
                return;
            }
        }
    }

    /// Lists the attempts that the executor supervises and the agent's other containers in Docker, and
    /// reattaches to the latter. Running attempts are listed even while Docker is unavailable.
    pub(super) async fn list(self: &Arc<Self>) -> Result<Vec<AttemptInfo>, Unavailable> {
        let supervised = self.executor.list().await?;
        let mut attempts: BTreeMap<AttemptId, AttemptInfo> =
            supervised.into_iter().map(|attempt| (attempt.id.clone(), attempt)).collect();
        *self.supervised.lock() = attempts.keys().cloned().collect();
        let is_slow =
            !attempts.is_empty() && timeout(LIST_CONNECT_TIMEOUT, self.daemon.client()).await.is_err();
        let _guard = self.reattach_lock.lock().await;
        let owned = if is_slow { Vec::new() } else { self.list_owned().await };
        for (first, container) in owned {
            // Created by a start that was interrupted or is still in progress.
            if container.state == Some(Phase::CREATED) {
                continue;
            }
            let Some(id) = self.reattach(&first, &container).await? else { continue };
            let is_running = matches!(
                container.state,
                Some(Phase::RUNNING | Phase::PAUSED | Phase::STOPPING | Phase::RESTARTING)
            );
            if !is_running && self.exits.get(&id).is_none() {
                match attempts.get(&id).map(|attempt| &attempt.state) {
                    // The executor is about to report the exit.
                    Some(AttemptState::Running { .. }) => continue,
                    Some(AttemptState::Exited(observed)) => {
                        let observed = Some(Exited::clone(observed));
                        self.clone().publish_exit(id.clone(), observed).await;
                    }
                    // Both listings may be older than the start of this attempt.
                    None if !self.has_exited(&id).await => {}
                    None => self.exits.put(state::unwitnessed(self.await_exit(id.clone(), None).await)),
                }
            }
            let started = self.tracked.lock().get(&id).map(|tracked| tracked.started);
            let Some(started) = started else { continue };
            attempts.entry(id.clone()).or_insert_with(|| AttemptInfo {
                id,
                pid: started.pid,
                started_at_ms: started.started_at_ms,
                state: AttemptState::Running { stopping: false },
            });
        }
        let with_exit = |attempt: AttemptInfo| match self.exits.get(&attempt.id) {
            Some(exit) => AttemptInfo { state: AttemptState::Exited(Box::new(exit)), ..attempt },
            None => attempt,
        };
        Ok(attempts.into_values().map(with_exit).collect())
    }

    async fn has_exited(&self, id: &AttemptId) -> bool {
        let Ok(client) = self.daemon.client().await else { return false };
        self.inspect(&client, id).await.is_ok_and(|found| found.is_some_and(|found| !is_running(&found)))
    }

    /// Returns the uncollected attempt of a container whose labels name the attempt `first`. Reattaches to it if
    /// this agent process did not start it.
    async fn reattach(
        self: &Arc<Self>,
        first: &AttemptId,
        container: &ContainerSummary,
    ) -> Result<Option<AttemptId>, Unavailable> {
        let docker_id = container.id.clone().unwrap_or_default();
        let Ok(run) = self.runs.of(first, &docker_id).await else { return Ok(None) };
        let id = AttemptId { attempt: run.attempt, ..first.clone() };
        if run.is_over {
            return Ok(None);
        }
        // A start in progress reports its attempt itself. It tracks the attempt before it ends.
        let is_starting = self.starting.lock().contains_key(&id);
        if self.tracked.lock().contains_key(&id) {
            return Ok(Some(id));
        }
        // If the data directory was deleted, the labels name an earlier attempt than the tracked one.
        let is_later = |other: &AttemptId| other.attempt > id.attempt;
        let is_stale =
            self.tracked.lock().iter().any(|(other, it)| it.docker_id == docker_id && is_later(other));
        if is_starting || is_stale {
            return Ok(None);
        }
        let Ok(client) = self.daemon.client().await else { return Ok(None) };
        let mut labels = container.labels.clone().unwrap_or_default();
        labels.extend(run.logs.map(|logs| (label::LOGS.to_owned(), logs)));
        let target = OutputTarget::from_labels(&labels);
        let found = self.load(&client, first, docker_id).await.ok().flatten();
        let Some((target, found)) = target.zip(found.filter(|found| found.attempt.as_ref() == Some(&id)))
        else {
            return Ok(None);
        };
        if let Err(failure) = self.track(id.clone(), target, None, &found.inspected).await? {
            let message = format!("cannot supervise a container, so it cannot be stopped: {failure}");
            self.report(id.alloc, &message);
        }
        Ok(Some(id))
    }

    /// Lists this agent's containers with their first attempts. Returns an empty list if Docker is unavailable.
    async fn list_owned(&self) -> Vec<(AttemptId, ContainerSummary)> {
        let Ok(client) = self.daemon.client().await else { return Vec::new() };
        let filters = Some(self.owner.filter());
        let options = ListContainersOptions { all: true, filters, ..ListContainersOptions::default() };
        let listed = match client.list_containers(Some(options)).await {
            Ok(listed) => listed,
            Err(error) => {
                if let Ok(rejection) = self.daemon.classify(error) {
                    tracing::warn!(error = %rejection, "cannot list containers");
                }
                return Vec::new();
            }
        };
        let with_id = |item: ContainerSummary| {
            let labels = item.labels.as_ref().filter(|labels| !self.owner.is_foreign(labels))?;
            Some((label::attempt(labels)?, item))
        };
        listed.into_iter().filter_map(with_id).collect()
    }
}

/// The state that Docker reports for an exited container.
pub(super) enum FinalState {
    State(ContainerState),
    /// The container was removed externally.
    Removed,
    /// Docker did not respond, or no longer knows the exit code.
    Unavailable,
}
