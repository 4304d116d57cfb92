//! `run --take-over`: a job takes the place of the containers of a docker-compose project, or they come back.
//!
//! Nothing is touched before all is there that the job needs. How the containers were is noted at the engine before the first of them stops, so a command
//! that comes after one that was killed goes on from there, or back to where it began. **Invariant: never both.** The job is submitted when the last
//! container has stopped, and they start again when nothing of the job runs any more.

use std::time::Duration;

use futures::future::join_all;
use import::docker::Local;
use import::take_over::{Old, objections, steps};
use proto::error::{Error, Kind};
use proto::ids::JobKey;
use proto::model::{Job, Program};
use proto::time::boottime;
use proto::view::Health;
use tokio_util::sync::CancellationToken;

use super::report::{self, Report};
use super::submit::{Present, submit};
use super::watch::{Follow, watch};
use crate::api_client::{ELECTION_TIMEOUT, RETRY_DELAY, Servers, read};
use crate::commands::{plan, stop};
use crate::daemon::Signals;
use crate::exit::{Exit, Failure};
use crate::output::{Line, Progress, Stderr, Tone};

/// How long a rollback waits for the job to stop and for unreachable servers. It exceeds the time that tasks may take to stop.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(600);

/// A project and what takes its place.
pub(super) struct Move<'a> {
    pub servers: &'a Servers,
    pub local: &'a Local,
    /// What compose calls the project.
    pub project: &'a str,
    pub job: &'a Job,
    /// The node that this machine is.
    pub node: &'a str,
    pub message: &'a str,
    pub follow: Follow,
    pub stderr: Stderr,
}

/// Why it goes no further.
enum Halt {
    /// By order of a person.
    Interrupted,
    /// Something is refused, or cannot be had.
    Failed(Failure),
    /// The job is not what it should be.
    Unhealthy(Box<Report>),
}

impl<E: Into<Failure>> From<E> for Halt {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl Move<'_> {
    /// Moves the project, and goes back when the job is not healthy in time, when anything fails, and when it is interrupted.
    ///
    /// # Errors
    /// What failed; and when there is no way back, what to do.
    pub(super) async fn run(&self, progress: &mut Progress) -> Result<Exit, Failure> {
        // From here on a signal ends nothing by itself: half of it done would be the worst.
        let interrupted = interruption()?;
        let was_begun = !self.local.noted(self.project).await?.is_empty();
        let halt = match self.forward(was_begun, &interrupted, progress).await {
            Ok(reports) => {
                self.local.forget(self.project).await?;
                let exit = report::all(&reports, false, progress, self.stderr)?;
                self.tell_what_is_left(progress).await?;
                return Ok(exit);
            }
            Err(halt) => halt,
        };
        let outcome = match halt {
            Halt::Interrupted => Ok(Exit::INTERRUPTED),
            Halt::Unhealthy(report) => report::undone(&report, progress, self.stderr).map(|()| Exit::FAILED),
            Halt::Failed(failure) => Err(failure),
        };
        let is_back =
            self.back(was_begun, outcome.is_err(), progress).await.map_err(|error| self.stuck(error))?;
        let text = match is_back {
            true => format!("the containers of {} run again as before", self.project),
            false => "nothing was touched".to_owned(),
        };
        progress.line(&Line::new(Tone::Warn, text));
        outcome
    }

    async fn forward(
        &self,
        was_begun: bool,
        interrupted: &CancellationToken,
        progress: &mut Progress,
    ) -> Result<Vec<Report>, Halt> {
        let prepared = interrupted.run_until_cancelled(self.prepare(was_begun, progress)).await;
        let all = prepared.ok_or(Halt::Interrupted)??;
        self.local.note(self.project, &all).await?;
        for step in steps(&all, self.job) {
            if interrupted.is_cancelled() {
                return Err(Halt::Interrupted);
            }
            let running: Vec<&str> =
                step.iter().filter(|old| old.now.runs).map(|old| old.name.as_str()).collect();
            if !running.is_empty() {
                progress.text(&format!("stopping {}", running.join(", ")));
            }
            // Also those that do not run: an engine that starts anew would start them.
            all_of(step.into_iter().map(|old| self.local.stop(old))).await?;
        }
        if interrupted.is_cancelled() {
            return Err(Halt::Interrupted);
        }
        let jobs = [self.as_here().await?];
        let submitted = submit(self.servers, &jobs, Present::Changes, self.message, progress).await?;
        let watched = watch(self.servers, &submitted, self.follow, progress, self.stderr);
        let mut reports = interrupted.run_until_cancelled(watched).await.ok_or(Halt::Interrupted)??;
        match reports.iter().position(|report| !report.is_good()) {
            Some(bad) => Err(Halt::Unhealthy(Box::new(reports.swap_remove(bad)))),
            None => Ok(reports),
        }
    }

    /// Makes sure that the job can take over, without touching anything, and returns the containers.
    async fn prepare(&self, was_begun: bool, progress: &mut Progress) -> Result<Vec<Old>, Failure> {
        let all = self.local.containers(self.project).await?;
        if !was_begun {
            self.may_begin(&all).await?;
        }
        let objections = objections(&all, self.job);
        if !objections.is_empty() {
            let message = format!("{} cannot be taken over as it is", self.project);
            return Err(Error::new(Kind::Refused, message).details(objections).into());
        }
        let plan = plan::ask(self.servers, self.job).await?;
        if let Some(waiting) = plan.groups.values().find_map(|group| group.waiting.as_ref()) {
            let message = format!("{} would have no place on {}: {}", self.job.key, self.node, waiting.why);
            return Err(Error::new(Kind::Refused, message).hint(waiting.advice.clone()).into());
        }
        for task in self.job.groups.values().flat_map(|group| group.tasks.values()) {
            let Program::Container(container) = &task.program else { continue };
            let image = &container.image;
            let live = |how_far: String| [Line::new(Tone::Plain, format!("pulling {image}: {how_far}"))];
            let pulled = self.local.pull(container, |how_far| progress.live(image, &live(how_far))).await;
            progress.live(image, &[]);
            pulled?;
        }
        Ok(all)
    }

    /// Returns the job with the images that are here: a newer database might change the data that it takes over.
    async fn as_here(&self) -> Result<Job, Error> {
        let mut job = self.job.clone();
        for container in job.containers_mut().filter(|container| container.is_kept()) {
            container.digest = self.local.digest(container).await?;
        }
        Ok(job)
    }

    /// Refuses where nothing runs that could be taken over, and where the job would take the place of another one, too.
    async fn may_begin(&self, all: &[Old]) -> Result<(), Error> {
        let JobKey { namespace, name } = &self.job.key;
        let runs = all.iter().any(|old| old.now.runs);
        let is_job = match read::job_status(self.servers, namespace, name, None).await {
            Ok(status) => status.view.summary.health != Health::Stopped,
            Err(error) if error.kind == Kind::NotFound => false,
            Err(error) => return Err(error),
        };
        let (message, hint) = match (is_job, runs) {
            (false, true) => return Ok(()),
            (true, true) => (
                format!("there is a job `{}` already, and it is not what runs here", self.job.key),
                format!("if it may go: `minijob stop {}`, then this command again", self.job.key),
            ),
            (true, false) => (
                format!("{} is a job already, and none of its containers of before runs", self.project),
                format!("`minijob run --node {} FILE` changes it from now on", self.node),
            ),
            (false, false) => (
                format!("no container of the project {} runs on this machine", self.project),
                self.elsewhere().await?,
            ),
        };
        Err(Error::new(Kind::Refused, message).hint(hint))
    }

    /// Says where else the project may be.
    async fn elsewhere(&self) -> Result<String, Error> {
        let others: Vec<String> = self.local.projects().await?.into_iter().collect();
        let there = match others.as_slice() {
            [] => "run this command on the machine on which it runs".to_owned(),
            others => format!("there are {}: `--project-name` says which is meant", others.join(", ")),
        };
        Ok(format!("{there}; without `--take-over` the job just starts"))
    }

    /// Ends the job and makes the containers what they were. Returns whether anything had been done to them. `unclear`: see [`Self::end_job`].
    async fn back(&self, was_begun: bool, unclear: bool, progress: &mut Progress) -> Result<bool, Error> {
        let before = self.local.noted(self.project).await?;
        if before.is_empty() {
            return Ok(false);
        }
        progress.text(&format!("going back to the containers of {}", self.project));
        self.end_job(unclear).await?;
        let mut all = self.local.containers(self.project).await?;
        all.retain(|old| before.contains_key(&old.id));
        if was_begun {
            // Whoever was killed may have begun to stop one, and the engine goes on with that: it is to be over before it starts again.
            all_of(all.iter().map(|old| self.local.stop(old))).await?;
        }
        for step in steps(&all, self.job).into_iter().rev() {
            let known = step.into_iter().filter_map(|old| Some((old, before.get(&old.id)?)));
            all_of(known.map(|(old, was)| self.local.restore(old, was))).await?;
        }
        self.local.forget(self.project).await?;
        Ok(true)
    }

    /// Stops the job and waits until nothing of it runs: two databases must never have the same files. Where it is `unclear` whether the job was taken,
    /// that may still happen for a moment.
    async fn end_job(&self, unclear: bool) -> Result<(), Error> {
        let JobKey { namespace, name } = &self.job.key;
        let began = boottime();
        let may_wait = |time: Duration| boottime().since(began) < time;
        let mut after = None;
        loop {
            let ended = async {
                stop::stop(self.servers, namespace, name, false).await?;
                read::job_status(self.servers, namespace, name, after).await
            };
            match ended.await {
                Ok(status) if status.view.allocs.iter().all(|alloc| alloc.state.has_ended()) => return Ok(()),
                Ok(_) if !may_wait(ROLLBACK_TIMEOUT) => {
                    return Err(Error::new(Kind::Refused, "its tasks do not end"));
                }
                Ok(status) => after = Some(status.view.revision),
                Err(error) if error.kind == Kind::NotFound && !(unclear && may_wait(ELECTION_TIMEOUT)) => {
                    return Ok(());
                }
                Err(error) if !may_wait(ROLLBACK_TIMEOUT) => return Err(error),
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Says what to do where there is no way back either.
    fn stuck(&self, error: Error) -> Failure {
        let message =
            format!("the containers of {} cannot be started again yet: {}", self.project, error.message);
        let hint = format!(
            "the same command goes on from here; by hand: `minijob stop {}`, then `docker compose -p {} start`",
            self.job.key, self.project
        );
        Error::new(error.kind, message).hint(hint).into()
    }

    async fn tell_what_is_left(&self, progress: &mut Progress) -> Result<(), Failure> {
        let all = self.local.containers(self.project).await?;
        let names: Vec<&str> = all.iter().map(|old| old.name.as_str()).collect();
        progress.text(&format!(
            "the containers of before are kept, stopped; when nobody wants them back: docker rm {}",
            names.join(" ")
        ));
        progress.text(&format!(
            "later changes: the same command with `--node {}` in place of `--take-over`",
            self.node
        ));
        Ok(())
    }
}

/// Waits for all, also when one fails: what the engine has begun it ends, whether anybody waits or not. Returns the first failure.
async fn all_of(orders: impl Iterator<Item = impl Future<Output = Result<(), Error>>>) -> Result<(), Error> {
    join_all(orders).await.into_iter().collect()
}

/// Returns what is cancelled when somebody wants this to end: also by closing the terminal.
fn interruption() -> Result<CancellationToken, Error> {
    let token = CancellationToken::new();
    let mut signals = Signals::new()?.rereading()?;
    let told = token.clone();
    tokio::spawn(async move {
        signals.asked().await;
        told.cancel();
        // The handlers stay: who presses the keys again must not stop the way back.
        std::future::pending::<()>().await;
    });
    Ok(token)
}
