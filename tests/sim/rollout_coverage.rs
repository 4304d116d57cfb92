//! Checks that the runs reach the situations that the deployment invariants are about.

use std::collections::BTreeSet;

use proto::model::{DeploymentStatus, Order};
use server_core::state::{Kind, MoveCause, RolloutReason, RolloutStep, Stage};

use crate::invariants::{Invariants, Step};

/// The names of the situations that a run has reached.
#[derive(Default)]
pub struct RolloutCoverage(BTreeSet<&'static str>);

impl RolloutCoverage {
    pub fn has_reached(&self, situation: &str) -> bool {
        self.0.contains(situation)
    }

    pub fn step(&mut self, step: &Step<'_>) {
        for (key, before) in step.before.jobs.iter() {
            let current = before.current();
            if current.deployment.status() != DeploymentStatus::Running || !current.deployment.is_gated() {
                continue;
            }
            let Some(after) = step.after.jobs.get(key).filter(|after| !after.stopped) else { continue };
            self.0.extend(after.version(current.version).map(|version| version.deployment.status().as_str()));
            if matches!(step.command.kind, Kind::EstablishLeadership { .. }) {
                self.0.insert("leader change");
            }
            if after.lost.len() > before.lost.len() {
                self.0.insert("lost node");
            }
        }
        if let Kind::ApplyPlan(plan) = &step.command.kind {
            let reports = |phrase: &str| plan.waits.iter().any(|wait| wait.message.contains(phrase));
            self.0.extend(reports("to pull the images").then_some("slow preparation"));
            self.0.extend(reports("no other node can start the whole job").then_some("failed preparation"));

            let mut steps = plan.steps.iter().map(|it| &it.step);
            let moves_with_new_version =
                steps.any(|it| matches!(it, RolloutStep::Move(_, MoveCause::NewVersion)));
            self.0.extend(moves_with_new_version.then_some("move with a new version"));
        }
        for (id, before) in step.before.allocs.iter() {
            let Some((replacement, after)) = before.replacement().zip(step.after.allocs.get(id)) else {
                continue;
            };
            if replacement.stage == Stage::Canary
                && after.replacement().is_some_and(|it| it.stage != Stage::Canary)
            {
                self.0.insert("promotion");
            }
            if after.is_occupant() {
                self.0.insert(match replacement.cause {
                    RolloutReason::Deployment if after.fence.is_some() && before.is_held() => {
                        "fenced handover"
                    }
                    RolloutReason::Deployment if after.ports.len() > before.ports.len() => {
                        "static port handover"
                    }
                    RolloutReason::Deployment => "handover",
                    RolloutReason::Drain => "drain handover",
                    RolloutReason::Template => "template handover",
                    RolloutReason::Hang => "handover after a hang",
                    RolloutReason::Rebalance => "rebalance handover",
                });
            }
        }
    }
}

/// Asserts that the runs together reach every deployment outcome and both update orders.
pub fn assert_coverage(runs: &[Invariants]) {
    let outcomes = ["successful", "rolled back", "superseded", "failed", "paused"];
    let interruptions = ["leader change", "lost node", "promotion"];
    let handovers = ["fenced handover", "static port handover", "drain handover", "template handover"];
    let mut missing: BTreeSet<&str> = outcomes.into_iter().chain(interruptions).chain(handovers).collect();
    let mut orders = BTreeSet::from([Order::StartFirst, Order::StopFirst]);
    for run in runs {
        missing = &missing - &run.rollout_coverage.0;
        orders = &orders - &run.healthy_minimum.seen_orders;
    }
    assert!(missing.is_empty() && orders.is_empty(), "the seeds do not reach {missing:?} and {orders:?}");
}
