//! The lines that `--json` prints for followed jobs.

use proto::ids::JobKey;
use proto::model::DeploymentStatus;
use proto::view::{DeploymentView, WriteResult};
use serde::Serialize;

use super::report::{FollowResult, Report};
use crate::commands::runs::schedule_line;
use crate::follow::Outcome;

/// The output of `run --json`, one line per job: [`WriteResult`] and the outcome. `outcome` is `healthy`,
/// `complete`, `scheduled`, `awaiting_promotion`, `failed`, `paused`, `rolled_back`, `stopped`, `superseded`, `timeout`,
/// `submitted` (with `--detach`) or `left` (after Ctrl-C). See `print::bare_outcome` for the lines with `unknown`,
/// `not_submitted`, `pruned` and `not_pruned`.
#[derive(Serialize)]
pub(super) struct JsonOutput<'a> {
    namespace: &'a str,
    name: &'a str,
    #[serde(flatten)]
    written: &'a WriteResult,
    outcome: &'a str,
    #[serde(skip_serializing_if = "String::is_empty")]
    reason: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    tail: &'a str,
    /// The deployment of the submitted version.
    #[serde(skip_serializing_if = "Option::is_none")]
    deployment: Option<&'a DeploymentView>,
    /// The automatic rollback of that deployment.
    #[serde(skip_serializing_if = "Option::is_none")]
    rollback: Option<&'a DeploymentView>,
}

impl Report {
    pub(super) fn to_json(&self) -> JsonOutput<'_> {
        let last = self.last.as_ref().map(|last| &last.summary);
        let message = || last.map_or_else(String::new, |job| job.message.clone());
        let (outcome, reason, tail) = match &self.result {
            FollowResult::TimedOut => ("timeout", message(), ""),
            FollowResult::Finished(outcome) => match outcome {
                Outcome::Healthy if self.remaining_problem().is_some() => ("healthy", message(), ""),
                Outcome::Healthy => ("healthy", String::new(), ""),
                Outcome::Complete => ("complete", String::new(), ""),
                Outcome::Scheduled => {
                    let runs = last.and_then(|job| job.runs.as_ref());
                    ("scheduled", runs.map(|runs| schedule_line(&self.key, runs)).unwrap_or_default(), "")
                }
                Outcome::Failed(failure) => {
                    ("failed", format!("{}: {}", failure.alloc, failure.message), failure.tail.as_str())
                }
                Outcome::AwaitingPromotion => ("awaiting_promotion", String::new(), ""),
                Outcome::Halted(deployment) => {
                    let is_paused = deployment.status == DeploymentStatus::Paused;
                    with_failure(if is_paused { "paused" } else { "failed" }, deployment)
                }
                Outcome::RolledBack { failed, .. } => with_failure("rolled_back", failed),
                Outcome::Stopped => ("stopped", String::new(), ""),
                Outcome::Superseded(version) => ("superseded", format!("version {version}"), ""),
            },
        };
        let version = self.written.version;
        let known =
            || self.last.iter().flat_map(|last| [&last.deployment].into_iter().chain(&last.rolled_back));
        JsonOutput {
            reason,
            tail,
            deployment: known().find(|deployment| deployment.version == version),
            rollback: known().find(|deployment| deployment.rollback_of == Some(version)),
            ..json_output(&self.key, &self.written, outcome)
        }
    }
}

pub(super) fn json_output<'a>(key: &'a JobKey, written: &'a WriteResult, outcome: &'a str) -> JsonOutput<'a> {
    let JobKey { namespace, name } = key;
    let reason = String::new();
    JsonOutput { namespace, name, written, outcome, reason, tail: "", deployment: None, rollback: None }
}

/// Returns `outcome` with the cause and the last output of a deployment's failure.
fn with_failure<'a>(outcome: &'a str, deployment: &'a DeploymentView) -> (&'a str, String, &'a str) {
    match &deployment.failure {
        Some(failure) => (outcome, failure.message.clone(), &failure.tail),
        None => (outcome, deployment.message.clone(), ""),
    }
}
