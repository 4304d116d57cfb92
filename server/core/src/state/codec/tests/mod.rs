//! Snapshots round-trip, and invalid input never causes a panic.

mod admin_commands;
mod commands;
mod rolling_upgrade;

use std::collections::BTreeMap;

use proptest::prelude::*;
use proto::encoding;
use proto::ids::{AllocId, JobKey};
use proto::model::{
    AllocState, AllocStatus, Condition, Dependency, Eligibility, ExitReason, Port, TaskExit, TaskPhase,
    TaskStatus,
};
use proto::time::Timestamp;

use super::*;
use crate::controllers::{Controller, GcController};
use crate::state::{Authority, Command, DrainStep, Kind, OperatorToken, Revocation, Settings, State};
use crate::testing::{World, batch, job};

fn bytes_of(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_snapshot(state, &mut bytes).expect("writing to memory succeeds");
    bytes
}

fn read(bytes: &[u8]) -> Result<State, RecordError> {
    read_snapshot(&mut &*bytes)
}

/// An operation on a test world.
#[derive(Clone, Debug)]
enum Op {
    Put { name: usize, count: u32, release: u32, is_batch: bool, port: Option<u16> },
    Stop { name: usize, purge: bool },
    JobCommand { name: usize, choice: usize, number: u32 },
    Restart { at: usize },
    Purge(u64),
    Settle,
    Lose(u64),
    Return(u64),
    Drain(u64, DrainStep),
    Cordon(u64, bool),
    Exit { at: usize, code: i32, permanent: bool },
    Collect,
    LowerLimits,
    Member(u64, bool),
    AdvanceTime(u64),
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let put = (0usize..3, 0u32..6, 0u32..4, any::<bool>(), proptest::option::of(8000u16..8002))
        .prop_map(|(name, count, release, is_batch, port)| Op::Put { name, count, release, is_batch, port });
    let op = prop_oneof![
        4 => put,
        1 => (0usize..3, any::<bool>()).prop_map(|(name, purge)| Op::Stop { name, purge }),
        4 => (0usize..3, 0usize..5, 0u32..6).prop_map(|(name, choice, number)| Op::JobCommand { name, choice, number }),
        2 => (0usize..12).prop_map(|at| Op::Restart { at }),
        1 => (0u64..3).prop_map(Op::Purge),
        6 => Just(Op::Settle),
        1 => (0u64..3).prop_map(Op::Lose),
        1 => (0u64..3).prop_map(Op::Return),
        1 => (0u64..3, any::<bool>()).prop_map(|(node, cordoned)| Op::Cordon(node, cordoned)),
        2 => (0u64..3, drain_step()).prop_map(|(node, step)| Op::Drain(node, step)),
        3 => (0usize..9, 0i32..2, any::<bool>()).prop_map(|(at, code, permanent)| Op::Exit { at, code, permanent }),
        1 => Just(Op::Collect),
        1 => Just(Op::LowerLimits),
        1 => (0u64..3, any::<bool>()).prop_map(|(id, revoked)| Op::Member(id, revoked)),
        2 => (1u64..100_000).prop_map(Op::AdvanceTime),
    ];
    proptest::collection::vec(op, 0..25)
}

fn drain_step() -> impl Strategy<Value = DrainStep> {
    let deadline = proptest::option::of((0u64..20_000).prop_map(std::time::Duration::from_millis));
    prop_oneof![
        deadline.prop_map(|deadline| DrainStep::Begin {
            deadline,
            maintenance_timeout: None,
            message: "why not".into()
        }),
        Just(DrainStep::Cancel),
        Just(DrainStep::Advance),
    ]
}

fn world_of(ops: Vec<Op>) -> World {
    let mut world = World::new(3);
    for (number, op) in ops.into_iter().enumerate() {
        apply_op(&mut world, number as u128, op);
    }
    world
}

/// Updates the CA, the revoked members and the admin token.
fn change_members(world: &mut World, id: u64, revoked: bool) {
    let authority = Authority { sealed: vec![id as u8], sealed_with: 7, trust: "ca".into() };
    world.apply(Kind::PutAuthority(authority));
    let until = Timestamp(world.state.now.0 + 50_000);
    let revoked = revoked.then(|| Revocation { role: "agent".into(), name: format!("n{id}"), until });
    world.apply(Kind::RevokeMember { id, revoked });
    enrollment_commands(id).into_iter().for_each(|kind| drop(world.state.apply_at(world.state.now, kind)));
    world.apply(Kind::PutOperatorToken(OperatorToken { hash: [id as u8; 32], initial: id == 0 }));
    let (role, scopes) = (proto::model::access::Role::Deployer, vec!["shop/web-*".parse().expect("a scope")]);
    let spec = crate::state::TokenSpec {
        name: format!("t{id}"),
        role,
        scopes,
        ttl: Some(std::time::Duration::from_secs(9)),
    };
    world.apply(Kind::CreateToken { hash: [id as u8; 32], spec });
}

/// Returns commands that create a join token, use it, and revoke the next one.
fn enrollment_commands(number: u64) -> Vec<Kind> {
    use crate::state::EnrollmentChange::{Certify, CreateToken, RevokeToken};
    let (id, hash, name) = (number.to_string(), [number as u8; 32], format!("new{number}"));
    let credential = crate::state::AgentCredential::JoinToken { id: id.clone(), hash };
    let request = crate::state::Certification {
        node: proto::ids::NodeId(!number),
        name: name.clone(),
        key: hash,
        credential,
    };
    let create =
        CreateToken { id, hash, node: Some(name), uses: Some(2), ttl: std::time::Duration::from_secs(60) };
    [create, Certify(request), RevokeToken { id: (number + 1).to_string() }].map(Kind::Enrollment).into()
}

fn apply_op(world: &mut World, number: u128, op: Op) {
    let name = |at: usize| ["a", "b", "c"][at];
    match op {
        Op::Put { name: at, count, release, is_batch, port } => {
            let mut spec = if is_batch { batch(name(at), count) } else { job(name(at), count) };
            for group in spec.groups.values_mut() {
                group.ports.extend(port.map(|port| ("p".to_owned(), Port::fixed(port))));
                group.ports.insert("d".into(), Port::DYNAMIC);
                if release == 3 {
                    let job = Some(name((at + 1) % 3).to_owned());
                    group.depends_on.push(Dependency { job, group: None, condition: Condition::Started });
                }
                for task in group.tasks.values_mut() {
                    task.env.insert("release".into(), release.to_string());
                }
            }
            let message = "why not".into();
            let kind = Kind::PutJob { job: Box::new(spec), expected: None, message, found: Vec::new() };
            let request = proto::ids::RequestId(number + 1);
            world.state.apply(Command {
                now: world.state.now,
                request,
                actor: "me".into(),
                source: "::1".into(),
                kind,
            });
        }
        Op::Stop { name: at, purge } => {
            world.apply(Kind::StopJob { key: JobKey::new("default", name(at)), purge });
        }
        Op::JobCommand { name: at, choice, number } => apply_job_command(world, name(at), choice, number),
        Op::Restart { at } => {
            let id = world.state.allocs.iter().map(|(id, _)| id).nth(at);
            if let Some(alloc) = id {
                world.apply(Kind::RestartAlloc { alloc });
            }
        }
        Op::Purge(node) => {
            let node = world.node(node);
            world.apply(Kind::PurgeNode { node });
        }
        Op::Settle => world.settle_healthy(),
        Op::Lose(node) => lose(world, node),
        Op::Return(node) => world.register(node, vec![]),
        Op::Cordon(node, cordoned) => {
            let eligibility = if cordoned { Eligibility::Cordoned } else { Eligibility::Eligible };
            let node = world.node(node);
            world.apply(Kind::NodeEligibility { node, eligibility });
        }
        Op::Drain(node, step) => {
            let node = world.node(node);
            world.apply(Kind::DrainNode { node, step });
        }
        Op::Exit { at, code, permanent } => end(world, at, code, permanent),
        Op::Collect => {
            for kind in GcController.decide(&world.state, world.state.now).proposals {
                world.apply(kind);
            }
        }
        Op::LowerLimits => {
            let settings = Settings {
                events_per_subject: 3,
                alloc_history_limit: 1,
                job_history_limit: 1,
                ..Settings::default()
            };
            world.apply(Kind::PutSettings(settings));
        }
        Op::Member(id, revoked) => change_members(world, id, revoked),
        Op::AdvanceTime(ms) => world.advance(ms),
    }
}

/// Marks a node as lost if it exists. For every third node, rescheduling is paused first.
fn lose(world: &mut World, number: u64) {
    let node = world.node(number);
    if world.state.nodes.get(&node).is_none() {
        return;
    }
    match node.0 % 3 {
        0 => world.apply(Kind::PauseRescheduling(vec![node])),
        _ => world.apply(Kind::ResumeRescheduling),
    };
    world.lose(node);
}

/// Scales, starts, reverts or restarts a job, depending on `choice`.
fn apply_job_command(world: &mut World, name: &str, choice: usize, number: u32) {
    let key = JobKey::new("default", name);
    world.apply(match choice {
        0 => Kind::ScaleJob { key, group: String::new(), count: number },
        1 => Kind::StartJob { key },
        2 => Kind::RevertJob { key, to: Some(proto::ids::JobVersion(u64::from(number))) },
        3 => Kind::RestartJob { key, group: None, at_once: true },
        _ => Kind::RestartJob { key, group: None, at_once: false },
    });
}

/// Reports the exit of one of the live allocations.
fn end(world: &mut World, at: usize, code: i32, permanent: bool) {
    let live: Vec<AllocId> = world.state.jobs.iter().flat_map(|(_, job)| job.live.iter().copied()).collect();
    let Some(alloc) = live.get(at).and_then(|id| world.state.allocs.get(*id)).cloned() else { return };
    let failed = ExitReason::StartFailed {
        step: "exec".into(),
        errno: 2,
        message: "no such file".into(),
        job_fault: true,
    };
    let reason = if permanent { failed } else { ExitReason::Exit(code) };
    let state = if reason.is_success() { AllocState::Complete } else { AllocState::Failed };
    let end = TaskExit { reason, at: Timestamp(7), ran: Default::default(), tail: "last words\n".into() };
    let task = TaskStatus {
        name: alloc.group.to_string(),
        phase: TaskPhase::Ended,
        attempt: 3,
        restart_attempt: 2,
        max_attempts: None,
        pid: 0,
        started_at: Some(Timestamp(5)),
        last_exit: Some(end),
        health: None,
        templates_changed: false,
        kept_volumes: Vec::new(),
        oom_kills: None,
    };
    let ports = [("d".to_owned(), 20_000 + (alloc.reported.1 % 2) as u16)].into();
    let status = AllocStatus { ports, ..AllocStatus::new(alloc.id, alloc.reported.1 + 1, state, vec![task]) };
    world.report_on(alloc.node, status);
}

/// Reads a snapshot whose state has only one field.
fn read_field(name: &str, value: &[u8]) -> Result<State, RecordError> {
    read(&[&[1, 0x81], &encoding::encode(&name)[..], value].concat())
}

#[test]
fn false_lengths_are_errors() {
    // An array, a map, a string and a binary value that claim 4 GiB.
    for marker in [0xdd, 0xdf, 0xdb, 0xc6] {
        for name in ["future", "allocs", "alerts"] {
            assert!(read_field(name, &[marker, 0xff, 0xff, 0xff, 0xff]).is_err(), "{name} {marker:x}");
        }
        for (subject, name) in [("credentials", "tokens"), ("epochs", "ancestors"), ("clock", "steps")] {
            let value = [&[0x81], &encoding::encode(&name)[..], &[marker, 0xff, 0xff, 0xff, 0xff]].concat();
            assert!(read_field(subject, &value).is_err(), "{subject}.{name} {marker:x}");
        }
    }
}

#[test]
fn missing_fields_have_defaults_and_unknown_fields_are_ignored_unless_nested_too_deeply() {
    let nested = |depth| read_field("future", &[vec![0x91; depth], vec![0xc0]].concat());
    assert!(bytes_of(&nested(2).unwrap()) == bytes_of(&State::default()));
    assert!(nested(100_000).is_err());
}

#[test]
fn inconsistent_snapshots_are_errors() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    world.settle_healthy();
    let damages: [fn(&mut State); 4] = [
        |state| state.jobs = Default::default(),
        |state| state.nodes = Default::default(),
        |state| state.job_uids = Default::default(),
        |state| state.jobs.get_mut(&JobKey::new("default", "web")).unwrap().versions.clear(),
    ];
    for damage in damages {
        let mut state = world.state.clone();
        damage(&mut state);
        assert!(matches!(read(&bytes_of(&state)), Err(RecordError::Inconsistent(_))));
    }
}

#[test]
fn tables_are_key_ordered_and_snapshots_round_trip() {
    let mut restart_state = World::new(2);
    let mut other = World::new(2);
    restart_state.put(job("a", 1));
    restart_state.put(job("b", 1));
    other.put(job("b", 1));
    other.put(job("a", 1));
    let keys = |world: &World| world.state.jobs.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>();
    assert_eq!(keys(&restart_state), keys(&other), "tables are ordered by key");
    let again = read(&bytes_of(&restart_state.state)).expect("reads");
    assert!(bytes_of(&again) == bytes_of(&restart_state.state));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn any_snapshot_round_trips_to_the_same_bytes(ops in ops()) {
        let world = world_of(ops);
        let bytes = bytes_of(&world.state);
        let again = read(&bytes).expect("the snapshot is readable");
        prop_assert_eq!(again.check(), vec![]);
        prop_assert!(bytes_of(&again) == bytes, "the bytes differ");
        // This also compares the fields that are not stored.
        let rows = |state: &State| format!("{:?} {:?}", state.jobs, state.nodes.iter().collect::<Vec<_>>());
        prop_assert_eq!(rows(&again), rows(&world.state));
    }

    #[test]
    fn loaded_snapshot_behaves_like_the_original(before in ops(), after in ops()) {
        let mut world = world_of(before.clone());
        let mut restored = world_of(before);
        restored.state = read(&bytes_of(&world.state)).expect("reads");
        // Avoid reusing request ids.
        for (number, op) in after.into_iter().enumerate() {
            apply_op(&mut world, 1000 + number as u128, op.clone());
            apply_op(&mut restored, 1000 + number as u128, op);
        }
        prop_assert!(bytes_of(&world.state) == bytes_of(&restored.state), "the states diverged");
    }

    #[test]
    fn truncated_snapshot_is_an_error(ops in ops(), at in any::<proptest::sample::Index>()) {
        let bytes = bytes_of(&world_of(ops).state);
        prop_assert!(read(&bytes[..at.index(bytes.len())]).is_err());
    }

    #[test]
    fn flipped_bits_never_panic(
        ops in ops(),
        flips in proptest::collection::vec((any::<proptest::sample::Index>(), 0u8..8), 1..4),
    ) {
        let mut bytes = bytes_of(&world_of(ops).state);
        for (at, bit) in flips {
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
        }
        if let Ok(state) = read(&bytes) {
            // The file checksum detects corruption. This test only checks that nothing panics.
            let _ = (state.check(), bytes_of(&state));
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
        let _ = read(&bytes);
        let _ = decode_command(&bytes);
    }
}

/// Generates a small map of strings.
fn string_map() -> impl Strategy<Value = BTreeMap<String, String>> {
    proptest::collection::btree_map("[a-z]{1,5}", "\\PC{0,8}", 0..3)
}
