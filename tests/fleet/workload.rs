//! The workload: long-running services that are updated and scaled, and batch jobs that are submitted and
//! purged.

use std::collections::BTreeMap;

use proto::ids::JobKey;
use proto::model::{Affinity, Group, Job, JobType, Placement, Port, Resources, Spread, Task};
use server_core::state::Kind;
use support::rng::Rng;

use crate::fleet::{Fleet, FleetEvent, HOUR};

/// The mean duration of a batch allocation. Batch jobs make up 40% of all allocations.
const BATCH_MEAN_MS: u64 = 4 * HOUR;
const PER_BATCH: u64 = 40;
/// Allocation sizes in millicores and MiB.
const SHAPES: [(u64, u64); 6] = [(50, 64), (100, 128), (250, 256), (500, 1024), (1000, 2048), (100, 1500)];

/// The submitted jobs.
pub struct Workload {
    rng: Rng,
    services: Vec<Job>,
    service_count: usize,
    batches: u64,
}

impl Workload {
    pub fn new(services: usize, rng: Rng) -> Self {
        Self { rng, services: Vec::new(), service_count: services.max(4), batches: 0 }
    }
}

impl Fleet {
    pub fn run_workload(&mut self) {
        if self.workload.services.is_empty() {
            self.submit_services();
        }
        self.submit_batches();
        // On average, one update and one scaling per hour.
        let hourly = self.permille(1000 / 60);
        if self.workload.rng.chance(hourly) {
            self.change_a_service();
        }
        if self.workload.rng.chance(hourly) {
            self.scale_a_service();
        }
    }

    fn submit_services(&mut self) {
        let desired = self.workload.service_count;
        for number in 0..desired {
            let count = self.workload.rng.within(10, 90) as u32;
            let job = service(number, count, &mut self.workload.rng);
            self.workload.services.push(job.clone());
            self.put(job);
        }
        self.put(daemon());
        self.put(unplaceable());
    }

    fn submit_batches(&mut self) {
        // Submit batch allocations at the rate that keeps their number steady.
        let per_step = self.size.allocs as u64 * 4 / 10 * self.size.step_ms / BATCH_MEAN_MS;
        let mut left = self.workload.rng.within(per_step / 2, per_step * 3 / 2);
        while left > 0 {
            let count = self.workload.rng.within(1, 2 * PER_BATCH - 1).min(left);
            left -= count;
            self.workload.batches += 1;
            let job = batch(self.workload.batches, count as u32, &mut self.workload.rng);
            let key = job.key.clone();
            self.put(job);
            self.schedule_after(12 * HOUR, FleetEvent::Purge(key));
        }
    }

    fn change_a_service(&mut self) {
        let at = self.workload.rng.below(self.workload.services.len() as u64) as usize;
        let job = &mut self.workload.services[at];
        for task in job.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
            task.env.insert("AT".into(), self.now.to_string());
        }
        let job = job.clone();
        self.stats.changes += 1;
        self.put(job);
    }

    fn scale_a_service(&mut self) {
        let at = self.workload.rng.below(self.workload.services.len() as u64) as usize;
        let count = self.workload.rng.within(5, 95) as u32;
        let job = &mut self.workload.services[at];
        job.groups.values_mut().for_each(|group| group.count = count);
        let (key, group) = (job.key.clone(), String::new());
        self.stats.scalings += 1;
        self.apply(Kind::ScaleJob { key, group, count });
    }

    fn put(&mut self, job: Job) {
        self.stats.jobs += 1;
        self.apply(Kind::PutJob {
            job: Box::new(job),
            expected: None,
            message: String::new(),
            found: Vec::new(),
        });
    }
}

fn job(name: String, kind: JobType, count: u32, (cpu_millis, mib): (u64, u64)) -> Job {
    let resources = Resources { cpu_millis, memory_bytes: mib << 20 };
    let task = Task { resources, ..Task::new("/bin/true") };
    let group = Group { count, ..Group::new(kind, BTreeMap::from([(name.clone(), task)])) };
    Job::new(JobKey::new("default", name.clone()), kind, BTreeMap::from([(name, group)]))
}

fn service(number: usize, count: u32, rng: &mut Rng) -> Job {
    let shape = *rng.pick(&SHAPES);
    let mut job = job(format!("service-{number:04}"), JobType::Service, count, shape);
    job.priority = *rng.pick(&[50, 50, 80]);
    let group = job.groups.values_mut().next().unwrap();
    // Give a tenth of the services each kind of placement rule.
    match number % 10 {
        0 => {
            let spread = Spread { over: "meta.rack".into(), weight: 50, targets: BTreeMap::new() };
            group.placement = Placement { spread: vec![spread], ..Placement::default() };
        }
        1 => group.placement.constraints = vec!["meta.disk == \"ssd\"".into()],
        2 => group.placement.affinities = vec![Affinity { when: "meta.disk == \"ssd\"".into(), weight: 60 }],
        3 => {
            group.ports = BTreeMap::from([("http".into(), Port::fixed(8000 + number as u16 % 500))]);
            group.placement.distinct = Some("node".into());
        }
        _ => group.ports = BTreeMap::from([("http".into(), Port::DYNAMIC)]),
    }
    job
}

fn batch(number: u64, count: u32, rng: &mut Rng) -> Job {
    let shape = *rng.pick(&SHAPES);
    let mut job = job(format!("batch-{number:06}"), JobType::Batch, count, shape);
    job.priority = 30;
    job
}

fn daemon() -> Job {
    job("exporter".into(), JobType::System, 1, (20, 32))
}

/// A job that can never be placed. It must report a reason and must not affect other jobs.
fn unplaceable() -> Job {
    let mut job = job("impossible".into(), JobType::Service, 3, (100, 64));
    job.groups.values_mut().for_each(|group| group.placement.constraints = vec!["has(meta.gpu)".into()]);
    job
}
