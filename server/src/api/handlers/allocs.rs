//! Shows, explains and restarts an allocation.

use proto::error::{Error, Kind};
use proto::ids::RequestId;
use proto::view::{AllocView, Explanation, WriteResult};
use server_core::state::Kind as Change;

use super::jobs::{with_placement, write_result};
use super::{Caller, Capability, external_services, resolve};
use crate::api::views;
use crate::cluster::Cluster;

/// Returns an allocation, identified by its ID, a unique ID prefix, `job.group.index`, or the name of a job
/// with a single allocation.
///
/// # Errors
/// `forbidden`, `invalid` with the candidates if `text` is ambiguous, or `not_found` with the closest job
/// name.
pub fn alloc_status(
    cluster: &Cluster,
    caller: &Caller,
    namespace: &str,
    text: &str,
) -> Result<AllocView, Error> {
    caller.require(Capability::Read)?;
    let state = cluster.snapshot();
    resolve::one_alloc(&state, caller, namespace, text).map(|alloc| views::alloc(&state, alloc))
}

/// Restarts an allocation in its slot, on the same node if possible. A terminal allocation is started again,
/// even if its attempts were exhausted.
///
/// # Errors
/// The errors of [`alloc_status`] and [`Cluster::write`], or `refused` if the job is stopped or the
/// allocation has been replaced.
pub async fn restart_alloc(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    namespace: &str,
    text: &str,
) -> Result<WriteResult, Error> {
    caller.require(Capability::Submit)?;
    let (alloc, key) = {
        let state = cluster.snapshot();
        let alloc = resolve::one_alloc(&state, caller, namespace, text)?;
        (alloc.id, alloc.job.as_ref().clone())
    };
    let outcome = cluster.write(caller, request, Change::RestartAlloc { alloc }).await?;
    Ok(with_placement(cluster, &key, write_result(outcome)?).await)
}

/// Explains the state of a job, allocation, node or monitored resource. `job.group.index` refers to the
/// slot's current allocation, or else its most recent one.
///
/// # Errors
/// As for [`alloc_status`], except that a job may have several allocations.
pub fn why(cluster: &Cluster, caller: &Caller, namespace: &str, text: &str) -> Result<Explanation, Error> {
    caller.require(Capability::Read)?;
    let state = cluster.snapshot();
    let target = match resolve::target(&state, caller, namespace, text) {
        // No job matches, so try nodes and monitored resources. Their explanations name any job.
        Err(_)
            if caller.is_scoped()
                && resolve::node(&state, text).is_ok_and(|node| node.identity.name == text) =>
        {
            return super::explain_node(cluster, caller, text);
        }
        Err(error) if error.kind == Kind::NotFound && !caller.is_scoped() => {
            let node = resolve::node(&state, text).map(|node| views::of_node(&state, node));
            return node.ok().or_else(|| external_services::why(&state, text)).ok_or(error);
        }
        target => target?,
    };
    match target {
        resolve::Target::Job(key) => {
            resolve::job(&state, caller, &key).map(|record| views::of_job(&state, record, cluster.now()))
        }
        _ => resolve::one_alloc(&state, caller, namespace, text).map(|alloc| views::of_alloc(&state, alloc)),
    }
}
