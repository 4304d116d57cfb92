//! Rules for `secrets` and `sensitive_env`.

use std::collections::BTreeSet;

use proto::model::{FileOwner, SecretRef, Task};

use super::report::{Path, Report};
use super::{SECRETS_PER_TASK, rules};
use crate::yaml::quote;

pub(super) fn check(report: &mut Report, at: Path<'_>, task: &Task) {
    if let Some(name) = task.sensitive_env.iter().find(|name| !task.env.contains_key(*name)) {
        report.add(at.key("sensitive_env"), format!("{} is not a variable of `env`", quote(name)));
    }
    let mut variables: BTreeSet<String> = task.env.keys().cloned().collect();
    let files = task.files.iter().map(|file| &file.to).chain(task.templates.iter().flat_map(|file| &file.to));
    let files = files.chain(task.artifacts.iter().map(|artifact| &artifact.to));
    let mut paths: Vec<String> = files.chain(task.mounts.iter().map(|mount| &mount.to)).cloned().collect();
    report.list(at.key("secrets"), &task.secrets, SECRETS_PER_TASK, |report, at, secret| {
        report.secret_name(at.key("name"), &secret.name);
        if secret.env.is_none() && secret.file.is_none() {
            let message = format!("the secret {} has neither `env` nor `file`", quote(&secret.name));
            report.add(at.key("name"), message).hint("set one of them, or both");
        }
        if let Some(name) = &secret.env {
            let problem = match name {
                _ if !rules::is_key(name) => Some("is not a valid variable name"),
                _ if rules::is_reserved_env(name) => Some("is reserved by minijob"),
                _ if !variables.insert(name.clone()) => {
                    Some("is already set by `env`, `env_files` or `secrets`")
                }
                _ => None,
            };
            if let Some(problem) = problem {
                report.add(at.key("env"), format!("{} {problem}", quote(name)));
            }
        }
        check_file(report, at.key("file"), secret, task.container().is_some(), &mut paths);
        check_permissions(report, at, secret, task);
    });
}

pub(super) fn check_owner(report: &mut Report, at: Path<'_>, owner: Option<FileOwner>, task: &Task) {
    let Some(owner) = owner else { return };

    if task.container().is_none() {
        let hint = "remove it; the files of a process belong to its `user`";
        report.add(at, "`owner` applies only to a container").hint(hint).at_key();
    } else if owner.uid.max(owner.gid) > FileOwner::MAX_ID {
        report.expected(at, &owner.to_string(), &format!("IDs up to {}", FileOwner::MAX_ID));
    }
}

fn check_permissions(report: &mut Report, at: Path<'_>, secret: &SecretRef, task: &Task) {
    check_owner(report, at.key("owner"), secret.owner, task);

    if let Some(mode) = secret.mode {
        report.mode(at.key("mode"), mode);
        if task.container().is_none() {
            let hint = "remove it; only the `user` of a process can read its secrets";
            report.add(at.key("mode"), "`mode` applies only to a container").hint(hint).at_key();
        }
    }

    if secret.file.is_none() && (secret.mode.is_some() || secret.owner.is_some()) {
        let message = "`mode` and `owner` have no effect without `file`";
        report.add(at.key("name"), message).hint("add `file`, or remove them");
    }
}

/// `paths` holds the destinations of the task's other files, and receives this one.
fn check_file(
    report: &mut Report,
    at: Path<'_>,
    secret: &SecretRef,
    is_container: bool,
    paths: &mut Vec<String>,
) {
    let Some(file) = &secret.file else { return };
    if file.contains('/') && !(is_container && file.starts_with('/')) {
        let hint = "only a container can have a secret at an absolute path";
        report.expected(at, file, "a file name without `/`").hint(hint);
    } else if report.path(at, file, rules::in_container) {
        let path = secret.container_path().filter(|_| is_container).unwrap_or_else(|| file.clone());
        if paths.iter().any(|other| std::path::Path::new(other).starts_with(&path)) {
            report.add(at, format!("{} is already used by another file or mount", quote(&path)));
        }
        paths.push(path);
    }
}
