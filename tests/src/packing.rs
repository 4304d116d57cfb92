//! Measures bin-packing quality. Jobs from a mix of sizes are placed one at a time, and the result is
//! compared with a lower bound. A seed determines the jobs and the results.

use proto::ids::JobKey;
use proto::model::{Job, Resources, Spread};
use server_core::state::{Kind, Settings, Strategy};

use crate::kernel::{Kernel, machine, service};
use crate::sampled::Sampled;
use support::rng::Rng;

/// The capacity of every node: 8 cores and 32 GiB.
pub const MACHINE: Resources = Resources { cpu_millis: 8000, memory_bytes: 32 << 30 };
/// The number of racks. Nodes are assigned to them round-robin.
pub const RACKS: usize = 25;

/// A distribution of allocation sizes.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    /// The display name, which also seeds the random sizes.
    pub name: &'static str,
    size: fn(&mut Rng) -> Resources,
    /// The number of allocations per job.
    count: u32,
}

/// Allocations of at most an eighth of a node, with independent CPU and memory sizes.
pub const EASY: Mix = Mix { name: "easy sizes", size: easy, count: 1 };
/// Allocations that need 25% to 60% of one resource and little of the other. Only CPU-heavy and memory-heavy
/// allocations together fill a node.
pub const HARD: Mix = Mix { name: "hard sizes", size: hard, count: 1 };

fn easy(rng: &mut Rng) -> Resources {
    let cpu_millis = *rng.pick(&[50, 100, 200, 250, 500, 1000]);
    let megabytes: u64 = *rng.pick(&[128, 256, 512, 1024, 2048, 4096]);
    Resources { cpu_millis, memory_bytes: megabytes << 20 }
}

/// Sizes are drawn in thousandths of a node.
fn hard(rng: &mut Rng) -> Resources {
    let (large, small) = (rng.within(250, 600), rng.within(20, 200));
    let (cpu, memory) = if rng.chance(500) { (large, small) } else { (small, large) };
    Resources {
        cpu_millis: MACHINE.cpu_millis * cpu / 1000,
        memory_bytes: MACHINE.memory_bytes / 1000 * memory,
    }
}

/// Allocations with little CPU and much memory, so that the leftover CPU is unusable.
pub const LOPSIDED: Mix = Mix { name: "lopsided sizes", size: lopsided, count: 1 };

fn lopsided(rng: &mut Rng) -> Resources {
    let cpu_millis = *rng.pick(&[50, 100, 200]);
    let megabytes: u64 = *rng.pick(&[512, 1024, 2048, 4096]);
    Resources { cpu_millis, memory_bytes: megabytes << 20 }
}

/// The placement algorithm under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    /// The production scheduler.
    Production,
    /// Best fit by Nomad's published score among this many randomly sampled feasible nodes. Nomad samples
    /// `ceil(log2(nodes))` nodes for services and two for batch jobs.
    Sampling(usize),
}

/// A cluster that is being filled with jobs from a mix.
#[derive(Debug)]
pub struct Packing {
    mix: Mix,
    fleet: Fleet,
    rng: Rng,
    machines: usize,
    jobs: Vec<(JobKey, Resources)>,
    submitted: usize,
    requested: Requested,
}

#[derive(Debug)]
enum Fleet {
    Production(Box<Kernel>),
    Sampled(Sampled),
}

/// The total resources of all placed jobs.
#[derive(Clone, Copy, Debug, Default)]
struct Requested {
    cpu_millis: u64,
    memory_bytes: u64,
}

impl Packing {
    /// Creates an empty cluster of `machines` nodes.
    #[must_use]
    pub fn new(algorithm: Algorithm, mix: Mix, machines: usize, seed: u64) -> Self {
        let fleet = match algorithm {
            Algorithm::Production => {
                let mut kernel = Kernel::with_nodes((0..machines).map(in_racks));
                kernel
                    .apply(Kind::PutSettings(Settings { placement: Strategy::Pack, ..Settings::default() }));
                Fleet::Production(Box::new(kernel))
            }
            Algorithm::Sampling(sample_size) => {
                Fleet::Sampled(Sampled::new(MACHINE, machines, sample_size, seed))
            }
        };
        let rng = Rng::new(seed, mix.name);
        Self { mix, fleet, rng, machines, jobs: Vec::new(), submitted: 0, requested: Requested::default() }
    }

    /// Submits the next job of the mix and returns whether it was placed. A job that does not fit completely
    /// is removed.
    ///
    /// # Errors
    /// If the state rejects a plan.
    pub fn add(&mut self) -> Result<bool, String> {
        let size = (self.mix.size)(&mut self.rng);
        self.submitted += 1;
        let job = service(&format!("job-{}", self.submitted), self.mix.count, size);
        let key = job.key.clone();
        if !self.fleet.place(job, size, self.mix.count)? {
            return Ok(false);
        }
        self.jobs.push((key, size));
        self.requested.cpu_millis += size.cpu_millis * u64::from(self.mix.count);
        self.requested.memory_bytes += size.memory_bytes * u64::from(self.mix.count);
        Ok(true)
    }

    /// Adds jobs until the CPU or memory utilization reaches `percent`.
    ///
    /// # Errors
    /// If the state rejects a plan, or a job does not fit before the target is reached.
    pub fn fill_to(&mut self, percent: f64) -> Result<(), String> {
        while self.use_percent() < percent {
            if !self.add()? {
                return Err(format!("{}: full at {:.1} %", self.mix.name, self.use_percent()));
            }
        }
        Ok(())
    }

    /// Adds jobs until one does not fit. Returns the higher of the CPU and memory utilization in percent.
    ///
    /// # Errors
    /// See [`Self::add`].
    pub fn fill(&mut self) -> Result<f64, String> {
        while self.add()? {}
        Ok(self.use_percent())
    }

    /// Repeatedly removes a random job and refills to the previous utilization, `times` times the number of
    /// jobs.
    ///
    /// # Errors
    /// See [`Self::fill_to`].
    pub fn churn(&mut self, times: usize) -> Result<(), String> {
        let (job_count, goal) = (self.jobs.len(), self.use_percent());
        for _ in 0..job_count * times {
            if !self.jobs.is_empty() {
                let victim = self.rng.below(self.jobs.len() as u64) as usize;
                let (key, size) = self.jobs.swap_remove(victim);
                self.requested.cpu_millis -= size.cpu_millis * u64::from(self.mix.count);
                self.requested.memory_bytes -= size.memory_bytes * u64::from(self.mix.count);
                self.fleet.remove(&key, size)?;
            }
            self.fill_to(goal)?;
        }
        Ok(())
    }

    /// Returns the number of nodes in use divided by the lower bound, which assumes that allocations can be
    /// split.
    #[must_use]
    pub fn ratio(&self) -> f64 {
        self.fleet.in_use() as f64 / self.bound().max(1) as f64
    }

    /// Places a job of `count` allocations spread over racks. Returns the difference between the largest and
    /// smallest count per rack.
    ///
    /// # Errors
    /// If the job cannot be placed, or the algorithm is not the production scheduler.
    pub fn skew(&mut self, count: u32) -> Result<usize, String> {
        let Fleet::Production(kernel) = &mut self.fleet else {
            return Err("the sampling algorithm does not support spreads".to_owned());
        };
        let mut job = service("spread", count, Resources { cpu_millis: 50, memory_bytes: 64 << 20 });
        for group in job.groups.values_mut() {
            let racks = Spread { over: "meta.rack".to_owned(), weight: 50, targets: Default::default() };
            group.placement.spread.push(racks);
        }
        let key = kernel.submit(job);
        if kernel.place(&key)? < count as usize {
            return Err("cannot place the spread job".to_owned());
        }
        let mut racks = [0usize; RACKS];
        for (_, alloc) in kernel.state.allocs.iter().filter(|(_, alloc)| *alloc.job == key) {
            racks[(alloc.node.0 - in_racks(0).id.0) as usize % RACKS] += 1;
        }
        let (most, least) = (racks.iter().max(), racks.iter().min());
        Ok(most.unwrap_or(&0) - least.unwrap_or(&0))
    }

    fn use_percent(&self) -> f64 {
        let machines = self.machines as f64;
        let cpu = self.requested.cpu_millis as f64 / MACHINE.cpu_millis as f64;
        let memory = self.requested.memory_bytes as f64 / MACHINE.memory_bytes as f64;
        cpu.max(memory) / machines * 100.0
    }

    fn bound(&self) -> usize {
        let cpu = self.requested.cpu_millis.div_ceil(MACHINE.cpu_millis);
        cpu.max(self.requested.memory_bytes.div_ceil(MACHINE.memory_bytes)) as usize
    }
}

impl Fleet {
    /// Places all allocations of a job or none. Returns whether the job was placed.
    fn place(&mut self, job: Job, size: Resources, count: u32) -> Result<bool, String> {
        match self {
            Self::Production(kernel) => {
                let key = kernel.submit(job);
                let fits = kernel.place(&key)? == count as usize;
                if !fits {
                    kernel.purge(&key)?;
                }
                Ok(fits)
            }
            Self::Sampled(sampled) => Ok(sampled.place(&job.key, size, count)),
        }
    }

    fn remove(&mut self, key: &JobKey, size: Resources) -> Result<(), String> {
        match self {
            Self::Production(kernel) => kernel.purge(key),
            Self::Sampled(sampled) => {
                sampled.remove(key, size);
                Ok(())
            }
        }
    }

    fn in_use(&self) -> usize {
        match self {
            Self::Production(kernel) => {
                kernel.state.nodes.iter().filter(|(_, node)| node.alloc_count > 0).count()
            }
            Self::Sampled(sampled) => sampled.in_use(),
        }
    }
}

fn in_racks(number: usize) -> proto::model::NodeIdentity {
    let mut node = machine(number, MACHINE);
    node.attributes.insert("meta.rack".to_owned(), format!("rack-{}", number % RACKS));
    node
}
