//! Two fenced allocations of one slot never run at the same time.

use std::time::Duration;

use proto::ids::{AllocId, JobKey};
use proto::model::{
    AllocState, AllocStatus, Desired, ExitReason, Job, NodeIdentity, StopReason, TaskExit, TaskPhase,
    TaskStatus,
};
use proto::time::BootTime;

use crate::fence::Fences;
use crate::scheduler::{Decision, SchedulerState, schedule_with};
use crate::state::{Gc, Kind, Outcome};
use crate::testing::{World, job, node_identity};

const FENCE: Duration = Duration::from_secs(10);
const LAST_HEARTBEAT: u64 = 50_000;
/// The time at which the fence has certainly expired: 1.02 times the fence plus 1 s after the last heartbeat.
const FENCE_EXPIRED: u64 = LAST_HEARTBEAT + 11_200;

fn fenced(name: &str, count: u32) -> Job {
    let mut job = job(name, count);
    job.groups.values_mut().for_each(|group| group.stop_after = Some(FENCE));
    job
}

fn running(nodes: u64, job: Job) -> World {
    let mut world = World::new(nodes);
    world.put(job);
    for _ in 0..4 {
        world.settle_healthy();
    }
    world
}

/// Schedules at time `now` on the leader's clock. All nodes sent their last heartbeat at [`LAST_HEARTBEAT`].
fn decide_at(world: &World, now: u64) -> Decision {
    let jobs: Vec<JobKey> = world.state.jobs.iter().map(|(key, _)| key.clone()).collect();
    let last_heartbeat = (0..9).map(|number| (world.node(number), BootTime(LAST_HEARTBEAT))).collect();
    let fences = Fences { epoch_start: BootTime(1), last_heartbeat, now: Some(BootTime(now)) };
    let mut memory = SchedulerState { fences, ..SchedulerState::default() };
    schedule_with(&world.state, &jobs, world.state.now, &mut memory)
}

/// Runs the job, then loses the node of its first allocation. Returns the world and that node's index.
fn with_lost_node(job: Job) -> (World, u64) {
    let mut world = running(3, job);
    let original_node = world.index_of(world.alloc(world.live("web")[0]).node);
    world.lose(world.node(original_node));
    (world, original_node)
}

/// Reports that an allocation was killed because its fence expired.
fn report_fenced(world: &mut World, id: AllocId) {
    let end = TaskExit { reason: ExitReason::Lease, at: world.state.now, ran: FENCE, tail: String::new() };
    let task = TaskStatus {
        name: "web".into(),
        phase: TaskPhase::Ended,
        attempt: 1,
        restart_attempt: 1,
        max_attempts: Some(4),
        pid: 0,
        started_at: None,
        last_exit: Some(end),
        health: None,
        templates_changed: false,
        kept_volumes: Vec::new(),
        oom_kills: None,
    };
    let node = world.alloc(id).node;
    world.report_on(node, AllocStatus::new(id, 99, AllocState::Failed, vec![task]));
}

#[test]
fn lost_allocation_is_replaced_after_its_fence_expires() {
    let (mut world, original_node) = with_lost_node(fenced("web", 1));
    let decision = decide_at(&world, FENCE_EXPIRED - 1);
    assert!(decision.placements.is_empty());
    let wait = decision.plan.waits[0].clone();
    assert_eq!(
        (wait.count, wait.message),
        (
            1,
            format!(
                "web.0 may still be running on unreachable node n{original_node}: it is replaced when its fence (10s) has expired, 11200ms after the node's last heartbeat"
            )
        )
    );
    let key = world.state.jobs.iter().next().expect("the job exists").0.clone();
    assert_eq!(decision.wake_at[&key], world.state.now.plus(Duration::from_millis(1)));
    world.plan(decision.plan);
    assert!(
        decide_at(&world, FENCE_EXPIRED - 1).plan.is_empty(),
        "a second decision on the same state is empty"
    );
    let decision = decide_at(&world, FENCE_EXPIRED);
    assert_eq!(decision.placements.len(), 1);
    world.plan(decision.plan);
    world.check();
}

/// Found by the simulation: the original node returns while the replacement's node is lost.
#[test]
fn returning_allocation_does_not_displace_its_lost_replacement() {
    let (mut world, original_node) = with_lost_node(fenced("web", 1));
    let first = world.live("web")[0];
    let decision = decide_at(&world, FENCE_EXPIRED);
    world.plan(decision.plan);
    let second = world.live("web").into_iter().find(|id| *id != first).expect("a replacement was placed");
    world.lose(world.alloc(second).node);
    let status = AllocStatus::new(first, 9, AllocState::Starting, vec![]);
    world.register(original_node, vec![(crate::testing::CLUSTER_EPOCH, status)]);
    assert_eq!(world.alloc(first).desired, Desired::Stop(StopReason::NodeLost));
    assert!(
        decide_at(&world, FENCE_EXPIRED - 1).placements.is_empty(),
        "the slot waits for the replacement's fence"
    );
    world.check();
}

/// Found by fault injection: the original node returns after the replacement was also killed by its fence.
/// Storage that has seen the replacement's token would reject the original allocation forever.
#[test]
fn returning_allocation_does_not_resume_after_its_replacement_exited() {
    let (mut world, original_node) = with_lost_node(fenced("web", 1));
    let first = world.live("web")[0];
    let decision = decide_at(&world, FENCE_EXPIRED);
    world.plan(decision.plan);
    let second = world.live("web").into_iter().find(|id| *id != first).expect("a replacement was placed");
    report_fenced(&mut world, second);
    let status = AllocStatus::new(first, 9, AllocState::Starting, vec![]);
    world.register(original_node, vec![(crate::testing::CLUSTER_EPOCH, status)]);
    assert_eq!(world.alloc(first).desired, Desired::Stop(StopReason::NodeLost));
    let decision = decide_at(&world, FENCE_EXPIRED);
    assert_eq!(decision.placements.len(), 1, "a third allocation gets a higher token than both");
    world.check();
}

#[test]
fn returning_allocation_does_not_resume_after_the_node_of_its_replacement_was_purged() {
    let (mut world, original_node) = with_lost_node(fenced("web", 1));
    let first = world.live("web")[0];
    world.plan(decide_at(&world, FENCE_EXPIRED).plan);
    let second = world.live("web").into_iter().find(|id| *id != first).expect("a replacement was placed");

    let node = world.alloc(second).node;
    world.lose(node);
    world.advance(FENCE_EXPIRED - LAST_HEARTBEAT);
    world.apply(Kind::PurgeNode { node });
    assert_eq!(world.live("web"), [first]);

    let status = AllocStatus::new(first, 9, AllocState::Starting, vec![]);
    world.register(original_node, vec![(crate::testing::CLUSTER_EPOCH, status)]);
    assert_eq!(world.alloc(first).desired, Desired::Stop(StopReason::NodeLost));

    world.report(original_node, AllocStatus::new(first, 10, AllocState::Stopped, vec![]));
    assert_eq!(decide_at(&world, FENCE_EXPIRED).placements.len(), 1);
    world.check();
}

#[test]
fn unfenced_allocation_is_replaced_immediately() {
    let (world, _) = with_lost_node(job("web", 1));
    assert_eq!(decide_at(&world, LAST_HEARTBEAT).placements.len(), 1);
}

#[test]
fn fenced_slot_is_not_replaced_under_another_index() {
    let (world, original_node) = with_lost_node(fenced("web", 6));
    let lost = world.allocs_on(original_node).len();
    assert_eq!(lost, 2);
    let decision = decide_at(&world, LAST_HEARTBEAT);
    assert!(decision.placements.is_empty(), "{:?}", decision.plan.items);
    assert_eq!(decision.plan.waits[0].count, 2);
    assert_eq!(decide_at(&world, FENCE_EXPIRED).placements.len(), 2);
}

#[test]
fn removed_slot_does_not_block_other_slots() {
    let mut world = running(3, fenced("web", 3));
    let last = *world.live("web").last().expect("three");
    assert_eq!(world.alloc(last).index, 2);
    world.lose(world.alloc(last).node);
    world.put(fenced("web", 2));
    let first = world.live("web")[0];
    report_fenced(&mut world, first);
    let decision = decide_at(&world, LAST_HEARTBEAT);
    assert_eq!(decision.placements.len(), 1, "{:?}", decision.plan.waits);
}

#[test]
fn fence_survives_job_update_and_purge() {
    let (mut world, _) = with_lost_node(fenced("web", 1));
    world.put(job("web", 1));
    assert!(
        decide_at(&world, LAST_HEARTBEAT).placements.is_empty(),
        "the lost allocation keeps the fence it was placed with"
    );
    let key = JobKey::new("default", "web");
    world.apply(Kind::StopJob { key: key.clone(), purge: true });
    world.put(fenced("web", 1));
    assert!(
        decide_at(&world, LAST_HEARTBEAT).placements.is_empty(),
        "a purged job is retained while its allocations may still run"
    );
    assert_eq!(decide_at(&world, FENCE_EXPIRED).placements.len(), 1);
}

#[test]
fn node_that_returns_in_time_keeps_its_allocation() {
    let (mut world, original_node) = with_lost_node(fenced("web", 1));
    let decision = decide_at(&world, LAST_HEARTBEAT);
    world.plan(decision.plan);
    let id = world.live("web")[0];
    let status = AllocStatus::new(id, 9, AllocState::Running, Vec::new());
    world.register(original_node, vec![(crate::testing::CLUSTER_EPOCH, status)]);
    assert!(!world.alloc(id).lost);
    assert!(decide_at(&world, FENCE_EXPIRED).placements.is_empty());
}

#[test]
fn fenced_exit_reschedules_immediately_without_using_an_attempt() {
    let mut world = running(1, fenced("web", 1));
    let id = world.live("web")[0];
    report_fenced(&mut world, id);
    let decision = decide_at(&world, FENCE_EXPIRED);
    assert_eq!(decision.placements.len(), 1);
    world.plan(decision.plan);
    assert_eq!(world.alloc(world.live("web")[0]).replacements, 0);
}

#[test]
fn drain_stops_fenced_allocation_before_replacing_it() {
    let mut world = running(2, fenced("web", 1));
    let old = world.live("web")[0];
    let original_node = world.index_of(world.alloc(old).node);
    world.drain(original_node, None);
    world.settle_healthy();
    assert_eq!(world.alloc(old).desired, Desired::Stop(StopReason::Drained));
    for _ in 0..4 {
        let may_run = world.live("web").into_iter().filter(|id| !world.alloc(*id).is_held());
        assert_eq!(may_run.count(), 1, "no replacement runs at the same time");
        world.settle_healthy();
    }
    let new = world.live("web")[0];
    assert_ne!((new, world.alloc(new).node), (old, world.node(original_node)));
}

#[test]
fn fenced_allocation_stays_on_draining_node_without_alternative() {
    let mut world = running(1, fenced("web", 1));
    world.drain(0, None);
    world.settle();
    assert_eq!(world.alloc(world.live("web")[0]).desired, Desired::Run);
}

#[test]
fn node_cannot_be_purged_before_its_fences_expire() {
    let (mut world, original_node) = with_lost_node(fenced("web", 1));
    let node = world.node(original_node);
    let refused = world.apply(Kind::PurgeNode { node }).outcome;
    assert!(matches!(refused, Outcome::Rejected(_)), "{refused:?}");
    world.advance(FENCE_EXPIRED - LAST_HEARTBEAT);
    let done = world.apply(Kind::PurgeNode { node }).outcome;
    assert!(matches!(done, Outcome::Written { changed: true, .. }), "{done:?}");
}

#[test]
fn singleton_fence_is_ten_seconds_by_default() {
    let mut single = job("web", 1);
    single.groups.values_mut().for_each(|group| group.singleton = true);
    let mut world = running(1, single);
    assert_eq!(world.alloc(world.live("web")[0]).fence, Some(std::time::Duration::from_secs(10)));
    let scale = Kind::ScaleJob { key: JobKey::new("default", "web"), group: String::new(), count: 2 };
    assert!(matches!(world.apply(scale).outcome, Outcome::Rejected(_)), "a singleton cannot be scaled up");
}

/// Found by the simulation: the node never returned, and its allocations were garbage collected a day later,
/// but their job was not.
#[test]
fn purged_job_is_removed_with_its_last_lost_allocation() {
    let (mut world, _) = with_lost_node(fenced("web", 1));
    let (key, lost) = (JobKey::new("default", "web"), world.live("web"));
    world.apply(Kind::StopJob { key: key.clone(), purge: true });
    assert!(world.state.jobs.get(&key).is_some(), "the allocation may still run");
    world.apply(Kind::Gc(Gc { allocs: lost }));
    assert!(world.state.jobs.get(&key).is_none());
    world.check();
}

/// The new agent may report the allocation as running or as ended, or it may have no record of it.
#[test]
fn allocation_of_another_boot_or_executor_stays_lost_until_its_fence_expires() {
    let rebooted = NodeIdentity { boot_id: "next".into(), ..node_identity(0) };
    let attributes = [(NodeIdentity::EXECUTOR.to_owned(), "copy /data".to_owned())].into();
    let copy = NodeIdentity { attributes, ..node_identity(0) };
    for (identity, state) in
        [(&rebooted, Some(AllocState::Running)), (&rebooted, Some(AllocState::Stopped)), (&copy, None)]
    {
        let mut world = running(1, fenced("web", 1));
        let (id, node, epoch) =
            (world.live("web")[0], world.node(0), world.state.epochs.current.expect("set"));
        let register = |world: &mut World| {
            let report = |state| (epoch, AllocStatus::new(id, 1, state, Vec::new()), Default::default());
            let reported = state.map(report).into_iter().collect();
            world.apply(Kind::RegisterNode { identity: identity.clone(), reported, seen: None });
            world.settle();
            world.check();
        };
        register(&mut world);
        let expiry = world.state.fenced_until(id, world.state.now).expect("the allocation is lost");
        world.report(0, AllocStatus::new(id, 2, AllocState::Failed, Vec::new()));
        // The wait outlasts a restart of the new agent.
        world.advance(5000);
        world.lose(node);
        register(&mut world);
        assert_eq!(world.live("web"), [id]);
        assert!(world.state.is_inherited(world.alloc(id)));
        let due = [expiry.shifted(-1), expiry].map(|now| world.state.must_register_again(node, now));
        assert_eq!(due, [false, true]);

        world.advance(6200);
        register(&mut world);
        assert!(!world.state.must_register_again(node, world.state.now));
        let live = world.live("web");
        assert!(live.len() == 1 && !world.alloc(live[0]).lost, "{state:?}");
        assert_eq!(live[0] == id, state == Some(AllocState::Running));
    }
}

#[test]
fn reboot_that_outlasts_the_fence_adds_no_wait() {
    let mut world = running(1, fenced("web", 1));
    let (id, epoch) = (world.live("web")[0], world.state.epochs.current.expect("set"));
    world.lose(world.node(0));
    world.advance(11_200);
    let identity = NodeIdentity { boot_id: "next".into(), ..node_identity(0) };
    let reported =
        vec![(epoch, AllocStatus::new(id, 1, AllocState::Running, Vec::new()), Default::default())];
    world.apply(Kind::RegisterNode { identity, reported, seen: None });
    assert!(!world.alloc(id).lost);
}
