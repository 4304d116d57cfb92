//! Checks the namespaces that a job names in `allow_from`, and the Docker names of a preview.

use std::collections::BTreeSet;

use proto::error::Error;
use proto::model::{DEFAULT_NAMESPACE, Job};
use proto::names::{did_you_mean, nearest};
use server_core::state::State;

use super::Caller;

/// Returns the namespaces of jobs that are submitted together.
pub(super) fn of_jobs(jobs: &[Job]) -> BTreeSet<String> {
    jobs.iter().map(|job| job.key.namespace.clone()).collect()
}

pub(super) fn check(
    state: &State,
    caller: &Caller,
    job: &Job,
    submitted: &BTreeSet<String>,
) -> Result<(), Error> {
    check_docker_names(state, caller, job)?;
    check_allow_from(state, caller, job, submitted)
}

/// Checks that a token with a scope such as `pr-*` takes only names that start with the job's namespace. Docker has
/// one set of names per node, so a preview could otherwise keep production from starting there.
fn check_docker_names(state: &State, caller: &Caller, job: &Job) -> Result<(), Error> {
    let namespace = &job.key.namespace;
    if !caller.is_scoped()
        || caller.scopes.iter().any(|scope| scope.namespace == *namespace || scope.namespace == "*")
    {
        return Ok(());
    }

    let accepted =
        state.jobs.get(&job.key).map(|record| docker_names(&record.current().job)).unwrap_or_default();
    let is_own =
        |name: &str| name.strip_prefix(namespace).is_some_and(|rest| rest.starts_with(['.', '_', '-']));
    let Some(name) = docker_names(job).into_iter().find(|name| !is_own(name) && !accepted.contains(name))
    else {
        return Ok(());
    };

    let project = format!("{namespace}-{}", job.key.name);
    Err(Error::refused(format!("job `{}` would take the Docker name {name}, which another namespace may need", job.key))
        .hint(format!("start the name with `{namespace}-`; for a Compose file, pass `--project-name {project}` or `--stack {project}`")))
}

/// Returns the names of the volumes, networks and containers that a job creates.
fn docker_names(job: &Job) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    for group in job.groups.values() {
        names.extend(
            group
                .volumes
                .values()
                .filter(|it| it.is_docker() && !it.docker.external)
                .map(|it| it.source.name()),
        );
        names.extend(group.networks.values().filter(|it| !it.external).map(|it| it.name.as_str()));
        names.extend(group.tasks.values().filter_map(|task| task.container()?.name.as_deref()));
    }
    names
}

/// Checks that each namespace in `allow_from` exists, is in `submitted`, or is named by a retained version of the job.
///
/// # Errors
/// `invalid`, with the closest namespace that the caller may see.
fn check_allow_from(
    state: &State,
    caller: &Caller,
    job: &Job,
    submitted: &BTreeSet<String>,
) -> Result<(), Error> {
    let versions = state.jobs.get(&job.key).into_iter().flat_map(|record| &record.versions);
    let accepted: BTreeSet<&str> = versions.flat_map(|it| allowed(&it.job)).map(|(_, name)| name).collect();
    let mut new = allowed(job).filter(|(_, name)| !accepted.contains(name)).peekable();
    if new.peek().is_none() {
        return Ok(());
    }
    // A namespace has no record. It exists while a job, a secret or the scope of a token is in it.
    let keys = state.jobs.keys().chain(state.secrets.all.keys()).chain([&job.key]);
    let scopes =
        state.credentials.tokens.values().flat_map(|token| &token.spec.scopes).map(|scope| &scope.namespace);
    let names = keys.map(|key| &key.namespace).chain(scopes).chain(submitted);
    let existing: BTreeSet<&str> = names.map(String::as_str).chain([DEFAULT_NAMESPACE]).collect();
    let Some((group, name)) = new.find(|(_, name)| !existing.contains(name)) else { return Ok(()) };
    let message =
        format!("`allow_from` of group `{group}` in job `{}` names the unknown namespace `{name}`", job.key);
    let visible = existing.into_iter().filter(|other| caller.can_see_namespace(other));
    let hint = nearest(name, visible).map_or_else(
        || format!("first create a job, a secret or a token in `{name}`, or submit both jobs with one `minijob run`"),
        did_you_mean,
    );
    Err(Error::invalid(message).hint(hint))
}

/// Returns each entry of `allow_from` with the name of its group.
fn allowed(job: &Job) -> impl Iterator<Item = (&str, &str)> {
    job.groups
        .iter()
        .flat_map(|(group, spec)| spec.access.allow_from.iter().map(|it| (group.as_str(), it.as_str())))
}

#[cfg(test)]
mod tests {
    use proto::model::access::Role;
    use server_core::state::Kind;
    use server_core::testing::{World, job};

    use super::*;

    fn job_in(namespace: &str, allow_from: &[&str]) -> Job {
        let mut job = job("db", 1);
        job.key.namespace = namespace.to_owned();
        let names = || allow_from.iter().map(|name| (*name).to_owned()).collect();
        job.groups.values_mut().for_each(|group| group.access.allow_from = names());
        job
    }

    #[test]
    fn unknown_namespace_is_refused_with_a_suggestion_that_the_caller_may_see() {
        let mut world = World::new(0);
        world.put(job_in("billing", &[]));
        let check =
            |caller, name| check_allow_from(&world.state, caller, &job_in("data", &[name]), &[].into());
        let (admin, scoped) =
            (Caller::admin(), Caller::token("ci", Role::Deployer, vec!["data".parse().unwrap()]));
        for name in ["billing", "default", "data"] {
            assert!(check(&scoped, name).is_ok(), "{name}");
        }
        let error = check(&admin, "biling").unwrap_err();
        assert_eq!(
            error.message,
            "`allow_from` of group `db` in job `data/db` names the unknown namespace `biling`"
        );
        assert_eq!(error.hint, "did you mean `billing`?");
        assert!(!check(&scoped, "biling").unwrap_err().hint.contains("billing"));
    }

    #[test]
    fn namespace_may_be_submitted_together_or_emptied_later() {
        let (mut world, admin) = (World::new(0), Caller::admin());
        let jobs = [job_in("data", &["shop"]), job_in("shop", &[])];
        assert!(check_allow_from(&world.state, &admin, &jobs[0], &[].into()).is_err());
        assert!(check_allow_from(&world.state, &admin, &jobs[0], &of_jobs(&jobs)).is_ok());
        jobs.iter().for_each(|job| drop(world.put(job.clone())));
        world.apply(Kind::StopJob { key: jobs[1].key.clone(), purge: true });
        assert!(check_allow_from(&world.state, &admin, &jobs[0], &[].into()).is_ok());
        assert!(check_allow_from(&world.state, &admin, &job_in("other", &["shop"]), &[].into()).is_err());
    }
}
