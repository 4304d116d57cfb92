//! Runs whose node is lost.

use proto::ids::ServerId;
use proto::model::{NodeIdentity, StopReason};

use super::*;
use crate::controllers::GcController;
use crate::scheduler::schedule;
use crate::state::{Setting, SettingChange, SettingValue};
use crate::testing::{CLUSTER_EPOCH, node_identity};

fn on_request(limit: u32) -> Job {
    let base = periodic(Overlap::Skip, IfMissed::RunOnce);
    Job { schedule: None, parameters: Some([].into()), max_concurrent_runs: Some(limit), ..base }
}

/// Starts the first run of `job` and loses its node. Returns the run's allocation.
fn lose_first_run(job: Job) -> (World, AllocId) {
    let is_periodic = job.schedule.is_some();
    let mut world = start(job);
    if is_periodic {
        pass(&mut world, 60);
    } else {
        trigger(&mut world);
    }
    let first = world.live("cron")[0];
    report(&mut world, first, AllocState::Running);
    world.lose(world.alloc(first).node);
    pass(&mut world, 0);
    (world, first)
}

fn reconnect(world: &mut World, id: AllocId, state: AllocState) {
    world.register(world.index_of(world.alloc(id).node), vec![(CLUSTER_EPOCH, status(id, state))]);
    pass(world, 0);
}

fn set_timeout(world: &mut World, seconds: u64) {
    let value = SettingValue::Time(Duration::from_secs(seconds));
    world.apply(Kind::SetSettings(vec![SettingChange { setting: Setting::LostRunTimeout, value }]));
}

#[test]
fn unreachable_run_counts_toward_the_limit_and_continues_when_its_node_returns() {
    for (overlap, during, after) in [
        (Overlap::Skip, "1:running 2:skipped", "1:succeeded 2:skipped"),
        (Overlap::Queue, "1:running 2:queued", "1:succeeded 2:pending"),
        (Overlap::Allow, "1:running 2:skipped", "1:succeeded 2:skipped"),
        (Overlap::Replace, "1:running 2:queued", "1:canceled 2:pending"),
    ] {
        let max_concurrent_runs = (overlap == Overlap::Allow).then_some(1);
        let (mut world, first) =
            lose_first_run(Job { max_concurrent_runs, ..periodic(overlap, IfMissed::RunOnce) });
        pass(&mut world, 60);
        assert_eq!((records(&world), world.live("cron")), (during.into(), vec![first]));
        assert!(runs(&world).open[&1].run.message.ends_with("is not responding"));
        reconnect(&mut world, first, AllocState::Running);
        assert_eq!((records(&world), runs(&world).open[&1].run.message.as_str()), (during.into(), ""));
        let is_stopped = world.alloc(first).desired != Desired::Run;
        report(&mut world, first, if is_stopped { AllocState::Stopped } else { AllocState::Complete });
        assert_eq!(records(&world), after);
    }
}

#[test]
fn trigger_is_refused_while_a_run_is_unreachable() {
    let (mut world, _) = lose_first_run(periodic(Overlap::Skip, IfMissed::RunOnce));
    let outcome = trigger(&mut world);
    assert!(outcome.contains("run 1 may still be running on unreachable node n"), "{outcome}");
}

#[test]
fn run_that_was_given_up_is_not_killed_and_gets_its_result() {
    for (state, expected) in
        [(AllocState::Complete, "1:succeeded 2:pending"), (AllocState::Running, "1:running 2:pending")]
    {
        let (mut world, first) = lose_first_run(periodic(Overlap::Skip, IfMissed::RunOnce));
        set_timeout(&mut world, 30);
        pass(&mut world, 30);
        pass(&mut world, 30);
        assert_eq!((records(&world), world.live("cron").len()), ("1:lost 2:pending".into(), 2));
        reconnect(&mut world, first, state);
        assert_eq!((records(&world), world.alloc(first).desired), (expected.into(), Desired::Run));
    }
}

#[test]
fn overlap_replace_also_stops_a_run_that_was_given_up() {
    let (mut world, first) = lose_first_run(periodic(Overlap::Replace, IfMissed::RunOnce));
    set_timeout(&mut world, 30);
    pass(&mut world, 30);
    pass(&mut world, 30);
    assert_eq!(records(&world), "1:lost 2:pending");
    reconnect(&mut world, first, AllocState::Running);
    assert_eq!(world.alloc(first).desired, Desired::Stop(StopReason::Replaced));
}

#[test]
fn timeout_survives_a_new_leader_clock_steps_and_garbage_collection() {
    let (mut world, _) = lose_first_run(on_request(1));
    world.state.settings.alloc_gc_threshold = Duration::from_secs(60);
    trigger(&mut world);
    step(&mut world, 86_400);
    pass(&mut world, 300);
    world.apply(Kind::EstablishLeadership {
        server: ServerId(2),
        boot_nonce: 1,
        cluster_epoch: CLUSTER_EPOCH,
    });
    step(&mut world, -3600);
    pass(&mut world, 299);
    assert_eq!(GcController.decide(&world.state, world.state.now).proposals, []);
    assert_eq!(records(&world), "-:running -:queued");
    let wake_at = schedule(&world.state, &[key()], world.state.now).wake_at[&key()];
    assert_eq!(wake_at, world.state.now.shifted(1000));
    pass(&mut world, 1);
    assert_eq!(records(&world), "-:lost -:pending");
}

#[test]
fn changed_timeout_applies_to_unreachable_runs() {
    let (mut world, _) = lose_first_run(on_request(1));
    pass(&mut world, 60);
    let value = SettingValue::Time(Duration::from_secs(60));
    let lower = Kind::SetSettings(vec![SettingChange { setting: Setting::LostRunTimeout, value }]);
    assert!(world.apply(lower).changes.jobs.contains(&key()));
    let plan = world.decide();
    assert!(!plan.is_empty());
    set_timeout(&mut world, 61);
    world.plan(plan);
    assert_eq!(records(&world), "-:running");
}

#[test]
fn fenced_run_is_given_up_when_its_fence_has_expired_and_never_overlaps() {
    for fence in [100, 1000] {
        let mut job = on_request(1);
        job.groups.values_mut().for_each(|group| group.stop_after = Some(Duration::from_secs(fence)));
        let (mut world, first) = lose_first_run(job);
        trigger(&mut world);
        pass(&mut world, fence);
        assert_eq!(records(&world), "-:running -:queued");
        pass(&mut world, fence / 10);
        assert_eq!(records(&world), "-:lost -:pending");
        reconnect(&mut world, first, AllocState::Running);
        assert_eq!(world.alloc(first).desired, Desired::Stop(StopReason::NodeLost));
    }
}

#[test]
fn purging_the_node_or_stopping_the_job_gives_the_run_up_at_once() {
    for (is_purged, expected) in [(true, "-:lost -:pending"), (false, "-:lost -:canceled")] {
        let (mut world, first) = lose_first_run(on_request(1));
        trigger(&mut world);
        let node = world.alloc(first).node;
        world.apply(if is_purged {
            Kind::PurgeNode { node }
        } else {
            Kind::StopJob { key: key(), purge: false }
        });
        pass(&mut world, 0);
        assert_eq!(
            (records(&world), runs(&world).problems.lasting().count()),
            (expected.into(), is_purged.into())
        );
    }
}

#[test]
fn run_with_disconnect_replace_is_placed_again_at_once() {
    let mut job = on_request(1);
    job.groups.values_mut().for_each(|group| group.on_loss = OnLoss::KeepReplacement);
    let (world, _) = lose_first_run(job);
    assert_eq!((records(&world), world.live("cron").len()), ("-:pending".into(), 2));
}

#[test]
fn returning_run_wins_against_its_repetition() {
    for state in [AllocState::Pending, AllocState::Running] {
        let mut job = on_request(1);
        job.groups.values_mut().for_each(|group| group.on_loss = OnLoss::KeepReplacement);
        let (mut world, original) = lose_first_run(job);
        let repetition =
            world.live("cron").into_iter().find(|id| *id != original).expect("a second allocation");
        if state == AllocState::Running {
            report(&mut world, repetition, state);
        }

        reconnect(&mut world, original, AllocState::Running);
        assert_eq!(
            world.alloc(repetition).desired,
            proto::model::Desired::Stop(StopReason::OriginalReturned)
        );

        report(&mut world, repetition, AllocState::Stopped);
        assert_eq!((records(&world), world.live("cron")), ("-:running".into(), vec![original]));

        exit_all(&mut world, 0);
        assert_eq!(records(&world), "-:succeeded");
    }
}

#[test]
fn run_on_a_replaced_node_blocks_no_later_run() {
    let (mut world, first) = lose_first_run(periodic(Overlap::Skip, IfMissed::RunOnce));
    let name = world.state.node_name(world.alloc(first).node);
    let identity = NodeIdentity { name, ..node_identity(9) };
    world.apply(Kind::RegisterNode { identity, reported: Vec::new(), seen: None });

    pass(&mut world, 0);
    assert_eq!(records(&world), "1:lost");
}

#[test]
fn pending_run_is_not_repeated_if_its_node_returns_with_another_data_directory() {
    for was_down in [false, true] {
        for (executor, expected) in [(None, "-:pending"), (Some("new /data"), "-:lost")] {
            let mut world = start(on_request(1));
            trigger(&mut world);
            let node = world.alloc(world.live("cron")[0]).node;
            if was_down {
                world.lose(node);
            }

            let mut identity = node_identity(world.index_of(node));
            identity
                .attributes
                .extend(executor.map(|name| (NodeIdentity::EXECUTOR.to_owned(), name.to_owned())));
            world.apply(Kind::RegisterNode { identity, reported: Vec::new(), seen: None });
            pass(&mut world, 0);
            assert_eq!(records(&world), expected);
        }
    }
}
