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
    /// The last output of the failed task.
    #[serde(skip_serializing_if = "str::is_empty")]
    tail: &'a str,
    /// The deployment of the submitted version.
    #[serde(skip_serializing_if = "Option::is_none")]
    deployment: Option<&'a DeploymentView>,
    /// The automatic rollback of that deployment.
    #[serde(skip_serializing_if = "Option::is_none")]
    rollback: Option<&'a DeploymentView>,
}

/// The fields of [`JsonOutput`] that describe how following ended.
struct Conclusion<'a> {
    outcome: &'static str,
    reason: String,
    tail: &'a str,
}

impl<'a> Conclusion<'a> {
    fn plain(outcome: &'static str) -> Self {
        Self::with_reason(outcome, String::new())
    }

    fn with_reason(outcome: &'static str, reason: String) -> Self {
        Self { outcome, reason, tail: "" }
    }

    /// Adds the cause and the last output of a deployment's failure to `outcome`.
    fn of_deployment(outcome: &'static str, deployment: &'a DeploymentView) -> Self {
        match &deployment.failure {
            Some(failure) => Self { outcome, reason: failure.message.clone(), tail: &failure.tail },
            None => Self::with_reason(outcome, deployment.message.clone()),
        }
    }
}

impl Report {
    pub(super) fn to_json(&self) -> JsonOutput<'_> {
        let Conclusion { outcome, reason, tail } = self.conclusion();
        let version = self.written.version;
        let deployments =
            || self.last.iter().flat_map(|last| [&last.deployment].into_iter().chain(&last.rolled_back));

        JsonOutput {
            reason,
            tail,
            deployment: deployments().find(|deployment| deployment.version == version),
            rollback: deployments().find(|deployment| deployment.rollback_of == Some(version)),
            ..json_output(&self.key, &self.written, outcome)
        }
    }

    fn conclusion(&self) -> Conclusion<'_> {
        let summary = self.last.as_ref().map(|last| &last.summary);
        let job_message = || summary.map_or_else(String::new, |job| job.message.clone());
        let FollowResult::Finished(outcome) = &self.result else {
            return Conclusion::with_reason("timeout", job_message());
        };

        match outcome {
            Outcome::Healthy if self.remaining_problem().is_some() => {
                Conclusion::with_reason("healthy", job_message())
            }
            Outcome::Healthy => Conclusion::plain("healthy"),
            Outcome::Complete => Conclusion::plain("complete"),
            Outcome::Scheduled => {
                let runs = summary.and_then(|job| job.runs.as_ref());
                let schedule = runs.map(|runs| schedule_line(&self.key, runs)).unwrap_or_default();
                Conclusion::with_reason("scheduled", schedule)
            }
            Outcome::Failed(failure) => Conclusion {
                outcome: "failed",
                reason: format!("{}: {}", failure.alloc, failure.message),
                tail: &failure.tail,
            },
            Outcome::AwaitingPromotion => Conclusion::plain("awaiting_promotion"),
            Outcome::Halted(deployment) if deployment.status == DeploymentStatus::Paused => {
                Conclusion::of_deployment("paused", deployment)
            }
            Outcome::Halted(deployment) => Conclusion::of_deployment("failed", deployment),
            Outcome::RolledBack { failed, .. } => Conclusion::of_deployment("rolled_back", failed),
            Outcome::Stopped => Conclusion::plain("stopped"),
            Outcome::Superseded(version) => {
                Conclusion::with_reason("superseded", format!("version {version}"))
            }
        }
    }
}

/// Returns a line without any details of the outcome.
pub(super) fn json_output<'a>(key: &'a JobKey, written: &'a WriteResult, outcome: &'a str) -> JsonOutput<'a> {
    let JobKey { namespace, name } = key;
    JsonOutput {
        namespace,
        name,
        written,
        outcome,
        reason: String::new(),
        tail: "",
        deployment: None,
        rollback: None,
    }
}
