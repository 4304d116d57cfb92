//! `minijob run --take-over`: replaces the containers of a docker-compose project with a job, and rolls back
//! on failure.
//!
//! Nothing is changed until all of the job's prerequisites are met. The containers' original state is
//! recorded in Docker before the first one stops, so a rerun after a crash can resume or roll back.
//!
//! **Invariant: the containers and the job never run at the same time.** The job is submitted after the last
//! container has stopped, and the containers restart only after all of its allocations are terminal.

use std::future::pending;
use std::time::Duration;

use client::runner::tasks::container;
use futures::future::join_all;
use import::docker::LocalDocker;
use import::take_over::{ProjectContainer, adoptions, blockers, differences, holds_name, stop_order};
use proto::error::{Error, Kind};
use proto::ids::JobKey;
use proto::model::{Job, Namespaces, Program};
use proto::time::boottime;
use proto::view::Health;
use tokio_util::sync::CancellationToken;

use super::images::ImageUpdates;
use super::planning::fetch_plan;
use super::print;
use super::report::Report;
use super::submit::{OnExisting, submit};
use super::watch::{FollowOptions, watch};
use crate::api_client::{ELECTION_TIMEOUT, RETRY_DELAY, Servers, read};
use crate::commands::stop;
use crate::daemon::Signals;
use crate::exit::{Exit, Failure};
use crate::output::{Line, Progress, Tone};

/// How long a rollback waits for the job to stop and for unreachable servers. Longer than tasks may take to
/// stop.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(600);

/// The number of characters of an anonymous volume's name to print, as in Docker's short IDs.
const SHORT_ID_CHARS: usize = 12;

/// The migration of one compose project to a job.
pub(super) struct Takeover<'a> {
    pub servers: &'a Servers,
    pub local: &'a LocalDocker,
    /// The compose project name.
    pub project: &'a str,
    pub job: &'a Job,
    pub images: &'a ImageUpdates,
    /// The name of the node on this host.
    pub node: &'a str,
    pub message: &'a str,
    pub follow: FollowOptions,
}

/// The reason to roll back.
enum Abort {
    Interrupted,
    Failed(Failure),
    /// The job did not become healthy.
    Unhealthy(Box<Report>),
}

impl<E: Into<Failure>> From<E> for Abort {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl Takeover<'_> {
    /// Performs the takeover. Rolls back if a step fails, the job is not healthy in time, or the user
    /// interrupts.
    ///
    /// # Errors
    /// Returns the step's failure, or recovery instructions if the rollback fails too.
    pub(super) async fn run(&self, progress: &mut Progress) -> Result<Exit, Failure> {
        // Catch signals from here on, so that an interruption cannot leave the takeover half done.
        let interrupted = cancel_on_signal()?;
        // Saved container states remain only if an earlier takeover has neither finished nor rolled back.
        let is_resumed = !self.local.saved_states(self.project).await?.is_empty();

        let abort = match self.migrate(is_resumed, &interrupted, progress).await {
            Ok(reports) => {
                self.local.delete_saved_states(self.project).await?;
                let exit = print::finish(&reports, false, progress)?;
                self.print_next_steps(progress).await?;
                return Ok(exit);
            }
            Err(abort) => abort,
        };

        let outcome = match abort {
            Abort::Interrupted => Ok(Exit::INTERRUPTED),
            Abort::Unhealthy(report) => print::before_rollback(&report, progress).map(|()| Exit::FAILED),
            Abort::Failed(failure) => Err(failure),
        };
        // After an error, a submission may still be in flight.
        let maybe_submitted = outcome.is_err();
        let rollback = self.roll_back(is_resumed, maybe_submitted, progress).await;
        if let (Err(_), Err(cause)) = (&rollback, &outcome) {
            progress.toned(Tone::Warn, format!("the takeover failed: {cause}"));
        }
        let has_restored = rollback.map_err(|error| self.rollback_failed(error))?;

        let text = if has_restored {
            format!("rolled back: the containers of {} are running again", self.project)
        } else {
            "nothing was changed".to_owned()
        };
        progress.toned(Tone::Warn, text);
        outcome
    }

    /// Stops the original containers, starts the job, and compares its containers with the original ones. The
    /// caller must roll back after an error.
    async fn migrate(
        &self,
        is_resumed: bool,
        interrupted: &CancellationToken,
        progress: &mut Progress,
    ) -> Result<Vec<Report>, Abort> {
        let prepared = interrupted.run_until_cancelled(self.prepare(is_resumed, progress)).await;
        let containers = prepared.ok_or(Abort::Interrupted)??;
        // This check is not canceled on an interruption, because it must remove its temporary containers.
        self.refuse_if_any(self.local.container_blockers(self.job).await)?;

        self.local.save_states(self.project, &containers).await?;
        for (name, volume) in adoptions(&containers, self.job) {
            self.local.add_alias(&name, &volume).await?;
            progress.text(&format!("keeping the anonymous volume {} as {name}", &volume[..SHORT_ID_CHARS]));
        }

        self.stop_containers(&containers, interrupted, progress).await?;
        // Container names are unique, so free the names that the job's containers need.
        for old in containers.iter().filter(|old| holds_name(old, self.job)) {
            self.local.rename(&old.id, &format!("{}-before-minijob", old.state.name)).await?;
        }

        let reports = self.start_job(interrupted, progress).await?;

        let changed = differences(&containers, &self.local.job_containers(self.project).await?, self.job);
        if !changed.is_empty() {
            let message = format!("the new containers of {} differ from the original ones", self.project);
            return Err(Error::refused(message).details(changed).into());
        }
        progress.text("the new containers have the same volumes, mounts and networks as the original ones");
        Ok(reports)
    }

    /// Stops the original containers in steps. The containers of one step stop in parallel. An interruption
    /// takes effect before each step and after the last one.
    async fn stop_containers(
        &self,
        containers: &[ProjectContainer],
        interrupted: &CancellationToken,
        progress: &mut Progress,
    ) -> Result<(), Abort> {
        for step in stop_order(containers, self.job) {
            if interrupted.is_cancelled() {
                return Err(Abort::Interrupted);
            }

            let running: Vec<&str> =
                step.iter().filter(|old| old.state.running).map(|old| old.state.name.as_str()).collect();
            if !running.is_empty() {
                progress.text(&format!("stopping {}", running.join(", ")));
            }
            // Also stop containers that are not running, or a restart of the Docker daemon would start them.
            wait_for_all(step.into_iter().map(|old| self.local.stop(old))).await?;
        }

        if interrupted.is_cancelled() {
            return Err(Abort::Interrupted);
        }
        Ok(())
    }

    /// Submits the job and waits until it is healthy. Only the wait can be interrupted.
    async fn start_job(
        &self,
        interrupted: &CancellationToken,
        progress: &mut Progress,
    ) -> Result<Vec<Report>, Abort> {
        let jobs = [self.job.clone()];
        // The job gets this node's images, because a newer database image might modify the existing data.
        let Self { servers, images, message, .. } = *self;
        let submitted =
            submit(servers, &jobs, images, OnExisting::Update, message, pending(), progress).await?;

        let watched = watch(servers, &submitted, self.follow, progress);
        let mut reports = interrupted.run_until_cancelled(watched).await.ok_or(Abort::Interrupted)??;
        if let Some(failed) = reports.iter().position(|report| !report.is_success()) {
            return Err(Abort::Unhealthy(Box::new(reports.swap_remove(failed))));
        }
        Ok(reports)
    }

    /// Checks that the job can take over and pulls its images, without touching the containers. Returns the
    /// project's containers.
    async fn prepare(
        &self,
        is_resumed: bool,
        progress: &mut Progress,
    ) -> Result<Vec<ProjectContainer>, Failure> {
        let containers = self.local.containers(self.project).await?;
        if !is_resumed {
            self.check_preconditions(&containers).await?;
        }

        let mut objections = blockers(&containers, self.job);
        objections.extend(self.local.network_blockers(self.job).await?);
        objections.extend(self.missing_root_permission().await?);
        // After an interrupted takeover, the job itself may hold the ports and the names.
        if !is_resumed {
            objections.extend(self.local.host_blockers(self.job, &containers).await?);
        }
        self.refuse_if_any(objections)?;

        self.check_placement().await?;
        self.pull_images(progress).await?;
        Ok(containers)
    }

    /// Fails if the servers' plan shows a group that cannot be placed.
    async fn check_placement(&self) -> Result<(), Error> {
        // A group that waits for its dependencies would hide any other reason that it cannot be placed.
        let mut without_dependencies = self.job.clone();
        for group in without_dependencies.groups.values_mut() {
            group.depends_on.clear();
        }

        let plan = fetch_plan(self.servers, &without_dependencies, self.images).await?;
        if let Some(waiting) = plan.groups.values().find_map(|group| group.waiting.as_ref()) {
            let message = format!("cannot place {} on {}: {}", self.job.key, self.node, waiting.message);
            return Err(Error::refused(message).hint(waiting.advice.clone()));
        }
        Ok(())
    }

    /// Pulls the images while the containers still run, which shortens the downtime.
    async fn pull_images(&self, progress: &mut Progress) -> Result<(), Failure> {
        let active_groups = self.job.groups.values().filter(|group| group.count > 0);
        for task in active_groups.flat_map(|group| group.tasks.values()) {
            let Program::Container(container) = &task.program else { continue };
            let image = &container.image;
            if image.starts_with(proto::images::BUILT_PREFIX) {
                continue;
            }

            let live_lines = |status: String| [Line::new(Tone::Plain, format!("pulling {image}: {status}"))];
            let pulled = self.local.pull(container, |status| progress.live(image, &live_lines(status))).await;
            progress.live(image, &[]);
            pulled?;
        }
        Ok(())
    }

    fn refuse_if_any(&self, objections: Vec<String>) -> Result<(), Error> {
        if objections.is_empty() {
            return Ok(());
        }
        Err(Error::refused(format!("cannot take over {}", self.project)).details(objections))
    }

    /// Returns the agent's refusal if the job needs `allow_root` and the node does not grant it.
    async fn missing_root_permission(&self) -> Result<Option<String>, Error> {
        let namespace = &self.job.key.namespace;
        let nodes = read::nodes(self.servers, None).await?.view.items;
        let node = nodes.iter().find(|node| node.name == self.node);
        let grant = node.and_then(|node| node.attributes.get("allow_root"));
        if grant.is_some_and(|value| Namespaces::from_attribute(value).contains(namespace)) {
            return Ok(None);
        }

        let refusal = self.job.groups.values().find_map(|group| container::check(namespace, group).err());
        Ok(refusal.map(|refusal| refusal.to_string()))
    }

    /// Fails unless the project has running containers and no active job has the same name.
    async fn check_preconditions(&self, containers: &[ProjectContainer]) -> Result<(), Error> {
        let JobKey { namespace, name } = &self.job.key;
        let has_running_containers = containers.iter().any(|old| old.state.running);
        let active_job = match read::job_status(self.servers, namespace, name, None).await {
            Err(error) if error.kind == Kind::NotFound => None,
            result => Some(result?.view).filter(|status| status.summary.health != Health::Stopped),
        };

        let mut allocs = active_job.iter().flat_map(|status| &status.allocs);
        if has_running_containers
            && let Some(other) =
                allocs.find(|alloc| !alloc.state.is_terminal() && alloc.node_name != self.node)
        {
            let message = format!("job `{}` already exists and runs on {}", self.job.key, other.node_name);
            let hint = "take over this host's project as a separate job with `--namespace NAME`";
            return Err(Error::refused(message).hint(hint));
        }

        if active_job.is_some() && has_running_containers {
            let message =
                format!("job `{}` already exists in addition to the containers on this host", self.job.key);
            let hint =
                format!("to replace it, run `minijob stop {}` and then this command again", self.job.key);
            return Err(Error::refused(message).hint(hint));
        }
        if active_job.is_some() {
            let message =
                format!("{} is already a job, and none of its original containers is running", self.project);
            let hint = format!("update it with `minijob run --node {} FILE`", self.node);
            return Err(Error::refused(message).hint(hint));
        }
        if !has_running_containers {
            let message = format!("project {} has no running containers on this host", self.project);
            return Err(Error::refused(message).hint(self.not_running_hint().await?));
        }
        Ok(())
    }

    async fn not_running_hint(&self) -> Result<String, Error> {
        let others: Vec<String> = self.local.projects().await?.into_iter().collect();
        let advice = match others.as_slice() {
            [] => "run this command on the host where the project is running".to_owned(),
            others => {
                format!("choose one of the local projects ({}) with `--project-name`", others.join(", "))
            }
        };
        Ok(format!("{advice}, or omit `--take-over` to just start the job"))
    }

    /// Stops the job and restores the containers. Returns false if they had not been touched. For
    /// `maybe_submitted`, see [`Self::stop_job`].
    async fn roll_back(
        &self,
        is_resumed: bool,
        maybe_submitted: bool,
        progress: &mut Progress,
    ) -> Result<bool, Error> {
        let saved = self.local.saved_states(self.project).await?;
        if saved.is_empty() {
            return Ok(false);
        }

        progress.text(&format!("rolling back to the containers of {}", self.project));
        self.stop_job(maybe_submitted).await?;

        let mut containers = self.local.containers(self.project).await?;
        containers.retain(|old| saved.contains_key(&old.id));
        if is_resumed {
            // A killed earlier run may have left a stop in progress. Wait for it before restarting the
            // container.
            wait_for_all(containers.iter().map(|old| self.local.stop(old))).await?;
        }

        // Restore the containers in the reverse of the order in which they were stopped.
        for step in stop_order(&containers, self.job).into_iter().rev() {
            let known = step.into_iter().filter_map(|old| Some((old, saved.get(&old.id)?)));
            wait_for_all(known.map(|(old, state)| self.local.restore(old, state))).await?;
        }

        for name in adoptions(&containers, self.job).keys() {
            self.local.remove_alias(name).await?;
        }
        self.local.delete_saved_states(self.project).await?;
        Ok(true)
    }

    /// Stops the job and waits until all its allocations are terminal, so that two processes never share the
    /// data. With `maybe_submitted`, allows time for an in-flight submission to appear.
    async fn stop_job(&self, maybe_submitted: bool) -> Result<(), Error> {
        let JobKey { namespace, name } = &self.job.key;
        let started_at = boottime();
        let is_within = |time: Duration| boottime().since(started_at) < time;
        let job_may_appear = || maybe_submitted && is_within(ELECTION_TIMEOUT);

        // With a revision, the next status read blocks until the state has changed.
        let mut after = None;
        loop {
            let stop_and_read = async {
                stop::stop(self.servers, namespace, name, false).await?;
                read::job_status(self.servers, namespace, name, after).await
            };
            match stop_and_read.await {
                Ok(status) if status.view.allocs.iter().all(|alloc| alloc.state.is_terminal()) => {
                    return Ok(());
                }
                Ok(_) if !is_within(ROLLBACK_TIMEOUT) => {
                    return Err(Error::refused("timed out waiting for the job's tasks to stop"));
                }
                Ok(status) => after = Some(status.view.revision),
                Err(error) if error.kind == Kind::NotFound && !job_may_appear() => return Ok(()),
                Err(error) if !is_within(ROLLBACK_TIMEOUT) => return Err(error),
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Adds recovery instructions to a rollback error.
    fn rollback_failed(&self, error: Error) -> Failure {
        let message = format!("cannot restart the containers of {} yet: {}", self.project, error.message);
        let hint = format!(
            "run the same command again to resume, or roll back manually with `minijob stop --wait {}` and then `docker compose up -d --force-recreate`",
            self.job.key
        );
        Error::new(error.kind, message).hint(hint).into()
    }

    async fn print_next_steps(&self, progress: &mut Progress) -> Result<(), Failure> {
        let containers = self.local.containers(self.project).await?;
        let names: Vec<&str> = containers.iter().map(|old| old.state.name.as_str()).collect();
        progress.text(&format!(
            "the original containers are stopped but kept; when you no longer need them, run: docker rm {}",
            names.join(" ")
        ));
        if !adoptions(&containers, self.job).is_empty() {
            progress.text("keep them if you may return to docker-compose, which finds its anonymous volumes only through them");
        }

        progress.text("to update the job, run the same command without `--take-over`");
        let warning = format!(
            "do not use `docker compose run` or `up` for this project any more, because a second writer can corrupt its volumes; \
             run one-off commands with `minijob exec --new {}/SERVICE -- COMMAND`",
            self.job.key
        );
        progress.toned(Tone::Warn, warning);
        Ok(())
    }
}

/// Waits for all operations even if one fails, because Docker completes them regardless. Returns the first
/// error.
async fn wait_for_all(
    operations: impl Iterator<Item = impl Future<Output = Result<(), Error>>>,
) -> Result<(), Error> {
    join_all(operations).await.into_iter().collect()
}

/// Returns a token that is canceled by a termination signal or a hangup.
fn cancel_on_signal() -> Result<CancellationToken, Error> {
    let token = CancellationToken::new();
    let mut signals = Signals::new()?.with_reload()?;
    let trigger = token.clone();
    tokio::spawn(async move {
        signals.next_any().await;
        trigger.cancel();
        // Keep the handlers installed so that a second Ctrl-C cannot interrupt the rollback.
        pending::<()>().await;
    });
    Ok(token)
}
