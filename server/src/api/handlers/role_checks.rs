//! Tries a new `primary` check on the running copies before a version that has it is stored.

use std::time::Duration;

use futures::future::join_all;
use proto::error::Error;
use proto::ids::{AllocId, NodeId};
use proto::model::{Job, RoleCheck};
use proto::wire::v1::{self, agent_request, agent_response};
use server_core::state::TrialResult;

use super::Call;

/// The longest wait for the result on one copy.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// # Errors
/// `refused` unless each new check passes on exactly the primary.
pub(super) async fn try_new(call: Call<'_>, job: &Job) -> Result<(), Error> {
    let state = call.cluster.snapshot();
    for trial in state.role_trials(job) {
        let results = join_all(trial.copies.iter().map(|copy| try_on(call, trial.check, *copy))).await;
        if let Some(rejection) = state.reject_role_check(&trial, &results) {
            return Err(rejection.into());
        }
    }
    Ok(())
}

async fn try_on(call: Call<'_>, check: &RoleCheck, (alloc, node): (AllocId, NodeId)) -> TrialResult {
    let kind = agent_request::Kind::TryRoleCheck(proto::encoding::encode(check).into());
    let request = v1::AgentRequest { alloc_id: alloc.0, ..call.agent_read(kind) };

    match call.context.hub.call(node, request, TRIAL_TIMEOUT).await {
        Ok(agent_response::Kind::CheckTried(tried)) => {
            tried.failure.map_or(TrialResult::Passed, TrialResult::Failed)
        }
        Ok(_) => TrialResult::Unknown("the agent sent another kind of response".to_owned()),
        Err(error) => TrialResult::Unknown(error.message),
    }
}
