//! Lists, releases and moves the bindings of slots to node-local volumes.

use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{NodeId, RequestId};
use proto::view::{VolumeList, VolumeView, Written};
use server_core::state::Kind;

use super::jobs::{with_placement, write_job};
use super::resolve::{self, Target};
use super::{Caller, Capability};
use crate::api::views;
use crate::cluster::Cluster;

/// Lists the data that is on one node alone, by job and slot: of one namespace, or of all that the caller may see.
///
/// # Errors
/// Forbidden.
pub fn list_volumes(cluster: &Cluster, caller: &Caller, namespace: &str) -> Result<VolumeList, Error> {
    caller.need(Capability::Read)?;
    let only = if namespace.is_empty() { None } else { Some(caller.namespace(namespace)?) };
    let mut list = views::volume_list(&cluster.snapshot());
    let is_asked = |volume: &VolumeView| only.as_ref().is_none_or(|only| *only == volume.namespace);
    list.items.retain(|volume| is_asked(volume) && caller.sees(&volume.namespace));
    Ok(list)
}

/// Gives up the data that a job has on its nodes, or one allocation of it, by its namespace and what names it: what waits for that may begin
/// anywhere, without it. What runs keeps its data, and what is on a node stays there. Nothing changes where nothing waits for data.
///
/// # Errors
/// Forbidden; as [`super::why`]; refused when all of it is in use; and those of [`Cluster::write`].
pub async fn forget_volume(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    whose: (&str, &str),
) -> Result<Written, Error> {
    settle(cluster, caller, request, whose, None).await
}

/// Says that the data of a job, or of one allocation of it, is on another node by now: what waits for it begins there. Nothing is copied.
///
/// # Errors
/// As [`forget_volume`], and not found for an unknown node.
pub async fn move_volume(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    whose: (&str, &str),
    node: &str,
) -> Result<Written, Error> {
    let to = resolve::node(&cluster.snapshot(), node)?.identity.id;
    settle(cluster, caller, request, whose, Some(to)).await
}

async fn settle(
    cluster: &Cluster,
    caller: &Caller,
    request: RequestId,
    (namespace, text): (&str, &str),
    to: Option<NodeId>,
) -> Result<Written, Error> {
    caller.need(Capability::Submit)?;
    let (key, group, index) = {
        let state = cluster.snapshot();
        match resolve::target(&state, caller, namespace, text)? {
            Target::Job(key) => (key, None, None),
            Target::Slot(key, group, index) => (key, Some(group), Some(index)),
            Target::Alloc(id) => {
                let alloc = state.allocs.get(id);
                let alloc = alloc.ok_or_else(|| Error::new(ErrorKind::NotFound, "it is gone"))?;
                (alloc.job.as_ref().clone(), Some(alloc.group.to_string()), Some(alloc.index))
            }
        }
    };
    let kind = Kind::MoveData { key: key.clone(), group, index, to };
    let written = write_job(cluster, caller, request, &key, kind).await?;
    Ok(with_placement(cluster, &key, written).await)
}
