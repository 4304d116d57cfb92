//! Lists, releases and moves the bindings of slots to node-local volumes.

use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{NodeId, RequestId};
use proto::view::{VolumeList, VolumeView, WriteResult};
use server_core::state::Kind;

use super::jobs::{with_placement, write_job};
use super::resolve::{self, Target};
use super::{Caller, Capability};
use crate::api::views;
use crate::cluster::Cluster;

/// Lists volume bindings by job and slot. An empty namespace means all that the caller may access.
///
/// # Errors
/// `forbidden` without the `read` capability or access to the namespace.
pub fn list_volumes(cluster: &Cluster, caller: &Caller, namespace: &str) -> Result<VolumeList, Error> {
    caller.require(Capability::Read)?;
    let only = if namespace.is_empty() { None } else { Some(caller.namespace(namespace)?) };
    let mut list = views::volume_list(&cluster.snapshot());
    let is_requested = |volume: &VolumeView| only.as_ref().is_none_or(|only| *only == volume.namespace);
    list.items.retain(|volume| is_requested(volume) && caller.can_access(&volume.namespace));
    Ok(list)
}

/// Drops the volume bindings of a job or one of its allocations, so that waiting slots can be placed on any
/// node without their data. `target` is a namespace and a name. Running allocations keep their bindings, and
/// no data is deleted.
///
/// # Errors
/// `forbidden`, the lookup errors of [`super::why`], `refused` if all bindings are in use, or an error of
/// [`Cluster::write`].
pub async fn release_volume(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    target: (&str, &str),
) -> Result<WriteResult, Error> {
    rebind(cluster, caller, request, target, None).await
}

/// Binds the slots of a job, or of one allocation, to the node to which an operator has moved their data. No
/// data is copied.
///
/// # Errors
/// As for [`release_volume`], or `not_found` for an unknown node.
pub async fn move_volume(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    target: (&str, &str),
    node: &str,
) -> Result<WriteResult, Error> {
    let to = resolve::node(&cluster.snapshot(), node)?.identity.id;
    rebind(cluster, caller, request, target, Some(to)).await
}

async fn rebind(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    (namespace, text): (&str, &str),
    to: Option<NodeId>,
) -> Result<WriteResult, Error> {
    caller.require(Capability::Submit)?;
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
    let kind = Kind::RebindVolume { key: key.clone(), group, index, to };
    let result = write_job(cluster, caller, request, &key, kind).await?;
    Ok(with_placement(cluster, &key, result).await)
}
