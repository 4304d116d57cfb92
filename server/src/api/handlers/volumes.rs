//! Lists, releases and moves the bindings of slots to node-local volumes, and deletes volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::api::jobs::{ListVolumes, MoveVolume, ReleaseVolume, RemoveVolume};
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::NodeId;
use proto::model::Volume;
use proto::view::{VolumeList, WriteResult};
use proto::volumes::Operation;
use proto::wire::v1::agent_request;
use server_core::state::volumes::Unbound;
use server_core::state::{Kind, State};

use super::jobs::with_placement;
use super::{Call, Handler, logs, resolve, transfers};
use crate::api::views;

/// Time for an agent to delete a volume. The deletion continues after a timeout.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a list waits for the sizes. An agent replies within two seconds.
const SIZE_TIMEOUT: Duration = Duration::from_secs(3);

/// Lists volume bindings by job and slot. An empty namespace means all that the caller may access.
impl Handler for ListVolumes {
    async fn handle(self, Call { context, cluster, caller, .. }: Call<'_>) -> Result<VolumeList, Error> {
        let state = cluster.snapshot();
        let mut list = views::volume_list(&state, caller.listed(&self.namespace)?);
        if !self.sizes {
            return Ok(list);
        }
        let places: BTreeSet<_> = list.items.iter().map(|it| (it.node, it.namespace.clone())).collect();
        let volumes = volumes_by_place(&state).into_iter().filter(|(place, _)| places.contains(place));
        let requests = volumes.map(|(place, volumes)| async move {
            let agents = transfers::agents(context, caller, &place.1).ok()?;
            let sizes = agents.ask::<Vec<Option<u64>>>(place.0, &volumes, Operation::Measure);
            let sizes = tokio::time::timeout(SIZE_TIMEOUT, sizes).await.ok()?.ok()?;
            let sizes =
                volumes.iter().zip(sizes).filter_map(|(it, size)| Some((it.source.name().to_owned(), size?)));
            Some((place, sizes.collect::<BTreeMap<_, _>>()))
        });
        let sizes: BTreeMap<_, _> = futures::future::join_all(requests).await.into_iter().flatten().collect();
        for item in &mut list.items {
            item.sizes = sizes.get(&(item.node, item.namespace.clone())).cloned().unwrap_or_default();
            item.sizes.retain(|name, _| item.volumes.contains(name));
        }
        Ok(list)
    }
}

/// Returns the volumes on the nodes that are up, by node and namespace.
fn volumes_by_place(state: &State) -> BTreeMap<(NodeId, String), Vec<Volume>> {
    let mut places = BTreeMap::<_, Vec<_>>::new();
    for (key, record) in state.jobs.iter() {
        for bound in state.bound_volumes(record) {
            places.entry((bound.node, key.namespace.clone())).or_default().push(bound.volume);
        }
    }
    for (_, node, unbound) in state.volumes.all_unbound() {
        places.entry((node, unbound.job.namespace.clone())).or_default().push(unbound.volume.clone());
    }
    places.retain(|(node, _), _| state.nodes.is_up(*node));
    places
}

/// Drops the volume bindings of a job or one of its allocations, so that waiting slots can be placed on any
/// node without their data. Running allocations keep their bindings, and
/// no data is deleted.
///
/// # Errors
/// `refused` if all bindings are in use.
impl Handler for ReleaseVolume {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        rebind(call, &self.namespace, &self.target, None).await
    }
}

/// Binds the slots of a job, or of one allocation, to the node to which an operator has moved their data. No
/// data is copied.
///
/// # Errors
/// As for [`ReleaseVolume`], or `not_found` for an unknown node.
impl Handler for MoveVolume {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        rebind(call, &self.namespace, &self.target, Some(&self.node)).await
    }
}

async fn rebind(
    call: Call<'_>,
    namespace: &str,
    text: &str,
    node: Option<&str>,
) -> Result<WriteResult, Error> {
    let Call { cluster, caller, .. } = call;
    let (key, group, index) = resolve::slots(&cluster.snapshot(), caller, namespace, text)?;
    let to =
        node.map(|node| resolve::node(&cluster.snapshot(), node).map(|node| node.identity.id)).transpose()?;
    let kind = Kind::RebindVolume { key: key.clone(), group, index, to };
    let result = call.write_job(&key, kind).await?;
    Ok(with_placement(cluster, &key, result).await)
}

/// Deletes a Docker volume or an unbound volume with its data, and returns the name of its node. `node` may be empty if only one
/// node can be meant. Volume bindings do not change.
///
/// # Errors
/// `invalid` if the node is ambiguous, `refused` if a job or a container uses the volume, or `unavailable` if
/// the agent does not respond.
impl Handler for RemoveVolume {
    async fn handle(self, call: Call<'_>) -> Result<String, Error> {
        let Call { context, cluster, caller, .. } = call;
        let Self { name, node } = self;
        logs::require_leader(cluster, "volume removals")?;
        let node = node_of_unused_volume(&cluster.snapshot(), &name, &node)?;
        let target = format!("{name} on {}", cluster.snapshot().node_name(node));
        cluster.audit(caller, "volume rm", target).await?;
        let unbound = cluster.snapshot().volumes.unbound(&name, node).cloned();
        match &unbound {
            Some(unbound) if unbound.reason != Unbound::Purged || !unbound.volume.is_docker() => {
                let agents = transfers::agents(context, caller, &unbound.job.namespace)?;
                agents.run(node, std::slice::from_ref(&unbound.volume), Operation::Remove).await?;
            }
            _ => {
                let request = call.agent_write(agent_request::Kind::RemoveVolume(name.clone()));
                let error = context.hub.call(node, request, REMOVE_TIMEOUT).await.err();
                error.filter(|it| it.kind != ErrorKind::NotFound || unbound.is_none()).map_or(Ok(()), Err)?;
            }
        }
        cluster.propose(Kind::RemoveVolume { name, node }).await?;
        Ok(cluster.snapshot().node_name(node))
    }
}

fn node_of_unused_volume(state: &State, name: &str, node: &str) -> Result<NodeId, Error> {
    let mut bindings = views::volume_list(state, |_| true).items;
    bindings.retain(|binding| binding.volumes.iter().any(|volume| volume == name));
    let unbound = state.volumes.all_unbound().filter(|(other, ..)| *other == name);
    let unbound: BTreeSet<NodeId> = unbound.map(|(_, node, _)| node).collect();
    let candidates: BTreeSet<NodeId> = match node {
        // A stopped job's own data could be meant too.
        "" if !unbound.is_empty() && bindings.iter().all(|it| it.state != "released") => unbound,
        "" if bindings.is_empty() => state.nodes.iter().map(|(id, _)| *id).collect(),
        "" => bindings.iter().map(|binding| binding.node).collect(),
        node => [resolve::node(state, node)?.identity.id].into(),
    };
    let Some(node) = candidates.first().copied().filter(|_| candidates.len() == 1) else {
        let error = Error::invalid(format!("cannot determine which node has volume {name}"));
        return Err(error.hint(format!("run `minijob volume rm {name} --node NODE`")));
    };
    // Docker protects a volume only while a container exists, and none exists during a replacement.
    let unbound = state.volumes.unbound(name, node);
    let user = match unbound {
        Some(unbound) => {
            let record = state.jobs.get(&unbound.job);
            record.and_then(|record| record.reject_if_transferring()).map_or(Ok(()), Err)?;
            state.users_of(node, &unbound.volume.source).pop_first().map(|(job, _)| job.to_string())
        }
        None => bindings.into_iter().find(|it| it.node == node && it.state != "released").map(|it| it.name),
    };
    if user.is_none() && name.starts_with('/') && unbound.is_none() {
        let message = format!("{name} is neither an old copy nor the volume of a purged job");
        return Err(Error::refused(message).hint("run `minijob volume list`"));
    }
    let Some(user) = user else { return Ok(node) };
    Err(Error::refused(format!("volume {name} is in use by {user}"))
        .hint("first stop its job with `minijob stop JOB`; for a directory, add `--purge`"))
}
