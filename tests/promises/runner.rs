//! Runs the seeds, and reports the violations as short scripts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use crate::coverage::SITUATIONS;
use crate::injected_bugs::Bug;
use crate::script::Script;
use crate::shrink::shrink;
use crate::{generate, world};

/// The number of seeds unless `MJ_PROMISES_SEEDS` sets it.
pub const SEEDS: u64 = 200;
/// The most kinds of violations that are shrunk and printed.
const REPORTS: usize = 20;

pub fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// Describes the violation of a promise with the shrunk script of a seed.
fn report(seed: u64, promise: &str, is_traced: bool) -> String {
    let violation = |script: &_| world::run(script, Bug::None, false).violations.remove(promise);
    let kind = violation(&generate::script(seed)).map(|text| kind_of(&text));
    let fails = |script: &_| violation(script).map(|text| kind_of(&text)) == kind;
    let script = shrink(generate::script(seed), fails);
    let findings = world::run(&script, Bug::None, is_traced);
    let (violation, trace) = (&findings.violations[promise], findings.trace.join("\n"));
    let line = serde_json::to_string(&script).unwrap();
    format!("seed {seed} breaks `{promise}`: {violation}\n{script}{trace}\nfor regressions.jsonl: {line}\n")
}

/// Returns the first words of a violation that name no version, node or release. Seeds that share them probably
/// show the same fault.
fn kind_of(violation: &str) -> String {
    let is_general =
        |word: &&str| word.chars().all(|it| it.is_ascii_lowercase()) && !crate::job::GROUPS.contains(word);
    violation.split(' ').filter(is_general).take(4).collect::<Vec<_>>().join(" ")
}

#[test]
fn promises_hold_for_every_seed() {
    if let Some(seed) = env_number("MJ_PROMISES_SEED") {
        let findings = world::run(&generate::script(seed), Bug::None, true);
        let reports: String = findings.violations.keys().map(|promise| report(seed, promise, true)).collect();
        assert!(reports.is_empty(), "{reports}");
        return println!("{}", findings.trace.join("\n"));
    }
    let mut failures: BTreeMap<(&str, String), Vec<u64>> = BTreeMap::new();
    let mut reached = BTreeSet::new();
    let first_seed = env_number("MJ_PROMISES_FIRST_SEED").unwrap_or(0);
    for seed in first_seed..first_seed + env_number("MJ_PROMISES_SEEDS").unwrap_or(SEEDS) {
        let run = std::panic::catch_unwind(|| world::run(&generate::script(seed), Bug::None, false));
        let findings = run.unwrap_or_else(|_| panic!("seed {seed} panics"));
        for (promise, violation) in &findings.violations {
            eprintln!("seed {seed} breaks {promise}: {}", kind_of(violation));
            failures.entry((promise, kind_of(violation))).or_default().push(seed);
        }
        reached.extend(findings.situations);
    }
    let mut reports = String::new();
    for (at, ((promise, kind), seeds)) in failures.iter().enumerate() {
        let first = &seeds[..seeds.len().min(10)];
        writeln!(reports, "== {promise}: \"{kind}\" in {} seeds, first {first:?}", seeds.len()).unwrap();
        if at < REPORTS {
            reports += &report(seeds[0], promise, false);
        }
    }
    assert!(reports.is_empty(), "set MJ_PROMISES_SEED to see the trace of a seed\n{reports}");
    let missed: Vec<_> =
        SITUATIONS.iter().map(|(name, _)| name).filter(|it| !reached.contains(*it)).collect();
    assert!(missed.is_empty(), "no seed reaches these situations: {missed:#?}");
}

/// Each line is a script that once showed a fault of the product. A seed would change its meaning with the generator.
#[test]
fn promises_hold_for_scripts_that_found_faults() {
    for (at, line) in include_str!("regressions.jsonl").lines().enumerate() {
        let script: Script = serde_json::from_str(line).unwrap();
        let findings = world::run(&script, Bug::None, false);
        assert!(findings.violations.is_empty(), "line {}: {:?}\n{script}", at + 1, findings.violations);
    }
}
