//! Every command reads back as it was written.

use std::time::Duration;

use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use proto::ids::{ClusterEpoch, Generation, JobVersion, NodeId, RequestId, Revision, ServerId};
use proto::model::{
    Backoff, CheckResult, CheckStatus, Group, Interval, Job, JobType, Liveness, LogPolicy, Migrate,
    NodeIdentity, OnExhausted, Reschedule, Resources, Restart, RestartOn, StopReason, Task,
};

use super::*;
use crate::state::{
    COMMAND_BYTES_MAX, DecidingScore, DrainStep, Gc, LivenessChange, MAX_CLUSTER_VERSION, Outcome,
    PlaceReason, Plan, PlanItem, PlanStop, PlanUpdate, PlanWait, RunnerUp, Setting, SettingChange,
    SettingValue, SlotRange,
};

pub(super) fn millis() -> impl Strategy<Value = Duration> {
    (0u64..10_000_000).prop_map(Duration::from_millis)
}

fn resources() -> impl Strategy<Value = Resources> {
    (any::<u64>(), any::<u64>()).prop_map(|(cpu_millis, memory_bytes)| Resources { cpu_millis, memory_bytes })
}

fn task() -> impl Strategy<Value = Task> {
    let program = ("\\PC{1,8}", vec("\\PC{0,5}", 0..3), option::of("[a-z]{1,5}"), option::of("/[a-z]{1,5}"));
    let logs = (any::<u32>(), any::<u64>()).prop_map(|(max_files, max_file_bytes)| LogPolicy {
        max_files,
        max_file_bytes,
        ..LogPolicy::default()
    });
    (program, string_map(), resources(), 1i32..65, millis(), logs).prop_map(
        |((command, args, user, workdir), env, resources, stop_signal, stop_timeout, logs)| Task {
            args,
            user,
            workdir,
            env,
            resources,
            stop_signal,
            stop_timeout,
            logs,
            ..Task::new(command)
        },
    )
}

fn restart() -> impl Strategy<Value = Restart> {
    let interval = prop_oneof![Just(Interval::Forever), millis().prop_map(Interval::Window)];
    let backoff = prop_oneof![Just(Backoff::Constant), Just(Backoff::Exponential)];
    let exhausted = prop_oneof![Just(OnExhausted::Move), Just(OnExhausted::Stay), Just(OnExhausted::Fail)];
    (option::of(any::<u32>()), interval, millis(), backoff, millis(), 0u8..=100, exhausted).prop_map(
        |(attempts, interval, delay, backoff, max_delay, jitter_percent, on_exhausted)| Restart {
            attempts,
            interval,
            delay,
            backoff,
            max_delay,
            jitter_percent,
            on_exhausted,
            on: RestartOn::Any,
        },
    )
}

fn group() -> impl Strategy<Value = Group> {
    let port = prop_oneof![Just(Port::DYNAMIC), (1u16..).prop_map(Port::fixed)];
    let reschedule = (option::of(any::<u32>()), millis(), any::<bool>(), millis()).prop_map(
        |(attempts, delay, constant, max_delay)| {
            let backoff = if constant { Backoff::Constant } else { Backoff::Exponential };
            Reschedule { attempts, delay, backoff, max_delay }
        },
    );
    let tasks = btree_map("[a-z]{1,5}", task(), 1..3);
    let migrate = (any::<u32>(), millis(), millis()).prop_map(|(max_parallel, min, max)| Migrate {
        max_parallel,
        min_healthy_time: min,
        healthy_deadline: max,
    });
    (any::<u32>(), tasks, btree_map("[a-z]{1,5}", port, 0..3), restart(), reschedule, migrate).prop_map(
        |(count, tasks, ports, restart, reschedule, migrate)| Group {
            count,
            ports,
            restart,
            reschedule,
            migrate,
            ..Group::new(JobType::Service, tasks)
        },
    )
}

pub(super) fn key() -> impl Strategy<Value = JobKey> {
    ("[a-z]{1,5}", "[a-z]{1,5}").prop_map(|(namespace, name)| JobKey::new(namespace, name))
}

fn whole_job() -> impl Strategy<Value = Job> {
    let kind = prop_oneof![Just(JobType::Service), Just(JobType::Batch)];
    (key(), kind, any::<u8>(), string_map(), btree_map("[a-z]{1,5}", group(), 1..3))
        .prop_map(|(key, kind, priority, meta, groups)| Job { priority, meta, ..Job::new(key, kind, groups) })
}

fn status() -> impl Strategy<Value = AllocStatus> {
    let state = proptest::sample::select(vec![
        AllocState::Pending,
        AllocState::Prepared,
        AllocState::Starting,
        AllocState::Running,
        AllocState::Stopping,
        AllocState::Complete,
        AllocState::Failed,
        AllocState::Stopped,
    ]);
    let ports = btree_map("[a-z]{1,5}", any::<u16>(), 0..3);
    (1u64.., any::<u64>(), state, vec(task_status(), 0..3), ports).prop_map(
        |(id, seq, state, tasks, ports)| AllocStatus {
            origin: None,
            ports,
            ..AllocStatus::new(AllocId(id), seq, state, tasks)
        },
    )
}

fn task_status() -> impl Strategy<Value = TaskStatus> {
    let phase = prop_oneof![
        Just(TaskPhase::Waiting),
        Just(TaskPhase::Starting),
        Just(TaskPhase::Running),
        any::<u64>().prop_map(|until| TaskPhase::Backoff(Timestamp(until))),
        Just(TaskPhase::Stopping),
        Just(TaskPhase::Ended),
    ];
    let last_end = (reason(), any::<u64>(), millis(), "\\PC{0,20}")
        .prop_map(|(reason, at, ran, tail)| TaskExit { reason, at: Timestamp(at), ran, tail });
    let numbers = (any::<u32>(), any::<u32>(), option::of(any::<u32>()), any::<u32>());
    ("[a-z]{1,5}", phase, numbers, option::of(any::<u64>()), option::of(last_end)).prop_map(
        |(name, phase, (attempt, restart_attempt, max_attempts, pid), started_at, last_exit)| TaskStatus {
            name,
            phase,
            attempt,
            restart_attempt,
            max_attempts,
            pid,
            started_at: started_at.map(Timestamp),
            last_exit,
            health: None,
            templates_changed: false,
            kept_volumes: Vec::new(),
            oom_kills: None,
        },
    )
}

fn reason() -> impl Strategy<Value = ExitReason> {
    let failed = ("[a-z]{1,5}", any::<i32>(), "\\PC{0,9}")
        .prop_map(|(step, errno, message)| ExitReason::StartFailed { step, errno, message, job_fault: true });
    let plain = vec![
        ExitReason::Oom(proto::model::Oom { limit_bytes: Some(64 << 20), node_exhausted: false }),
        ExitReason::Stopped,
        ExitReason::Timeout,
        ExitReason::CheckFailed { message: "GET /: 503".into() },
        ExitReason::Lease,
        ExitReason::Unknown,
    ];
    prop_oneof![
        any::<i32>().prop_map(ExitReason::Exit),
        any::<i32>().prop_map(ExitReason::Signal),
        failed,
        proptest::sample::select(plain),
    ]
}

fn plan_run() -> impl Strategy<Value = SlotRange> {
    let scores = [
        DecidingScore::Affinity,
        DecidingScore::Spread,
        DecidingScore::StartFailure,
        DecidingScore::Domain,
        DecidingScore::AntiAffinity,
        DecidingScore::Load,
        DecidingScore::BinPack,
        DecidingScore::Id,
    ];
    let next = (1u64.., proptest::sample::select(Vec::from(scores)))
        .prop_map(|(node, score)| RunnerUp { node: NodeId(node), deciding_score: score });
    let next = proptest::option::of(next);
    let counts = (any::<u32>(), any::<u32>(), any::<u32>());
    let reason = (counts, any::<bool>(), any::<bool>(), any::<bool>(), next).prop_map(
        |((nodes, feasible, anti_affinity), preferred, same_node, has_data, runner_up)| PlaceReason {
            nodes,
            feasible,
            anti_affinity,
            preferred,
            same_node,
            has_data,
            runner_up,
        },
    );
    (1u64.., any::<u64>(), any::<u32>(), any::<u32>(), reason).prop_map(
        |(node, generation, first_index, count, reason)| SlotRange {
            node: NodeId(node),
            generation: Generation(generation),
            first_index,
            count,
            reason,
        },
    )
}

fn plan() -> impl Strategy<Value = Plan> {
    let item =
        (key(), any::<u64>(), "[a-z]{1,5}", vec(plan_run(), 0..3)).prop_map(|(job, version, group, runs)| {
            PlanItem {
                job,
                version: JobVersion(version),
                group,
                ranges: runs,
                fallback: None,
                replacement: None,
            }
        });
    let reasons = [
        StopReason::JobStopped,
        StopReason::ScaledDown,
        StopReason::Replaced,
        StopReason::NodeLost,
        StopReason::OriginalReturned,
        StopReason::Restarted,
        StopReason::Drained,
        StopReason::Abandoned,
        StopReason::TemplateChanged,
        StopReason::Restored,
        StopReason::Rebalanced,
    ];
    let stop = (1u64.., proptest::sample::select(reasons.to_vec()))
        .prop_map(|(id, reason)| PlanStop { alloc: AllocId(id), reason });
    let update = (1u64.., any::<u64>())
        .prop_map(|(id, version)| PlanUpdate { alloc: AllocId(id), version: JobVersion(version) });
    let wait = (key(), any::<u64>(), "[a-z]{1,5}", any::<u32>(), "\\PC{0,9}").prop_map(
        |(job, version, group, count, message)| PlanWait {
            job,
            version: JobVersion(version),
            group,
            count,
            message,
            is_for_own_group: count % 2 == 0,
        },
    );
    let step = (key(), 1u64..).prop_map(|(job, id)| crate::state::PlanStep {
        job,
        version: JobVersion(id),
        seen: Revision(id),
        step: crate::state::RolloutStep::HandOver(AllocId(id)),
    });
    let lists = (vec(step, 0..3), vec(item, 0..3), vec(stop, 0..3), vec(update, 0..3), vec(wait, 0..3));
    (any::<u64>(), any::<u64>(), lists).prop_map(
        |(leader_epoch, seq, (steps, items, stops, updates, waits))| Plan {
            steps,
            leader_epoch: Revision(leader_epoch),
            seq,
            items,
            stops,
            updates,
            waits,
        },
    )
}

fn identity() -> impl Strategy<Value = NodeIdentity> {
    let texts = ("[a-z]{1,5}", "[a-z]{0,5}", "[a-z]{0,5}", "[a-z.:0-9]{0,9}", "[0-9.]{0,5}");
    let domain = proptest::option::of("[a-z0-9]{1,5}");
    let leaving = proptest::option::of(millis());
    (1u64.., texts, resources(), super::string_map(), domain, leaving).prop_map(
        |(
            id,
            (name, machine_id, boot_id, address, version),
            capacity,
            attributes,
            failure_domain,
            leaving,
        )| {
            NodeIdentity {
                id: NodeId(id),
                name,
                machine_id,
                boot_id,
                address,
                version,
                capacity,
                attributes,
                failure_domain,
                leaving,
            }
        },
    )
}

fn settings() -> impl Strategy<Value = Settings> {
    let kept = (any::<u32>(), any::<u32>(), millis(), any::<u32>());
    (millis(), millis(), kept, any::<bool>(), 1..=100usize, millis(), millis()).prop_map(
        |(heartbeat, node_timeout, kept, preemption, mass_loss_threshold, reschedule_pause, timeout)| {
            Settings {
                heartbeat,
                node_timeout,
                events_per_subject: kept.0 as usize,
                alloc_history_limit: kept.1 as usize,
                alloc_gc_threshold: kept.2,
                job_history_limit: kept.3 as usize,
                placement: crate::state::Strategy::ALL[mass_loss_threshold % 2],
                preemption,
                mass_loss_threshold,
                reschedule_pause,
                lost_run_timeout: timeout,
                maintenance_timeout: timeout,
                dead_server_timeout: timeout,
                public_url: format!("https://example.com:{mass_loss_threshold}"),
                service_range: ipnet::Ipv4Net::new_assert(kept.0.into(), 16),
            }
        },
    )
}

fn setting_change() -> impl Strategy<Value = SettingChange> {
    let value = prop_oneof![
        millis().prop_map(SettingValue::Time),
        any::<u64>().prop_map(SettingValue::Count),
        any::<bool>().prop_map(SettingValue::Switch),
        proptest::sample::select(crate::state::Strategy::ALL.as_slice()).prop_map(SettingValue::Strategy),
        any::<String>().prop_map(SettingValue::Url),
        (any::<u32>(), 0..=32u8)
            .prop_map(|(bits, len)| SettingValue::Network(ipnet::Ipv4Net::new_assert(bits.into(), len))),
    ];
    let setting = proptest::sample::select(Setting::ALL.as_slice());
    (setting, value).prop_map(|(setting, value)| SettingChange { setting, value })
}

fn kind() -> impl Strategy<Value = Kind> {
    let ids = || vec(1u64.., 0..4).prop_map(|ids| ids.into_iter().map(AllocId).collect::<Vec<_>>());
    let liveness = (1u64.., any::<u64>(), any::<bool>()).prop_map(|(node, generation, up)| LivenessChange {
        node: NodeId(node),
        generation: Generation(generation),
        liveness: if up { Liveness::Up } else { Liveness::Down },
    });
    let eligibility = prop_oneof![Just(Eligibility::Eligible), Just(Eligibility::Cordoned)];
    let reported = (1u64.., status(), resources())
        .prop_map(|(of, status, resources)| (ClusterEpoch(of), status, resources));
    prop_oneof![
        (1u64.., any::<u64>(), 1u64..).prop_map(|(server, boot_nonce, cluster_epoch)| {
            Kind::EstablishLeadership {
                server: ServerId(server),
                boot_nonce,
                cluster_epoch: ClusterEpoch(cluster_epoch),
            }
        }),
        (whole_job(), option::of(any::<u64>()), "\\PC{0,9}").prop_map(|(job, expected, message)| {
            Kind::PutJob {
                job: Box::new(job),
                expected: expected.map(JobVersion),
                message,
                found: Vec::new(),
            }
        }),
        (key(), any::<bool>()).prop_map(|(key, purge)| Kind::StopJob { key, purge }),
        operator_command(),
        plan().prop_map(Kind::ApplyPlan),
        (identity(), vec(reported, 0..3), option::of(any::<u64>().prop_map(Revision)))
            .prop_map(|(identity, reported, seen)| Kind::RegisterNode { identity, reported, seen }),
        vec(liveness, 0..4).prop_map(Kind::NodeLiveness),
        (1u64.., eligibility)
            .prop_map(|(node, eligibility)| Kind::NodeEligibility { node: NodeId(node), eligibility }),
        (1u64.., any::<u64>(), vec(status(), 0..3)).prop_map(|(node, generation, statuses)| {
            Kind::AllocStatus { node: NodeId(node), generation: Generation(generation), statuses }
        }),
        ids().prop_map(|healthy| Kind::PutHealth { healthy }),
        settings().prop_map(Kind::PutSettings),
        vec(setting_change(), 0..4).prop_map(Kind::SetSettings),
        ids().prop_map(|allocs| Kind::Gc(Gc { allocs })),
        vec((1u64..).prop_map(NodeId), 0..4).prop_map(Kind::PauseRescheduling),
        proptest::sample::select(super::enrollment_commands(7)),
        Just(Kind::ResumeRescheduling),
        Just(Kind::Tick),
        any::<u64>().prop_map(|ms| Kind::StepClock { to: Timestamp(ms) }),
        (0..=MAX_CLUSTER_VERSION).prop_map(Kind::RaiseClusterVersion),
        super::admin_commands::kind(),
    ]
}

fn drain_step() -> impl Strategy<Value = DrainStep> {
    prop_oneof![
        (option::of(millis()), "\\PC{0,9}").prop_map(|(deadline, message)| DrainStep::Begin {
            deadline,
            maintenance_timeout: deadline,
            message
        }),
        Just(DrainStep::Cancel),
        Just(DrainStep::Advance),
    ]
}

/// Generates operator commands other than submit and stop.
fn operator_command() -> impl Strategy<Value = Kind> {
    prop_oneof![
        (key(), "[a-z]{0,5}", any::<u32>()).prop_map(|(key, group, count)| Kind::ScaleJob {
            key,
            group,
            count
        }),
        key().prop_map(|key| Kind::StartJob { key }),
        (key(), any::<Option<u64>>()).prop_map(|(key, to)| Kind::RevertJob { key, to: to.map(JobVersion) }),
        (key(), any::<bool>()).prop_map(|(key, at_once)| Kind::RestartJob { key, group: None, at_once }),
        (key(), any::<bool>(), btree_map("[a-z]{1,3}:1", "sha256:[0-9a-f]{4}", 0..3)).prop_map(
            |(key, at_once, digests)| {
                let pin = |(image, digest)| {
                    (image, crate::state::images::Pin { digest: Some(digest), local: None })
                };
                Kind::RenewImages {
                    key,
                    at_once,
                    pins: digests.into_iter().map(pin).collect(),
                    restart: None,
                }
            }
        ),
        (1u64..).prop_map(|alloc| Kind::RestartAlloc { alloc: AllocId(alloc) }),
        (1u64.., 1u64.., any::<bool>()).prop_map(|(alloc, node, allow_downtime)| Kind::Rebalance {
            moves: vec![(AllocId(alloc), NodeId(node))],
            allow_downtime
        }),
        (key(), any::<Option<u64>>()).prop_map(|(key, version)| Kind::ChangeDeployment {
            key,
            version: version.map(JobVersion),
            action: crate::state::DeploymentAction::Promote
        }),
        (key(), option::of("[a-z]{0,5}"), option::of(0u32..3), option::of(1u64..))
            .prop_map(|(key, group, index, to)| Kind::RebindVolume { key, group, index, to: to.map(NodeId) }),
        (1u64.., drain_step()).prop_map(|(node, step)| Kind::DrainNode { node: NodeId(node), step }),
        (1u64..).prop_map(|node| Kind::PurgeNode { node: NodeId(node) }),
        (1u64..).prop_map(|node| Kind::StopUnknown { node: NodeId(node), job: None }),
        any::<Option<String>>().prop_map(|message| Kind::ReportDuplicate { node: NodeId(1), message }),
    ]
}

fn command() -> impl Strategy<Value = Command> {
    (any::<u64>(), any::<u128>(), "\\PC{0,9}", kind()).prop_map(|(now, request, actor, kind)| Command {
        now: Timestamp(now),
        request: RequestId(request),
        source: actor.to_uppercase(),
        actor,
        kind,
    })
}

#[test]
fn the_loss_of_ten_thousand_nodes_fits_in_one_command() {
    let change =
        LivenessChange { node: NodeId(u64::MAX), generation: Generation(1000), liveness: Liveness::Down };
    for kind in [Kind::NodeLiveness(vec![change; 10_000]), Kind::PauseRescheduling(vec![change.node; 10_000])]
    {
        assert!(encode_command(&Command::internal(Timestamp(1), kind)).len() <= COMMAND_BYTES_MAX);
    }
}

#[test]
fn the_registration_of_a_full_node_fits_in_one_command() {
    let now = Timestamp(1_800_000_000_000);
    let task = TaskStatus {
        name: "application".into(),
        phase: TaskPhase::Running,
        attempt: 2,
        restart_attempt: 1,
        max_attempts: Some(4),
        pid: 4_000_000,
        started_at: Some(now),
        last_exit: Some(TaskExit {
            reason: ExitReason::Exit(1),
            at: now,
            ran: Duration::MAX,
            tail: "".into(),
        }),
        health: Some(CheckResult { status: CheckStatus::Passing, since: now, message: String::new() }),
        templates_changed: false,
        kept_volumes: Vec::new(),
        oom_kills: None,
    };
    let status = AllocStatus::new(AllocId(1 << 40), 100_000, AllocState::Running, vec![task; 2]);
    let resources = Resources { cpu_millis: 1000, memory_bytes: 1 << 30 };
    let reported = vec![(ClusterEpoch(u64::MAX), status, resources); crate::state::ALLOCS_PER_NODE];
    let world = World::new(1);
    let identity = NodeIdentity::clone(&world.state.nodes.get(&world.node(0)).unwrap().identity);
    let command = Command::internal(now, Kind::RegisterNode { identity, reported, seen: None });
    assert!(encode_command(&command).len() <= COMMAND_BYTES_MAX);
}

#[test]
fn unknown_fields_are_ignored_unless_nested_too_deeply() {
    let command = Command::internal(Timestamp(1), Kind::PurgeNode { node: NodeId(7) });
    let with_field = |depth: usize| {
        let mut bytes = encode_command(&command);
        // Turn the map of one field into a map of two, and append `x: [[...nil]]`.
        let map = bytes.iter().rposition(|byte| *byte == 0x81).unwrap();
        bytes[map] = 0x82;
        bytes.extend([0xa1, b'x'].into_iter().chain(vec![0x91; depth]).chain([0xc0]));
        decode_command(&bytes)
    };
    assert_eq!(with_field(2).unwrap(), command);
    assert!(with_field(100_000).is_err());
}

proptest! {
    #[test]
    fn every_command_reads_back_as_it_was_written(command in command()) {
        let bytes = encode_command(&command);
        let again = decode_command(&bytes).expect("the command is decodable");
        prop_assert_eq!(&again, &command);
        prop_assert_eq!(body_hash(&again), body_hash(&command));
        prop_assert_eq!(decode_with_hash(&bytes, MAX_CLUSTER_VERSION).unwrap().1, body_hash(&command), "both hash functions agree");
    }

    #[test]
    fn corrupt_command_never_panics(
        command in command(),
        cut in any::<proptest::sample::Index>(),
        flip in (any::<proptest::sample::Index>(), 0u8..8),
    ) {
        let mut bytes = encode_command(&command);
        let _ = decode_command(&bytes[..cut.index(bytes.len())]);
        let at = flip.0.index(bytes.len());
        bytes[at] ^= 1 << flip.1;
        let _ = decode_command(&bytes);
    }

    #[test]
    fn no_command_breaks_the_invariants(commands in proptest::collection::vec(command(), 1..12)) {
        let mut world = World::new(2);
        world.put(job("web", 3));
        world.settle_healthy();
        for mut command in commands {
            // Keep timestamps small enough that adding to them cannot overflow.
            command.now.0 %= 1 << 50;
            world.state.apply(command);
            prop_assert_eq!(world.state.check(), vec![]);
        }
    }

    #[test]
    fn write_outcome_round_trips(changed in any::<bool>(), version in any::<u64>(), at in any::<u64>()) {
        let outcome =
            Outcome::Written { changed, version: JobVersion(version), revision: Revision(at) };
        prop_assert_eq!(encoding::decode::<Outcome>(&encoding::encode(&outcome)).expect("reads"), outcome);
    }
}
