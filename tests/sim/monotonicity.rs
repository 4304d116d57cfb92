//! Invariant: every field has one writer, and observed state only moves forward.

use std::sync::Arc;

use proto::model::{Desired, StopReason};
use server_core::state::{Alloc, DrainStep, Kind, Role, RolloutReason, Stage, WatchdogStep};

use crate::invariants::{Step, ensure};
use crate::sim::Violation;

const INVARIANT: &str = "monotonicity";

/// Compares the states before and after a command.
#[derive(Default)]
pub struct Monotonicity;

impl Monotonicity {
    pub fn step(&self, step: &Step<'_>) -> Result<(), Violation> {
        ensure(INVARIANT, step.after.revision.0 == step.before.revision.0 + 1, || {
            "a command must advance the revision by one".into()
        })?;
        ensure(INVARIANT, step.after.steady_time() >= step.before.steady_time(), || {
            "the steady time went back".into()
        })?;
        ensure(INVARIANT, step.after.next_id >= step.before.next_id, || "next_id went back".into())?;
        for (id, after) in step.after.allocs.iter() {
            if let Some(before) = step.before.allocs.get(id) {
                check_immutable_fields(&step.command.kind, before, after)?;
                // A clock step moves the times in the reports.
                if !matches!(step.command.kind, Kind::StepClock { .. }) {
                    check_observed(&step.command.kind, before, after)?;
                }
                check_desired(&step.command.kind, before, after)?;
            }
        }
        for (id, after) in step.after.nodes.iter() {
            if let Some(before) = step.before.nodes.get(id) {
                let registers = matches!(step.command.kind, Kind::RegisterNode { .. });
                let same = before.generation == after.generation;
                ensure(INVARIANT, same || registers, || format!("the generation of {} changed", id.0))?;
                ensure(INVARIANT, after.generation >= before.generation, || "a generation went back".into())?;
            }
        }
        Ok(())
    }
}

fn check_immutable_fields(kind: &Kind, before: &Alloc, after: &Alloc) -> Result<(), Violation> {
    // The release of a hold adds the resources and ports that the predecessor was holding. The agent's first report
    // adds the dynamic port.
    let reserved =
        |alloc: &Alloc| Vec::from_iter(alloc.ports.iter().filter(|(name, _)| name != "any").cloned());
    let is_same_reservation = match before.is_held() && after.is_occupant() {
        true => {
            before.resources.fits(after.resources) && before.ports.iter().all(|it| after.ports.contains(it))
        }
        false => before.resources == after.resources && reserved(before) == reserved(after),
    };
    let same = before.job == after.job
        && before.group == after.group
        && before.index == after.index
        && before.node == after.node
        && before.spec_version == after.spec_version
        && is_same_reservation
        && before.created == after.created
        && before.previous == after.previous;
    ensure(INVARIANT, same, || format!("an immutable field of alloc {} changed", before.id.0))?;
    let stage = |alloc: &Alloc| match alloc.role {
        Role::Replacement(replacement) => u8::from(replacement.stage != Stage::Canary),
        Role::Occupant => 2,
        Role::Leaving => 3,
    };
    // The only step back: a successor that does not serve yet goes on starting beside its returning original.
    let is_displaced = matches!(kind, Kind::RegisterNode { .. })
        && before.is_occupant()
        && after.replacement().is_some_and(|it| it.cause == RolloutReason::Hang);
    ensure(INVARIANT, is_displaced || stage(after) >= stage(before), || {
        format!("the role of {} went from {:?} to {:?}", before.id.0, before.role, after.role)
    })?;
    ensure(INVARIANT, after.version >= before.version, || format!("the version of {} went back", before.id.0))
}

/// Checks the observed state, which only the owning agent writes through status reports and registration.
fn check_observed(kind: &Kind, before: &Alloc, after: &Alloc) -> Result<(), Violation> {
    let id = before.id.0;
    let changed = before.state != after.state
        || before.reported != after.reported
        || !(Arc::ptr_eq(&before.tasks, &after.tasks) || before.tasks == after.tasks);
    let by_agent = match kind {
        Kind::AllocStatus { node, .. } => *node == after.node,
        Kind::RegisterNode { identity, .. } => identity.id == after.node,
        _ => false,
    };
    ensure(INVARIANT, !changed || by_agent, || format!("{kind:?} changed the observed state of {id}"))?;
    let forward = before.state == after.state || before.state.can_transition_to(after.state);
    ensure(INVARIANT, forward, || format!("{id} went from {:?} to {:?}", before.state, after.state))?;
    ensure(INVARIANT, after.reported >= before.reported, || {
        format!("an outdated report for {id} was applied")
    })?;
    let is_frozen = !before.state.is_terminal() || (!changed && before.ended_at == after.ended_at);
    ensure(INVARIANT, is_frozen, || format!("{id} changed after it became terminal"))
}

/// Checks the desired state, which only plans, node registration, allocation restarts, drains and new runs may change.
/// In addition, a replacement or a step is abandoned when its deployment fails or its node is lost.
fn check_desired(kind: &Kind, before: &Alloc, after: &Alloc) -> Result<(), Violation> {
    let id = before.id.0;
    let by_server = match kind {
        Kind::ApplyPlan(_) | Kind::RegisterNode { .. } => true,
        Kind::StartRun { .. } | Kind::AdvanceSchedules(_) => {
            after.desired == Desired::Stop(StopReason::Replaced)
        }
        Kind::Watchdog(steps) => steps.contains(&WatchdogStep::Evict(before.id)),
        Kind::RestartAlloc { alloc } => *alloc == before.id,
        Kind::DrainNode { node, step: DrainStep::Advance } => *node == before.node,
        Kind::NodeLiveness(_) => {
            before.replacement().is_some()
                && after.lost
                && after.desired == Desired::Stop(StopReason::NodeLost)
        }
        // The purge removes the record of a successor that had a higher fencing token.
        Kind::PurgeNode { .. } => {
            before.lost && before.fence.is_some() && after.desired == Desired::Stop(StopReason::NodeLost)
        }
        Kind::AllocStatus { .. } | Kind::ChangeDeployment { .. } => {
            after.desired == Desired::Stop(StopReason::Abandoned)
        }
        _ => false,
    };
    let changed = before.desired != after.desired;
    ensure(INVARIANT, !changed || by_server, || format!("{kind:?} changed the desired state of {id}"))?;

    // A user may give up a lost allocation that was already stopping. Only the reason changes.
    let is_given_up = matches!(kind, Kind::RestartAlloc { .. })
        && before.lost
        && after.desired == Desired::Stop(StopReason::Restarted);
    ensure(INVARIANT, !changed || before.desired == Desired::Run || is_given_up, || {
        format!("the stop request for {id} was changed")
    })?;
    let healthier = after.healthy && !before.healthy;
    ensure(INVARIANT, !healthier || matches!(kind, Kind::PutHealth { .. }), || {
        format!("{kind:?} made {id} healthy")
    })?;
    let lost = after.lost && !before.lost;
    let by_absence = matches!(kind, Kind::NodeLiveness(_) | Kind::RegisterNode { .. });
    let is_given_up =
        matches!(kind, Kind::Watchdog(steps) if steps.contains(&WatchdogStep::GiveUp(before.id)));
    ensure(INVARIANT, !lost || by_absence || is_given_up, || format!("{kind:?} marked {id} as lost"))
}
