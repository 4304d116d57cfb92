//! A project as one job: which services it has, and which of them share a group.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use jobspec::validate::TASKS_PER_GROUP;
use jobspec::yaml::{did_you_mean, nearest, quote};
use proto::ids::{DEFAULT_NAMESPACE, JobKey};
use proto::model::dependency::{Wrong, faults};
use proto::model::{Condition, Dependency, Group, Job, JobType, Network, Program};
use proto::names;
use proto::names::NAME_CHARS;

use super::environment::Environment;
use super::group::{self, Members};
use super::project::Project;
use super::service::{Around, Service, service};
use super::value::{Node, Span};
use super::volumes::Declared;
use super::{keys, networks};

/// The services of a project that run, each with the name of its task.
pub(super) type Services = BTreeMap<String, Service>;

/// Makes the job of a project; with faults it makes no sense.
pub(super) fn job(
    project: &mut Project<'_>,
    file: &str,
    root: &Node,
    env: &Environment,
) -> Option<(Job, BTreeMap<String, Span>)> {
    keys::top(project, root);
    let name = name(project, file, root, env);
    project.name.clone_from(&name);
    let around =
        Around { env, volumes: Declared { prefix: format!("{name}_"), section: root.get("volumes") }, root };
    let chosen = chosen(project, root, env)?;
    let mut services = Services::new();
    for (service_name, node) in &chosen {
        let task = free_name(service_name, |name| services.contains_key(name));
        if task != *service_name {
            let text = format!(
                "the service {} becomes the task `{task}`, and is found by both names",
                quote(service_name)
            );
            project.note(node.at, text);
        }
        services.insert(task, service(project, service_name, node, &around));
    }
    networks::networks(project, root, &chosen);
    known(project, &mut services, root);
    join(project, &mut services);
    let job_name = free_name(&name, |_| false);
    let parts = parts(project, &job_name, services);
    let places = parts.iter().map(|(name, part)| (name.clone(), part.at())).collect();
    let mut groups: BTreeMap<String, Box<Group>> = BTreeMap::new();
    let names: BTreeMap<String, String> = parts.iter().flat_map(|(group, part)| part.owners(group)).collect();
    for (name, part) in parts {
        groups.insert(name, Box::new(group::group(project, part, &names)));
    }
    without_cycles(project, &job_name, &mut groups, &places);
    let mut kinds = groups.values().map(|group| group.kind);
    let first = kinds.next().unwrap_or(JobType::Service);
    let kind = if kinds.all(|kind| kind == first) { first } else { JobType::Service };
    Some((Job { groups, ..Job::new(JobKey::new(DEFAULT_NAMESPACE, job_name), kind, []) }, places))
}

/// Returns what compose calls the project: its volumes begin with it.
fn name(project: &mut Project<'_>, file: &str, root: &Node, env: &Environment) -> String {
    let of_file = root.get("name").and_then(|node| project.text(node, "name")).map(str::to_owned);
    let of_env = || env.get("COMPOSE_PROJECT_NAME").filter(|name| !name.is_empty());
    let given = project.asked.project.clone().or_else(of_env).or(of_file);
    let folder =
        || project.given.base.and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned());
    let stem = || Path::new(file).file_stem().map(|stem| stem.to_string_lossy().into_owned());
    let name = given.filter(|name| !name.is_empty()).or_else(folder).or_else(stem).unwrap_or_default();
    let fits = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let plain: String = name.to_lowercase().chars().filter(fits).collect();
    let plain = plain.trim_start_matches(['_', '-']);
    if plain.is_empty() { "compose".to_owned() } else { plain.to_owned() }
}

/// A name by our rules that is not taken yet.
pub(super) fn free_name(wanted: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let name = names::proposed_name(wanted);
    let name = if name.is_empty() { "compose".to_owned() } else { name };
    let numbered = (2..).map(|number| {
        let ending = format!("-{number}");
        let room = NAME_CHARS - ending.len();
        format!("{}{ending}", name[..name.len().min(room)].trim_end_matches('-'))
    });
    std::iter::once(name.clone()).chain(numbered).find(|name| !is_taken(name)).unwrap_or(name)
}

/// Returns the services that run: those without `profiles`, and those whose profile is asked for.
fn chosen<'n>(
    project: &mut Project<'_>,
    root: &'n Node,
    env: &Environment,
) -> Option<Vec<(String, &'n Node)>> {
    let of_env = env.get("COMPOSE_PROFILES").unwrap_or_default();
    let asked: BTreeSet<String> = project
        .asked
        .profiles
        .iter()
        .map(String::as_str)
        .chain(of_env.split(','))
        .map(|name| name.trim().to_owned())
        .collect();
    let all = root.get("services").map(Node::entries).unwrap_or_default();
    if all.is_empty() {
        project.missing(
            root.at,
            "the file has no `services`",
            "for example `services: {web: {image: nginx}}`",
        );
        return None;
    }
    if all.len() > TASKS_PER_GROUP {
        let message = format!("{} services, at most {} in a project", all.len(), TASKS_PER_GROUP);
        project.fault(root.at, message, "split the file");
        return None;
    }
    let mut chosen = Vec::new();
    let mut others = BTreeSet::new();
    for (key, node) in all {
        let profiles = node.get("profiles").map(|node| project.texts(node, "profiles")).unwrap_or_default();
        if profiles.is_empty() || asked.contains("*") || profiles.iter().any(|name| asked.contains(name)) {
            chosen.push((key.text.clone(), node));
            continue;
        }
        let text = format!(
            "{} is left out for its profile: `--profile {}` takes it in",
            quote(&key.text),
            profiles[0]
        );
        project.note(key.at, text);
        others.extend(profiles);
    }
    if chosen.is_empty() {
        let names: Vec<String> = others.iter().map(|name| format!("`--profile {name}`")).collect();
        project.fault(
            root.at,
            "every service has a profile, and none is asked for",
            format!("say which: {}", names.join(", ")),
        );
        return None;
    }
    Some(chosen)
}

/// Checks that what services name is there, and takes over what follows from it within the project.
fn known(project: &mut Project<'_>, services: &mut Services, root: &Node) {
    let by_name: BTreeMap<String, String> =
        services.iter().map(|(task, service)| (service.name.clone(), task.clone())).collect();
    let all = root.get("services").map(Node::entries).unwrap_or_default();
    let mut missing = |at: Span, name: &str, what: &str| {
        let is_out = all.iter().find(|(key, _)| key.text == name);
        let near = nearest(name, by_name.keys().map(String::as_str)).map(did_you_mean).unwrap_or_default();
        let (why, hint) = match is_out.and_then(|(_, node)| node.get("profiles")) {
            Some(_) => ("is left out for its profile", "ask for that with `--profile`".to_owned()),
            None => ("is no service of this file", near),
        };
        project.missing(at, format!("`{what}` names {}, which {why}", quote(name)), hint);
    };
    let mut aliases: Vec<(String, String)> = Vec::new();
    let mut volumes = Vec::new();
    for (task, service) in services.iter_mut() {
        service.after.retain(|after| {
            let is_known = by_name.contains_key(&after.service);
            if !is_known && after.is_needed {
                missing(after.at, &after.service, "depends_on");
            }
            is_known
        });
        for (of, alias, at) in &service.links {
            match by_name.get(of) {
                Some(other) => aliases.push((other.clone(), alias.clone())),
                None => missing(*at, of, "links"),
            }
        }
        for (of, read_only, at) in &service.volumes_from {
            match by_name.get(of) {
                Some(other) => volumes.push((task.clone(), other.clone(), *read_only)),
                None => missing(*at, of, "volumes_from"),
            }
        }
        if let Some((of, at)) = &service.network_of
            && !by_name.contains_key(of)
        {
            missing(*at, of, "network_mode");
        }
    }
    for (task, alias) in aliases {
        let Some(service) = services.get_mut(&task) else { continue };
        if let Program::Container(container) = &mut service.task.program
            && alias != task
            && !container.aliases.contains(&alias)
        {
            container.aliases.push(alias);
        }
    }
    for (task, other, read_only) in volumes {
        let theirs = services.get(&other).map(|service| service.volumes.clone()).unwrap_or_default();
        let Some(service) = services.get_mut(&task) else { continue };
        for mut volume in theirs {
            if service.volumes.iter().all(|own| own.to != volume.to) {
                volume.read_only |= read_only;
                service.volumes.push(volume);
            }
        }
    }
}

/// Puts services that share a network (`network_mode: service:x`) onto one.
fn join(project: &mut Project<'_>, services: &mut Services) {
    let sharing: Vec<(String, String, Span)> = services
        .iter()
        .filter_map(|(task, service)| {
            let (of, at) = service.network_of.as_ref()?;
            Some((task.clone(), of.clone(), *at))
        })
        .collect();
    let mut targets = BTreeSet::new();
    for (task, of, at) in sharing {
        let Some(owner) = services.values_mut().find(|service| service.name == of) else { continue };
        let Program::Container(container) = &mut owner.task.program else { continue };
        let network = match container.network {
            Network::Bridge => Network::Shared,
            other => other,
        };
        container.network = network;
        if network == Network::Shared {
            targets.insert(of);
        }
        if targets.len() > 1 {
            let hint = "all services that share a network share one: put them into files of their own";
            project.fault(at, "services share the networks of different ones", hint);
        }
        if let Some(Program::Container(container)) =
            services.get_mut(&task).map(|service| &mut service.task.program)
        {
            container.network = network;
        }
    }
}

/// Says which services share a group: all that are there once, unless each is to have its own.
fn parts(project: &mut Project<'_>, job: &str, services: Services) -> BTreeMap<String, Members> {
    let is_alone = services.len() == 1;
    let sharing: BTreeSet<String> =
        services.values().filter_map(|one| Some(one.network_of.as_ref()?.0.clone())).collect();
    let mut parts: BTreeMap<String, Members> = BTreeMap::new();
    let mut together = Members::default();
    for (task, service) in services {
        let is_bound = service.network_of.is_some() || sharing.contains(&service.name);
        let is_usual = service.replicas == Some(1) && !service.is_batch;
        if is_bound && !is_usual {
            let hint = "services that share a network run once, and on one node";
            project.fault(
                service.at,
                format!("{} shares a network, and is not there once", quote(&service.name)),
                hint,
            );
        }
        if is_alone || is_bound || (is_usual && !project.asked.spread) {
            together.0.insert(task, service);
            continue;
        }
        let many = match service.replicas {
            None => "runs on every node".to_owned(),
            Some(1) => "may run on another node".to_owned(),
            Some(count) => format!("has {count} replicas"),
        };
        let text = format!(
            "{} {many}, in a group of its own: it and the other services do not find each other by name; give addresses in `environment`",
            quote(&service.name)
        );
        project.needs(service.at, format!("addresses for {}", service.name), text);
        parts.insert(task.clone(), Members(BTreeMap::from([(task, service)])));
    }
    if !together.0.is_empty() {
        parts.insert(free_name(job, |name| parts.contains_key(name)), together);
    }
    parts
}

/// Takes out what groups could wait for without end: services of one group wait for services of another, and these for others of the first.
fn without_cycles(
    project: &mut Project<'_>,
    job: &str,
    groups: &mut BTreeMap<String, Box<Group>>,
    places: &BTreeMap<String, Span>,
) {
    loop {
        let found = faults(job, groups).into_iter().next();
        let Some((name, at, wrong)) = found else { return };
        let Some(group) = groups.get_mut(&name).filter(|group| at < group.depends_on.len()) else { return };
        let Dependency { group: other, condition, .. } = &mut group.depends_on[at];
        let other = other.clone().unwrap_or_default();
        let place = places.get(&name).copied().unwrap_or(Project::start());
        if wrong == Wrong::NeverCompletes && *condition == Condition::Completed {
            *condition = Condition::Started;
            project.note(
                place,
                format!(
                    "group `{name}` waits for group `{other}` to start, not for one service of it to be done"
                ),
            );
            continue;
        }
        group.depends_on.remove(at);
        if wrong != Wrong::Twice {
            project.note(place, format!("group `{name}` does not wait for group `{other}`, whose services wait for others of `{name}`"));
        }
    }
}
