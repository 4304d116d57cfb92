//! Keeps a project from replacing an unrelated job that has the same name.
//!
//! Compose projects are named after their directory, and many are in `app/`. Two job files with the same `name`
//! are not checked, because a user has chosen that name.

use std::path::Path;
use std::sync::Arc;

use proto::error::Error;
use proto::model::{Claim, Group, ImageName, Job, Origin, Task};

use crate::state::{JobRecord, State};

/// Checks that `job` may update the existing job of its name, and gives it the origin to store. Returns warnings for
/// the user. `is_unchanged` says whether the submission would create no version. A job without an origin passes.
///
/// # Errors
/// `name_taken` if the job would change the job of another project, unless its claim has `replace`.
pub fn check(
    state: &State,
    job: &mut Job,
    is_unchanged: impl FnOnce(&Job) -> bool,
) -> Result<Vec<String>, Error> {
    let Some(mut origin) = job.origin.take() else { return Ok(Vec::new()) };
    let mut warnings = Vec::new();

    if let Some(record) = state.jobs.get(&job.key) {
        let existing = Existing::new(state, record);
        let before = &existing.origin;

        let is_checked = (origin.is_converted || before.is_converted) && !origin.claim.replace;
        if is_checked && existing.is_foreign(job, &origin) {
            if !is_unchanged(job) {
                return Err(existing.refusal(&origin));
            }

            let source = before.source().unwrap_or_else(|| "another file".to_owned());
            warnings.push(format!(
                "the same job was submitted from {source}; to run a second instance, give it another name"
            ));
            // An identical copy changes nothing, but its later edits must still be refused.
            *origin = Origin { set: origin.set.take().or(before.set.clone()), ..before.clone() };
        }

        if let Some(old) = &before.set
            && before.set != origin.set
        {
            let new = origin.set.as_ref().map_or_else(|| "no job set".to_owned(), |set| format!("`{set}`"));
            warnings.push(format!("belonged to the job set `{old}`, but this file is in {new}"));
        }
    }

    origin.claim = Claim::default();
    job.origin = Some(origin);
    Ok(warnings)
}

/// The job that a submission would update.
struct Existing {
    job: Arc<Job>,
    origin: Origin,
    /// The node that has the job's volumes.
    bound_node: Option<String>,
    is_stopped: bool,
}

impl Existing {
    fn new(state: &State, record: &JobRecord) -> Self {
        let is_released = |group, index| record.bound_node(group, index).is_none();
        let binding = record.volumes.iter().min_by_key(|(group, index, _)| is_released(*group, *index));

        Self {
            job: record.current().job.clone(),
            origin: record.origin.as_deref().cloned().unwrap_or_default(),
            bound_node: binding.map(|(.., node)| state.node_name(node)),
            is_stopped: record.stopped,
        }
    }

    /// Returns whether this job may belong to another project than `job`, which comes from `new`.
    fn is_foreign(&self, job: &Job, new: &Origin) -> bool {
        let old = &self.origin;
        let local_nodes = &new.claim.local_nodes;
        if self.is_stopped && self.bound_node.is_none() {
            return false;
        }

        let is_same_set = old.set.as_ref().zip(new.set.as_ref()).map(|(old, new)| old == new);
        if is_same_set == Some(false) {
            return true;
        }

        let old_file = Path::new(&old.file);
        let new_file = Path::new(&new.file);
        let is_same_host =
            old.host == new.host && old.node.as_ref().is_none_or(|node| local_nodes.contains(node));
        let is_local_file = is_same_host && !old.file.is_empty();
        if is_local_file && old_file == new_file {
            return false;
        }

        // Checkouts of one repository on two nodes are usually two installations.
        let home = self.bound_node.as_ref().or(old.node.as_ref());
        let is_elsewhere =
            |home: &String| !local_nodes.contains(home) && new.claim.chosen_node.as_ref() != Some(home);
        if !local_nodes.is_empty() && home.is_some_and(is_elsewhere) {
            return true;
        }
        if is_same_set.is_some() && old_file.file_name() == new_file.file_name() {
            return false;
        }

        let is_moved =
            is_local_file && (old_file.parent() == new_file.parent() || new.claim.is_old_file_gone);
        let is_related = is_same_set.is_some() || is_moved || !new.has_derived_name;
        !(is_related && keeps_most_services(&self.job, job))
    }

    fn refusal(&self, new: &Origin) -> Error {
        let groups: Vec<&str> = self.job.groups.keys().map(String::as_str).collect();
        let mut details = vec![format!("it has the services {}", groups.join(", "))];
        details.extend(self.origin.source().map(|source| format!("it was submitted from {source}")));
        details.extend(self.bound_node.iter().map(|node| format!("its volumes are on {node}")));

        let rename =
            if new.is_converted { "`--project-name NAME` or another `--stack`" } else { "another name" };
        let hint = format!(
            "run this one as a separate job with {rename}, or on another node with `--namespace NAME`; to update the existing job and use its data, pass `--replace`"
        );
        let message = format!("job `{}` already exists and may belong to another project", self.job.key);
        Error::name_taken(message).details(details).hint(hint)
    }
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
            ..Origin::default()
        }
    }

    fn existing(origin: Origin) -> Existing {
        Existing { job: Arc::new(job(SHOP)), origin, bound_node: Some("vm1".to_owned()), is_stopped: false }
    }

    fn is_refused(existing: &Existing, new: &Origin, groups: &str, node: Option<&str>) -> bool {
        let claim = Claim {
            replace: false,
            local_nodes: Vec::from_iter(new.node.clone()),
            chosen_node: node.map(str::to_owned),
            is_old_file_gone: existing.origin.file.starts_with("/gone/"),
        };
        existing.is_foreign(&job(groups), &Origin { claim, ..new.clone() })
    }

    #[test]
    fn only_the_same_project_may_update_a_job() {
        let (here, gone, other) = ("/a/app/c.yml", "/gone/app/c.yml", "/b/app/c.yml");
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
