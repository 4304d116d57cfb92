//! Detects the file formats of other tools, to report one clear error instead of many unknown keys.

use std::rc::Rc;

use crate::yaml::{Mark, Node, Reader, Source, Value};

/// Reports an error and returns true if a YAML document is in another tool's format.
pub(super) fn reject_foreign_yaml(reader: &mut Reader<'_>, root: &Node) -> bool {
    let Value::Map(pairs) = &root.value else { return false };
    let entry = |name: &str| root.entry(name).map(|(key, value)| (key.at, value));
    let has_job_keys =
        ["command", "image", "build", "tasks", "groups", "jobs"].iter().any(|key| entry(key).is_some());
    let compose = match (entry("services"), entry("version"), entry("include")) {
        _ if has_job_keys => None,
        (Some((at, services)), ..) if services.is_map() => Some(at),
        (_, Some((at, _)), _) | (.., Some((at, _))) => Some(at),
        _ if entry("name").is_none() => compose_v1_start(pairs),
        _ => None,
    };
    if let Some(at) = compose {
        let hint = "convert it with `minijob convert compose FILE`, or run it directly with `minijob run`";
        reader.error(at, "this is a docker-compose file, not a job file", hint);
        return true;
    }
    if let (Some((at, _)), Some(_), false) = (entry("apiVersion"), entry("kind"), has_job_keys) {
        let hint = "a minimal job file has `name: ...` and `command: ...`";
        reader.error(at, "this is a Kubernetes manifest, not a job file", hint);
        return true;
    }
    false
}

/// Returns the position of the first service of a version 1 docker-compose file, which has no `services` key.
fn compose_v1_start(pairs: &[(Rc<Node>, Rc<Node>)]) -> Option<Mark> {
    let is_container = |node: &Node| node.entry("image").or(node.entry("build")).is_some();
    pairs.iter().find(|(_, value)| is_container(value)).map(|(key, _)| key.at)
}

/// Reports an error and returns true if the file is in another tool's non-YAML format.
///
/// A job file cannot match, because its first line that is not a comment must be a key.
pub(super) fn reject_foreign_text(reader: &mut Reader<'_>, source: &Source<'_>) -> bool {
    let is_comment = |line: &str| ["#", "//", ";"].iter().any(|sign| line.starts_with(sign));
    let mut code_lines =
        source.text.lines().map(str::trim).filter(|line| !line.is_empty() && !is_comment(line));
    let first = code_lines.next().unwrap_or("");
    let Some((format, hint)) = detect_format(first, code_lines.next().unwrap_or("")) else { return false };
    let at = line_start(source.text, first).map_or(Mark::START, |byte| source.mark(byte));
    reader.error(at, format!("this is {format}, not a job file"), hint);
    true
}

/// Identifies a format by its first two lines. Returns its name and a hint for converting it to a job file.
fn detect_format(first: &str, second: &str) -> Option<(&'static str, &'static str)> {
    const JOB: &str = "job files are YAML; a minimal one has `name: ...` and `command: ...`";
    if first.starts_with("job ") && first.ends_with('{') && !first.contains(':') {
        return Some(("a Nomad job", JOB));
    }
    if let Some(section) = first.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        let (kind, _) = section.split_once(':').unwrap_or((section, ""));
        return match kind {
            "Unit" | "Service" | "Install" | "Timer" | "Socket" => Some((
                "a systemd unit",
                "set `name`, split `ExecStart` into `command` and `args`, and write `Environment` as `env`, \
                 `User` as `user` and `WorkingDirectory` as `workdir`; services are restarted by default",
            )),
            "program" | "supervisord" | "unix_http_server" | "inet_http_server" | "supervisorctl" => Some((
                "a supervisord file",
                "write each `[program:NAME]` as a job with `name: NAME`, split its `command` into `command` and `args`, \
                 and write `environment` as `env` and `directory` as `workdir`; separate jobs with `---`",
            )),
            _ => second.contains('=').then_some(("an INI or TOML file", JOB)),
        };
    }
    let (word, rest) = first.split_once(' ').unwrap_or((first, ""));
    // `FROM image:tag` contains a colon, but a YAML key needs a space after the colon.
    let is_docker = matches!(word, "FROM" | "ARG") && !rest.is_empty() && !format!("{rest} ").contains(": ");
    is_docker.then_some((
        "a Dockerfile",
        "build the image first, then refer to it in a job file with `name: ...` and `image: ...`",
    ))
}

/// Returns the byte offset of the first line that equals `line`, ignoring surrounding whitespace.
fn line_start(text: &str, line: &str) -> Option<usize> {
    let mut at = 0;
    for whole in text.split_inclusive('\n') {
        if whole.trim() == line {
            return Some(at + whole.len() - whole.trim_start().len());
        }
        at += whole.len();
    }
    None
}
