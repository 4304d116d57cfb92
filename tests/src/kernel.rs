//! An in-process scheduler harness: a state, the production scheduler, and plan application.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use proto::ids::{AllocId, ClusterEpoch, JobKey, NodeId, ServerId};
use proto::model::{AllocState, AllocStatus, Group, Job, JobType, NodeIdentity, Resources, Task};
use server_core::scheduler::{SchedulerState, schedule_with};
use server_core::state::{Command, Gc, Kind, Outcome, Plan, State};

/// A cluster state with timing totals.
#[derive(Debug, Default)]
pub struct Kernel {
    /// The cluster state.
    pub state: State,
    /// Time spent in scheduling decisions.
    pub deciding: Duration,
    /// Time spent applying plans, including validation and events.
    pub applying: Duration,
    memory: SchedulerState,
}

impl Kernel {
    /// Creates a state in its first leader epoch with the given nodes.
    #[must_use]
    pub fn with_nodes(machines: impl IntoIterator<Item = NodeIdentity>) -> Self {
        let mut kernel = Self::default();
        let begin =
            Kind::EstablishLeadership { server: ServerId(1), boot_nonce: 1, cluster_epoch: ClusterEpoch(1) };
        kernel.apply(begin);
        for identity in machines {
            kernel.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
        }
        kernel
    }

    /// Wraps an existing state that is in its first leader epoch.
    #[must_use]
    pub fn from_state(state: State) -> Self {
        Self { state, ..Self::default() }
    }

    /// Applies a command.
    pub fn apply(&mut self, kind: Kind) -> Outcome {
        self.state.apply(Command::internal(self.state.now, kind)).outcome
    }

    /// Submits a job without scheduling it.
    pub fn submit(&mut self, job: Job) -> JobKey {
        let key = job.key.clone();
        self.apply(Kind::PutJob {
            job: Box::new(job),
            expected: None,
            message: String::new(),
            found: Vec::new(),
        });
        key
    }

    /// Schedules a job, applies the plan and returns the number of placed allocations.
    ///
    /// # Errors
    /// If no leader epoch has begun, or the state rejects any part of the plan.
    pub fn place(&mut self, key: &JobKey) -> Result<usize, String> {
        let epoch = self.state.leader_epoch.ok_or("no leader epoch has begun")?.epoch;
        // Hold a snapshot of the state during the decision, as the server does.
        let seen = self.state.clone();
        let started = Instant::now();
        let decision = schedule_with(&seen, std::slice::from_ref(key), seen.now, &mut self.memory);
        self.deciding += started.elapsed();
        let plan = Plan { leader_epoch: epoch, seq: self.state.last_plan_seq + 1, ..decision.plan };
        let started = Instant::now();
        let outcome = self.apply(Kind::ApplyPlan(plan));
        self.applying += started.elapsed();
        match outcome {
            Outcome::Planned { rejected } if rejected.is_empty() => Ok(decision.placements.len()),
            other => Err(format!("a plan was refused: {other:?}").chars().take(300).collect()),
        }
    }

    /// Stops and purges a job and its allocations.
    ///
    /// # Errors
    /// See [`Self::place`].
    pub fn purge(&mut self, key: &JobKey) -> Result<(), String> {
        let live: Vec<AllocId> =
            self.state.jobs.get(key).map(|job| job.live.iter().copied().collect()).unwrap_or_default();
        self.apply(Kind::StopJob { key: key.clone(), purge: true });
        self.place(key)?;
        for id in &live {
            let Some(node) = self.state.allocs.get(*id).map(|alloc| alloc.node) else { continue };
            let Some(generation) = self.state.nodes.get(&node).map(|node| node.generation) else { continue };
            let ended = AllocStatus::new(*id, 1, AllocState::Stopped, vec![]);
            self.apply(Kind::AllocStatus { node, generation, statuses: vec![ended] });
        }
        self.apply(Kind::Gc(Gc { allocs: live }));
        Ok(())
    }
}

/// Returns the identity of the node with the given number.
#[must_use]
pub fn machine(number: usize, capacity: Resources) -> NodeIdentity {
    NodeIdentity {
        id: NodeId(1_000_000 + number as u64),
        name: format!("node-{number:05}"),
        machine_id: format!("machine-{number}"),
        boot_id: "first".into(),
        address: format!("10.{}.{}.{}", number >> 16, number >> 8 & 255, number & 255),
        version: "0".into(),
        capacity,
        attributes: [("os".to_owned(), "linux".to_owned())].into(),
        failure_domain: None,
        leaving: None,
    }
}

/// Returns a service job with one group and one task that requests `resources`.
#[must_use]
pub fn service(name: &str, count: u32, resources: Resources) -> Job {
    let task = Task { resources, ..Task::new("/bin/true") };
    let group = Group { count, ..Group::new(JobType::Service, BTreeMap::from([("main".to_owned(), task)])) };
    let groups = BTreeMap::from([("main".to_owned(), group)]);
    Job::new(JobKey::new("default", name), JobType::Service, groups)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purging_a_job_frees_its_resources() {
        let capacity = Resources { cpu_millis: 4000, memory_bytes: 8 << 30 };
        let mut kernel = Kernel::with_nodes((0..3).map(|number| machine(number, capacity)));
        let requested = Resources { cpu_millis: 1500, memory_bytes: 1 << 30 };
        let first = kernel.submit(service("first", 7, requested));
        assert_eq!(kernel.place(&first), Ok(6), "two on each of three machines");
        kernel.purge(&first).expect("a plan of stops is never refused");
        assert_eq!((kernel.state.jobs.len(), kernel.state.allocs.len()), (0, 0));
        let second = kernel.submit(service("second", 6, requested));
        assert_eq!(kernel.place(&second), Ok(6));
    }
}
