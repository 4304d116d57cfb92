//! Bugs that are injected around the production code, to prove that each promise can detect a violation.

use proto::view::JobStatus;
use server_core::state::{Applied, Command, DeploymentAction, DrainStep, Kind, State};

use crate::job::{Canary, Layout};
use crate::script::{self, Action, Script};
use crate::{generate, job, promises, world};

/// The number of seeds within which each bug must be detected.
const SEEDS: u64 = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The unmodified production code.
    None,
    /// `revert` without a version returns to the first version.
    RevertsToFirstVersion,
    /// The CLI waits for the job's health, which the old copies provide, and not for the deployment.
    FollowsOnlyHealth,
    /// A failed deployment is never rolled back.
    NeverRollsBack,
    /// The loss of any node fails the deployment.
    FailsOnNodeLoss,
    /// The scheduler is not woken when a node is uncordoned.
    MissesUncordon,
    /// Three copies are replaced at a time.
    IgnoresMaxParallel,
    /// Canaries are promoted without the user.
    PromotesByItself,
    /// Alerts resume one second after a drain.
    EndsMaintenanceAtOnce,
    /// Alerts stay off for a day after a drain, whatever the user has asked for.
    ProlongsMaintenance,
    /// A rebalance stops the old copy when it places the new one.
    StopsBeforeMove,
    /// `deployment pause` succeeds without an effect.
    IgnoresPause,
    /// The status does not mention the copies that are missing.
    HidesMissingCopies,
    /// The servers do not learn the slots of the copies that they do not know.
    IgnoresUnknownCopies,
}

/// The bug that breaks each promise.
const BUGS: [(&str, Bug); promises::ALL.len()] = [
    ("requests", Bug::RevertsToFirstVersion),
    ("exit_codes", Bug::FollowsOnlyHealth),
    ("rollbacks", Bug::NeverRollsBack),
    ("good_versions", Bug::FailsOnNodeLoss),
    ("convergence", Bug::MissesUncordon),
    ("healthy_minimum", Bug::IgnoresMaxParallel),
    ("promotion", Bug::PromotesByItself),
    ("quiet_maintenance", Bug::EndsMaintenanceAtOnce),
    ("maintenance_timeout", Bug::ProlongsMaintenance),
    ("rebalance", Bug::StopsBeforeMove),
    ("pause", Bug::IgnoresPause),
    ("unavailable_nodes", Bug::HidesMissingCopies),
    ("single_writer", Bug::IgnoresUnknownCopies),
];

impl Bug {
    /// Returns false if the bug cannot show in a script. Skipping those scripts keeps the test fast.
    fn may_show_in(self, script: &Script) -> bool {
        let has = |is_wanted: fn(&Action) -> bool| script.steps.iter().any(|step| is_wanted(&step.action));
        let layout = script.shape.layout;
        match self {
            Self::RevertsToFirstVersion => has(|it| *it == Action::Command(script::Command::Revert(None))),
            Self::MissesUncordon => layout == Layout::Volume && has(|it| matches!(it, Action::Drain(_))),
            Self::IgnoresMaxParallel => layout != Layout::DynamicPort,
            Self::PromotesByItself => script.shape.canary == Canary::Manual,
            Self::EndsMaintenanceAtOnce | Self::ProlongsMaintenance => true,
            Self::StopsBeforeMove => has(|it| matches!(it, Action::Rebalance { .. })),
            Self::IgnoresPause => has(|it| *it == Action::Command(script::Command::Pause)),
            Self::FailsOnNodeLoss | Self::HidesMissingCopies => {
                layout != Layout::DynamicPort && has(|it| matches!(it, Action::Disconnect(_)))
            }
            Self::IgnoresUnknownCopies => layout == Layout::Volume,
            Self::None | Self::FollowsOnlyHealth | Self::NeverRollsBack => true,
        }
    }

    pub fn edit_file(self, text: String) -> String {
        match self {
            Self::NeverRollsBack => text.replace("40s}", "40s, auto_revert: false}"),
            Self::IgnoresMaxParallel => text.replace("40s}", "40s, max_parallel: 3}"),
            Self::PromotesByItself => text.replace("canary: 1}", "canary: 1, auto_promote: true}"),
            _ => text,
        }
    }

    pub fn edit_status(self, mut status: JobStatus) -> JobStatus {
        status.deployment.health_gated &= self != Self::FollowsOnlyHealth;
        if self == Self::HidesMissingCopies {
            status.deployment.notes.clear();
        }
        status
    }

    pub fn apply(self, state: &mut State, mut command: Command) -> Applied {
        let now = command.now;
        let change = |action| {
            Command::internal(now, Kind::ChangeDeployment { key: job::key(), version: None, action })
        };
        match (self, &mut command.kind) {
            (Self::RevertsToFirstVersion, Kind::RevertJob { to: to @ None, .. }) => {
                *to = Some(proto::ids::JobVersion(1));
                state.apply(command)
            }
            (Self::FailsOnNodeLoss, Kind::NodeLiveness(_)) => {
                let mut applied = state.apply(command);
                applied.changes.merge(state.apply(change(DeploymentAction::Fail)).changes);
                applied
            }
            (Self::MissesUncordon, Kind::NodeEligibility { .. } | Kind::DrainNode { .. }) => {
                Applied { changes: Default::default(), ..state.apply(command) }
            }
            (
                Self::EndsMaintenanceAtOnce | Self::ProlongsMaintenance,
                Kind::DrainNode { step: DrainStep::Begin { maintenance_timeout, .. }, .. },
            ) => {
                let seconds = if self == Self::ProlongsMaintenance { 24 * 3600 } else { 1 };
                *maintenance_timeout = Some(std::time::Duration::from_secs(seconds));
                state.apply(command)
            }
            (Self::StopsBeforeMove, Kind::ApplyPlan(plan)) => {
                let pending = state.jobs.iter().flat_map(|(_, record)| record.rebalance.pending());
                let reason = proto::model::StopReason::Rebalanced;
                plan.stops
                    .extend(pending.map(|(alloc, _)| server_core::state::PlanStop { alloc: *alloc, reason }));
                state.apply(command)
            }
            (Self::IgnoresPause, Kind::ChangeDeployment { action: DeploymentAction::Pause, .. }) => {
                let applied = state.apply(command);
                state.apply(change(DeploymentAction::Resume));
                applied
            }
            (Self::IgnoresUnknownCopies, Kind::RegisterNode { reported, .. }) => {
                reported.iter_mut().for_each(|(_, status, _)| status.origin = None);
                state.apply(command)
            }
            _ => state.apply(command),
        }
    }
}

#[test]
fn each_promise_detects_its_bug() {
    for (promise, bug) in BUGS {
        let detects = |seed: &u64| {
            let script = generate::script(*seed);
            let is_broken = |bug| world::run(&script, bug, false).violations.contains_key(promise);
            bug.may_show_in(&script) && is_broken(bug) && !is_broken(Bug::None)
        };
        let seed = (0..SEEDS)
            .find(detects)
            .unwrap_or_else(|| panic!("the promise `{promise}` does not detect {bug:?}"));
        println!("{promise}: seed {seed}");
    }
}
