//! Retention limits and state time.

use std::time::Duration;

use super::*;

#[test]
fn event_limit_trims_state_and_snapshot_alike() {
    let mut world = World::new(1);
    world.put(job("web", 3));
    world.settle_healthy();
    let settings = Settings { events_per_subject: 1, ..Settings::default() };
    world.apply(Kind::PutSettings(settings));
    assert_eq!(
        world.state.events_of_job(&JobKey::new("default", "web")).count(),
        2,
        "the latest event, and the submission, which is important"
    );
    let bytes = |state: &State| {
        let mut bytes = Vec::new();
        write_snapshot(state, &mut bytes).unwrap();
        bytes
    };
    let once = bytes(&world.state);
    assert!(bytes(&read_snapshot(&mut once.as_slice()).unwrap()) == once);
}

#[test]
fn older_command_does_not_move_the_time_back() {
    let mut state = State::default();
    let begin = |now| {
        let kind =
            Kind::EstablishLeadership { server: ServerId(1), boot_nonce: 1, cluster_epoch: ClusterEpoch(5) };
        Command::internal(Timestamp(now), kind)
    };
    state.apply(begin(100));
    let Applied { .. } = state.apply(begin(50));
    assert_eq!(state.now, Timestamp(100));
    assert_eq!(state.revision, Revision(2));
}

#[test]
fn retry_after_clock_jump_returns_cached_outcome() {
    let mut world = World::new(1);
    let mut put = |days: u64| {
        let now = world.state.now.plus(Duration::from_hours(days * 24));
        let kind = Kind::PutJob {
            job: Box::new(job("web", 1)),
            expected: Some(JobVersion(0)),
            message: String::new(),
            found: Vec::new(),
        };
        world
            .state
            .apply(Command { request: RequestId(7), actor: "ann".into(), ..Command::internal(now, kind) })
            .outcome
    };
    let first = put(0);
    assert!(matches!(first, Outcome::Written { changed: true, .. }), "{first:?}");
    assert_eq!(put(9), first, "a leader whose clock is ahead");
}

const DAY_MS: i64 = 86_400_000;

fn step(world: &mut World, by_ms: i64) {
    world.apply(Kind::StepClock { to: world.state.now.shifted(by_ms) });
    world.check();
}

fn event_times(world: &World) -> Vec<Timestamp> {
    world.state.events_after(Revision(0)).iter().map(|event| event.time).collect()
}

fn serving() -> World {
    let mut world = World::new(0);
    world.advance(1_800_000_000_000);
    world.register(0, vec![]);
    world.put(job("web", 1));
    world.settle_healthy();
    world
}

#[test]
fn timers_keep_their_remaining_time_across_steps_and_snapshots() {
    let (mut world, hour) = (serving(), Duration::from_hours(1));
    world.drain(0, Some(hour));
    let until = Some(world.state.now.plus(hour));
    let mute = crate::state::AlertChange::Mute { subject: proto::model::AlertSubject::All, until, by: None };
    world.apply(Kind::ChangeAlerts(Box::new(mute)));
    for by_ms in [25 * DAY_MS, -4000 * DAY_MS, 3000] {
        let in_flight = Command::internal(world.state.steady_time(), Kind::Tick);
        step(&mut world, by_ms);
        let mut bytes = Vec::new();
        write_snapshot(&world.state, &mut bytes).unwrap();
        let mut state = read_snapshot(&mut bytes.as_slice()).unwrap();
        state.apply(in_flight);
        assert_eq!(state.now, world.state.now, "a command from before the step does not move the time");
        let deadline = state.nodes.get(&world.node(0)).unwrap().drain.as_ref().unwrap().deadline;
        assert_eq!(
            (deadline, state.alerts.mutes[0].until),
            (Some(state.now.plus(hour)), state.now.plus(hour))
        );
    }
}

#[test]
fn only_records_in_the_future_move_and_their_order_is_kept() {
    let mut world = serving();
    let (before, right) = (event_times(&world), world.state.now);
    step(&mut world, 25 * DAY_MS);
    world.advance(5000);
    world.put(job("later", 1));
    world.advance(5000);
    step(&mut world, -25 * DAY_MS);
    assert_eq!(event_times(&world)[..before.len()], before);
    let later = world.state.jobs.get(&JobKey::new("default", "later")).unwrap();
    assert_eq!((later.created_at, later.current().at), (right.shifted(5000), right.shifted(5000)));
    step(&mut world, -7000);
    let times = event_times(&world);
    assert!(times.is_sorted() && times.last() == Some(&world.state.now), "{times:?}");
}

#[test]
fn records_are_restored_after_a_clock_that_was_behind() {
    for age_days in [0, 10, 40] {
        let mut world = serving();
        for name in ["second", "third"] {
            world.advance(age_days * DAY_MS as u64 / 2);
            world.put(job(name, 1));
        }
        let before = event_times(&world);
        step(&mut world, -25 * DAY_MS);
        assert!(event_times(&world).iter().all(|time| *time <= world.state.now));
        world.advance(5000);
        let mut bytes = Vec::new();
        write_snapshot(&world.state, &mut bytes).unwrap();
        world.state = read_snapshot(&mut bytes.as_slice()).unwrap();
        // The step includes the downtime of the restart.
        step(&mut world, 25 * DAY_MS + 3000);
        assert_eq!(event_times(&world)[..before.len()], before, "a cluster of {age_days} days");
    }
}

#[test]
fn prediction_after_a_step_uses_the_state_time() {
    let mut world = serving();
    step(&mut world, 25 * DAY_MS);
    let later = world.state.now.shifted(1000);
    world.state.apply_at(later, Kind::Tick);
    assert_eq!(world.state.now, later);
}

#[test]
fn forward_step_collects_no_allocation() {
    use crate::controllers::{Controller as _, GcController};
    let mut world = serving();
    world.apply(Kind::StopJob { key: JobKey::new("default", "web"), purge: false });
    world.settle_healthy();
    step(&mut world, 400 * DAY_MS);
    assert_eq!(GcController.decide(&world.state, world.state.now).proposals, []);
    world.advance(400 * DAY_MS as u64);
    assert_eq!(GcController.decide(&world.state, world.state.now).proposals.len(), 1);
}
