//! Plans a transfer of volumes: which slots and volumes take part, and whether they can go to another node.

use std::collections::BTreeSet;
use std::path::Path;

use proto::error::Error;
use proto::ids::NodeId;
use proto::model::Volume;
use proto::names::alloc_name;

use super::capacity::ProposedCapacity;
use super::colocation::whole_job;
use super::explain::volumes::describe_misfit;
use super::filter::Request;
use super::filter::cache::FeasibilityCache;
use crate::state::volumes::{BoundVolume, Phase, Slot, Transfer};
use crate::state::{JobRecord, MoveCause, State};

/// Returns a transfer of the `selected` volumes that stays on their node. It includes the slots that share a volume or a
/// pin with them, and all slots of a colocated job.
///
/// # Errors
/// `invalid` if the selection has independent slots.
pub fn plan_transfer(
    state: &State,
    record: &JobRecord,
    selected: &[BoundVolume],
    (id, phase): (u64, Phase),
) -> Result<Transfer, Error> {
    let first = selected.first().ok_or_else(|| Error::not_found("the job has no local volumes"))?;
    let (job, from) = (&record.current().job, first.node);
    let is_tied = |one: &BoundVolume, other: &BoundVolume| {
        let is_pinned = job.groups[&one.slot.0].placement.node.is_some() && one.slot.0 == other.slot.0;
        job.colocate
            || is_pinned
            || one.slot == other.slot
            || one.volume.source.overlaps(&other.volume.source)
    };
    let (mut included, mut rest) = (vec![first.clone()], state.bound_volumes(record));
    while let Some(next) =
        rest.iter().position(|it| it.node == from && included.iter().any(|one| is_tied(one, it)))
    {
        included.push(rest.remove(next));
    }
    let mut slots: BTreeSet<Slot> = included.iter().map(|it| it.slot.clone()).collect();
    if let Some(other) = selected.iter().find(|it| !slots.contains(&it.slot)) {
        let [one, other] = [first, other].map(|it| alloc_name(&job.key.name, &it.slot.0, it.slot.1));
        let message = format!("`{}` has several slots with volumes", job.key);
        return Err(Error::invalid(message).hint(format!("name one, such as {one} or {other}")));
    }
    let mut volumes: Vec<Volume> = included.into_iter().map(|it| it.volume).collect();
    for (name, spec) in job.groups.iter().filter(|(_, spec)| job.colocate && !spec.kind.is_per_node()) {
        let filled = record.filled.get(name.as_str()).into_iter().flat_map(|slots| slots.keys().copied());
        slots.extend((0..spec.count.max(1)).chain(filled).map(|index| (name.clone(), index)));
        volumes.extend(spec.data_volumes().cloned());
    }
    // A path sorts directly before the paths that it contains.
    volumes.sort_by_key(|it| (it.is_docker(), Path::new(it.source.name()).to_owned()));
    volumes.dedup_by(|inner, outer| inner.source.overlaps(&outer.source));
    let (version, (message, writers)) = (record.current().version, Default::default());
    Ok(Transfer { id, version, slots, volumes, from, to: from, phase, message, writers, restore: None })
}

/// Checks that the slots can run on `transfer.to`, and that no other slot uses the volumes on either node.
///
/// # Errors
/// `refused`, with the first obstacle.
pub fn check_target(state: &State, record: &JobRecord, transfer: &Transfer) -> Result<(), Error> {
    let (key, to) = (&*record.key, state.node_name(transfer.to));
    for node in [transfer.from, transfer.to] {
        for Volume { source, .. } in &transfer.volumes {
            let mut users = state.users_of(node, source).into_iter();
            let other = users.find(|(job, slot)| job != key || !transfer.slots.contains(slot));
            let Some((job, (group, index))) = other else { continue };
            let user = match job.namespace == key.namespace {
                true => alloc_name(&job.name, &group, index),
                false => "a job in another namespace".to_owned(),
            };
            let message = format!("{user} also uses {} on {}", source.name(), state.node_name(node));
            let hint = match node == transfer.from {
                true => format!("a job that mounts the volume with `of: {}` follows it", key.name),
                false if job.namespace != key.namespace => {
                    "choose another node, or grant the path to only one namespace in `allow_paths`".to_owned()
                }
                false => "choose another node".to_owned(),
            };
            return Err(Error::refused(message).hint(hint));
        }
    }
    let (mut after, mut moved, cache) = (state.clone(), record.clone(), &mut FeasibilityCache::default());
    after.volumes = Default::default();
    moved.move_pins(&transfer.slots, transfer.from, &state.node_name(transfer.from), &to);
    let capacity = ProposedCapacity::new(&after);
    for (group, _) in transfer.slots.iter().filter(|_| transfer.from != transfer.to) {
        let request = match record.current().job.colocate {
            true => whole_job(&after, &moved, (group, MoveCause::Volumes), cache),
            false => Request::new(&after, &moved, group, cache),
        };
        let misfit = request.and_then(|request| describe_misfit(&request, &capacity, transfer.to));
        if let Some(which) = misfit {
            let error = Error::refused(format!("`{key}` cannot run on {which}"));
            return Err(error.hint(format!("run `minijob node status {to}`")));
        }
    }
    Ok(())
}

/// Returns the suitable node with the fewest allocations. A node with an unbound copy of the volumes comes last.
///
/// # Errors
/// `refused` with the obstacle on each node.
pub fn choose_target(state: &State, record: &JobRecord, transfer: &Transfer) -> Result<NodeId, Error> {
    let has_copy = |node| {
        let mut names = transfer.volumes.iter().map(|it| it.source.name().to_owned());
        names.any(|name| state.volumes.unbound(&name, node).is_some())
    };
    let mut nodes: Vec<_> = state.nodes.iter().filter(|(id, _)| **id != transfer.from).collect();
    nodes.retain(|(id, _)| state.volumes.evacuation(**id).is_none());
    nodes.sort_by_key(|(id, node)| (has_copy(**id), node.alloc_count));
    let mut error = Error::refused(format!("no other node can take the volumes of `{}`", record.key));
    for (to, _) in nodes {
        match check_target(state, record, &Transfer { to: *to, ..transfer.clone() }) {
            Ok(()) => return Ok(*to),
            Err(obstacle) => error.details.push(obstacle.message),
        }
    }
    error.details.dedup();
    Err(error)
}
