//! Lists, releases and moves the bindings of slots to node-local volumes, and deletes volumes.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::api::jobs::{ListVolumes, MoveVolume, ReleaseVolume, RemoveVolume};
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{AllocId, NodeId};
use proto::view::{VolumeList, WriteResult};
use proto::wire::v1::agent_request;
use server_core::format::node_name;
use server_core::state::{Kind, State};

use super::jobs::with_placement;
use super::resolve::{self, Target};
use super::{Call, Handler, logs};
use crate::api::views;
use crate::sessions::AgentRequest;

/// Time for an agent to delete a volume. The deletion continues after a timeout.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(8);

/// Lists volume bindings by job and slot. An empty namespace means all that the caller may access.
impl Handler for ListVolumes {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<VolumeList, Error> {
        Ok(views::volume_list(&cluster.snapshot(), caller.listed(&self.namespace)?))
    }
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
    let (key, group, index) = {
        let state = cluster.snapshot();
        match resolve::target(&state, caller, namespace, text)? {
            Target::Job(key) => (key, None, None),
            Target::Slot(key, group, index) => (key, Some(group), Some(index)),
            Target::Alloc(id) => {
                let alloc = state.allocs.get(id);
                let alloc = alloc
                    .ok_or_else(|| Error::new(ErrorKind::NotFound, "the allocation no longer exists"))?;
                (alloc.job.as_ref().clone(), Some(alloc.group.to_string()), Some(alloc.index))
            }
        }
    };
    let to =
        node.map(|node| resolve::node(&cluster.snapshot(), node).map(|node| node.identity.id)).transpose()?;
    let kind = Kind::RebindVolume { key: key.clone(), group, index, to };
    let result = call.write_job(&key, kind).await?;
    Ok(with_placement(cluster, &key, result).await)
}

/// Deletes a Docker volume with its data, and returns the name of its node. `node` may be empty if only one
/// node can be meant. Volume bindings do not change.
///
/// # Errors
/// `invalid` if the node is ambiguous, `refused` if a job or a container uses the volume, or `unavailable` if
/// the agent does not respond.
impl Handler for RemoveVolume {
    async fn handle(self, Call { context, cluster, caller, request, .. }: Call<'_>) -> Result<String, Error> {
        let Self { name, node } = self;
        logs::require_leader(cluster, "volume removals")?;
        let node = node_of_unused_volume(&cluster.snapshot(), &name, &node)?;
        let target = format!("{name} on {}", node_name(&cluster.snapshot(), node));
        cluster.audit(caller, "volume rm", target).await?;
        let kind = agent_request::Kind::RemoveVolume(name);
        let request = AgentRequest { alloc: AllocId(0), request, kind, requester: caller.requester() };
        context.hub.call(node, &request, REMOVE_TIMEOUT).await?;
        Ok(node_name(&cluster.snapshot(), node).into_owned())
    }
}

fn node_of_unused_volume(state: &State, name: &str, node: &str) -> Result<NodeId, Error> {
    let mut bindings = views::volume_list(state, |_| true).items;
    bindings.retain(|binding| binding.volumes.iter().any(|volume| volume == name));
    let candidates: BTreeSet<NodeId> = match node {
        "" if bindings.is_empty() => state.nodes.iter().map(|(id, _)| *id).collect(),
        "" => bindings.iter().map(|binding| binding.node).collect(),
        node => [resolve::node(state, node)?.identity.id].into(),
    };
    let Some(node) = candidates.first().copied().filter(|_| candidates.len() == 1) else {
        let error = Error::new(ErrorKind::Invalid, format!("cannot determine which node has volume {name}"));
        return Err(error.hint(format!("run `minijob volume rm {name} --node NODE`")));
    };
    // Docker protects a volume only while a container exists, and none exists during a replacement.
    match bindings.iter().find(|binding| binding.node == node && binding.state != "released") {
        Some(user) => {
            Err(Error::new(ErrorKind::Refused, format!("volume {name} is in use by {}", user.name))
                .hint("stop its job with `minijob stop JOB` first"))
        }
        None => Ok(node),
    }
}
