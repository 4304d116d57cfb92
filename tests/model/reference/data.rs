//! Data that is on one node: its slot begins there and nowhere else.

use proto::ids::NodeId;
use proto::model::{Group, VolumeSource};
use server_core::state::JobRecord;

/// Returns whether a group leaves data on its nodes: what its tasks may write to and is not shared, or what an engine keeps.
pub fn stays(spec: &Group) -> bool {
    let mounts: Vec<_> = spec.tasks.values().flat_map(|task| &task.mounts).collect();
    let mut volumes = spec.volumes.iter().filter(|(_, volume)| !volume.shared);
    let has_data = volumes.any(|(name, volume)| match volume.source {
        VolumeSource::Docker(_) => true,
        _ => !volume.read_only && mounts.iter().any(|mount| mount.volume == *name && !mount.read_only),
    });
    has_data && !spec.kind.is_per_node()
}

/// Returns the node that has the data of a slot.
pub fn node_of(record: &JobRecord, group: &str, index: u32) -> Option<NodeId> {
    let has = record.homes.iter().find(|(name, slot, _)| *name == group && *slot == index);
    has.map(|(_, _, node)| node).filter(|_| stays(&record.current().job.groups[group]))
}
