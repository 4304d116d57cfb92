//! Follows submitted jobs with blocking reads until each reaches an outcome.

use std::cell::RefCell;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use proto::error::{Error, Kind};
use proto::ids::Revision;
use proto::time::{BootTime, boottime, now};
use proto::view::{Health, JobStatus};

use super::report::{FollowResult, Report};
use super::submitted::Submitted;
use crate::api_client::read::{self, Document};
use crate::api_client::{ELECTION_TIMEOUT, RETRY_DELAY, Servers, is_transient, pause_for_outage};
use crate::exit::Failure;
use crate::follow::{FollowState, Follower, Goal, Outcome, live_lines, needs_polling};
use crate::output::{Progress, REDRAW_INTERVAL, Stderr, Tone};

/// Default time for which `run` follows a job.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(300);
/// A failure counts as final if no replacement has appeared after this time. A scheduling round is shorter.
const CONFIRM_DELAY: Duration = Duration::from_millis(500);
/// Time between polls for the progress of image pulls and for deadlines, which do not wake blocking reads.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two reads of a job, because any change in the cluster wakes a blocking read.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of jobs followed at once. Each holds one blocking read.
const MAX_CONCURRENT_JOBS: usize = 64;

/// Follows jobs until each is healthy, completes, fails or times out. Keeps retrying while the servers are
/// unreachable. If a prerequisite fails, the jobs that have no outcome yet get no report.
///
/// # Errors
/// Fails on a permanent error, such as a purged job or a rejected token.
pub async fn watch(
    servers: &Servers,
    submitted: &[Submitted],
    follow: FollowOptions,
    progress: &mut Progress,
) -> Result<Vec<Report>, Failure> {
    let stderr = progress.stderr;
    let progress = RefCell::new(progress);
    let timeout = follow.timeout;
    let deadline = timeout.deadline();

    let watches = submitted.iter().map(|submission| {
        let goal = Goal {
            version: submission.failed_version.unwrap_or(submission.written.version),
            revision: submission.written.revision,
            changed: submission.written.changed,
            wait_for_completion: follow.wait_for_completion || submission.is_prerequisite,
            skip_min_healthy_time: follow.skip_min_healthy_time,
        };
        let follower = Follower::new(goal).with_placement(submission.written.placement.as_ref());
        let follower = follower.with_fallback(submission.failed_version.is_some());
        let started_at = boottime();
        Watch { servers, submission, progress: &progress, stderr, started_at, timeout, deadline, follower }
            .run()
    });

    let mut results = futures::stream::iter(watches).buffer_unordered(MAX_CONCURRENT_JOBS);
    let mut reports: Vec<Report> = Vec::new();
    while let Some(report) = results.try_next().await? {
        let is_prerequisite = submitted.iter().any(|it| it.key == report.key && it.is_prerequisite);
        let has_failed = matches!(report.result, FollowResult::Finished(Outcome::Failed(_)));
        reports.push(report);

        // Its dependents would only run into the timeout, and delay the error until then.
        if is_prerequisite && has_failed {
            break;
        }
    }

    // Report in submission order, not completion order.
    reports.sort_by_key(|report| submitted.iter().position(|submission| submission.key == report.key));
    Ok(reports)
}

/// Follows one job. All watches run on one task and share the display.
struct Watch<'a, 'b> {
    servers: &'a Servers,
    submission: &'a Submitted,
    progress: &'a RefCell<&'b mut Progress>,
    stderr: Stderr,
    started_at: BootTime,
    timeout: Timeout,
    deadline: Option<BootTime>,
    follower: Follower,
}

enum WaitResult {
    Status(Box<JobStatus>),
    Unavailable(Error),
    /// The status must be read again, because the progress of an image pull or a passed deadline does not
    /// wake a blocking read.
    Poll,
    /// The server that answered may not have applied the submission yet.
    NotVisibleYet,
    TimedOut,
}

impl Watch<'_, '_> {
    async fn run(mut self) -> Result<Report, Failure> {
        // The next read blocks until the status is newer than this revision. With `None`, it returns at once.
        let mut after = None;
        let mut disconnected = false;
        let result = loop {
            match self.wait(after).await? {
                WaitResult::Status(status) => {
                    disconnected = false;
                    after = Some(status.revision);
                    match self.observe_and_print(*status) {
                        FollowState::Finished(outcome) => break FollowResult::Finished(outcome),
                        FollowState::Unconfirmed(_) => {
                            tokio::time::sleep(CONFIRM_DELAY).await;
                            // The failure may be final, and then a blocking read would never return.
                            after = None;
                        }
                        // A restarted task counts as recovered after time passes, which does not wake a
                        // blocking read.
                        FollowState::InProgress if self.is_recovering() => {
                            tokio::time::sleep(CONFIRM_DELAY).await;
                            after = None;
                        }
                        FollowState::InProgress => tokio::time::sleep(MIN_READ_INTERVAL).await,
                    }
                }
                WaitResult::Unavailable(error) => {
                    let notice = format!("{}; retrying", error.message);
                    pause_for_outage(&mut disconnected, self.stderr, &notice).await;
                }
                WaitResult::Poll => after = None,
                WaitResult::NotVisibleYet => tokio::time::sleep(RETRY_DELAY).await,
                WaitResult::TimedOut => break FollowResult::TimedOut,
            }
            self.redraw();
        };

        self.print_closing_lines();
        let Submitted { key, written, .. } = self.submission.clone();
        Ok(Report { key, written, result, last: self.follower.last().cloned() })
    }

    /// Removes the job's live lines, and prints its downtime, notes and warnings.
    fn print_closing_lines(&self) {
        let key = &self.submission.key;
        let mut progress = self.progress.borrow_mut();
        progress.live(&key.to_string(), &[]);
        for line in self.follower.downtime() {
            progress.line(&line);
        }

        let Some(status) = self.follower.last() else { return };
        if let Some(note) = &status.volume_note {
            progress.text(&format!("note: {note}"));
        }
        for warning in &status.warnings {
            progress.toned(Tone::Warn, format!("{key}: warning: {warning}"));
        }
    }

    /// Waits for a status newer than `after`, redrawing the live lines in the meantime. With `None`, returns
    /// the current status.
    async fn wait(&self, after: Option<Revision>) -> Result<WaitResult, Error> {
        let request =
            read::job_status(self.servers, &self.submission.key.namespace, &self.submission.key.name, after);
        tokio::pin!(request);
        // Only a blocking read needs to be interrupted for a poll.
        let poll_at = if after.is_some() { self.next_poll() } else { None };

        loop {
            if poll_at.is_some_and(|at| at <= boottime()) {
                return Ok(WaitResult::Poll);
            }
            let remaining = self.deadline.map(|deadline| deadline.since(boottime()));
            if remaining == Some(Duration::ZERO) {
                return Ok(WaitResult::TimedOut);
            }

            let pause = REDRAW_INTERVAL.min(remaining.unwrap_or(REDRAW_INTERVAL));
            tokio::select! {
                response = &mut request => return self.classify(response),
                () = tokio::time::sleep(pause) => self.redraw(),
            }
        }
    }

    /// Returns when to read the status again even if no change wakes the blocking read.
    fn next_poll(&self) -> Option<BootTime> {
        let status = self.follower.last()?;
        needs_polling(status).then(|| boottime().plus(POLL_INTERVAL))
    }

    fn classify(&self, response: Result<Document<JobStatus>, Error>) -> Result<WaitResult, Error> {
        match response {
            Ok(document) => Ok(WaitResult::Status(Box::new(document.view))),
            Err(error) if is_transient(&error) => Ok(WaitResult::Unavailable(error)),
            // A lagging server may not have the job yet. If the job was seen before, it has been purged.
            Err(error) if error.kind == Kind::NotFound && self.may_be_lagging() => {
                Ok(WaitResult::NotVisibleYet)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns whether the job has not been seen yet and the submission is so recent that a server may not
    /// have applied it.
    fn may_be_lagging(&self) -> bool {
        self.follower.last().is_none() && boottime().since(self.started_at) < ELECTION_TIMEOUT
    }

    fn observe_and_print(&mut self, status: JobStatus) -> FollowState {
        let update = self.follower.observe(status, now());
        if self.timeout == Timeout::Default {
            self.extend_default_deadline();
        }

        for line in &update.lines {
            self.progress.borrow_mut().line(line);
        }
        update.outcome
    }

    /// Restarts the default timeout while the servers have their own deadline for the deployment, so that the
    /// command reports their outcome instead of a timeout.
    fn extend_default_deadline(&mut self) {
        if self.follower.has_server_deadline() {
            self.deadline = self.timeout.deadline();
        }
    }

    /// Returns whether the job still counts as failing, although all its allocations are healthy or complete.
    fn is_recovering(&self) -> bool {
        self.follower.last().is_some_and(|status| {
            let all_healthy_or_complete =
                status.groups.values().all(|group| group.healthy + group.complete >= group.desired);
            status.summary.health == Health::Failing && all_healthy_or_complete
        })
    }

    fn redraw(&self) {
        if let Some(status) = self.follower.last() {
            self.progress.borrow_mut().live(&self.submission.key.to_string(), &live_lines(status, now()));
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct FollowOptions {
    pub timeout: Timeout,
    /// Whether to wait until batch jobs finish.
    pub wait_for_completion: bool,
    /// See [`Goal::skip_min_healthy_time`].
    pub skip_min_healthy_time: bool,
    /// Whether the command exits with the exit code of a failed task.
    pub pass_exit_code: bool,
    /// Whether it is a failure if copies keep an older version, as with unpromoted canaries or on cordoned nodes.
    pub needs_all_copies: bool,
}

/// The maximum time to follow a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Timeout {
    /// [`FOLLOW_TIMEOUT`], counted from the last status that showed a running deployment. Such a
    /// deployment has its own deadlines.
    #[default]
    Default,
    After(Duration),
    Never,
}

impl Timeout {
    /// Returns the deadline for a wait that starts now.
    fn deadline(self) -> Option<BootTime> {
        match self {
            Self::Default => Some(boottime().plus(FOLLOW_TIMEOUT)),
            Self::After(timeout) => Some(boottime().plus(timeout)),
            Self::Never => None,
        }
    }
}
