//! Reads `.env` and the files that replace it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use jobspec::validate::EMBEDDED_FILE_BYTES;
use jobspec::yaml::quote;

use super::environment::{Environment, add_env_file};
use super::options::EnvFile;
use super::project::Project;
use super::value::Span;

/// Returns `env` with the variables of the project's environment files as a fallback layer.
pub(super) fn for_project(project: &mut Project<'_>, env: &Environment) -> Environment {
    let (options, mut variables) = (project.options, BTreeMap::new());
    let is_true = |text: String| matches!(text.to_lowercase().as_str(), "1" | "t" | "true");
    let has_default =
        options.env_files.is_empty() && !env.get("COMPOSE_DISABLE_ENV_FILE").is_some_and(is_true);
    if has_default && !project.is_stack() {
        // For standard input, Compose reads the file in the working directory.
        let path = project.given.base.map_or_else(|| ".env".into(), |base| base.join(".env"));
        return read(project, &[(Project::start(), path)], env, false);
    }
    for EnvFile { name, text } in &options.env_files {
        if let Err(reason) = add_env_file(text, env, &mut variables) {
            project.error(Project::start(), format!("{}: {reason}", quote(name)), "");
        }
    }
    env.with_fallback(variables)
}

/// Returns `env` with the variables of these files as a fallback layer. Later files take precedence. A missing
/// file is an error only if it is required.
pub(super) fn read(
    project: &mut Project<'_>,
    files: &[(Span, PathBuf)],
    env: &Environment,
    is_required: bool,
) -> Environment {
    let mut variables = BTreeMap::new();
    for (at, path) in files {
        let result = match project.read_text(path, EMBEDDED_FILE_BYTES) {
            Ok(None) if !is_required => Ok(()),
            Ok(None) => Err("no such file".to_owned()),
            Err(_) if !is_required && project.given.files.is_none() => Ok(()),
            Err(reason) => Err(reason),
            Ok(Some(text)) => add_env_file(&text, env, &mut variables),
        };
        if let Err(reason) = result {
            project.error(*at, format!("{}: {reason}", quote(&project.display_path(path))), "");
        }
    }
    env.with_fallback(variables)
}
