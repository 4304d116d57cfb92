//! Builds the job of a project: selects the services and divides them into groups.

use std::collections::{BTreeMap, BTreeSet};

use jobspec::validate::GROUPS_PER_JOB;
use jobspec::yaml::quote;
use proto::ids::{DEFAULT_NAMESPACE, JobKey};
use proto::model::{After, Condition, Job, JobType, Network, Program, RestartOn, Task, after};
use proto::names;

use super::context::ServiceContext;
use super::converted::{Service, Services};
use super::environment::Environment;
use super::group::{self, Members};
use super::naming::unique_name;
use super::project::Project;
use super::service::service;
use super::value::{Node, Span};
use super::{keys, permissions, references, stack, traefik, volumes};

pub(super) const NO_SERVICES: &str = "the file has no `services`";
pub(super) const SERVICES_HINT: &str = "for example `services: {web: {image: nginx}}`";

/// Builds the job and returns it with the position of each group. The result is meaningful only if no error
/// was recorded.
pub(super) fn job(
    project: &mut Project<'_>,
    root: &Node,
    env: &Environment,
) -> Option<(Job, BTreeMap<String, Span>)> {
    keys::check(project, root, &keys::TOP, "the file");
    let name = project.info.name.clone();
    let context = ServiceContext { env, root };
    let chosen = enabled_services(project, root, env)?;
    for (_, node) in &chosen {
        volumes::record_writable_paths(project, node, root);
    }
    let mut services = Services::new();
    for (service_name, node) in &chosen {
        let task = unique_name(service_name, |name| services.contains_key(name));
        if task != *service_name {
            let text = format!(
                "the service {} becomes the group `{task}` and is reachable by both names",
                quote(service_name)
            );
            project.inform(node.at, text);
        }
        services.insert(task, service(project, service_name, node, &context));
    }
    references::resolve(project, &mut services, root);
    let has_routes =
        project.options.traefik_routes || (project.is_stack() && !project.options.traefik_consul);
    // A service of an inactive profile has no copy that could answer a route.
    if has_routes && project.forced_service.is_none() {
        traefik::add_routes(project, &mut services, root);
    }
    check_cycles(project, &services);
    mark_steps(project, &mut services);
    note_remote(project, &services);
    note_udp(project, root, &services);
    if project.is_stack() {
        stack::report_risks(project, &services);
    }
    let partitions = partition(project, services);
    check_awaited_groups(project, &partitions);
    let spans = partitions.iter().map(|(name, part)| (name.clone(), part.at())).collect();
    let owners: BTreeMap<String, String> =
        partitions.iter().flat_map(|(group, part)| part.owners(group)).collect();
    let mut job =
        Job::new(JobKey::new(DEFAULT_NAMESPACE, unique_name(&name, |_| false)), JobType::Service, []);
    for (name, part) in partitions {
        let group = group::group(project, &name, part, &owners);
        job.groups.insert(name, Box::new(group));
    }
    let mut kinds = job.groups.values().map(|group| group.kind);
    job.kind = kinds.next().filter(|first| kinds.all(|kind| kind == *first)).unwrap_or(JobType::Service);
    job.colocate = !project.options.spread && job.groups.values().any(|group| !group.kind.is_per_node());
    permissions::report(project, &job);
    Some((job, spans))
}

/// Returns the services that have no profile or an enabled one.
fn enabled_services<'n>(
    project: &mut Project<'_>,
    root: &'n Node,
    env: &Environment,
) -> Option<Vec<(String, &'n Node)>> {
    // As in Compose, `--profile` replaces the variable.
    let from_env = env.get("COMPOSE_PROFILES").filter(|_| project.options.profiles.is_empty());
    let from_env = from_env.unwrap_or_default();
    let named = project.options.profiles.iter().map(String::as_str).chain(from_env.split(','));
    let enabled_profiles: BTreeSet<String> = named.map(|name| name.trim().to_owned()).collect();
    let all = root.section("services");
    if all.is_empty() {
        project.missing(root.at, NO_SERVICES, SERVICES_HINT);
        return None;
    }
    if all.len() > GROUPS_PER_JOB {
        let message = format!("{} services, but a project may have at most {}", all.len(), GROUPS_PER_JOB);
        return project.reject(root.at, message, "split the file");
    }
    let mut chosen = Vec::new();
    let mut disabled_profiles = BTreeSet::new();
    for (key, node) in all {
        let profiles = node.get("profiles").map(|node| project.texts(node, "profiles")).unwrap_or_default();
        if profiles.is_empty()
            || project.forced_service == Some(key.text.as_str())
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
        project.inform(key.at, text);
        project.info.skipped_services.insert(names::suggest_name(&key.text));
        disabled_profiles.extend(profiles);
    }
    if chosen.is_empty() {
        let names: Vec<String> = disabled_profiles.iter().map(|name| format!("`--profile {name}`")).collect();
        let message = "every service has a profile, and no profile is enabled";
        return project.reject(root.at, message, format!("enable one: {}", names.join(", ")));
    }
    Some(chosen)
}

/// Reports services that wait for each other.
fn check_cycles(project: &mut Project<'_>, services: &Services) {
    let task = |service: &Service| {
        let after =
            service.after.iter().map(|it| After { task: it.service.clone(), condition: it.condition });
        (service.name.clone(), Box::new(Task { after: after.collect(), ..Task::new("") }))
    };
    let cycles = after::validate(&services.values().map(task).collect());
    let Some((name, message, hint)) = cycles.into_iter().next() else { return };
    let first = services.values().find(|service| service.name == name).and_then(|it| it.after.first());
    project.error(first.map_or(Project::start(), |after| after.at), message, hint);
}

/// Marks the services that others wait for to complete as batch services.
fn mark_steps(project: &mut Project<'_>, services: &mut Services) {
    let all = services.values().flat_map(|service| &service.after);
    let awaited = all.filter(|after| after.condition == Condition::Completed);
    let steps: BTreeSet<String> = awaited.map(|after| after.service.clone()).collect();
    for service in services.values_mut().filter(|service| steps.contains(&service.name)) {
        service.is_batch = true;
        if service.restart.on == RestartOn::Any {
            let text = format!(
                "{} is not restarted after it succeeds, because other services wait for it to complete",
                quote(&service.name)
            );
            project.note(service.at, text);
        }
    }
}

/// Reports a wait for the completion of a service in another group that also has long-running services. Groups
/// wait for whole groups.
fn check_awaited_groups(project: &mut Project<'_>, partitions: &BTreeMap<String, Members>) {
    for (name, part) in partitions {
        let running =
            partitions.iter().filter(|(other, it)| *other != name && it.0.values().any(|it| !it.is_batch));
        let is_member =
            |service: &str| running.clone().any(|(_, it)| it.0.values().any(|it| it.name == service));
        let after = part.0.values().flat_map(|service| &service.after);
        for after in after.filter(|it| it.condition == Condition::Completed && is_member(&it.service)) {
            let message = format!(
                "cannot wait for {} to complete, because it shares a network with a long-running service",
                quote(&after.service)
            );
            let hint = "use `condition: service_started`, or remove the `network_mode`";
            project.error(after.at, message, hint);
        }
    }
}

/// Notes the services that may run on another node than the rest of the project.
fn note_remote(project: &mut Project<'_>, services: &Services) {
    let is_remote = |service: &&Service| project.options.spread || service.replicas.is_none();
    if let Some(service) =
        services.values().find(is_remote).filter(|_| services.len() > 1 && !project.is_stack())
    {
        let text = match project.options.spread {
            true => {
                "with `--spread`, services reach each other by name only over TCP, even on one node, and services on different nodes do not share volumes"
            }
            false => {
                "with `mode: global`, services on different nodes reach each other by name only over TCP, and do not share volumes"
            }
        };
        project.note(service.at, text);
    }
    let is_internal = |it: &&Service| !it.networks.is_empty() && it.networks.values().all(|net| net.internal);
    if project.options.spread {
        for service in services.values().filter(is_internal) {
            let remedy = if project.is_stack() { "`internal`" } else { "`internal` or `--spread`" };
            let text = format!(
                "{} has only internal networks, so it cannot connect to services on other nodes; remove {remedy}",
                quote(&service.name)
            );
            project.risk(service.at, text);
        }
    }
}

/// Notes the first sign that the services of a spread project use UDP. A node also reports the datagrams that it refuses.
fn note_udp(project: &mut Project<'_>, root: &Node, services: &Services) {
    /// StatsD and Jaeger's agent use UDP by default.
    const SIGNS: [&str; 4] = ["udp", "statsd", ":8125", ":6831"];
    if !project.options.spread || services.len() < 2 {
        return;
    }

    let is_sign = |text: &str| SIGNS.iter().any(|sign| text.to_ascii_lowercase().contains(sign));
    if let Some(node) = root.get("services").and_then(|all| all.find_text(&is_sign)) {
        let text = "UDP to a service name is lost, even on one node; use TCP, or publish the UDP port and send to the address of its node";
        project.risk(node.at, text);
    }
}

/// Gives each service its own group. A service with `network_mode: service:NAME` joins the group of NAME.
fn partition(project: &mut Project<'_>, services: Services) -> BTreeMap<String, Members> {
    let owner_of = |(task, service): (&String, &Service)| {
        let find = |name: &str| services.iter().find(|(_, other)| other.name == name);
        let chain = std::iter::successors(Some((task, service)), |(_, it)| find(&it.network_of.as_ref()?.0));
        // The limit ends a cycle, which is reported elsewhere.
        let (name, owner) = chain.take(services.len()).last().unwrap_or((task, service));
        let mode = owner.task.container().map(|container| (container.network, container.network_of.clone()));
        (name.clone(), mode.unwrap_or_default())
    };
    let owners: Vec<(String, (Network, Option<String>))> = services.iter().map(owner_of).collect();
    let mut parts: BTreeMap<String, Members> = BTreeMap::new();
    for ((task, mut service), (owner, (network, network_of))) in services.into_iter().zip(&owners) {
        let is_shared = network.publishes() && owners.iter().filter(|(other, _)| other == owner).count() > 1;
        if let Program::Container(container) = &mut service.task.program {
            container.network = if is_shared { Network::Shared } else { *network };
            container.network_of.clone_from(network_of);
        }
        if is_shared && service.replicas != Some(1) {
            let message =
                format!("{} shares a network but does not have exactly one replica", quote(&service.name));
            project.error(service.at, message, "remove `replicas`, `scale` or `mode: global`");
        }
        if let Some((of, at)) = service.network_of.as_ref().filter(|_| is_shared) {
            let (name, of) = (quote(&service.name), quote(of));
            project
                .note(*at, format!("{name} shares the network of {of}, so a change of either replaces both"));
        }
        let group = if is_shared { owner.clone() } else { task.clone() };
        parts.entry(group).or_default().0.insert(task, service);
    }
    parts
}
