//! `environment` and `env_file` of a service.

use std::collections::BTreeMap;

use jobspec::validate::{EMBEDDED_FILE_BYTES, ENV_PER_TASK, rules};
use jobspec::yaml::quote;

use super::super::escape_interpolation;
use super::environment::{self, Environment};
use super::project::Project;
use super::value::{Node, Value};

/// Reads the environment of a service. `environment` overrides `env_file`, and later files override earlier
/// ones. The files are read during the conversion.
pub(super) fn variables(
    project: &mut Project<'_>,
    service: &Node,
    env: &Environment,
) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    if let Some(files) = service.get("env_file") {
        let Value::List(items) = &files.value else {
            return project.expected(files, "env_file", "a file, or a list of files", "").unwrap_or_default();
        };
        for item in items {
            variables.extend(read_env_file(project, item, env));
        }
    }
    if let Some(inline) = service.get("environment") {
        if !matches!(inline.value, Value::Map(_)) {
            project.expected::<()>(inline, "environment", "a mapping, or a list of `KEY=VALUE`", "");
        }
        for (key, value) in inline.entries() {
            let text = match &value.value {
                // A name without a value takes the value from the CLI's environment, or stays unset.
                Value::Null => env.get(&key.text),
                _ => project.text(value, &key.text).map(str::to_owned),
            };
            match check_name(&key.text) {
                Ok(()) => variables.extend(text.map(|text| (key.text.clone(), text))),
                Err(reason) => project.note(key.at, format!("{} {reason} and is ignored", quote(&key.text))),
            }
        }
    }
    if variables.len() > ENV_PER_TASK {
        let message = format!("{} variables, at most {}", variables.len(), ENV_PER_TASK);
        project.error(service.at, message, "");
    }
    variables.into_iter().map(|(name, value)| (name, escape_interpolation(&value))).collect()
}

fn read_env_file(project: &mut Project<'_>, item: &Node, env: &Environment) -> BTreeMap<String, String> {
    project.check_keys(item, "`env_file`", &["path", "required", "format"]);
    let node = item.get("path").unwrap_or(item);
    let Some(name) = project.text(node, "env_file").map(str::to_owned) else { return BTreeMap::new() };
    let is_required = item.get("required").and_then(|node| project.flag(node, "required")).unwrap_or(true);
    let is_raw = item.get("format").and_then(Node::text) == Some("raw");
    let Some(path) = project.path(node.at, "env_file", &name) else { return BTreeMap::new() };
    let read = match project.read(&path, EMBEDDED_FILE_BYTES) {
        Ok(None) if !is_required => return BTreeMap::new(),
        Ok(None) => {
            let hint = format!(
                "expected it at {}; use `{{path: {name}, required: false}}` if the file is optional",
                quote(&path.display().to_string())
            );
            project.error(node.at, format!("file {} not found", quote(&name)), hint);
            return BTreeMap::new();
        }
        Ok(Some(bytes)) if !project.count_embedded(node.at, bytes.len()) => return BTreeMap::new(),
        Ok(Some(bytes)) => String::from_utf8(bytes).map_err(|_| "not valid UTF-8".to_owned()),
        Err(reason) => Err(reason),
    };
    match read.and_then(|text| {
        if is_raw { environment::parse_raw_env_file(&text) } else { environment::parse_env_file(&text, env) }
    }) {
        Ok(mut variables) => {
            let invalid_names: Vec<String> =
                variables.keys().filter(|name| check_name(name).is_err()).cloned().collect();
            for variable in invalid_names {
                variables.remove(&variable);
                project.note(
                    node.at,
                    format!("{}: {} is set by minijob itself and is ignored", quote(&name), quote(&variable)),
                );
            }
            variables
        }
        Err(reason) => {
            project.error(node.at, format!("{}: {reason}", quote(&name)), "");
            BTreeMap::new()
        }
    }
}

fn check_name(name: &str) -> Result<(), &'static str> {
    match name {
        _ if !rules::is_key(name) => Err("is not a valid variable name"),
        _ if rules::is_reserved_env(name) => Err("is set by minijob itself"),
        _ => Ok(()),
    }
}
