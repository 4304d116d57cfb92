//! Collects the results of all criteria, so that one failure hides no other.

use std::path::Path;

const DIR: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/soak");
const EXAMPLES_SHOWN: usize = 20;

#[derive(Default)]
pub(super) struct Report {
    text: String,
    has_failed: bool,
}

impl Report {
    /// Records a figure that is not a criterion.
    pub(super) fn note(&mut self, figure: &str) {
        self.text += &format!("        {figure}\n");
    }

    pub(super) fn require(&mut self, holds: bool, criterion: &str) {
        self.has_failed |= !holds;
        self.text += &format!("{:8}{criterion}\n", if holds { "ok" } else { "FAILED" });
    }

    pub(super) fn require_none(&mut self, description: &str, violations: &[String]) {
        self.require(violations.is_empty(), &format!("{description}: {}", violations.len()));
        violations.iter().take(EXAMPLES_SHOWN).for_each(|violation| self.note(&format!("  {violation}")));
    }

    pub(super) fn save(&self) {
        write_file("report.txt", &self.text);
    }

    #[allow(clippy::print_stdout, reason = "the figures are the result of the test")]
    pub(super) fn assert_passed(&self) {
        println!("{}", self.text);
        assert!(!self.has_failed, "a criterion has failed; the samples and logs are in {DIR}");
    }
}

/// Writes a file next to the report.
pub(super) fn write_file(name: &str, text: &str) {
    // The harness names the thread after its test.
    let thread = std::thread::current();
    let dir =
        Path::new(DIR).join(thread.name().and_then(|test| test.rsplit("::").next()).unwrap_or_default());

    std::fs::create_dir_all(&dir).expect("a directory");
    std::fs::write(dir.join(name), text).expect("writable");
}
