//! Finds the unmet dependencies of a group and the slots that they block.
//!
//! A dependency only orders the first start. A slot whose allocation failed, was restarted or lost its node
//! is refilled regardless of its dependencies. Otherwise one dead database would prevent the recovery of
//! every job that depends on it.

use std::collections::BTreeSet;

use proto::ids::{JobKey, JobVersion, NodeId};
use proto::model::{AllocState, Condition, Dependency, Desired, Group};

use super::system::{DesiredSlots, desired_slots};
use crate::state::{Alloc, JobRecord, State};

#[derive(Clone, Debug, PartialEq, Eq)]
struct Unmet {
    /// The message that is stored in the wait. It stays the same until the dependency is met, so the wait is
    /// recorded only once.
    message: String,
    /// The current progress, computed on request. Empty if there is nothing to count.
    progress: String,
}

/// Describes a group's unmet dependencies without their progress. Returns an empty string if all are met.
///
/// Scans the allocations of every group that it depends on.
pub(super) fn wait_message(state: &State, record: &JobRecord, group: &Group) -> String {
    // Depending on both a job and one of its groups can produce duplicate messages.
    let mut seen = BTreeSet::new();
    let messages = unmet(state, record, group).into_iter().map(|item| item.message);
    messages.filter(|it| seen.insert(it.clone())).collect::<Vec<_>>().join("; ")
}

/// Inserts the current progress of each unmet dependency into a stored wait message.
#[must_use]
pub fn with_progress(state: &State, record: &JobRecord, group: &str, message: &str) -> String {
    let Some(group) = record.spec(group) else { return message.to_owned() };
    let open = unmet(state, record, group).into_iter().filter(|item| !item.progress.is_empty());
    open.fold(message.to_owned(), |message, item| {
        message.replace(&item.message, &format!("{}: {}", item.message, item.progress))
    })
}

#[must_use]
pub fn has_unmet_dependency(state: &State, record: &JobRecord, group: &str) -> bool {
    record.spec(group).is_some_and(|group| !unmet(state, record, group).is_empty())
}

/// Returns whether one of the group's unmet dependencies names a job.
pub(super) fn awaits_other_job(state: &State, record: &JobRecord, group: &str) -> bool {
    let mut dependencies = record.spec(group).into_iter().flat_map(|group| &group.depends_on);
    dependencies.any(|dependency| {
        dependency.job.is_some() && !unmet_for_dependency(state, record, dependency).is_empty()
    })
}

/// Returns whether `group` of `job` depends on the group that `alloc` belongs to.
pub(super) fn depends_on_alloc(job: &JobKey, group: &Group, alloc: &Alloc) -> bool {
    group.depends_on.iter().any(|dependency| {
        let name = dependency.job.as_ref().unwrap_or(&job.name);
        let is_group = dependency.group.as_deref().is_none_or(|group| *group == *alloc.group);
        is_group && (&alloc.job.namespace, &alloc.job.name) == (&job.namespace, name)
    })
}

/// Returns the slots that already started this spec version and were then lost or restarted. Failed slots are
/// tracked separately.
pub(super) fn started_slots(
    state: &State,
    record: &JobRecord,
    group: &str,
    spec_version: JobVersion,
) -> BTreeSet<u32> {
    let all = state.all_allocs(record);
    let lost = all.filter(|alloc| alloc.lost && alloc.spec_version == spec_version && *alloc.group == *group);
    // A colocated job that has moved starts in order again.
    let is_left_behind = |alloc: &Alloc| {
        record.has_moved_from(alloc) || (record.is_colocated(alloc) && alloc.desired != Desired::Run)
    };
    let lost = lost.filter(|alloc| !is_left_behind(alloc));
    let mut started: BTreeSet<u32> = lost.map(|alloc| alloc.index).collect();
    started.extend(record.group(group).into_iter().flat_map(|memory| memory.restarts.keys()));
    started
}

/// Returns a down or drained node without which an allocation that `group` depends on cannot be placed.
pub(super) fn lost_node(state: &State, record: &JobRecord, group: &Group) -> Option<NodeId> {
    let mut jobs = group.depends_on.iter().filter_map(|dependency| job_of(state, record, dependency));
    let lost = jobs.find_map(|other| {
        let mut lost = other.lost.iter().filter_map(|(_, _, id)| state.allocs.get(*id));
        let is_awaited = |alloc: &&Alloc| {
            depends_on_alloc(&record.key, group, alloc) && other.unplaced_slots(&alloc.group) > 0
        };
        lost.find(is_awaited).map(|alloc| alloc.node)
    });
    let drained = |(other, name): (&JobRecord, &str)| {
        let (_, node) = super::awaited_maintenance(state, other, name, state.now)?;
        (other.unplaced_slots(name) > 0).then_some(node)
    };
    lost.or_else(|| dependency_groups(state, record, group).into_iter().find_map(drained))
}

/// Returns the existing groups that `group` depends on, each with its job.
#[must_use]
pub fn dependency_groups<'s>(
    state: &'s State,
    record: &'s JobRecord,
    group: &Group,
) -> Vec<(&'s JobRecord, &'s str)> {
    let mut groups = Vec::new();
    for dependency in &group.depends_on {
        let Some(other) = job_of(state, record, dependency) else { continue };
        let names = other.current().job.groups.keys();
        let selected = names.filter(|name| dependency.group.as_ref().is_none_or(|it| it == *name));
        groups.extend(selected.map(|name| (other, name.as_str())));
    }
    groups
}

pub(super) fn job_of<'s>(
    state: &'s State,
    record: &'s JobRecord,
    dependency: &Dependency,
) -> Option<&'s JobRecord> {
    let Some(name) = &dependency.job else { return Some(record) };
    state.jobs.get(&JobKey::new(&record.key.namespace, name)).map(|other| &**other)
}

fn unmet(state: &State, record: &JobRecord, group: &Group) -> Vec<Unmet> {
    group.depends_on.iter().flat_map(|dependency| unmet_for_dependency(state, record, dependency)).collect()
}

fn unmet_for_dependency(state: &State, record: &JobRecord, dependency: &Dependency) -> Vec<Unmet> {
    let blocked = |reason: &str| {
        let message = format!("waiting for {dependency}, which {reason}");
        vec![Unmet { message, progress: String::new() }]
    };
    let Some(other) = job_of(state, record, dependency) else { return blocked("does not exist") };
    let groups = &other.current().job.groups;
    let is_selected = |name: &String| dependency.group.as_ref().is_none_or(|selected| selected == name);
    if !groups.keys().any(is_selected) {
        return blocked("does not exist");
    }
    // A service that is only being updated does not wait for copies that have no node.
    let deployment = &record.current().deployment;
    let is_update =
        deployment.is_gated() && !deployment.is_successful() && dependency.condition != Condition::Completed;
    let mut open = Vec::new();
    for (name, _) in groups.iter().filter(|(name, group)| is_selected(name) && group.count > 0) {
        let mut progress = Progress::new(state, other, name, dependency);
        if is_update {
            let placed = progress.desired.saturating_sub(other.unplaced_slots(name) as usize);
            progress.desired = placed.max(1).min(progress.desired);
        }
        open.push(progress);
    }
    if open.is_empty() && dependency.job.is_some() {
        return blocked("is scaled to 0");
    }
    // A completed job still satisfies `completed` after it is stopped.
    let is_stopped =
        other.stopped && !(dependency.condition == Condition::Completed && open.iter().all(Progress::is_met));
    if is_stopped {
        return blocked("is stopped");
    }
    let several = groups.len() > 1;
    let describe = |progress: &Progress| {
        let group = (dependency.group.is_some() || several).then(|| progress.group.clone());
        progress.describe(&Dependency { group, ..dependency.clone() })
    };
    open.iter().filter(|progress| !progress.is_met()).map(describe).collect()
}

/// How many allocations of a group meet a dependency condition.
struct Progress {
    group: String,
    desired: usize,
    ready: usize,
    exhausted: usize,
}

impl Progress {
    /// Counts only the current spec version, because outdated allocations are about to be replaced. Another job
    /// does not wait for a deployment that cannot continue, and no service waits for a promotion.
    fn new(state: &State, record: &JobRecord, name: &str, dependency: &Dependency) -> Self {
        let current = record.current();
        if current.job.has_runs() {
            // Such a job has no allocation between its runs, so every condition means that a run has succeeded.
            let ready = usize::from(record.runs.last_success_at.is_some());
            return Self { group: name.to_owned(), desired: 1, ready, exhausted: 0 };
        }
        let (deployment, spec) = (&current.deployment, current.job.groups.get(name));
        let accepts_outdated = match dependency.job {
            Some(_) => deployment.needs_user() || deployment.is_blocked(),
            None => deployment.has_canaries() && spec.is_some_and(|spec| !spec.kind.is_batch()),
        };
        let is_ready = |alloc: &Alloc| match dependency.condition {
            Condition::Started => alloc.state == AllocState::Running,
            // A health check is proof enough. Without one, the tasks must have run for a moment.
            Condition::Healthy => {
                alloc.healthy
                    || (alloc.passing_since.is_some() && alloc.tasks.iter().all(|it| it.health.is_some()))
            }
            Condition::Completed => false,
        };
        let filled = record.filled.get(name).into_iter().flat_map(|slots| slots.iter());
        let counts = |alloc: &&Alloc| {
            alloc.is_active() && (accepts_outdated || current.has_spec_of(alloc)) && is_ready(alloc)
        };
        if dependency.condition == Condition::Healthy && spec.is_some_and(|spec| spec.primary.is_some()) {
            // Clients need only the primary, and must be able to start while a replica's host is down.
            let ready = usize::from(state.primary_of(record, name).filter(counts).is_some());
            return Self { group: name.to_owned(), desired: 1, ready, exhausted: 0 };
        }
        let memory = record.group(name);
        let DesiredSlots { slots, done } = desired_slots(state, record, name);
        // The allocations beyond a lower count are never updated.
        let slots = spec.filter(|spec| !spec.kind.is_per_node()).map_or(slots, |spec| spec.count);
        let failed = memory.into_iter().flat_map(|memory| memory.failed.values());
        let exhausted = memory.map_or(0, |it| it.failed.values().filter(|slot| slot.due.is_none()).count());
        let has_started = |alloc: &&Alloc| dependency.condition == Condition::Started && alloc.has_started();
        let ended =
            done as usize + failed.filter_map(|slot| state.allocs.get(slot.last)).filter(has_started).count();
        let ready = filled.filter_map(|(_, id)| state.allocs.get(*id)).filter(counts).count() + ended;
        Self { group: name.to_owned(), desired: slots as usize, ready, exhausted }
    }

    const fn is_met(&self) -> bool {
        self.ready >= self.desired
    }

    fn describe(&self, dependency: &Dependency) -> Unmet {
        let Self { desired, ready, exhausted, .. } = self;
        let failed = match exhausted {
            0 => String::new(),
            1 => ", 1 has failed permanently".to_owned(),
            more => format!(", {more} have failed permanently"),
        };
        Unmet {
            message: format!("waiting for {dependency} to be {}", dependency.condition.as_str()),
            progress: format!("{ready} of {desired} ready{failed}"),
        }
    }
}
