//! Keeps slots away from volumes that are being transferred, and makes a slot follow the volumes that it mounts with `of`.

use proto::model::{Desired, StopReason};

use super::GroupDiff;
use crate::state::volumes::Access;
use crate::state::{Alloc, JobRecord, PlanStop, State};

pub(super) fn restrict(state: &State, record: &JobRecord, live: &[&Alloc], diffs: &mut [GroupDiff]) {
    for diff in diffs {
        let Some(spec) = record.current().job.groups.get(&diff.group) else { continue };
        if record.active_transfer().is_none() && spec.volumes.values().all(|it| it.source.owner().is_none()) {
            continue;
        }
        for slot in std::mem::take(&mut diff.place) {
            let fallback =
                slot.fallback.and_then(|version| record.version(version)?.job.groups.get(&diff.group));
            match state.volume_access(record, &diff.group, fallback.unwrap_or(spec), slot.index) {
                Access::Anywhere => diff.place.push(slot),
                Access::On(node) => diff.place.push(slot.bound_to(node)),
                Access::Wait(reason) | Access::Stop(reason) => {
                    (diff.blocked, diff.node_wait) = (diff.blocked + 1, reason)
                }
            }
        }
        let running = live.iter().filter(|it| it.desired == Desired::Run && !it.lost);
        for alloc in running.filter(|it| *it.group == diff.group) {
            let spec = record.spec_of(alloc).unwrap_or(spec);
            let must_stop = match state.volume_access(record, &diff.group, spec, alloc.index) {
                Access::Stop(_) => true,
                Access::On(node) => node != alloc.node,
                Access::Anywhere | Access::Wait(_) => false,
            };
            if must_stop && diff.stop.iter().all(|stop| stop.alloc != alloc.id) {
                diff.stop.push(PlanStop { alloc: alloc.id, reason: StopReason::VolumeTransfer });
            }
        }
    }
}
