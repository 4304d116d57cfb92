//! Keeps the volumes and networks of each namespace from the jobs of other namespaces.

use std::collections::HashMap;

use proto::model::DEFAULT_NAMESPACE;

/// The label of a volume or network that lists the namespaces that may use it, separated by commas.
pub(super) const LABEL: &str = "minijob.namespace";

/// Returns the namespace of a job that is written as `NAMESPACE/JOB`.
pub(super) fn of(job: &str) -> &str {
    job.split_once('/').map_or(DEFAULT_NAMESPACE, |(namespace, _)| namespace)
}

pub(super) fn label(job: &str) -> (String, String) {
    (LABEL.to_owned(), of(job).to_owned())
}

/// Checks that a job may use an existing object. `kind` is `volume` or `network`. An object without the label
/// belongs to the default namespace and to those with `allow_root`.
pub(super) fn check(
    kind: &str,
    name: &str,
    labels: Option<&HashMap<String, String>>,
    job: &str,
    allow_root: bool,
) -> Result<(), String> {
    let own = of(job);
    match labels.and_then(|labels| labels.get(LABEL)) {
        Some(list) if list.split(',').any(|it| it == own) => Ok(()),
        Some(_) => Err(format!("{kind} {name} belongs to another namespace; choose another name")),
        None if own == DEFAULT_NAMESPACE || allow_root => Ok(()),
        None => Err(format!(
            "{kind} {name} was not created for namespace {own}; choose another name, or run the job in namespace \
             {DEFAULT_NAMESPACE}, or create the {kind} with `docker {kind} create --label {LABEL}={own}`"
        )),
    }
}
