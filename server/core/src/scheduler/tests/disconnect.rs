//! `disconnect.replace` and `disconnect.on_return`.

use proto::model::{Desired, EventKind, OnLoss, StopReason};

use super::*;
use crate::controllers::{Controller, GcController};
use crate::testing::{CLUSTER_EPOCH, batch};

/// Runs the job on one of two nodes. Returns its allocation, and the status that the agent would report.
fn start(mut job: Job, on_loss: OnLoss) -> (World, AllocId, AllocStatus) {
    job.groups.values_mut().for_each(|group| group.on_loss = on_loss);
    let mut world = World::new(2);
    world.put(job);
    world.settle_healthy();
    let id = world.live("web")[0];
    let status = AllocStatus { seq: 1, tasks: world.alloc(id).tasks.to_vec(), ..running(id) };
    (world, id, status)
}

fn lose_first_node(world: &mut World) {
    world.lose(world.node(0));
    world.settle();
}

fn has_event(world: &World, kind: EventKind) -> bool {
    world.state.all_events().any(|event| event.kind == kind)
}

#[test]
fn slot_waits_for_its_node_however_long_it_is_away() {
    for spec in [job("web", 1), batch("web", 1)] {
        let (mut world, id, status) = start(spec, OnLoss::Wait);
        lose_first_node(&mut world);
        world.advance(30 * 86_400_000);
        for kind in GcController.decide(&world.state, world.state.now).proposals {
            world.apply(kind);
        }
        world.settle();
        assert_eq!(world.live("web"), [id]);
        world.register(0, vec![(CLUSTER_EPOCH, status)]);
        world.settle();
        assert!(world.live("web") == [id] && world.alloc(id).is_active());
        world.check();
    }
}

#[test]
fn new_version_waits_for_the_lost_allocation() {
    let (mut world, id, _) = start(batch("web", 1), OnLoss::Wait);
    lose_first_node(&mut world);
    world.apply(Kind::RestartJob { key: JobKey::new("default", "web"), group: None, at_once: true });
    world.settle();
    assert_eq!(world.live("web"), [id]);
}

#[test]
fn operator_can_give_up_the_lost_allocation() {
    let (mut world, id, _) = start(batch("web", 1), OnLoss::Wait);
    lose_first_node(&mut world);
    let record = world.state.jobs.get(&JobKey::new("default", "web")).expect("the job");
    let wait = record.groups["web"].wait.clone().expect("the wait is reported");
    assert!(wait.message.ends_with(&format!("run `minijob restart {id}`")), "{wait:?}");
    world.apply(Kind::RestartAlloc { alloc: id });
    world.settle();
    assert_eq!(world.allocs_on(1).len(), 1);
}

#[test]
fn interrupted_batch_allocation_is_not_run_again() {
    let interruptions: [fn(&mut World); 5] = [
        |world| {
            // An agent without a record reports the allocation without tasks while it stops the orphan.
            world.register(0, vec![(CLUSTER_EPOCH, running(world.live("web")[0]))]);
            world.register(0, Vec::new());
        },
        |world| world.register(0, Vec::new()),
        |world| {
            lose_first_node(world);
            world.apply(Kind::PurgeNode { node: world.node(0) });
        },
        |world| report_exit(world, world.live("web")[0], ExitReason::Lease),
        |world| {
            world.drain(0, Some(std::time::Duration::from_secs(1)));
            world.settle_healthy();
            let id = world.live("web")[0];
            let tasks = world.alloc(id).tasks.to_vec();
            world.report(0, AllocStatus { seq: 999, state: AllocState::Stopped, tasks, ..running(id) });
        },
    ];
    for (number, interrupt) in interruptions.into_iter().enumerate() {
        for (on_loss, runs) in [(OnLoss::Wait, 0), (OnLoss::KeepReplacement, 1)] {
            let (mut world, ..) = start(batch("web", 1), on_loss);
            interrupt(&mut world);
            world.advance(3_600_000);
            world.settle();
            assert_eq!(world.live("web").len(), runs, "case {number} with {on_loss:?}");
            assert!(runs > 0 || has_event(&world, EventKind::AllocFailed));
            world.check();
        }
    }
}

#[test]
fn on_return_chooses_the_copy_that_survives() {
    let cases = [
        (OnLoss::KeepReplacement, TaskPhase::Running, false),
        (OnLoss::KeepOriginal, TaskPhase::Running, true),
        (OnLoss::KeepOriginal, TaskPhase::Backoff(Timestamp(1)), false),
    ];
    for (on_loss, phase, keeps_original) in cases {
        let (mut world, original, mut status) = start(job("web", 1), on_loss);
        lose_first_node(&mut world);
        world.settle_healthy();
        let replacement = world.live("web")[1];
        status.tasks[0].phase = phase;
        world.register(0, vec![(CLUSTER_EPOCH, status)]);
        world.settle();
        let desired = [original, replacement].map(|id| world.alloc(id).desired);
        let expected = match keeps_original {
            true => [Desired::Run, Desired::Stop(StopReason::OriginalReturned)],
            false => [Desired::Stop(StopReason::NodeLost), Desired::Run],
        };
        assert_eq!(desired, expected);
        assert!(has_event(&world, EventKind::AllocDuplicate));
        world.settle_healthy();
        assert_eq!(world.live("web").len(), 1);
        world.check();
    }
}

#[test]
fn original_wins_against_a_replacement_that_is_still_starting() {
    for spec in [job("web", 1), batch("web", 1), Job { colocate: true, ..job("web", 1) }] {
        let is_service = !spec.is_batch();
        let (mut world, original, status) = start(spec, OnLoss::KeepReplacement);
        lose_first_node(&mut world);
        assert_eq!(world.live("web").len(), 2);
        let entry = crate::catalog::copy_entry(&world.state, world.alloc(original));
        assert_eq!(entry.is_some_and(|it| it.is_eligible), is_service, "it keeps its traffic");

        world.register(0, vec![(CLUSTER_EPOCH, status)]);
        world.check();
        world.settle_healthy();
        assert_eq!(world.live("web"), [original]);
    }
}
