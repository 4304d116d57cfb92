//! Invariants of jobs with runs:
//!
//! - `scheduled_times`: each scheduled time has exactly one record, and none before its time.
//! - `single_start`: a run starts in one allocation, unless the job asks for retries or replacements, or a user
//!   restarts it.
//! - `run_limit`: no more runs are placed at once than the job allows. A run on a lost node counts until its fence or
//!   `lost_run_timeout` has expired, unless it is placed again or its job was stopped. Without a fence, it also ends
//!   when another host replaces its node.
//! - `undisturbed_runs`: only a user, a node, a preemption or `overlap: replace` stops a run. A new version does not.
//!   Neither does the return of its node, unless the run has a fence or local data, or may be placed again.
//!
//! The checks take the job from the submitted command, compute the scheduled times by themselves and never read the
//! cursor. Unlike the servers, they know when the wall clock is wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use proto::ids::{AllocId, JobKey, Revision};
use proto::model::{Desired, Job, OnLoss, Overlap, RunStatus, StopReason, Times};
use proto::time::Timestamp;
use server_core::state::{Alloc, JobRecord, Kind, Outcome, State};

use crate::group_count::present;
use crate::injected_bugs::Bug;
use crate::invariants::{Step, ensure};
use crate::run_clients::FIRST_SEED_WITH_RUNS;
use crate::sim::{Sim, Violation};

/// If this many times are due at once, the earlier ones get no records.
const MOST_RECORDS_AT_ONCE: u64 = 100;
/// The times that a clock passed while it was this far ahead are due again after its correction.
const FAR_AHEAD_MS: i64 = 10_000;
/// A time that ran less early than this must not run again.
const SLIGHTLY_EARLY_MS: u64 = 600_000;

#[derive(Default)]
pub struct RunChecks {
    /// The jobs by the revision that created them.
    jobs: BTreeMap<Revision, JobChecks>,
    /// The job and the run of each allocation that must be the only one of its run to start.
    single: BTreeMap<AllocId, (Revision, u64)>,
    started: BTreeMap<(Revision, u64), AllocId>,
    /// The allocations that a user has restarted. Each allows its run one more start.
    restarted: BTreeSet<AllocId>,
    /// The statuses and the reasons of the runs.
    seen: BTreeSet<String>,
}

struct JobChecks {
    job: Job,
    /// The time between two scheduled times, while the schedule is in effect.
    period_ms: Option<u64>,
    recorded: BTreeMap<Timestamp, RunStatus>,
    /// The scheduled times up to this one need no further record.
    settled: Timestamp,
    /// The periods that a clock passed slightly early. They need no further record, even under another schedule.
    early: Vec<RangeInclusive<Timestamp>>,
    /// A version of the job has had `overlap: replace`.
    may_replace: bool,
    /// The lost allocations that count toward the limit, with the steady time of their loss.
    unreachable: BTreeMap<AllocId, Timestamp>,
}

impl RunChecks {
    pub fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        if let Kind::RestartAlloc { alloc } = step.command.kind {
            self.restarted.insert(alloc);
            self.started.retain(|_, first| *first != alloc);
        }
        for (key, record) in step.after.jobs.iter().filter(|(_, it)| it.current().job.has_runs()) {
            if let Some(job) = submitted(step, key) {
                self.jobs.entry(record.created).or_insert_with(|| JobChecks::new(job)).job = job.clone();
            }
            let checks = self.jobs.get_mut(&record.created).expect("a job begins with a submission");
            checks.check_times(step, record)?;
            checks.track_losses(step, record);
            checks.check_limit(step, record)?;
            checks.check_stops(step, record)?;
            let group = checks.job.groups.values().next().unwrap();
            if group.reschedule.attempts == Some(0) && group.on_loss == OnLoss::Wait {
                let runs =
                    present(step.after, record).filter_map(|it| Some((it.id, (record.created, it.run?))));
                self.single.extend(runs);
            }
            if step.applied.changes.jobs.contains(key) {
                let names = record.runs.iter().flat_map(|run| [run.status.as_str(), run.reason.as_str()]);
                let new: Vec<&str> = names.filter(|name| !self.seen.contains(*name)).collect();
                self.seen.extend(new.into_iter().map(str::to_owned));
            }
        }
        Ok(())
    }

    /// Checks a process start.
    pub fn start(&mut self, alloc: AllocId) -> Result<(), Violation> {
        let Some(run) = self.single.get(&alloc).filter(|_| !self.restarted.contains(&alloc)) else {
            return Ok(());
        };
        let first = *self.started.entry(*run).or_insert(alloc);
        ensure("single_start", first == alloc, || {
            format!("run {} starts in alloc {} after alloc {}", run.1, alloc.0, first.0)
        })
    }
}

/// Returns the job that this command has stored under `key`.
fn submitted<'s>(step: &Step<'s>, key: &JobKey) -> Option<&'s Job> {
    let Kind::PutJob { job, .. } = &step.command.kind else { return None };
    let Outcome::Written { revision, .. } = step.applied.outcome else { return None };
    (job.key == *key && revision == step.after.revision).then_some(&**job)
}

fn runs_at_most_once(record: &JobRecord, alloc: &Alloc) -> bool {
    record.spec_of(alloc).is_some_and(|spec| spec.on_loss == OnLoss::Wait)
}

impl JobChecks {
    fn new(job: &Job) -> Self {
        let (recorded, settled) = (BTreeMap::new(), Timestamp(0));
        Self {
            job: job.clone(),
            period_ms: None,
            recorded,
            settled,
            early: Vec::new(),
            may_replace: false,
            unreachable: BTreeMap::new(),
        }
    }

    fn check_times(&mut self, step: &Step<'_>, record: &JobRecord) -> Result<(), Violation> {
        let (key, now) = (&record.key, step.after.now);
        if now < step.before.now && step.before.clock.offset_ms >= FAR_AHEAD_MS {
            // The times that the wrong clock has skipped over may still run.
            self.settled = self.settled.min(now);
            let is_slight = step.before.now.0 - now.0 < SLIGHTLY_EARLY_MS;
            let first_early = self.recorded.keys().find(|time| is_slight && **time > now);
            self.early.extend(first_early.map(|first| *first..=step.before.now));
            self.recorded.retain(|time, status| (*time <= now || is_slight) && *status != RunStatus::Missed);
        } else if step.before.jobs.get(key).is_some_and(|before| now < before.created_at) {
            // The cursor remembers one range, which then reaches from the job's creation to the last early run.
            self.early.iter_mut().for_each(|it| *it = step.before.now.min(*it.start())..=*it.end());
        }
        let last_id = step.before.jobs.get(key).map_or(0, |before| before.runs.last_id);
        let is_truncated = record.runs.last_id.saturating_sub(last_id) >= MOST_RECORDS_AT_ONCE;
        for run in (last_id + 1..=record.runs.last_id).filter_map(|id| record.runs.get(id)) {
            let Some(time) = run.scheduled_at else { continue };
            let Some(period) = self.period_ms.filter(|period| time.0.is_multiple_of(*period) && time <= now)
            else {
                return ensure("scheduled_times", false, || format!("{time} of {key} is not due at {now}"));
            };
            let is_first = self.recorded.insert(time, run.status).is_none();
            ensure("scheduled_times", is_first, || format!("{time} of {key} has two records"))?;
            let mut later = (self.settled.0 / period + 1..).map(|number| Timestamp(number * period));
            let next = later.find(|time| !self.early.iter().any(|period| period.contains(time))).unwrap();
            ensure("scheduled_times", time <= next || is_truncated, || {
                format!("{next} of {key} has no record")
            })?;
            self.settled = self.settled.max(time);
        }
        let period_ms = self.job.schedule.as_ref().filter(|_| !record.stopped).map(|it| match &it.times {
            Times::Cron { .. } => 60_000,
            Times::Every(interval) => interval.as_millis() as u64,
        });
        if std::mem::replace(&mut self.period_ms, period_ms) != period_ms {
            self.settled = self.settled.max(now);
        }
        if period_ms.is_none() {
            // A user can repeat the times that a backward step has held, by stopping and starting the job.
            self.recorded.retain(|time, _| *time <= now);
        }
        Ok(())
    }

    fn track_losses(&mut self, step: &Step<'_>, record: &JobRecord) {
        let (state, now) = (step.after, step.after.steady_time());
        for alloc in record.live.iter().filter_map(|id| state.allocs.get(*id)) {
            let is_new = alloc.lost && step.before.allocs.get(alloc.id).is_some_and(|it| !it.lost);
            if is_new && alloc.is_occupant() && runs_at_most_once(record, alloc) {
                self.unreachable.insert(alloc.id, now);
            }
        }
        self.unreachable.retain(|id, lost_at| {
            let alloc = state.allocs.get(*id).filter(|it| it.lost && !it.is_terminal() && !record.stopped);
            let alloc = alloc.filter(|it| !is_ended_by_restore(step, it));
            let is_replaced = |node| state.nodes.get(&node).is_some_and(|node| node.is_replaced());
            let alloc = alloc.filter(|it| it.fence.is_some() || !is_replaced(it.node));
            alloc.is_some_and(|it| now.since(*lost_at) < it.fence.unwrap_or(state.settings.lost_run_timeout))
        });
    }

    fn check_limit(&self, step: &Step<'_>, record: &JobRecord) -> Result<(), Violation> {
        let is_serial = self.job.schedule.as_ref().is_some_and(|it| it.overlap != Overlap::Allow);
        let limit = if is_serial { 1 } else { self.job.max_concurrent_runs.unwrap() as usize };
        // Only a placement is checked, because a new version may lower the limit and a lost node may return.
        let count = present(step.after, record).count() + self.unreachable.len();
        let is_placed = present(step.after, record).any(|alloc| alloc.created == step.after.revision);
        ensure("run_limit", count <= limit || !is_placed, || {
            format!("{} has {count} runs at once, but the limit is {limit}", record.key)
        })
    }

    fn check_stops(&mut self, step: &Step<'_>, record: &JobRecord) -> Result<(), Violation> {
        use StopReason::{Drained, JobStopped, NodeLost, NodeUnsuitable, Preempted};
        self.may_replace |= self.job.schedule.as_ref().is_some_and(|it| it.overlap == Overlap::Replace);
        let was_running =
            |alloc: &&Alloc| step.before.allocs.get(alloc.id).is_some_and(|it| it.desired == Desired::Run);
        for alloc in present(step.after, record).filter(was_running) {
            let Desired::Stop(reason) = alloc.desired else { continue };
            let is_replaced = self.may_replace && alloc.run < Some(record.runs.last_id);
            let is_requested = step.command.kind == Kind::RestartAlloc { alloc: alloc.id }
                || is_ended_by_restore(step, alloc);
            let is_displaced = reason == NodeLost
                && (alloc.fence.is_some()
                    || record.is_tied_to_data(alloc)
                    || !runs_at_most_once(record, alloc));
            // The run continues in its first allocation, whose node has returned.
            let was_lost = |(id, first): (AllocId, &Alloc)| {
                first.lost && id < alloc.id && (&first.job, first.run) == (&alloc.job, alloc.run)
            };
            let is_duplicate =
                reason == StopReason::OriginalReturned && step.before.allocs.iter().any(was_lost);

            let holds = is_replaced
                || is_requested
                || is_duplicate
                || is_displaced
                || [JobStopped, NodeUnsuitable, Preempted, Drained].contains(&reason);
            ensure("undisturbed_runs", holds, || format!("alloc {} is stopped for {reason:?}", alloc.id.0))?;
        }
        Ok(())
    }
}

/// A restore that fails or is canceled ends the run that it has started.
fn is_ended_by_restore(step: &Step<'_>, alloc: &Alloc) -> bool {
    let is_by_transfer = matches!(step.command.kind, Kind::TransferVolumes { .. })
        || alloc.desired == Desired::Stop(StopReason::VolumeTransfer);
    is_by_transfer && alloc.job.name.starts_with("restore")
}

/// Describes why a job's runs have not recovered from the faults that ended at `calm`: the earlier runs must end,
/// and a schedule must start a later run.
pub fn unsettled(state: &State, record: &JobRecord, calm: Timestamp) -> Option<String> {
    if record.groups.values().any(|group| group.wait.is_some()) {
        return None;
    }
    let is_fenced = |id: &AllocId| state.allocs.get(*id).is_some_and(|it| it.lost && it.fence.is_some());
    if record.live.iter().any(is_fenced) {
        return None;
    }
    let is_periodic = record.current().job.schedule.is_some();
    if let Some(open) = record.runs.in_progress().find(|it| !is_periodic || it.run.created_at <= calm) {
        return Some(format!("{} has the unfinished run {open:?}", record.key));
    }
    let has_started = record.runs.iter().any(|run| run.scheduled_at > Some(calm) && run.started_at.is_some());
    (is_periodic && !has_started).then(|| format!("{} starts no run: {:?}", record.key, record.runs.cursor))
}

#[test]
fn simulation_reaches_every_run_status() {
    let statuses =
        ["queued", "pending", "running", "succeeded", "failed", "lost", "canceled", "skipped", "missed"];
    let mut missing: BTreeSet<&str> = statuses.into_iter().chain(["replaced"]).collect();
    for seed in FIRST_SEED_WITH_RUNS..FIRST_SEED_WITH_RUNS + 200 {
        let mut sim = Sim::new(seed, Bug::None, false);
        assert_eq!(sim.run(), None, "seed {seed}");
        missing.retain(|name| !sim.invariants.runs.seen.contains(*name));
        if missing.is_empty() {
            return;
        }
    }
    panic!("200 seeds do not reach {missing:?}");
}
