//! Invariant: a step of the leader's wall clock, in either direction, neither fires nor stalls a timer, and
//! leaves no event in the future.
//!
//! The check steps a copy of the state, and compares the decisions for the copy with those for the original.

use proto::ids::JobKey;
use proto::time::Timestamp;
use server_core::controllers::{AllocHealthController, Controller, DrainController, MassLossController};
use server_core::scheduler::schedule;
use server_core::state::{Command, Kind, State};

use crate::invariants::{Step, ensure};
use crate::sim::Violation;

const INVARIANT: &str = "clock_steps";
/// Every this many revisions are checked.
const INTERVAL: u64 = 16;
const STEPS_MS: [i64; 4] = [25 * 86_400_000, -25 * 86_400_000, 7000, -7000];

pub fn check(step: &Step<'_>) -> Result<(), Violation> {
    let original = step.after;
    if !original.revision.0.is_multiple_of(INTERVAL) {
        return Ok(());
    }
    let by_ms = STEPS_MS[(original.revision.0 / INTERVAL) as usize % STEPS_MS.len()];
    let (mut stepped, to) = (original.clone(), original.now.shifted(by_ms));
    stepped.apply(Command::internal(original.steady_time(), Kind::StepClock { to }));
    stepped.revision = original.revision;
    let violations = stepped.check();
    ensure(INVARIANT, violations.is_empty(), || format!("a step by {by_ms} ms causes {violations:?}"))?;
    ensure(INVARIANT, stepped.all_events().all(|event| event.time <= to), || {
        format!("a step by {by_ms} ms leaves an event in the future")
    })?;
    let (expected, found) = (decisions(original), decisions(&stepped));
    ensure(INVARIANT, expected == found, || format!("a step by {by_ms} ms changes {expected} to {found}"))
}

/// Describes what the leader would do now, and after how long it would decide again.
fn decisions(state: &State) -> String {
    let remaining = |at: &Timestamp| at.since(state.now);
    let jobs: Vec<JobKey> = state.jobs.iter().map(|(key, _)| key.clone()).collect();
    let decision = schedule(state, &jobs, state.now);
    let timers: Vec<_> = decision.wake_at.iter().map(|(job, at)| (job, remaining(at))).collect();
    let controllers = [&AllocHealthController as &dyn Controller, &DrainController, &MassLossController];
    let steps = controllers.map(|controller| {
        let step = controller.decide(state, state.now);
        (step.proposals, step.wake_at.as_ref().map(remaining))
    });
    format!("{:?} {timers:?} {steps:?}", decision.plan)
}
