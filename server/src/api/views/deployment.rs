//! Lists of deployments, and the failed deployment behind a rollback.

use std::cmp::Reverse;

use proto::ids::JobKey;
use proto::time::Timestamp;
use proto::view::{DeploymentList, DeploymentView};
use server_core::health::deployment_view;
use server_core::state::{JobRecord, State};

#[must_use]
pub fn deployments_of_job(state: &State, record: &JobRecord, now: Timestamp) -> DeploymentList {
    list(state, record.versions.iter().map(|version| deployment_view(state, record, version, now)).collect())
}

/// Builds the current deployment of each job that `include` accepts and, for a rollback, the failed one.
#[must_use]
pub fn latest_deployments(
    state: &State,
    include: impl Fn(&JobKey) -> bool,
    now: Timestamp,
) -> DeploymentList {
    let mut items = Vec::new();
    for (_, record) in state.jobs.iter().filter(|(key, _)| include(key)) {
        items.push(deployment_view(state, record, record.current(), now));
        items.extend(rolled_back(state, record, now));
    }
    list(state, items)
}

/// Sorts the deployments, newest first. Drops task output, which could exceed the size limit of a message.
fn list(state: &State, mut items: Vec<DeploymentView>) -> DeploymentList {
    items.sort_by_key(|item| Reverse((item.started_at, item.version)));
    items.iter_mut().filter_map(|item| item.failure.as_mut()).for_each(|failure| failure.tail.clear());
    DeploymentList { items, next: None, revision: state.revision, warnings: Vec::new() }
}

/// Returns the failed deployment, if the job's current version is its automatic rollback.
pub(super) fn rolled_back(state: &State, record: &JobRecord, now: Timestamp) -> Option<DeploymentView> {
    let failed = record.version(record.current().deployment.rollback_of?)?;
    Some(deployment_view(state, record, failed, now))
}

/// Returns the current deployment if it has failed, or else the one that it rolls back.
pub(super) fn latest_failure(state: &State, record: &JobRecord, now: Timestamp) -> Option<DeploymentView> {
    if record.current().deployment.has_failed() {
        return Some(deployment_view(state, record, record.current(), now));
    }
    rolled_back(state, record, now)
}

/// Describes a deployment in one line that includes the cause of its failure.
pub(super) fn with_cause(deployment: &DeploymentView) -> String {
    match &deployment.failure {
        Some(failure) => format!("{}: {}", deployment.message, failure.message),
        None => deployment.message.clone(),
    }
}
