//! `environment` and `env_file` of a service.

use std::collections::BTreeMap;

use jobspec::validate::{ENV_PER_TASK, TRAVELLING_FILE_BYTES, rules};
use jobspec::yaml::quote;

use super::super::literal;
use super::environment::{self, Environment};
use super::project::Project;
use super::value::{Node, Value};

/// Reads the variables of a service: its own win over those of its files, a later file over an earlier one. The files are read now.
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
            variables.extend(of_file(project, item, env));
        }
    }
    if let Some(own) = service.get("environment") {
        if !matches!(own.value, Value::Map(_)) {
            project.expected::<()>(own, "environment", "a mapping, or a list of `KEY=VALUE`", "");
        }
        for (key, value) in own.entries() {
            let text = match &value.value {
                // A name alone stands for what it is where the command runs; what is not set there is not set in the container.
                Value::Null => env.get(&key.text),
                _ => project.text(value, &key.text).map(str::to_owned),
            };
            match fits(&key.text) {
                Ok(()) => variables.extend(text.map(|text| (key.text.clone(), text))),
                Err(why) => project.note(key.at, format!("{} {why}, and is left out", quote(&key.text))),
            }
        }
    }
    if variables.len() > ENV_PER_TASK {
        let message = format!("{} variables, at most {}", variables.len(), ENV_PER_TASK);
        project.fault(service.at, message, "");
    }
    variables.into_iter().map(|(name, value)| (name, literal(&value))).collect()
}

fn of_file(project: &mut Project<'_>, item: &Node, env: &Environment) -> BTreeMap<String, String> {
    project.known_keys(item, "`env_file`", &["path", "required", "format"]);
    let node = item.get("path").unwrap_or(item);
    let Some(name) = project.text(node, "env_file").map(str::to_owned) else { return BTreeMap::new() };
    let is_needed = item.get("required").and_then(|node| project.flag(node, "required")).unwrap_or(true);
    let is_raw = item.get("format").and_then(Node::text) == Some("raw");
    let Some(path) = project.path(node.at, "env_file", &name) else { return BTreeMap::new() };
    let read = match project.read(&path, TRAVELLING_FILE_BYTES) {
        Ok(None) if !is_needed => return BTreeMap::new(),
        Ok(None) => {
            let hint = format!(
                "it is looked for at {}; one that may be missing is `{{path: {name}, required: false}}`",
                quote(&path.display().to_string())
            );
            project.fault(node.at, format!("there is no file {}", quote(&name)), hint);
            return BTreeMap::new();
        }
        Ok(Some(bytes)) if !project.carry(node.at, bytes.len()) => return BTreeMap::new(),
        Ok(Some(bytes)) => String::from_utf8(bytes).map_err(|_| "it is not UTF-8".to_owned()),
        Err(why) => Err(why),
    };
    match read
        .and_then(|text| if is_raw { environment::raw(&text) } else { environment::variables(&text, env) })
    {
        Ok(mut variables) => {
            let unfit: Vec<String> = variables.keys().filter(|name| fits(name).is_err()).cloned().collect();
            for bad in unfit {
                variables.remove(&bad);
                project.note(
                    node.at,
                    format!("{}: {} is set by minijob itself, and is left out", quote(&name), quote(&bad)),
                );
            }
            variables
        }
        Err(why) => {
            project.fault(node.at, format!("{}: {why}", quote(&name)), "");
            BTreeMap::new()
        }
    }
}

fn fits(name: &str) -> Result<(), &'static str> {
    match name {
        _ if !rules::is_key(name) => Err("is no name of a variable"),
        _ if rules::is_fact(name) => Err("is set by minijob itself"),
        _ => Ok(()),
    }
}
