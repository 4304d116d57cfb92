//! Keeps a project from replacing an unrelated job that has the same name.
//!
//! Compose projects are named after their directory, and many are in `app/`. Two job files with the same `name`
//! are not checked, because a user has chosen that name.

use std::path::Path;

use proto::error::{Error, Kind};
use proto::model::{Group, ImageName, Job, Origin, Task};

use super::existing::{Existing, existing_job};
use super::images::ImageUpdates;
use super::local_node::is_this_host;
use super::planning::fetch_plan;
use crate::api_client::{Servers, read};
use crate::output::Stderr;

/// Checks that each job may update the existing job of its name, and completes its origin. `node` is the value of
/// `--node`. Prints a notice for each job that leaves its job set.
///
/// # Errors
/// [`Kind::Refused`] if a job would change the job of another project, unless `replace` is set.
pub async fn check(
    servers: &Servers,
    jobs: &mut [Job],
    images: &ImageUpdates,
    node: Option<&str>,
    replace: bool,
    stderr: Stderr,
) -> Result<(), Error> {
    for job in jobs {
        let before = match read::export(servers, &job.key).await {
            // The submission reports a missing permission, and the audit log records it as such.
            Err(error) if matches!(error.kind, Kind::NotFound | Kind::Forbidden) => Origin::default(),
            result => result?.origin.unwrap_or_default(),
        };
        let mut origin = job.origin.as_deref().cloned().unwrap_or_default();
        if origin.is_converted || before.is_converted {
            let nodes = read::nodes(servers, None).await?.view.items;
            let local: Vec<String> = nodes.into_iter().filter(is_this_host).map(|node| node.name).collect();
            origin.node = local.first().cloned();
            if let Some(existing) = existing_job(servers, job).await?
                && !replace
                && is_foreign(&existing, (job, &origin), &local, node)
            {
                if !fetch_plan(servers, job, images).await?.changes.is_empty() {
                    return Err(refusal(&existing, &origin));
                }
                let (key, source) = (&job.key, source(&before).unwrap_or_else(|| "another file".to_owned()));
                stderr.notice(&format!(
                    "{key}: the same job was submitted from {source}; to run a second instance, give it another name"
                ));
                // An identical copy changes nothing, but its later edits must still be refused.
                origin = Origin { set: origin.set.or(before.set.clone()), ..before.clone() };
            }
        }
        if let Some(old) = before.set.as_ref().filter(|_| before.set != origin.set) {
            let new = origin.set.as_ref().map_or_else(|| "no job set".to_owned(), |set| format!("`{set}`"));
            stderr
                .notice(&format!("{}: belonged to the job set `{old}`, but this file is in {new}", job.key));
        }
        job.origin = Some(Box::new(origin));
    }
    Ok(())
}

/// Returns whether the existing job may be another project's. `local` has the names of the nodes on this host.
fn is_foreign(
    existing: &Existing,
    (job, new): (&Job, &Origin),
    local: &[String],
    node: Option<&str>,
) -> bool {
    let old = &existing.origin;
    if existing.is_stopped && existing.bound_node.is_none() {
        return false;
    }
    let is_same_set = old.set.as_ref().zip(new.set.as_ref()).map(|(old, new)| old == new);
    if is_same_set == Some(false) {
        return true;
    }
    let (old_file, new_file) = (Path::new(&old.file), Path::new(&new.file));
    let is_same_host = old.host == new.host && old.node.as_ref().is_none_or(|node| local.contains(node));
    let is_local_file = is_same_host && !old.file.is_empty();
    if is_local_file && old_file == new_file {
        return false;
    }
    // Checkouts of one repository on two nodes are usually two installations.
    let home = existing.bound_node.as_ref().or(old.node.as_ref());
    if !local.is_empty() && home.is_some_and(|home| !local.contains(home) && node != Some(home.as_str())) {
        return true;
    }
    if is_same_set.is_some() && old_file.file_name() == new_file.file_name() {
        return false;
    }
    let is_moved = is_local_file
        && (old_file.parent() == new_file.parent() || old_file.try_exists().is_ok_and(|exists| !exists));
    let is_related = is_same_set.is_some() || is_moved || !new.has_derived_name;
    !(is_related && keeps_most_services(&existing.job, job))
}

/// Returns whether more than half of the old groups keep their name and their programs, in any version.
fn keeps_most_services(old: &Job, new: &Job) -> bool {
    let program = |task: &Task| {
        let image = task.container().and_then(|container| ImageName::parse(&container.image).ok());
        let path = image.map(|image| image.repository).or(task.command().map(str::to_owned))?;
        path.rsplit('/').next().map(str::to_owned)
    };
    let programs = |group: &Group| group.tasks.values().map(|task| program(task)).collect::<Vec<_>>();
    let both = old.groups.iter().filter_map(|(name, old)| Some((old, new.groups.get(name)?)));
    both.filter(|(old, new)| programs(old) == programs(new)).count() * 2 > old.groups.len()
}

fn refusal(existing: &Existing, new: &Origin) -> Error {
    let key = &existing.job.key;
    let groups: Vec<&str> = existing.job.groups.keys().map(String::as_str).collect();
    let mut details = vec![format!("it has the services {}", groups.join(", "))];
    details.extend(source(&existing.origin).map(|source| format!("it was submitted from {source}")));
    details.extend(existing.bound_node.iter().map(|node| format!("its volumes are on {node}")));
    let rename = if new.is_converted { "`--project-name NAME` or another `--stack`" } else { "another name" };
    let hint = format!(
        "run this one as a separate job with {rename}, or on another node with `--namespace NAME`; to update the existing job and use its data, pass `--replace`"
    );
    Error::refused(format!("job `{key}` already exists and may belong to another project"))
        .details(details)
        .hint(hint)
}

/// Describes the file that a job was submitted from.
pub(super) fn source(origin: &Origin) -> Option<String> {
    let set = origin.set.as_ref().map(|set| format!(" (job set `{set}`)")).unwrap_or_default();
    let host = origin.node.as_ref().unwrap_or(&origin.host);
    (!origin.file.is_empty()).then(|| format!("{} on {host}{set}", origin.file))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: &str = "web: {image: 'hub.local/shop:1'}, db: {image: 'postgres:16'}";
    const EDITED: &str =
        "web: {image: 'other.local/shop:2'}, db: {image: 'postgres:16'}, cache: {image: redis}";
    const BLOG: &str = "web: {image: ghost}, db: {image: 'postgres:16'}";

    fn job(groups: &str) -> Job {
        let groups = groups.replace("{image", "{tasks: {main: {image").replace('}', "}}}");
        jobspec::jobfile::parse("", &format!("name: app\ngroups: {{{groups}}}")).expect("valid").remove(0)
    }

    /// Hosts whose names begin with `vm` are nodes.
    fn origin(host: &str, file: &str, set: Option<&str>) -> Origin {
        Origin {
            set: set.map(str::to_owned),
            host: host.to_owned(),
            node: host.starts_with("vm").then(|| host.to_owned()),
            file: file.to_owned(),
            is_converted: true,
            has_derived_name: true,
            mounts: None,
        }
    }

    fn existing(origin: Origin) -> Existing {
        let (bound_node, running) = (Some("vm1".to_owned()), Default::default());
        Existing { job: job(SHOP), origin, bound_node, is_stopped: false, running }
    }

    fn is_refused(existing: &Existing, new: &Origin, groups: &str, node: Option<&str>) -> bool {
        is_foreign(existing, (&job(groups), new), new.node.as_slice(), node)
    }

    #[test]
    fn only_the_same_project_may_update_a_job() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let (here, gone, other) = (file.path().to_str().expect("UTF-8"), "/gone/app/c.yml", "/b/app/c.yml");
        let (git, plain) = (Some("h/shop//app"), |host, file| origin(host, file, None));
        let named = |host| Origin { has_derived_name: false, ..plain(host, other) };
        let clone = Origin { node: Some("vm2".into()), ..plain("vm1", here) };
        for (case, old, new, groups, expected) in [
            ("rewritten in place", plain("vm1", here), plain("vm1", here), BLOG, false),
            ("same path on another node", plain("vm1", here), plain("vm2", here), EDITED, true),
            ("cloned host", plain("vm1", here), clone, EDITED, true),
            ("second directory", plain("vm1", here), plain("vm1", other), EDITED, true),
            ("moved directory", plain("vm1", gone), plain("vm1", other), EDITED, false),
            ("new project after a deletion", plain("vm1", gone), plain("vm1", other), BLOG, true),
            ("unidentified runner", plain("vm1", here), plain("ci", other), EDITED, true),
            ("runner with the repository", origin("vm1", gone, git), origin("ci", other, git), BLOG, false),
            ("second file", origin("vm1", gone, git), origin("vm1", "/gone/app/d.yml", git), BLOG, true),
            ("another repository", origin("ci", here, git), origin("ci", here, Some("x")), EDITED, true),
            ("second installation", origin("ci", gone, git), origin("vm2", gone, git), EDITED, true),
            ("chosen name", plain("vm1", here), named("ci"), EDITED, false),
            ("chosen name of another project", plain("vm1", here), named("ci"), BLOG, true),
            ("chosen name on another node", plain("vm1", here), named("vm2"), EDITED, true),
            ("job without an origin", Origin::default(), plain("vm1", here), EDITED, true),
            ("command", plain("vm1", here), Origin::default(), BLOG, true),
        ] {
            assert_eq!(is_refused(&existing(old), &new, groups, None), expected, "{case}");
        }
        let from_vm2 = origin("vm2", gone, git);
        assert!(!is_refused(&existing(origin("vm1", gone, git)), &from_vm2, EDITED, Some("vm1")));
    }

    #[test]
    fn stopped_job_is_protected_while_it_has_volumes() {
        let mut stopped = Existing { is_stopped: true, ..existing(origin("vm1", "/app/c.yml", None)) };
        let new = origin("vm2", "/app/c.yml", None);
        assert!(is_refused(&stopped, &new, BLOG, None));
        stopped.bound_node = None;
        assert!(!is_refused(&stopped, &new, BLOG, None));
    }
}
