//! From the write to the outcome: asks for each job's status as it changes, until all are decided.

use std::cell::RefCell;
use std::time::Duration;

use futures::StreamExt;
use proto::error::{Error, Kind};
use proto::ids::Revision;
use proto::time::{BootTime, boottime, now};
use proto::view::{Health, JobStatus};

use super::report::{Ending, Report};
use super::submit::Submitted;
use crate::api_client::read::{self, Document};
use crate::api_client::{ELECTION_TIMEOUT, RETRY_DELAY, Servers};
use crate::exit::Failure;
use crate::follow::{Follower, Goal, Verdict, is_starting, live_lines};
use crate::output::{Progress, REDRAW_INTERVAL, Stderr};

/// Default time for which `run` follows a job.
pub const FOLLOW_TIMEOUT: Duration = Duration::from_secs(300);
/// A failure counts as final if no replacement has appeared after this time. A scheduling round is shorter.
const CONFIRM_DELAY: Duration = Duration::from_millis(500);
/// Time between polls for image pull progress, which does not wake blocking reads.
const PULL_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two reads of a job, because any change in the cluster wakes a blocking read.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of jobs followed at once. Each holds one blocking read.
const MAX_CONCURRENT_JOBS: usize = 64;

/// Follows jobs until each is healthy, complete, has failed, or the time is over. Servers that go away meanwhile are
/// waited for.
///
/// # Errors
/// A refusal that waiting cannot mend: the job was purged, the token is not accepted any more.
pub async fn watch(
    servers: &Servers,
    submitted: &[Submitted],
    follow: Follow,
    progress: &mut Progress,
    stderr: Stderr,
) -> Result<Vec<Report>, Failure> {
    let progress = RefCell::new(progress);
    let deadline = follow.timeout.map(|timeout| boottime().plus(timeout));
    let each = submitted.iter().map(|one| {
        let goal = Goal {
            version: one.written.version,
            revision: one.written.revision,
            changed: one.written.changed,
            to_the_end: follow.to_the_end,
        };
        let (began, follower) = (boottime(), Follower::new(goal).knowing(one.written.placement.as_ref()));
        Watch { servers, one, progress: &progress, stderr, began, deadline, follower }.run()
    });
    let mut results = futures::stream::iter(each).buffer_unordered(MAX_CONCURRENT_JOBS);
    let mut reports = Vec::new();
    while let Some(report) = results.next().await {
        reports.push(report?);
    }
    // As they were submitted, not as they happened to end.
    reports.sort_by_key(|report| submitted.iter().position(|one| one.key == report.key));
    Ok(reports)
}

struct Watch<'a, 'b> {
    servers: &'a Servers,
    one: &'a Submitted,
    progress: &'a RefCell<&'b mut Progress>,
    stderr: Stderr,
    began: BootTime,
    deadline: Option<BootTime>,
    follower: Follower,
}

/// What the wait for the next document gave.
enum Next {
    Document(JobStatus),
    Gone(Error),
    /// Nothing has changed but what no change tells: how far images are.
    Again,
    NotYet,
    TimeOver,
}

impl Watch<'_, '_> {
    async fn run(mut self) -> Result<Report, Failure> {
        let mut after = None;
        let mut away = false;
        let ending = loop {
            match self.wait(after).await? {
                Next::Document(status) => {
                    away = false;
                    after = Some(status.revision);
                    match self.show(status) {
                        Verdict::Over(outcome) => break Ending::Decided(outcome),
                        Verdict::Doubtful(_) => {
                            tokio::time::sleep(CONFIRM_DELAY).await;
                            // It may be the last word: a wait for a change could last for ever.
                            after = None;
                        }
                        // What runs after a crash is believed with time alone: nothing changes then that a wait would see.
                        Verdict::Going if self.runs_in_doubt() => {
                            tokio::time::sleep(CONFIRM_DELAY).await;
                            after = None;
                        }
                        Verdict::Going => tokio::time::sleep(MIN_READ_INTERVAL).await,
                    }
                }
                Next::Gone(error) => {
                    if !away {
                        self.stderr.notice(&format!("{}; trying again", error.message));
                    }
                    away = true;
                    tokio::time::sleep(RETRY_DELAY * 2).await;
                }
                Next::Again => after = None,
                Next::NotYet => tokio::time::sleep(RETRY_DELAY).await,
                Next::TimeOver => break Ending::TimeOver,
            }
            self.redraw();
        };
        self.progress.borrow_mut().live(&self.one.key.to_string(), &[]);
        Ok(self.report(ending))
    }

    /// Waits for a document newer than `after`, redrawing meanwhile; none: takes what there is.
    async fn wait(&self, after: Option<Revision>) -> Result<Next, Error> {
        let asked = read::job_status(self.servers, &self.one.key.namespace, &self.one.key.name, after);
        tokio::pin!(asked);
        let look = self.follower.last().filter(|status| after.is_some() && is_starting(status));
        let look = look.map(|_| boottime().plus(PULL_POLL_INTERVAL));
        loop {
            if look.is_some_and(|at| at <= boottime()) {
                return Ok(Next::Again);
            }
            let left = self.deadline.map(|deadline| deadline.since(boottime()));
            if left == Some(Duration::ZERO) {
                return Ok(Next::TimeOver);
            }
            let pause = REDRAW_INTERVAL.min(left.unwrap_or(REDRAW_INTERVAL));
            tokio::select! {
                answer = &mut asked => return self.read(answer),
                () = tokio::time::sleep(pause) => self.redraw(),
            }
        }
    }

    fn read(&self, answer: Result<Document<JobStatus>, Error>) -> Result<Next, Error> {
        match answer {
            Ok(document) => Ok(Next::Document(document.view)),
            Err(error) if matches!(error.kind, Kind::Unavailable | Kind::NotLeader) => Ok(Next::Gone(error)),
            // A server that lags has not heard of the job yet; once it was seen, it has been purged.
            Err(error) if error.kind == Kind::NotFound && self.may_be_unheard_of() => Ok(Next::NotYet),
            Err(error) => Err(error),
        }
    }

    fn may_be_unheard_of(&self) -> bool {
        self.follower.last().is_none() && boottime().since(self.began) < ELECTION_TIMEOUT
    }

    fn show(&mut self, status: JobStatus) -> Verdict {
        let seen = self.follower.see(status, now());
        let mut progress = self.progress.borrow_mut();
        for line in &seen.lines {
            progress.line(line);
        }
        seen.verdict
    }

    fn runs_in_doubt(&self) -> bool {
        self.follower.last().is_some_and(|status| {
            let all_run = status.groups.values().all(|group| group.healthy + group.complete >= group.wanted);
            status.summary.health == Health::Failing && all_run
        })
    }

    fn redraw(&self) {
        if let Some(status) = self.follower.last() {
            self.progress.borrow_mut().live(&self.one.key.to_string(), &live_lines(status, now()));
        }
    }

    fn report(self, ending: Ending) -> Report {
        Report {
            key: self.one.key.clone(),
            kind: self.one.kind,
            written: self.one.written.clone(),
            ending,
            last: self.follower.last().cloned(),
        }
    }
}

/// How long and how far jobs are followed.
#[derive(Clone, Copy, Debug)]
pub struct Follow {
    /// No longer than this; none: without limit.
    pub timeout: Option<Duration>,
    /// Batch jobs until they have ended.
    pub to_the_end: bool,
}
