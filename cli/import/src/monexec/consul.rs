//! Converts the `consul` section of a monexec file.

use std::time::Duration;

use jobspec::yaml::{Node, Reader, Value, did_you_mean, nearest, pairs, quote};
use proto::model::{Group, Job, OnDown, Service};
use proto::names::is_service_name;

use super::service::duration_value;
use super::{Note, key_text, labels, to_name};

const KEYS: [&str; 5] = ["url", "ttl", "timeout", "register", "permanent"];

/// A shorter TTL could expire between two renewals.
const MIN_TTL: Duration = Duration::from_secs(1);

/// The `consul` section. A setting is `None` if the file leaves it at monexec's default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsulSection {
    /// The address of the Consul agent.
    pub url: Option<String>,
    /// The TTL of the checks.
    pub ttl: Option<Duration>,
    /// How long a service may be critical before Consul removes it.
    pub timeout: Option<Duration>,
    /// The entries that name no service of this file. monexec merges all files, so they may name a service of
    /// another one.
    pub unmatched: Vec<ConsulEntry>,
}

/// An entry of `register` or `permanent`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsulEntry {
    line: u32,
    pub(super) label: String,
    on_down: OnDown,
}

impl ConsulSection {
    /// monexec's default for `url`.
    pub const DEFAULT_URL: &str = "http://localhost:8500";
    const DEFAULT_TTL: Duration = Duration::from_mins(2);
    const DEFAULT_TIMEOUT: Duration = Duration::from_mins(5);

    /// Adds the settings of another file, as monexec does.
    ///
    /// # Errors
    /// Returns the key that the two files set to different values.
    pub fn merge(&mut self, other: &Self) -> Result<(), &'static str> {
        fn merge<T: Clone + PartialEq>(own: &mut Option<T>, other: Option<&T>) -> bool {
            other.is_none_or(|other| *own.get_or_insert_with(|| other.clone()) == *other)
        }
        merge(&mut self.url, other.url.as_ref()).then_some(()).ok_or("url")?;
        merge(&mut self.ttl, other.ttl.as_ref()).then_some(()).ok_or("ttl")?;
        merge(&mut self.timeout, other.timeout.as_ref()).then_some(()).ok_or("timeout")
    }

    /// Returns the TTL and the timeout that monexec would send to Consul.
    #[must_use]
    pub fn expiry(&self) -> (Duration, Duration) {
        let (ttl, timeout) =
            (self.ttl.unwrap_or(Self::DEFAULT_TTL), self.timeout.unwrap_or(Self::DEFAULT_TIMEOUT));
        (ttl, if timeout < ttl { ttl * 2 } else { timeout }.max(Duration::from_secs(60)))
    }
}

impl ConsulEntry {
    /// Registers the service with this label in a job that was converted from another monexec file. Returns
    /// whether the job has such a service.
    pub fn add_to_job(&self, job: &mut Job) -> bool {
        let name = to_name(&self.label);
        let Some(group) = job.groups.get_mut(&name) else { return false };
        self.add_to_group(group, &name);
        true
    }

    /// Registers the only task of `group`, whose name is `task`.
    pub(super) fn add_to_group(&self, group: &mut Group, task: &str) {
        let name = if is_service_name(&self.label) { self.label.clone() } else { to_name(&self.label) };
        // As in monexec, `permanent` overrides `register`.
        let is_permanent = group.services.iter().any(|service| service.on_down == OnDown::Critical);
        let on_down = if is_permanent { OnDown::Critical } else { self.on_down };
        group.services = vec![Service { name: Some(name), on_down, ..Service::new(task) }];
    }

    /// Returns the note that applies as long as no service has this label.
    #[must_use]
    pub fn unmatched_note(&self) -> Note {
        let text = format!("`consul` entry {} is ignored: no service has that label", quote(&self.label));
        Note::new(self.line, text)
    }
}

/// Reads the section that begins at `line`. All of its entries are still unmatched.
pub(super) fn read(reader: &mut Reader<'_>, line: u32, node: &Node, notes: &mut Vec<Note>) -> ConsulSection {
    let mut section = ConsulSection::default();
    for (key, value) in pairs(reader, node, "consul", "write `consul: {register: [LABEL]}`") {
        match key_text(key) {
            _ if matches!(value.value, Value::Null) => {}
            "url" => {
                let url = reader.text(value, "url");
                section.url =
                    url.filter(|url| !["", ConsulSection::DEFAULT_URL].contains(url)).map(str::to_owned);
            }
            "ttl" => {
                let ttl = duration_value(reader, value, "ttl", MIN_TTL, notes);
                section.ttl = ttl.filter(|ttl| *ttl != ConsulSection::DEFAULT_TTL);
            }
            "timeout" => {
                let timeout = duration_value(reader, value, "timeout", Duration::ZERO, notes);
                section.timeout = timeout.filter(|timeout| *timeout != ConsulSection::DEFAULT_TIMEOUT);
            }
            list @ ("register" | "permanent") => {
                let on_down = if list == "permanent" { OnDown::Critical } else { OnDown::Remove };
                let entry = |(line, label)| ConsulEntry { line, label, on_down };
                section.unmatched.extend(labels(reader, value, list).into_iter().map(entry));
            }
            other => {
                let near = nearest(other, KEYS.into_iter());
                let hint = near.map_or_else(String::new, |word| format!("; {}", did_you_mean(word)));
                let text = format!("unknown `consul` key {} is ignored{hint}", quote(other));
                notes.push(Note::new(key.at.line, text));
            }
        }
    }
    for entry in section.unmatched.iter().filter(|entry| !is_service_name(&entry.label)) {
        let text = format!("{} is registered in Consul as `{}`", quote(&entry.label), to_name(&entry.label));
        notes.push(Note::new(entry.line, text));
    }
    if section != ConsulSection::default() {
        let text = "`consul` becomes `services`, without `url`, `ttl` and `timeout`: a job registers in the `registries` of agent.yml, or with `minijob supervise --consul`";
        notes.push(Note { in_cluster_only: true, ..Note::new(line, text) });
    }
    section
}
