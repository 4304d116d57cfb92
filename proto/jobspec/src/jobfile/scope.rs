//! Validates the `${...}` references of a task when the job is submitted.

use std::collections::BTreeMap;

use proto::model::{Job, Port};

use crate::interpolate::{Part, parts};
use crate::validate::rules::{is_key, is_reserved_env, is_run_variable, parameter_variable};
use crate::yaml::{Node, Reader, did_you_mean, nearest, quote};

/// The job, without its groups, and the group's ports, which a task can reference.
pub(super) struct Scope<'s> {
    pub job: &'s Job,
    pub ports: &'s BTreeMap<String, Port>,
}

/// The variables that `${env.NAME}` can reference in one setting.
pub(super) struct EnvScope<'e> {
    /// The task's `env`. `None` within `env` itself, whose entries cannot reference each other.
    pub task: Option<&'e BTreeMap<String, String>>,
    /// Variables from embedded environment files. Set where they are substituted at parse time.
    pub files: Option<&'e BTreeMap<String, String>>,
    /// Whether `on_node` environment files may define more variables.
    pub on_node: bool,
}

impl EnvScope<'_> {
    /// Variables that a task inherits from the agent's environment.
    const INHERITED: [&'static str; 4] = ["PATH", "HOME", "LANG", "TZ"];

    fn contains(&self, name: &str) -> bool {
        let is_defined = self.task.into_iter().chain(self.files).any(|all| all.contains_key(name));
        let is_built_in = Self::INHERITED.contains(&name) || is_reserved_env(name);
        is_built_in || is_defined || (self.on_node && is_key(name))
    }

    /// Substitutes variables from embedded environment files. This must happen at parse time, because they
    /// are merged into `env`, whose entries cannot reference each other.
    pub fn substitute_file_vars(&self, text: &str) -> String {
        let Some(files) = self.files.filter(|files| !files.is_empty()) else { return text.to_owned() };
        let mut filled = String::with_capacity(text.len());
        let mut rest = text;
        for part in parts(text) {
            // Compute the length in the source, because `parts` drops the first `$` of `$${`.
            let length = match part {
                Part::Text("${") => 3,
                Part::Text(plain) => plain.len(),
                Part::Name(name) => name.len() + 3,
                Part::Unclosed(name) => name.len() + 2,
            };
            let (written, after) = rest.split_at(length);
            rest = after;
            let value = match part {
                Part::Name(name) => name.strip_prefix("env.").and_then(|name| files.get(name)),
                _ => None,
            };
            match value {
                Some(value) => filled.push_str(&value.replace("${", "$${")),
                None => filled.push_str(written),
            }
        }
        filled
    }

    fn hint(&self, member: &str) -> String {
        let names = self.task.into_iter().chain(self.files).flat_map(BTreeMap::keys).map(String::as_str);
        match nearest(member, names.chain(Self::INHERITED)) {
            Some(near) => did_you_mean(&format!("${{env.{near}}}")),
            None if self.task.is_none() => {
                "`env` can use PATH, HOME, LANG, TZ, MINIJOB_* and variables from `env_files`".to_owned()
            }
            None => {
                "a task can use PATH, HOME, LANG, TZ, MINIJOB_* and variables from its `env` and `env_files`"
                    .to_owned()
            }
        }
    }
}

const BUILT_IN_NAMES: [&str; 9] = [
    "job.name",
    "job.namespace",
    "group.name",
    "task.name",
    "alloc.id",
    "alloc.index",
    "alloc.number",
    "node.name",
    "node.address",
];

impl Scope<'_> {
    /// Reports an error for every `${...}` in `text` that cannot be resolved.
    pub fn check(&self, reader: &mut Reader<'_>, node: &Node, text: &str, env: &EnvScope<'_>) {
        for part in parts(text) {
            match part {
                _ if reader.is_full() || reader.is_muted(node.at) => return,
                Part::Text(_) => {}
                Part::Unclosed(_) => {
                    let hint = "close it with `}`, or write `$${` for a literal `${`";
                    reader.error_within(node, "${", "`${` is never closed", hint);
                }
                Part::Name(name) => self.check_name(reader, node, name, env),
            }
        }
    }

    fn check_name(&self, reader: &mut Reader<'_>, node: &Node, name: &str, env: &EnvScope<'_>) {
        let written = format!("${{{name}}}");
        let (family, member) = name.split_once('.').unwrap_or((name, ""));
        let (message, hint) = match family {
            _ if BUILT_IN_NAMES.contains(&name) => return,
            "port" | "addr" if self.ports.contains_key(member) => return,
            "meta" if self.job.meta.contains_key(member) => return,
            "port" | "addr" => {
                let known = self.ports.keys().map(String::as_str);
                let hint = member_hint(family, member, known, "the group has no `ports`");
                (format!("{} refers to an undefined port", quote(&written)), hint)
            }
            "meta" => {
                let known = self.job.meta.keys().map(String::as_str);
                let hint = member_hint(family, member, known, "the job has no `meta`");
                (format!("{} refers to an undefined `meta` key", quote(&written)), hint)
            }
            "env" if is_run_variable(member) => {
                let parameters =
                    self.job.parameters.iter().flatten().map(|(name, _)| parameter_variable(name));
                let common = ["MINIJOB_RUN_ID", "MINIJOB_SCHEDULED_AT"].map(str::to_owned);
                let known: Vec<String> =
                    parameters.take(100).chain(common).filter(|_| self.job.has_runs()).collect();
                if known.iter().any(|name| name == member) {
                    return;
                }
                let known = known.iter().map(String::as_str);
                let hint = member_hint(family, member, known, "the job has no `schedule` or `parameters`");
                (format!("{} refers to an undefined environment variable", quote(&written)), hint)
            }
            "env" if env.contains(member) => return,
            "env" => {
                (format!("{} refers to an undefined environment variable", quote(&written)), env.hint(member))
            }
            // Node attributes are only known on the node.
            "attr" if is_key(member) => return,
            _ if name.starts_with(char::is_uppercase)
                && !name.contains(['.', ':'])
                && !name.starts_with("MINIJOB_") =>
            {
                let hint = format!(
                    "for a secret, run `minijob secret import .env` and write `secrets: [{name}]`, which sets the variable; \
                     to keep it as literal text, write `${written}`"
                );
                (format!("unknown variable {}", quote(&written)), hint)
            }
            _ => {
                let near = nearest(name, BUILT_IN_NAMES.into_iter()).map(|word| format!("${{{word}}}"));
                let literal = || format!("to keep it as literal text, write `${written}`");
                let hint = near.map_or_else(literal, |word| did_you_mean(&word));
                (format!("unknown variable {}", quote(&written)), hint)
            }
        };
        reader.error_within(node, &written, message, hint);
    }
}

fn member_hint<'k>(
    family: &str,
    member: &str,
    known: impl Iterator<Item = &'k str> + Clone,
    if_empty: &str,
) -> String {
    if let Some(near) = nearest(member, known.clone()) {
        return did_you_mean(&format!("${{{family}.{near}}}"));
    }
    let all: Vec<String> = known.take(10).map(|name| format!("`${{{family}.{name}}}`")).collect();
    if all.is_empty() { if_empty.to_owned() } else { format!("available: {}", all.join(", ")) }
}
