//! A baseline for bin packing: best fit among a random sample of nodes.

use std::collections::BTreeMap;

use proto::ids::JobKey;
use proto::model::Resources;

use support::rng::Rng;

/// Identical nodes and their allocations.
#[derive(Debug)]
pub struct Sampled {
    machine: Resources,
    /// The number of feasible nodes sampled for each placement.
    pub sample_size: usize,
    rng: Rng,
    used: Vec<Resources>,
    placed: BTreeMap<JobKey, Vec<usize>>,
}

impl Sampled {
    /// Creates `machines` empty nodes with the capacity `machine`.
    #[must_use]
    pub fn new(machine: Resources, machines: usize, sample_size: usize, seed: u64) -> Self {
        let rng = Rng::new(seed, "drawn machines");
        Self {
            machine,
            sample_size,
            rng,
            used: vec![Resources::default(); machines],
            placed: BTreeMap::new(),
        }
    }

    /// Places all `count` allocations or none. Returns whether they were placed.
    pub fn place(&mut self, key: &JobKey, size: Resources, count: u32) -> bool {
        let mut machines = Vec::new();
        for _ in 0..count {
            let Some(machine) = self.best_sampled(size, &machines) else {
                machines.iter().for_each(|machine| self.release(*machine, size));
                return false;
            };
            self.used[machine] = self.used[machine].plus(size);
            machines.push(machine);
        }
        self.placed.insert(key.clone(), machines);
        true
    }

    /// Removes a job's allocations.
    pub fn remove(&mut self, key: &JobKey, size: Resources) {
        for machine in self.placed.remove(key).unwrap_or_default() {
            self.release(machine, size);
        }
    }

    /// Returns the number of nodes with at least one allocation.
    #[must_use]
    pub fn in_use(&self) -> usize {
        self.used.iter().filter(|used| **used != Resources::default()).count()
    }

    fn release(&mut self, machine: usize, size: Resources) {
        self.used[machine] = self.used[machine].minus(size).unwrap_or_default();
    }

    /// Samples feasible nodes and returns the best. Nodes that already run the job are a last resort.
    fn best_sampled(&mut self, size: Resources, others: &[usize]) -> Option<usize> {
        let mut order: Vec<usize> = (0..self.used.len()).collect();
        let mut sampled = Vec::new();
        for at in 0..order.len() {
            let other = at + self.rng.below((order.len() - at) as u64) as usize;
            order.swap(at, other);
            if self.free_after(order[at], size).is_some() {
                sampled.push(order[at]);
            }
            if sampled.len() == self.sample_size {
                break;
            }
        }
        let rank = |machine: &usize| {
            let (cpu, memory) = self.free_after(*machine, size).unwrap_or((1.0, 1.0));
            (others.contains(machine), 10f64.powf(cpu) + 10f64.powf(memory))
        };
        sampled.into_iter().min_by(|a, b| {
            let (a, b) = (rank(a), rank(b));
            a.0.cmp(&b.0).then(a.1.total_cmp(&b.1))
        })
    }

    /// Returns the free fractions of CPU and memory after a placement, or `None` if the allocation does not
    /// fit.
    fn free_after(&self, machine: usize, size: Resources) -> Option<(f64, f64)> {
        let free = self.machine.minus(self.used[machine].plus(size))?;
        let part = |free: u64, all: u64| free as f64 / all as f64;
        Some((
            part(free.cpu_millis, self.machine.cpu_millis),
            part(free.memory_bytes, self.machine.memory_bytes),
        ))
    }
}
