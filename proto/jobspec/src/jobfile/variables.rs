//! The `variables` section and `${var.NAME}` substitution.
//!
//! Values are substituted into scalars after the YAML is parsed, so a value can never change the structure of
//! the file.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::emit::in_flow;
use super::keys::Shape::{Bool, Text};
use super::keys::{Level, keys};
use super::table::Table;
use crate::validate::rules::{KEY_RULE, is_key};
use crate::yaml::{Node, Reader, VAR_PREFIX, Value, YAML_TEXT_BYTES, did_you_mean, pairs, quote};

keys!(VARIABLE_KEYS: Level::Variable => () {
    default(manual): Text, "The value to use if none is given";
    required(manual): Bool, "Whether a value must be given; excludes `default`";
});

const VARIABLES_PER_JOB: usize = 100;

struct Variable<'n> {
    key: &'n Node,
    /// `None` if no value was given and there is no default.
    value: Option<String>,
    used: bool,
}

/// Returns the job's tree with variables substituted, or `None` if it has no references. Reports unset,
/// undeclared and unused variables.
pub(super) fn substitute(reader: &mut Reader<'_>, job: &Node) -> Option<Node> {
    let Value::Map(entries) = &job.value else { return None };
    let is_variables = |key: &Node| key.as_text() == Some("variables");
    let variables = job.entry("variables").map(|(_, node)| declarations(reader, node)).unwrap_or_default();
    let mut substitution = Substitution { variables };
    let filled = job.has_variables.then(|| {
        let parts = entries.iter().map(|(key, value)| {
            substitution.check_key(reader, key);
            let value = if is_variables(key) { Rc::clone(value) } else { substitution.node(reader, value) };
            (Rc::clone(key), value)
        });
        job.with_value(Value::Map(parts.collect()))
    });
    for (name, variable) in substitution.variables.iter().filter(|(_, variable)| !variable.used) {
        let hint = format!("use it as `${{var.{name}}}`, or remove it");
        reader.missing(variable.key.at, format!("the variable {} is not used", quote(name)), hint);
    }
    filled
}

fn declarations<'n>(reader: &mut Reader<'_>, node: &'n Node) -> BTreeMap<String, Variable<'n>> {
    let hint = "for example `variables: {tag: {default: \"1.4\"}, replicas: {required: true}}`";
    let entries = pairs(reader, node, "variables", hint);
    if !reader.check_count(node.at, "variables in a job", entries.len(), VARIABLES_PER_JOB, "") {
        return BTreeMap::new();
    }
    let mut variables = BTreeMap::new();
    for (key, node) in entries {
        let Some(name) = reader.text(key, "variables") else { continue };
        if !is_key(name) {
            reader.error(key.at, format!("{} is not a valid variable name", quote(name)), KEY_RULE);
            continue;
        }
        reader.declared.insert(name.to_owned());
        let value = value(reader, key, name, node);
        variables.insert(name.to_owned(), Variable { key, value, used: false });
    }
    variables
}

/// Returns a variable's value: the one that was given, or else its default.
fn value(reader: &mut Reader<'_>, key: &Node, name: &str, node: &Node) -> Option<String> {
    let given = reader.inputs.variables.get(name).cloned();
    if let Value::Text { text, .. } = &node.value {
        let hint = format!("write `{name}: {{default: {}}}`", in_flow(text));
        reader.expected::<()>(node, name, "a mapping", &hint);
        return Some(text.clone());
    }
    let before = reader.error_count();
    let table = Table::read(reader, node, &[Level::Variable], name);
    let default = table.get("default").and_then(|node| reader.text(node, "default"));
    let required = table.flag(reader, "required");
    if required && default.is_some() {
        let message = format!("{} has a default and is required", quote(name));
        reader.error(table.key_at("required"), message, "remove either `default` or `required`");
    }
    if given.is_none() && default.is_none() && reader.error_count() == before {
        let hint = format!("pass `--var {name}=VALUE`, or add `{name}: VALUE` to a `--var-file`");
        let message = match required {
            true => format!("the required variable {} is not set", quote(name)),
            false => format!("the variable {} is not set and has no `default`", quote(name)),
        };
        reader.error(key.at, message, hint);
    }
    given.or_else(|| default.map(str::to_owned))
}

struct Substitution<'n> {
    variables: BTreeMap<String, Variable<'n>>,
}

impl Substitution<'_> {
    /// Returns a node with its variables substituted. Recursion is bounded by the maximum depth of the tree.
    fn node(&mut self, reader: &mut Reader<'_>, node: &Rc<Node>) -> Rc<Node> {
        if !node.has_variables {
            return Rc::clone(node);
        }
        let value = match &node.value {
            Value::Null => Value::Null,
            Value::Text { text, quoted } => self.text(reader, node, text, *quoted),
            Value::List(items) => Value::List(items.iter().map(|item| self.node(reader, item)).collect()),
            Value::Map(pairs) => {
                let pair = |(key, value): &(Rc<Node>, Rc<Node>)| {
                    self.check_key(reader, key);
                    (Rc::clone(key), self.node(reader, value))
                };
                Value::Map(pairs.iter().map(pair).collect())
            }
        };
        Rc::new(node.with_value(value))
    }

    /// Rejects a variable in a key, where it could change the structure of the job unnoticed.
    fn check_key(&self, reader: &mut Reader<'_>, key: &Node) {
        if key.as_text().is_some_and(|text| reference_offsets(text).next().is_some()) {
            let hint = "use variables only in values";
            reader.error_within(key, VAR_PREFIX, "variables are not allowed in keys", hint);
            reader.mute(key);
        }
    }

    fn text(&mut self, reader: &mut Reader<'_>, node: &Node, text: &str, quoted: bool) -> Value {
        let budget = YAML_TEXT_BYTES.saturating_sub(reader.substituted_bytes);
        let (mut filled, mut done, mut is_complete) = (String::new(), 0, true);
        // Finding the position of an error takes linear time, so each name is reported once.
        let mut unresolved = BTreeSet::new();
        for at in reference_offsets(text) {
            // This reference is nested in the previous one, which was already reported.
            let Some(before) = text.get(done..at) else { continue };
            filled.push_str(before);
            let after = &text[at + VAR_PREFIX.len()..];
            let Some((name, _)) = after.split_once('}') else {
                let hint = "close it with `}`, or write `$${` for a literal `${`";
                reader.error_within(node, VAR_PREFIX, "`${` is never closed", hint);
                (done, is_complete) = (at, false);
                break;
            };
            done = at + VAR_PREFIX.len() + name.len() + 1;
            if unresolved.contains(name) {
                continue;
            }
            match self.look_up(reader, node, name) {
                Some(value) if filled.len() + value.len() <= budget => filled.push_str(value),
                Some(_) => {
                    let message = format!("variable substitution produces more than {YAML_TEXT_BYTES} bytes");
                    reader.error(node.at, message, "use shorter values");
                    is_complete = false;
                    break;
                }
                None => {
                    unresolved.insert(name);
                    is_complete = false;
                }
            }
        }
        if done == 0 && is_complete {
            return Value::Text { text: text.to_owned(), quoted };
        }
        filled.push_str(&text[done..]);
        reader.substituted_bytes += filled.len();
        let literals = text.matches(VAR_PREFIX).count() - reference_offsets(text).count();
        if is_complete && filled.matches(VAR_PREFIX).count() != literals {
            let message = format!("the value still contains {} after substitution", quote(VAR_PREFIX));
            reader.error(node.at, message, "variables cannot reference other variables");
            is_complete = false;
        }
        if !is_complete {
            reader.mute(node);
        }
        // Mark the result as unquoted so that it can be read as a number, even if YAML required quotes around
        // `${}`.
        Value::Text { text: filled, quoted: false }
    }

    fn look_up(&mut self, reader: &mut Reader<'_>, node: &Node, name: &str) -> Option<&str> {
        if self.variables.contains_key(name) {
            let variable = self.variables.get_mut(name)?;
            variable.used = true;
            return variable.value.as_deref();
        }
        let written = format!("${{var.{name}}}");
        let near = reader.nearest(name, self.variables.keys().map(String::as_str));
        let hint = match near {
            Some(near) => did_you_mean(&format!("${{var.{near}}}")),
            None if is_key(name) => format!(
                "declare it: `variables: {{{name}: {{default: VALUE}}}}`; to keep it as literal text, write `${written}`"
            ),
            None => format!("to keep it as literal text, write `${written}`"),
        };
        let message = format!("{} refers to an undeclared variable", quote(&written));
        reader.error_within(node, &written, message, hint);
        None
    }
}

/// Returns the offsets of all `${var.` that are not escaped by a preceding `$`.
fn reference_offsets(text: &str) -> impl Iterator<Item = usize> {
    text.match_indices(VAR_PREFIX).map(|(at, _)| at).filter(|at| !text[..*at].ends_with('$'))
}

/// Replaces `$${var.` with `${var.`, for strings that are not interpolated later.
pub(super) fn unescape(text: &str) -> String {
    text.replace(&format!("${VAR_PREFIX}"), VAR_PREFIX)
}

/// Replaces `${var.` with `$${var.`.
pub(super) fn escape(text: &str) -> String {
    text.replace(VAR_PREFIX, &format!("${VAR_PREFIX}"))
}
