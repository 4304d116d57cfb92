//! Builds the job of a project: selects the services and divides them into groups.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use jobspec::validate::TASKS_PER_GROUP;
use jobspec::yaml::{did_you_mean, nearest, quote};
use proto::ids::{DEFAULT_NAMESPACE, JobKey};
use proto::model::dependency::{DependencyError, validate};
use proto::model::{Condition, Dependency, Group, Job, JobType, Network, Program};
use proto::names;
use proto::names::MAX_NAME_LEN;

use super::environment::Environment;
use super::group::{self, Members};
use super::project::Project;
use super::service::{Service, ServiceContext, service};
use super::value::{Node, Span};
use super::volumes::DeclaredVolumes;
use super::{keys, networks};

/// The enabled services, keyed by task name.
pub(super) type Services = BTreeMap<String, Service>;

/// Builds the job and returns it with the position of each group. The result is meaningful only if no error
/// was recorded.
pub(super) fn job(
    project: &mut Project<'_>,
    file: &str,
    root: &Node,
    env: &Environment,
) -> Option<(Job, BTreeMap<String, Span>)> {
    keys::check_top_level(project, root);
    let name = project_name(project, file, root, env);
    project.name.clone_from(&name);
    let context = ServiceContext {
        env,
        volumes: DeclaredVolumes { prefix: format!("{name}_"), section: root.get("volumes") },
        root,
    };
    let chosen = enabled_services(project, root, env)?;
    let mut services = Services::new();
    for (service_name, node) in &chosen {
        let task = unique_name(service_name, |name| services.contains_key(name));
        if task != *service_name {
            let text = format!(
                "the service {} becomes the task `{task}` and is reachable by both names",
                quote(service_name)
            );
            project.note(node.at, text);
        }
        services.insert(task, service(project, service_name, node, &context));
    }
    networks::check(project, root, &chosen);
    resolve_references(project, &mut services, root);
    share_networks(project, &mut services);
    let job_name = unique_name(&name, |_| false);
    let partitions = partition(project, &job_name, services);
    let spans = partitions.iter().map(|(name, part)| (name.clone(), part.at())).collect();
    let mut groups: BTreeMap<String, Box<Group>> = BTreeMap::new();
    let names: BTreeMap<String, String> =
        partitions.iter().flat_map(|(group, part)| part.owners(group)).collect();
    for (name, part) in partitions {
        groups.insert(name, Box::new(group::group(project, part, &names)));
    }
    fix_dependencies(project, &job_name, &mut groups, &spans);
    let mut kinds = groups.values().map(|group| group.kind);
    let first = kinds.next().unwrap_or(JobType::Service);
    let kind = if kinds.all(|kind| kind == first) { first } else { JobType::Service };
    Some((Job { groups, ..Job::new(JobKey::new(DEFAULT_NAMESPACE, job_name), kind, []) }, spans))
}

/// Returns the Compose project name, which prefixes the volume names.
fn project_name(project: &mut Project<'_>, file: &str, root: &Node, env: &Environment) -> String {
    let from_file = root.get("name").and_then(|node| project.text(node, "name")).map(str::to_owned);
    let from_env = || env.get("COMPOSE_PROJECT_NAME").filter(|name| !name.is_empty());
    let given = project.options.project.clone().or_else(from_env).or(from_file);
    let dir = || project.given.base.and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned());
    let stem = || Path::new(file).file_stem().map(|stem| stem.to_string_lossy().into_owned());
    let name = given.filter(|name| !name.is_empty()).or_else(dir).or_else(stem).unwrap_or_default();
    let is_allowed = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let plain: String = name.to_lowercase().chars().filter(is_allowed).collect();
    let plain = plain.trim_start_matches(['_', '-']);
    if plain.is_empty() { "compose".to_owned() } else { plain.to_owned() }
}

/// Returns a valid minijob name that is based on `preferred` and is not taken.
pub(super) fn unique_name(preferred: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let name = names::suggest_name(preferred);
    let name = if name.is_empty() { "compose".to_owned() } else { name };
    let numbered = (2..).map(|number| {
        let ending = format!("-{number}");
        let max_len = MAX_NAME_LEN - ending.len();
        format!("{}{ending}", name[..name.len().min(max_len)].trim_end_matches('-'))
    });
    std::iter::once(name.clone()).chain(numbered).find(|name| !is_taken(name)).unwrap_or(name)
}

/// Returns the services that have no profile or an enabled one.
fn enabled_services<'n>(
    project: &mut Project<'_>,
    root: &'n Node,
    env: &Environment,
) -> Option<Vec<(String, &'n Node)>> {
    let from_env = env.get("COMPOSE_PROFILES").unwrap_or_default();
    let enabled_profiles: BTreeSet<String> = project
        .options
        .profiles
        .iter()
        .map(String::as_str)
        .chain(from_env.split(','))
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
        let message = format!("{} services, but a project may have at most {}", all.len(), TASKS_PER_GROUP);
        project.error(root.at, message, "split the file");
        return None;
    }
    let mut chosen = Vec::new();
    let mut disabled_profiles = BTreeSet::new();
    for (key, node) in all {
        let profiles = node.get("profiles").map(|node| project.texts(node, "profiles")).unwrap_or_default();
        if profiles.is_empty()
            || enabled_profiles.contains("*")
            || profiles.iter().any(|name| enabled_profiles.contains(name))
        {
            chosen.push((key.text.clone(), node));
            continue;
        }
        let text = format!(
            "{} is skipped because of its profile: enable it with `--profile {}`",
            quote(&key.text),
            profiles[0]
        );
        project.note(key.at, text);
        disabled_profiles.extend(profiles);
    }
    if chosen.is_empty() {
        let names: Vec<String> = disabled_profiles.iter().map(|name| format!("`--profile {name}`")).collect();
        project.error(
            root.at,
            "every service has a profile, and no profile is enabled",
            format!("enable one: {}", names.join(", ")),
        );
        return None;
    }
    Some(chosen)
}

/// Validates references between services, and applies `links` and `volumes_from`.
fn resolve_references(project: &mut Project<'_>, services: &mut Services, root: &Node) {
    let by_name: BTreeMap<String, String> =
        services.iter().map(|(task, service)| (service.name.clone(), task.clone())).collect();
    let all = root.get("services").map(Node::entries).unwrap_or_default();
    let mut missing = |at: Span, name: &str, section: &str| {
        let declared = all.iter().find(|(key, _)| key.text == name);
        let near = nearest(name, by_name.keys().map(String::as_str)).map(did_you_mean).unwrap_or_default();
        let (reason, hint) = match declared.and_then(|(_, node)| node.get("profiles")) {
            Some(_) => {
                ("is skipped because of its profile", "enable the profile with `--profile`".to_owned())
            }
            None => ("is not a service in this file", near),
        };
        project.missing(at, format!("`{section}` names {}, which {reason}", quote(name)), hint);
    };
    let mut aliases: Vec<(String, String)> = Vec::new();
    let mut volumes = Vec::new();
    for (task, service) in services.iter_mut() {
        service.after.retain(|after| {
            let is_known = by_name.contains_key(&after.service);
            if !is_known && after.is_required {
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
        let inherited = services.get(&other).map(|service| service.volumes.clone()).unwrap_or_default();
        let Some(service) = services.get_mut(&task) else { continue };
        for mut volume in inherited {
            if service.volumes.iter().all(|own| own.to != volume.to) {
                volume.read_only |= read_only;
                service.volumes.push(volume);
            }
        }
    }
}

/// Applies `network_mode: service:NAME` by giving both services the same network.
fn share_networks(project: &mut Project<'_>, services: &mut Services) {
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
            let hint = "a project can have only one shared network: move these services to separate files";
            project.error(at, "`network_mode` refers to more than one service", hint);
        }
        if let Some(Program::Container(container)) =
            services.get_mut(&task).map(|service| &mut service.task.program)
        {
            container.network = network;
        }
    }
}

/// Divides the services into groups. Single-replica services share one group unless `--spread` is given.
fn partition(project: &mut Project<'_>, job: &str, services: Services) -> BTreeMap<String, Members> {
    let is_alone = services.len() == 1;
    let sharing: BTreeSet<String> =
        services.values().filter_map(|one| Some(one.network_of.as_ref()?.0.clone())).collect();
    let mut parts: BTreeMap<String, Members> = BTreeMap::new();
    let mut together = Members::default();
    for (task, service) in services {
        let is_bound = service.network_of.is_some() || sharing.contains(&service.name);
        let is_single = service.replicas == Some(1) && !service.is_batch;
        if is_bound && !is_single {
            let hint = "services that share a network must have one replica and run on the same node";
            project.error(
                service.at,
                format!("{} shares a network but is not a single-replica service", quote(&service.name)),
                hint,
            );
        }
        if is_alone || is_bound || (is_single && !project.options.spread) {
            together.0.insert(task, service);
            continue;
        }
        let reason = match service.replicas {
            None => "runs on every node".to_owned(),
            Some(1) => "may run on another node".to_owned(),
            Some(count) => format!("has {count} replicas"),
        };
        let text = format!(
            "{} {reason}, so it gets a separate group: it and the other services cannot reach each other by name; set their addresses in `environment`",
            quote(&service.name)
        );
        project.needs(service.at, format!("addresses for {}", service.name), text);
        parts.insert(task.clone(), Members(BTreeMap::from([(task, service)])));
    }
    if !together.0.is_empty() {
        parts.insert(unique_name(job, |name| parts.contains_key(name)), together);
    }
    parts
}

/// Removes or weakens group dependencies that could never be satisfied, such as cycles created by grouping.
fn fix_dependencies(
    project: &mut Project<'_>,
    job: &str,
    groups: &mut BTreeMap<String, Box<Group>>,
    spans: &BTreeMap<String, Span>,
) {
    loop {
        let found = validate(job, groups).into_iter().next();
        let Some((name, at, problem)) = found else { return };
        let Some(group) = groups.get_mut(&name).filter(|group| at < group.depends_on.len()) else { return };
        let Dependency { group: other, condition, .. } = &mut group.depends_on[at];
        let other = other.clone().unwrap_or_default();
        let span = spans.get(&name).copied().unwrap_or(Project::start());
        if problem == DependencyError::NeverCompletes && *condition == Condition::Completed {
            *condition = Condition::Started;
            project.note(
                span,
                format!(
                    "group `{name}` waits for group `{other}` to start, instead of waiting for one of its services to complete"
                ),
            );
            continue;
        }
        group.depends_on.remove(at);
        if problem != DependencyError::Duplicate {
            project.note(span, format!("group `{name}` does not wait for group `{other}`, because the two groups would wait for each other"));
        }
    }
}
