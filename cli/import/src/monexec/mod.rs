//! Converts configuration files of monexec (github.com/reddec/monexec), a single-host process supervisor.
//!
//! A file becomes one job with one group per service, because each service has its own restart policy.
//! monexec's defaults are kept: unlimited restarts with a constant 6 s delay, SIGINT with a 3 s stop timeout,
//! and environment files that override inline variables.

mod alerts;
mod consul;
mod environment;
mod service;

use std::collections::BTreeMap;
use std::path::Path;

pub use alerts::Notifications;
pub use consul::{ConsulEntry, ConsulSection};
use jobspec::validate::GROUPS_PER_JOB;
use jobspec::yaml::{self, Inputs, Mark, Node, Reader, Value, did_you_mean, nearest, pairs, quote};
use proto::ids::{DEFAULT_NAMESPACE, JobKey};
use proto::model::{Job, JobType};
use service::Service;

use super::{Format, Imported, Note, round_trip};
use crate::normalize::free_name;

const NOTIFICATIONS_NOTE: &str =
    "convert it with `minijob convert --alerts FILE` and apply the result with `minijob alert apply`";

/// The top-level sections, each with the text of its note if it is not converted.
const SECTIONS: [(&str, &str); 5] = [
    ("consul", ""),
    ("telegram", NOTIFICATIONS_NOTE),
    ("email", NOTIFICATIONS_NOTE),
    ("http", NOTIFICATIONS_NOTE),
    ("rest", "minijob serves its own HTTP API on the server's port"),
];

/// Returns the key that identifies a monexec file and its position. A monexec file has a `services` list of
/// programs, or it has only monexec sections, because monexec allows them in separate files.
pub(super) fn marker(root: &Node) -> Option<(Mark, &'static str)> {
    let is_program = |node: &Node| ["command", "label"].into_iter().any(|key| node.entry(key).is_some());
    if let Some((key, Node { value: Value::List(services), .. })) = root.entry("services") {
        return services.iter().any(|node| is_program(node)).then_some((key.at, "services"));
    }
    let Value::Map(entries) = &root.value else { return None };
    let section = |key: &Node| SECTIONS.iter().map(|(name, _)| *name).find(|name| *name == key_text(key));
    let all = entries.iter().all(|(key, _)| section(key).is_some() || key_text(key) == "critical");
    entries.iter().find_map(|(key, _)| Some((key.at, section(key)?))).filter(|_| all)
}

/// Converts a monexec file to one job. The job is named after the file, or after its service if there is only
/// one. A file without services yields no job.
///
/// Relative paths are resolved against the service's `workdir`, which defaults to `given.base`, the directory
/// of the file. Environment files are read during the conversion. `given.variables` is unused, because
/// monexec has no interpolation.
///
/// A setting is an error if monexec would reject it or if a job cannot express it.
#[must_use]
pub fn convert(file: &str, text: &str, given: &Inputs<'_>) -> Imported {
    let (mut notes, mut consul) = (Vec::new(), None);
    let jobs = yaml::read_with(file, text, given, &[], |reader, root| {
        let Some(root) = root else {
            no_services(reader, Mark::START);
            return Vec::new();
        };
        let mut parts = read_sections(reader, root, &mut notes);
        let job = job(reader, root, file, &mut parts, &mut notes);
        consul = parts.consul;
        job.into_iter().collect()
    });
    notes.extend(consul.iter().flat_map(|consul| &consul.unmatched).map(ConsulEntry::unmatched_note));
    // The sort is stable, because a note may depend on an earlier one for the same line.
    notes.sort_by_key(|note| note.line);
    Imported { consul, ..Imported::new(Format::Monexec, jobs, notes) }
}

fn no_services(reader: &mut Reader<'_>, at: Mark) {
    reader.missing(at, "the file has no `services`", "list programs: `services: [{command: ...}]`");
}

/// The top-level contents of a monexec file.
#[derive(Default)]
struct Sections {
    services: Vec<Service>,
    critical: Vec<(u32, String)>,
    consul: Option<ConsulSection>,
    has_section: bool,
}

fn job(
    reader: &mut Reader<'_>,
    root: &Node,
    file: &str,
    parts: &mut Sections,
    notes: &mut Vec<Note>,
) -> Option<Job> {
    if parts.services.is_empty() {
        if reader.error_count() == 0 && !parts.has_section && parts.consul.is_none() {
            no_services(reader, root.at);
        }
        notes.extend(parts.critical.iter().map(|(line, label)| unknown_label(*line, label)));
        return None;
    }
    mark_critical(parts, notes);
    let is_single = parts.services.len() == 1;
    let mut groups = BTreeMap::new();
    let mut positions: BTreeMap<String, Mark> = BTreeMap::new();
    let entries = parts.consul.as_ref().map(|consul| consul.unmatched.clone()).unwrap_or_default();
    for service in std::mem::take(&mut parts.services) {
        let name = free_name(to_name(&service.label), |name| positions.contains_key(name));
        if service.has_label && name != service.label {
            let text = format!("the label {} becomes the name `{name}`", quote(&service.label));
            notes.push(Note::new(service.at.line, text));
        }
        positions.insert(name.clone(), service.at);
        let label = service.label.clone();
        let mut group = service.into_group(name.clone());
        for entry in entries.iter().filter(|entry| entry.label == label) {
            entry.add_to_group(&mut group, &name);
        }
        if let Some(consul) = &mut parts.consul {
            consul.unmatched.retain(|entry| entry.label != label);
        }
        groups.insert(name, group);
    }
    let stem =
        Path::new(file).file_stem().map_or_else(String::new, |stem| stem.to_string_lossy().into_owned());
    let name = match groups.keys().next() {
        Some(only) if is_single => only.clone(),
        _ => to_name(&stem),
    };
    let job = Job::new(JobKey::new(DEFAULT_NAMESPACE, name), JobType::Service, groups);
    if reader.error_count() == 0 {
        for error in round_trip::check(&job) {
            let at = error.group.and_then(|group| positions.get(&group).copied()).unwrap_or(root.at);
            reader.error(at, error.message, error.hint);
        }
    }
    Some(job)
}

fn read_sections(reader: &mut Reader<'_>, root: &Node, notes: &mut Vec<Note>) -> Sections {
    let mut parts = Sections::default();
    for (key, value) in pairs(reader, root, "the file", "a monexec file begins with `services:`") {
        match key_text(key) {
            _ if matches!(value.value, Value::Null) => {}
            "services" => parts.services = read_services(reader, value, notes),
            "critical" => parts.critical = labels(reader, value, "critical"),
            "consul" => parts.consul = Some(consul::read(reader, key.at.line, value, notes)),
            other => {
                parts.has_section |= SECTIONS.iter().any(|(section, _)| *section == other);
                notes.push(section_note(key, other));
            }
        }
    }
    parts
}

fn read_services(reader: &mut Reader<'_>, node: &Node, notes: &mut Vec<Note>) -> Vec<Service> {
    let Value::List(items) = &node.value else {
        let hint = "write each as an entry: `- command: ...`";
        return reader.expected(node, "services", "a list of services", hint).unwrap_or_default();
    };
    if items.len() > GROUPS_PER_JOB {
        let message = format!("{} services, but a file may have at most {}", items.len(), GROUPS_PER_JOB);
        reader.error(node.at, message, "split the file");
        return Vec::new();
    }
    items.iter().map(|item| service::service(reader, item, notes)).collect()
}

fn labels(reader: &mut Reader<'_>, node: &Node, key: &str) -> Vec<(u32, String)> {
    let Value::List(items) = &node.value else {
        return reader.expected(node, key, "a list of labels", "").unwrap_or_default();
    };
    items.iter().filter_map(|item| Some((item.at.line, reader.text(item, key)?.to_owned()))).collect()
}

fn mark_critical(parts: &mut Sections, notes: &mut Vec<Note>) {
    let several = parts.services.len() > 1;
    for (line, label) in std::mem::take(&mut parts.critical) {
        let (mut known, mut can_end) = (false, false);
        for service in parts.services.iter_mut().filter(|service| service.label == label) {
            service.task.critical = true;
            known = true;
            can_end |= service.restart.attempts.is_some();
        }
        if !known {
            notes.push(unknown_label(line, &label));
        } else if several && can_end {
            let text = format!(
                "when {} exhausts its restart attempts, `minijob supervise` stops all services; in a cluster, the other services keep running",
                quote(&label)
            );
            notes.push(Note { in_cluster_only: true, ..Note::new(line, text) });
        }
    }
}

fn unknown_label(line: u32, label: &str) -> Note {
    let text =
        format!("`critical` entry {} is ignored: no service in this file has that label", quote(label));
    Note::new(line, text)
}

fn section_note(key: &Node, name: &str) -> Note {
    let known = SECTIONS.iter().find(|(section, _)| *section == name);
    let text = match known.copied() {
        Some((_, NOTIFICATIONS_NOTE)) => {
            let text = format!("`{name}` is ignored in a cluster: {NOTIFICATIONS_NOTE}");
            return Note { in_cluster_only: true, ..Note::new(key.at.line, text) };
        }
        Some((_, advice)) => format!("`{name}` is ignored: {advice}"),
        None => {
            let words = SECTIONS.iter().map(|(section, _)| *section).chain(["services", "critical"]);
            let hint =
                nearest(name, words).map_or_else(String::new, |word| format!("; {}", did_you_mean(word)));
            format!("unknown section {} is ignored{hint}", quote(name))
        }
    };
    Note::new(key.at.line, text)
}

/// Converts a label to a valid name, or to `monexec` if it has no usable characters.
fn to_name(label: &str) -> String {
    let name = proto::names::suggest_name(label);
    if name.is_empty() { "monexec".to_owned() } else { name }
}

fn key_text(node: &Node) -> &str {
    node.as_text().unwrap_or_default()
}

#[cfg(test)]
mod tests;
