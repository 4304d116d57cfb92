//! Selects the copy for one connection of `minijob port-forward`.

use proto::api::Capability;
use proto::error::Error;
use proto::ids::JobKey;
use proto::model::ReplicationRole;
use proto::names::group_name;
use proto::wire::v1;
use server_core::catalog::copy_entry;
use server_core::state::{Alloc, State};

use super::one_off::choose;
use super::resolve::{self, Target};
use super::{Call, Caller, TaskQuery, logs};
use crate::sessions::ExecChannels;

/// Audits the request, and asks the agent of a copy to connect to the port. The output reports whether it could.
///
/// # Errors
/// `forbidden`, `not_found`, `invalid` if the job has several services, or `refused` if no copy can serve.
pub async fn port_forward(
    Call { context, cluster, caller, .. }: Call<'_>,
    query: &TaskQuery,
    v1::ForwardOptions { group, port, to_replica }: v1::ForwardOptions,
) -> Result<ExecChannels, Error> {
    caller.require(Capability::Exec)?;
    logs::require_leader(cluster, "task operations")?;

    let state = cluster.snapshot();
    let (alloc, is_direct) = match resolve::target(&state, caller, &query.namespace, &query.alloc)? {
        // Unless the connection is direct, the agent accepts it only for a primary.
        Target::Job(job) => (serving_copy(&state, caller, &job, &group, to_replica)?, to_replica),
        _ => (resolve::one_alloc(&state, caller, &query.namespace, &query.alloc)?, true),
    };

    let name = JobKey::new(&alloc.job.namespace, alloc.name());
    cluster
        .audit(caller, "port-forward", format!("{name} port {port} on {}", state.node_name(alloc.node)))
        .await?;

    let request = v1::OpenExec {
        alloc_id: alloc.id.0,
        forward: Some(v1::ForwardPort { port, is_direct }),
        requester: Some(caller.requester()),
        ..v1::OpenExec::default()
    };
    context.hub.open_exec(alloc.node, request).await
}

/// Returns the primary of a replicated group, or else the healthy copy in the lowest slot, so that the connections of
/// one client reach the same copy. With `to_replica`, only replicas count.
fn serving_copy<'s>(
    state: &'s State,
    caller: &Caller,
    job: &JobKey,
    group: &str,
    to_replica: bool,
) -> Result<&'s Alloc, Error> {
    let groups = &resolve::job(state, caller, job)?.current().job.groups;
    let group = choose("group", group, &job.to_string(), groups, |it| it.count > 0 && !it.kind.is_batch())?;
    let is_live = |alloc: &&Alloc| *alloc.group == *group && !alloc.lost && !alloc.is_terminal();
    let copies: Vec<&Alloc> = state.allocs_of(job).filter(is_live).collect();

    let missing = |what: &str| {
        Error::refused(format!("{} has no {what}", group_name(&job.to_string(), &group))).hint(format!(
            "run `minijob status {job}`; an allocation that you name is reached whatever its health"
        ))
    };
    if !to_replica && copies.iter().any(|alloc| alloc.replication_role.is_some()) {
        let mut primaries =
            copies.iter().filter(|alloc| alloc.replication_role.is_some_and(ReplicationRole::claims_primary));
        return match (primaries.next(), primaries.next()) {
            (Some(only), None) => Ok(only),
            _ => Err(missing("single primary")),
        };
    }

    let is_healthy =
        |alloc: &&Alloc| alloc.is_passing() && copy_entry(state, alloc).is_some_and(|copy| copy.is_eligible);
    copies
        .into_iter()
        .filter(is_healthy)
        .filter(|alloc| !to_replica || alloc.replication_role == Some(ReplicationRole::Replica))
        .min_by_key(|alloc| alloc.index)
        .ok_or_else(|| missing(if to_replica { "healthy replica" } else { "healthy copy" }))
}
