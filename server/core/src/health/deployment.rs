//! Describes a deployment for users. The API, `status` and alerts share these texts.

use proto::ids::NodeId;
use proto::model::DeploymentStatus;
use proto::time::{Timestamp, millis};
use proto::view::{DeploymentView, GroupDeploymentView};

use crate::format::one_line;
use crate::scheduler::desired_slots;
use crate::state::secrets::is_same_program;
use crate::state::{GroupDeployment, Halt, JobRecord, Phase, RolloutReason, State, VersionRecord};

/// Builds the view of a version's deployment. Scans the job's allocations if the deployment is active.
#[must_use]
pub fn deployment_view(
    state: &State,
    record: &JobRecord,
    version: &VersionRecord,
    now: Timestamp,
) -> DeploymentView {
    let (deployment, now) = (&version.deployment, now.max(state.now));
    let is_current = version.version == record.current().version;
    let covered = version.job.groups.iter().filter(|(name, spec)| {
        !spec.kind.is_batch() && (!deployment.is_gated() || deployment.groups.contains_key(*name))
    });
    let groups = covered.map(|(name, _)| (name.clone(), group_view(state, record, version, name, now)));
    let mut view = DeploymentView {
        namespace: record.key.namespace.clone(),
        job: record.key.name.clone(),
        version: version.version,
        status: deployment.status(),
        message: String::new(),
        health_gated: deployment.is_gated(),
        started_at: version.at,
        ended_at: deployment.ended_at,
        fallback: deployment.fallback,
        rollback_of: deployment.rollback_of,
        failure: deployment.failure().cloned(),
        notes: Vec::new(),
        serving: is_current && state.is_serving(record),
        awaiting_promotion: is_current && state.awaits_promotion(record, now) && !version.promotes_itself(),
        groups: groups.collect(),
    };
    // The following version may have been pruned.
    let next =
        record.versions.iter().find(|it| it.version > version.version).map(|it| it.deployment.status());
    let unplaced = if is_current { overdue_placement(record, now) } else { None };
    if unplaced.is_some() {
        view.status = DeploymentStatus::Paused;
    }

    view.message = message(&view, next);
    view.message.extend(unplaced.map(|reason| format!("; {reason}")));
    if deployment.is_timed() {
        // The job stays healthy while its new version waits, so nothing else would show the reason.
        let mut waits = deployment.groups.keys().filter_map(|name| record.group(name)?.wait.as_ref());
        view.message.extend(waits.next().map(|wait| format!("; {}", one_line(&wait.message))));
    }
    if let Phase::Blocked(blocked) = &deployment.phase {
        view.message += &format!("; {}", state.describe_blocked(&record.key, blocked));
    }
    if deployment.is_successful() && !version.is_stable() {
        view.message = format!("v{} was deployed with a count of 0, so it is not stable", version.version);
    }
    view.notes = notes(state, record, version, &view);
    view
}

/// Describes a group that an ungated deployment has not placed within its `progress_deadline`. Such a deployment counts
/// as paused, and goes on by itself.
fn overdue_placement(record: &JobRecord, now: Timestamp) -> Option<String> {
    let current = record.current();
    // A transfer of volumes keeps the job down on purpose.
    if current.deployment.phase != Phase::Ungated || record.active_transfer().is_some() {
        return None;
    }

    current.job.groups.iter().find_map(|(name, spec)| {
        let wait = record.group(name)?.wait.as_ref()?;
        let deadline = wait.since.max(current.deployment.progress_at).plus(spec.update.progress_deadline);
        // The deadlines of the other group limit a wait for it.
        if deadline > now || wait.is_for_own_group {
            return None;
        }

        let group = proto::names::group_name(&record.key.name, name);
        Some(format!("{group} cannot be placed: {}", one_line(&wait.message)))
    })
}

fn group_view(
    state: &State,
    record: &JobRecord,
    version: &VersionRecord,
    name: &str,
    now: Timestamp,
) -> GroupDeploymentView {
    let (deployment, none) = (&version.deployment, GroupDeployment::default());
    let progress = deployment.groups.get(name).unwrap_or(&none);
    let is_current = version.version == record.current().version;
    let spec = version.job.groups.get(name);
    let desired = match spec {
        Some(spec) if !spec.kind.is_per_node() => spec.count,
        _ if is_current => desired_slots(state, record, name).slots,
        _ => progress.healthy_at_start.max(progress.updated),
    };
    let (updated, healthy_canaries) = match deployment.status() {
        status if status.is_active() || (is_current && deployment.is_retrying()) => {
            state.updated_counts(record, name, now)
        }
        DeploymentStatus::Successful if !deployment.is_gated() => (desired, 0),
        _ => (progress.updated, 0),
    };
    // A failed deployment stops counting when the next version is submitted.
    let until = record.version(version.version.next()).map_or(now, |next| next.at);
    let ongoing = progress.down_since.map(|since| until.since(since)).unwrap_or_default();
    let is_missing = is_current && unavailable_node(state, record, name).is_some();
    let skipped = if is_current { skipped_nodes(state, record, name).count() } else { 0 };
    GroupDeploymentView {
        desired,
        updated,
        canaries: if deployment.status().is_active() { record.canaries(name) } else { progress.canaries },
        healthy_canaries,
        missing: if is_missing { record.unplaced_slots(name) } else { 0 },
        skipped: u32::try_from(skipped).unwrap_or(u32::MAX),
        downtime_ms: millis(progress.downtime + ongoing),
        down: is_current && !record.stopped && progress.down_since.is_some(),
    }
}

/// Returns an unavailable node that may be the reason for the empty slots of a group.
fn unavailable_node(state: &State, record: &JobRecord, group: &str) -> Option<NodeId> {
    if record.unplaced_slots(group) == 0 {
        return None;
    }
    let slots = record.lost.iter().filter(|(name, ..)| **name == *group);
    let lost = slots.filter(|(_, index, _)| record.occupant_of(group, *index).is_none());
    let lost = lost.filter_map(|(_, _, id)| Some(state.allocs.get(*id)?.node));
    let others = state.nodes.iter().filter(|(_, node)| !node.is_schedulable()).map(|(id, _)| *id);
    lost.chain(others).next()
}

/// Returns the unschedulable nodes on which a system group runs an older version. A rollout skips them.
fn skipped_nodes<'s>(
    state: &'s State,
    record: &'s JobRecord,
    group: &'s str,
) -> impl Iterator<Item = NodeId> + 's {
    let current = record.current();
    let is_system = current.job.groups.get(group).is_some_and(|spec| spec.kind.is_per_node());
    let allocs = is_system.then(|| state.active_allocs(record, group)).into_iter().flatten();
    let nodes = allocs.filter(|alloc| !current.has_spec_of(alloc)).map(|alloc| alloc.node);
    nodes.filter(|id| state.nodes.get(id).is_some_and(|node| !node.is_schedulable()))
}

/// Describes the copies that a successful deployment has not reached.
fn left_behind(state: &State, record: &JobRecord, view: &DeploymentView) -> Vec<String> {
    let (mut notes, version) = (Vec::new(), view.version);
    for (name, group) in &view.groups {
        let shown = proto::names::group_name(&record.key.name, name);
        if let Some(node) = unavailable_node(state, record, name) {
            notes.push(format!(
                "{} of {} copies of {shown} cannot run while {}, and will get v{version} when the node is available.",
                group.missing,
                group.desired,
                state.describe_outage(node),
            ));
        }
        notes.extend(skipped_nodes(state, record, name).map(|node| {
            let outage = state.describe_outage(node);
            format!("A copy of {shown} keeps running an older version while {outage}, and will get v{version} afterward.")
        }));
    }
    notes
}

/// `next` is the status of the following version, if there is one.
fn message(view: &DeploymentView, next: Option<DeploymentStatus>) -> String {
    let sum =
        |count: fn(&GroupDeploymentView) -> u32| view.groups.values().map(count).fold(0, u32::saturating_add);
    let version = view.version;
    let progress = match sum(|group| group.canaries) {
        0 => format!("{} of {} updated", sum(|group| group.updated), sum(|group| group.desired)),
        canaries => format!("{} of {canaries} canaries healthy", sum(|group| group.healthy_canaries)),
    };
    match (view.status, view.rollback_of) {
        (DeploymentStatus::Running, _) if view.awaiting_promotion => {
            format!("deploying v{version}: {progress}, waiting for promotion")
        }
        (DeploymentStatus::Running, Some(failed)) => format!("rolling back v{failed}: {progress}"),
        (DeploymentStatus::Running, None) => format!("deploying v{version}: {progress}"),
        (DeploymentStatus::Paused, _) if view.failure.is_some() => format!("v{version} failed and is paused"),
        (DeploymentStatus::Paused, _) => format!("deployment of v{version} is paused: {progress}"),
        (DeploymentStatus::Successful, Some(failed)) => {
            format!("v{version} is stable; it rolled back v{failed}")
        }
        (DeploymentStatus::Successful, None) => format!("v{version} is stable"),
        (DeploymentStatus::Failed, None) if !view.health_gated => format!("v{version} failed to start"),
        (DeploymentStatus::Failed, Some(failed)) if !view.health_gated => {
            format!("the rollback of v{failed} failed to start")
        }
        (DeploymentStatus::Failed, Some(failed)) => format!("the rollback of v{failed} failed and is halted"),
        (DeploymentStatus::Failed, None) => format!("v{version} failed and is halted"),
        (DeploymentStatus::RolledBack, _) => {
            let fallback = view.fallback.unwrap_or_default();
            match next {
                Some(DeploymentStatus::Failed) => {
                    format!("v{version} failed, and so did its rollback to v{fallback}")
                }
                _ => format!("v{version} failed and was rolled back to v{fallback}"),
            }
        }
        (DeploymentStatus::Superseded, _) if next.is_none() => {
            format!("v{version} was stopped before it was stable")
        }
        (DeploymentStatus::Superseded, _) => format!("v{version} was superseded by v{}", version.next()),
    }
}

fn notes(state: &State, record: &JobRecord, version: &VersionRecord, view: &DeploymentView) -> Vec<String> {
    let (deployment, key) = (&version.deployment, &record.key);
    let is_current = version.version == record.current().version;
    let is_step = |name: &&String| version.job.groups.get(*name).is_some_and(|spec| spec.kind.is_batch());
    let steps: Vec<String> =
        deployment.groups.keys().filter(is_step).map(|name| format!("`{name}`")).collect();
    let mut notes = Vec::new();
    if view.failure.is_some() && !steps.is_empty() {
        notes
            .push(format!("A rollback does not undo what the migration step {} has done.", steps.join(", ")));
    } else if deployment.skips_steps && deployment.rollback_of.is_none() {
        notes.push(
            "A rollback does not undo migrations, and does not run the migration steps again.".to_owned(),
        );
    }
    if view.failure.is_some() && deployment.has_written_data && deployment.fallback.is_some() {
        notes.push(match view.status {
            DeploymentStatus::RolledBack => "The failed version ran on a writable volume. The rollback does not undo its changes there.",
            _ => "The new version has run on a writable volume and may have upgraded the data, so it was not rolled back.",
        }.to_owned());
    }
    if !is_current || record.stopped {
        return notes;
    }
    let halts = view.groups.keys().flat_map(|name| state.halts(record, name));
    let halts = halts.filter(|halt| halt.cause == RolloutReason::Deployment && view.status.is_active());
    notes.extend(halts.map(|halt| format!("Retrying after a failed attempt: {}.", halt.failure.message)));
    if deployment.is_successful() {
        notes.extend(left_behind(state, record, view));
    }
    let resume = format!("`minijob deployment resume {key}`");
    let fallback = deployment.fallback.and_then(|version| record.version(version));
    let correct = if fallback.is_some_and(|fallback| is_same_program(&fallback.job, &version.job)) {
        "Set working values with `minijob secret set`".to_owned()
    } else {
        format!("Submit a corrected job file, or roll back with `minijob revert {key}`")
    };
    notes.extend(match &deployment.phase {
        Phase::PausedByFailure(_) => Some(format!("{correct}. To try again, run {resume}.")),
        Phase::Paused => Some(format!("Continue with {resume}.")),
        Phase::Blocked(blocked) if blocked.blocker.is_precaution() => {
            Some(format!("The deployment is paused, and continues by itself when the missing copy is back. To continue without it, run {resume}."))
        }
        Phase::Blocked(_) => Some("The deployment is paused, and continues by itself when a node can take the copy.".to_owned()),
        Phase::Retrying(_) => Some("The version becomes stable if its tasks recover. Otherwise, submit a corrected job file.".to_owned()),
        Phase::Halted(_) => Some(format!("{correct}.")),
        Phase::Recovering(_) => Some(format!("Fix the cause, then run `minijob restart {key}`.")),
        _ if view.awaiting_promotion => Some(format!(
            "Continue with `minijob deployment promote {key}`, or roll back with `minijob deployment fail {key}`."
        )),
        _ => None,
    });
    notes
}

/// Returns the first halted rollout of each group that no deployment reports.
pub(crate) fn reported_halts<'s>(
    state: &'s State,
    record: &'s JobRecord,
) -> impl Iterator<Item = (&'s str, &'s Halt)> {
    let is_reported =
        |halt: &&Halt| halt.cause != RolloutReason::Deployment || record.current().deployment.is_successful();
    let groups = record.groups.keys();
    groups.filter_map(move |group| Some((group.as_str(), state.halts(record, group).find(is_reported)?)))
}

pub(crate) fn halt_message(record: &JobRecord, group: &str, halt: &Halt) -> String {
    let purpose = match halt.cause {
        RolloutReason::Drain => "move off a draining node",
        RolloutReason::Rebalance => "be rebalanced",
        RolloutReason::Hang => "replace a copy that does not answer",
        RolloutReason::Deployment => "be updated",
        RolloutReason::Template => "be restarted for a changed template",
    };
    let name = proto::names::group_name(&record.key.to_string(), group);
    format!("{name} cannot {purpose}, so the old allocations keep running: {}", halt.failure.message)
}
