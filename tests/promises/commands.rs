//! Runs the user's commands as the API handlers and the CLI do. The CLI's own code decides how a command ends.

use std::time::Duration;

use minijob::{FollowResult, FollowState, Follower, Goal, Report};
use proto::ids::{JobVersion, Revision};
use proto::time::Timestamp;
use proto::view::WriteResult;
use server_core::scheduler::check_canaries;
use server_core::state::secrets::{SealedValue, SecretId};
use server_core::state::{DeploymentAction, Kind, Outcome};

use crate::job::{self, GROUPS, SECRETS};
use crate::promises::Event;
use crate::script::Command;
use crate::world::World;

/// The default of `--timeout`.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The longest time for which a read of the status blocks while the state does not change.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// A command that follows its deployment.
pub struct Following {
    pub command: Command,
    pub started_at: Timestamp,
    pub poll_at: Timestamp,
    written: WriteResult,
    follower: Follower,
    seen: Revision,
    deadline: Timestamp,
}

impl World {
    pub fn execute(&mut self, command: &Command) {
        self.trace(|world| command.text(world.shape));
        let before = self.history.versions.last().cloned();
        let was_stopped = self.history.is_stopped;
        let mut written = match self.write(command) {
            Outcome::Written { changed, version, revision } => {
                WriteResult { changed, version, revision, ..WriteResult::default() }
            }
            Outcome::Rejected(rejection) => {
                self.trace(|_| format!("  refused: {}", rejection.message));
                return self.check(&Event::Refused { command, message: &rejection.message });
            }
            other => panic!("unexpected outcome: {other:?}"),
        };
        self.history.record_command(command);
        let Some(newest) = self.servers.record().map(|record| record.current().version) else { return };
        // The version that follows `deployment fail` is an automatic rollback.
        let is_new = before.as_ref().is_none_or(|before| before.number < newest) && *command != Command::Fail;
        if is_new {
            let first = before.as_ref().map_or(1, |before| before.number.0 + 1);
            (first..=newest.0).for_each(|number| self.add_version(JobVersion(number), Some(command)));
        }
        if let Some(before) = &before {
            self.check(&Event::Accepted { command, before, was_stopped });
        }
        self.observe();
        match command {
            // The handlers of these commands respond after the scheduler has evaluated the job.
            Command::Run(_) | Command::Revert(_) | Command::Restart => self.run_leader(),
            Command::Promote | Command::Resume => {}
            Command::SetSecrets(_) if is_new => {
                written = WriteResult { changed: true, version: newest, ..written };
            }
            _ => return,
        }
        self.follow(command, written);
    }

    fn write(&mut self, command: &Command) -> Outcome {
        let key = job::key();
        let change = |action| Kind::ChangeDeployment { key: job::key(), version: None, action };
        let kind = match command {
            Command::Run(groups) => {
                let text = self.bug.edit_file(self.shape.file(groups));
                let job = jobspec::jobfile::parse("shop.yml", &text).unwrap().remove(0);
                if let Err(rejection) = check_canaries(&self.servers.state, &job, self.now()) {
                    return Outcome::Rejected(rejection);
                }
                Kind::PutJob { job: Box::new(job), expected: None, message: String::new(), found: Vec::new() }
            }
            Command::Scale { group, count } => {
                Kind::ScaleJob { key, group: GROUPS[*group].into(), count: *count }
            }
            Command::Revert(to) => Kind::RevertJob { key, to: to.map(JobVersion) },
            Command::Restart => Kind::RestartJob { key, group: None, at_once: false },
            Command::Promote => change(DeploymentAction::Promote),
            Command::Pause => change(DeploymentAction::Pause),
            Command::Resume => change(DeploymentAction::Resume),
            Command::Fail => change(DeploymentAction::Fail),
            Command::Stop => Kind::StopJob { key, purge: false },
            Command::Start => Kind::StartJob { key },
            Command::SetSecrets(values) => {
                let given = SECRETS.iter().zip(values).filter_map(|(name, value)| Some((name, (*value)?)));
                let values = given.map(|(name, value)| {
                    let value = SealedValue { key_id: 1, digest: [value; 32], sealed: vec![value].into() };
                    (SecretId::new("default", *name), value)
                });
                Kind::PutSecrets { values: values.collect(), no_rollback: false }
            }
        };
        self.servers.apply(kind)
    }

    fn follow(&mut self, command: &Command, written: WriteResult) {
        let goal = Goal {
            version: written.version,
            revision: written.revision,
            changed: written.changed,
            wait_for_completion: false,
            skip_min_healthy_time: false,
        };
        self.following.push(Following {
            command: command.clone(),
            started_at: self.now(),
            poll_at: self.now(),
            written,
            follower: Follower::new(goal),
            seen: Revision(0),
            deadline: self.now().plus(TIMEOUT),
        });
        self.poll_commands();
    }

    /// Shows the job's status to each command that has not seen it, and checks the commands that exit.
    pub fn poll_commands(&mut self) {
        let (revision, now) = (self.servers.state.revision, self.now());
        if self.following.iter().all(|it| it.seen == revision && now < it.poll_at) {
            return;
        }
        let status = self.bug.edit_status(self.servers.status());
        for mut following in std::mem::take(&mut self.following) {
            let state = following.follower.observe(status.clone(), now).outcome;
            if following.follower.has_server_deadline() {
                following.deadline = now.plus(TIMEOUT);
            }
            let result = match state {
                FollowState::Finished(outcome) => FollowResult::Finished(outcome),
                _ if now >= following.deadline => FollowResult::TimedOut,
                _ => {
                    let poll_at = now.plus(POLL_INTERVAL).min(following.deadline);
                    self.following.push(Following { seen: revision, poll_at, ..following });
                    continue;
                }
            };
            let written = following.written.clone();
            let report = Report { key: job::key(), written, result, last: Some(status.clone()) };
            self.trace(|world| format!("  `{}` {}", following.command.text(world.shape), describe(&report)));
            self.check(&Event::Exited { following: &following, report: &report });
        }
    }
}

/// Returns the exit code and the last message of a command.
pub fn describe(report: &Report) -> String {
    match report.error() {
        Some(error) => format!("exits with 1 ({} {:?})", error.message, error.details),
        None => format!("exits with 0 ({})", report.success_line().map(|line| line.text).unwrap_or_default()),
    }
}
