//! The rules for rollouts in a group with a `primary` check.

use std::collections::BTreeSet;

use proto::ids::AllocId;
use proto::model::{Desired, StopReason};
use proto::time::Timestamp;

use super::GroupDiff;
use super::group::GroupView;
use crate::state::{Alloc, ELECTION_TIME, JobRecord, Phase, RolloutReason, State};

impl GroupView<'_> {
    /// Returns whether `old` is a working primary that must wait for its replicas. The role then moves only once, and to
    /// a copy that stays.
    pub(super) fn awaits_replicas(&self, old: &Alloc, cause: RolloutReason) -> bool {
        if !self.record.is_primary(old) || !old.is_passing() || cause == RolloutReason::Hang {
            return false;
        }

        let mut replicas =
            self.active.iter().filter(|other| other.id != old.id && !self.surplus.contains(&other.index));
        replicas.any(|replica| self.needs(replica, cause))
    }

    /// Keeps the primary out of the `surplus` copies until the others have exited, so that it hands over to a copy that
    /// stays. A submission that removes the primary is refused, but an automatic rollback cannot be.
    pub(super) fn spare_primary(&self, surplus: &mut BTreeSet<AllocId>) {
        let is_removed = |alloc: &&Alloc| alloc.desired == Desired::Stop(StopReason::ScaledDown);
        let is_last = surplus.len() == 1 && !self.stopping.iter().any(is_removed);
        if is_last || self.target == 0 {
            return;
        }

        if let Some(primary) = self.state.primary_of(self.record, self.name) {
            surplus.remove(&primary.id);
        }
    }

    /// Returns whether the group lacks a single primary, although no copy is missing. An unavailable node must not fail
    /// a deployment.
    pub(super) fn awaits_primary(&self) -> bool {
        self.missing.count == 0 && self.state.role_problem(self.record, self.name).is_some()
    }
}

/// Returns the cause if an updated group has had no single primary for too long, or wakes the job when that is due.
pub(super) fn missed_election(
    state: &State,
    record: &JobRecord,
    diff: &mut GroupDiff,
    now: Timestamp,
) -> Option<String> {
    let deployment = &record.current().deployment;
    if !deployment.is_timed() && deployment.phase != Phase::Ungated {
        return None;
    }

    // This version may be the fix for an older fault.
    let problem = state.role_problem(record, &diff.group)?;
    let deadline = problem.tolerated_until.max(deployment.progress_at.plus(ELECTION_TIME));
    if deadline > now {
        diff.wake_by(deadline);
        return None;
    }
    Some(problem.message)
}
