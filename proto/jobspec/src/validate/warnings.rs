//! Settings that are valid, but put a job's data at risk.

use proto::fs::is_system_path;
use proto::model::{Group, Job, JobType, OnLoss, Volume};

use super::group::is_mounted;

/// Returns the warnings that `validate` and `run` print.
#[must_use]
pub fn warnings(job: &Job) -> Vec<String> {
    let mut warnings = Vec::new();
    for (group, spec) in &job.groups {
        for (name, volume) in &spec.volumes {
            if may_get_second_writer(spec, name, volume) {
                warnings.push(format!(
                    "warning: during a network partition, a second copy of group `{group}` would write to the shared \
                     volume `{name}`; set `singleton: true`, or `multi_writer: true` on the volume if that is safe"
                ));
            }
            if !is_mounted(spec, name) && !volume.shared && !volume.read_only {
                warnings.push(format!(
                    "warning: no task of group `{group}` mounts volume `{name}`, so the group can move to another node \
                     without that data; add `mounts: [{{volume: {name}, to: PATH}}]`"
                ));
            }
        }
    }
    warnings
}

/// A group with several copies has several writers anyway, and a pinned one is never replaced on another node.
fn may_get_second_writer(spec: &Group, name: &str, volume: &Volume) -> bool {
    let mut mounts = spec.tasks.values().flat_map(|task| &task.mounts);
    let is_written = !volume.read_only && mounts.any(|mount| mount.volume == name && !mount.read_only);
    let is_replaced = spec.on_loss != OnLoss::Wait && spec.placement.node.is_none() && !spec.has_local_data();

    volume.shared
        && !volume.multi_writer
        && !is_system_path(volume.source.name().as_ref())
        && is_written
        && spec.kind == JobType::Service
        && spec.count == 1
        && !spec.has_fence()
        && is_replaced
}
