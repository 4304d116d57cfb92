//! Lists, shows and changes deployments.

use proto::error::Error;
use proto::ids::{JobKey, JobVersion, RequestId};
use proto::view::{DeploymentList, DeploymentView, WriteResult};
use server_core::health::deployment_view;
use server_core::state::{DeploymentAction, Kind};

use super::jobs::write_job;
use super::versions::resolve_key;
use super::{Caller, Capability, resolve};
use crate::api::views;
use crate::cluster::Cluster;

/// Lists the deployments of all retained versions of the job `name`, newest first. If `name` is empty, lists
/// the latest deployments of each job in the namespace. An empty namespace then means all that the caller may
/// access.
///
/// # Errors
/// `forbidden`, or `not_found` with the closest name.
pub fn list_deployments(
    cluster: &Cluster,
    caller: &Caller,
    namespace: &str,
    name: &str,
) -> Result<DeploymentList, Error> {
    caller.require(Capability::Read)?;
    let (state, now) = (cluster.snapshot(), cluster.now());
    if !name.is_empty() {
        let record = resolve::job(&state, caller, &JobKey::new(caller.namespace(namespace)?, name))?;
        return Ok(views::deployments_of_job(&state, record, now));
    }
    Ok(views::latest_deployments(&state, caller.listed(namespace)?, now))
}

/// Returns the deployment of a job version. Defaults to the current version.
///
/// # Errors
/// `forbidden`, or `not_found` if the job does not exist or the version is not retained.
pub fn deployment(
    cluster: &Cluster,
    caller: &Caller,
    key: &JobKey,
    version: Option<JobVersion>,
) -> Result<DeploymentView, Error> {
    caller.require(Capability::Read)?;
    let state = cluster.snapshot();
    let record = resolve::job(&state, caller, &resolve_key(caller, key)?)?;
    Ok(deployment_view(&state, record, resolve::version(record, version)?, cluster.now()))
}

/// Promotes, pauses, resumes or fails the deployment of a job's current version. With `version`, the write is
/// rejected if another version is current.
///
/// # Errors
/// `forbidden`, `not_found`, a rejection if the deployment's state does not allow the action, or an error of
/// [`Cluster::write`].
pub async fn change_deployment(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    key: &JobKey,
    version: Option<JobVersion>,
    action: DeploymentAction,
) -> Result<WriteResult, Error> {
    caller.require(Capability::Submit)?;
    let key = resolve_key(caller, key)?;
    let kind = Kind::ChangeDeployment { key: key.clone(), version, action };
    write_job(cluster, caller, request, &key, kind).await
}
