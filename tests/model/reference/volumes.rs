//! Volume bindings: a slot with node-local data starts only on that node.

use proto::ids::{JobVersion, NodeId};
use proto::model::{Group, VolumeSource};
use server_core::state::{JobRecord, State};

/// Returns whether a group keeps data on its nodes, in an unshared Docker volume or an unshared writable
/// mount.
pub fn has_local_data(spec: &Group) -> bool {
    let mounts: Vec<_> = spec.tasks.values().flat_map(|task| &task.mounts).collect();
    let mut volumes = spec.volumes.iter().filter(|(_, volume)| !volume.shared);
    let has_data = volumes.any(|(name, volume)| match volume.source {
        VolumeSource::Docker(_) => true,
        _ => !volume.read_only && mounts.iter().any(|mount| mount.volume == *name && !mount.read_only),
    });
    has_data && !spec.kind.is_per_node()
}

/// Returns the node that a slot is bound to if it runs `version`.
pub fn node_of(record: &JobRecord, group: &str, index: u32, version: JobVersion) -> Option<NodeId> {
    let allocs = record.volumes.iter().find(|(name, slot, _)| *name == group && *slot == index);
    allocs
        .map(|(_, _, node)| node)
        .filter(|_| has_local_data(&record.version(version).unwrap().job.groups[group]))
}

/// Returns whether `group` has taken over a volume to which a removed group still writes, on `node` or on any node.
pub fn awaits_removed_writer(state: &State, record: &JobRecord, group: &str, node: Option<NodeId>) -> bool {
    let groups = &record.current().job.groups;
    let live = record.live.iter().map(|id| state.allocs.get(*id).unwrap());
    let mut removed = live.filter(|alloc| alloc.holds_resources && !groups.contains_key(&*alloc.group));
    removed.any(|alloc| {
        let before = &record.version(alloc.version).unwrap().job.groups;
        let wrote = |name: &str, source| before.get(name).is_some_and(|spec| spec.writes_to(source));
        let mut volumes = groups[group].exclusive_volumes();
        node.is_none_or(|node| node == alloc.node)
            && volumes.any(|it| wrote(&alloc.group, &it.source) && !wrote(group, &it.source))
    })
}
