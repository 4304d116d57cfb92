//! Runs the invariant checks after every command. Each invariant has its own module.

use std::collections::BTreeSet;

use proto::ids::RequestId;
use server_core::state::{Applied, Command, State};

use crate::capacity::Capacity;
use crate::catalog::CatalogSession;
use crate::durability::Acknowledged;
use crate::explicit_stop::ExplicitStop;
use crate::failed_versions::FailedVersions;
use crate::fence_exclusion::Tokens;
use crate::group_count::Count;
use crate::health_and_alerts::HealthAndAlerts;
use crate::healthy_minimum::HealthyMinimum;
use crate::leader_epochs::LeaderEpochs;
use crate::monotonicity::Monotonicity;
use crate::roles::PrimaryLast;
use crate::rollout_coverage::RolloutCoverage;
use crate::runs::RunChecks;
use crate::sim::Violation;
use crate::stop_first::StopFirst;
use crate::uniqueness::Uniqueness;

/// The state of all invariant checkers.
#[derive(Default)]
pub struct Invariants {
    pub capacity: Capacity,
    pub catalog: CatalogSession,
    pub count: Count,
    pub monotonicity: Monotonicity,
    pub explicit_stop: ExplicitStop,
    pub acknowledged: Acknowledged,
    pub uniqueness: Uniqueness,
    pub tokens: Tokens,
    pub epochs: LeaderEpochs,
    pub health_and_alerts: HealthAndAlerts,
    pub healthy_minimum: HealthyMinimum,
    pub failed_versions: FailedVersions,
    pub stop_first: StopFirst,
    pub rollout_coverage: RolloutCoverage,
    pub primary_last: PrimaryLast,
    pub runs: RunChecks,
    requests: BTreeSet<RequestId>,
    pub storage: tests::volumes::Storage,
}

/// An applied command, with the states before and after it.
pub struct Step<'a> {
    pub before: &'a State,
    pub command: &'a Command,
    pub applied: &'a Applied,
    pub after: &'a State,
}

impl Invariants {
    /// Checks the invariants for one applied command.
    pub fn check(
        &mut self,
        before: &State,
        command: &Command,
        applied: &Applied,
        after: &State,
    ) -> Result<(), Violation> {
        let step = Step { before, command, applied, after };
        self.capacity.step(&step)?;
        self.healthy_minimum.step(&step, &self.count.known_healthy)?;
        self.catalog.step(&step)?;
        self.count.step(&step)?;
        self.monotonicity.step(&step)?;
        self.acknowledged.step(&step)?;
        self.uniqueness.step(&step)?;
        self.epochs.step(&step)?;
        self.failed_versions.step(&step)?;
        self.primary_last.step(&step)?;
        self.runs.step(&step)?;
        self.stop_first.step(&step);
        self.rollout_coverage.step(&step);
        crate::clock_steps::check(&step)?;
        self.health_and_alerts.step(&step)?;

        // A retried request changes nothing, but has the outcome of its first attempt.
        if self.requests.insert(command.request) || command.request == RequestId(0) {
            self.storage.promises.applied(&command.kind, &applied.outcome, after);
        }
        if let Some((invariant, message)) = self.storage.promises.violation.take() {
            return Err(Violation { invariant, message });
        }

        let found = after.check();
        match found.first() {
            None => Ok(()),
            Some(first) => Err(Violation { invariant: "state_check", message: first.to_string() }),
        }
    }
}

/// Returns a violation of `invariant` unless `holds` is true.
pub fn ensure(
    invariant: &'static str,
    holds: bool,
    message: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { invariant, message: message() }) }
}
