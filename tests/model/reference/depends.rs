//! Dependency conditions, and the slots that are exempt from them.

use std::collections::BTreeSet;

use proto::ids::JobKey;
use proto::model::{AllocState, Condition, Dependency};
use server_core::state::{JobRecord, State};

use super::present;

/// Returns whether every dependency of a group is met.
pub fn are_met(state: &State, record: &JobRecord, group: &str) -> bool {
    record.current().job.groups[group].depends_on.iter().all(|one| is_met(state, record, one))
}

fn is_met(state: &State, record: &JobRecord, dependency: &Dependency) -> bool {
    let key = dependency.job.as_ref().map(|name| JobKey::new(record.key.namespace.clone(), name.clone()));
    let other = match &key {
        None => Some(record),
        Some(key) => state.jobs.get(key).map(|other| &**other),
    };
    let Some(other) = other else { return false };
    let groups = other.current().job.groups.iter();
    let named = groups.filter(|(name, _)| dependency.group.as_ref().is_none_or(|named| named == *name));
    let desired: Vec<&String> = named.filter(|(_, group)| group.count > 0).map(|(name, _)| name).collect();
    let all = desired.iter().all(|name| meets_condition(state, other, name, dependency));
    let is_stopped = other.stopped && dependency.condition != Condition::Completed;
    (key.is_none() || !desired.is_empty()) && all && !is_stopped
}

/// Returns whether every slot of the group meets the condition at the current spec version.
fn meets_condition(state: &State, record: &JobRecord, group: &str, dependency: &Dependency) -> bool {
    let done: BTreeSet<u32> =
        record.group(group).map(|memory| memory.done.iter().copied().collect()).unwrap_or_default();
    let occupants = present(state, record, group).filter(|alloc| alloc.is_active() && alloc.is_occupant());
    let current = occupants.filter(|alloc| record.current().has_spec_of(alloc));
    let ready = current.filter(|alloc| match dependency.condition {
        Condition::Started => alloc.state == AllocState::Running,
        Condition::Healthy => {
            alloc.healthy
                || (alloc.passing_since.is_some() && alloc.tasks.iter().all(|it| it.health.is_some()))
        }
        Condition::Completed => false,
    });
    let failed = record.group(group).into_iter().flat_map(|memory| memory.failed.values());
    let crashed = failed.filter(|slot| state.allocs.get(slot.last).is_some_and(|alloc| alloc.has_started()));
    let crashed = if dependency.condition == Condition::Started { crashed.count() } else { 0 };
    ready.count() + done.len() + crashed >= record.current().job.groups[group].count as usize
}

/// Returns whether a slot has run before: it failed, was restarted by an operator, or was lost with its node.
pub fn has_run_before(state: &State, record: &JobRecord, group: &str, index: u32) -> bool {
    let memory = record.group(group);
    let spec_version = record.current().spec_version[group];
    let was_lost = state.allocs.iter().any(|(_, alloc)| {
        let is_slot = *alloc.job == *record.key && *alloc.group == *group && alloc.index == index;
        is_slot && alloc.lost && alloc.spec_version == spec_version
    });
    let is_remembered = |memory: &server_core::state::GroupState| {
        memory.failed.contains_key(&index) || memory.restarts.contains_key(&index)
    };
    was_lost || memory.is_some_and(is_remembered)
}
