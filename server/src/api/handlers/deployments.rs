//! Lists, shows and changes deployments.

use std::time::Duration;

use proto::api::DurationParam;
use proto::api::jobs::{
    FailDeployment, GetDeployment, ListDeployments, PauseDeployment, PromoteDeployment, ResumeDeployment,
};
use proto::error::Error;
use proto::ids::{JobKey, JobVersion};
use proto::model::DeploymentStatus;
use proto::units::show_duration;
use proto::view::{DeploymentList, DeploymentView, WriteResult};
use server_core::health::deployment_view;
use server_core::state::{DeploymentAction, Kind};
use tokio::time::{Instant, sleep_until};

use super::{Call, Handler, resolve};
use crate::api::views;

const MAX_OUTCOME_WAIT: Duration = Duration::from_hours(1);
/// Canaries become ready by time alone, so a change of the state is not enough to end a wait.
const OUTCOME_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Lists the deployments of all retained versions of a job, newest first. If `job` is empty, lists
/// the latest deployments of each job in the namespace. An empty namespace then means all that the caller may
/// access.
impl Handler for ListDeployments {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<DeploymentList, Error> {
        let (state, now) = (cluster.snapshot(), cluster.now());
        if !self.job.is_empty() {
            let record = resolve::job(&state, caller, &caller.job_key(&self.namespace, &self.job)?)?;
            return Ok(views::deployments_of_job(&state, record, now));
        }
        Ok(views::latest_deployments(&state, caller.listed(&self.namespace)?, now))
    }
}

/// Returns the deployment of a job version. Defaults to the current version.
///
/// # Errors
/// `not_found` if the version is not retained, and `invalid` if `wait` is too long.
impl Handler for GetDeployment {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<DeploymentView, Error> {
        let key = caller.job_key(&self.namespace, &self.name)?;
        let wait = self.wait.map_or(Duration::ZERO, |DurationParam(wait)| wait);
        if wait > MAX_OUTCOME_WAIT {
            return Err(Error::invalid(format!("`wait` is {}, but the maximum is 1h", show_duration(wait))));
        }

        let deadline = Instant::now() + wait;
        let mut version = self.version;
        loop {
            let state = cluster.snapshot();
            let record = resolve::job(&state, caller, &key)?;
            let view = deployment_view(&state, record, resolve::version(record, version)?, cluster.now());

            let is_open = view.status == DeploymentStatus::Running && !view.awaiting_promotion;
            if !is_open || Instant::now() >= deadline {
                return Ok(view);
            }

            // A rollback is a newer version, and its success must not pass for that of this one.
            version = Some(view.version);
            sleep_until(deadline.min(Instant::now() + OUTCOME_POLL_INTERVAL)).await;
        }
    }
}

impl Handler for PromoteDeployment {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let key = call.caller.job_key(&self.namespace, &self.name)?;
        change(call, key, self.version, DeploymentAction::Promote).await
    }
}

impl Handler for PauseDeployment {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let key = call.caller.job_key(&self.namespace, &self.name)?;
        change(call, key, self.version, DeploymentAction::Pause).await
    }
}

impl Handler for ResumeDeployment {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let key = call.caller.job_key(&self.namespace, &self.name)?;
        change(call, key, self.version, DeploymentAction::Resume).await
    }
}

impl Handler for FailDeployment {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let key = call.caller.job_key(&self.namespace, &self.name)?;
        change(call, key, self.version, DeploymentAction::Fail).await
    }
}

/// Changes the deployment of a job's current version. With `version`, the write is rejected if another version is
/// current. It is also rejected if the deployment's state does not allow the action.
async fn change(
    call: Call<'_>,
    key: JobKey,
    version: Option<JobVersion>,
    action: DeploymentAction,
) -> Result<WriteResult, Error> {
    call.write_job(&key, Kind::ChangeDeployment { key: key.clone(), version, action }).await
}
