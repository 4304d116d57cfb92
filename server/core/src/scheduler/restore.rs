//! Plans a restore: its node, and the volumes that it replaces.

use std::collections::BTreeMap;

use proto::error::Error;
use proto::ids::{JobKey, NodeId};
use proto::model::{Volume, VolumeSource, is_anonymous_volume_name};
use proto::time::Timestamp;

use super::transfer::{check_target, choose_target, plan_transfer};
use crate::state::volumes::{BoundVolume, Phase, Restore, Source, Transfer};
use crate::state::{JobRecord, State};

/// See [`proto::api::jobs::RestoreVolume`].
#[derive(Clone, Debug, Default)]
pub struct RestoreRequest {
    pub id: u64,
    pub target: String,
    pub node: Option<NodeId>,
    pub job: Option<JobKey>,
    pub parameters: BTreeMap<String, String>,
    pub old_copy: Option<String>,
    pub allow_empty: bool,
}

/// Returns a new restore, or the one in progress if it is the same. The message of a new one says what it will do.
///
/// # Errors
/// `invalid` or `not_found` if the source does not fit the target, and `refused` for any other obstacle.
pub fn plan_restore(
    state: &State,
    record: &JobRecord,
    request: &RestoreRequest,
    now: Timestamp,
) -> Result<Transfer, Error> {
    let mut filled = state.volumes_of(record, &request.target)?;
    let mut node = request.node;
    let source = match (&request.job, &request.old_copy) {
        (Some(key), None) => {
            filled = restored_by(state, key, record, &request.target)?;
            Source::Job { key: key.clone(), parameters: request.parameters.clone() }
        }
        (None, Some(name)) if request.parameters.is_empty() => {
            let (place, tag) = find_old_copy(state, record, name, node, &mut filled)?;
            node = Some(place);
            Source::OldCopy(tag)
        }
        (None, None) if request.parameters.is_empty() => Source::Manual,
        _ => return Err(Error::invalid("a restore needs either a job with its parameters, or an old copy")),
    };

    if !matches!(source, Source::Job { .. }) {
        check_unreplicated(record, &filled)?;
    }

    let mut transfer = plan_transfer(state, record, &filled, (request.id, Phase::Emptying))?;
    if let Some(active) = record.active_transfer()
        && active.restore.as_ref().is_some_and(|restore| restore.source == source)
        && active.slots == transfer.slots
        && node.is_none_or(|node| node == active.to)
    {
        return Ok(active.clone());
    }
    record.reject_if_transferring().map_or(Ok(()), Err)?;

    transfer.to = match node {
        Some(node) => node,
        None if state.nodes.is_up(transfer.from) => transfer.from,
        None => choose_target(state, record, &transfer)?,
    };
    check_node(state, record, &transfer, &source)?;

    // The tag is the time in the basic format of ISO 8601, which tells the user the age of an old copy.
    let time: String = now.to_string().chars().filter(char::is_ascii_alphanumeric).take(15).collect();
    let restore = Restore {
        volumes: replaced_volumes(
            record,
            &transfer,
            &filled,
            request.allow_empty || source == Source::Manual,
        )?,
        tag: format!("{time}Z-{:04x}", request.id & 0xffff),
        allow_empty: request.allow_empty,
        starts_job: record.stopped && source != Source::Manual,
        source,
        run: None,
        failure: String::new(),
    };
    transfer.message = describe(state, record, &transfer, &restore);
    let empty = unfilled(&restore.volumes, &filled);
    if !empty.is_empty() {
        transfer.message += &format!(", but leaves {empty} empty");
    }
    transfer.restore = Some(Box::new(restore));

    state.check_restore(record, &transfer)?;
    Ok(transfer)
}

/// Returns the volumes that a job restores. All of them must belong to `target`.
fn restored_by(
    state: &State,
    job: &JobKey,
    owner: &JobRecord,
    target: &str,
) -> Result<Vec<BoundVolume>, Error> {
    let record = state.jobs.get(job).ok_or_else(|| Error::not_found(format!("job `{job}` not found")))?;
    let mismatch = || {
        let hint =
            format!("give it `volumes: {{data: {{of: {target}, restore: true}}}}`, and mount that volume");
        Error::invalid(format!("job `{job}` must restore a volume of `{target}`, and no other")).hint(hint)
    };

    let mut restored = Vec::new();
    for spec in record.current().job.groups.values() {
        for borrowed in state.borrowed_volumes(&job.namespace, spec) {
            let (name, other, found) = borrowed.map_err(|error| {
                error.hint(format!("write `of: {target}` in job `{job}`, and `volume` if that has several"))
            })?;
            if matches!(spec.volumes[name].source, VolumeSource::Of { restore: true, .. }) {
                if other.key != owner.key || !found.belongs_to(&owner.key.name, target) {
                    return Err(mismatch());
                }
                restored.push(found);
            }
        }
    }
    if restored.is_empty() { Err(mismatch()) } else { Ok(restored) }
}

/// Returns the node and the tag of an old copy, and reduces `selected` to its volume.
fn find_old_copy(
    state: &State,
    record: &JobRecord,
    name: &str,
    node: Option<NodeId>,
    selected: &mut Vec<BoundVolume>,
) -> Result<(NodeId, String), Error> {
    let missing = || {
        let place = node.map(|node| format!(" on {}", state.node_name(node))).unwrap_or_default();
        Error::not_found(format!("job `{}` has no old copy {name}{place}", record.key))
            .hint("run `minijob volume list`")
    };
    let mut copies =
        state.volumes.all_unbound().filter(|(other, _, copy)| *other == name && copy.job == *record.key);
    let (_, place, copy) =
        copies.find(|(_, place, _)| node.is_none_or(|node| node == *place)).ok_or_else(missing)?;

    selected.retain(|bound| bound.volume.source == copy.volume.source);
    Ok((place, copy.tag.clone().ok_or_else(missing)?))
}

/// Checks that the volumes can be filled from an old copy or a tar file.
///
/// # Errors
/// `refused` for one of several replicas. Only a restore job can make the other replicas follow the new data.
pub fn check_unreplicated(record: &JobRecord, filled: &[BoundVolume]) -> Result<(), Error> {
    let mut groups = filled.iter().filter_map(|bound| record.spec(&bound.slot.0));
    if !groups.any(|spec| spec.primary.is_some() && spec.count > 1) {
        return Ok(());
    }

    let message = format!("job `{}` is replicated, so its primary would overwrite this data", record.key);
    let hint = format!(
        "load the data through the primary, or run `minijob volume restore {} --from FILE`",
        record.key
    );
    Err(Error::refused(message).hint(hint))
}

fn check_node(state: &State, record: &JobRecord, transfer: &Transfer, source: &Source) -> Result<(), Error> {
    let name = state.node_name(transfer.to);
    if !state.nodes.is_up(transfer.to) {
        return Err(Error::refused(format!("node {name} is down")).hint("name another node, or none"));
    }
    if *source != Source::Manual && state.nodes.get(&transfer.to).is_some_and(|node| !node.is_schedulable()) {
        let message = format!("node {name} is cordoned, so no task could start on the volumes");
        return Err(
            Error::refused(message).hint(format!("run `minijob node uncordon {name}`, or name another node"))
        );
    }
    check_target(state, record, transfer)
}

/// On the same node, only the volumes that will be filled are replaced. On another one, all begin empty.
fn replaced_volumes(
    record: &JobRecord,
    transfer: &Transfer,
    filled: &[BoundVolume],
    allow_empty: bool,
) -> Result<Vec<Volume>, Error> {
    if transfer.from == transfer.to {
        let mut volumes: Vec<Volume> = filled.iter().map(|bound| bound.volume.clone()).collect();
        volumes.sort_by_key(|volume| std::path::PathBuf::from(volume.source.name()));
        volumes.dedup_by(|inner, outer| inner.source.overlaps(&outer.source));
        return Ok(volumes);
    }

    let empty = unfilled(&transfer.volumes, filled);
    if !allow_empty && !empty.is_empty() {
        let message = format!("{empty} would be empty on the new node");
        return Err(
            Error::refused(message).hint("restore all volumes in the same job, or pass `--allow-empty`")
        );
    }

    for volume in &transfer.volumes {
        let name = volume.source.name();
        let mut declared = record.current().job.groups.values().flat_map(|spec| spec.volumes.values());
        if !declared.any(|other| other == volume) && !is_anonymous_volume_name(name) {
            let message = format!("only the previous node knows where the adopted volume {name} is mounted");
            return Err(
                Error::refused(message).hint("add a Docker volume with that name and its mount to the job")
            );
        }
    }

    // An old copy fills the first volume.
    let mut volumes = transfer.volumes.clone();
    volumes.sort_by_key(|volume| !is_filled(volume, filled));
    Ok(volumes)
}

fn is_filled(volume: &Volume, filled: &[BoundVolume]) -> bool {
    filled.iter().any(|bound| bound.volume.source.overlaps(&volume.source))
}

/// Lists the volumes that the restore leaves empty.
fn unfilled(volumes: &[Volume], filled: &[BoundVolume]) -> String {
    let empty = volumes.iter().filter(|volume| !is_filled(volume, filled));
    Vec::from_iter(empty.map(|volume| volume.source.name())).join(", ")
}

fn describe(state: &State, record: &JobRecord, transfer: &Transfer, restore: &Restore) -> String {
    let [from, to] = [transfer.from, transfer.to].map(|node| state.node_name(node));
    let names = Vec::from_iter(restore.volumes.iter().map(|volume| volume.source.name())).join(", ");
    let source = match &restore.source {
        Source::Manual => String::new(),
        Source::Job { key, .. } => format!(" with job `{key}`"),
        Source::OldCopy(tag) => format!(" from the old copy {tag}"),
    };

    let users =
        Vec::from_iter(state.allocs_in_transfer(record, transfer).iter().map(|(alloc, _)| alloc.name()));
    let stop = if users.is_empty() { String::new() } else { format!("stops {}, ", users.join(", ")) };
    format!("the restore {stop}keeps the data on {from} as an old copy, and fills {names} on {to}{source}")
}
