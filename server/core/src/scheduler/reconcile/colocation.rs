//! Ties the placements of a colocated job to its node, and decides whether the job needs another node.

use std::collections::BTreeSet;

use proto::ids::NodeId;
use proto::model::Desired;

use super::outcome::Progress;
use super::{GroupDiff, SlotRequest};
use crate::scheduler::colocation::{Mismatch, fits_another_node, mismatch};
use crate::scheduler::filter::Request;
use crate::scheduler::filter::cache::FeasibilityCache;
use crate::scheduler::score::penalties;
use crate::state::{Alloc, JobRecord, MoveCause, RolloutReason, State, reruns_after_move};

/// Lets the job leave an unavailable node with the version that is being deployed, if only that version fits on
/// another node. A user who retires a host changes the job for that purpose, so the deployment must not wait for the
/// host. Runs before the deployment's next step is decided.
pub(super) fn prefer_new_version(
    state: &State,
    record: &JobRecord,
    diffs: &mut [GroupDiff],
    cache: &mut FeasibilityCache,
) {
    let deployment = &record.current().deployment;
    let is_deploying = deployment.keeps_fallback() && !deployment.needs_user();
    if !is_deploying || !must_leave(state, record, diffs) {
        return;
    }

    let mut fits = |cause| fits_another_node(state, record, cause, cache);
    if fits(MoveCause::Drain) || !fits(MoveCause::NewVersion) {
        return;
    }

    for diff in diffs {
        diff.moves_with_new_version = true;
        if matches!(diff.progress, Progress::Blocked(_)) {
            diff.progress = Progress::Busy;
        }
    }
}

/// Returns whether the job cannot run on its node any longer, and nothing but the lack of another node keeps it there.
fn must_leave(state: &State, record: &JobRecord, diffs: &[GroupDiff]) -> bool {
    let Some(node) = record.node.filter(|_| !record.stopped) else { return false };

    let is_idle = state.colocated_allocs(record).next().is_none();
    let is_schedulable = state.nodes.get(&node).is_some_and(|it| it.is_schedulable());
    let is_unavailable =
        !state.nodes.is_up(node) || state.nodes.is_draining(node) || (is_idle && !is_schedulable);

    is_unavailable
        && record.data_nodes().is_empty()
        && !runs_batch(state, record)
        && diffs.iter().all(|diff| diff.loss_wait.is_empty())
}

/// Returns whether a move would interrupt a batch allocation, such as a migration.
fn runs_batch(state: &State, record: &JobRecord) -> bool {
    state.colocated_allocs(record).any(|alloc| {
        let is_idle = alloc.cannot_start() && !alloc.has_started();
        alloc.is_active() && !is_idle && record.spec_of(alloc).is_some_and(|it| it.kind.is_batch())
    })
}

/// Restricts the placements in `diffs` to the job's node. If the job needs a node, sets `needs_node` in one diff
/// and defers the placements that must wait for it.
pub(super) fn restrict(
    state: &State,
    record: &JobRecord,
    diffs: &mut [GroupDiff],
    cache: &mut FeasibilityCache,
) {
    let groups = &record.current().job.groups;
    // A removed group may only have been renamed, and its successor needs its volumes and its container name.
    let stops: BTreeSet<_> = diffs.iter().flat_map(|diff| &diff.stop).map(|stop| stop.alloc).collect();
    let is_clearing = state.colocated_allocs(record).any(|alloc| {
        !groups.contains_key(&*alloc.group) && (alloc.desired != Desired::Run || stops.contains(&alloc.id))
    });
    let is_colocated =
        |diff: &&mut GroupDiff| groups.get(&diff.group).is_some_and(|it| !it.kind.is_per_node());
    let mut diffs: Vec<&mut GroupDiff> = diffs.iter_mut().filter(is_colocated).collect();
    let data = record.data_nodes();
    let may_move = !runs_batch(state, record);
    let is_moving = state.is_moving(record);
    for diff in &mut diffs {
        let leaves = |slot: &SlotRequest| slot.is_rebalanced() || slot.is_drained();
        diff.place.retain(|slot| !is_moving && !(leaves(slot) && (!may_move || !data.is_empty())));
        diff.place.retain(|slot| !is_clearing || slot.replaces.is_some() || slot.avoid.is_some());
        for slot in &mut diff.place {
            *slot = SlotRequest { only: record.node, has_data: !data.is_empty(), prefer: None, ..*slot };
        }
    }
    let stuck = diffs.iter().position(|diff| data.is_empty() && !is_moving && is_stuck(state, record, diff));
    let Some(first) = diffs.iter().position(|diff| !diff.place.is_empty()).or(stuck) else { return };
    let idle = state.colocated_allocs(record).next().is_none().then_some((first, MoveCause::Start));
    let need = match record.node {
        None => idle,
        Some(node) if data.iter().any(|bound| *bound != node) => Some((first, MoveCause::Volumes)),
        Some(_) if !data.is_empty() => idle,
        Some(_) if diffs[first].moves_with_new_version => Some((first, MoveCause::NewVersion)),
        Some(node) if !state.nodes.is_up(node) => Some((first, MoveCause::NodeLost)),
        Some(node) if state.nodes.is_draining(node) => Some((first, MoveCause::Drain)),
        Some(_) if diffs.iter().flat_map(|diff| &diff.place).any(SlotRequest::is_rebalanced) => {
            Some((first, MoveCause::Rebalance))
        }
        Some(node) => {
            let mut numbered = diffs.iter().enumerate();
            let need =
                numbered.find_map(|(at, diff)| Some((at, unsuitable(state, record, diff, node, cache)?)));
            need.or(stuck.map(|at| (at, MoveCause::StartFailure))).or(idle)
        }
    };
    let Some((at, cause)) = need else { return };
    let obstacle = match () {
        () if data.len() > 1 => Some(format!(
            "the job is colocated, but its volumes are on several nodes; see `minijob volume list {}`",
            record.key
        )),
        () if !may_move && cause == MoveCause::Volumes => {
            Some("the job moves to the node of its volumes when its batch allocations have ended".to_owned())
        }
        () if !may_move => return,
        () => diffs.iter().map(|diff| diff.loss_wait.clone()).find(|wait| !wait.is_empty()),
    };
    for diff in &mut diffs {
        diff.deferred = diff.place.extract_if(.., |slot| !may_stay(slot, cause)).collect();
        if let Some(obstacle) = &obstacle {
            diff.block_deferred(obstacle);
        }
    }
    diffs[at].needs_node = obstacle.is_none().then_some(cause);
}

/// Returns whether a slot goes back to the job's node if no node takes the whole job. It must have run before.
fn may_stay(slot: &SlotRequest, cause: MoveCause) -> bool {
    match cause {
        MoveCause::StartFailure => true,
        MoveCause::Start | MoveCause::Constraints => {
            slot.only.is_some()
                && slot.replaces.is_none()
                && (slot.avoid.is_some() || slot.fallback.is_some())
        }
        // The job's node works, so nothing else has to wait for the preparation of the next one.
        MoveCause::Rebalance => !slot.is_rebalanced(),
        MoveCause::Volumes | MoveCause::NodeLost | MoveCause::Drain | MoveCause::NewVersion => false,
    }
}

/// Returns why the job must leave `node` for the sake of one group. A move interrupts all groups, so a node
/// condition causes one only if the group has no allocation left.
fn unsuitable(
    state: &State,
    record: &JobRecord,
    diff: &GroupDiff,
    node: NodeId,
    cache: &mut FeasibilityCache,
) -> Option<MoveCause> {
    diff.place.first()?;
    let (request, deployment) =
        (Request::new(state, record, &diff.group, cache)?, &record.current().deployment);
    let is_down = state.active_allocs(record, &diff.group).next().is_none();
    let mismatch = mismatch(state, &request, node);
    let (is_excluded, lacks_docker) =
        (mismatch == Some(Mismatch::Excluded), mismatch == Some(Mismatch::NoDocker));
    let is_deployed = |slot: &SlotRequest| {
        slot.fallback.is_none()
            && slot.replaces.map_or(is_down, |it| it.replacement.cause == RolloutReason::Deployment)
    };
    let waits_for_user = deployment.keeps_fallback() && deployment.needs_user();
    if is_excluded && !waits_for_user && diff.place.iter().any(is_deployed) {
        return Some(MoveCause::Constraints);
    }
    let is_impaired = state.nodes.get(&node)?.start_blocker(request.spec()).is_some();
    (is_down && !deployment.keeps_fallback() && (lacks_docker || is_impaired))
        .then_some(MoveCause::StartFailure)
}

/// Returns whether a slot of the group cannot start on the job's node, whether or not it is still being retried.
/// While a rollback is possible, the new version is the more likely cause.
fn is_stuck(state: &State, record: &JobRecord, diff: &GroupDiff) -> bool {
    let (current, name) = (record.current(), diff.group.as_str());
    let occupants = record.filled.get(name).into_iter().flat_map(imbl::OrdMap::values).copied();
    let failed = record.group(name).into_iter().flat_map(|group| group.failed.values()).map(|slot| slot.last);
    let is_stuck = |alloc: &Alloc| {
        alloc.cannot_start()
            && alloc.desired == Desired::Run
            && diff.stop.iter().all(|stop| stop.alloc != alloc.id)
            && current.has_spec_of(alloc)
            && record.node == Some(alloc.node)
    };
    // A version that has never worked may fail everywhere. It tries each node once, unless that would interrupt
    // the allocations of an earlier version.
    let may_try = || {
        state.age_of(current.at, state.now) < penalties::MEMORY
            && state.colocated_allocs(record).all(|alloc| alloc.created >= current.revision)
    };
    !record.stopped
        && !current.deployment.keeps_fallback()
        && current.job.groups.get(name).is_some_and(|spec| reruns_after_move(&current.job, name, spec))
        && occupants.chain(failed).filter_map(|id| state.allocs.get(id)).any(is_stuck)
        && (current.deployment.is_successful() || may_try())
}

impl GroupDiff {
    /// Reports the deferred placements as waiting.
    pub(in crate::scheduler) fn block_deferred(&mut self, message: &str) {
        if !self.deferred.is_empty() {
            self.blocked += self.uncounted(&self.deferred);
            self.deferred.clear();
            message.clone_into(&mut self.node_wait);
        }
    }

    /// Like [`Self::block_deferred`], for a wait that is part of a normal move and raises no alert.
    pub(in crate::scheduler) fn await_preparation(&mut self, message: &str) {
        if !self.deferred.is_empty() {
            self.blocked += self.uncounted(&self.deferred);
            self.deferred.clear();
            message.clone_into(&mut self.preparation_wait);
        }
    }
}
