//! After a restore, a slot with a volume or a fence never starts beside an allocation that the state does not know.

use std::time::Duration;

use proto::ids::{ClusterEpoch, ServerId};
use proto::model::{AllocOrigin, JobType, Severity, Volume, VolumeSource};
use proto::view::Health;

use super::volumes::with_volume;
use super::*;
use crate::alerts::conditions::{SubjectStatus, evaluate_job};
use crate::health::{drain_blockers, group_counts, job_health};
use crate::state::backup::{self, Meta};
use crate::state::{Alloc, DrainAction, DrainStep, Outcome};
use crate::testing::{CLUSTER_EPOCH, system};

fn key() -> JobKey {
    JobKey::new("default", "db")
}

fn db() -> Job {
    with_volume(job("db", 1), Volume::new(VolumeSource::Docker("data".into())))
}

fn singleton() -> Job {
    let mut job = job("db", 1);
    job.groups.values_mut().for_each(|group| group.singleton = true);
    job
}

fn deploy(world: &mut World, job: Job) {
    world.put(job);
    (0..6).for_each(|_| world.settle_healthy());
}

fn changed(job: Job, millis: u64) -> Job {
    with_resources(job, millis, 64 << 20)
}

/// Returns new servers that were restored from `saved`. No node has reported yet.
fn restore(saved: &State) -> World {
    let file = backup::write(saved, &Meta::new(saved, saved.now), Vec::new()).unwrap();
    let (mut world, bytes) = (World::new(0), file.len() as u64);
    world.advance(saved.now.0);
    world.apply(Kind::RestoreChunk { upload: 1, offset: 0, data: file.into() });
    let cluster_epoch = ClusterEpoch(9);
    world.apply(Kind::Restore { upload: 1, bytes, cluster_epoch, force: true, secrets: Default::default() });
    world.apply(Kind::EstablishLeadership { server: ServerId(1), boot_nonce: 2, cluster_epoch });
    world
}

/// Registers a node with what it runs in `real`.
fn register(world: &mut World, real: &World, number: u64) {
    let report = |alloc: &Alloc| {
        let (job, group) = (alloc.job.as_ref().clone(), alloc.group.to_string());
        let spec = real.state.jobs.get(&job).unwrap().spec_of(alloc).unwrap();
        let volumes = spec.exclusive_volumes().map(|volume| volume.source.clone()).collect();
        let Alloc { index, version, fence, .. } = *alloc;
        let origin = AllocOrigin { job, group, index, version, fence, volumes };
        let status = AllocStatus::new(alloc.id, 1, alloc.state, alloc.tasks.to_vec());
        (CLUSTER_EPOCH, AllocStatus { origin: Some(Box::new(origin)), ..status })
    };
    let here = real.state.allocs.iter().map(|(_, alloc)| alloc).filter(|it| it.node == real.node(number));
    world.register(number, here.filter(|alloc| alloc.is_active()).map(report).collect());
    world.settle();
    world.check();
}

/// Registers all nodes, and waits until the restore no longer delays a start by itself.
fn reconnect(world: &mut World, real: &World) {
    (0..real.state.nodes.len() as u64).for_each(|number| register(world, real, number));
    world.advance(20_000);
    world.settle();
}

fn active(world: &World) -> Vec<&Alloc> {
    world.live("db").into_iter().map(|id| world.alloc(id)).filter(|alloc| alloc.is_active()).collect()
}

fn health(world: &World) -> (Health, String) {
    let record = world.state.jobs.get(&key()).unwrap();
    let health = job_health(&world.state, record, &group_counts(&world.state, record), world.state.now);
    (health.health, health.message)
}

/// Stops the unknown allocation as the user would, and lets its agent report the end.
fn stop_unknown(world: &mut World, unknown: &Alloc) {
    let outcome = world.apply(Kind::StopUnknown { node: unknown.node, job: Some(key()) }).outcome;
    assert!(matches!(outcome, Outcome::Written { changed: true, .. }), "{outcome:?}");
    world.settle();
    assert!(active(world).is_empty(), "it has not exited yet");
    world.report_on(unknown.node, AllocStatus::new(unknown.id, 9000, AllocState::Stopped, Vec::new()));
    (0..3).for_each(|_| world.settle_healthy());
    world.check();
}

#[test]
fn slot_stays_empty_until_the_unknown_allocation_has_stopped() {
    for job in [db(), singleton()] {
        // The backup is taken at each stage of the first start and of a deployment.
        for stage in 0..6 {
            let mut real = World::new(2);
            real.put(job.clone());
            real.settle();
            if stage > 0 {
                deploy(&mut real, job.clone());
                real.put(changed(job.clone(), 200));
                (1..stage).for_each(|_| real.settle_healthy());
            }
            let mut world = restore(&real.state);
            deploy(&mut real, changed(job.clone(), 300));
            let unknown = active(&real)[0];

            world.settle();
            reconnect(&mut world, &real);
            (0..3).for_each(|_| world.settle_healthy());
            let started: Vec<_> = active(&world).into_iter().filter(|alloc| !alloc.is_held()).collect();
            assert!(started.is_empty(), "stage {stage}: {started:?}");
            let (state, message) = health(&world);
            assert_eq!(state, Health::Waiting, "stage {stage}: {message}");
            assert!(message.contains("`minijob node stop-unknown n"), "stage {stage}: {message}");

            stop_unknown(&mut world, unknown);
            (0..4).for_each(|_| world.settle_healthy());
            assert_eq!((active(&world).len(), health(&world).0), (1, Health::Healthy), "stage {stage}");
        }
    }
}

#[test]
fn old_version_does_not_start_after_its_replacement_has_run_on_another_node() {
    let volume = Volume { shared: true, ..Volume::new(VolumeSource::Docker("data".into())) };
    let job = with_volume(singleton(), volume);

    for order in [[0, 1], [1, 0]] {
        let mut real = World::new(2);
        deploy(&mut real, job.clone());
        let old_node = active(&real)[0].node;
        real.apply(Kind::NodeEligibility { node: old_node, eligibility: Eligibility::Cordoned });
        real.put(changed(job.clone(), 200));
        real.settle();
        assert!(active(&real).iter().any(|new| new.is_held() && new.node != old_node));

        let mut world = restore(&real.state);
        (0..6).for_each(|_| real.settle_healthy());
        order.into_iter().for_each(|number| register(&mut world, &real, number));
        world.advance(20_000);

        for _ in 0..6 {
            world.settle_healthy();
            assert!(active(&world).iter().all(|alloc| alloc.version.0 == 2), "order {order:?}");
        }
        assert_eq!(health(&world).0, Health::Healthy, "order {order:?}");
    }
}

#[test]
fn resubmitted_version_starts_on_the_node_of_its_data_without_the_restored_one() {
    let mut real = World::new(3);
    let empty = real.state.clone();
    for number in 0..2 {
        real.apply(Kind::NodeEligibility { node: real.node(number), eligibility: Eligibility::Cordoned });
    }
    deploy(&mut real, db());
    let first = real.state.clone();
    deploy(&mut real, changed(db(), 200));
    let unknown = active(&real)[0];
    for saved in [empty, first] {
        let mut world = restore(&saved);
        reconnect(&mut world, &real);
        deploy(&mut world, changed(db(), 200));
        world.advance(3_600_000);
        world.settle();
        assert!(active(&world).is_empty());

        stop_unknown(&mut world, unknown);
        let placed: Vec<_> = active(&world).iter().map(|it| (it.node, it.resources.cpu_millis)).collect();
        assert_eq!(placed, [(unknown.node, 200)]);
    }
}

#[test]
fn singleton_waits_for_every_node_and_for_nodes_that_the_backup_lacks() {
    let mut real = World::new(2);
    deploy(&mut real, singleton());
    let mut world = restore(&real.state);
    real.apply(Kind::StopJob { key: key(), purge: false });
    (0..2).for_each(|_| real.settle_healthy());
    let first = world.index_of(active(&world)[0].node);

    register(&mut world, &real, first);
    assert!(health(&world).1.contains("has not reported since the restore"), "{:?}", health(&world));
    register(&mut world, &real, 1 - first);
    world.advance(11_000);
    world.settle();
    assert!(active(&world).is_empty(), "its fence has not expired");
    world.advance(200);
    world.settle();
    assert_eq!(active(&world).len(), 1);
}

#[test]
fn unknown_singleton_on_a_lost_node_holds_its_slot_until_its_fence_expires() {
    let mut real = World::new(2);
    deploy(&mut real, singleton());
    let mut world = restore(&real.state);
    deploy(&mut real, changed(singleton(), 200));
    reconnect(&mut world, &real);
    world.lose(active(&real)[0].node);
    world.settle();
    assert!(active(&world).is_empty());
    let due = world.state.now.plus(Duration::from_millis(11_200));
    assert_eq!(decide(&world.state).wake_at.get(&key()), Some(&due));
    world.advance(11_200);
    world.settle();
    assert_eq!(active(&world).len(), 1);
}

#[test]
fn system_group_waits_only_on_the_nodes_with_an_unknown_allocation() {
    let job = with_volume(system("db", JobType::System), Volume::new(VolumeSource::Docker("data".into())));
    let mut real = World::new(1);
    deploy(&mut real, job.clone());
    let mut world = restore(&real.state);
    deploy(&mut real, changed(job, 200));
    reconnect(&mut world, &real);
    register(&mut world, &real, 1);
    assert_eq!(active(&world).iter().map(|it| it.node).collect::<Vec<_>>(), [world.node(1)]);
}

#[test]
fn group_without_volume_or_fence_is_refilled_at_once() {
    let mut real = World::new(1);
    deploy(&mut real, job("db", 1));
    let mut world = restore(&real.state);
    deploy(&mut real, changed(job("db", 1), 200));
    register(&mut world, &real, 0);
    assert_eq!(active(&world).len(), 1);
}

#[test]
fn late_report_of_a_second_writer_makes_the_job_fail_and_stop_ends_both() {
    let mut real = World::new(1);
    deploy(&mut real, db());
    let mut world = restore(&real.state);
    reconnect(&mut world, &real);
    assert_eq!(active(&world)[0].id, active(&real)[0].id, "a known allocation keeps running");
    let (job, group, version) = (key(), "db".to_owned(), proto::ids::JobVersion(2));
    let origin = Some(Box::new(AllocOrigin { job, group, index: 0, version, fence: None, volumes: vec![] }));
    world.register(1, vec![(CLUSTER_EPOCH, AllocStatus { origin, ..running(AllocId(500)) })]);
    let (state, message) = health(&world);
    assert!(state == Health::Failing && message.contains("runs twice"), "{message}");
    let status = evaluate_job(&world.state, world.state.jobs.get(&key()).unwrap(), world.state.now);
    let SubjectStatus::Firing(condition) = status else { panic!("{status:?}") };
    assert_eq!(condition.alert.kind.severity(), Severity::Critical);

    world.apply(Kind::StopJob { key: key(), purge: false });
    assert_eq!(world.state.nodes.get(&world.node(1)).unwrap().orphans_to_stop, [AllocId(500)]);
}

#[test]
fn job_waits_for_an_unknown_job_that_writes_to_its_volume() {
    for (volume, waits) in [("data", true), ("other", false)] {
        let mut real = World::new(1);
        deploy(&mut real, db());
        let mut world = restore(&real.state);
        real.apply(Kind::StopJob { key: key(), purge: false });
        deploy(&mut real, with_volume(job("pg", 1), Volume::new(VolumeSource::Docker(volume.into()))));
        reconnect(&mut world, &real);
        assert_eq!(active(&world).is_empty(), waits, "{volume}");
        assert_eq!(health(&world).1.contains("`minijob node stop-unknown n0 --job pg`"), waits, "{volume}");

        let stopped = AllocStatus::new(real.live("pg")[0], 9000, AllocState::Stopped, Vec::new());
        world.report_on(world.node(0), stopped);
        world.settle();
        assert_eq!(active(&world).len(), 1, "{volume}");
    }
}

#[test]
fn drain_waits_for_an_unknown_allocation_and_stops_it_at_the_deadline() {
    let mut real = World::new(1);
    let mut world = restore(&real.state);
    deploy(&mut real, db());
    reconnect(&mut world, &real);
    let (node, unknown) = (world.node(0), active(&real)[0].id);
    let action = |world: &World| world.state.next_drain_action(node, world.state.now);

    world.drain(0, Some(Duration::from_secs(60)));
    assert!(matches!(action(&world), DrainAction::Wait(Some(_))), "{:?}", action(&world));
    let blockers = drain_blockers(&world.state, world.state.nodes.get(&node).unwrap());
    assert!(blockers[0].advice.contains("`minijob node stop-unknown n0`"), "{blockers:?}");

    world.advance(60_000);
    world.apply(Kind::DrainNode { node, step: DrainStep::Advance });
    assert_eq!(world.state.nodes.get(&node).unwrap().orphans_to_stop, [unknown]);
    assert_eq!(action(&world), DrainAction::Wait(None));
    world.report_on(node, AllocStatus::new(unknown, 9000, AllocState::Stopped, Vec::new()));
    assert_eq!(action(&world), DrainAction::Complete);
}
