//! Hides registry passwords when a job is shown, and restores them when that output is submitted again.

use proto::model::{Auth, Container, ImageName, Job, Program};

use super::images::containers;
use crate::state::Rejection;

/// The placeholder for a password that differs from the previous version.
const HIDDEN_CHANGED: &str = "(hidden, changed)";

#[must_use]
pub fn redact(job: &Job) -> Job {
    redact_for_diff(job, None)
}

/// Redacts the job for a diff against `before`. A changed password gets a different placeholder, so the diff
/// shows the change.
#[must_use]
pub fn redact_for_diff(job: &Job, before: Option<&Job>) -> Job {
    let mut job = job.clone();
    for (group, task, _, auth) in auths_mut(&mut job) {
        let previous = before.and_then(|before| container(before, &group, &task)?.auth.as_ref());
        let is_changed = previous.is_some_and(|previous| previous.password != auth.password);
        auth.password = if is_changed { HIDDEN_CHANGED } else { Auth::HIDDEN }.to_owned();
    }
    job
}

#[must_use]
pub fn has_redacted(job: &Job) -> bool {
    containers(job).filter_map(|it| it.auth.as_ref()).any(|auth| auth.password == Auth::HIDDEN)
}

/// Replaces the redacted passwords in a submitted job with those of its current version.
///
/// A password is reused only for the same username at the same registry. Otherwise a submitter who does not
/// know the password could send it to another registry.
///
/// # Errors
/// Returns an `Invalid` rejection if the current version has no unambiguous matching password.
pub fn unredact(mut job: Job, current: Option<&Job>) -> Result<Job, Rejection> {
    let key = job.key.clone();
    for (group, task, image, auth) in auths_mut(&mut job) {
        if auth.password != Auth::HIDDEN {
            continue;
        }
        let registry = registry(&image);
        let Some(password) =
            current.and_then(|job| stored_password(job, (&group, &task), registry.as_deref(), auth))
        else {
            let (at, name) = (registry.unwrap_or(image), &auth.username);
            let message = format!(
                "task `{task}` has the placeholder password `{}`, but job `{key}` has no stored password for `{name}` at {at}",
                Auth::HIDDEN
            );
            let hint = "write the password in the job file, or use `password: \"${var.password}\"` with --var; omit `auth` if the nodes have their own credentials";
            return Err(Rejection::invalid(message).hint(hint));
        };
        auth.password = password;
    }
    Ok(job)
}

/// Returns the job's password for a username and registry. Prefers the same task; otherwise all matching
/// tasks must agree.
fn stored_password(
    job: &Job,
    (group, task): (&str, &str),
    target_registry: Option<&str>,
    target: &Auth,
) -> Option<String> {
    let fits = |container: &Container| {
        let auth = container.auth.as_ref().filter(|auth| auth.username == target.username)?;
        (target_registry.is_some() && registry(&container.image).as_deref() == target_registry)
            .then(|| auth.password.clone())
    };
    if let Some(password) = container(job, group, task).and_then(fits) {
        return Some(password);
    }
    let mut all = containers(job).filter_map(fits);
    let first = all.next()?;
    all.all(|other| other == first).then_some(first)
}

/// Returns the registry of an image, or `None` if the image name is invalid.
fn registry(image: &str) -> Option<String> {
    ImageName::parse(image).ok().map(|name| name.registry)
}

fn container<'a>(job: &'a Job, group: &str, task: &str) -> Option<&'a Container> {
    job.groups.get(group)?.tasks.get(task)?.container()
}

/// Returns the group, task, image and credentials of every task that has registry credentials.
fn auths_mut(job: &mut Job) -> impl Iterator<Item = (String, String, String, &mut Auth)> {
    job.groups.iter_mut().flat_map(|(group, spec)| {
        spec.tasks.iter_mut().filter_map(move |(task, spec)| match &mut spec.program {
            Program::Container(container) => {
                let image = container.image.clone();
                container.auth.as_mut().map(|auth| (group.clone(), task.clone(), image, auth))
            }
            Program::Command(_) => None,
        })
    })
}

#[cfg(test)]
mod tests {
    use jobspec::jobfile::{explain, parse};

    use super::*;

    /// Builds a job from (task, image, username, password) tuples.
    fn job(tasks: &[(&str, &str, &str, &str)]) -> Job {
        let mut text = "name: shop\ntasks:\n".to_owned();
        for (name, image, username, password) in tasks {
            let auth = format!("{{username: {username}, password: \"{password}\"}}");
            text.push_str(&format!("  {name}: {{image: \"{image}\", docker: {{auth: {auth}}}}}\n"));
        }
        parse("", &text).expect("a job file").remove(0)
    }

    fn password(job: &Job, task: &str) -> String {
        let container = job.groups.values().find_map(|group| group.tasks.get(task)?.container());
        container
            .and_then(|container| container.auth.as_ref())
            .expect("the task has credentials")
            .password
            .clone()
    }

    const SHOP: (&str, &str, &str, &str) = ("web", "hub.local/shop:1", "ci", "sesame");

    #[test]
    fn redacted_job_hides_password_and_round_trips() {
        let shown = explain(&redact(&job(&[SHOP])));
        assert!(!shown.contains("sesame") && shown.contains("password: \"(hidden)\""), "{shown}");
        let back = parse("", &shown).expect("a job file").remove(0);
        assert!(has_redacted(&back) && !has_redacted(&job(&[SHOP])));
        assert_eq!(unredact(back, Some(&job(&[SHOP]))), Ok(job(&[SHOP])));
    }

    #[test]
    fn password_is_kept_for_same_user_and_registry() {
        let current = job(&[SHOP]);
        let newer = unredact(job(&[("web", "hub.local/shop:2", "ci", Auth::HIDDEN)]), Some(&current));
        assert_eq!(newer.map(|job| password(&job, "web")), Ok("sesame".to_owned()));
        let renamed = unredact(job(&[("front", "hub.local/shop:1", "ci", Auth::HIDDEN)]), Some(&current));
        assert_eq!(renamed.map(|job| password(&job, "front")), Ok("sesame".to_owned()));
        let written = unredact(job(&[("web", "hub.local/shop:1", "ci", "new")]), Some(&current));
        assert_eq!(written.map(|job| password(&job, "web")), Ok("new".to_owned()));
    }

    #[test]
    fn password_is_not_reused_for_other_user_or_registry() {
        let current = job(&[SHOP]);
        for (image, username) in [("evil.example/shop:1", "ci"), ("shop:1", "ci"), ("hub.local/shop:1", "me")]
        {
            let rejection = unredact(job(&[("web", image, username, Auth::HIDDEN)]), Some(&current));
            let rejection = rejection.expect_err("the user or registry differs");
            assert!(
                rejection.message.contains("has no stored password")
                    && rejection.hint.contains("write the password")
            );
        }
        assert!(
            unredact(job(&[("web", "hub.local/shop:1", "ci", Auth::HIDDEN)]), None).is_err(),
            "a new job"
        );
    }

    #[test]
    fn ambiguous_password_is_rejected() {
        let two = [SHOP, ("api", "hub.local/api:1", "ci", "other")];
        let submit =
            |task: &str| unredact(job(&[(task, "hub.local/x:1", "ci", Auth::HIDDEN)]), Some(&job(&two)));
        assert_eq!(submit("api").map(|job| password(&job, "api")), Ok("other".to_owned()));
        assert!(submit("new").is_err());
    }
}
