//! Limits on queues and on the size of source files.

use crate::workspace::{assert_none, product_sources};

/// The most lines that a file may have, not counting its tests.
const MAX_LINES: usize = 500;

#[test]
fn queues_are_bounded() {
    let mut violations = Vec::new();
    for file in product_sources() {
        for (line, code) in file.code().filter(|(_, code)| code.contains("unbounded")) {
            violations.push(format!("{}:{line}: {}", file.path.display(), code.trim()));
        }
    }
    assert_none(&violations, "an unbounded channel can grow until the machine runs out of memory");
}

#[test]
fn files_are_neither_empty_nor_too_long() {
    let mut violations = Vec::new();
    for file in product_sources() {
        let lines = file.code().count();
        if lines > MAX_LINES || file.text.trim().is_empty() {
            violations.push(format!("{}: {lines} lines", file.path.display()));
        }
    }
    assert_none(&violations, &format!("a file has between 1 and {MAX_LINES} lines of code"));
}
