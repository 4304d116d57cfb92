//! Invariant: every acknowledged write is applied exactly once.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::ids::{JobKey, RequestId};
use server_core::state::{Kind, Outcome};

use crate::invariants::{Step, ensure};
use crate::sim::{Sim, Violation};

const INVARIANT: &str = "durability";

/// The first outcome of every write that has a request ID.
#[derive(Default)]
pub struct Acknowledged {
    outcomes: BTreeMap<RequestId, Outcome>,
}

impl Acknowledged {
    /// Checks that a retried write gets the same outcome and changes nothing.
    pub fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        let (id, outcome) = (step.command.request, &step.applied.outcome);
        if id.is_none() {
            return Ok(());
        }
        let Some(first) = self.outcomes.get(&id) else {
            self.outcomes.insert(id, outcome.clone());
            return Ok(());
        };
        ensure(INVARIANT, first == outcome, || {
            format!("request {id} was answered {first:?} and then {outcome:?}")
        })?;
        let row = |of: Option<&Arc<_>>| of.map(Arc::as_ptr);
        let unchanged = key_of(&step.command.kind)
            .is_none_or(|key| row(step.before.jobs.get(key)) == row(step.after.jobs.get(key)));
        ensure(INVARIANT, unchanged, || format!("request {id} was applied twice"))
    }
}

fn key_of(kind: &Kind) -> Option<&JobKey> {
    match kind {
        Kind::PutJob { job, .. } => Some(&job.key),
        Kind::StopJob { key, .. }
        | Kind::StartJob { key }
        | Kind::StartRun { key, .. }
        | Kind::ScaleJob { key, .. }
        | Kind::RevertJob { key, .. }
        | Kind::ChangeDeployment { key, .. }
        | Kind::RestartJob { key, .. } => Some(key),
        _ => None,
    }
}

impl Sim {
    /// Checks that every acknowledged write was committed with the same outcome.
    pub fn check_acknowledged(&mut self) {
        let lost = self.clients.requests.iter().find_map(|request| {
            let acked = request.acked.as_ref()?;
            let committed = self.invariants.acknowledged.outcomes.get(&request.id);
            let cached =
                self.state.dedup.iter().find(|(id, _)| **id == request.id).map(|(_, cached)| &cached.outcome);
            let is_consistent = committed == Some(acked)
                && cached.is_none_or(|cached| cached == acked || *cached == Outcome::Done);
            (!is_consistent)
                .then(|| format!("request {} was answered {acked:?}; committed: {committed:?}", request.id))
        });
        if let Some(message) = lost {
            self.record_violation(INVARIANT, message);
        }
    }

    /// Runs the checks that apply only at the end of a run.
    pub fn check_final_state(&mut self) {
        self.check_acknowledged();
        self.check_replicas();
        if let Err(violation) = self.invariants.health_and_alerts.finish(&self.state) {
            self.record_violation(violation.invariant, violation.message);
        }
    }
}
