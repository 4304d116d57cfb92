//! Converts the services of inactive profiles to groups with a count of 0, which `minijob exec --new` can run.
//!
//! Each one is converted in a copy of the project, so that its errors, notes and builds never affect the others.

use std::collections::BTreeMap;

use jobspec::yaml::quote;
use proto::model::{Group, Job, Program, Pull};
use proto::names::suggest_name;

use super::environment::Environment;
use super::job;
use super::options::Options;
use super::project::Project;
use super::value::Node;
use crate::round_trip;

/// Returns the groups that can be added to `active`, and records for each service whether it can. `loaded` is
/// the project before its services were converted.
pub(super) fn groups(
    (project, loaded): (&mut Project<'_>, &Project<'_>),
    (root, env): (&Node, &Environment),
    active: &Job,
) -> BTreeMap<String, Box<Group>> {
    let mut whole = active.clone();
    for (key, node) in root.section("services") {
        let name = suggest_name(&key.text);
        if !project.info.skipped_services.contains(&name) || whole.groups.contains_key(&name) {
            continue;
        }
        let convert = |profiles: &[String]| {
            let mut options = Options { builds: true, ..loaded.options.clone() };
            options.profiles.extend_from_slice(profiles);
            let mut trial = loaded.trial(&options, &key.text);
            let converted = job::job(&mut trial, root, env);
            trial.first_error().map_or(converted.map(|it| it.0).ok_or_else(String::new), Err)
        };
        // As with `docker compose run`, the service may refer to others in its profiles.
        let profiles = node.get("profiles").map(|node| project.texts(node, "profiles")).unwrap_or_default();
        let converted = convert(&[]).or_else(|error| convert(&profiles).map_err(|_| error));
        let is_local = node.get("image").is_none();
        let text = match converted.and_then(|trial| add(&mut whole, trial, &name, is_local)) {
            Ok(()) => format!(
                "`minijob exec --new {}/{name}` runs {} as a one-off task",
                active.key.name,
                quote(&key.text)
            ),
            Err(reason) => format!("`exec --new` cannot run {}: {reason}", quote(&key.text)),
        };
        project.cluster_note(key.at, text);
    }
    whole.groups.into_iter().filter(|(name, _)| !active.groups.contains_key(name)).collect()
}

/// Moves the group `name` from `trial` to `job`. `is_local` means that its image is in no registry.
fn add(job: &mut Job, mut trial: Job, name: &str, is_local: bool) -> Result<(), String> {
    let mut group = trial.groups.remove(name).ok_or("it shares the network of another service")?;
    let mut others = trial.groups.iter().filter_map(|(name, other)| Some((job.groups.get(name)?, other)));
    if others.any(|(own, other)| own.volumes != other.volumes) {
        return Err("it shares a volume that is anonymous or is copied into the job".to_owned());
    }
    // The servers reject a job that names a secret without a value.
    let used = || job.groups.values().flat_map(|group| group.tasks.values()).flat_map(|task| &task.secrets);
    let mut needed = group.tasks.values().flat_map(|task| &task.secrets);
    if let Some(secret) = needed.find(|secret| used().all(|other| other.name != secret.name)) {
        return Err(format!("no active service uses its secret `{}`", secret.name));
    }
    (group.count, group.keeps_count, group.depends_on) = (0, false, Vec::new());
    for task in group.tasks.values_mut().filter(|_| is_local) {
        if let Program::Container(container) = &mut task.program {
            container.pull = Pull::Never;
        }
    }
    job.groups.insert(name.to_owned(), group);
    let Some(error) = round_trip::check(job).into_iter().next() else { return Ok(()) };
    job.groups.remove(name);
    Err(error.message)
}

#[cfg(test)]
mod tests {
    use jobspec::yaml::Inputs;

    use super::super::{Options, convert};

    #[test]
    fn inactive_services_have_a_count_of_zero_and_never_fail_the_project() {
        let text = "name: shop
services:
  db: {image: pg, volumes: ['data:/data', /scratch]}
  backup: {image: pg, profiles: [tools], volumes: ['data:/data'], depends_on: [db, cache]}
  cache: {image: redis, profiles: [tools]}
  broken: {image: pg, profiles: [other], ports: [nonsense]}
  copier: {image: pg, profiles: [third], volumes_from: [db]}
volumes: {data: {}}
";
        let converted = convert("compose.yml", text, &Inputs::default(), &Options::default());
        let info = converted.project.expect("a project");
        assert_eq!(Vec::from_iter(converted.jobs.expect("it converts")[0].groups.keys()), ["db"]);
        assert_eq!(Vec::from_iter(info.standby_groups.keys()), ["backup", "cache"]);
        let backup = &info.standby_groups["backup"];
        assert_eq!((backup.count, backup.depends_on.len()), (0, 0));
        assert_eq!(backup.volumes["data"].source.name(), "shop_data");
        for text in ["cannot run `broken`", "cannot run `copier`", "`minijob exec --new shop/backup` runs"] {
            assert!(converted.notes.iter().any(|note| note.text.contains(text)), "{:?}", converted.notes);
        }
    }
}
