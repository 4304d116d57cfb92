//! Decides when a crash loop under `on_crash: restart` has lasted longer than `update.crash_deadline`.

use std::collections::BTreeSet;

use proto::model::{Group, TaskExit};
use proto::time::Timestamp;

use super::dependencies::job_of;
use super::system::{DesiredSlots, desired_slots};
use crate::state::{Alloc, JobRecord, State, crash_deadline};

/// Returns when a crash loop misses its `crash_deadline`, which counts from the first crash or from the time when the
/// dependencies became healthy, whichever is later.
///
/// Returns `None` unless a task waits for its restart after an attempt that began within that time. A single crash is
/// therefore no crash loop, and an attempt that is still running may yet succeed.
#[must_use]
pub(super) fn crash_deadline_at(state: &State, alloc: &Alloc) -> Option<Timestamp> {
    let first_crash_at = alloc.first_crash_at.filter(|_| alloc.is_active())?;
    let record = state.jobs.get(&alloc.job)?;
    let current = record.current();
    let limit = crash_deadline(&current.job, &alloc.group)?;
    let since = first_crash_at
        .max(alloc.awaited_since)
        .max(current.deployment.resumed_at)
        .max(dependencies_healthy_since(state, record, current.job.groups.get(&*alloc.group)?)?);
    let began_in_time = |exit: &TaskExit| exit.at >= since.plus(exit.ran);
    let is_looping = alloc.crashes().any(|(task, exit)| task.attempt > 1 && began_in_time(exit));
    is_looping.then(|| since.plus(limit))
}

/// Returns since when all services that `group` depends on, directly or indirectly, have passed their checks, or `None`
/// if one does not. The condition of a dependency does not matter: a program that may start as soon as its database has
/// started can still crash until the database is ready.
fn dependencies_healthy_since(state: &State, record: &JobRecord, group: &Group) -> Option<Timestamp> {
    let mut since = Timestamp(0);
    let mut visited = BTreeSet::new();
    let mut unvisited = vec![(record, group)];
    while let Some((record, group)) = unvisited.pop() {
        for dependency in &group.depends_on {
            let other = job_of(state, record, dependency)?;
            for (name, spec) in &other.current().job.groups {
                let is_selected = dependency.group.as_ref().is_none_or(|selected| selected == name);
                if !is_selected || !visited.insert((&other.key, name)) {
                    continue;
                }
                if !spec.kind.is_batch() {
                    since = since.max(healthy_since(state, other, name)?);
                }
                unvisited.push((other, spec));
            }
        }
    }
    Some(since)
}

/// Returns since when every slot of a service has passed its checks, apart from the completed slots.
fn healthy_since(state: &State, record: &JobRecord, group: &str) -> Option<Timestamp> {
    let DesiredSlots { slots, done } = desired_slots(state, record, group);
    let serving = state.active_allocs(record, group).filter(|alloc| alloc.is_occupant());
    let times: Vec<Timestamp> = serving.filter_map(|alloc| alloc.passing_since).collect();
    let is_healthy = times.len() >= slots.saturating_sub(done) as usize;
    is_healthy.then(|| times.into_iter().max().unwrap_or(Timestamp(0)))
}
