//! The causes for groups whose allocations cannot be placed, are lost, or are not healthy yet.

use std::collections::BTreeMap;

use proto::model::AlertKind;
use proto::text::count;
use proto::time::Timestamp;
use proto::view::Health;

use super::drain::blocked_move;
use super::{GroupCounts, JobProblem, RescheduleInfo, failing_check, waiting};
use crate::state::{Alloc, JobRecord, State, UnknownAlloc};

pub(super) fn waits<'s>(
    state: &'s State,
    record: &'s JobRecord,
    counts_by_group: &'s BTreeMap<&str, GroupCounts>,
) -> impl Iterator<Item = JobProblem> + 's {
    // A new version that waits is no outage while the old one runs. The deployment reports it.
    let deployment = &record.current().deployment;
    let is_only_deployment = move |name: &str| {
        let is_full = |counts: &GroupCounts| counts.healthy >= counts.desired;
        deployment.groups.contains_key(name)
            && !deployment.is_successful()
            && (counts_by_group.get(name).is_some_and(is_full)
                || record.spec(name).is_some_and(|spec| spec.kind.is_batch()))
    };
    let is_short = move |name: &str| !is_only_deployment(name) && blocked_move(state, record, name).is_none();
    let waiting = record.groups.iter().filter(move |(name, _)| is_short(name)).filter_map(|(name, group)| {
        let since = group.wait.as_ref()?.since;
        let waits = RescheduleInfo::new(state, record, name)?.waiting().filter(|it| !it.is_for_own_group)?;
        Some((name, waits, since))
    });
    waiting.map(|(name, waits, since)| {
        let text = match waits.count as usize {
            0 => format!("{name} has no node to run on: {}", waits.message),
            number => {
                format!("{} of {name} cannot be placed: {}", count(number, "allocation"), waits.message)
            }
        };
        let id = format!("v{} {name}", record.current().version);
        let cause = JobProblem::new(Health::Waiting, Some(since), text);
        JobProblem { kind: AlertKind::Unplaceable, id, group: name.clone(), ..cause }
    })
}

/// Returns a cause for each slot that must have one copy, but runs beside an unknown one. That happens if the node of
/// the unknown copy reports long after a restore.
pub(super) fn doubled_slots(state: &State, record: &JobRecord, now: Timestamp) -> Vec<JobProblem> {
    let mut causes = Vec::new();
    if state.nodes.with_orphans().next().is_none() {
        return causes;
    }
    let is_reported = |alloc: &Alloc| state.nodes.get(&alloc.node).is_some_and(|it| !state.awaits_report(it));
    for alloc in state.live_allocs(record).filter(|it| it.is_active() && it.is_occupant() && is_reported(it))
    {
        let mut rivals = state.unknown_rivals(record, &alloc.group, Some(alloc.node), now);
        let is_double = |UnknownAlloc { origin, node, .. }: &UnknownAlloc| {
            (&origin.job, &*origin.group, origin.index) == (&*alloc.job, &*alloc.group, alloc.index)
                && node.is_up()
        };
        let Some(rival) = rivals.find(is_double) else { continue };
        let (key, own, other) = (&record.key, state.node_name(alloc.node), &rival.node.identity.name);
        let text = format!("{} runs twice: on {own}, and as an unknown allocation on {other}", alloc.name());
        let next = format!(
            "; to keep the copy on {own}, run `minijob node stop-unknown {other} --job {key}`; to keep the data on \
             {other}, run `minijob stop {key} --wait` and `minijob volume move {key} {other} --no-copy`, and submit its job file"
        );
        let cause = JobProblem::new(Health::Failing, None, text).of(alloc, None, "runs twice");
        causes.push(JobProblem { kind: AlertKind::ForeignWriter, next, ..cause });
    }
    causes
}

/// Returns one pending cause for each group that is not yet healthy or complete, even if the group has other
/// problems.
pub(super) fn pending_causes(
    state: &State,
    record: &JobRecord,
    counts_by_group: &BTreeMap<&str, GroupCounts>,
) -> Vec<JobProblem> {
    let unsettled = counts_by_group.iter().filter(|(name, counts)| !counts.is_serving(record, name));
    unsettled.map(|(name, counts)| pending_cause(state, record, name, counts)).collect()
}

fn pending_cause(state: &State, record: &JobRecord, group: &str, counts: &GroupCounts) -> JobProblem {
    let of_group = state.live_allocs(record).filter(|alloc| *alloc.group == *group && alloc.is_occupant());
    let of_group: Vec<&Alloc> = of_group.filter(|alloc| !is_past_loss(state, record, alloc)).collect();
    let starting = counts.current - counts.current_healthy;
    let active = of_group.iter().filter(|alloc| alloc.is_active());
    let older = active.clone().filter(|alloc| !record.current().has_spec_of(alloc)).count();
    let lost: Vec<&&Alloc> = of_group.iter().filter(|alloc| alloc.lost).collect();
    let unplaced =
        (counts.desired.saturating_sub(counts.complete + counts.current) as usize).saturating_sub(older);
    let mut parts = Vec::new();
    if unplaced > 0 {
        parts.push(format!("{unplaced} of {} not placed yet", counts.desired));
    }
    if starting > 0 {
        parts.push(format!("{starting} of {} not healthy yet", counts.desired));
    }
    if older > 0 {
        parts.push(format!("{older} on an older version"));
    }
    if let Some(alloc) = lost.first() {
        parts.push(format!("{} lost with node {}", lost.len(), state.node_name(alloc.node)));
    }
    let resuming = of_group.iter().flat_map(|alloc| alloc.tasks.iter()).filter(|task| task.is_resuming());
    let mut reasons = resuming.filter_map(|task| Some(&task.last_exit.as_ref()?.reason));
    parts.extend(reasons.find(|reason| reason.is_interruption()).map(ToString::to_string));
    let since = of_group.iter().filter_map(|alloc| outage(state, record, alloc)).min();
    // A new task has no check output at first. Include the output once there is some.
    let why =
        active.filter(|alloc| record.current().has_spec_of(alloc)).find_map(|alloc| failing_check(alloc));
    let why = why.map_or(String::new(), |(task, check)| format!(": task {}: {}", task.name, check.message));
    let wait =
        record.group(group).and_then(|it| it.wait.as_ref()).map(|it| waiting(state, record, group, it));
    parts.extend(wait.filter(|wait| wait.is_for_own_group).map(|wait| wait.message));
    let text = format!("{group}: {}{why}", parts.join(", "));
    let (kind, id) = (AlertKind::StartOverdue, format!("v{} {group}", record.current().version));
    JobProblem { kind, id, group: group.to_owned(), ..JobProblem::new(Health::Pending, since, text) }
}

/// Returns when the outage of an allocation's slot began, if the slot was lost or failed and is not healthy
/// again.
fn outage(state: &State, record: &JobRecord, alloc: &Alloc) -> Option<Timestamp> {
    if alloc.lost {
        return alloc.lost_at;
    }
    if !alloc.is_active() || has_recovered(alloc) {
        return None;
    }
    let before = alloc.previous.and_then(|id| state.allocs.get(id));
    let lost_at = before.filter(|before| before.lost).and_then(|before| before.lost_at);
    let failing = || record.exit_series(alloc.id, None).map(|series| series.since);
    lost_at.or_else(|| (alloc.replacements > 0).then(failing).flatten())
}

/// Returns whether an allocation is healthy or has been, which ends the outage of its predecessor.
fn has_recovered(alloc: &Alloc) -> bool {
    alloc.healthy || alloc.awaited_since > alloc.created_at
}

/// Returns whether an allocation is lost but no longer the reason why its slot does not serve.
pub(crate) fn is_past_loss(state: &State, record: &JobRecord, alloc: &Alloc) -> bool {
    if !alloc.lost {
        return false;
    }
    let (group, index) = (&*alloc.group, alloc.index);
    if let Some(occupant) = state.occupant(record, group, index) {
        return occupant.previous != Some(alloc.id) || has_recovered(occupant);
    }
    let mut newer = record.terminal.range(alloc.id..).filter_map(|id| state.allocs.get(*id));
    record.lost_of(group, index) != Some(alloc.id)
        || !record.has_slot(group, index)
        || newer.any(|other| other.is_occupant() && (&*other.group, other.index) == (group, index))
}
