//! Detects the format of a file from its top-level keys.

use jobspec::yaml::{self, Diagnostics, Node};

use super::{Format, compose, monexec};

const JOB_KEYS: [&str; 7] = ["name", "command", "image", "build", "tasks", "groups", "jobs"];

/// Detects the format of a file. With a syntax error, only the text before the error is considered. The
/// fallback is a job file, whose parser gives the best error messages.
///
/// # Errors
/// One diagnostic if the file could be either a job file or a monexec file.
pub(super) fn detect(file: &str, text: &str) -> Result<Format, Diagnostics> {
    let (mut format, mut is_ambiguous) = (Format::Job, false);
    let read = yaml::read(file, text, |reader, root| {
        let Some(root) = root else { return };
        match (job_key(root), monexec::marker(root)) {
            _ if compose::is_compose(root) => format = Format::Compose,
            (_, None) => {}
            (None, Some(_)) => format = Format::Monexec,
            (Some(ours), Some((at, theirs))) => {
                let message = format!(
                    "ambiguous format: `{ours}` indicates a job file, but `{theirs}` indicates a monexec file"
                );
                let hint = "choose one with `--format job` or `--format monexec`; a job file defines its programs under `command`, `tasks` or `groups`";
                reader.error(at, message, hint);
                is_ambiguous = true;
            }
        }
    });
    // Otherwise, syntax errors are reported later by the parser of the detected format.
    if is_ambiguous { read.map(|()| format) } else { Ok(format) }
}

/// Returns the format of a file, or `None` if the contents indicate no particular format.
#[must_use]
pub fn looks_like(text: &str) -> Option<Format> {
    let mut has_job_key = false;
    let _ = yaml::read("", text, |_, root| has_job_key = root.and_then(job_key).is_some());
    detect("", text).ok().filter(|format| *format != Format::Job || has_job_key)
}

/// Returns the first top-level key that indicates a job file.
fn job_key(root: &Node) -> Option<&'static str> {
    JOB_KEYS.into_iter().find(|key| root.entry(key).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn top_level_keys_determine_the_format() {
        let format_of = |text: &str| detect("x.yml", text).expect("of one format");
        for monexec in [
            "services: [{command: x}]",
            "services: [{label: a, comand: x}]",
            "services: [{comand: x}, {command: y}]\ncritical: [a]",
            "services:\n  - command: x\n    args: [",
            "telegram: {token: x}\nemail: {}",
        ] {
            assert_eq!(format_of(monexec), Format::Monexec, "{monexec}");
        }
        for other in [
            "",
            "[]",
            "services: [{port: http}]",
            "name: web\ncommand: x\nservices: [{port: http}]",
            "name: web\ncommand: x\nservices: {port: http, checks: [{tcp: true}]}",
            "telegram: {token: x}\nnginx: {image: nginx}",
            "job \"web\" {\n}",
        ] {
            assert_eq!(format_of(other), Format::Job, "{other}");
        }
        for compose in [
            "services: {web: {image: nginx}}",
            "name: shop\nservices: {web: {image: nginx}}",
            "include: [other.yml]",
            "web: {image: nginx}\ndb: {build: .}",
        ] {
            assert_eq!(format_of(compose), Format::Compose, "{compose}");
        }
        let looks = ["name: x\ncommand: y\n", "services: {a: {image: x}}", "scrape_configs: []\n", "- a\n"]
            .map(looks_like);
        assert_eq!(looks, [Some(Format::Job), Some(Format::Compose), None, None]);
    }
}
