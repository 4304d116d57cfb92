//! A slot runs only on complete data, whatever interrupts a move or a restore.

use proto::ids::{ClusterEpoch, ServerId};
use proto::model::{AllocState, AllocStatus, Volume, VolumeSource};

use super::volumes::{db, db_node, key, running, wait_message, with_volume};
use super::*;
use crate::scheduler::{RestoreRequest, plan_restore, plan_transfer};
use crate::state::Outcome;
use crate::state::volumes::{Phase, Step, Transfer};

/// Returns whether the step is accepted.
fn step(world: &mut World, step: Step) -> bool {
    let outcome = world.apply(Kind::TransferVolumes { key: key(), id: 1, step: Box::new(step) }).outcome;
    world.check();
    !matches!(outcome, Outcome::Rejected(_))
}

fn begin(world: &mut World, phase: Phase, to: u64) -> bool {
    let (state, record) = (&world.state, world.state.jobs.get(&key()).unwrap());
    let transfer =
        plan_transfer(state, record, &state.volumes_of(record, "db").unwrap(), (1, phase)).unwrap();
    step(world, Step::Begin(Transfer { to: world.node(to), ..transfer }))
}

fn settled_on(world: &mut World) -> Option<u64> {
    (0..4).for_each(|_| world.settle_healthy());
    db_node(world).map(|node| world.index_of(node))
}

fn change_leader(world: &mut World) {
    world.apply(Kind::EstablishLeadership {
        server: ServerId(2),
        boot_nonce: 2,
        cluster_epoch: ClusterEpoch(1),
    });
}

#[test]
fn interrupted_move_leaves_the_slot_on_its_source() {
    let interruptions: [fn(&mut World); 3] = [
        change_leader,
        |world| assert!(step(world, Step::Fail(String::new()))),
        |world| drop(world.put(Job { priority: 9, ..db(1) })),
    ];
    for interrupt in interruptions {
        for phase in [Phase::Copying, Phase::Waiting, Phase::Switching] {
            let world = &mut running(db(1));
            assert!(begin(world, Phase::Checking, 1) && step(world, Step::Advance(phase, String::new())));
            assert!(!step(world, Step::Finish(Default::default())), "the slot still runs");
            assert_eq!(settled_on(world), (phase != Phase::Switching).then_some(0));
            interrupt(world);
            assert!(!step(world, Step::Finish(Default::default())));
            assert_eq!(settled_on(world), Some(0));
        }
    }
}

#[test]
fn no_slot_starts_on_an_old_copy() {
    let world = &mut running(db(1));
    assert!(begin(world, Phase::Checking, 1) && step(world, Step::Advance(Phase::Switching, String::new())));
    assert_eq!(settled_on(world), None);
    assert!(step(world, Step::Finish(Default::default())));
    assert_eq!(settled_on(world), Some(1));
    world.put(db(3));
    world.settle_healthy();
    assert_eq!((world.live("db").len(), world.allocs_on(0)), (2, vec![]));
}

#[test]
fn restore_admits_only_its_job_and_ends_only_after_a_success() {
    let world = &mut running(with_volume(job("db", 1), Volume::new(VolumeSource::Path("/srv/db".into()))));
    let of = |restore| Volume::new(VolumeSource::Of { owner: "db".into(), volume: None, restore });
    world.put(with_volume(batch("restore", 1), of(true)));
    assert_eq!((settled_on(world), world.live("restore")), (Some(0), vec![]));
    assert!(!begin(world, Phase::Restoring, 1), "the volume is in use");
    world.lose(world.node(0));
    let request =
        RestoreRequest { id: 1, target: "db".into(), node: Some(world.node(1)), ..Default::default() };
    let restore =
        plan_restore(&world.state, world.state.jobs.get(&key()).unwrap(), &request, world.state.now).unwrap();
    assert!(step(world, Step::Begin(restore)) && step(world, Step::Emptied(Vec::new())));
    world.put(with_volume(batch("backup", 1), of(false)));
    change_leader(world);
    for (priority, state) in [(1, AllocState::Failed), (2, AllocState::Complete)] {
        world.put(Job { priority, ..with_volume(batch("restore", 1), of(true)) });
        assert_eq!((settled_on(world), world.live("backup")), (None, vec![]));
        assert!(
            wait_message(world).contains("being restored") && !step(world, Step::Finish(Default::default()))
        );
        world.report(1, AllocStatus::new(world.live("restore")[0], 99, state, Vec::new()));
        assert_eq!(step(world, Step::Finish(Default::default())), state == AllocState::Complete);
        world.advance(3_600_000);
    }
    assert_eq!((settled_on(world), world.allocs_on(1).len()), (Some(1), 2));
}

#[test]
fn long_restore_does_not_fail_a_deployment() {
    let world = &mut running(db(1));
    world.lose(world.node(0));
    world.apply(Kind::RestartJob { key: key(), group: None, at_once: false });
    let request = RestoreRequest { id: 1, target: "db".into(), ..Default::default() };
    let restore =
        plan_restore(&world.state, world.state.jobs.get(&key()).unwrap(), &request, world.state.now).unwrap();
    assert!(step(world, Step::Begin(restore)) && step(world, Step::Emptied(Vec::new())));

    world.advance(3_600_000);
    assert_eq!(settled_on(world), None);
    assert!(step(world, Step::Finish(Default::default())));
    assert_eq!(settled_on(world), Some(1));
    assert!(world.state.jobs.get(&key()).unwrap().current().deployment.is_successful());
}

#[test]
fn interrupted_import_can_be_canceled_if_a_mark_protects_the_data() {
    for mark in [Some(7), None] {
        let world = &mut running(db(1));
        let ids = [("db_data".to_owned(), proto::model::DataId { mark, file_system: Some(1) })].into();
        world.apply(Kind::AcceptData { key: key(), node: world.node(0), ids });
        world.apply(Kind::StopJob { key: key(), purge: false });
        assert_eq!(settled_on(world), None);

        assert!(begin(world, Phase::Restoring, 0) && step(world, Step::Import("db_data".into())));
        assert!(!step(world, Step::Fail(String::new())), "the agent is still writing");
        change_leader(world);
        assert_eq!(step(world, Step::Fail(String::new())), mark.is_some());
    }
}

#[test]
fn slot_cannot_be_bound_to_a_half_restored_copy() {
    let world = &mut running(db(1));
    world.apply(Kind::StopJob { key: key(), purge: false });
    assert_eq!(settled_on(world), None);

    let to = Some(world.node(1));
    let request = RestoreRequest { id: 1, target: "db".into(), node: to, ..Default::default() };
    let restore =
        plan_restore(&world.state, world.state.jobs.get(&key()).unwrap(), &request, world.state.now).unwrap();
    assert!(step(world, Step::Begin(restore)) && step(world, Step::Emptied(Vec::new())));
    world.lose(world.node(1));
    assert!(step(world, Step::Fail(String::new())));
    world.register(1, Vec::new());

    let outcome = world.apply(Kind::RebindVolume { key: key(), group: None, index: None, to }).outcome;
    assert!(matches!(&outcome, Outcome::Rejected(why) if why.message.contains("incomplete")), "{outcome:?}");
}
