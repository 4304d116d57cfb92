//! Deletes a volume or an old copy, once it is certain that no job needs its data.

use std::collections::BTreeSet;
use std::slice::from_ref;
use std::time::Duration;

use proto::api::jobs::RemoveVolume;
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::NodeId;
use proto::view::VolumeState;
use proto::volumes::Operation;
use proto::wire::v1::agent_request;
use server_core::state::volumes::{Unbound, UnboundVolume};
use server_core::state::{Kind, State};

use super::{Call, Handler, logs, resolve, transfers};
use crate::api::views;
use crate::volumes::Agents;

/// Time for an agent to delete a volume. The deletion continues after a timeout.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(8);

/// Deletes a Docker volume or an unbound volume with its data, and returns the name of its node. `node` may be empty
/// if only one node can be meant. Volume bindings do not change.
///
/// # Errors
/// `invalid` if the node is ambiguous, `refused` if a job or a container uses the data, `conflict` if it may be the
/// last copy and `last_copy` is not set, or `unavailable` if an agent does not respond.
impl Handler for RemoveVolume {
    async fn handle(self, call: Call<'_>) -> Result<String, Error> {
        let Call { context, cluster, caller, .. } = call;
        let Self { name, node, last_copy } = self;
        logs::require_leader(cluster, "volume removals")?;
        let state = cluster.snapshot();
        let node = node_of_unused_volume(&state, &name, &node)?;
        let target = format!("{name} on {}", state.node_name(node));

        let copy = state.volumes.unbound(&name, node);
        let agents = transfers::agents(context, caller, copy.map_or("", |copy| &copy.job.namespace))?;
        let risk = match copy {
            Some(copy) => check_copy(&agents, node, copy).await?,
            None => Some("minijob knows no other".to_owned()),
        };
        if let Some(reason) = risk
            && !last_copy
        {
            let message = format!("{target} may be the last copy of its data, because {reason}");
            return Err(Error::conflict(message).hint("pass `--yes` to delete it"));
        }

        // The checks have taken time, in which a move or a restore may have begun.
        node_of_unused_volume(&cluster.snapshot(), &name, &node.to_string())?;
        cluster.audit(caller, "volume rm", target).await?;

        match copy {
            Some(copy) if copy.reason != Unbound::Purged || !copy.volume.is_docker() => {
                let remove = match &copy.tag {
                    Some(tag) => Operation::RemoveAside(tag.clone()),
                    None => Operation::Remove,
                };
                agents.run(node, from_ref(&copy.volume), remove).await?;
            }
            // A Docker volume that is not listed, or whose job was purged.
            _ => {
                let request = call.agent_write(agent_request::Kind::RemoveVolume(name.clone()));
                if let Err(error) = context.hub.call(node, request, REMOVE_TIMEOUT).await {
                    // The record of a volume must go even if someone else has deleted the volume.
                    let is_already_deleted = error.kind == ErrorKind::NotFound && copy.is_some();
                    if !is_already_deleted {
                        return Err(error);
                    }
                }
            }
        }

        cluster.propose(Kind::RemoveVolume { name, node }).await?;
        Ok(state.node_name(node))
    }
}

/// Fails unless the data is still the listed copy, and not live. Returns the reason why it may be the last copy.
async fn check_copy(agents: &Agents, node: NodeId, copy: &UnboundVolume) -> Result<Option<String>, Error> {
    let state = agents.snapshot();
    let volume = from_ref(&copy.volume);
    // No job can mount the data that a restore has set aside.
    if copy.tag.is_some() {
        return Ok(state.last_copy_risk(copy));
    }

    agents.check_unshared(node, volume).await?;
    if !agents.verify_copy(node, copy).await? {
        // Without its record, the stale data would not be recognized when its disk is mounted again.
        let may_be_unmounted = copy.id.is_some() && !copy.volume.is_docker();
        if may_be_unmounted {
            return Ok(Some("it cannot be examined: it is empty, or its disk is not mounted".to_owned()));
        }
        return Ok(None);
    }

    let Some(live) = state.successor_of(copy) else { return Ok(state.last_copy_risk(copy)) };
    if !state.nodes.is_up(live) {
        let message = format!(
            "cannot prove that this is only a copy, because {}, which has the data of `{}`, is down",
            state.node_name(live),
            copy.job
        );
        return Err(
            Error::refused(message).hint("try again when that node is up, or when the job is restored")
        );
    }

    match agents.verify(&copy.job, live, volume).await {
        Err(fault) if fault.kind == ErrorKind::Refused => return Ok(Some(fault.message)),
        verified => verified?,
    }

    match state.last_copy_risk(copy) {
        Some(risk) => Ok(Some(risk)),
        None => Ok(agents.sign_of_loss(&copy.volume, live, node).await),
    }
}

/// Returns the node that `node` names or, if that is empty, the only node that can be meant. Fails if a job uses the
/// volume there.
fn node_of_unused_volume(state: &State, name: &str, node: &str) -> Result<NodeId, Error> {
    let mut bindings = views::volume_list(state, |_| true).items;
    bindings.retain(|binding| binding.volumes.iter().any(|volume| volume == name));
    let unbound = state.volumes.all_unbound().filter(|(other, ..)| *other == name);
    let unbound: BTreeSet<NodeId> = unbound.map(|(_, node, _)| node).collect();

    let candidates: BTreeSet<NodeId> = match node {
        // A stopped job's own data could be meant too.
        "" if !unbound.is_empty()
            && bindings.iter().all(|binding| binding.state != VolumeState::Released) =>
        {
            unbound
        }
        "" if bindings.is_empty() => state.nodes.iter().map(|(id, _)| *id).collect(),
        "" => bindings.iter().map(|binding| binding.node).collect(),
        node => [resolve::node(state, node)?.identity.id].into(),
    };
    let node = match candidates.first() {
        Some(only) if candidates.len() == 1 => *only,
        _ => {
            let error = Error::invalid(format!("cannot determine which node has volume {name}"));
            return Err(error.hint(format!("run `minijob volume rm {name} --node NODE`")));
        }
    };

    // Docker protects a volume only while a container exists, and none exists during a replacement.
    let unbound = state.volumes.unbound(name, node);
    let user = match unbound {
        Some(unbound) => {
            let record = state.jobs.get(&unbound.job);
            if let Some(rejection) = record.and_then(|record| record.reject_if_transferring()) {
                return Err(rejection.into());
            }
            let user = state.users_of(node, &unbound.volume.source).pop_first();
            if unbound.tag.is_some() { None } else { user.map(|(job, _)| job.to_string()) }
        }
        None => bindings
            .into_iter()
            .find(|binding| binding.node == node && binding.state != VolumeState::Released)
            .map(|binding| binding.name),
    };

    if user.is_none() && name.starts_with('/') && unbound.is_none() {
        let message = format!("{name} is neither an old copy nor the volume of a purged job");
        return Err(Error::refused(message).hint("run `minijob volume list`"));
    }
    let Some(user) = user else { return Ok(node) };
    Err(Error::refused(format!("volume {name} is in use by {user}"))
        .hint("first stop its job with `minijob stop JOB`; for a directory, add `--purge`"))
}
