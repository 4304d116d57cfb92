//! Checks that the parser never accepts a key and then discards it.

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use super::super::keys::Level;
use super::super::{explain, parse, testing};

/// A key that is printed and reads back unchanged is stored in the job. This test fails for a key that has a row
/// in a key table, but no field in the model.
#[test]
fn keys_are_stored_in_the_job() {
    // The parser resolves these keys into the values of other keys.
    const RESOLVED: [&str; 4] = ["variables", "default", "required", "from"];
    let keys = Level::ALL.iter().flat_map(|level| level.keys());
    let mut missing: Vec<&str> = keys.map(|key| key.name).filter(|name| !RESOLVED.contains(name)).collect();
    let (jobs, mut runner) = (testing::job(), TestRunner::deterministic());
    for _ in 0..2000 {
        let job = jobs.new_tree(&mut runner).expect("a job").current();
        let text = explain(&job);
        assert_eq!(parse("job.yml", &text), Ok(vec![job]), "{text}");
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        for word in lines.flat_map(|line| line.split([' ', '{'])).filter_map(|word| word.strip_suffix(':')) {
            missing.retain(|name| *name != word.trim_matches('"'));
        }
        if missing.is_empty() {
            return;
        }
    }
    panic!("no generated job stores {missing:?}");
}
