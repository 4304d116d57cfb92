//! The node conditions and OOM kills that affect a job.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::NodeId;
use proto::images::LOST_IMAGE_CONDITION;
use proto::model::{BlockedStarts, Group, MonitoredResource, NodeIdentity};
use proto::time::Timestamp;
use proto::view::ExplanationLine;
use server_core::format::approx_duration;
use server_core::state::{Alloc, JobRecord, NodeRecord, OomSeries, State};

/// Maximum number of conditions listed for a job.
const MAX_LISTED: usize = 10;

/// Describes the problems that nodes report for the allocations of a job, and those that would keep its tasks
/// from restarting.
pub(super) fn of_job(state: &State, record: &JobRecord, now: Timestamp) -> Vec<ExplanationLine> {
    let mut lines = of_allocs(state, record, state.all_allocs(record));
    let untimed = |text: String| ExplanationLine::new(None, text);
    lines.extend(after_restore(state, record).into_iter().take(MAX_LISTED).map(untimed));
    lines.extend(super::names::problems(state, record));
    let mut of_routes: Vec<_> =
        super::ingress::routes_of(state, record).into_iter().filter_map(|it| it.problem).collect();
    of_routes.dedup();
    lines.extend(of_routes.into_iter().take(MAX_LISTED).map(untimed));
    lines.extend(oom_kills(state, record, now));
    lines
}

/// Describes the OOM kills that are recent or happened in an allocation that still runs, latest first.
fn oom_kills(state: &State, record: &JobRecord, now: Timestamp) -> Vec<ExplanationLine> {
    let describe = |series: &OomSeries| {
        let (text, age) = (series.describe(&state.node_name(series.node)), now.since(series.last_at));
        ExplanationLine::new(None, format!("{text}; last reported {} ago", approx_duration(age)))
    };
    let shown =
        record.oom_series.iter().rev().filter(|it| it.is_ongoing(now) || record.live.contains(&it.alloc));
    shown.take(MAX_LISTED).map(describe).collect()
}

/// Describes the job's unknown allocations, and its nodes whose status is still that of a restored backup.
fn after_restore(state: &State, record: &JobRecord) -> Vec<String> {
    let waits = record.groups.values().filter_map(|group| Some(&group.wait.as_ref()?.message));
    let unknown = state.unknown_allocs(&record.key, state.now).map(|unknown| unknown.describe(&record.key));
    let unknown = unknown.filter(|text| !waits.clone().any(|wait| wait.contains(text)));
    let nodes = record.live.iter().filter_map(|id| state.nodes.get(&state.allocs.get(*id)?.node));
    let silent = nodes.filter(|node| node.is_up() && state.awaits_report(node));
    let silent: BTreeSet<&str> = silent.map(|node| node.identity.name.as_str()).collect();
    let outdated =
        |node| format!("node {node} has not reported since the restore, so this status may be outdated");
    unknown.chain(silent.into_iter().map(outdated)).collect()
}

/// Like [`of_job`], for some allocations of the job.
pub(super) fn of_allocs<'s>(
    state: &State,
    record: &JobRecord,
    allocs: impl Iterator<Item = &'s Alloc>,
) -> Vec<ExplanationLine> {
    let mut found: BTreeMap<(NodeId, usize), (&MonitoredResource, &str)> = BTreeMap::new();
    let mut unregistered = BTreeSet::new();
    for alloc in allocs {
        let Some(node) = state.nodes.get(&alloc.node).filter(|node| node.is_up()) else {
            continue;
        };
        let group = record.spec_of(alloc).filter(|_| alloc.is_active());
        for (index, condition) in node.monitored.iter().enumerate() {
            let is_blocked = group
                .zip(condition.blocks)
                .is_some_and(|(group, blocks)| blocks == BlockedStarts::All || group.has_containers());
            if is_blocked || concerns(condition, record, alloc) {
                found.insert((alloc.node, index), (condition, &node.identity.name));
            }
        }
        if group.is_some_and(|group| !group.services.is_empty()) && !has_registry(node) {
            unregistered.insert((node.identity.name.as_str(), group.is_some_and(has_tags)));
        }
    }
    // A job may declare services only for their checks. Tags, or a registry on another node, suggest otherwise.
    if !unregistered.is_empty() && !state.nodes.values().any(|node| has_registry(node)) {
        unregistered.retain(|(_, has_tags)| *has_tags);
    }
    let nodes: BTreeSet<&str> = unregistered.into_iter().map(|(node, _)| node).collect();
    let unregistered = nodes.first().map(|node| {
        let more = if nodes.len() > 1 { format!(" and {} more", nodes.len() - 1) } else { String::new() };
        let text = format!("services are not registered on {node}{more}: agent.yml has no `registries`");
        ExplanationLine::new(None, text)
    });
    let describe = |(condition, node): (&MonitoredResource, &str)| {
        ExplanationLine::new(Some(condition.since), condition.down_message(node))
    };
    let omitted = found.len().saturating_sub(MAX_LISTED);
    let more = (omitted > 0).then(|| {
        ExplanationLine::new(None, format!("and {omitted} more node conditions; `minijob status` lists them"))
    });
    found.into_values().take(MAX_LISTED).map(describe).chain(more).chain(unregistered).collect()
}

/// Returns whether a node's condition names an allocation, and still matters to its job.
fn concerns(condition: &MonitoredResource, record: &JobRecord, alloc: &Alloc) -> bool {
    // The condition outlasts the allocation. Following its advice again would restart the job for nothing.
    let is_superseded = !alloc.is_active() && alloc.version != record.current().version;
    let is_remedied = condition.name == LOST_IMAGE_CONDITION && is_superseded;

    condition.allocs.contains(&alloc.id) && !is_remedied
}

/// Returns the jobs whose status shows a node's condition because it names one of their allocations.
pub fn jobs_with_condition(state: &State, condition: &MonitoredResource) -> BTreeSet<String> {
    let allocs = condition.allocs.iter().filter_map(|id| state.allocs.get(*id));
    let concerned = allocs
        .filter(|alloc| state.jobs.get(&alloc.job).is_some_and(|record| concerns(condition, record, alloc)));
    concerned.map(|alloc| alloc.job.to_string()).collect()
}

pub(super) fn has_registry(node: &NodeRecord) -> bool {
    node.identity.attributes.contains_key(NodeIdentity::REGISTRIES)
}

fn has_tags(group: &Group) -> bool {
    group.services.iter().any(|service| !service.tags.is_empty())
}
