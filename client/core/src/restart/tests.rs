use proptest::prelude::*;
use proto::model::Backoff;

use super::*;

const NO_JITTER: Restart = Restart { jitter_percent: 0, ..Restart::SERVICE };

/// Simulates a task whose attempts run for `run_times` milliseconds. Returns the start times and whether the
/// attempts were exhausted.
fn starts(policy: &Restart, run_times: &[u64]) -> (Vec<u64>, bool) {
    let mut tracker = RestartTracker::default();
    let mut now = 0;
    let mut starts = vec![0];
    for (n, ran) in run_times.iter().enumerate() {
        now += ran;
        let ran = Duration::from_millis(*ran);
        match decide(policy, tracker, ran, BootTime(now), seed(AllocId(7), "web", n as u32)) {
            RestartDecision::Restart { at, tracker: next } => {
                tracker = next;
                now = at.0;
                starts.push(now);
            }
            RestartDecision::Exhausted => return (starts, true),
        }
    }
    (starts, false)
}

#[test]
fn three_restarts_back_off_exponentially() {
    let (starts, exhausted) = starts(&NO_JITTER, &[0; 10]);
    assert_eq!(starts, [0, 1000, 3000, 7000]);
    assert!(exhausted);
}

#[test]
fn first_restart_is_attempt_two_of_four() {
    let RestartDecision::Restart { tracker, .. } =
        decide(&NO_JITTER, RestartTracker::default(), Duration::ZERO, BootTime(5), 0)
    else {
        panic!("the first exit must lead to a restart");
    };
    assert_eq!((tracker.restart_attempt(), max_attempts(&NO_JITTER)), (2, Some(4)));
}

#[test]
fn unlimited_attempts_continue_at_max_delay() {
    let policy = Restart { attempts: None, ..NO_JITTER };
    let (starts, exhausted) = starts(&policy, &[0; 50]);
    assert!(!exhausted);
    assert_eq!(starts.last().map(|last| last - starts[starts.len() - 2]), Some(30_000));
}

#[test]
fn infinite_window_counts_all_restarts() {
    let policy = Restart { interval: Interval::Forever, attempts: Some(2), ..NO_JITTER };
    let hour = 3_600_000;
    let (starts, exhausted) = starts(&policy, &[hour; 5]);
    assert_eq!(starts.len(), 3);
    assert!(exhausted);
}

#[test]
fn new_window_resets_attempts() {
    let policy =
        Restart { attempts: Some(1), interval: Interval::Window(Duration::from_secs(10)), ..NO_JITTER };
    let (starts, exhausted) = starts(&policy, &[11_000; 20]);
    assert!(!exhausted, "one restart per 12 s is allowed: {starts:?}");
}

#[test]
fn backoff_resets_after_a_long_run() {
    let policy = Restart { attempts: None, ..NO_JITTER };
    let (starts, _) = starts(&policy, &[0, 0, 0, 30_000, 0]);
    assert_eq!(starts, [0, 1000, 3000, 7000, 38_000, 40_000]);
}

#[test]
fn stay_retries_after_the_window_ends() {
    let policy = Restart {
        attempts: Some(1),
        interval: Interval::Window(Duration::from_secs(60)),
        on_exhausted: OnExhausted::Stay,
        ..NO_JITTER
    };
    let (starts, exhausted) = starts(&policy, &[0; 4]);
    assert!(!exhausted);
    // The first restart opens the window at 1 s. The start at 61 s is attempt 1 of the next window.
    assert_eq!(starts, [0, 1000, 61_000, 65_000, 125_000]);
}

#[test]
fn no_attempts_means_no_restart() {
    let policy = Restart { attempts: Some(0), ..NO_JITTER };
    assert_eq!(starts(&policy, &[0]), (vec![0], true));
}

#[test]
fn reboot_grants_no_extra_attempts() {
    let tracker =
        RestartTracker { window_start: Some(BootTime(9_000_000)), used: 3, backoff_step: 3 }.after_reboot();
    assert_eq!(decide(&NO_JITTER, tracker, Duration::ZERO, BootTime(20_000), 0), RestartDecision::Exhausted);
}

#[test]
fn jitter_spreads_restarts_of_many_tasks() {
    let policy = Restart::SERVICE;
    let delays: std::collections::BTreeSet<Duration> =
        (0..100).map(|alloc| delay(&policy, 4, seed(AllocId(alloc), "web", 1))).collect();
    assert!(delays.len() > 80, "only {} different delays", delays.len());
}

/// A reference model of the policy that stores every restart and scans the whole history.
struct Naive {
    /// Each restart time, and whether `stay` delayed it until the end of a window.
    starts: Vec<(u64, bool)>,
    in_a_row: u32,
}

impl Naive {
    fn next(&mut self, policy: &Restart, ended: u64, ran: u64, seed: u64) -> Option<u64> {
        if Duration::from_millis(ran) >= policy.max_delay {
            self.in_a_row = 0;
        }
        let at = ended + delay(policy, self.in_a_row, seed).as_millis() as u64;
        self.in_a_row += 1;
        let Some(attempts) = policy.attempts else {
            self.starts.push((at, false));
            return Some(at);
        };
        let length = match policy.interval {
            Interval::Window(length) => length.as_millis() as u64,
            Interval::Forever => u64::MAX,
        };
        // Replay the history. A restart opens a window, which contains all restarts within its length.
        let mut window: Option<(u64, u32)> = None;
        for (start, waited) in &self.starts {
            window = match window {
                _ if *waited => None,
                Some((from, count)) if start - from < length => Some((from, count + 1)),
                _ => Some((*start, 1)),
            };
        }
        let window = window.filter(|(from, _)| at - from < length);
        if window.map_or(0, |(_, count)| count) < attempts {
            self.starts.push((at, false));
            return Some(at);
        }
        if policy.on_exhausted != OnExhausted::Stay || policy.interval == Interval::Forever {
            return None;
        }
        let at = at.max(window.map_or(ended, |(from, _)| from) + length);
        self.starts.push((at, true));
        Some(at)
    }
}

fn policies() -> impl Strategy<Value = Restart> {
    let interval = prop_oneof![
        Just(Interval::Forever),
        (100u64..120_000).prop_map(|ms| Interval::Window(Duration::from_millis(ms)))
    ];
    let exhausted = prop_oneof![Just(OnExhausted::Move), Just(OnExhausted::Stay), Just(OnExhausted::Fail)];
    let backoff = prop_oneof![Just(Backoff::Constant), Just(Backoff::Exponential)];
    (proptest::option::of(0u32..6), interval, 0u64..20_000, backoff, 100u64..60_000, 0u8..=100, exhausted)
        .prop_map(|(attempts, interval, delay, backoff, max_delay, jitter_percent, on_exhausted)| Restart {
            attempts,
            interval,
            delay: Duration::from_millis(delay),
            backoff,
            max_delay: Duration::from_millis(max_delay),
            jitter_percent,
            on_exhausted,
            on: RestartOn::Any,
        })
}

proptest! {
    #[test]
    fn matches_reference_model(
        policy in policies(),
        run_times in proptest::collection::vec(prop_oneof![Just(0u64), 0u64..100_000], 1..40),
    ) {
        let mut naive = Naive { starts: Vec::new(), in_a_row: 0 };
        let mut tracker = RestartTracker::default();
        let mut now = 0u64;
        for (n, ran) in run_times.iter().enumerate() {
            now += ran;
            let seed = seed(AllocId(3), "t", n as u32);
            let expected = naive.next(&policy, now, *ran, seed);
            match decide(&policy, tracker, Duration::from_millis(*ran), BootTime(now), seed) {
                RestartDecision::Restart { at, tracker: next } => {
                    prop_assert_eq!(Some(at.0), expected);
                    tracker = next;
                    now = at.0;
                }
                RestartDecision::Exhausted => {
                    prop_assert_eq!(None, expected);
                    return Ok(());
                }
            }
        }
    }

    #[test]
    fn starts_are_at_least_100_ms_apart(
        policy in policies(),
        run_times in proptest::collection::vec(0u64..50, 1..40),
    ) {
        let (starts, _) = starts(&policy, &run_times);
        for pair in starts.windows(2) {
            prop_assert!(pair[1] - pair[0] >= 100, "{} ms apart", pair[1] - pair[0]);
        }
    }

    #[test]
    fn window_never_exceeds_its_restart_limit(
        mut policy in policies(),
        run_times in proptest::collection::vec(0u64..5_000, 1..60),
    ) {
        policy.attempts = policy.attempts.or(Some(2));
        policy.on_exhausted = OnExhausted::Move;
        let (starts, _) = starts(&policy, &run_times);
        let length = match policy.interval {
            Interval::Window(length) => length.as_millis() as u64,
            Interval::Forever => u64::MAX,
        };
        let mut window: Option<(u64, u32)> = None;
        for start in &starts[1..] {
            let (from, count) = window.filter(|(from, _)| start - from < length).unwrap_or((*start, 0));
            window = Some((from, count + 1));
            prop_assert!(Some(count + 1) <= policy.attempts, "{starts:?}");
        }
    }
}
