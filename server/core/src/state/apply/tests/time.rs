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
    assert_eq!(world.state.events_of_job(&JobKey::new("default", "web")).count(), 1);
    let bytes = |state: &State| {
        let mut bytes = Vec::new();
        write_snapshot(state, &mut bytes).unwrap();
        bytes
    };
    let once = bytes(&world.state);
    assert!(bytes(&read_snapshot(&mut once.as_slice()).unwrap()) == once);
}

#[test]
fn time_of_the_state_never_goes_back() {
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
        let now = world.state.now.plus(Duration::from_secs(days * 24 * 3600));
        let kind = Kind::PutJob {
            job: Box::new(job("web", 1)),
            expected: Some(JobVersion(0)),
            message: String::new(),
        };
        world.state.apply(Command { now, request: RequestId(7), actor: "ann".into(), kind }).outcome
    };
    let first = put(0);
    assert!(matches!(first, Outcome::Written { changed: true, .. }), "{first:?}");
    assert_eq!(put(9), first, "a leader whose clock is ahead");
}
