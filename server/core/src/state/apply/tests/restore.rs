//! A restore gives the same state on every server, or changes nothing.

use bytes::Bytes;
use proto::error::Kind as ErrorKind;

use super::*;
use crate::state::backup::{self, Meta};
use crate::state::{Authority, OperatorToken, RESTORE_GRACE_PERIOD, Staging};

/// Returns a world with a running job, and its backup.
fn saved() -> (World, Vec<u8>) {
    let mut world = World::new(2);
    world.put(job("web", 3));
    world.settle_healthy();
    let bytes = backup_of(&world.state);
    (world, bytes)
}

pub(super) fn backup_of(state: &State) -> Vec<u8> {
    backup::write(state, &Meta::new(state, Timestamp(7)), Vec::new()).unwrap()
}

fn bytes_of(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_snapshot(state, &mut bytes).unwrap();
    bytes
}

/// Returns an empty cluster with a different cluster epoch.
pub(super) fn empty() -> World {
    let mut world = World::new(0);
    world.state.epochs.current = Some(ClusterEpoch(77));
    world
}

fn chunk(world: &mut World, upload: u64, offset: u64, data: &[u8]) -> Outcome {
    world.apply(Kind::RestoreChunk { upload, offset, data: Bytes::copy_from_slice(data) }).outcome
}

fn stage(world: &mut World, upload: u64, file: &[u8]) {
    let mut offset = 0;
    for part in file.chunks(100) {
        assert_eq!(chunk(world, upload, offset, part), Outcome::Done);
        offset += part.len() as u64;
    }
}

fn restore_as(world: &mut World, upload: u64, file: &[u8], epoch: u64, force: bool) -> Applied {
    let bytes = file.len() as u64;
    world.apply(Kind::Restore {
        upload,
        bytes,
        cluster_epoch: ClusterEpoch(epoch),
        force,
        secrets: Default::default(),
    })
}

pub(super) fn restore(world: &mut World, file: &[u8], epoch: u64) -> Applied {
    stage(world, epoch, file);
    restore_as(world, epoch, file, epoch, false)
}

fn is_written(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Written { changed: true, .. })
}

pub(super) fn rejection(outcome: Outcome) -> (ErrorKind, String) {
    match outcome {
        Outcome::Rejected(rejection) => (rejection.kind, rejection.message),
        other => panic!("{other:?}"),
    }
}

/// Serializes the state without the revision and the staged upload, which change even if a restore is
/// rejected.
fn without_counts(state: &State) -> Vec<u8> {
    bytes_of(&State { revision: Revision(0), staging: None, ..state.clone() })
}

#[test]
fn restore_into_empty_cluster_starts_new_epoch() {
    let (old, file) = saved();
    let mut new = empty();
    let applied = restore(&mut new, &file, 9);
    assert!(is_written(&applied.outcome), "{:?}", applied.outcome);
    new.check();
    let state = &new.state;
    assert_eq!(
        (state.epochs.current, state.epochs.previous),
        (Some(ClusterEpoch(9)), Some(CLUSTER_EPOCH)),
        "agents of the old cluster can recognize its successor"
    );
    assert!(state.descends_from(CLUSTER_EPOCH) && state.descends_from(ClusterEpoch(77)));
    assert_eq!(new.live("web"), old.live("web"), "the allocations are those of the file");
    assert!(state.next_id > old.state.next_id + (1 << 32), "no id is used twice");
    assert!(state.revision > old.state.revision);
    assert_eq!(
        (state.leader_epoch, state.last_plan_seq),
        (None, 0),
        "there is no leader until one is established"
    );
    assert!(state.staging.is_none());
    assert_eq!(applied.changes.jobs.len(), 1);
    let messages = applied.changes.events.iter().map(|event| (event.kind, event.message.as_str()));
    assert_eq!(
        messages.collect::<Vec<_>>(),
        [(
            EventKind::StateRestored,
            "server restored the snapshot of 1970-01-01T00:00:00.007Z: 1 jobs, 3 allocations"
        )]
    );
}

#[test]
fn returning_agent_keeps_allocs_and_orphans_are_reported() {
    let (mut old, file) = saved();
    old.put(job("later", 1));
    old.settle_healthy();
    let unknown = old.live("later")[0];
    let mut new = empty();
    restore(&mut new, &file, 9);
    new.apply(Kind::EstablishLeadership {
        server: ServerId(1),
        boot_nonce: 1,
        cluster_epoch: ClusterEpoch(0),
    });
    for number in 0..2 {
        let node = new.node(number);
        let reported: Vec<_> = old.state.allocs.iter().filter(|(_, alloc)| alloc.node == node).collect();
        let reported = reported
            .iter()
            .map(|(id, _)| (CLUSTER_EPOCH, status(*id, 99, AllocState::Running, TaskPhase::Running, None)));
        new.register(number, reported.collect());
    }
    new.settle();
    new.check();
    assert_eq!(new.live("web"), old.live("web"));
    for id in new.live("web") {
        let alloc = new.alloc(id);
        assert!(alloc.desired == Desired::Run && !alloc.lost && alloc.state == AllocState::Running);
    }
    let orphan: Vec<AllocId> =
        new.state.nodes.iter().flat_map(|(_, node)| node.orphans.keys().copied()).collect();
    assert_eq!(orphan, [unknown]);
    let events = new.state.events_after(Revision(0));
    assert!(events.iter().any(|event| event.kind == EventKind::AllocUnknown));
    assert!(!events.iter().any(|event| event.kind == EventKind::AllocLost));
}

#[test]
fn restore_invalidates_old_plans_and_sessions() {
    let (mut world, file) = saved();
    let node = world.node(0);
    let generation = world.state.nodes.get(&node).unwrap().generation;
    let plan = Plan { leader_epoch: world.state.leader_epoch.unwrap().epoch, seq: 1000, ..Plan::default() };
    assert!(is_written(&restore(&mut world, &file, 9).outcome));
    let id = world.live("web")[0];
    let failed = vec![status(id, 999, AllocState::Failed, TaskPhase::Ended, Some(ExitReason::Exit(1)))];
    world.apply(Kind::AllocStatus { node, generation, statuses: failed });
    assert_eq!(
        world.alloc(id).state,
        AllocState::Running,
        "a report from a session before the restore is ignored"
    );
    let change = LivenessChange { node, generation, liveness: Liveness::Down };
    world.apply(Kind::NodeLiveness(vec![change]));
    assert_eq!(world.state.nodes.get(&node).unwrap().liveness, Liveness::Up);
    assert!(matches!(world.apply(Kind::ApplyPlan(plan)).outcome, Outcome::Rejected(_)));
    let (identity, seen) = (node_identity(0), Some(Revision(3)));
    let overtaken = world.apply(Kind::RegisterNode { identity, reported: vec![], seen });
    assert!(matches!(overtaken.outcome, Outcome::Rejected(_)));
    world.check();
}

#[test]
fn repeated_restores_accept_agents_of_every_epoch() {
    let (mut world, file) = saved();
    world.put(job("later", 2));
    assert!(is_written(&restore(&mut world, &file, 9).outcome));
    assert!(world.state.jobs.get(&JobKey::new("default", "later")).is_none());
    let between = world.state.next_id;
    assert!(is_written(&restore(&mut world, &file, 10).outcome), "the same file once more");
    assert!(world.state.next_id > between && world.state.descends_from(ClusterEpoch(9)));
    assert!(world.state.descends_from(CLUSTER_EPOCH));
    let younger = backup_of(&world.state);
    assert!(is_written(&restore(&mut world, &younger, 11).outcome));
    for epoch in [5, 9, 10] {
        assert!(world.state.descends_from(ClusterEpoch(epoch)), "{epoch}");
    }
    assert!(!world.state.descends_from(ClusterEpoch(11)) && !world.state.descends_from(ClusterEpoch(12)));
    world.check();
}

#[test]
fn restoring_another_cluster_over_jobs_requires_force() {
    let (_, file) = saved();
    let mut other = empty();
    other.put(job("ours", 1));
    let before = without_counts(&other.state);
    let (kind, message) = rejection(restore(&mut other, &file, 9).outcome);
    assert_eq!(kind, ErrorKind::Refused);
    assert!(
        message.contains(&CLUSTER_EPOCH.to_string()) && message.ends_with("and it has 1 jobs"),
        "{message}"
    );
    assert!(without_counts(&other.state) == before, "nothing changed");
    assert!(is_written(&restore_as(&mut other, 9, &file, 9, true).outcome), "what was staged is still there");
}

#[test]
fn corrupt_or_incomplete_backup_changes_nothing() {
    let (mut world, file) = saved();
    let before = without_counts(&world.state);
    let mut damaged = file.clone();
    let last = damaged.len() - 30;
    damaged[last] ^= 4;
    let (kind, message) = rejection(restore(&mut world, &damaged, 9).outcome);
    assert_eq!(kind, ErrorKind::Invalid);
    assert!(message.contains("the file is corrupt: checksum mismatch at block 0"), "{message}");
    let cut = &file[..file.len() - 100];
    stage(&mut world, 10, cut);
    assert_eq!(rejection(restore_as(&mut world, 10, &file, 10, false).outcome).0, ErrorKind::Conflict);
    assert_eq!(rejection(restore_as(&mut world, 11, cut, 11, false).outcome).0, ErrorKind::Conflict);
    assert!(
        rejection(restore_as(&mut world, 10, cut, 10, false).outcome).1.contains("unexpected end of file")
    );
    assert!(without_counts(&world.state) == before);
}

#[test]
fn chunks_must_be_contiguous_and_duplicates_are_ignored() {
    let mut world = World::new(0);
    assert_eq!(rejection(chunk(&mut world, 1, 5, b"later")).0, ErrorKind::Conflict, "no upload was started");
    assert_eq!(rejection(chunk(&mut world, 1, 0, b"")).0, ErrorKind::Invalid);
    assert!(world.state.staging.is_none(), "an empty upload is not staged");
    assert_eq!(chunk(&mut world, 1, 0, b"01234"), Outcome::Done);
    assert_eq!(chunk(&mut world, 1, 5, b"56789"), Outcome::Done);
    assert_eq!(chunk(&mut world, 1, 5, b"56789"), Outcome::Done);
    assert_eq!(chunk(&mut world, 1, 0, b"01234"), Outcome::Done);
    assert_eq!(rejection(chunk(&mut world, 1, 11, b"x")).0, ErrorKind::Conflict);
    let bytes = |world: &World| world.state.staging.as_ref().map(Staging::bytes);
    assert_eq!(bytes(&world), Some(10));
    assert_eq!(rejection(chunk(&mut world, 2, 5, b"x")).0, ErrorKind::Conflict);
    assert_eq!(bytes(&world), Some(10), "a rejected chunk of another upload discards nothing");
    assert_eq!(chunk(&mut world, 2, 0, b"x"), Outcome::Done);
    assert_eq!(bytes(&world), Some(1), "a new upload replaces the old one");
    world.advance(11 * 60_000);
    world.apply(Kind::NodeLiveness(vec![]));
    assert_eq!(bytes(&world), None, "the idle upload has expired");
}

#[test]
fn restore_is_deterministic_across_a_mid_upload_snapshot() {
    let (_, file) = saved();
    let (half, rest) = file.split_at(file.len() / 2);
    let mut one = empty();
    chunk(&mut one, 9, 0, half);
    let mut other = empty();
    other.state = read_snapshot(&mut bytes_of(&one.state).as_slice()).unwrap();
    for world in [&mut one, &mut other] {
        chunk(world, 9, half.len() as u64, rest);
        assert!(is_written(&restore_as(world, 9, &file, 9, false).outcome));
        world.apply(Kind::EstablishLeadership {
            server: ServerId(2),
            boot_nonce: 2,
            cluster_epoch: ClusterEpoch(3),
        });
        assert_eq!(world.state.epochs.current, Some(ClusterEpoch(9)));
    }
    assert!(bytes_of(&one.state) == bytes_of(&other.state));
    let again = read_snapshot(&mut bytes_of(&one.state).as_slice()).unwrap();
    assert!(bytes_of(&again) == bytes_of(&one.state) && again.epochs.restored == one.state.epochs.restored);
}

#[test]
fn restore_keeps_the_audit_entries_of_both_states() {
    let stop_as = |world: &mut World, actor: &str| {
        let kind = Kind::StopJob { key: JobKey::new("default", "none"), purge: false };
        world.state.apply(Command { actor: actor.into(), ..Command::internal(Timestamp(1), kind) });
    };
    let (mut original, mut other) = (World::new(1), empty());
    stop_as(&mut original, "before");
    let file = backup_of(&original.state);
    for world in [&mut original, &mut other] {
        stop_as(world, "after");
        restore(world, &file, 9);
        assert_eq!(world.state.audit.after(0).map(|it| &it.actor).collect::<Vec<_>>(), ["before", "after"]);
    }
}

#[test]
fn retried_restore_is_not_applied_twice() {
    let (_, file) = saved();
    let mut world = empty();
    stage(&mut world, 9, &file);
    let (bytes, cluster_epoch) = (file.len() as u64, ClusterEpoch(9));
    let command = Command {
        request: RequestId(1),
        ..Command::internal(
            Timestamp(50),
            Kind::Restore { upload: 9, bytes, cluster_epoch, force: false, secrets: Default::default() },
        )
    };
    let first = world.state.apply(command.clone()).outcome;
    world.put(job("since", 1));
    assert_eq!(world.state.apply(command).outcome, first);
    assert!(world.state.jobs.get(&JobKey::new("default", "since")).is_some());
}

#[test]
fn nodes_have_time_to_find_the_servers_after_a_restore() {
    use proto::time::BootTime;

    use crate::controllers::liveness::Leases;

    let (_, file) = saved();
    let mut world = empty();
    restore(&mut world, &file, 9);
    world.apply(Kind::EstablishLeadership {
        server: ServerId(1),
        boot_nonce: 1,
        cluster_epoch: ClusterEpoch(0),
    });
    world.register(0, vec![]);
    let mut leases = Leases::begin(&world.state, BootTime(0));
    let timeout = proto::time::millis(world.state.settings.node_timeout);
    let mut lost_at = std::collections::BTreeMap::new();
    for now in (0..70_000).step_by(100) {
        for change in leases.decide(&world.state, BootTime(now)) {
            lost_at.entry(change.node).or_insert(now);
        }
    }
    assert_eq!(
        lost_at.get(&world.node(0)),
        Some(&timeout),
        "a node that has registered again has a normal lease"
    );
    let grace = proto::time::millis(RESTORE_GRACE_PERIOD);
    assert_eq!(lost_at.get(&world.node(1)), Some(&grace));
}

#[test]
fn recovery_keeps_allocations_and_skips_the_ids_of_the_lost_servers() {
    let mut world = saved().0;
    let (before, allocs) = (world.state.clone(), world.live("web"));
    world.apply(Kind::Recover { cluster_epoch: ClusterEpoch(9), survivor: "s1".into() });
    assert_eq!(world.live("web"), allocs);
    assert_eq!(world.state.cluster_id(), Some(ClusterEpoch(9)));
    assert!(world.state.descends_from(before.epochs.current.unwrap()));
    assert!(world.state.next_id > before.next_id + (1 << 31));
    assert!(world.state.revision.0 > before.revision.0 + (1 << 31));
    let later = world.state.now.plus(RESTORE_GRACE_PERIOD * 2);
    let kind =
        Kind::EstablishLeadership { server: ServerId(1), boot_nonce: 1, cluster_epoch: ClusterEpoch(0) };
    world.state.apply(Command::internal(later, kind));
    assert_eq!(
        world.state.epochs.restored.map(|restored| restored.at),
        Some(later),
        "the grace period starts now"
    );
}

fn authority(trust: &str, sealed_with: u64) -> Kind {
    Kind::PutAuthority(Authority { sealed: vec![1], sealed_with, trust: trust.into() })
}

#[test]
fn only_new_servers_take_the_ca_and_the_tokens_of_a_backup() {
    let create = |name: &str, hash: u8| {
        let role = proto::model::access::Role::Viewer;
        let spec = crate::state::TokenSpec { name: name.into(), role, scopes: Vec::new(), ttl: None };
        Kind::CreateToken { hash: [hash; 32], spec }
    };
    let mut old = saved().0;
    for kind in [authority("old", 1), create("ci", 1), create("ann", 2)] {
        old.apply(kind);
    }
    let file = backup_of(&old.state);
    old.apply(Kind::RevokeToken { name: "ci".into() });
    let (mut new, mut busy) = (empty(), empty());
    for world in [&mut new, &mut busy] {
        world.apply(authority("new", 1));
        world.apply(create("ann", 3));
    }
    busy.put(job("other", 1));
    for (mut world, ca, tokens) in [(old, "old", vec![2]), (new, "old", vec![1, 3]), (busy, "new", vec![3])] {
        stage(&mut world, 9, &file);
        assert!(is_written(&restore_as(&mut world, 9, &file, 9, true).outcome));
        assert_eq!(world.state.credentials.authority.as_ref().unwrap().trust, ca);
        assert_eq!(world.state.credentials.tokens.keys().map(|hash| hash[0]).collect::<Vec<_>>(), tokens);
    }
}

#[test]
fn restore_with_another_key_keeps_cluster_id_ca_and_token() {
    let mut old = saved().0;
    old.apply(authority("of the lost servers", 1));
    let token = |hash: u8| OperatorToken { hash: [hash; 32], initial: false };
    old.apply(Kind::PutOperatorToken(token(1)));
    let file = backup_of(&old.state);
    let mut world = empty();
    world.apply(authority("of these servers", 2));
    world.apply(Kind::PutOperatorToken(token(2)));
    for epoch in [99, 100] {
        assert!(is_written(&restore(&mut world, &file, epoch).outcome));
        assert_eq!(world.state.epochs.current, Some(ClusterEpoch(epoch)));
        assert_eq!(
            world.state.cluster_id(),
            Some(ClusterEpoch(77)),
            "the id that Raft and joining servers use is unchanged"
        );
        let actual = world.state.credentials.authority.as_ref().map(|authority| authority.trust.as_str());
        assert_eq!(
            actual,
            Some("of these servers"),
            "the servers keep the CA that issued their certificates"
        );
        assert_eq!(world.state.credentials.operator_token, Some(token(2)), "the operator is not locked out");
    }
    let read = read_snapshot(&mut bytes_of(&world.state).as_slice()).unwrap();
    assert_eq!(read.cluster_id(), Some(ClusterEpoch(77)), "also after a restart");
}

#[test]
fn runs_that_were_waiting_in_the_backup_do_not_run_again() {
    let mut world = World::new(1);
    let job = proto::model::Job { parameters: Some([].into()), ..crate::testing::batch("report", 1) };
    let key = job.key.clone();
    world.put(job);
    world.apply(Kind::StartRun { key: key.clone(), parameters: [].into(), idempotency_key: None });
    let file = backup_of(&world.state);
    restore(&mut world, &file, 9);
    world.check();
    assert_eq!(world.state.jobs.get(&key).unwrap().runs.ended[0].reason, proto::model::Reason::Restored);
}

#[test]
fn restored_job_is_not_healthy_before_its_nodes_report() {
    use proto::view::Health;

    let health = |world: &World| {
        let record = world.state.jobs.values().next().unwrap();
        crate::health::health_interval(&world.state, record, world.state.now).health
    };
    let (mut world, backup) = saved();
    assert_eq!(health(&world), Health::Healthy);

    restore(&mut world, &backup, 9);
    assert_eq!(health(&world), Health::Unknown);
}
