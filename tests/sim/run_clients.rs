//! The inputs of the seeds with runs: periodic and parameterized jobs, requests for them, and wrong wall clocks.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::{JobKey, RequestId};
use proto::model::{IfMissed, Job, JobType, OnLoss, Overlap, Parameter, Schedule, Times};
use server_core::state::Kind;
use support::rng::Rng;

use crate::event::{Event, Leadership};
use crate::log::Proposer;
use crate::sim::{FAULT_PERIOD, Sim, trace_line};
use crate::{clients, releases};

/// The seeds from this one on have jobs with runs and clock steps, in addition to the other jobs and faults.
pub const FIRST_SEED_WITH_RUNS: u64 = 1_000_000;
/// The largest difference between the state time and the wall clock that needs no clock step.
pub const CLOCK_TOLERANCE_MS: u64 = 1000;
const CLOCK_ERRORS_MS: [i64; 7] =
    [4000, -7000, 30_000, -30_000, 3_600_000, 25 * 86_400_000, -25 * 86_400_000];

impl Sim {
    /// Generates and schedules the requests and the clock errors.
    pub fn schedule_runs(&mut self) {
        let rng = &mut Rng::new(self.seed, "runs");
        for number in 0..rng.within(1, 2) {
            let mut job = job(rng, JobKey::new("default", format!("runs{number}")), self.machines.len());
            let mut at = rng.within(500, 4000);
            self.add_request(at, put(&job));
            loop {
                at += rng.within(50, 7000);
                if at >= FAULT_PERIOD {
                    break;
                }
                for (kind, position) in requests(rng, &mut job).into_iter().zip(0..) {
                    self.add_request(at + position * rng.below(1500), kind);
                }
            }
        }
        let mut at = 0;
        for _ in 0..rng.below(3) {
            at += rng.within(4000, 12_000);
            self.queue.at(at, Event::SetClocks(*rng.pick(&CLOCK_ERRORS_MS)));
            at += rng.within(500, 8000);
            self.queue.at(at, Event::SetClocks(0));
        }
    }

    /// Sets how far the wall clocks of all servers are ahead. A new error waits for the correction of the last one.
    pub fn set_clocks(&mut self, error_ms: i64) {
        if error_ms == 0 || self.state.clock.offset_ms.unsigned_abs() <= CLOCK_TOLERANCE_MS {
            trace_line!(self, "the wall clocks are {error_ms} ms ahead");
            self.clock_error_ms = error_ms;
        }
    }

    /// Proposes a clock step if the leader's wall clock differs from its state time.
    pub fn follow_wall_clock(&mut self, lead: Leadership) {
        let (error_ms, steady) = (self.clock_error_ms, self.steady_time(lead.server));
        let Some(leader) = self.leader(lead).filter(|leader| leader.epoch.is_some()) else { return };
        if leader.view.clock.offset_ms.abs_diff(error_ms) > CLOCK_TOLERANCE_MS && !leader.is_stepping_clock {
            leader.is_stepping_clock = true;
            let step = Kind::StepClock { to: steady.shifted(error_ms) };
            self.propose(lead, Proposer::Clock, step, RequestId(0));
        }
    }
}

fn put(job: &Job) -> Kind {
    Kind::PutJob { job: Box::new(job.clone()), expected: None, message: String::new(), found: Vec::new() }
}

fn requests(rng: &mut Rng, job: &mut Job) -> Vec<Kind> {
    let key = job.key.clone();
    match rng.below(100) {
        0..=24 => releases::release(rng, job),
        25..=36 => {
            job.schedule = rng.chance(850).then(|| schedule(rng));
            job.max_concurrent_runs = limit(rng, job);
        }
        37..=48 => return vec![Kind::StopJob { key: key.clone(), purge: false }, Kind::StartJob { key }],
        49..=51 => return vec![Kind::StopJob { key, purge: true }, put(job)],
        _ => {
            let count = rng.within(1, if job.schedule.is_some() { 1 } else { 4 });
            let start = |_| Kind::StartRun {
                key: key.clone(),
                parameters: BTreeMap::new(),
                idempotency_key: rng.chance(400).then(|| rng.below(3).to_string()),
            };
            return (0..count).map(start).collect();
        }
    }
    vec![put(job)]
}

fn job(rng: &mut Rng, key: JobKey, machines: usize) -> Job {
    let mut group = clients::group(rng, JobType::Batch, machines);
    group.count = 1;
    // Most jobs keep the defaults of a job with runs.
    if rng.chance(700) {
        (group.restart.attempts, group.reschedule.attempts, group.on_loss) = (Some(0), Some(0), OnLoss::Wait);
    }
    let parameter = Parameter { default: Some("all".into()) };
    let mut job = Job {
        // These jobs never rest. If they could preempt others, the cluster would not converge.
        priority: 1,
        schedule: rng.chance(750).then(|| schedule(rng)),
        parameters: Some(BTreeMap::from([("table".to_owned(), parameter)])),
        ..Job::new(key, JobType::Batch, [("a".to_owned(), group)])
    };
    job.max_concurrent_runs = limit(rng, &job);
    job
}

fn limit(rng: &mut Rng, job: &Job) -> Option<u32> {
    job.schedule.as_ref().is_none_or(|it| it.overlap == Overlap::Allow).then(|| rng.within(1, 3) as u32)
}

fn schedule(rng: &mut Rng) -> Box<Schedule> {
    let times = match *rng.pick(&[1, 2, 2, 3, 3, 5, 7, 60]) {
        60 => Times::Cron { expressions: vec!["* * * * *".into()], timezone: "Europe/Berlin".into() },
        seconds => Times::Every(Duration::from_secs(seconds)),
    };
    let overlap = *rng.pick(&[Overlap::Skip, Overlap::Queue, Overlap::Allow, Overlap::Replace]);
    Box::new(Schedule { times, overlap, if_missed: *rng.pick(&[IfMissed::RunOnce, IfMissed::Skip]) })
}
