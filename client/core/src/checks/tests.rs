use proptest::prelude::*;
use proto::model::{JobType, Service, Task};
use proto::time::Timestamp;

use super::*;

const START: BootTime = BootTime(1_000_000);

fn tcp() -> Check {
    Check::new(Probe::Tcp)
}

fn failure() -> Option<String> {
    Some("tcp: connection refused".to_owned())
}

/// Simulates a check for `seconds`. `passes_at` maps milliseconds since the start to the result. Returns the
/// final state, the number of checks run, and the time of the restart in milliseconds, if any.
fn run(
    check: &Check,
    restart: Option<CheckRestart>,
    seconds: u64,
    passes_at: impl Fn(u64) -> bool,
) -> (CheckState, u32, Option<u64>) {
    let mut state = CheckState::new(check, true, 0.5, START);
    for runs in 0..u32::MAX {
        let now = state.next_at;
        let after = now.since(START).as_millis() as u64;
        if after > seconds * 1000 {
            return (state, runs, None);
        }
        let message = (!passes_at(after)).then(|| failure().expect("a failure"));
        let (next, action) = state.record(check, restart, message, now);
        state = next;
        if action == CheckAction::Restart {
            return (state, runs, Some(after));
        }
    }
    unreachable!("simulated time always advances")
}

#[test]
fn fast_task_becomes_healthy_quickly() {
    let check = tcp();
    let mut state = CheckState::new(&check, true, 0.5, START);
    assert_eq!(state.status, CheckStatus::Starting);
    while state.status == CheckStatus::Starting {
        let checked_at = state.next_at;
        let message = failure().filter(|_| checked_at < START.plus(Duration::from_millis(700)));
        state = state.record(&check, None, message, checked_at).0;
        assert!(checked_at < START.plus(Duration::from_millis(1500)));
    }
    assert_eq!((state.status, state.message.as_str()), (CheckStatus::Passing, ""));
}

#[test]
fn early_checks_back_off_and_do_not_count() {
    let (state, runs, _) = run(&tcp(), None, 25, |_| false);
    assert_eq!((state.status, runs), (CheckStatus::Starting, 9));
    let (state, ..) = run(&tcp(), None, 35, |_| false);
    assert_eq!(state.status, CheckStatus::Failing, "three failures, 10s apart");
}

#[test]
fn status_follows_failure_and_success_thresholds() {
    let check = Check { failures: 3, success: 2, ..tcp() };
    let passes = |seconds, from: u64, to: u64| {
        run(&check, None, seconds, |after| !(from..to).contains(&after)).0.status == CheckStatus::Passing
    };
    assert!(passes(100, 50_000, 65_000), "two failures are below the threshold");
    assert!(!passes(100, 50_000, 200_000));
    assert!(!passes(100, 50_000, 95_000) && passes(130, 50_000, 95_000));
}

#[test]
fn restart_requires_limit_failures_after_grace() {
    let restart = Some(CheckRestart { limit: 2, grace: Duration::from_secs(60) });
    let never_healthy = run(&tcp(), restart, 200, |_| false).2.expect("a restart");
    assert!((70_000..=95_000).contains(&never_healthy), "{never_healthy}");
    let once_healthy = run(&tcp(), restart, 200, |after| after < 100_000).2.expect("a restart");
    assert!((110_000..=120_000).contains(&once_healthy), "{once_healthy}");
    assert_eq!(run(&tcp(), None, 200, |_| false).2, None);
}

#[test]
fn recovered_task_is_unknown_until_checked() {
    let check = tcp();
    let state = CheckState::new(&check, false, 1.0, START);
    assert_eq!(state.status, CheckStatus::Unknown);
    let checked_at = state.next_at;
    let (after_failure, _) = state.clone().record(&check, None, failure(), checked_at);
    assert_eq!(after_failure.status, CheckStatus::Unknown, "one failure is below the threshold");
    assert_eq!(state.record(&check, None, None, checked_at).0.status, CheckStatus::Passing);
}

#[test]
fn skipped_checks_keep_status_and_back_off() {
    let check = tcp();
    let mut state = CheckState::new(&check, true, 0.0, START);
    let mut runs = 0;
    while state.next_at < START.plus(Duration::from_secs(60)) {
        let at = state.next_at;
        state = state.skip(&check, None, at);
        runs += 1;
    }
    assert_eq!(state.status, CheckStatus::Starting);
    assert!(runs < 15, "{runs}");
}

#[test]
fn unhealthy_container_restarts_only_with_recreate() {
    let restart_limit = |recreate| {
        let container = proto::model::Container { recreate, ..proto::model::Container::new("web") };
        let group = Group::new(JobType::Service, [("web".to_owned(), Task::from_container(container))]);
        task_checks(&group, "web", true)[0].restart.map(|restart| restart.limit)
    };

    assert_eq!([false, true].map(restart_limit), [None, Some(1)]);
}

#[test]
fn task_checks_include_docker_check_once() {
    let mut group = Group::new(JobType::Service, [("web".to_owned(), Task::new("/web"))]);
    assert_eq!(task_checks(&group, "web", false), []);
    let own = task_checks(&group, "web", true);
    assert_eq!((own.len(), &own[0].check.probe), (1, &Probe::Docker));
    let service = |task: &str, probe| Service { checks: vec![Check::new(probe)], ..Service::new(task) };
    group.services =
        vec![service("web", Probe::Docker), service("web", Probe::Tcp), service("db", Probe::Tcp)];
    let probes: Vec<Probe> =
        task_checks(&group, "web", true).into_iter().map(|item| item.check.probe).collect();
    assert_eq!(probes, [Probe::Docker, Probe::Tcp]);
}

#[test]
fn aggregate_uses_worst_check_and_keeps_first_message() {
    let now = |seconds| Now { boot: START.plus(Duration::from_secs(seconds)), wall: Timestamp(seconds) };
    let state = |status, message: &str| CheckState {
        status,
        message: message.to_owned(),
        ..CheckState::new(&tcp(), true, 0.0, START)
    };
    let (good, failing) = (state(CheckStatus::Passing, ""), state(CheckStatus::Failing, "at 12:01"));
    let result = aggregate([&good, &failing].into_iter(), None, now(60)).expect("checks");
    assert_eq!(
        (result.status, result.since, result.message.as_str()),
        (CheckStatus::Failing, Timestamp(60), "at 12:01")
    );
    let later = state(CheckStatus::Failing, "at 12:02");
    assert_eq!(
        aggregate([&later].into_iter(), Some(&result), now(70)),
        Some(result.clone()),
        "the result is unchanged"
    );
    let healthy = aggregate([&good].into_iter(), Some(&result), now(80)).expect("checks");
    assert_eq!(
        (healthy.status, healthy.since, healthy.message.as_str()),
        (CheckStatus::Passing, Timestamp(80), "")
    );

    let starting = state(CheckStatus::Starting, "tcp: connection refused");
    let early = aggregate([&starting].into_iter(), None, now(1)).expect("checks");
    assert_eq!(early.message, "", "early failures are not reported");
    let late = aggregate([&starting].into_iter(), Some(&early), now(6)).expect("checks");
    assert_eq!((late.since, late.message.as_str()), (early.since, "tcp: connection refused"));
    assert_eq!(aggregate(std::iter::empty(), None, now(1)), None);
}

/// Reference model: computes the documented status from the full history of results.
fn expected_status(check: &Check, results: &[(BootTime, bool)]) -> CheckStatus {
    let mut status =
        if check.initial == Initial::Passing { CheckStatus::Passing } else { CheckStatus::Starting };
    for end in 1..=results.len() {
        let (run, last) = (&results[..end], results[end - 1].1);
        let in_a_row = run.iter().rev().take_while(|(_, good)| *good == last);
        let mut times: Vec<BootTime> = in_a_row.map(|(at, _)| *at).collect();
        times.reverse();
        if last {
            status = if times.len() >= check.success as usize { CheckStatus::Passing } else { status };
            continue;
        }
        // Failures count once per interval, measured from the first failure, or from the start if the check
        // has never passed.
        let is_first_row = times.len() == end;
        let mut from = if is_first_row { START.plus(check.interval) } else { times[0] };
        let mut count = 0;
        for at in times {
            if at >= from {
                (count, from) = (count + 1, at.plus(check.interval));
            }
        }
        status = if count >= check.failures { CheckStatus::Failing } else { status };
    }
    status
}

proptest! {
    #[test]
    fn matches_reference_model(
        results in proptest::collection::vec((any::<bool>(), 0u64..3000), 0..60),
        (success, failures, interval) in (1u32..4, 1u32..4, 1u64..20),
        passing in any::<bool>(),
        jitter in 0.0f64..1.0,
    ) {
        let initial = if passing { Initial::Passing } else { Initial::Critical };
        let check = Check { success, failures, interval: Duration::from_secs(interval), initial, ..tcp() };
        let mut state = CheckState::new(&check, true, jitter, START);
        let mut history = Vec::new();
        for (good, late) in results {
            // A busy agent may run a check late, but never early.
            let checked_at = state.next_at.plus(Duration::from_millis(late));
            history.push((checked_at, good));
            state = state.record(&check, None, if good { None } else { failure() }, checked_at).0;
            prop_assert_eq!(state.status, expected_status(&check, &history));
            prop_assert!(state.next_at > checked_at, "the check would run in a busy loop");
            prop_assert!(state.next_at <= checked_at.plus(check.interval), "the next check is more than one interval away");
        }
    }
}

#[test]
fn overdue_check_is_reported_as_unknown_and_keeps_its_result() {
    let reported = |state: &CheckState| {
        let now = Now { boot: state.next_at, wall: Timestamp(0) };
        aggregate([state].into_iter(), None, now).expect("a result")
    };
    let miss = |state: CheckState, at| state.miss(&tcp(), "at limit".into(), at);
    let (passing, ..) = run(&tcp(), None, 60, |_| true);
    let due = passing.next_at;
    let late = miss(passing, due);
    assert!(reported(&late).is_passing(), "a short delay is normal");
    let overdue = miss(late, due.plus(OVERDUE_AFTER));
    assert!(reported(&overdue).is_overdue() && reported(&overdue).message == "at limit");
    assert_eq!(overdue.status, CheckStatus::Passing, "registries keep the last result");
    assert!(reported(&overdue.record(&tcp(), None, None, due).0).is_passing());

    let (failing, ..) = run(&tcp(), None, 600, |_| false);
    let at = failing.next_at.plus(OVERDUE_AFTER);
    assert!(reported(&miss(failing, at)).is_failing());
}
