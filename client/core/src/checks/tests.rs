use proptest::prelude::*;
use proto::model::{JobType, Service, Task};
use proto::time::Timestamp;

use super::*;

const START: BootTime = BootTime(1_000_000);

fn tcp() -> Check {
    Check::new(Probe::Tcp)
}

fn bad() -> Option<String> {
    Some("tcp: connection refused".to_owned())
}

/// Asks whenever it is due for so many seconds; `answers` says for a time in ms since the start whether the answer is a good one. Returns
/// the last state, how often it was asked, and after how many ms it was to be restarted.
fn run(
    check: &Check,
    restart: Option<CheckRestart>,
    seconds: u64,
    answers: impl Fn(u64) -> bool,
) -> (CheckState, u32, Option<u64>) {
    let mut state = CheckState::begin(check, true, 0.5, START);
    for asked in 0..u32::MAX {
        let now = state.next_at;
        let after = now.since(START).as_millis() as u64;
        if after > seconds * 1000 {
            return (state, asked, None);
        }
        let why = (!answers(after)).then(|| bad().expect("it is one"));
        let (next, consequence) = state.answered(check, restart, why, now);
        state = next;
        if consequence == Consequence::Restart {
            return (state, asked, Some(after));
        }
    }
    unreachable!("time passes")
}

#[test]
fn what_starts_soon_is_known_to_be_well_soon() {
    let check = tcp();
    let mut state = CheckState::begin(&check, true, 0.5, START);
    assert_eq!(state.verdict, Verdict::Starting);
    while state.verdict == Verdict::Starting {
        let asked = state.next_at;
        let why = bad().filter(|_| asked < START.plus(Duration::from_millis(700)));
        state = state.answered(&check, None, why, asked).0;
        assert!(asked < START.plus(Duration::from_millis(1500)));
    }
    assert_eq!((state.verdict, state.why.as_str()), (Verdict::Passing, ""));
}

#[test]
fn early_questions_are_few_and_do_not_count() {
    let (state, asked, _) = run(&tcp(), None, 25, |_| false);
    assert_eq!((state.verdict, asked), (Verdict::Starting, 9));
    let (state, ..) = run(&tcp(), None, 35, |_| false);
    assert_eq!(state.verdict, Verdict::Failing, "three of them, each 10s after the one before");
}

#[test]
fn it_fails_after_so_many_bad_answers_in_a_row_and_passes_again_after_so_many_good_ones() {
    let check = Check { failures: 3, success: 2, ..tcp() };
    let passes = |seconds, from: u64, to: u64| {
        run(&check, None, seconds, |after| !(from..to).contains(&after)).0.verdict == Verdict::Passing
    };
    assert!(passes(100, 50_000, 65_000), "one or two bad answers are none");
    assert!(!passes(100, 50_000, 200_000));
    assert!(!passes(100, 50_000, 95_000) && passes(130, 50_000, 95_000));
}

#[test]
fn a_restart_is_due_after_its_limit_and_never_within_the_grace() {
    let restart = Some(CheckRestart { limit: 2, grace: Duration::from_secs(60) });
    let never_well = run(&tcp(), restart, 200, |_| false).2.expect("a restart");
    assert!((70_000..=95_000).contains(&never_well), "{never_well}");
    let once_well = run(&tcp(), restart, 200, |after| after < 100_000).2.expect("a restart");
    assert!((110_000..=120_000).contains(&once_well), "{once_well}");
    assert_eq!(run(&tcp(), None, 200, |_| false).2, None);
}

#[test]
fn an_agent_that_comes_back_says_nothing_before_it_knows() {
    let check = tcp();
    let state = CheckState::begin(&check, false, 1.0, START);
    assert_eq!(state.verdict, Verdict::Unknown);
    let asked = state.next_at;
    let (after_bad, _) = state.clone().answered(&check, None, bad(), asked);
    assert_eq!(after_bad.verdict, Verdict::Unknown, "one bad answer is none, as ever");
    assert_eq!(state.answered(&check, None, None, asked).0.verdict, Verdict::Passing);
}

#[test]
fn whoever_cannot_be_asked_changes_nothing_and_is_not_asked_without_end() {
    let check = tcp();
    let mut state = CheckState::begin(&check, true, 0.0, START);
    let mut asked = 0;
    while state.next_at < START.plus(Duration::from_secs(60)) {
        let at = state.next_at;
        state = state.unanswered(&check, None, at);
        asked += 1;
    }
    assert_eq!(state.verdict, Verdict::Starting);
    assert!(asked < 15, "{asked}");
}

#[test]
fn all_checks_of_a_task_are_asked_and_its_container_once() {
    let mut group = Group::new(JobType::Service, [("web".to_owned(), Task::new("/web"))]);
    assert_eq!(questions(&group, "web", false), []);
    let own = questions(&group, "web", true);
    assert_eq!((own.len(), &own[0].check.probe), (1, &Probe::Docker));
    let service = |task: &str, probe| Service { checks: vec![Check::new(probe)], ..Service::of(task) };
    group.services =
        vec![service("web", Probe::Docker), service("web", Probe::Tcp), service("db", Probe::Tcp)];
    let asked: Vec<Probe> = questions(&group, "web", true).into_iter().map(|one| one.check.probe).collect();
    assert_eq!(asked, [Probe::Docker, Probe::Tcp]);
}

#[test]
fn the_worst_check_speaks_for_the_task_and_says_it_once() {
    let now = |seconds| Now { boot: START.plus(Duration::from_secs(seconds)), wall: Timestamp(seconds) };
    let state = |verdict, why: &str| CheckState {
        verdict,
        why: why.to_owned(),
        ..CheckState::begin(&tcp(), true, 0.0, START)
    };
    let (good, failing) = (state(Verdict::Passing, ""), state(Verdict::Failing, "at 12:01"));
    let said = overall([&good, &failing].into_iter(), None, now(60)).expect("checks");
    assert_eq!((said.verdict, said.since, said.why.as_str()), (Verdict::Failing, Timestamp(60), "at 12:01"));
    let later = state(Verdict::Failing, "at 12:02");
    assert_eq!(overall([&later].into_iter(), Some(&said), now(70)), Some(said.clone()), "the same news");
    let well = overall([&good].into_iter(), Some(&said), now(80)).expect("checks");
    assert_eq!((well.verdict, well.since, well.why.as_str()), (Verdict::Passing, Timestamp(80), ""));

    let starting = state(Verdict::Starting, "tcp: connection refused");
    let early = overall([&starting].into_iter(), None, now(1)).expect("checks");
    assert_eq!(early.why, "", "at first nobody answers");
    let late = overall([&starting].into_iter(), Some(&early), now(6)).expect("checks");
    assert_eq!((late.since, late.why.as_str()), (early.since, "tcp: connection refused"));
    assert_eq!(overall(std::iter::empty(), None, now(1)), None);
}

/// What a check says by its documentation, from all that was answered.
fn by_the_book(check: &Check, answers: &[(BootTime, bool)]) -> Verdict {
    let mut verdict = if check.initial == Initial::Passing { Verdict::Passing } else { Verdict::Starting };
    for end in 1..=answers.len() {
        let (run, last) = (&answers[..end], answers[end - 1].1);
        let in_a_row = run.iter().rev().take_while(|(_, good)| *good == last);
        let mut times: Vec<BootTime> = in_a_row.map(|(at, _)| *at).collect();
        times.reverse();
        if last {
            verdict = if times.len() >= check.success as usize { Verdict::Passing } else { verdict };
            continue;
        }
        // Bad answers count once per interval: from the first, or from the start where no good one came before.
        let is_first_row = times.len() == end;
        let mut from = if is_first_row { START.plus(check.interval) } else { times[0] };
        let mut count = 0;
        for at in times {
            if at >= from {
                (count, from) = (count + 1, at.plus(check.interval));
            }
        }
        verdict = if count >= check.failures { Verdict::Failing } else { verdict };
    }
    verdict
}

proptest! {
    #[test]
    fn it_says_what_is_documented(
        answers in proptest::collection::vec((any::<bool>(), 0u64..3000), 0..60),
        (success, failures, interval) in (1u32..4, 1u32..4, 1u64..20),
        passing in any::<bool>(),
        share in 0.0f64..1.0,
    ) {
        let initial = if passing { Initial::Passing } else { Initial::Critical };
        let check = Check { success, failures, interval: Duration::from_secs(interval), initial, ..tcp() };
        let mut state = CheckState::begin(&check, true, share, START);
        let mut history = Vec::new();
        for (good, late) in answers {
            // A busy agent asks later than it meant to, never sooner.
            let asked = state.next_at.plus(Duration::from_millis(late));
            history.push((asked, good));
            state = state.answered(&check, None, if good { None } else { bad() }, asked).0;
            prop_assert_eq!(state.verdict, by_the_book(&check, &history));
            prop_assert!(state.next_at > asked, "it would be asked without end");
            prop_assert!(state.next_at <= asked.plus(check.interval), "it would not be looked after");
        }
    }
}
