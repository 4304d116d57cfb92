//! Hides registry passwords when a job is shown, and restores them when that output is submitted again.

use proto::error::Kind as ErrorKind;
use proto::model::{Auth, Container, ImageName, Job, Program};

use super::Refusal;

/// What stands for a password that differs from the one before.
const ANOTHER: &str = "(hidden, another one)";

/// Returns a job as people may see it: without its passwords.
#[must_use]
pub fn hidden(job: &Job) -> Job {
    hidden_beside(job, None)
}

/// Returns a job as people may see it beside an earlier description: a password is hidden, and that it is another one is not.
#[must_use]
pub fn hidden_beside(job: &Job, before: Option<&Job>) -> Job {
    let mut job = job.clone();
    for (group, task, _, auth) in auths_mut(&mut job) {
        let was = before.and_then(|before| container(before, &group, &task)?.auth.as_ref());
        let is_another = was.is_some_and(|was| was.password != auth.password);
        auth.password = if is_another { ANOTHER } else { Auth::HIDDEN }.to_owned();
    }
    job
}

/// Returns whether a job has come back as it was shown.
#[must_use]
pub fn has_hidden(job: &Job) -> bool {
    let tasks = job.groups.values().flat_map(|group| group.tasks.values());
    let mut auths = tasks.filter_map(|task| of_program(&task.program)?.auth.as_ref());
    auths.any(|auth| auth.password == Auth::HIDDEN)
}

/// Fills in the passwords of a job that comes back as it was shown, from its present description. Whoever may submit a job need not know its passwords,
/// so one is kept only for who it was for: the same name at the same registry.
///
/// # Errors
/// Invalid when there is none to keep.
pub fn kept(mut job: Job, present: Option<&Job>) -> Result<Job, Refusal> {
    let key = job.key.clone();
    for (group, task, image, auth) in auths_mut(&mut job) {
        if auth.password != Auth::HIDDEN {
            continue;
        }
        let registry = registry(&image);
        let Some(password) = present.and_then(|job| known(job, (&group, &task), registry.as_deref(), auth))
        else {
            let (at, name) = (registry.unwrap_or(image), &auth.username);
            let message = format!(
                "task `{task}` has `{}` for its password, and job `{key}` has none yet of `{name}` at {at}",
                Auth::HIDDEN
            );
            let hint = "write the password itself, `password: \"${var.password}\"` for one that --var gives; or leave `auth` out where the nodes have their own";
            return Err(Refusal::new(ErrorKind::Invalid, message).hint(hint));
        };
        auth.password = password;
    }
    Ok(job)
}

/// Returns the password that a job has for somebody at a registry: that of the same task, else the only one.
fn known(
    job: &Job,
    (group, task): (&str, &str),
    registry_asked: Option<&str>,
    asked: &Auth,
) -> Option<String> {
    let fits = |container: &Container| {
        let auth = container.auth.as_ref().filter(|auth| auth.username == asked.username)?;
        (registry_asked.is_some() && registry(&container.image).as_deref() == registry_asked)
            .then(|| auth.password.clone())
    };
    if let Some(password) = container(job, group, task).and_then(fits) {
        return Some(password);
    }
    let tasks = job.groups.values().flat_map(|group| group.tasks.values());
    let mut all = tasks.filter_map(|task| fits(of_program(&task.program)?));
    let first = all.next()?;
    all.all(|other| other == first).then_some(first)
}

/// Returns where an image comes from; none: its name is none.
fn registry(image: &str) -> Option<String> {
    ImageName::parse(image).ok().map(|name| name.registry)
}

fn container<'a>(job: &'a Job, group: &str, task: &str) -> Option<&'a Container> {
    of_program(&job.groups.get(group)?.tasks.get(task)?.program)
}

fn of_program(program: &Program) -> Option<&Container> {
    match program {
        Program::Container(container) => Some(container),
        Program::Command(_) => None,
    }
}

/// Everybody whom images of a job are pulled as: group, task, image.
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

    /// A job of tasks, each with its image, user and password.
    fn job(tasks: &[(&str, &str, &str, &str)]) -> Job {
        let mut text = "name: shop\ntasks:\n".to_owned();
        for (name, image, username, password) in tasks {
            let auth = format!("{{username: {username}, password: \"{password}\"}}");
            text.push_str(&format!("  {name}: {{image: \"{image}\", docker: {{auth: {auth}}}}}\n"));
        }
        parse("", &text).expect("a job file").remove(0)
    }

    fn password(job: &Job, task: &str) -> String {
        let container = job.groups.values().find_map(|group| of_program(&group.tasks.get(task)?.program));
        container.and_then(|container| container.auth.as_ref()).expect("it has one").password.clone()
    }

    const SHOP: (&str, &str, &str, &str) = ("web", "hub.local/shop:1", "ci", "sesame");

    #[test]
    fn what_people_see_has_no_password_and_is_a_job_file_all_the_same() {
        let shown = explain(&hidden(&job(&[SHOP])));
        assert!(!shown.contains("sesame") && shown.contains("password: \"(hidden)\""), "{shown}");
        let back = parse("", &shown).expect("a job file").remove(0);
        assert!(has_hidden(&back) && !has_hidden(&job(&[SHOP])));
        assert_eq!(kept(back, Some(&job(&[SHOP]))), Ok(job(&[SHOP])));
    }

    #[test]
    fn a_changed_file_keeps_the_password_for_whom_it_was_for() {
        let present = job(&[SHOP]);
        let newer = kept(job(&[("web", "hub.local/shop:2", "ci", Auth::HIDDEN)]), Some(&present));
        assert_eq!(newer.map(|job| password(&job, "web")), Ok("sesame".to_owned()));
        let renamed = kept(job(&[("front", "hub.local/shop:1", "ci", Auth::HIDDEN)]), Some(&present));
        assert_eq!(renamed.map(|job| password(&job, "front")), Ok("sesame".to_owned()));
        let written = kept(job(&[("web", "hub.local/shop:1", "ci", "new")]), Some(&present));
        assert_eq!(written.map(|job| password(&job, "web")), Ok("new".to_owned()));
    }

    #[test]
    fn nobody_else_gets_it() {
        let present = job(&[SHOP]);
        for (image, username) in [("evil.example/shop:1", "ci"), ("shop:1", "ci"), ("hub.local/shop:1", "me")]
        {
            let refusal = kept(job(&[("web", image, username, Auth::HIDDEN)]), Some(&present));
            let refusal = refusal.expect_err("it was not for them");
            assert!(refusal.message.contains("has none yet") && refusal.hint.contains("write the password"));
        }
        assert!(kept(job(&[("web", "hub.local/shop:1", "ci", Auth::HIDDEN)]), None).is_err(), "a new job");
    }

    #[test]
    fn of_two_that_fit_none_is_guessed() {
        let two = [SHOP, ("api", "hub.local/api:1", "ci", "other")];
        let asked = |task: &str| kept(job(&[(task, "hub.local/x:1", "ci", Auth::HIDDEN)]), Some(&job(&two)));
        assert_eq!(asked("api").map(|job| password(&job, "api")), Ok("other".to_owned()));
        assert!(asked("new").is_err());
    }
}
