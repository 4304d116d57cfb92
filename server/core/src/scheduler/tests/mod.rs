//! Scheduler tests. Each builds a cluster and compares the decision with a text summary.

mod advice;
mod colocation;
mod dependencies;
mod deployments;
mod disconnect;
mod domains;
mod drain;
mod fairness;
mod fences;
mod load;
mod loss;
mod mass_loss;
mod placement;
mod preparation;
mod properties;
mod rebalance;
mod restore;
mod runs;
mod start_failures;
mod system;
mod transfers;
mod volumes;

use proto::ids::{AllocId, JobKey};
use proto::model::{
    AllocState, AllocStatus, Eligibility, ExitReason, Job, Port, Resources, TaskExit, TaskPhase, TaskStatus,
};
use proto::time::Timestamp;

use super::{Decision, schedule};
use crate::state::{Kind, State};
use crate::testing::{World, batch, job, node_identity};

fn decide(state: &State) -> Decision {
    let jobs: Vec<JobKey> = state.jobs.iter().map(|(key, _)| key.clone()).collect();
    schedule(state, &jobs, state.now)
}

/// Formats a decision as text, with node names in place of node IDs.
fn summarize(state: &State, decision: &Decision) -> String {
    let mut lines: Vec<String> = decision.placements.iter().map(ToString::to_string).collect();
    for stop in &decision.plan.stops {
        let name = state.allocs.get(stop.alloc).map(|alloc| alloc.name()).unwrap_or_default();
        lines.push(format!("stop {name}: {}", stop.reason.as_str()));
    }
    for update in &decision.plan.updates {
        let name = state.allocs.get(update.alloc).map(|alloc| alloc.name()).unwrap_or_default();
        lines.push(format!("update {name} to version {}", update.version));
    }
    for wait in &decision.plan.waits {
        lines.push(format!("{} of {}.{} wait: {}", wait.count, wait.job, wait.group, wait.message));
    }
    for (job, at) in &decision.wake_at {
        lines.push(format!("reevaluate {job} at {}", at.0));
    }
    let mut text = lines.join("\n");
    for (id, node) in state.nodes.iter() {
        text = text.replace(&id.to_string(), &node.identity.name);
    }
    text
}

#[track_caller]
fn check(world: &World, expected: &str) {
    let actual = summarize(&world.state, &decide(&world.state));
    let expected: Vec<&str> = expected.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    assert_eq!(actual, expected.join("\n"), "\n{actual}\n");
}

fn with_resources(mut job: Job, cpu_millis: u64, memory_bytes: u64) -> Job {
    for task in job.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
        task.resources = Resources { cpu_millis, memory_bytes };
    }
    job
}

fn on_port(mut job: Job, port: u16) -> Job {
    for group in job.groups.values_mut() {
        group.ports.insert("p".into(), Port::fixed(port));
    }
    job
}

fn cordon(world: &mut World, node: u64) {
    let node = world.node(node);
    world.apply(Kind::NodeEligibility { node, eligibility: Eligibility::Cordoned });
}

/// Reports that an allocation's task exited for the given reason.
fn report_exit(world: &mut World, id: AllocId, reason: ExitReason) {
    let alloc = world.alloc(id).clone();
    let state = if reason.is_success() { AllocState::Complete } else { AllocState::Failed };
    world.report_on(alloc.node, AllocStatus::new(id, 99, state, vec![ended_task(&alloc.group, reason)]));
}

/// The status of a task whose first attempt has ended.
fn ended_task(name: &str, reason: ExitReason) -> TaskStatus {
    let last_exit = Some(TaskExit { reason, at: Timestamp(1), ran: Default::default(), tail: String::new() });
    TaskStatus {
        name: name.to_owned(),
        phase: TaskPhase::Ended,
        attempt: 1,
        restart_attempt: 1,
        max_attempts: None,
        pid: 0,
        started_at: None,
        last_exit,
        health: None,
        templates_changed: false,
        kept_volumes: Vec::new(),
        oom_kills: None,
    }
}

/// The status that an agent reports for a running allocation.
fn running(id: AllocId) -> AllocStatus {
    AllocStatus::new(id, 99, AllocState::Running, Vec::new())
}

#[test]
fn group_spreads_over_nodes_before_sharing_one() {
    let mut world = World::new(2);
    world.put(with_resources(job("web", 3), 1000, 1 << 30));
    check(
        &world,
        "
        place web.0 on n0: best of 2 feasible nodes; 0 of the group already there; 25% cpu and 12% memory in use afterwards
        place web.1 on n1: best of 2 feasible nodes; 0 of the group already there; 25% cpu and 12% memory in use afterwards
        place web.2 on n0: best of 2 feasible nodes; 1 of the group already there; 50% cpu and 25% memory in use afterwards
        ",
    );
}

#[test]
fn different_jobs_are_bin_packed_on_request() {
    let mut world = World::packing(3);
    for name in ["a", "b", "c"] {
        world.put(with_resources(job(name, 1), 1000, 2 << 30));
    }
    check(
        &world,
        "
        place a.0 on n0: best of 3 feasible nodes; 0 of the group already there; 25% cpu and 25% memory in use afterwards
        place b.0 on n0: best of 3 feasible nodes; 0 of the group already there; 50% cpu and 50% memory in use afterwards
        place c.0 on n0: best of 3 feasible nodes; 0 of the group already there; 75% cpu and 75% memory in use afterwards
        ",
    );
}

#[test]
fn jobs_in_one_decision_do_not_overcommit_a_node() {
    let mut world = World::new(1);
    for name in ["a", "b", "c"] {
        world.put(with_resources(job(name, 1), 2000, 1 << 20));
    }
    let decision = decide(&world.state);
    assert_eq!(decision.placements.len(), 2);
    assert_eq!(decision.blocked, [JobKey::new("default", "c")].into());
    let summary = summarize(&world.state, &decision);
    assert!(summary.contains("\n1 of c.c wait: the only node lacks cpu (2 requested)\n"), "{summary}");
}

#[test]
fn unplaced_group_reports_node_counts_per_reason() {
    let mut world = World::new(4);
    world.lose(world.node(3));
    cordon(&mut world, 2);
    world.put(with_resources(job("cpu", 1), 4001, 1));
    world.put(with_resources(job("memory", 2), 1, 9 << 30));
    check(
        &world,
        "
        1 of cpu.cpu wait: 2 of 4 nodes lack cpu (4001m requested), 1 of 4 nodes is down, 1 of 4 nodes is cordoned
        2 of memory.memory wait: 2 of 4 nodes lack memory (9GiB requested), 1 of 4 nodes is down, 1 of 4 nodes is cordoned
        ",
    );
}

#[test]
fn static_port_conflict_names_the_holder() {
    let mut world = World::new(1);
    world.put(on_port(job("first", 1), 8080));
    world.settle();
    world.put(on_port(job("second", 1), 8080));
    check(
        &world,
        "1 of second.second wait: the only node has port 8080 in use by first.0 on n0\nreevaluate first at 600000",
    );
}

#[test]
fn static_port_allows_one_allocation_per_node() {
    let mut world = World::new(2);
    world.put(on_port(job("web", 3), 80));
    let decision = decide(&world.state);
    assert_eq!(decision.placements.len(), 2);
    assert_eq!(decision.plan.waits[0].count, 1);
    assert!(decision.plan.waits[0].message.contains("port 80 in use"), "{:?}", decision.plan.waits);
}

#[test]
fn empty_cluster_suggests_starting_an_agent() {
    let mut world = World::new(0);
    world.put(job("web", 1));
    check(&world, "1 of web.web wait: there are no nodes: start an agent");
}

#[test]
fn failed_allocation_is_rescheduled_elsewhere_after_delay() {
    let mut world = World::new(2);
    world.put(job("web", 1));
    world.settle_healthy();
    let id = world.live("web")[0];
    report_exit(&mut world, id, ExitReason::Exit(1));
    check(&world, &format!("reevaluate web at {}", world.state.now.0 + 5000));
    world.advance(5000);
    check(
        &world,
        "place web.0 on n1: best of 2 feasible nodes; 0 of the group already there; 2% cpu and 0% memory in use afterwards",
    );
}

#[test]
fn failed_allocation_reuses_node_only_as_last_resort() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    world.settle_healthy();
    let id = world.live("web")[0];
    report_exit(&mut world, id, ExitReason::Exit(1));
    world.advance(5000);
    check(
        &world,
        "place web.0 on n0: best of 1 feasible nodes; 0 of the group already there; 2% cpu and 0% memory in use afterwards; it failed on this node, but no other node fits",
    );
}

#[test]
fn completed_batch_allocations_are_not_rerun() {
    let mut world = World::new(2);
    world.put(batch("sum", 2));
    world.settle();
    let ids = world.live("sum");
    report_exit(&mut world, ids[0], ExitReason::Exit(0));
    check(&world, "");
    report_exit(&mut world, ids[1], ExitReason::Exit(0));
    check(&world, "");
    assert_eq!(world.live("sum"), []);
}

#[test]
fn scale_down_stops_the_highest_index() {
    let mut world = World::new(2);
    world.put(job("web", 3));
    world.settle_healthy();
    world.put(job("web", 2));
    check(
        &world,
        "
        stop web.2: scaled_down
        update web.0 to version 2
        update web.1 to version 2
        ",
    );
}

#[test]
fn update_with_scale_down_stops_highest_index_first() {
    let mut world = World::new(1);
    world.put(job("web", 3));
    world.settle_healthy();
    // Make index 0 the newest allocation.
    let first = world.live("web")[0];
    report_exit(&mut world, first, ExitReason::Exit(1));
    world.advance(5000);
    world.settle_healthy();
    world.put(with_resources(job("web", 2), 200, 1 << 20));
    assert_eq!(decide(&world.state).plan.stops, [], "the lower count does not apply yet");
    let mut replaced = Vec::new();
    for _ in 0..20 {
        let slots = world.state.jobs.iter().flat_map(|(_, record)| record.replacements.values());
        let slots: Vec<u32> = slots.flat_map(|slots| slots.keys().copied()).collect();
        assert!(slots.len() <= 1, "expected at most one replacement at a time: {slots:?}");
        replaced.extend(slots);
        world.settle_healthy();
    }
    let indexes: Vec<u32> = world.live("web").iter().map(|id| world.alloc(*id).index).collect();
    assert_eq!(indexes.iter().collect::<std::collections::BTreeSet<_>>(), [0, 1].iter().collect());
    assert!(replaced.contains(&1) && !replaced.contains(&2), "{replaced:?}");
}

#[test]
fn allocations_on_lost_node_are_replaced_immediately() {
    let mut world = World::new(2);
    world.put(job("web", 1));
    world.settle_healthy();
    let node = world.alloc(world.live("web")[0]).node;
    world.lose(node);
    check(
        &world,
        "place web.0 on n1: best of 1 feasible nodes; 0 of the group already there; 2% cpu and 0% memory in use afterwards",
    );
}
