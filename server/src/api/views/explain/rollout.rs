//! Explains deployments, and the allocations that share a slot during a rollout.

use proto::model::{Desired, Event, EventKind, Severity, StopReason};
use proto::time::Timestamp;
use proto::view::ExplanationLine;
use server_core::health::deployment_view;
use server_core::state::{Alloc, JobRecord, Role, State};

use super::super::deployment::{latest_failure, with_cause};

/// Describes the job's latest failed deployment, with its cause and output.
pub(super) fn failure(state: &State, record: &JobRecord, now: Timestamp) -> Option<ExplanationLine> {
    let failed = latest_failure(state, record, now)?;
    let text = with_cause(&failed);
    Some(ExplanationLine { at: failed.ended_at, text, tail: failed.failure?.tail })
}

/// Returns the notes of the current deployment, which name the next attempt or command.
pub(super) fn notes(state: &State, record: &JobRecord, now: Timestamp) -> Vec<ExplanationLine> {
    // The failed allocations name their own next steps.
    if record.current().deployment.is_retrying() {
        return Vec::new();
    }

    let notes = deployment_view(state, record, record.current(), now).notes;
    notes.into_iter().map(|note| ExplanationLine::new(None, note)).collect()
}

/// Returns the allocation's name. Adds its version, as in `web.0 (v14)`, unless it is the occupant of its slot
/// and runs the current version.
pub(super) fn label(state: &State, alloc: &Alloc) -> String {
    let current = state.jobs.get(&alloc.job).map(|record| record.current().version);
    match alloc.role {
        Role::Occupant if current == Some(alloc.version) => alloc.name(),
        _ => format!("{} (v{})", alloc.name(), alloc.version),
    }
}

/// Returns a suffix that names the version behind a failure or its output, unless that is the current version.
pub(super) fn output_version(state: &State, record: &JobRecord, event: &Event) -> Option<String> {
    let current = record.current();
    let is_crash = event.kind == EventKind::TaskExited && event.severity > Severity::Info;
    let id = event.subject.alloc.filter(|_| is_crash || !event.tail.is_empty())?;
    // An in-place update raises the version of an allocation, so look for the version at the time of the event.
    let version = state.allocs.get(id).and_then(|alloc| {
        let mut earlier = record.versions.iter().rev().filter(|it| it.revision <= event.revision);
        let at_event = earlier.find(|it| it.version <= alloc.version && it.has_spec_of(alloc));
        at_event.map(|it| it.version).or((alloc.version == alloc.spec_version).then_some(alloc.version))
    });
    match version {
        Some(version) => (version != current.version).then(|| format!(" (v{version})")),
        None => (event.revision < current.revision).then(|| format!(" (before v{})", current.version)),
    }
}

/// Returns the state that a replacement must reach before it takes over its slot.
pub(super) fn awaited_state(replacement: &Alloc) -> &'static str {
    match (replacement.is_canary(), replacement.is_held()) {
        (true, _) => "promoted",
        (_, true) => "prepared",
        _ => "healthy",
    }
}

/// Describes what happens next to an allocation that has a replacement, is one, or was abandoned.
pub(super) fn next_in_slot(state: &State, record: &JobRecord, alloc: &Alloc) -> Option<String> {
    if alloc.desired == Desired::Stop(StopReason::Abandoned) {
        let name = &record.key.name;
        return Some(format!("it will not take over the slot; run `minijob why {name}` for details"));
    }
    if !alloc.is_active() {
        return None;
    }
    if alloc.is_held() {
        return Some(
            "it will start when it is prepared and the allocation that it replaces has stopped".into(),
        );
    }
    let new = state.allocs.get(record.replacement_of(&alloc.group, alloc.index)?)?;
    let (node, awaited) = (state.node_name(new.node), awaited_state(new));
    Some(match new.id == alloc.id {
        true => format!("it will take over the slot when it is {awaited}"),
        false => format!("it will stop when its replacement {} on {node} is {awaited}", new.id),
    })
}
