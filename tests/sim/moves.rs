//! Moves of colocated jobs: drains and changed pins that cause them, and preparations that are slow or fail.

use std::ops::Range;
use std::time::Duration;

use proto::ids::JobKey;
use proto::model::{Job, JobType, Resources};
use server_core::scheduler::{Preparation, Preparations};
use server_core::state::{DrainStep, Kind};
use support::rng::Rng;

use crate::event::Leadership;
use crate::sim::{FAULT_PERIOD, Sim, trace_line};

/// In these runs, all jobs are colocated and more nodes are drained.
pub const SEEDS_WITH_MOVES: Range<u64> = 700_000..800_000;

impl Sim {
    /// Submits a job that can move, drains about half of the machines, and cancels some of these drains.
    pub fn schedule_moves(&mut self) {
        let job = movable_job(&mut self.rng.preparations, self.machines.len());
        if self.seed.is_multiple_of(3) {
            self.schedule_pins(job);
        } else {
            self.submit(3000, job);
        }

        for machine in 0..self.machines.len() {
            let (rng, node) = (&mut self.rng.preparations, self.machines[machine].disk.node);
            if rng.chance(500) {
                continue;
            }

            let begin_at = rng.within(6000, FAULT_PERIOD);
            let cancel_at = rng.chance(300).then(|| rng.within(begin_at, FAULT_PERIOD));
            let deadline = rng.pick(&[None, Some(15), Some(60)]).map(Duration::from_secs);
            let step = DrainStep::Begin { deadline, maintenance_timeout: None, message: String::new() };

            self.add_request(begin_at, Kind::DrainNode { node, step });
            if let Some(at) = cancel_at {
                self.add_request(at, Kind::DrainNode { node, step: DrainStep::Cancel });
            }
        }
    }

    /// Submits `job` several times, each time pinned to a random machine.
    fn schedule_pins(&mut self, mut job: Job) {
        let later = [(); 3].map(|()| self.rng.preparations.within(6000, FAULT_PERIOD));

        for at in std::iter::once(3000).chain(later) {
            let pin = format!("n{}", self.rng.preparations.below(self.machines.len() as u64));
            job.groups.values_mut().for_each(|group| group.placement.node = Some(pin.clone()));
            self.submit(at, job.clone());
        }
    }

    fn submit(&mut self, at: u64, job: Job) {
        let job = Box::new(job);
        self.add_request(at, Kind::PutJob { job, expected: None, message: String::new(), found: Vec::new() });
    }

    /// Ends each pending preparation after a random number of ticks. Until the faults end, some are slow or fail.
    pub fn finish_preparations(&mut self, lead: Leadership) {
        let Some(leader) = self.leader(lead) else { return };
        let pending: Vec<Preparation> =
            leader.memory.preparations.iter().flat_map(Preparations::pending).collect();

        for preparation in pending {
            let rng = &mut self.rng.preparations;
            if !self.faults_ended && !rng.chance(20) {
                continue;
            }
            let has_failed = !self.faults_ended && rng.chance(400);
            let result = if has_failed { Err("the image is missing".to_owned()) } else { Ok(()) };
            trace_line!(self, "{preparation:?} ends with {result:?}");

            let Some(leader) = self.leader(lead) else { return };
            leader.memory.preparations.get_or_insert_default().finish(&preparation, result);
            leader.dirty.insert(preparation.job);
        }
    }
}

/// Returns a colocated service that fits on every machine. The other jobs of a run are often too large, or stopped.
fn movable_job(rng: &mut Rng, machines: usize) -> Job {
    let groups = ["a", "b"].map(|name| {
        let mut group = crate::clients::group(rng, JobType::Service, machines);
        group.ports.clear();
        for task in group.tasks.values_mut() {
            task.env = [("mode".to_owned(), "steady".to_owned())].into();
            task.resources = Resources { cpu_millis: 5, memory_bytes: 1 << 20 };
        }
        (name.to_owned(), group)
    });
    Job { colocate: true, ..Job::new(JobKey::new("default", "movable"), JobType::Service, groups) }
}
