//! Bugs that the simulation can inject around the production code, to prove that an invariant detects each of
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client_core::assignments::{Action, Decision, LocalAlloc, Position};
use client_core::starts::{Inputs, Starts};
use client_core::task_machine::{Effect, Outcome, Phase, TaskState};
use proto::ids::{AllocId, JobKey, RequestId};
use proto::model::{AlertKind, DeploymentStatus, Desired, OnLoss, Overlap, StopReason};
use proto::time::Timestamp;
use server_core::alerts::Observed;
use server_core::fence::Fences;
use server_core::state::{Applied, Command, Kind, Plan, PlanStep, RolloutStep, Stage, State};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bug {
    /// The unmodified production code.
    #[default]
    None,
    /// The state machine records three times the capacity that a node reports.
    OverCommit,
    /// The leader acknowledges a write before the commit, so the write is lost if the leader is deposed.
    EarlyAcknowledgement,
    /// A restarted server resets its ID counter.
    ReusedIds,
    /// An agent stops the allocations that are missing from a complete set.
    AbsenceIsAStop,
    /// An agent restarts a stopped task.
    RestartOfStopped,
    /// A retried write is applied again.
    NoDeduplication,
    /// A restarted server applies the last command of its snapshot again.
    ReplayedTwice,
    /// A deposed leader keeps its agent sessions.
    SessionsOutliveEpoch,
    /// An agent accepts assignments from any leader epoch.
    AcceptsAnyEpoch,
    /// A leader acknowledges fence heartbeats without confirming its leadership.
    UnconfirmedFenceAck,
    /// A leader replaces lost allocations before their fences have expired.
    IgnoresFences,
    /// An agent starts a fenced task as if a heartbeat had just been confirmed.
    StartsWithoutLease,
    /// The scheduler hands a slot over to a healthy replacement without waiting for `min_healthy_time`.
    IgnoresMinHealthyTime,
    /// A new leader forgets that a deployment has failed, and continues it.
    LeaderForgetsFailure,
    /// A job's alert notifies once for each kind of failure, and not when a group goes down.
    AlertsOnlyByKind,
    /// The scheduled times that passed without a leader get no records.
    ForgetsMissedTimes,
    /// A new leader starts each schedule again from its beginning.
    RewindsSchedules,
    /// A run whose node is lost is placed again, although the job does not ask for that.
    ReplacesLostRuns,
    /// A run without a fence is given up as soon as its node is lost.
    GivesUpRunsAtOnce,
    /// A run is stopped when its lost node returns.
    StopsReturningRuns,
    /// Every schedule behaves as with `overlap: allow`.
    AllowsOverlap,
    /// Every schedule behaves as with `overlap: replace`.
    ReplacesRuns,
    Volumes(tests::volumes::Bug),
}

impl Bug {
    /// Applies a command.
    pub fn apply(self, state: &mut State, command: &Command) -> Applied {
        let mut taken = command.clone();
        if self == Self::NoDeduplication {
            taken.request = RequestId(0);
        }
        self.distort_runs(&mut taken.kind);
        let was_lost = self.lost_run_allocs(state);
        let applied = state.apply(taken);
        for id in was_lost {
            match state.allocs.get_mut(id) {
                Some(alloc) if self == Self::GivesUpRunsAtOnce && alloc.lost => {
                    alloc.lost_at = Some(Timestamp(1))
                }
                Some(alloc) if self == Self::StopsReturningRuns && !alloc.lost => {
                    alloc.desired = Desired::Stop(StopReason::NodeLost);
                }
                _ => {}
            }
        }
        if self == Self::RewindsSchedules && matches!(command.kind, Kind::EstablishLeadership { .. }) {
            for key in state.jobs.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                state.jobs.get_mut(&key).unwrap().runs.cursor.iter_mut().for_each(|it| it.at = it.since);
            }
        }
        if self == Self::OverCommit
            && let Kind::RegisterNode { identity, .. } = &command.kind
            && let Some(mut node) = state.nodes.get_mut(&identity.id)
        {
            Arc::make_mut(&mut node.identity).capacity =
                identity.capacity.plus(identity.capacity).plus(identity.capacity);
        }
        if self == Self::LeaderForgetsFailure && matches!(command.kind, Kind::EstablishLeadership { .. }) {
            forget_failures(state);
        }
        applied
    }

    /// Returns the lost allocations of runs without a fence, if the bug concerns them.
    fn lost_run_allocs(self, state: &State) -> Vec<AllocId> {
        if !matches!(self, Self::GivesUpRunsAtOnce | Self::StopsReturningRuns) {
            return Vec::new();
        }
        let lost = state.allocs.iter().filter(|(_, it)| it.lost && it.run.is_some() && it.fence.is_none());
        lost.map(|(id, _)| id).collect()
    }

    fn distort_runs(self, kind: &mut Kind) {
        match (self, kind) {
            (Self::ForgetsMissedTimes, Kind::AdvanceSchedules(steps)) => {
                steps.iter_mut().for_each(|step| step.missed.clear());
            }
            (Self::ReplacesLostRuns, Kind::PutJob { job, .. }) if job.has_runs() => {
                job.groups.values_mut().for_each(|group| group.on_loss = OnLoss::KeepReplacement);
            }
            (Self::AllowsOverlap, Kind::PutJob { job, .. }) => {
                job.schedule.iter_mut().for_each(|schedule| schedule.overlap = Overlap::Allow);
            }
            (Self::ReplacesRuns, Kind::PutJob { job, .. }) => {
                job.schedule.iter_mut().for_each(|schedule| schedule.overlap = Overlap::Replace);
            }
            _ => {}
        }
    }

    /// Runs after the alert conditions have been evaluated.
    pub fn after_evaluation(self, observed: &mut Observed) {
        for condition in observed.firing.values_mut().filter(|_| self == Self::AlertsOnlyByKind) {
            condition
                .causes
                .retain(|it| ![AlertKind::JobDown, AlertKind::StartOverdue].contains(&it.alert.kind));
            condition.causes.iter_mut().for_each(|it| it.id = it.alert.kind.as_str().to_owned());
        }
    }

    /// Runs after the scheduler has made a plan for `jobs`.
    pub fn after_scheduling(self, state: &State, jobs: &[JobKey], plan: &mut Plan) {
        if self != Self::IgnoresMinHealthyTime {
            return;
        }
        for (id, alloc) in state.allocs.iter().filter(|(_, alloc)| jobs.contains(&alloc.job)) {
            if alloc.healthy
                && alloc.replacement().is_some_and(|replacement| replacement.stage != Stage::Canary)
            {
                let (job, version, seen) = (alloc.job.as_ref().clone(), alloc.version, state.revision);
                plan.steps.push(PlanStep { job, version, seen, step: RolloutStep::HandOver(id) });
            }
        }
    }

    /// Runs after a server has restored its state, with or without a snapshot.
    pub fn after_restore(self, state: &mut State) {
        if self == Self::ReusedIds {
            state.next_id = 1;
        }
    }

    /// Returns whether the bug changes the state of a restarted server, so that replicas cannot be compared.
    pub fn shows_in_rebuilt_state(self) -> bool {
        self == Self::ReusedIds
    }

    /// Returns the index of the first command to replay after a snapshot of `from` commands.
    pub fn first_replayed(self, from: usize) -> usize {
        if self == Self::ReplayedTwice { from.saturating_sub(1) } else { from }
    }

    /// Returns whether deposed leaders keep their sessions.
    pub fn sessions_outlive_epoch(self) -> bool {
        self == Self::SessionsOutliveEpoch
    }

    /// Returns the position that an agent treats as its newest when it evaluates a set.
    pub fn newest(self, newest: Position, remote: Position) -> Position {
        if self != Self::AcceptsAnyEpoch || remote.is_not_older_than(newest) {
            return newest;
        }
        remote
    }

    /// Returns whether leaders acknowledge fence heartbeats without a quorum.
    pub fn skips_fence_confirmation(self) -> bool {
        self == Self::UnconfirmedFenceAck
    }

    /// Returns the fence state that the leader uses to replace lost allocations.
    pub fn fences(self, known: Fences) -> Fences {
        if self == Self::IgnoresFences { Fences::default() } else { known }
    }

    /// Whether leaders acknowledge before the commit.
    pub fn acknowledges_before_commit(self) -> bool {
        self == Self::EarlyAcknowledgement
    }

    /// Runs after an agent has evaluated a complete set.
    pub fn absent_are_stopped(
        self,
        decision: &mut Decision,
        held: &BTreeMap<AllocId, LocalAlloc>,
        named: &BTreeSet<AllocId>,
    ) {
        if self != Self::AbsenceIsAStop {
            return;
        }
        if *decision == Decision::Resync {
            *decision = Decision::Apply(Vec::new());
        }
        if let Decision::Apply(actions) = decision {
            let absent = held.iter().filter(|(id, entry)| !entry.has_ended && !named.contains(id));
            actions.extend(absent.map(|(id, _)| Action::Stop(*id, Duration::ZERO)));
        }
    }

    /// Runs before an agent adds a pending start.
    pub fn before_start(self, starts: &mut Starts<()>, inputs: Inputs<'_>) {
        if self == Self::StartsWithoutLease {
            starts.confirm(inputs.now, inputs);
        }
    }

    /// Runs after each step of a task state machine.
    pub fn after_step(self, state: TaskState, effects: Vec<Effect>) -> (TaskState, Vec<Effect>) {
        let stopped = state.phase == Phase::Ended(Outcome::Stopped) && effects.contains(&Effect::Save);
        if self != Self::RestartOfStopped || !stopped {
            return (state, effects);
        }
        let attempt = state.attempt + 1;
        let state = TaskState { phase: Phase::Starting, attempt, ..state };
        (state, vec![Effect::Save, Effect::Start(attempt), Effect::Report])
    }
}

fn forget_failures(state: &mut State) {
    let failed =
        state.jobs.iter().filter(|(_, it)| it.current().deployment.status() == DeploymentStatus::Failed);
    for key in failed.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
        let record = state.jobs.get_mut(&key).unwrap();
        let deployment = &mut Arc::make_mut(record.versions.last_mut().unwrap()).deployment;
        deployment.phase = deployment.running_phase();
        deployment.ended_at = None;
        deployment.progress_at = state.now;
    }
}
