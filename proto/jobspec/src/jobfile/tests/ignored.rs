//! Checks that the parser never accepts a key and then discards it.

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use super::super::keys::Level;
use super::super::{explain, parse, testing};

#[test]
fn unsupported_keys_are_rejected_with_any_value() {
    for level in Level::ALL {
        for key in level.keys().iter().filter(|key| !key.is_supported()) {
            for value in ["", "[]", "{}", "none", "true", "false", "0", "keep_replacement", "{a: b}"] {
                let entry = format!("{}: {value}", key.name);
                let entry = match level {
                    Level::Job | Level::Group | Level::Task => entry,
                    section => format!("{}:\n  {entry}", section.owner().trim_matches('`')),
                };
                let errors = parse("job.yml", &format!("name: a\ncommand: b\n{entry}\n")).expect_err(&entry);
                assert_eq!(errors.0[0].message, format!("`{}` is not supported yet", key.name));
            }
        }
    }
}

/// A key that is printed and reads back unchanged is stored in the job. This test fails for a key that has a row
/// in a key table, but no field in the model.
#[test]
fn supported_keys_are_stored_in_the_job() {
    // The parser resolves these keys into the values of other keys.
    const RESOLVED: [&str; 4] = ["variables", "default", "required", "from"];
    let keys = Level::ALL.iter().flat_map(|level| level.keys()).filter(|key| key.is_supported());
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
