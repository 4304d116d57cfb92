//! A snapshot is two encoded values: the cluster version and the [`State`] without its indexes.
//!
//! Equal states give equal bytes. The enclosing file provides the checksums.

use std::io::{Read, Write};

use proto::encoding;
use proto::ids::{AllocId, JobKey};

use super::{RecordError, check_version};
use crate::state::networking::addresses::is_valid_range;
use crate::state::{MAX_CLUSTER_VERSION, State};

/// Writes a snapshot of `state` in many small writes.
///
/// # Errors
/// Returns any error from the writer.
pub fn write_snapshot(state: &State, to: &mut dyn Write) -> std::io::Result<()> {
    encoding::write(&mut *to, &state.cluster_version)?;
    encoding::write(to, state)
}

/// Reads a snapshot in many small reads.
///
/// # Errors
/// Returns [`RecordError`] if reading fails, or if the snapshot is truncated, invalid or from a newer cluster
/// version.
pub fn read_snapshot(from: &mut dyn Read) -> Result<State, RecordError> {
    read_snapshot_up_to(from, MAX_CLUSTER_VERSION)
}

/// Reads a state as a binary would whose maximum cluster version is `supported`.
pub(super) fn read_snapshot_up_to(from: &mut dyn Read, supported: u32) -> Result<State, RecordError> {
    let cluster_version = encoding::read(&mut *from)?;
    check_version(cluster_version, supported)?;
    let mut state = State { cluster_version, ..encoding::read(from)? };
    let range = state.settings.service_range;
    if !is_valid_range(range) || !state.addresses.reindex(range) {
        return Err(RecordError::Inconsistent("the virtual addresses or their range are invalid"));
    }
    for key in state.jobs.keys().cloned().collect::<Vec<_>>() {
        index_job(&mut state, &key).map_err(RecordError::Inconsistent)?;
    }
    let allocs: Vec<AllocId> = state.allocs.iter().map(|(id, _)| id).collect();
    for id in allocs {
        index_alloc(&mut state, id).map_err(RecordError::Inconsistent)?;
    }
    Ok(state)
}

fn index_job(state: &mut State, key: &JobKey) -> Result<(), &'static str> {
    let record = state.jobs.get(key).filter(|job| !job.versions.is_empty()).ok_or("a job has no version")?;
    state.job_uids.get(key).ok_or("a job has no valid UID")?;
    state.job_indexes.dependents.replace(None, Some(&record.current().job));
    if let Some(due) = record.runs.cursor.and_then(|cursor| cursor.due()) {
        state.job_indexes.due_schedules.insert((due, key.clone()));
    }
    state.sync_job_indexes(key);
    Ok(())
}

/// Enters an allocation in the indexes of its job, its node and the state, and adds it to the node's usage.
fn index_alloc(state: &mut State, id: AllocId) -> Result<(), &'static str> {
    let alloc = state.allocs.get_mut(id).ok_or("an allocation is missing")?;
    let record = state.jobs.get_mut(&alloc.job).ok_or("the job of an allocation is missing")?;
    // Share the key, to save memory.
    alloc.job = record.key.clone();
    let list = if alloc.is_terminal() { &mut record.terminal } else { &mut record.live };
    list.insert(id);
    record.sync_slot(alloc);
    let mut node = state.nodes.get_mut(&alloc.node).ok_or("the node of an allocation is missing")?;
    node.allocs.insert(id);
    if alloc.holds_resources {
        node.add_usage(alloc.resources, &alloc.ports);
    }
    if let Some(since) = alloc.passing_since.filter(|_| !alloc.healthy && !alloc.is_terminal()) {
        state.stabilizing.insert((since, id));
    }
    Ok(())
}
