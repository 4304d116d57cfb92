//! Plans are validated run by run.

use super::*;

#[test]
fn plan_is_rejected_run_by_run() {
    let mut world = World::new(2);
    world.put(job("web", 4));
    let [a, b] = [world.node(0), world.node(1)];
    let reason = PlaceReason::default();
    let run =
        |node, generation, first_index, count| SlotRange { node, generation, first_index, count, reason };
    let item = PlanItem {
        job: JobKey::new("default", "web"),
        version: JobVersion(1),
        group: "web".into(),
        ranges: vec![
            run(a, Generation(1), 0, 1),
            run(b, Generation(9), 1, 1),
            run(a, Generation(1), 0, 1),
            run(b, Generation(1), 1, 200),
        ],
        fallback: None,
        replacement: None,
    };
    let applied = world.plan(Plan { items: vec![item], ..Plan::default() });
    let Outcome::Planned { rejected } = &applied.outcome else { panic!("{applied:?}") };
    let messages: Vec<&str> = rejected.iter().map(|run| run.messages).collect();
    assert_eq!(messages, ["generation changed", "slot is filled", "cpu"]);
    assert_eq!(world.live("web").len(), 1);
    assert!(applied.changes.jobs.contains(&JobKey::new("default", "web")), "its job stays dirty");
    world.check();
}

#[test]
fn stale_or_out_of_order_plan_is_rejected() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    let plan = world.decide();
    let old = Plan { leader_epoch: Revision(0), ..plan.clone() };
    assert!(matches!(world.apply(Kind::ApplyPlan(old)).outcome, Outcome::Rejected(_)));
    let done = world.apply(Kind::ApplyPlan(plan.clone()));
    assert!(matches!(done.outcome, Outcome::Planned { .. }));
    assert!(
        matches!(world.apply(Kind::ApplyPlan(plan)).outcome, Outcome::Rejected(_)),
        "the same plan twice"
    );
    assert_eq!(world.live("web").len(), 1);
}

#[test]
fn resources_are_held_until_exit_is_reported() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    world.settle();
    let id = world.live("web")[0];
    let taken = world.state.nodes.get(&world.node(0)).expect("node").used;
    assert_eq!(taken, Resources { cpu_millis: 100, memory_bytes: 64 << 20 });
    world.apply(Kind::StopJob { key: JobKey::new("default", "web"), purge: false });
    world.settle();
    assert_eq!(world.alloc(id).desired, Desired::Stop(StopReason::JobStopped));
    assert_eq!(world.state.nodes.get(&world.node(0)).expect("node").used, taken, "it still runs");
    world.report(0, status(id, 1, AllocState::Stopped, TaskPhase::Ended, Some(ExitReason::Stopped)));
    assert_eq!(world.state.nodes.get(&world.node(0)).expect("node").used, Resources::default());
    world.check();
}

#[test]
fn plan_made_before_node_loss_is_rejected() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    let plan = world.decide();
    let node = world.node(0);
    world.lose(node);
    world.register(0, vec![]);
    let Outcome::Planned { rejected } = world.apply(Kind::ApplyPlan(plan)).outcome else {
        panic!("the whole plan was rejected")
    };
    assert_eq!(rejected[0].messages, "generation changed");
}

#[test]
fn plan_does_not_overfill_group_after_lost_alloc_returns() {
    let mut world = World::new(3);
    world.put(job("web", 3));
    world.settle();
    let back = *world.live("web").last().expect("placed");
    let node = world.alloc(back).node;
    let number = world.index_of(node);
    world.report(number, status(back, 1, AllocState::Running, TaskPhase::Running, None));
    world.lose(node);
    // This plan was made while the allocation was lost, and uses a different slot.
    let item = PlanItem {
        job: JobKey::new("default", "web"),
        version: JobVersion(1),
        group: "web".into(),
        ranges: vec![SlotRange {
            node: world.node((number + 1) % 3),
            generation: Generation(1),
            first_index: 7,
            count: 1,
            reason: PlaceReason::default(),
        }],
        fallback: None,
        replacement: None,
    };
    world.register(
        number,
        vec![(CLUSTER_EPOCH, status(back, 1, AllocState::Running, TaskPhase::Running, None))],
    );
    let applied = world.plan(Plan { items: vec![item], ..Plan::default() });
    let Outcome::Planned { rejected } = applied.outcome else { panic!("{applied:?}") };
    assert_eq!(rejected.iter().map(|run| run.messages).collect::<Vec<_>>(), ["group is full"]);
    assert_eq!(world.live("web").len(), 3);
    world.check();
}

#[test]
fn in_flight_plan_does_not_rerun_completed_slot() {
    let mut world = World::new(2);
    world.put(crate::testing::batch("sum", 1));
    world.settle();
    let first = world.live("sum")[0];
    let on = world.alloc(first).node;
    let mut running = status(first, 1, AllocState::Running, TaskPhase::Running, None);
    running.tasks[0].name = "sum".into();
    world.report_on(on, running);
    world.lose(on);
    let in_flight = world.decide();
    let mut done = status(first, 2, AllocState::Complete, TaskPhase::Ended, Some(ExitReason::Exit(0)));
    done.tasks[0].name = "sum".into();
    world.register(world.index_of(on), vec![(CLUSTER_EPOCH, done)]);
    let Outcome::Planned { rejected } = world.apply(Kind::ApplyPlan(in_flight)).outcome else {
        panic!("the whole plan was rejected")
    };
    assert_eq!(rejected.len(), 1, "the slot has completed");
    world.settle();
    assert!(world.live("sum").is_empty());
    world.check();
}

#[test]
fn failed_slot_beyond_count_does_not_block_replacement() {
    let mut world = World::new(3);
    let mut spec = job("web", 3);
    spec.groups.get_mut("web").expect("group").restart.on_exhausted = OnExhausted::Fail;
    world.put(spec.clone());
    world.settle_healthy();
    let last = *world.live("web").iter().max_by_key(|id| world.alloc(**id).index).expect("three");
    world.report_on(
        world.alloc(last).node,
        status(last, 90, AllocState::Failed, TaskPhase::Ended, Some(ExitReason::Exit(1))),
    );
    spec.groups.get_mut("web").expect("group").count = 2;
    world.put(spec);
    world.settle();
    let lost = world.alloc(world.live("web")[0]).node;
    world.lose(lost);
    world.settle();
    let active = world.live("web").iter().filter(|id| world.alloc(**id).is_active()).count();
    assert_eq!(active, 2, "the lost one is replaced");
    world.check();
}
