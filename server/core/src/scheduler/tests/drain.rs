//! Node drains: pace, order, deadline and cancellation.

use std::time::Duration;

use proto::ids::AllocId;
use proto::model::{
    AllocState, AllocStatus, Desired, Eligibility, EventKind, Group, Job, JobType, Migrate, NodeIdentity,
    Port, Resources, StopReason,
};

use crate::scheduler::simulate_loss;
use crate::state::{DrainStep, Kind, Outcome};
use crate::testing::{CLUSTER_EPOCH, World, batch, job, node_identity, system};

const HOUR: Option<Duration> = Some(Duration::from_hours(1));
const SECOND: Duration = Duration::from_secs(1);

/// Creates a world in which the job is running and healthy.
fn running(nodes: u64, job: Job) -> World {
    let mut world = World::new(nodes);
    world.put(job);
    for _ in 0..4 {
        world.settle_healthy();
    }
    world
}

fn with_groups(mut job: Job, change: impl Fn(&mut Group)) -> Job {
    job.groups.values_mut().for_each(|group| change(group));
    job
}

fn with_migrate(name: &str, count: u32, max_parallel: u32, healthy: u32, deadline: u32) -> Job {
    with_groups(job(name, count), |group| {
        group.ports.insert("http".into(), Port::DYNAMIC);
        group.migrate =
            Migrate { max_parallel, min_healthy_time: healthy * SECOND, healthy_deadline: deadline * SECOND };
    })
}

fn large(job: Job) -> Job {
    with_groups(job, |group| {
        for task in group.tasks.values_mut() {
            task.resources = Resources { cpu_millis: 3000, memory_bytes: 1 << 20 };
        }
    })
}

fn healthy(world: &World, name: &str) -> usize {
    world.live(name).into_iter().filter(|id| world.alloc(*id).healthy).count()
}

fn is_drained(world: &World, node: u64) -> bool {
    let record = world.state.nodes.get(&world.node(node)).expect("node");
    record.drain.as_ref().is_some_and(|drain| drain.completed_at.is_some())
}

fn event_count(world: &World, kind: EventKind) -> usize {
    world.state.all_events().filter(|event| event.kind == kind).count()
}

/// Advances until the node is drained and returns the number of rounds. After each round, the job must have
/// at least `min_healthy` healthy and at most `max_live` live allocations.
fn finish_drain(world: &mut World, node: u64, name: &str, min_healthy: usize, max_live: usize) -> usize {
    for round in 0..100 {
        if is_drained(world, node) {
            return round;
        }
        world.settle_healthy();
        world.check();
        assert!(healthy(world, name) >= min_healthy, "{} healthy in round {round}", healthy(world, name));
        let live_count = world.live(name).len();
        assert!(live_count <= max_live, "{live_count} live allocations in round {round}");
    }
    panic!("not drained: {:?}", world.allocs_on(node));
}

#[test]
fn drain_migrates_one_at_a_time_without_losing_capacity() {
    let mut world = running(3, job("web", 6));
    assert_eq!(world.allocs_on(0).len(), 2);
    world.drain(0, HOUR);
    finish_drain(&mut world, 0, "web", 6, 7);
    assert_eq!((world.allocs_on(0).len(), world.live("web").len()), (0, 6));
    let node = world.state.nodes.get(&world.node(0)).expect("node");
    assert_eq!(node.eligibility, Eligibility::Cordoned, "a drained node stays cordoned");
    assert_eq!(
        (event_count(&world, EventKind::NodeDrainStarted), event_count(&world, EventKind::NodeDrained)),
        (1, 1)
    );
    let ended = world.state.allocs.iter().filter(|(_, alloc)| alloc.is_terminal());
    let reasons: Vec<Desired> = ended.map(|(_, alloc)| alloc.desired).collect();
    assert_eq!(reasons, [Desired::Stop(StopReason::Drained); 2]);
}

#[test]
fn drain_respects_max_parallel_and_min_healthy_time() {
    let mut world = running(3, with_migrate("web", 9, 2, 10, 300));
    world.drain(0, HOUR);
    world.settle();
    assert_eq!(world.live("web").len(), 11, "two more than desired");
    world.settle_healthy();
    world.settle_healthy();
    assert_eq!(
        world.allocs_on(0).iter().filter(|(_, wanted)| *wanted).count(),
        3,
        "healthy, but not for long enough"
    );
    finish_drain(&mut world, 0, "web", 9, 11);
}

#[test]
fn unhealthy_replacement_is_retried_on_another_node() {
    let mut world = running(3, with_migrate("web", 1, 1, 5, 30));
    let old = world.live("web")[0];
    let node_index = world.index_of(world.alloc(old).node);
    world.drain(node_index, HOUR);
    world.settle();
    let first = world.live("web")[1];
    assert_eq!(world.alloc(first).previous, Some(old));
    world.advance(31_000);
    world.settle();
    assert_eq!(world.alloc(first).desired, Desired::Stop(StopReason::Abandoned));
    assert!(world.alloc(old).is_active(), "the original allocation keeps running");
    let status = AllocStatus::new(first, 1, AllocState::Stopped, vec![]);
    world.report_on(world.alloc(first).node, status);
    world.settle();
    assert_eq!(world.live("web"), [old], "the next attempt is delayed");
    world.advance(10_000);
    world.settle();
    let second = world.live("web")[1];
    assert_ne!(
        world.alloc(second).node,
        world.alloc(first).node,
        "the node of the unhealthy replacement is avoided"
    );
    finish_drain(&mut world, node_index, "web", 1, 2);
    assert_eq!(world.live("web"), [second]);
}

#[test]
fn lost_or_failed_replacement_keeps_the_original() {
    let mut world = running(3, with_migrate("web", 1, 1, 5, 300));
    let old = world.live("web")[0];
    world.drain(world.index_of(world.alloc(old).node), HOUR);
    world.settle();
    let first = world.live("web")[1];
    world.lose(world.alloc(first).node);
    world.check();
    let record = world.state.jobs.iter().next().expect("job").1;
    assert_eq!(record.occupant_of("web", 0), Some(old));
    world.settle();
    let second = *world.live("web").last().expect("another");
    let failed = AllocStatus::new(second, 1, AllocState::Failed, vec![]);
    world.report_on(world.alloc(second).node, failed);
    world.check();
    assert!(world.alloc(old).is_active());
    let record = world.state.jobs.iter().next().expect("job").1;
    assert_eq!(record.occupant_of("web", 0), Some(old));
    assert_eq!(world.state.halts(record, "web").count(), 1);
    assert_eq!(world.decide().items, [], "the next attempt is delayed");
}

#[test]
fn simulated_loss_counts_allocations_that_a_drain_cannot_move() {
    let mut world = running(1, job("web", 3));
    world.drain(0, HOUR);
    world.settle_healthy();
    let loss = simulate_loss(&world.state, Vec::new(), &[world.node(0)].into(), world.state.now);
    assert_eq!(loss.expect("no job is submitted").unplaced(), 3);
}

#[test]
fn unplaceable_allocation_runs_until_the_drain_deadline() {
    let mut world = running(2, large(job("web", 2)));
    world.drain(0, Some(60 * SECOND));
    world.settle_healthy();
    let record = world.state.jobs.iter().next().expect("job").1;
    let wait = record.group("web").and_then(|group| group.wait.clone()).expect("the group is waiting");
    assert!(
        wait.message.starts_with("its node is draining, and no other node can take it: "),
        "{}",
        wait.message
    );
    assert_eq!(healthy(&world, "web"), 2, "the allocation keeps running");
    world.advance(60_000);
    world.settle_healthy();
    assert_eq!(event_count(&world, EventKind::NodeDrainDeadline), 1);
    assert_eq!(world.allocs_on(0).iter().map(|(_, wanted)| *wanted).collect::<Vec<_>>(), [false]);
    world.settle_healthy();
    world.settle_healthy();
    assert!(is_drained(&world, 0));
    assert_eq!(world.live("web").len(), 1, "the second allocation waits for capacity");
    world.check();
}

#[test]
fn batch_allocations_finish_and_system_allocations_stop_last() {
    let mut world = World::new(2);
    world.put(batch("sum", 2));
    world.put(system("log", JobType::System));
    for _ in 0..3 {
        world.settle_healthy();
    }
    world.drain(0, HOUR);
    for _ in 0..5 {
        world.settle_healthy();
    }
    let all_wanted = |world: &World| world.allocs_on(0).iter().all(|(_, wanted)| *wanted);
    assert_eq!((world.allocs_on(0).len(), all_wanted(&world)), (2, true), "both allocations keep running");
    let sum = world.live("sum").into_iter().find(|id| world.alloc(*id).node == world.node(0)).expect("one");
    let done = AllocStatus::new(sum, 1_000_000, AllocState::Complete, vec![]);
    world.report(0, done);
    world.settle_healthy();
    assert_eq!(
        world.allocs_on(0),
        [("log.0".to_owned(), false)],
        "the system allocation stops once it is the last on the node"
    );
    world.settle_healthy();
    assert!(is_drained(&world, 0));
    assert_eq!(world.live("log").len(), 1);
    world.apply(Kind::NodeEligibility { node: world.node(0), eligibility: Eligibility::Eligible });
    world.settle_healthy();
    assert_eq!(world.allocs_on(0).len(), 1, "the system allocation returns after the uncordon");
    world.check();
}

#[test]
fn batch_allocations_are_rescheduled_at_the_deadline() {
    let mut world = running(2, batch("sum", 2));
    world.drain(0, Some(10 * SECOND));
    world.advance(10_000);
    for _ in 0..3 {
        world.settle_healthy();
    }
    assert!(is_drained(&world, 0));
    assert_eq!((world.allocs_on(0).len(), world.allocs_on(1).len()), (0, 2));
}

#[test]
fn no_deadline_waits_and_zero_deadline_stops_immediately() {
    let mut world = running(2, batch("sum", 2));
    world.drain(0, None);
    world.advance(1_000_000_000);
    world.settle_healthy();
    assert!(world.allocs_on(0)[0].1, "a drain without a deadline does not stop batch allocations");
    assert!(matches!(world.drain(0, Some(Duration::ZERO)), Outcome::Written { changed: true, .. }));
    world.settle_healthy();
    assert!(!world.allocs_on(0)[0].1);
    world.settle_healthy();
    assert!(is_drained(&world, 0));
}

#[test]
fn canceled_drain_keeps_allocations_and_restores_eligibility() {
    for was_cordoned in [false, true] {
        let mut world = running(3, with_migrate("web", 6, 1, 5, 300));
        if was_cordoned {
            world.apply(Kind::NodeEligibility { node: world.node(0), eligibility: Eligibility::Cordoned });
        }
        world.drain(0, HOUR);
        world.settle();
        assert_eq!(world.live("web").len(), 7);
        world.cancel_drain(0);
        world.settle();
        let stopping: Vec<AllocId> =
            world.live("web").into_iter().filter(|id| !world.alloc(*id).is_active()).collect();
        assert_eq!(stopping.len(), 1, "the pending replacement is stopped");
        assert_ne!(world.alloc(stopping[0]).node, world.node(0));
        for _ in 0..3 {
            world.settle_healthy();
        }
        assert_eq!((world.allocs_on(0).len(), world.live("web").len()), (2, 6));
        let node = world.state.nodes.get(&world.node(0)).expect("node");
        assert_eq!((node.drain.is_none(), node.is_schedulable()), (true, !was_cordoned));
        world.check();
    }
}

#[test]
fn repeated_drain_only_updates_the_deadline() {
    let mut world = running(2, batch("sum", 2));
    let changed = |outcome: Outcome| matches!(outcome, Outcome::Written { changed: true, .. });
    assert!(changed(world.drain(0, HOUR)));
    assert!(!changed(world.drain(0, HOUR)));
    assert!(changed(world.drain(0, None)));
    let drain = world.state.nodes.get(&world.node(0)).and_then(|node| node.drain.clone()).expect("a drain");
    assert_eq!((drain.deadline, drain.was_cordoned), (None, false));
    assert!(!changed(world.apply(Kind::DrainNode { node: world.node(1), step: DrainStep::Cancel }).outcome));
    let refused =
        world.apply(Kind::NodeEligibility { node: world.node(0), eligibility: Eligibility::Eligible });
    assert!(matches!(refused.outcome, Outcome::Rejected(_)), "a draining node cannot be uncordoned");
}

#[test]
fn drain_of_lost_node_completes_when_it_returns_empty() {
    let mut world = running(3, job("web", 3));
    world.drain(0, HOUR);
    world.lose(world.node(0));
    for _ in 0..5 {
        world.settle_healthy();
    }
    assert!(!is_drained(&world, 0), "a lost node may still run allocations");
    world.register(0, vec![]);
    world.settle_healthy();
    assert!(is_drained(&world, 0));
    assert_eq!(world.live("web").len(), 3);
}

#[test]
fn scale_down_during_migration_converges() {
    let mut world = running(3, with_migrate("web", 6, 2, 5, 300));
    world.drain(0, HOUR);
    world.settle();
    world.put(with_migrate("web", 2, 2, 5, 300));
    for _ in 0..20 {
        world.settle_healthy();
        world.check();
    }
    assert!(is_drained(&world, 0));
    assert_eq!(healthy(&world, "web"), 2);
}

#[test]
fn scale_to_zero_stops_original_and_replacement_together() {
    let mut world = running(2, with_migrate("web", 1, 1, 5, 300));
    let node_index = world.index_of(world.alloc(world.live("web")[0]).node);
    world.drain(node_index, HOUR);
    world.settle();
    let both = world.live("web");
    assert_eq!(both.len(), 2, "the migration has started");
    world.put(with_migrate("web", 0, 1, 5, 300));
    world.settle();
    let desired: Vec<Desired> = both.iter().map(|id| world.alloc(*id).desired).collect();
    assert_eq!(desired, [StopReason::ScaledDown, StopReason::Abandoned].map(Desired::Stop));
}

#[test]
fn migration_waits_until_surplus_allocations_have_stopped() {
    let mut world = running(2, job("web", 4));
    world.put(job("web", 1));
    world.settle();
    let survivor = world.live("web").into_iter().find(|id| world.alloc(*id).is_active()).expect("one");
    world.drain(world.index_of(world.alloc(survivor).node), HOUR);
    assert_eq!(world.decide().items, [], "the state machine would reject the placement");
    world.settle_healthy();
    world.settle_healthy();
    assert_eq!(world.live("web").len(), 2, "the migration has started");
}

#[test]
fn rolling_update_proceeds_during_a_drain() {
    let mut world = running(3, with_migrate("web", 6, 1, 5, 300));
    world.drain(0, HOUR);
    world.settle();
    world.put(with_groups(with_migrate("web", 6, 1, 5, 300), |group| {
        let tasks = group.tasks.values_mut();
        tasks.for_each(|task| drop(task.env.insert("COLOR".into(), "blue".into())));
    }));
    for _ in 0..60 {
        world.settle_healthy();
        world.check();
        assert!(healthy(&world, "web") >= 5, "a rolling update replaces one allocation at a time");
    }
    assert!(is_drained(&world, 0));
    let version = world.live("web").into_iter().map(|id| world.alloc(id).version.0).min();
    assert_eq!((healthy(&world, "web"), version), (6, Some(2)));
}

#[test]
fn allocation_migrates_again_when_its_new_node_drains() {
    let mut world = running(4, with_migrate("web", 8, 1, 2, 300));
    world.drain(0, HOUR);
    world.settle();
    world.drain(1, HOUR);
    finish_drain(&mut world, 0, "web", 8, 9);
    finish_drain(&mut world, 1, "web", 8, 9);
    assert_eq!(world.allocs_on(2).len() + world.allocs_on(3).len(), 8);
}

/// Registers the node's agent with its running allocations. `leaving` is set if the agent is shutting down.
fn register_agent(world: &mut World, number: u64, leaving: Option<Duration>) {
    let node = world.node(number);
    let live = world.live("web").into_iter().filter(|id| world.alloc(*id).node == node);
    let running = |id| AllocStatus { seq: 0, ..super::running(id) };
    let reported = live.map(|id| (CLUSTER_EPOCH, running(id), Default::default())).collect();
    let identity = NodeIdentity { leaving, ..node_identity(number) };
    world.apply(Kind::RegisterNode { identity, reported, seen: None });
}

#[test]
fn agent_shutdown_drains_the_node_until_it_returns() {
    let mut world = running(2, job("web", 2));
    let drain = |world: &World| world.state.nodes.get(&world.node(0)).expect("known").drain.clone();
    let deadline = Duration::from_secs(600);
    register_agent(&mut world, 0, Some(deadline));
    let started = drain(&world).expect("the node is draining");
    assert_eq!((started.deadline, started.until_return), (Some(world.state.now.plus(deadline)), true));
    world.advance(1_000);
    register_agent(&mut world, 0, Some(deadline));
    assert_eq!(
        drain(&world),
        Some(started),
        "registering again, as after a leader change, keeps the same drain"
    );
    for _ in 0..8 {
        world.settle_healthy();
    }
    assert_eq!(world.allocs_on(0), []);
    assert!(drain(&world).expect("kept").completed_at.is_some());
    register_agent(&mut world, 0, None);
    assert_eq!(drain(&world), None);
    assert!(world.state.nodes.get(&world.node(0)).expect("known").is_schedulable());
    world.check();
}

#[test]
fn operator_drain_survives_agent_restarts() {
    let mut world = running(2, job("web", 2));
    world.drain(0, None);
    let drain = |world: &World| world.state.nodes.get(&world.node(0)).expect("known").drain.clone();
    let operator_drain = drain(&world);
    register_agent(&mut world, 0, Some(Duration::from_secs(1)));
    assert_eq!(drain(&world), operator_drain);
    register_agent(&mut world, 0, None);
    assert_eq!(drain(&world), operator_drain);
}
