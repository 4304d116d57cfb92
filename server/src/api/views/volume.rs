//! The list of node-local volume bindings.

use std::collections::BTreeSet;

use proto::ids::JobKey;
use proto::names::alloc_name;
use proto::view::{TransferPhase, TransferView, VolumeList, VolumeState, VolumeView};
use server_core::state::volumes::{BoundVolume, Phase, Transfer, Unbound};
use server_core::state::{Alloc, JobRecord, State};

/// Builds the list of all volume bindings, sorted by job and slot, followed by the unbound volumes.
#[must_use]
pub fn volume_list(state: &State, include: impl Fn(&JobKey) -> bool) -> VolumeList {
    let unbound = state.volumes.all_unbound().filter(|(.., it)| include(&it.job));
    let unbound = unbound.map(|(name, node, it)| VolumeView {
        namespace: it.job.namespace.clone(),
        name: alloc_name(&it.job.name, &it.slot.0, it.slot.1),
        node,
        node_name: state.node_name(node),
        volumes: vec![name.to_owned()],
        sizes: Default::default(),
        state: match it.reason {
            Unbound::Old | Unbound::Replaced => VolumeState::OldCopy,
            Unbound::Incomplete | Unbound::Uncertain => VolumeState::IncompleteCopy,
            Unbound::Purged => VolumeState::Purged,
        },
    });
    let jobs = state.jobs.iter().filter(|(key, _)| include(key));
    let items = jobs
        .flat_map(|(_, record)| of_job(state, record).chain(dropped(state, record)))
        .chain(unbound)
        .collect();
    VolumeList { items, next: None, revision: state.revision, warnings: Vec::new() }
}

fn dropped(state: &State, record: &JobRecord) -> Vec<VolumeView> {
    let view = |BoundVolume { slot, node, volume, .. }| VolumeView {
        namespace: record.key.namespace.clone(),
        name: alloc_name(&record.key.name, &slot.0, slot.1),
        node,
        node_name: state.node_name(node),
        volumes: vec![volume.source.name().to_owned()],
        sizes: Default::default(),
        state: VolumeState::Released,
    };
    record.dropped_volumes(&record.current().job).into_iter().map(view).collect()
}

fn of_job<'s>(state: &'s State, record: &'s JobRecord) -> impl Iterator<Item = VolumeView> + 's {
    let groups = &record.current().job.groups;
    record.volumes.iter().map(move |(group, index, node)| {
        let spec = groups.get(group);
        let is_desired = !record.stopped && record.has_slot(group, index);
        // All runs of a job use the data of slot 0.
        let of_run = || record.runs.admitted().find_map(|(slot, _)| record.occupant_of(group, slot));
        let is_idle = record.current().job.has_runs() && record.runs.in_progress().next().is_none();
        let transfer = record.active_transfer().filter(|it| it.slots.contains(&(group.to_owned(), index)));
        let phase = transfer.map(|it| it.phase);
        let failed = record.group(group).and_then(|group| state.allocs.get(group.failed.get(&index)?.last));
        let lacks_data =
            is_desired && state.occupant(record, group, index).or(failed).is_some_and(Alloc::lacks_data);
        let status = match record.occupant_of(group, index).or_else(of_run) {
            _ if phase.is_some_and(Phase::is_move) => VolumeState::Moving,
            _ if phase.is_some_and(Phase::is_restore) => VolumeState::Restoring,
            _ if phase.is_some() => VolumeState::Exporting,
            _ if lacks_data => VolumeState::Missing,
            Some(_) => VolumeState::Used,
            None if !is_desired || record.bound_node(group, index).is_none() => VolumeState::Released,
            None if is_idle => VolumeState::Idle,
            None => VolumeState::Pending,
        };
        let names = spec.into_iter().flat_map(|spec| spec.data_volumes());
        let names = names.map(|volume| volume.source.name().to_owned());
        VolumeView {
            namespace: record.key.namespace.clone(),
            name: alloc_name(&record.key.name, group, index),
            node,
            node_name: state.node_name(node),
            volumes: names.chain(state.needed_kept_volumes(record, group, index)).collect(),
            sizes: Default::default(),
            state: status,
        }
    })
}

#[must_use]
pub fn transfer(state: &State, job: &JobKey, transfer: &Transfer) -> TransferView {
    let [from, to] = [transfer.from, transfer.to].map(|node| state.node_name(node));
    TransferView {
        id: format!("{:016x}", transfer.id),
        from,
        to,
        volumes: transfer.volumes.iter().map(|it| it.source.name().to_owned()).collect(),
        slots: transfer.slots.iter().map(|(group, index)| alloc_name(&job.name, group, *index)).collect(),
        phase: transfer_phase(transfer.phase),
        message: transfer.message.clone(),
    }
}

fn transfer_phase(phase: Phase) -> TransferPhase {
    match phase {
        Phase::Checking => TransferPhase::Checking,
        Phase::Copying => TransferPhase::Copying,
        Phase::Waiting => TransferPhase::Waiting,
        Phase::Switching => TransferPhase::Switching,
        Phase::Exporting => TransferPhase::Exporting,
        Phase::Emptying => TransferPhase::Emptying,
        Phase::Restoring => TransferPhase::Restoring,
        Phase::Importing => TransferPhase::Importing,
        Phase::Reverting => TransferPhase::Reverting,
        Phase::Done => TransferPhase::Done,
        Phase::Failed => TransferPhase::Failed,
    }
}

/// Explains that groups do not fail over because of anonymous volumes, which the job file may not mention.
pub(super) fn failover_note(state: &State, record: &JobRecord) -> Option<String> {
    let (mut groups, mut nodes) = (BTreeSet::new(), BTreeSet::new());
    for (group, index, node) in record.volumes.iter() {
        let spec = record.spec(group);
        if spec.is_some_and(|spec| !spec.has_local_data()) && record.bound_node(group, index).is_some() {
            groups.insert(group);
            nodes.insert(node);
        }
    }
    let place = match (nodes.first()?, nodes.len()) {
        (node, 1) => state.node_name(*node),
        (_, count) => format!("{count} nodes"),
    };
    let (keeps, does) = if groups.len() == 1 { ("keeps", "does") } else { ("keep", "do") };
    Some(format!(
        "{} {keeps} data on {place} in anonymous volumes, such as an image's VOLUME, and {does} not fail over; see \
         `minijob volume list`. If the data is disposable, set `docker.ephemeral: true`, or `x-minijob: \
         {{ephemeral: true}}` in a Compose file",
        Vec::from_iter(groups).join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use proto::model::{AllocState, AllocStatus, Job, Volume, VolumeSource};
    use proto::view::VolumeState;
    use server_core::state::Kind;
    use server_core::testing::{World, batch};

    #[test]
    fn volume_is_idle_between_runs() {
        let (mut world, mut job) = (World::new(1), Job { parameters: Some([].into()), ..batch("report", 1) });
        for group in job.groups.values_mut() {
            group.volumes.insert("data".into(), Volume::new(VolumeSource::Docker("data".into())));
        }
        world.put(job.clone());
        for _ in 0..2 {
            world.apply(Kind::StartRun {
                key: job.key.clone(),
                parameters: [].into(),
                idempotency_key: None,
            });
        }
        (0..2).for_each(|_| world.settle_healthy());
        for (id, expected) in world.live("report").into_iter().zip([VolumeState::Used, VolumeState::Idle]) {
            world.report(0, AllocStatus::new(id, 1000, AllocState::Complete, Vec::new()));
            assert_eq!(super::volume_list(&world.state, |_| true).items[0].state, expected);
        }
    }
}
