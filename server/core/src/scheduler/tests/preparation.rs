//! A colocated job keeps running until its next node has prepared it.

use std::time::Duration;

use proto::view::Health;

use super::*;
use crate::health::{drain_blockers, group_counts, job_health};
use crate::scheduler::{Preparation, Preparations, SchedulerState, schedule_with};

const PREPARING: &str = "waiting for node n1 to pull the images and check the tasks";

/// A cluster whose leader prepares moves. The job `shop` runs on `n0`, and requests 3 of a node's 4 cores.
struct Leader {
    world: World,
    memory: SchedulerState,
}

impl Leader {
    fn new(nodes: u64) -> Self {
        Self::with_job(nodes, shop())
    }

    fn with_job(nodes: u64, job: Job) -> Self {
        let mut world = World::new(nodes);
        world.put(job);
        (0..3).for_each(|_| world.settle_healthy());
        assert_eq!(world.allocs_on(0).len(), 2);

        let preparations = Some(Preparations::default());
        Self { world, memory: SchedulerState { preparations, ..SchedulerState::default() } }
    }

    fn draining(nodes: u64) -> Self {
        let mut leader = Self::new(nodes);
        leader.world.drain(0, Some(Duration::from_secs(600)));
        leader
    }

    /// Schedules until the plan is empty, and returns the node that must prepare the job.
    fn settle(&mut self) -> Option<u64> {
        for _ in 0..10 {
            let state = &self.world.state;
            let jobs: Vec<JobKey> = state.jobs.keys().cloned().collect();
            let plan = schedule_with(state, &jobs, state.now, &mut self.memory).plan;
            if plan.is_empty() {
                return self.pending().map(|preparation| self.world.index_of(preparation.node));
            }
            self.world.plan(plan);
            self.world.check();
        }
        panic!("the scheduler did not converge");
    }

    fn pending(&self) -> Option<Preparation> {
        self.memory.preparations.iter().flat_map(Preparations::pending).next()
    }

    fn preparations(&mut self) -> &mut Preparations {
        self.memory.preparations.as_mut().expect("the leader prepares moves")
    }

    fn finish(&mut self, result: Result<(), &str>) {
        let preparation = self.pending().expect("a preparation is pending");
        self.preparations().finish(&preparation, result.map_err(str::to_owned));
    }

    /// Returns the job's node, and the number of its allocations that keep running.
    fn position(&self) -> (u64, usize) {
        let node = self.world.state.jobs.get(&shop().key).and_then(|record| record.node);
        let active = self.world.live("shop").into_iter().filter(|id| self.world.alloc(*id).is_active());
        (self.world.index_of(node.expect("the job has a node")), active.count())
    }

    fn wait(&self) -> &str {
        let group = self.world.state.jobs.get(&shop().key).and_then(|record| record.group("shop"));
        group.and_then(|group| group.wait.as_ref()).map_or("", |wait| &wait.message)
    }
}

fn shop() -> Job {
    with_resources(Job { colocate: true, ..job("shop", 2) }, 1500, 1 << 20)
}

#[test]
fn drained_job_stops_only_after_the_preparation() {
    let mut leader = Leader::draining(2);
    assert_eq!((leader.settle(), leader.position(), leader.wait()), (Some(1), (0, 2), ""));

    leader.finish(Ok(()));
    assert_eq!((leader.settle(), leader.position()), (None, (1, 0)));
}

#[test]
fn new_constraints_stop_the_job_only_after_the_preparation() {
    let (mut leader, mut next) = (Leader::new(2), shop());
    next.groups.values_mut().for_each(|group| group.placement.node = Some("n1".into()));
    leader.world.put(next);
    assert_eq!((leader.settle(), leader.position()), (Some(1), (0, 2)));

    leader.finish(Ok(()));
    assert_eq!((leader.settle(), leader.position()), (None, (1, 0)));
}

#[test]
fn changed_pin_during_a_drain_is_prepared_without_pausing_the_deployment() {
    let pinned = |node: &str| {
        let mut job = shop();
        job.groups.values_mut().for_each(|group| group.placement.node = Some(node.into()));
        job
    };
    let mut leader = Leader::with_job(2, pinned("n0"));
    leader.world.drain(0, None);
    assert_eq!((leader.settle(), leader.position()), (None, (0, 2)));

    leader.world.put(pinned("n1"));
    assert_eq!((leader.settle(), leader.position()), (Some(1), (0, 2)));
    let record = leader.world.state.jobs.get(&shop().key).expect("the job exists");
    assert!(!record.current().deployment.is_blocked());

    leader.finish(Ok(()));
    assert_eq!((leader.settle(), leader.position()), (None, (1, 0)));
}

#[test]
fn job_stays_while_all_nodes_fail_and_tries_them_again() {
    const BLOCKED: &str = "no other node can start the whole job: no image";

    let mut leader = Leader::draining(3);
    for node in [1, 2] {
        assert_eq!(leader.settle(), Some(node));
        leader.finish(Err("no image"));
    }
    assert_eq!((leader.settle(), leader.position(), leader.wait()), (None, (0, 2), BLOCKED));

    leader.world.advance(30_000);
    assert_eq!((leader.settle(), leader.position(), leader.wait()), (Some(1), (0, 2), BLOCKED));
    leader.finish(Ok(()));
    assert_eq!((leader.settle(), leader.position(), leader.wait()), (None, (1, 0), ""));
}

#[test]
fn result_from_an_abandoned_target_is_ignored() {
    let mut leader = Leader::draining(3);
    assert_eq!(leader.settle(), Some(1));
    let abandoned = leader.pending().expect("a preparation is pending");
    cordon(&mut leader.world, 1);
    assert_eq!(leader.settle(), Some(2));

    leader.preparations().finish(&abandoned, Ok(()));
    assert_eq!((leader.settle(), leader.position()), (Some(2), (0, 2)));
}

#[test]
fn job_is_evaluated_again_while_it_waits() {
    let mut leader = Leader::draining(2);
    let state = &leader.world.state;
    let decision = schedule_with(state, &[shop().key], state.now, &mut leader.memory);
    assert_eq!(decision.wake_at.get(&shop().key), Some(&state.now.plus(Duration::from_secs(5))));
}

#[test]
fn retry_preempts_nothing() {
    let mut leader = Leader::draining(2);
    leader.world.state.settings.preemption = true;
    assert_eq!(leader.settle(), Some(1));
    leader.finish(Err("no image"));
    assert_eq!(leader.settle(), None);

    leader.world.put(Job { priority: 1, ..with_resources(job("other", 1), 2000, 1) });
    leader.settle();
    leader.world.advance(30_000);
    assert_eq!((leader.settle(), leader.world.allocs_on(1)), (None, vec![("other.0".to_owned(), true)]));
}

#[test]
fn drained_job_with_an_empty_slot_moves_at_once() {
    let mut leader = Leader::draining(2);
    assert_eq!(leader.settle(), Some(1));

    let failed = leader.world.live("shop")[0];
    report_exit(&mut leader.world, failed, ExitReason::Exit(1));
    leader.world.advance(60_000);
    assert_eq!((leader.settle(), leader.position().0), (None, 1));
}

#[test]
fn job_that_no_longer_runs_moves_at_once() {
    for is_lost in [true, false] {
        let mut leader = Leader::draining(2);
        assert_eq!(leader.settle(), Some(1));

        if is_lost {
            leader.world.lose(leader.world.node(0));
        } else {
            leader.world.advance(600_000);
            let step = crate::state::DrainStep::Advance;
            leader.world.apply(Kind::DrainNode { node: leader.world.node(0), step });
            for id in leader.world.live("shop") {
                leader.world.report(0, AllocStatus::new(id, u64::MAX, AllocState::Stopped, Vec::new()));
            }
        }
        assert_eq!((leader.settle(), leader.position().0), (None, 1), "lost: {is_lost}");
    }
}

#[test]
fn target_holds_the_capacity_until_the_drain_is_canceled() {
    let mut leader = Leader::draining(2);
    assert_eq!(leader.settle(), Some(1));
    leader.world.put(with_resources(job("other", 1), 2000, 1));
    assert_eq!((leader.settle(), leader.world.live("other").len()), (Some(1), 0));
    let state = leader.world.state.clone();
    assert_eq!(leader.preparations().take_released(&state), []);

    leader.world.cancel_drain(0);
    assert_eq!((leader.settle(), leader.position()), (None, (0, 2)));
    assert_eq!(leader.preparations().take_released(&state), [leader.world.node(1)]);
}

#[test]
fn slow_preparation_is_reported_without_an_alert() {
    let mut leader = Leader::draining(2);
    assert_eq!((leader.settle(), leader.wait()), (Some(1), ""));

    leader.world.advance(5000);
    assert_eq!((leader.settle(), leader.position(), leader.wait()), (Some(1), (0, 2), PREPARING));
    let state = &leader.world.state;
    let record = state.jobs.get(&shop().key).expect("the job exists");
    assert_eq!(job_health(state, record, &group_counts(state, record), state.now).health, Health::Healthy);
    let blockers = drain_blockers(state, state.nodes.get(&leader.world.node(0)).expect("the node exists"));
    assert_eq!(blockers[0].message, format!("shop cannot move yet: {PREPARING}"));

    leader.finish(Ok(()));
    assert_eq!((leader.settle(), leader.position(), leader.wait()), (None, (1, 0), ""));
}

#[test]
fn missed_progress_deadline_names_the_preparation() {
    let (mut leader, mut next) = (Leader::new(2), shop());
    next.groups.values_mut().for_each(|group| group.placement.node = Some("n1".into()));
    leader.world.put(next);
    leader.settle();
    leader.world.advance(5000);
    leader.settle();

    leader.world.advance(3_600_000);
    assert_eq!((leader.settle(), leader.position()), (None, (0, 2)));
    let record = leader.world.state.jobs.get(&shop().key).expect("the job exists");
    let failure = record.versions.iter().find_map(|version| version.deployment.failure());
    assert!(failure.is_some_and(|it| it.message.ends_with(PREPARING)), "{failure:?}");
}

#[test]
fn slot_is_refilled_on_the_old_node_during_the_preparation_of_a_rebalance() {
    let mut leader = Leader::new(2);
    let (allocs, to) = (leader.world.live("shop"), leader.world.node(1));
    let moves = allocs.iter().map(|id| (*id, to)).collect();
    leader.world.apply(Kind::Rebalance { moves, allow_downtime: true });
    assert_eq!(leader.settle(), Some(1));

    leader.world.apply(Kind::RestartAlloc { alloc: allocs[1] });
    leader.settle();
    leader.world.report(0, AllocStatus::new(allocs[1], u64::MAX, AllocState::Stopped, Vec::new()));
    leader.settle();
    assert_eq!(leader.position(), (0, 2));
}
