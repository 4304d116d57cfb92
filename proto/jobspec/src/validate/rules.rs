//! Rules for single values, such as paths, user names and health checks.

use std::time::Duration;

use super::PATH_CHARS;

/// The hint for a name that fails [`is_key`].
pub(crate) const KEY_RULE: &str =
    "use at most 255 letters, digits, `_`, `-` and `.`, and start with a letter or `_`";
/// The shortest restart window. Restarts are at least 100 ms apart, so a shorter one would hardly count any.
pub const MIN_RESTART_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum length of an environment variable name or a `meta` key.
pub const KEY_CHARS: usize = 255;
/// Minimum size of a log file in bytes. Smaller files would rotate every few lines.
pub const MIN_LOG_FILE_BYTES: u64 = 4096;
/// Minimum memory limit in bytes. No program starts with less.
pub const MIN_MEMORY_LIMIT: u64 = 1 << 20;
/// Maximum `pids` limit, equal to the kernel's `PID_MAX_LIMIT`.
pub const MAX_PIDS: u32 = 4_194_304;
/// The largest numeric rlimit. Higher limits must be written as `unlimited`.
pub const MAX_RLIMIT: u64 = i64::MAX as u64;
/// Minimum `max_run`. The time includes starting and stopping the task.
pub const MIN_MAX_RUN: Duration = Duration::from_secs(1);
/// Minimum `stop_after`. It must cover a few heartbeat round trips.
pub const MIN_STOP_AFTER: Duration = Duration::from_secs(3);
/// Maximum `stop_after`. Servers keep lost allocations for longer than this.
pub const MAX_STOP_AFTER: Duration = Duration::from_hours(1);
/// The largest finite `attempts`. `-1` means unlimited.
pub const MAX_ATTEMPTS: i64 = 1_000_000;
/// The highest signal number on Linux.
pub const SIGNAL_MAX: i32 = 64;

/// Returns whether `text` is a valid environment variable name or `meta` key: at most [`KEY_CHARS`] letters,
/// digits, `_`, `-` and `.`, starting with a letter or `_`.
#[must_use]
pub fn is_key(text: &str) -> bool {
    let first = |c: char| c.is_ascii_alphabetic() || c == '_';
    let other = |c: char| first(c) || c.is_ascii_digit() || c == '-' || c == '.';
    text.len() <= KEY_CHARS && text.starts_with(first) && text.chars().all(other)
}

/// Returns whether the agent sets this environment variable for every task, and so would silently override a
/// user's value.
#[must_use]
pub fn is_reserved_env(name: &str) -> bool {
    const NAMES: [&str; 14] = [
        "JOB",
        "NAMESPACE",
        "GROUP",
        "TASK",
        "ALLOC_ID",
        "ALLOC_INDEX",
        "ALLOC_DIR",
        "TASK_DIR",
        "SECRETS_DIR",
        "NODE_NAME",
        "NODE_ADDRESS",
        "CPU_MILLIS",
        "MEMORY_BYTES",
        "FENCE_TOKEN",
    ];
    const PREFIXES: [&str; 4] = ["PORT_", "HOST_PORT_", "ADDR_", "META_"];
    let Some(suffix) = name.strip_prefix("MINIJOB_") else { return false };
    NAMES.contains(&suffix)
        || PREFIXES.iter().any(|family| suffix.starts_with(family))
        || is_run_variable(name)
}

/// Returns whether the agent sets this environment variable only for the runs of a job.
pub(crate) fn is_run_variable(name: &str) -> bool {
    matches!(name, "MINIJOB_RUN_ID" | "MINIJOB_SCHEDULED_AT") || name.starts_with("MINIJOB_PARAM_")
}

/// Returns the environment variable that holds a parameter's value.
pub(crate) fn parameter_variable(name: &str) -> String {
    format!("MINIJOB_PARAM_{}", name.to_ascii_uppercase().replace(['-', '.'], "_"))
}

/// Returns whether `text` is a valid HTTP request path, with an optional query. Special characters must be
/// percent-encoded.
#[must_use]
pub fn is_http_path(text: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_graphic() && !b"#<>`".contains(&byte);
    text.starts_with('/') && text.len() <= PATH_CHARS && text.bytes().all(is_valid)
}

/// Returns whether `text` is an HTTP token, as required for header names and methods.
#[must_use]
pub fn is_http_token(text: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    !text.is_empty() && text.len() <= KEY_CHARS && text.bytes().all(is_valid)
}

#[must_use]
pub fn is_http_value(text: &str) -> bool {
    text.len() <= PATH_CHARS && !text.contains(char::is_control)
}

/// Returns whether `text` is `USER` or `USER:GROUP`, each a name or a numeric ID.
#[must_use]
pub fn is_user(text: &str) -> bool {
    let is_valid = |c: char| !c.is_whitespace() && !c.is_control() && c != ':' && c != '$' && c != '/';
    let is_name = |name: &str| !name.is_empty() && name.len() <= KEY_CHARS && name.chars().all(is_valid);
    match text.split_once(':') {
        Some((user, group)) => is_name(user) && is_name(group),
        None => is_name(text),
    }
}

/// Checks that a path is relative and cannot escape the task directory.
///
/// # Errors
/// Returns a phrase that completes "the path is ...".
pub fn in_task_dir(path: &str) -> Result<(), &'static str> {
    if path.starts_with('/') {
        return Err("absolute, but must be relative to the task directory");
    }
    if path.is_empty() || path.ends_with('/') {
        return Err("missing a file name");
    }
    components(path)
}

/// Checks the destination of a file in a container task: either inside the task directory, or absolute.
///
/// # Errors
/// Returns a phrase that completes "the path is ...".
pub fn in_container(path: &str) -> Result<(), &'static str> {
    match path.strip_prefix('/') {
        Some(rest) if rest.ends_with('/') => Err("missing a file name"),
        Some(_) => absolute(path),
        None => in_task_dir(path),
    }
}

/// Checks that a path is absolute, normalized and not the root directory.
///
/// # Errors
/// Returns a phrase that completes "the path is ...".
pub fn absolute(path: &str) -> Result<(), &'static str> {
    match path.strip_prefix('/') {
        None => Err("relative, but must be absolute"),
        Some("") => Err("the root directory"),
        Some(rest) => components(rest.strip_suffix('/').unwrap_or(rest)),
    }
}

fn components(path: &str) -> Result<(), &'static str> {
    // `NAME_MAX`: the longest path component that Linux file systems accept.
    const COMPONENT: usize = 255;
    if path.len() > PATH_CHARS || path.split('/').any(|part| part.len() > COMPONENT) {
        return Err("too long");
    }
    if path.contains(char::is_control) {
        return Err("malformed: it contains a control character");
    }
    match path.split('/').find(|part| matches!(*part, "" | "." | "..")) {
        Some("..") => Err("not normalized: it contains `..`"),
        Some(_) => Err("not normalized: it contains `.` or an empty component"),
        None => Ok(()),
    }
}

/// Finds two paths that are equal or of which the first is a parent of the second.
#[must_use]
pub fn overlap<'p>(paths: impl Iterator<Item = &'p str>) -> Option<(&'p str, &'p str)> {
    let mut sorted: Vec<(Vec<&str>, &str)> = paths.map(|path| (path.split('/').collect(), path)).collect();
    sorted.sort_unstable();
    // When sorted by components, a path is directly followed by its descendants.
    let pair = sorted.windows(2).find(|pair| pair[1].0.starts_with(&pair[0].0))?;
    Some((pair[0].1, pair[1].1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_path_cannot_escape_task_directory() {
        for valid in ["a", "local/nginx.conf", "a/..b/c.", ".env", "é"] {
            assert_eq!(in_task_dir(valid), Ok(()), "{valid}");
        }
        for bad in ["", "/", "/etc/passwd", "..", "a/../../b", "a/..", "./a", "a//b", "a/", "a\0b", "a\nb"] {
            assert!(in_task_dir(bad).is_err(), "{bad:?}");
        }
        assert!(in_task_dir(&"a".repeat(256)).is_err() && in_task_dir(&"a/".repeat(3000)).is_err());
    }

    #[test]
    fn node_path_must_be_absolute_and_normalized() {
        for valid in ["/a", "/var/lib/x/", "/a b"] {
            assert_eq!(absolute(valid), Ok(()), "{valid}");
        }
        for bad in ["", "/", "//", "a", "./a", "/a/../b", "/a//b", "/a\0"] {
            assert!(absolute(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn users_may_have_a_group() {
        for valid in ["root", "1000", "www-data:adm", "0:0"] {
            assert!(is_user(valid), "{valid}");
        }
        for bad in ["", ":", "a:", ":b", "a:b:c", "a b", "${x}"] {
            assert!(!is_user(bad), "{bad}");
        }
    }

    #[test]
    fn overlap_finds_duplicate_and_nested_paths() {
        let overlap = |paths: &[&'static str]| overlap(paths.iter().copied());
        assert_eq!(overlap(&["a/b", "a-b", "a.b", "b"]), None);
        assert_eq!(overlap(&["a/b", "a-b", "a"]), Some(("a", "a/b")));
        assert_eq!(overlap(&["x", "a", "x"]), Some(("x", "x")));
    }
}
