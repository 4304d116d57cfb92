//! The job list and job status documents.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{AllocId, Revision};
use proto::model::{Check, Desired, EventKind, Group, Service};
use proto::text::format_duration;
use proto::time::{Timestamp, millis};
use proto::view::{
    AllocView, GroupPlacement, GroupStatus, Health, JobList, JobStatus, JobSummary, Placement,
    ServiceSummary, Waiting,
};
use server_core::controllers::mass_loss::pause_warning;
use server_core::health::{
    GroupCounts, JobHealth, RescheduleInfo, deployment_view, group_counts, job_health, unrecovered, waiting,
};
use server_core::scheduler::{advice, desired_slots, failed_starts, shared_node_warnings};
use server_core::state::images::all;
use server_core::state::{Alloc, JobRecord, State, crash_tolerance, steps};

use super::alloc::alloc_of;
use super::deployment::{latest_failure, rolled_back, with_cause};
use super::{conditions, names};
use crate::alerts::no_channel_warning;

/// Maximum allocations in a job document. Each takes up to 1 KiB, and a message is limited to 8 MiB.
const ALLOCS_SHOWN: usize = 5_000;
/// Maximum warnings in the job list about copies that share a node.
const SHARED_NODES_SHOWN: usize = 10;
/// Maximum output of failed attempts in one document: enough for 128 failures.
pub(crate) const TAILS_SHOWN_BYTES: usize = 512 << 10;

/// Builds the list of jobs that `include` accepts, with unhealthy jobs first, then sorted by namespace and
/// name.
#[must_use]
pub fn job_list(state: &State, include: impl Fn(&JobRecord) -> bool, now: Timestamp) -> JobList {
    let records = || state.jobs.values().filter(|record| include(record));
    let mut items: Vec<JobSummary> = records().map(|record| brief_summary(state, record, now)).collect();
    items.sort_by(|a, b| (a.health, &a.namespace, &a.name).cmp(&(b.health, &b.namespace, &b.name)));
    let pause = state.reschedule_pause.as_ref();
    let pause = pause.map(|pause| pause_warning(pause, state.settings.reschedule_pause, now));
    let mut warnings: Vec<String> = pause.into_iter().chain(no_channel_warning(state)).collect();
    let mut silent = state.nodes.iter().filter(|(_, it)| it.is_up() && state.awaits_report(it));
    let outdated = "some nodes have not reported since the restore, so this status may be outdated";
    warnings.extend(silent.next().map(|_| outdated.to_owned()));
    warnings.extend(names::cluster_warnings(state));
    let mut shared = records().flat_map(|record| shared_node_warnings(state, record));
    warnings.extend(shared.by_ref().take(SHARED_NODES_SHOWN));
    let more = "more services have all copies on one node; list them with `minijob rebalance --dry-run`";
    warnings.extend(shared.next().map(|_| more.to_owned()));
    JobList { items, next: None, revision: state.revision, warnings }
}

/// Builds the detailed status of a job. Lists at most `ALLOCS_SHOWN` allocations, preferring unhealthy ones.
#[must_use]
pub fn job_status(state: &State, record: &JobRecord, now: Timestamp) -> JobStatus {
    let (health, counts, crashed) = health_and_counts(state, record, now);
    let mut allocs = allocs(state, record, ALLOCS_SHOWN, TAILS_SHOWN_BYTES);
    allocs.iter_mut().for_each(|alloc| alloc.healthy &= !crashed.contains(&alloc.id));
    let mut names = if names::are_provided(state) { names::of_job(state, record) } else { BTreeMap::new() };
    let shown = |(name, group_count): (&&str, &GroupCounts)| {
        let status = group_status(state, record, name, group_count);
        ((*name).to_owned(), GroupStatus { service_name: names.remove(*name), ..status })
    };
    let parameters = record.current().job.parameters.iter().flatten();
    let conditions = conditions::of_job(state, record, now).into_iter().map(|line| line.text);
    let unknown_allocs = state.unknown_allocs(&record.key, now).filter(|it| it.node.is_up());
    JobStatus {
        summary: summary(record, &counts, health),
        created_at: record.created_at,
        submitted_at: record.current().at,
        revision: state.revision,
        images: all(&record.current().job),
        deployment: deployment_view(state, record, record.current(), now),
        rolled_back: rolled_back(state, record, now),
        rollback_target: record.revert_target().map(|target| target.version),
        parameters: parameters.map(|(name, it)| (name.clone(), it.default.is_none())).collect(),
        colocation: server_core::format::colocation(state, record),
        warnings: conditions.chain(shared_node_warnings(state, record)).collect(),
        unknown_allocs: unknown_allocs.map(|it| it.id).collect(),
        failed_starts: failed_starts(state, record, now),
        uid: state.job_uids.get(&record.key).filter(|_| uses_own_uid(&record.current().job)),
        volume_note: super::volume::failover_note(state, record),
        groups: counts.iter().map(shown).collect(),
        routes: super::ingress::routes_of(state, record),
        allocs,
        recent_runs: super::run_status::recent(record),
    }
}

fn services(job: &proto::ids::JobKey, name: &str, group: &Group) -> Vec<ServiceSummary> {
    let check = |check: &Check| {
        // A query string may contain a password.
        let probe = check.probe.to_string();
        format!("{} every {}", probe.split('?').next().unwrap_or_default(), format_duration(check.interval))
    };
    let summary = |service: &Service| ServiceSummary {
        name: group.service_name(job, name, service),
        task: service.task.clone(),
        port: service.port.clone(),
        checks: service.checks.iter().map(check).collect(),
    };
    group.services.iter().map(summary).collect()
}

/// Returns whether a process of the job runs with the job's UID, or a container's host files are opened with it.
fn uses_own_uid(job: &proto::model::Job) -> bool {
    job.groups.values().flat_map(|group| group.tasks.values()).any(|task| match task.container() {
        Some(_) => task.logs.file.is_some() || !task.env_files.is_empty(),
        None => task.user.is_none(),
    })
}

/// Builds the placement of a job's current version. The unchanged and stopped counts are relative to the
/// revision `write`. The allocations that a rollout adds and stops are left out, because the deployment reports
/// them.
#[must_use]
pub fn placement(state: &State, record: &JobRecord, write: Revision) -> Placement {
    let mut groups: BTreeMap<String, GroupPlacement> = BTreeMap::new();
    let restarts = record.events.iter().filter(|it| it.kind == EventKind::AllocRestarted);
    let reopened: Vec<_> = restarts.filter(|it| it.revision == write).collect();
    for name in record.current().job.groups.keys() {
        let desired = if record.stopped { 0 } else { desired_slots(state, record, name).slots };
        let wait = record.group(name).and_then(|group_state| group_state.wait.as_ref());
        let advised =
            |wait| Waiting { advice: advice(state, record, name), ..waiting(state, record, name, wait) };
        let waiting = wait.map(advised);
        let started_again = reopened.iter().any(|event| event.subject.group.as_ref() == Some(name));
        let group = GroupPlacement { desired, started_again, waiting, ..GroupPlacement::default() };
        groups.insert(name.clone(), group);
    }
    let occupants = state.live_allocs(record).filter(|alloc| alloc.is_occupant());
    for alloc in occupants.filter(|alloc| alloc.is_active() && record.current().has_spec_of(alloc)) {
        if let Some(group) = groups.get_mut(&*alloc.group) {
            *group.placed.entry(state.node_name(alloc.node)).or_default() += 1;
            group.unchanged += u32::from(alloc.created <= write);
        }
    }
    // Allocations that the write stopped may already be terminal.
    let all = state.all_allocs(record);
    let stopped = all.filter(|alloc| alloc.desired != Desired::Run && !alloc.lost && alloc.modified > write);
    for alloc in stopped.filter(|alloc| alloc.is_occupant()) {
        if let Some(group) = groups.get_mut(&*alloc.group) {
            group.stopped += 1;
        }
    }
    let previous = record.versions.iter().rev().nth(1).filter(|_| record.current().revision == write);
    for name in previous.into_iter().flat_map(|version| version.job.groups.keys()) {
        groups.entry(name.clone()).or_insert_with(|| {
            let stopped = state.live_allocs(record).filter(|alloc| *alloc.group == **name).count();
            let stopped = u32::try_from(stopped).unwrap_or(u32::MAX);
            GroupPlacement { removed: true, stopped, ..GroupPlacement::default() }
        });
    }
    Placement { groups }
}

/// Builds the summary for the job list, which has the cause of a problem but not the advice.
fn brief_summary(state: &State, record: &JobRecord, now: Timestamp) -> JobSummary {
    let (health_info, counts, _) = health_and_counts(state, record, now);
    // A failed deployment leaves the job healthy, so the list would otherwise not show its cause.
    let failed = latest_failure(state, record, now).filter(|failed| {
        let is_current = failed.version == record.current().version;
        health_info.health == Health::Healthy && (is_current || health_info.summary.is_empty())
    });
    let message = failed.as_ref().map_or_else(|| health_info.summary.clone(), with_cause);
    JobSummary { message, ..summary(record, &counts, health_info) }
}

/// Returns the job's health, the counts that agree with it, and the allocations that have not recovered from a crash.
fn health_and_counts<'s>(
    state: &'s State,
    record: &'s JobRecord,
    now: Timestamp,
) -> (JobHealth, BTreeMap<&'s str, GroupCounts>, BTreeSet<AllocId>) {
    let (mut counts, mut crashed) = (group_counts(state, record), BTreeSet::new());
    let health = job_health(state, record, &counts, now);
    if health.health == Health::Failing {
        for alloc in unrecovered(state, record, now) {
            counts.entry(&alloc.group).and_modify(|it| it.healthy = it.healthy.saturating_sub(1));
            crashed.insert(alloc.id);
        }
    }
    (health, counts, crashed)
}

fn summary(record: &JobRecord, counts: &BTreeMap<&str, GroupCounts>, health_info: JobHealth) -> JobSummary {
    let total = counts.values().fold(GroupCounts::default(), |sum, group_count| sum.plus(*group_count));
    let is_batch = record.current().job.is_batch();
    JobSummary {
        namespace: record.key.namespace.clone(),
        name: record.key.name.clone(),
        kind: record.current().job.kind,
        version: record.current().version,
        health: health_info.health,
        desired: total.desired.saturating_sub(if is_batch { 0 } else { total.complete }),
        updated: (total.outdated > 0 && !is_batch && !record.stopped).then_some(total.current),
        running: total.running,
        healthy: total.healthy,
        down_since: health_info.down_since,
        message: health_info.message,
        next_at: health_info.next_at,
        origin: record.origin.as_ref().and_then(|origin| origin.set.clone()),
        runs: super::run_status::summary(record),
    }
}

fn group_status(state: &State, record: &JobRecord, name: &str, group_count: &GroupCounts) -> GroupStatus {
    let reschedule = RescheduleInfo::new(state, record, name);
    let job = &record.current().job;
    let is_step = |spec: &Group| spec.kind.is_batch() && (spec.rerun || steps(job).contains(name));
    let failed =
        record.group(name).map_or(0, |it| it.failed.values().filter(|slot| slot.due.is_none()).count());
    let spec = job.groups.get(name);
    GroupStatus {
        count: spec.filter(|spec| !spec.kind.is_per_node() && !job.has_runs()).map(|spec| spec.count),
        service_name: None,
        reserved: spec.map(|spec| spec.resources()).unwrap_or_default(),
        services: spec.map(|spec| services(&record.key, name, spec)).unwrap_or_default(),
        failed: u32::try_from(failed).unwrap_or(u32::MAX),
        step: !job.is_batch() && spec.is_some_and(|spec| is_step(spec)),
        crash_tolerance_ms: crash_tolerance(job, name).map(millis),
        desired: group_count.desired,
        running: group_count.running,
        healthy: group_count.healthy,
        complete: group_count.complete,
        waiting: reschedule.as_ref().and_then(RescheduleInfo::waiting_with_advice),
        next_at: reschedule.as_ref().and_then(RescheduleInfo::next_at),
    }
}

/// Builds at most `max` allocation views with at most `tail_bytes` of output in total. Live allocations come
/// first, then sorted by group, index and age.
pub(super) fn allocs(state: &State, record: &JobRecord, max: usize, mut tail_bytes: usize) -> Vec<AllocView> {
    let ended = record.terminal.iter().filter_map(|id| state.allocs.get(*id));
    let mut rows: Vec<&Alloc> = state.live_allocs(record).chain(ended).collect();
    if rows.len() > max {
        rows.sort_by_key(|alloc| (alloc.is_terminal(), alloc.healthy, Reverse(alloc.id)));
        rows.truncate(max);
    }
    rows.sort_by_key(|alloc| (alloc.is_terminal(), alloc.group.clone(), alloc.index, Reverse(alloc.id)));
    let groups = &record.current().job.groups;
    let reschedules: BTreeMap<&str, RescheduleInfo<'_>> = groups
        .keys()
        .filter_map(|name| Some((name.as_str(), RescheduleInfo::new(state, record, name)?)))
        .collect();
    let shown = |row: &Alloc| alloc_of(state, row, reschedules.get(&*row.group));
    rows.into_iter().map(|row| limit_output(shown(row), &mut tail_bytes)).collect()
}

/// Drops the output of failed attempts once the document's budget is exhausted. The allocation's own status
/// still has it.
pub(super) fn limit_output(mut alloc: AllocView, budget: &mut usize) -> AllocView {
    for end in alloc.tasks.iter_mut().filter_map(|task| task.last_exit.as_mut()) {
        match budget.checked_sub(end.tail.len()) {
            Some(rest) => *budget = rest,
            None => end.tail.clear(),
        }
    }
    alloc
}
