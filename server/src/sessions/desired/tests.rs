use proto::ids::JobKey;
use proto::model::{AllocState, SecretRef, StopReason};
use server_core::state::secrets::{DataKey, SealedValue, SecretId};
use server_core::state::{Gc, Kind};
use server_core::testing::{CLUSTER_EPOCH, World, batch, job, node_identity};

use super::*;

/// A world of one node with two running allocations of one job, numbered 1 and 2.
fn world() -> World {
    let mut world = World::new(1);
    world.put(job("web", 2));
    world.settle();
    world
}

fn node() -> NodeId {
    node_identity(0).id
}

fn session(held: &[(ClusterEpoch, u64, AllocState)]) -> DesiredSet {
    let held: Vec<(ClusterEpoch, AllocStatus)> =
        held.iter().map(|(of, id, state)| (*of, AllocStatus::new(AllocId(*id), 1, *state, vec![]))).collect();
    DesiredSet::new(node(), Some(CLUSTER_EPOCH), held.iter().map(|(of, status)| (*of, status)))
}

fn desired_statuses(delta: &Delta) -> Vec<(u64, v1::DesiredStatus)> {
    delta.assignments.iter().map(|one| (one.alloc_id, one.desired_status())).collect()
}

fn report(world: &mut World, id: u64, state: AllocState) {
    let generation = world.state.nodes.get(&node()).unwrap().generation;
    let statuses = vec![AllocStatus::new(AllocId(id), 9, state, vec![])];
    world.apply(Kind::AllocStatus { node: node(), generation, statuses });
}

#[test]
fn assignments_are_not_sent_twice() {
    let world = world();
    let mut desired = session(&[]);
    assert_eq!(
        desired_statuses(&desired.diff(&world.state)),
        [(1, v1::DesiredStatus::Run), (2, v1::DesiredStatus::Run)]
    );
    assert!(desired.diff(&world.state).is_empty());
    desired.reset();
    assert_eq!(desired.diff(&world.state).assignments.len(), 2);
}

#[test]
fn allocation_is_sent_again_after_in_place_update() {
    let mut world = world();
    let mut desired = session(&[]);
    desired.diff(&world.state);
    let mut changed = job("web", 2);
    changed.groups.get_mut("web").unwrap().tasks.get_mut("web").unwrap().logs.max_files = 3;
    world.put(changed);
    world.settle();
    let delta = desired.diff(&world.state);
    let versions: Vec<u64> =
        delta.assignments.iter().filter_map(|one| Some(one.spec.as_ref()?.version)).collect();
    assert_eq!(
        (desired_statuses(&delta), versions),
        (vec![(1, v1::DesiredStatus::Run), (2, v1::DesiredStatus::Run)], vec![2, 2])
    );
}

#[test]
fn batch_allocation_is_sent_again_when_its_secret_changes() {
    let mut world = World::new(1);
    world.apply(Kind::PutDataKey {
        key: DataKey { id: 1, wrapped_by: 2, wrapped: "key".into() },
        replaces: None,
    });
    let set = |world: &mut World, value: u8| {
        let value = SealedValue { key_id: 1, digest: [value; 32], sealed: vec![value].into() };
        world
            .apply(Kind::PutSecrets {
                values: vec![(SecretId::new("default", "db"), value)],
                no_rollback: false,
            })
            .changes
    };
    set(&mut world, 1);
    let mut job = batch("report", 1);
    for task in job.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
        task.secrets = vec![SecretRef {
            name: "db".into(),
            env: Some("DB".into()),
            file: None,
            mode: None,
            owner: None,
        }];
    }
    world.put(job);
    world.settle();
    let mut desired = session(&[]);
    desired.diff(&world.state);
    for (value, expected) in [(1, vec![]), (2, vec![(1, v1::DesiredStatus::Run)])] {
        let touched = set(&mut world, value).nodes.into_iter().next();
        let delta = touched.map(|(_, touched)| desired.diff_touched(&world.state, &touched));
        assert_eq!(desired_statuses(&delta.unwrap_or_default()), expected);
        assert!(desired.diff(&world.state).is_empty());
    }
}

#[test]
fn stop_is_sent_once_and_release_follows_each_report() {
    let mut world = world();
    let mut desired = session(&[]);
    desired.diff(&world.state);
    world.apply(Kind::StopJob { key: JobKey::new("default", "web"), purge: false });
    world.settle();
    assert_eq!(
        desired_statuses(&desired.diff(&world.state)),
        [(1, v1::DesiredStatus::Stop), (2, v1::DesiredStatus::Stop)]
    );
    desired.record_report(AllocId(1), true);
    assert!(desired.diff(&world.state).is_empty(), "the exit is not in the state yet");
    report(&mut world, 1, AllocState::Stopped);
    assert_eq!(desired.diff(&world.state).released, [1]);
    assert!(desired.diff(&world.state).is_empty());
    desired.record_report(AllocId(1), true);
    assert_eq!(desired.diff(&world.state).released, [1], "a repeated report is released again");
}

#[test]
fn collected_allocation_is_stopped_only_in_current_cluster_epoch() {
    let mut world = world();
    let other = ClusterEpoch(CLUSTER_EPOCH.0 + 1);
    report(&mut world, 1, AllocState::Failed);
    world.apply(Kind::Gc(Gc { allocs: vec![AllocId(1)] }));
    let mut running = session(&[(CLUSTER_EPOCH, 1, AllocState::Running)]);
    assert_eq!(desired_statuses(&running.diff(&world.state))[1], (1, v1::DesiredStatus::Stop));
    let mut ended = session(&[(CLUSTER_EPOCH, 1, AllocState::Failed)]);
    assert_eq!(ended.diff(&world.state).released, [1]);
    let next = world.state.next_id;
    let mut kept = session(&[(other, 1, AllocState::Running), (CLUSTER_EPOCH, next, AllocState::Running)]);
    let delta = kept.diff(&world.state);
    assert_eq!((desired_statuses(&delta), delta.released), (vec![(2, v1::DesiredStatus::Run)], vec![]));
}

#[test]
fn terminal_allocation_that_still_runs_is_stopped() {
    let mut world = world();
    report(&mut world, 1, AllocState::Failed);
    let mut desired = session(&[(CLUSTER_EPOCH, 1, AllocState::Running)]);
    assert!(desired_statuses(&desired.diff(&world.state)).contains(&(1, v1::DesiredStatus::Stop)));
    desired.record_report(AllocId(1), true);
    assert_eq!(desired.diff(&world.state).released, [1]);
}

#[test]
fn lost_allocation_is_not_assigned() {
    let mut world = world();
    let generation = world.state.nodes.get(&node()).unwrap().generation;
    let down = server_core::state::LivenessChange {
        node: node(),
        generation,
        liveness: proto::model::Liveness::Down,
    };
    world.apply(Kind::NodeLiveness(vec![down]));
    assert!(session(&[]).diff(&world.state).is_empty());
    let lost = world.state.allocs.get(AllocId(1)).unwrap();
    assert!(lost.lost && lost.desired != Desired::Stop(StopReason::NodeLost));
}

#[test]
fn queued_run_gets_the_defaults_that_a_newer_version_adds() {
    let with_defaults = |names: &[&str], value: &str| {
        let parameter =
            |name: &&str| ((*name).to_owned(), proto::model::Parameter { default: Some(value.into()) });
        proto::model::Job { parameters: Some(names.iter().map(parameter).collect()), ..batch("report", 1) }
    };
    let mut world = World::new(1);
    world.put(with_defaults(&["a"], "old"));
    world.apply(Kind::StartRun {
        key: JobKey::new("default", "report"),
        parameters: [].into(),
        idempotency_key: None,
    });
    world.put(with_defaults(&["a", "b"], "new"));
    world.settle();
    let delta = session(&[]).diff(&world.state);
    let run = delta.assignments[0].spec.as_ref().and_then(|spec| spec.run.as_ref()).expect("a run");
    assert_eq!((&*run.parameters["a"], &*run.parameters["b"]), ("old", "new"));
}
