//! Crates marked `pure` only decide: they use no clock, I/O, threads, randomness or unordered iteration.

use crate::workspace::{Crate, assert_none, cargo, product_crates};

/// Libraries that a pure crate may not depend on, directly or indirectly.
const IO_LIBRARIES: &[&str] = &["tokio", "mio", "hyper", "tonic", "openraft", "sled", "tracing"];

/// Text that may not appear in a pure crate, with the reason. The standard library cannot be excluded by the manifest.
const FORBIDDEN: &[(&[&str], &str)] = &[
    (&["async ", ".await", "std::thread"], "a decision does not wait"),
    (&["std::fs", "proto::fs", "std::net", "std::process", "std::env"], "the caller does the I/O"),
    (&["Instant", "SystemTime", "time::now(", "time::boottime("], "pass the time as an argument"),
    (&["random_", "getrandom"], "pass a seed as an argument"),
    (&["HashMap", "HashSet"], "its order differs between runs; use an ordered collection"),
    (&["println!"], "return the reason instead of printing it"),
    (&["Mutex"], "state has one owner"),
];

/// Returns whether `code` contains `word`. `.await` must not match a field such as `.awaited_since`.
fn has_word(code: &str, word: &str) -> bool {
    let is_longer =
        |at: usize| code[at + word.len()..].starts_with(|c: char| c.is_alphanumeric() || c == '_');
    code.match_indices(word).any(|(at, _)| word != ".await" || !is_longer(at))
}

fn pure_crates() -> Vec<Crate> {
    let pure: Vec<Crate> =
        product_crates().into_iter().filter(|member| member.setting("pure") == true).collect();
    for name in ["server-core", "client-core"] {
        assert!(pure.iter().any(|member| member.name == name), "{name} must be marked `pure`");
    }
    pure
}

#[test]
fn pure_crates_depend_on_no_runtime_or_network_library() {
    let mut violations = Vec::new();
    for Crate { name, .. } in pure_crates() {
        let tree = cargo(&["tree", "--offline", "--edges", "normal", "--prefix", "none", "-p", &name]);
        let used = tree.lines().filter_map(|line| line.split(' ').next());
        violations
            .extend(used.filter(|used| IO_LIBRARIES.contains(used)).map(|used| format!("{name}: {used}")));
    }
    assert_none(&violations, "pure crates cannot do I/O");
}

#[test]
fn pure_crates_use_no_clock_io_or_randomness() {
    let mut violations = Vec::new();
    for file in pure_crates().iter().flat_map(Crate::sources) {
        for (line, code) in file.code() {
            for (words, reason) in FORBIDDEN {
                for word in words.iter().filter(|word| has_word(code, word)) {
                    violations.push(format!("{}:{line}: `{word}`: {reason}", file.path.display()));
                }
            }
        }
    }
    assert_none(&violations, "pure crates only decide");
}
