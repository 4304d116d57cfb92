//! Turns the verdicts of the nodes into observations, and compares a new version's requests with those of the old one.

use std::time::Duration;

use proto::ingress::{CopyState, Verdict};

use super::{Pass, Symptom};
use crate::catalog::ingress;
use crate::state::{Alloc, JobRecord, Observation, WatchdogStep};

/// The ingress already avoids the copy during this time.
const FAILURE_DELAY: Duration = Duration::from_secs(5);
/// Lets a new version warm up, and lets a fault of a dependency show in the old version too.
const REGRESSION_DELAY: Duration = Duration::from_secs(15);
const NO_INGRESS_DELAY: Duration = Duration::from_secs(30);
/// A new version is clearly worse if it fails twice the old version's share of the requests, and this many percent more.
const REGRESSION_MARGIN: u32 = 20;

impl Pass<'_> {
    pub(super) fn watch_requests(&mut self) {
        let state = self.state;
        let has_ingress = ingress::nodes(state).next().is_some();
        let is_listening = ingress::nodes(state).any(|node| !ingress::ports(node).is_empty());

        for (id, alloc) in state.allocs.iter().filter(|(_, alloc)| !alloc.is_terminal()) {
            let verdict = self.verdicts.0.get(&id);
            if verdict.is_none() && alloc.observation.is_none() && has_ingress == is_listening {
                continue;
            }
            let Some(record) = state.jobs.get(&alloc.job) else { continue };
            let is_routed =
                has_ingress && record.spec(&alloc.group).is_some_and(|it| !it.routed_ports().is_empty());

            let wanted = if alloc.lost {
                verdict.and_then(|verdict| self.judge_lost(verdict))
            } else if !alloc.is_active() {
                // Its observation is the baseline of its successor.
                continue;
            } else if !is_routed {
                None
            } else if is_listening {
                self.judge(record, alloc, verdict)
            } else {
                let since = self.lasting(id, Symptom::NoIngress, NO_INGRESS_DELAY);
                alloc
                    .observation
                    .as_deref()
                    .cloned()
                    .or(since.map(|since| Observation { verdict: None, since }))
            };

            let kind = |it: &Observation| it.verdict.as_ref().map(|verdict| verdict.state);
            if wanted.as_ref().map(kind) != alloc.observation.as_deref().map(kind) {
                self.steps.push(WatchdogStep::Observe(id, wanted));
            }
        }
    }

    fn observation(&self, verdict: Verdict) -> Observation {
        Observation { verdict: Some(verdict), since: self.now }
    }

    /// Returns the observation of a lost copy. One that keeps hanging must not stop its replacement when it returns.
    fn judge_lost(&self, verdict: &Verdict) -> Option<Observation> {
        if verdict.state == CopyState::Unanswered {
            return Some(self.observation(verdict.clone()));
        }
        (!verdict.state.is_failure()).then(|| self.observation(CopyState::Reachable.into()))
    }

    /// Returns the observation of a routed copy. A failure ends only when the copy has answered again.
    fn judge(&mut self, record: &JobRecord, alloc: &Alloc, verdict: Option<&Verdict>) -> Option<Observation> {
        let known = alloc.observation.as_deref().filter(|_| alloc.fails_requests()).cloned();
        let Some(verdict) = verdict.filter(|_| alloc.is_passing()) else { return known };
        if verdict.state == CopyState::Serving {
            return None;
        }

        if self.is_regression(record, alloc, verdict) {
            if self.lasting(alloc.id, Symptom::Regression, REGRESSION_DELAY).is_some()
                && verdict.state.is_failure()
            {
                self.steps.push(WatchdogStep::FailDeployment(alloc.id, verdict.message.clone()));
            }
            return known.or_else(|| Some(self.observation(CopyState::Suspected.into())));
        }

        if verdict.state.is_failure()
            && let Some(since) = self.lasting(alloc.id, Symptom::FailingRequests, FAILURE_DELAY)
        {
            return Some(Observation { verdict: Some(verdict.clone()), since });
        }
        known
    }

    fn is_regression(&self, record: &JobRecord, new: &Alloc, verdict: &Verdict) -> bool {
        let (state, current) = (self.state, record.current());
        let deployment = &current.deployment;
        let was_serving = deployment.groups.get(&*new.group).is_some_and(|group| group.healthy_at_start > 0);
        let is_on_trial = was_serving && current.is_gated_by(new) && deployment.rollback_of.is_none();
        if !is_on_trial || verdict.state == CopyState::Unreachable {
            return false;
        }

        let predecessor = new.previous.and_then(|id| state.allocs.get(id));
        let old =
            state.active_allocs(record, &new.group).chain(predecessor).filter(|it| !current.has_spec_of(it));
        let verdicts =
            old.flat_map(|alloc| alloc.verdict().into_iter().chain(self.verdicts.0.get(&alloc.id)));
        let baseline = verdicts.map(|verdict| u32::from(verdict.failed_percent)).max().unwrap_or(0);
        u32::from(verdict.failed_percent) >= 2 * baseline + REGRESSION_MARGIN
    }
}
