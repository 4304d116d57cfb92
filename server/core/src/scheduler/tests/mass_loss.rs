//! The reschedule pause after a mass loss.

use proto::ids::NodeId;

use super::decide;
use crate::controllers::mass_loss::mass_loss;
use crate::controllers::{Controller, MassLossController};
use crate::scheduler::Decision;
use crate::state::{Kind, Outcome};
use crate::testing::{CLUSTER_EPOCH, World, job, node_identity};

/// Creates ten nodes that each run two allocations of one job.
fn world() -> World {
    let mut world = World::new(10);
    world.put(job("web", 20));
    for _ in 0..4 {
        world.settle_healthy();
    }
    assert_eq!(world.live("web").len(), 20);
    world
}

/// Loses the first `nodes` nodes at the same time.
fn lose_together(world: &mut World, nodes: u64) {
    let silent: Vec<NodeId> = (0..nodes).map(|number| world.node(number)).collect();
    if let Some(held) = mass_loss(&world.state, &silent, world.state.now) {
        world.apply(Kind::PauseRescheduling(held));
    }
    silent.into_iter().for_each(|node| world.lose(node));
    world.check();
}

fn placed(decision: &Decision) -> usize {
    decision.placements.len()
}

/// Returns whether the controller proposes to resume rescheduling now.
fn proposes_resume(world: &World) -> bool {
    MassLossController.decide(&world.state, world.state.now).proposals == [Kind::ResumeRescheduling]
}

#[test]
fn losing_more_than_a_third_of_nodes_pauses_rescheduling() {
    let mut world = world();
    lose_together(&mut world, 3);
    assert!(world.state.reschedule_pause.is_none());
    assert_eq!(placed(&decide(&world.state)), 6);

    let mut world = self::world();
    lose_together(&mut world, 4);
    assert_eq!(world.state.reschedule_pause.as_ref().expect("rescheduling is paused").total_nodes, 10);
    let decision = decide(&world.state);
    assert_eq!(placed(&decision), 0);
    let wait = &decision.plan.waits[0];
    assert_eq!(wait.count, 8);
    assert!(
        wait.message.contains("lost together with 3 others")
            && wait.message.contains("operator reschedule resume"),
        "{}",
        wait.message
    );
    world.plan(decision.plan);
    assert!(decide(&world.state).plan.is_empty(), "a second decision on the same state is empty");
}

#[test]
fn rescheduling_resumes_node_by_node_after_the_pause() {
    let mut world = world();
    lose_together(&mut world, 4);
    let pause = 60_000;
    let key = world.state.jobs.iter().next().expect("the job exists").0.clone();
    assert_eq!(
        decide(&world.state).wake_at[&key],
        world.state.now.plus(world.state.settings.reschedule_pause)
    );
    world.advance(pause - 1);
    assert_eq!(placed(&decide(&world.state)), 0);
    for (passed, more) in [(1, 2), (10_000, 2), (10_000, 2), (9_999, 0)] {
        world.advance(passed);
        let before = world.live("web").len();
        let decision = decide(&world.state);
        assert_eq!(placed(&decision), more, "{before}");
        world.plan(decision.plan);
        assert!(!proposes_resume(&world));
    }
    world.advance(1);
    assert!(proposes_resume(&world));
    world.apply(Kind::ResumeRescheduling);
    assert_eq!(placed(&decide(&world.state)), 2);
}

#[test]
fn manual_resume_is_immediate_and_idempotent() {
    let mut world = world();
    lose_together(&mut world, 4);
    let changed = |outcome| matches!(outcome, Outcome::Written { changed: true, .. });
    let applied = world.apply(Kind::ResumeRescheduling);
    assert!(changed(applied.outcome));
    assert_eq!(applied.changes.jobs.len(), 1, "the waiting job is marked as changed");
    assert_eq!(placed(&decide(&world.state)), 8);
    assert!(!changed(world.apply(Kind::ResumeRescheduling).outcome));
}

#[test]
fn pause_ends_when_all_nodes_return() {
    let mut world = world();
    lose_together(&mut world, 4);
    let before = world.live("web");
    for number in 0..4 {
        let node = world.node(number);
        let held = before
            .iter()
            .filter(|id| world.alloc(**id).node == node)
            .map(|id| (CLUSTER_EPOCH, super::running(*id)))
            .collect();
        world.register(number, held);
    }
    world.check();
    assert_eq!(world.live("web"), before);
    assert!(before.iter().all(|id| !world.alloc(*id).lost));
    assert!(decide(&world.state).plan.is_empty());
    assert!(!proposes_resume(&world), "the node loss that caused the pause might not be committed yet");
    world.advance(8_000);
    assert!(proposes_resume(&world));
}

#[test]
fn losing_one_failure_domain_does_not_pause() {
    let mut world = world();
    for number in 0..4 {
        let identity =
            proto::model::NodeIdentity { failure_domain: Some("rack1".into()), ..node_identity(number) };
        let held = world.live("web").into_iter().filter(|id| world.alloc(*id).node == world.node(number));
        let reported = held.map(|id| (CLUSTER_EPOCH, super::running(id), Default::default())).collect();
        world.apply(Kind::RegisterNode { identity, reported, seen: None });
    }
    lose_together(&mut world, 4);
    assert!(world.state.reschedule_pause.is_none());
    assert_eq!(placed(&decide(&world.state)), 8);
}

#[test]
fn mass_loss_needs_three_nodes_within_one_lease() {
    let mut world = World::new(4);
    let silent = |world: &World, nodes: &[u64]| -> Vec<NodeId> {
        nodes.iter().map(|number| world.node(*number)).collect()
    };
    assert_eq!(mass_loss(&world.state, &silent(&world, &[0, 1]), world.state.now), None);
    world.lose(world.node(0));
    world.lose(world.node(1));
    world.advance(4_000);
    let all = silent(&world, &[0, 1, 2]);
    assert_eq!(mass_loss(&world.state, &all[2..], world.state.now), Some(all.clone()));
    world.advance(1);
    assert_eq!(mass_loss(&world.state, &all[2..], world.state.now), None, "more than one lease ago");
}

#[test]
fn nodes_lost_during_the_pause_are_added_to_it() {
    let mut world = world();
    lose_together(&mut world, 4);
    world.advance(20_000);
    let silent = [world.node(7)];
    let held = mass_loss(&world.state, &silent, world.state.now).expect("the node joins the pause");
    world.apply(Kind::PauseRescheduling(held));
    world.lose(world.node(7));
    assert_eq!(placed(&decide(&world.state)), 0);
    assert_eq!(world.state.reschedule_pause.as_ref().expect("rescheduling is paused").nodes.len(), 5);
    let before = world.state.reschedule_pause.clone();
    world.apply(Kind::PauseRescheduling(silent.to_vec()));
    assert_eq!(world.state.reschedule_pause, before, "the command is idempotent");
}
