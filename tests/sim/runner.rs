//! Runs many seeds and prints the end of the trace of the first one that fails.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::injected_bugs::Bug;
use crate::invariants::Invariants;
use crate::run_clients::FIRST_SEED_WITH_RUNS;
use crate::sim::{Sim, Violation};
use crate::volumes::FIRST_SEED_WITH_VOLUMES;

/// The number of trace lines to print for a failed seed.
const TRACE_TAIL_LINES: usize = 50;
/// The numbers of seeds unless `MJ_SIM_SEEDS` sets them. `tests/run --long simulation` runs 6,000 of each kind.
const SEEDS: u64 = 150;
const SEEDS_WITH_RUNS: u64 = 25;

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// Runs one seed with the given bug injected.
fn run(seed: u64, bug: Bug) -> Option<Violation> {
    Sim::new(seed, bug, false).run()
}

/// Runs a seed with tracing and returns the last `lines` lines.
fn trace_tail(seed: u64, bug: Bug, lines: usize) -> String {
    let mut sim = Sim::new(seed, bug, true);
    sim.run();
    let trace = &sim.trace.lines;
    trace[trace.len().saturating_sub(lines)..].join("\n")
}

#[test]
fn invariants_hold_for_every_seed() {
    if let Some(seed) = env_number("MJ_SIM_SEED") {
        let violation = run(seed, Bug::None);
        eprintln!("{}", trace_tail(seed, Bug::None, usize::MAX));
        assert_eq!(violation, None, "seed {seed}");
        return;
    }
    let checked = check_seeds(0, SEEDS);
    if checked.len() as u64 == SEEDS {
        crate::health_and_alerts::assert_coverage(&checked);
        crate::rollout_coverage::assert_coverage(&checked);
    }
}

#[test]
fn invariants_hold_with_runs_and_clock_steps() {
    if env_number("MJ_SIM_SEED").is_none() {
        check_seeds(FIRST_SEED_WITH_RUNS, SEEDS_WITH_RUNS);
    }
}

/// These seeds have found faults in a long run. They keep their meaning until the simulation draws other random numbers.
#[test]
fn invariants_hold_for_seeds_that_once_failed() {
    for seed in
        [700_567, 702_452, 704_141, 705_286, 1_000_028, 1_002_068, 1_002_216, 1_003_383, 1_003_804, 1_005_076]
    {
        assert_eq!(run(seed, Bug::None), None, "seed {seed}");
    }
}

#[test]
fn invariants_hold_with_hangs() {
    if env_number("MJ_SIM_SEED").is_none() {
        check_seeds(crate::hangs::SEEDS_WITH_HANGS.start, SEEDS / 5);
    }
}

#[test]
fn invariants_hold_with_roles() {
    if env_number("MJ_SIM_SEED").is_none() {
        let checked = check_seeds(crate::roles::SEEDS_WITH_ROLES.start, SEEDS / 4);
        assert!(checked.iter().any(|run| run.primary_last.checked > 0), "no primary was replaced");
    }
}

#[test]
fn invariants_hold_with_moves() {
    if env_number("MJ_SIM_SEED").is_none() {
        let checked = check_seeds(crate::moves::SEEDS_WITH_MOVES.start, SEEDS / 2);
        for situation in ["slow preparation", "failed preparation", "move with a new version"] {
            assert!(checked.iter().any(|run| run.rollout_coverage.has_reached(situation)), "no {situation}");
        }
    }
}

#[test]
fn invariants_hold_with_volumes() {
    if env_number("MJ_SIM_SEED").is_none() {
        let checked = check_seeds(FIRST_SEED_WITH_VOLUMES, SEEDS / 2);
        for operation in ["move", "restore", "release"] {
            assert!(
                checked.iter().any(|run| run.storage.promises.reached.contains(operation)),
                "no {operation}"
            );
        }
    }
}

/// Returns the invariant checkers of the first `default_count` seeds, which record the situations that each run reached.
fn check_seeds(first: u64, default_count: u64) -> Vec<Invariants> {
    let seeds = env_number("MJ_SIM_SEEDS").unwrap_or(default_count);
    let next = AtomicU64::new(first);
    let failed: Mutex<Vec<(u64, Violation)>> = Mutex::default();
    let checked = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + seeds {
                        return;
                    }
                    let mut sim = Sim::new(seed, Bug::None, false);
                    if let Some(violation) = sim.run() {
                        // A long run takes hours, so it reports each failure at once.
                        eprintln!("seed {seed} violates {}: {}", violation.invariant, violation.message);
                        failed.lock().unwrap().push((seed, violation));
                    } else if seed < first + default_count {
                        checked.lock().unwrap().push(sim.invariants);
                    }
                }
            });
        }
    });
    let mut failed = failed.into_inner().unwrap();
    failed.sort_by_key(|(seed, _)| *seed);
    if let Some((seed, violation)) = failed.first() {
        let all: Vec<String> = failed
            .iter()
            .map(|(seed, violation)| format!("{seed}: {}: {}", violation.invariant, violation.message))
            .collect();
        panic!(
            "seed {seed} violates {}: {}\n{}\n{} of {seeds} seeds fail:\n{}\nto reproduce: MJ_SIM_SEED={seed} cargo test --workspace --test sim invariants_hold -- --nocapture",
            violation.invariant,
            violation.message,
            trace_tail(*seed, Bug::None, TRACE_TAIL_LINES),
            failed.len(),
            all.join("\n"),
        );
    }
    checked.into_inner().unwrap()
}

/// In this seed, a fence expires while its allocation is stopping, and the allocation has a poststop task.
#[test]
fn poststop_task_does_not_run_beside_a_replacement() {
    assert_eq!(run(456, Bug::None), None);
}

/// In these seeds, a new version lowers the count, and an old copy beyond that count exits with code 0.
#[test]
fn completed_surplus_copy_makes_no_version_stable() {
    for seed in [1866, 3310] {
        assert_eq!(run(seed, Bug::None), None, "seed {seed}");
    }
}

/// In this seed, a reboot interrupts a sysbatch task, and its node stays drained.
#[test]
fn interrupted_task_that_cannot_be_retried_raises_an_alert() {
    assert_eq!(run(1776, Bug::None), None);
}

/// In these seeds, a lost allocation that hangs returns, and its successor becomes a replacement again.
#[test]
fn agent_learns_that_its_allocation_was_displaced() {
    for seed in [500_460, 503_569] {
        assert_eq!(run(seed, Bug::None), None, "seed {seed}");
    }
}

/// In this seed, a copy recovers between the decision on a handover and its commit.
#[test]
fn stale_handover_allows_no_further_replacement() {
    assert_eq!(run(505_520, Bug::None), None);
}

/// In this seed, the successor of a lost allocation ends, and garbage collection runs before the node returns.
#[test]
fn garbage_collection_revives_no_outdated_fencing_token() {
    assert_eq!(run(FIRST_SEED_WITH_RUNS + 1446, Bug::None), None);
}

/// In this seed, a lost run returns complete while its retry is running.
#[test]
fn next_run_waits_for_a_stopping_retry() {
    assert_eq!(run(FIRST_SEED_WITH_RUNS + 61, Bug::None), None);
}

/// In this seed, a copy becomes the primary between the decision on its replacement and the commit.
#[test]
fn stale_plan_does_not_replace_a_new_primary() {
    assert_eq!(run(600_864, Bug::None), None);
}

/// In this seed, a job is stopped and started while the clock is 25 days behind.
#[test]
fn corrected_clock_does_not_repeat_the_times_before_a_start() {
    assert_eq!(run(FIRST_SEED_WITH_RUNS + 104, Bug::None), None);
}

/// In these seeds, a schedule is restarted or changed between a clock error and the times that the error affects.
#[test]
fn changed_schedule_after_a_clock_error_keeps_the_invariants() {
    for seed in [27, 97, 358, 425, 438, 1843, 2414] {
        assert_eq!(run(FIRST_SEED_WITH_RUNS + seed, Bug::None), None, "seed {seed}");
    }
}

#[test]
fn rare_legal_histories_keep_the_invariants() {
    let seeds = [
        1611,                        // One plan uses both orders.
        504_565,                     // A user gives up a lost allocation that was stopping.
        FIRST_SEED_WITH_RUNS + 527,  // A lost run returns, and its retry is stopped.
        FIRST_SEED_WITH_RUNS + 926,  // A user restarts a run.
        FIRST_SEED_WITH_RUNS + 5688, // A user restarts a run of a job without retries.
        FIRST_SEED_WITH_RUNS + 1170, // A rebooted node returns after its fence.
        FIRST_SEED_WITH_RUNS + 2151, // A run starts early, and the clock is then set back to before the job's creation.
    ];
    for seed in seeds {
        assert_eq!(run(seed, Bug::None), None, "seed {seed}");
    }
}

/// Each injected bug, the invariant that must detect it, and the seed to try first, counted from the first seed of its kind.
/// An outdated seed only makes the test slower. Run the test with `--nocapture` to see the current seeds.
const INJECTED_BUGS: &[(Bug, &str, u64)] = &[
    (Bug::OverCommit, "capacity", 1),
    (Bug::EarlyAcknowledgement, "durability", 0),
    (Bug::ReusedIds, "uniqueness", 1),
    (Bug::AbsenceIsAStop, "explicit_stop", 6),
    (Bug::RestartOfStopped, "monotonicity", 1),
    (Bug::NoDeduplication, "durability", 0),
    (Bug::ReplayedTwice, "determinism", 0),
    (Bug::SessionsOutliveEpoch, "leader_epochs", 3),
    (Bug::AcceptsAnyEpoch, "leader_epochs", 19),
    (Bug::IgnoresFences, "fence_exclusion", 91),
    (Bug::IgnoresMinHealthyTime, "healthy_minimum", 3),
    (Bug::LeaderForgetsFailure, "failed_versions", 21),
    (Bug::AlertsOnlyByKind, "outages", 1),
    (Bug::UnconfirmedFenceAck, "fence_exclusion", 169),
    (Bug::StartsWithoutLease, "fence_exclusion", 17),
];

const INJECTED_RUN_BUGS: &[(Bug, &str, u64)] = &[
    (Bug::ForgetsMissedTimes, "scheduled_times", 0),
    (Bug::RewindsSchedules, "scheduled_times", 0),
    (Bug::ReplacesLostRuns, "single_start", 0),
    (Bug::AllowsOverlap, "run_limit", 0),
    (Bug::GivesUpRunsAtOnce, "run_limit", 5),
    (Bug::StopsReturningRuns, "undisturbed_runs", 48),
    (Bug::ReplacesRuns, "undisturbed_runs", 1),
];

/// The number of seeds within which a bug must be detected.
const MAX_SEEDS: u64 = 1000;

#[test]
fn every_injected_bug_is_detected_by_its_invariant() {
    check_detection(0, INJECTED_BUGS);
}

#[test]
fn every_injected_bug_in_runs_is_detected_by_its_invariant() {
    check_detection(FIRST_SEED_WITH_RUNS, INJECTED_RUN_BUGS);
}

#[test]
fn every_injected_bug_in_volumes_is_detected_by_its_invariant() {
    use tests::volumes::{self, LAST_COPY, NEWEST_DATA};
    let bugs = [
        (Bug::Volumes(volumes::Bug::StartsWithoutVerifying), NEWEST_DATA, 0),
        (Bug::Volumes(volumes::Bug::RemovesWithoutWarning), LAST_COPY, 0),
    ];
    check_detection(FIRST_SEED_WITH_VOLUMES, &bugs);
}

fn check_detection(first: u64, bugs: &[(Bug, &str, u64)]) {
    for (bug, invariant, known) in bugs {
        let seeds = std::iter::once(first + known).chain(first..first + MAX_SEEDS);
        let mut failures = seeds.filter_map(|seed| Some((seed, run(seed, *bug)?)));
        let Some((seed, violation)) = failures.find(|(_, violation)| violation.invariant == *invariant)
        else {
            panic!("{bug:?} is not detected by {invariant} in {MAX_SEEDS} seeds");
        };
        eprintln!("{bug:?} is detected by seed {seed}");
        assert_eq!(
            Sim::new(seed, *bug, true).run(),
            Some(violation),
            "seed {seed} must have the same result with tracing"
        );
    }
}
