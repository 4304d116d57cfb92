//! A failed start lowers a node's rank, and a node condition keeps new work away. Neither is permanent.

use proto::model::{BlockedStarts, MonitoredKind, MonitoredResource, MonitoredState};

use super::*;

/// Fails the start of the newest allocation, lets the reschedule delay pass, and returns the failed node.
fn fail_start(world: &mut World) -> u64 {
    let id = *world.live("web").last().expect("an allocation was placed");
    let message = "/opt/web: no such file".to_owned();
    report_exit(
        world,
        id,
        ExitReason::StartFailed { step: "exec".into(), errno: 2, message, job_fault: true },
    );
    world.advance(delay_ms(world));
    world.settle();
    world.index_of(world.alloc(id).node)
}

/// Returns the milliseconds until the failed slot is due.
fn delay_ms(world: &World) -> u64 {
    let record = world.state.jobs.get(&JobKey::new("default", "web")).expect("the job");
    let due = record.groups["web"].failed.values().find_map(|slot| slot.due);
    due.expect("the slot is retried").0 - world.state.now.0
}

fn nodes_of_web(world: &World) -> Vec<u64> {
    world.live("web").into_iter().map(|id| world.index_of(world.alloc(id).node)).collect()
}

/// Reports a full disk on a node, or with `None` that it has space again. Returns whether capacity was freed.
fn report_disk(world: &mut World, number: u64, blocks: Option<BlockedStarts>) -> bool {
    let node = world.node(number);
    let generation = world.state.nodes.get(&node).expect("the node").generation;
    let (kind, state) = (MonitoredKind::Disk, MonitoredState::Down);
    let disk = MonitoredResource::new(kind, "/data".into(), state, "full".into(), world.state.now);
    let resources = blocks.iter().map(|_| MonitoredResource { blocks, ..disk.clone() }).collect();
    world.apply(Kind::PutMonitored { node, generation, resources }).changes.freed_nodes.contains(&node)
}

#[test]
fn start_failures_are_retried_on_all_nodes_in_turn() {
    for (nodes, expected) in [(1, [0; 7]), (3, [0, 1, 2, 0, 1, 2, 0])] {
        let mut world = World::new(nodes);
        world.put(job("web", 1));
        world.settle();
        assert_eq!(expected.map(|_| fail_start(&mut world)), expected);
        world.check();
    }
}

#[test]
fn node_with_a_start_failure_ranks_last_for_an_hour() {
    let mut world = World::new(2);
    world.put(job("web", 1));
    world.settle();
    assert_eq!(fail_start(&mut world), 0);
    world.settle_healthy();
    world.put(job("web", 2));
    world.settle_healthy();
    assert_eq!(nodes_of_web(&world), [1, 1]);
    world.advance(3_600_000);
    world.put(job("web", 3));
    world.settle();
    assert_eq!(nodes_of_web(&world), [1, 1, 0]);
}

#[test]
fn impaired_node_gets_no_work_until_its_condition_clears() {
    let mut world = World::new(2);
    assert!(!report_disk(&mut world, 0, Some(BlockedStarts::All)));
    report_disk(&mut world, 1, Some(BlockedStarts::Containers));
    world.put(job("web", 2));
    world.settle_healthy();
    assert_eq!(nodes_of_web(&world), [1, 1], "processes do not need Docker");
    report_disk(&mut world, 1, Some(BlockedStarts::All));
    world.put(job("api", 1));
    check(
        &world,
        "1 of api.api wait: 2 of 2 nodes cannot start it (disk /data on n0: full; the node gets no new work)",
    );
    assert!(report_disk(&mut world, 0, None), "blocked jobs are woken");
    world.settle();
    assert_eq!((world.live("api").len(), nodes_of_web(&world)), (1, vec![1, 1]));
}

#[test]
fn allocation_that_has_not_started_leaves_an_impaired_node() {
    let mut world = World::new(2);
    world.put(job("web", 1));
    world.settle();
    report_disk(&mut world, 0, Some(BlockedStarts::All));
    world.settle_healthy();
    assert_eq!(nodes_of_web(&world), [1]);
}

#[test]
fn plan_is_rejected_if_the_node_became_impaired() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    let plan = world.decide();
    report_disk(&mut world, 0, Some(BlockedStarts::All));
    world.plan(plan);
    assert_eq!(world.live("web"), []);
}
