use proptest::prelude::*;
use proto::ids::AllocId;
use proto::model::{JobType, Restart};

use super::*;

const ALLOC: AllocId = AllocId(5);
const POLICY: Restart = Restart { jitter_percent: 0, ..Restart::SERVICE };

fn rules(kind: JobType, restart: &Restart) -> TaskPolicy<'_> {
    let restart_on_success = kind == JobType::Service && restart.on == RestartOn::Any;
    TaskPolicy {
        alloc: ALLOC,
        task: "web",
        restart_on_success,
        resumes: !kind.is_batch(),
        restart,
        timed_out: false,
        memory_limit: Some(64 << 20),
    }
}

fn at(ms: u64) -> Now {
    Now { boot: BootTime(ms), wall: Timestamp(1_000_000 + ms) }
}

fn exit(attempt: u32, code: i32, ms: u64) -> TaskEvent {
    end(attempt, ExitReason::Exit(code), ms)
}

fn end(attempt: u32, reason: ExitReason, ms: u64) -> TaskEvent {
    TaskEvent::Exited(AttemptExit {
        attempt,
        reason,
        at: at(ms).wall,
        ran: Duration::from_millis(5),
        tail: "last output".into(),
        oom_kills: Default::default(),
    })
}

fn started(attempt: u32) -> TaskEvent {
    TaskEvent::Started { attempt, pid: 100 + attempt, at: Timestamp(1_000_000) }
}

/// Applies the events one millisecond apart. Returns the final state and the effects of the last event.
fn run(kind: JobType, policy: &Restart, events: Vec<TaskEvent>) -> (TaskState, Vec<Effect>) {
    let mut last = (TaskState::default(), Vec::new());
    for (ms, event) in events.into_iter().enumerate() {
        last = step(last.0, event, rules(kind, policy), at(ms as u64));
    }
    last
}

#[test]
fn attempt_number_is_saved_before_start() {
    let (state, effects) = run(JobType::Service, &POLICY, vec![TaskEvent::Start]);
    assert_eq!(state.attempt, 1);
    assert_eq!(effects, [Effect::Save, Effect::Start(1), Effect::Report]);
}

#[test]
fn interruption_uses_an_attempt_of_a_batch_task_only() {
    let policy = Restart { attempts: Some(0), ..POLICY };
    let after_reboot = |kind, event| {
        let (mut state, _) = run(kind, &policy, vec![TaskEvent::Start, started(1)]);
        state.record_reboot(BootTime(0));
        let (state, _) = step(state, event, rules(kind, &policy), at(5));
        (state.phase, state.last_exit.unwrap().reason)
    };
    let failed = Phase::Ended(Outcome::Failed);
    let reasons = [ExitReason::Unknown, ExitReason::Stopped, ExitReason::Signal(15), ExitReason::Exit(143)];
    for event in
        reasons.map(|reason| end(1, reason, 2)).into_iter().chain([TaskEvent::Unknown { attempt: 1 }])
    {
        assert_eq!(after_reboot(JobType::Service, event.clone()), (Phase::Waiting, ExitReason::NodeRebooted));
        assert_eq!(after_reboot(JobType::Batch, event), (failed, ExitReason::NodeRebooted));
    }
    assert_eq!(after_reboot(JobType::Service, exit(1, 0, 2)).0, Phase::Waiting);
    assert_eq!(after_reboot(JobType::Batch, exit(1, 0, 2)).0, Phase::Ended(Outcome::Complete));
    for crash in [ExitReason::Exit(3), ExitReason::Signal(11)] {
        assert_eq!(after_reboot(JobType::Service, end(1, crash.clone(), 2)), (failed, crash));
    }

    let round = |attempt| [TaskEvent::Start, started(attempt), end(attempt, ExitReason::DockerRestarted, 2)];
    let (state, _) = run(JobType::Service, &policy, (1..=5).flat_map(round).collect());
    assert_eq!((state.phase, state.restarts.used, state.interruptions), (Phase::Waiting, 0, 5));
    assert_eq!(run(JobType::Batch, &policy, round(1).to_vec()).0.phase, failed);
}

#[test]
fn retry_after_a_restart_of_docker_returns_to_the_start_order() {
    let rules = rules(JobType::Batch, &POLICY);
    let events = vec![TaskEvent::Start, started(1), end(1, ExitReason::DockerRestarted, 2)];
    let (state, _) = run(JobType::Batch, &POLICY, events);
    assert_eq!(state.phase, Phase::Backoff(BootTime(1002)));

    let (state, effects) = step(state, TaskEvent::Timer, rules, at(1002));
    assert!(crate::resume::is_resuming(&state), "{state:?}");
    assert_eq!(effects, [Effect::Save, Effect::Report]);

    let (state, _) = step(state, TaskEvent::Start, rules, at(60_000));
    assert_eq!((state.phase, state.attempt, state.restarts.used), (Phase::Starting, 2, 1));
}

#[test]
fn exit_0_completes_batch_and_restarts_service() {
    let events = || vec![TaskEvent::Start, started(1), exit(1, 0, 2)];
    let (state, _) = run(JobType::Batch, &POLICY, events());
    assert_eq!(state.phase, Phase::Ended(Outcome::Complete));
    let (state, effects) = run(JobType::Service, &POLICY, events());
    assert_eq!(state.phase, Phase::Backoff(BootTime(1002)));
    assert_eq!(
        effects,
        [Effect::Save, Effect::Forget(1), Effect::Timer(BootTime(1002)), Effect::Report],
        "the exit is saved before the driver forgets it"
    );
}

#[test]
fn failed_service_keeps_output_tail_after_exit_0() {
    let mut state = TaskState { phase: Phase::Running, attempt: 1, pid: 7, ..TaskState::default() };
    let mut tails = Vec::new();
    for _ in 0..20 {
        let rules = rules(JobType::Service, &POLICY);
        let event = exit(state.attempt, 0, 2);
        state = step(state, event, rules, at(2)).0;
        tails.push(state.last_exit.as_ref().map(|end| end.tail.clone()).unwrap_or_default());
        if state.phase == Phase::Ended(Outcome::Failed) {
            break;
        }
        state = TaskState { phase: Phase::Running, attempt: state.attempt + 1, pid: 7, ..state };
    }
    assert_eq!(state.phase, Phase::Ended(Outcome::Failed));
    let last = tails.pop();
    assert_eq!(last.as_deref(), Some("last output"));
    assert!(
        !tails.is_empty() && tails.iter().all(String::is_empty),
        "restarted attempts keep no tail: {tails:?}"
    );
}

#[test]
fn failed_start_follows_the_restart_policy() {
    let failed = |job_fault, policy: &Restart| {
        let reason =
            ExitReason::StartFailed { step: "exec".into(), errno: 2, message: "no /bin/x".into(), job_fault };
        let event = TaskEvent::StartFailed { attempt: 1, reason };
        run(JobType::Service, policy, vec![TaskEvent::Start, event]).0
    };
    for job_fault in [true, false] {
        let state = failed(job_fault, &POLICY);
        assert_eq!((state.phase, state.started_at), (Phase::Backoff(BootTime(1001)), None));
        let once = Restart { attempts: Some(0), ..POLICY };
        assert_eq!(failed(job_fault, &once).phase, Phase::Ended(Outcome::Failed));
    }
}

#[test]
fn oom_kills_add_up_over_attempts_and_repeated_reports_change_nothing() {
    let kills = |count| AttemptKills { count, node_exhausted: true };
    let killed = |attempt, count| TaskEvent::OomKilled { attempt, kills: kills(count) };
    let TaskEvent::Exited(last) = end(1, ExitReason::Oom(Default::default()), 4) else { unreachable!() };
    let last = TaskEvent::Exited(AttemptExit { oom_kills: kills(3), ..last });
    let mut events = vec![TaskEvent::Start, started(1), killed(1, 2), killed(1, 2)];
    assert_eq!(run(JobType::Service, &POLICY, events.clone()).1, []);
    events.extend([last, killed(1, 3)]);
    let (mut state, _) = run(JobType::Service, &POLICY, events);
    for event in [TaskEvent::Timer, started(2), killed(1, 3), killed(2, 1)] {
        state = step(state, event, rules(JobType::Service, &POLICY), at(60_000)).0;
    }
    let last = proto::model::Oom { limit_bytes: Some(64 << 20), node_exhausted: true };
    assert_eq!(state.oom_kills, Some(OomKills { count: 4, last }));
    assert_eq!(state.last_exit.unwrap().reason, ExitReason::Oom(last));
}

#[test]
fn exit_that_races_a_stop_counts_as_stopped() {
    for reason in [
        ExitReason::Exit(0),
        ExitReason::Exit(1),
        ExitReason::Signal(15),
        ExitReason::Oom(proto::model::Oom { limit_bytes: Some(64 << 20), node_exhausted: false }),
    ] {
        let events = vec![TaskEvent::Start, started(1), TaskEvent::Stop, end(1, reason, 3)];
        let (state, _) = run(JobType::Batch, &POLICY, events);
        assert_eq!(state.phase, Phase::Ended(Outcome::Stopped));
        assert_eq!(state.last_exit.map(|end| end.reason), Some(ExitReason::Stopped));
    }
}

#[test]
fn stop_during_start_stops_the_started_attempt() {
    let (state, effects) =
        run(JobType::Service, &POLICY, vec![TaskEvent::Start, TaskEvent::Stop, started(1)]);
    assert_eq!(state.phase, Phase::Stopping);
    assert_eq!(effects[0], Effect::Stop(1));
}

#[test]
fn stopped_task_is_unstarted_only_if_no_attempt_can_have_run() {
    use TaskEvent::{Canceled, Start, Stop, Unknown};
    let reason =
        ExitReason::StartFailed { step: "save".into(), errno: 28, message: String::new(), job_fault: false };
    let failed = || TaskEvent::StartFailed { attempt: 1, reason: reason.clone() };
    for (events, expected) in [
        (vec![Start, Stop, Canceled { attempt: 1 }], true),
        (vec![Start, Stop, failed()], true),
        (vec![Start, failed(), Stop], true),
        (vec![Start, Stop, Unknown { attempt: 1 }], false),
        (vec![Start, Stop, end(1, ExitReason::Stopped, 3)], false),
        (vec![Start, exit(1, 1, 2), Stop], false),
    ] {
        let (state, _) = run(JobType::Batch, &POLICY, events.clone());
        assert_eq!(state.phase, Phase::Ended(Outcome::Stopped));
        assert_eq!(state.was_stopped_unstarted(), expected, "{events:?}");
    }
}

#[test]
fn stop_during_backoff_ends_the_task() {
    let events = vec![TaskEvent::Start, started(1), exit(1, 1, 2), TaskEvent::Stop, TaskEvent::Timer];
    let (state, effects) = run(JobType::Service, &POLICY, events);
    assert_eq!(state.phase, Phase::Ended(Outcome::Stopped));
    assert_eq!(effects, [], "a pending timer must not start the task");
}

#[test]
fn timeout_keeps_the_output_of_the_earlier_attempt() {
    let (backoff, _) = run(JobType::Batch, &POLICY, vec![TaskEvent::Start, started(1), exit(1, 1, 2)]);
    let rules = TaskPolicy { timed_out: true, ..rules(JobType::Batch, &POLICY) };
    let silent = TaskEvent::Unknown { attempt: 2 };
    for events in [vec![TaskEvent::Stop], vec![TaskEvent::Timer, started(2), TaskEvent::Stop, silent]] {
        let state =
            events.into_iter().fold(backoff.clone(), |state, event| step(state, event, rules, at(5000)).0);
        let exit = state.last_exit.expect("an exit");
        assert_eq!((exit.reason, &*exit.tail), (ExitReason::Timeout, "last output"));
    }
}

#[test]
fn templates_changed_follows_the_current_attempt() {
    let rendered = |attempt, changed| TaskEvent::Rendered { attempt, changed };
    let is_changed_after = |event| {
        let events = vec![TaskEvent::Start, started(1), rendered(1, true), event];
        status("web", &run(JobType::Service, &POLICY, events).0, &POLICY, at(0)).templates_changed
    };
    assert!(is_changed_after(rendered(0, false)), "the result belongs to another attempt");
    assert!(!is_changed_after(rendered(1, false)));
    assert!(!is_changed_after(exit(1, 1, 2)), "the next attempt renders the templates again");
}

#[test]
fn early_timer_is_rearmed() {
    let (state, _) = run(JobType::Service, &POLICY, vec![TaskEvent::Start, started(1), exit(1, 1, 2)]);
    let (state, effects) = step(state, TaskEvent::Timer, rules(JobType::Service, &POLICY), at(500));
    assert_eq!(effects, [Effect::Timer(BootTime(1002))]);
    let (state, effects) = step(state, TaskEvent::Timer, rules(JobType::Service, &POLICY), at(1002));
    assert_eq!((state.attempt, effects[1]), (2, Effect::Start(2)));
}

#[test]
fn expired_lease_never_restarts() {
    let events = vec![TaskEvent::Start, started(1), end(1, ExitReason::Lease, 2)];
    let (state, _) = run(JobType::Service, &Restart { attempts: None, ..POLICY }, events);
    assert_eq!(state.phase, Phase::Ended(Outcome::Failed));
}

#[test]
fn duplicate_exit_only_forgets_the_attempt() {
    let events = vec![TaskEvent::Start, started(1), exit(1, 1, 2)];
    let (state, _) = run(JobType::Service, &POLICY, events);
    let before = state.clone();
    let (state, effects) = step(state, exit(1, 1, 2), rules(JobType::Service, &POLICY), at(4));
    assert_eq!((state, effects), (before, vec![Effect::Forget(1)]));
}

#[test]
fn unknown_starting_attempt_is_requested_again() {
    let (state, effects) =
        run(JobType::Service, &POLICY, vec![TaskEvent::Start, TaskEvent::Unknown { attempt: 1 }]);
    assert_eq!((state.attempt, effects), (1, vec![Effect::Start(1)]));
}

#[test]
fn unknown_running_attempt_counts_as_exited() {
    let (state, _) =
        run(JobType::Service, &POLICY, vec![TaskEvent::Start, started(1), TaskEvent::Unknown { attempt: 1 }]);
    assert!(matches!(state.phase, Phase::Backoff(_)));
    assert_eq!(state.last_exit.map(|end| end.reason), Some(ExitReason::Unknown));
}

#[test]
fn exit_before_start_notification_is_recorded() {
    let (state, _) = run(JobType::Batch, &POLICY, vec![TaskEvent::Start, exit(1, 0, 2)]);
    assert_eq!(state.phase, Phase::Ended(Outcome::Complete));
    assert!(state.started_at.is_some(), "the start time is derived from the exit");
}

#[test]
fn failed_check_stops_and_restarts_the_attempt() {
    let failed = || TaskEvent::CheckFailed { attempt: 1, message: "GET /: 503".into() };
    let events = vec![TaskEvent::Start, started(1), failed()];
    let (state, effects) = run(JobType::Service, &POLICY, events.clone());
    assert_eq!((state.phase, &effects[..2]), (Phase::Stopping, &[Effect::Save, Effect::Stop(1)][..]));
    let ended = |more: Vec<TaskEvent>| {
        let (state, _) = run(JobType::Service, &POLICY, [events.clone(), more].concat());
        (state.phase, state.restarts.used, state.last_exit.map(|end| end.reason))
    };
    let (phase, used, reason) = ended(vec![end(1, ExitReason::Stopped, 3)]);
    assert!(matches!(phase, Phase::Backoff(_)) && used == 1, "{phase:?}");
    assert_eq!(reason, Some(ExitReason::CheckFailed { message: "GET /: 503".into() }));
    let (_, _, reason) = ended(vec![exit(1, 7, 3)]);
    assert_eq!(reason, Some(ExitReason::Exit(7)), "the task exited before the stop");
    let (phase, ..) = ended(vec![TaskEvent::Stop, end(1, ExitReason::Stopped, 3)]);
    assert_eq!(phase, Phase::Ended(Outcome::Stopped));
}

/// A random event. Variants with `back` refer to attempt number `attempt - back`.
#[derive(Clone, Debug)]
enum Step {
    Start,
    Stop,
    Timer(u64),
    Unknown,
    Started { back: u32 },
    StartFailed { job_fault: bool },
    CheckFailed { back: u32 },
    Ended { back: u32, code: i32, ran: u64 },
}

fn steps(with_stop: bool) -> impl Strategy<Value = Vec<Step>> {
    let stop = if with_stop { Just(Step::Stop) } else { Just(Step::Unknown) };
    let op = prop_oneof![
        2 => Just(Step::Start),
        1 => stop,
        4 => prop_oneof![0u64..200, 0u64..70_000].prop_map(Step::Timer),
        1 => Just(Step::Unknown),
        4 => (0u32..2).prop_map(|back| Step::Started { back }),
        1 => any::<bool>().prop_map(|job_fault| Step::StartFailed { job_fault }),
        2 => (0u32..2).prop_map(|back| Step::CheckFailed { back }),
        4 => (0u32..2, 0i32..3, 0u64..200).prop_map(|(back, code, ran)| Step::Ended { back, code, ran }),
    ];
    proptest::collection::vec(op, 1..60)
}

fn event_of(step: &Step, state: &TaskState, now: Now) -> TaskEvent {
    match step {
        Step::Start => TaskEvent::Start,
        Step::Stop => TaskEvent::Stop,
        Step::Timer(_) => TaskEvent::Timer,
        Step::Unknown => TaskEvent::Unknown { attempt: state.attempt },
        Step::Started { back } => {
            TaskEvent::Started { attempt: state.attempt.saturating_sub(*back), pid: 9, at: now.wall }
        }
        Step::StartFailed { job_fault } => TaskEvent::StartFailed {
            attempt: state.attempt,
            reason: ExitReason::StartFailed {
                step: "fork".into(),
                errno: 11,
                message: "again".into(),
                job_fault: *job_fault,
            },
        },
        Step::CheckFailed { back } => {
            TaskEvent::CheckFailed { attempt: state.attempt.saturating_sub(*back), message: "tcp".into() }
        }
        Step::Ended { back, code, ran } => TaskEvent::Exited(AttemptExit {
            attempt: state.attempt.saturating_sub(*back),
            reason: ExitReason::Exit(*code),
            at: now.wall,
            ran: Duration::from_millis(*ran),
            tail: String::new(),
            oom_kills: Default::default(),
        }),
    }
}

fn active(phase: Phase) -> bool {
    matches!(phase, Phase::Starting | Phase::Running | Phase::Stopping)
}

proptest! {
    #[test]
    fn invariants_hold_for_any_event_sequence(
        script in steps(true),
        batch in any::<bool>(),
        attempts in proptest::option::of(0u32..5),
    ) {
        let kind = if batch { JobType::Batch } else { JobType::Service };
        let policy = Restart { attempts, delay: Duration::ZERO, ..Restart::SERVICE };
        let mut state = TaskState::default();
        let (mut now, mut last_start, mut stopped) = (0u64, None::<u64>, false);
        for op in &script {
            if let Step::Timer(wait) = op {
                now += wait;
            }
            let event = event_of(op, &state, at(now));
            let before = state.clone();
            let (next, effects) = step(state, event.clone(), rules(kind, &policy), at(now));
            state = next;
            stopped |= event == TaskEvent::Stop;

            if let Some(index) = effects.iter().position(|effect| matches!(effect, Effect::Start(_))) {
                prop_assert!(!stopped, "started after a stop");
                prop_assert_eq!(effects[index], Effect::Start(state.attempt));
                if !matches!(event, TaskEvent::Unknown { .. }) {
                    prop_assert!(effects[..index].contains(&Effect::Save), "the attempt number was not saved");
                    prop_assert_eq!(state.attempt, before.attempt + 1);
                    prop_assert!(last_start.is_none_or(|last| now >= last + 100), "restarted too quickly");
                    last_start = Some(now);
                }
            }
            if let Phase::Ended(_) = before.phase {
                prop_assert_eq!(&state, &before, "a terminal state must not change");
            }
            if let TaskEvent::Exited(end) = &event
                && end.attempt == before.attempt
                && active(before.phase)
            {
                prop_assert!(!active(state.phase), "an exit was lost");
                prop_assert!(state.last_exit.is_some());
                prop_assert!(effects.contains(&Effect::Forget(end.attempt)));
            }
            if let Phase::Backoff(until) = state.phase
                && before.phase != state.phase
            {
                prop_assert!(effects.contains(&Effect::Timer(until)), "backoff without a timer");
            }
            prop_assert!(state.attempt >= before.attempt);
            let only_started = (before.phase, state.phase) == (Phase::Starting, Phase::Running);
            if effects.contains(&Effect::Save) || state == before || only_started {
                continue;
            }
            prop_assert_eq!(state.phase, before.phase, "a phase change was not saved");
        }
    }

    #[test]
    fn service_with_unlimited_attempts_never_ends(script in steps(false)) {
        let policy = Restart { attempts: None, ..Restart::SERVICE };
        let mut state = TaskState::default();
        let mut now = 0;
        for op in &script {
            if let Step::Timer(wait) = op {
                now += wait;
            }
            let event = event_of(op, &state, at(now));
            state = step(state, event, rules(JobType::Service, &policy), at(now)).0;
            prop_assert!(!matches!(state.phase, Phase::Ended(_)), "{op:?} ended the task");
        }
    }
}
