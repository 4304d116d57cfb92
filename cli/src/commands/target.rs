//! Resolves a command-line argument to a job, a service of a job, or an allocation.

use proto::error::{Error, Kind};
use proto::ids::{ID_LEN, JobKey};
use proto::view::{AllocRole, AllocView, JobStatus};

use crate::api_client::Servers;
use crate::api_client::read::{self, Document};
use crate::global::Global;

/// A job or an allocation named on the command line.
pub enum Target {
    Job(Box<Document<JobStatus>>),
    Alloc(Box<Document<AllocView>>),
}

/// Minimum length of an allocation ID prefix. A shorter unknown name is treated as a mistyped job name.
const MIN_ID_PREFIX_LEN: usize = 4;

/// Resolves `job.group.index` as an allocation. Any other name is tried as a job, then as an allocation ID or
/// ID prefix.
///
/// # Errors
/// Fails if a request fails. If nothing matches, returns the job's [`Kind::NotFound`] error.
pub async fn find(servers: &Servers, global: &Global, text: &str) -> Result<Target, Error> {
    let (namespace, name) = global.qualify(text);
    if name.contains('.') {
        return read::alloc(servers, namespace, name).await.map(Box::new).map(Target::Alloc);
    }
    // As a job name, an allocation ID may be outside the token's scope.
    let is_missing = |error: &Error| matches!(error.kind, Kind::NotFound | Kind::Forbidden);
    let missing = match read::job_status(servers, namespace, name, None).await {
        Ok(job) => return Ok(Target::Job(Box::new(job))),
        Err(error) if is_missing(&error) && may_be_id(name) => error,
        Err(error) => return Err(error),
    };
    match read::alloc(servers, namespace, name).await {
        Ok(alloc) => Ok(Target::Alloc(Box::new(alloc))),
        Err(error) if is_missing(&error) => Err(missing),
        Err(error) => Err(error),
    }
}

/// The part of a job that `JOB/SERVICE` names.
#[derive(Debug, PartialEq, Eq)]
pub struct Service {
    pub group: String,
    /// Set if the name is that of one of several tasks in the group.
    pub task: Option<String>,
}

/// Splits the name that minijob prints for a group, such as `prod/shop.web`, into the job and the group.
pub fn split_group(text: &str) -> Option<(&str, &str)> {
    text.split_once('.').filter(|(_, group)| proto::names::is_name(group) && group.parse::<u32>().is_err())
}

/// Returns the job of a group or a slot, such as `prod/shop.web.0`, for a command that shows whole jobs.
pub fn job_of(text: &str) -> &str {
    text.split_once('.')
        .map(|(job, _)| job)
        .filter(|job| !job.is_empty() && !job.ends_with('/'))
        .unwrap_or(text)
}

fn may_be_service(text: &str) -> bool {
    text.contains('/') || split_group(text).is_some()
}

/// Like [`find`], but also resolves `JOB/SERVICE` and `JOB.SERVICE`, with or without a namespace, for which it returns
/// the job and the service. `A/B` is a service only if namespace `A` has no job `B`.
///
/// # Errors
/// As for [`find`], or [`Kind::NotFound`] if the job has no such service.
pub async fn find_with_service(
    servers: &Servers,
    global: &Global,
    text: &str,
) -> Result<(Target, Option<Service>), Error> {
    let group = split_group(text);
    let Some((job, name)) = group.or(text.rsplit_once('/')) else {
        return Ok((find(servers, global, text).await?, None));
    };
    let mut missing = None;
    if group.is_none() && !job.contains('/') {
        match find(servers, global, text).await {
            Err(error) if matches!(error.kind, Kind::NotFound | Kind::Forbidden) => missing = Some(error),
            found => return Ok((found?, None)),
        }
    }
    let (namespace, job) = global.qualify(job);
    let job =
        read::job_status(servers, namespace, job, None).await.map_err(|error| missing.unwrap_or(error))?;
    let service = service_of(&job.view, name)?;
    Ok((Target::Job(Box::new(job)), Some(service)))
}

/// Returns the job and the service if the request for `text` failed with `error` because `text` is `JOB/SERVICE`.
pub async fn as_service(
    servers: &Servers,
    global: &Global,
    text: &str,
    error: &Error,
) -> Option<(JobKey, Service)> {
    if !may_be_service(text) || !matches!(error.kind, Kind::NotFound | Kind::Forbidden | Kind::Invalid) {
        return None;
    }
    let (Target::Job(job), service) = find_with_service(servers, global, text).await.ok()? else {
        return None;
    };
    Some((JobKey::new(&job.view.summary.namespace, &job.view.summary.name), service?))
}

/// Replaces the error of a command for whole jobs if `text` is `JOB/SERVICE`, and suggests scaling to `count`.
pub async fn suggest_scale(
    servers: &Servers,
    global: &Global,
    text: &str,
    count: u32,
    error: Error,
) -> Error {
    let Some((key, service)) = as_service(servers, global, text, &error).await else { return error };
    Error::invalid(format!("`{text}` is a service, and this command applies to whole jobs"))
        .hint(format!("run `minijob scale {key}/{} {count}`", service.group))
}

/// Resolves `name` as a group, or else as a task. It may be spelled as in a compose file.
fn service_of(job: &JobStatus, name: &str) -> Result<Service, Error> {
    let converted = proto::names::suggest_name(name);
    let is_group = job.groups.contains_key(&converted);
    let owners = job.allocs.iter().filter(|alloc| {
        let is_candidate =
            if is_group { alloc.group == converted } else { job.groups.contains_key(&alloc.group) };
        is_candidate && alloc.tasks.iter().any(|task| task.name == converted)
    });
    let owners: Vec<&AllocView> = owners.collect();
    match owners.first().filter(|first| owners.iter().all(|other| other.group == first.group)) {
        Some(alloc) => {
            Ok(Service { group: alloc.group.clone(), task: (alloc.tasks.len() > 1).then_some(converted) })
        }
        None if is_group => Ok(Service { group: converted, task: None }),
        None => {
            let groups: Vec<&str> = job.groups.keys().map(String::as_str).collect();
            let error = Error::not_found(format!("job `{}` has no service `{name}`", job.summary.name));
            Err(error.hint(format!("available groups: {}", groups.join(", "))))
        }
    }
}

/// The arguments of a request for one task. The servers resolve `alloc`, and an empty `task`.
pub struct TaskName {
    pub namespace: String,
    pub alloc: String,
    pub task: String,
}

/// Resolves `JOB/SERVICE` to the service's only allocation, and passes any other name on unchanged.
///
/// # Errors
/// As for [`find_with_service`], or if the service has several allocations or none.
pub async fn find_task(
    servers: &Servers,
    global: &Global,
    text: &str,
    task: Option<&str>,
) -> Result<TaskName, Error> {
    let found =
        if may_be_service(text) { Some(find_with_service(servers, global, text).await) } else { None };
    let (job, service) = match found {
        Some(Ok((Target::Job(job), Some(service)))) => (job.view, service),
        // A token may allow the request itself, but no reads.
        Some(Err(error)) if error.kind != Kind::Forbidden => return Err(error),
        _ => {
            let (namespace, alloc) = global.qualify(text);
            let task = task.unwrap_or("").to_owned();
            return Ok(TaskName { namespace: namespace.into(), alloc: alloc.into(), task });
        }
    };
    let is_live = |alloc: &&AllocView| {
        let is_running = !alloc.state.is_terminal() && !alloc.lost;
        is_running && alloc.group == service.group && alloc.role == AllocRole::Occupant
    };
    match job.allocs.iter().filter(is_live).collect::<Vec<_>>().as_slice() {
        [only] => {
            let task = task.or(service.task.as_deref()).unwrap_or("").to_owned();
            Ok(TaskName { namespace: only.namespace.clone(), alloc: only.id.to_string(), task })
        }
        [] => {
            let error = Error::refused(format!("`{text}` has no running allocations"));
            Err(error.hint(format!("run `minijob status {}` to see why", job.summary.name)))
        }
        several => {
            let error = Error::invalid(format!("`{text}` has {} allocations: name one", several.len()));
            Err(error.details(several.iter().map(|it| format!("{} on {}", it.name, it.node_name)).collect()))
        }
    }
}

/// Splits `JOB/SERVICE` into the job and the group. Any other name is passed on unchanged, with an empty group.
///
/// # Errors
/// As for [`find_with_service`].
pub async fn find_group(
    servers: &Servers,
    global: &Global,
    text: &str,
    task: Option<&str>,
) -> Result<(TaskName, String), Error> {
    let found =
        if may_be_service(text) { Some(find_with_service(servers, global, text).await?) } else { None };
    let ((namespace, name), service) = match &found {
        Some((Target::Job(job), service)) => {
            ((job.view.summary.namespace.as_str(), job.view.summary.name.as_str()), service.as_ref())
        }
        _ => (global.qualify(text), None),
    };
    let task = task.or(service.and_then(|it| it.task.as_deref())).unwrap_or("").to_owned();
    let group = service.map(|it| it.group.clone()).unwrap_or_default();
    Ok((TaskName { namespace: namespace.to_owned(), alloc: name.to_owned(), task }, group))
}

fn may_be_id(text: &str) -> bool {
    (MIN_ID_PREFIX_LEN..=ID_LEN).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Parses a job version, such as `12` or `v12`.
pub fn parse_version(text: &str) -> Result<u64, std::num::ParseIntError> {
    text.strip_prefix('v').unwrap_or(text).parse()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plausible_ids_are_looked_up() {
        assert!(may_be_id("0a1b") && may_be_id("0a1b2c3d4e5f6"));
        assert!(!may_be_id("web") && !may_be_id("my-job") && !may_be_id("0a1b2c3d4e5f67"));
    }
}
