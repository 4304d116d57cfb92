//! Converts a Compose service to a task and the settings for its group.

use std::collections::{BTreeMap, BTreeSet};

use jobspec::validate::{Step, docker};
use jobspec::yaml::quote;
use proto::model::{Condition, Container, ImageName, Program, Task};

use super::context::ServiceContext;
use super::converted::{DependsOn, Service};
use super::environment::Environment;
use super::extension;
use super::ports::ports;
use super::project::Project;
use super::value::{Node, Span, Value};
use super::volumes::{MountContext, volumes};
use super::{build, configs, container, deploy, keys, networks, restart, stack, update, variables};

/// Converts a service. The result is meaningful only if no error was recorded.
pub(super) fn service(
    project: &mut Project<'_>,
    name: &str,
    node: &Node,
    context: &ServiceContext<'_>,
) -> Service {
    if !matches!(node.value, Value::Map(_)) {
        let hint = "write `web: {image: nginx}`";
        project.expected::<()>(node, name, "a mapping (`key: value`)", hint);
    }
    keys::check(project, node, &keys::SERVICE, "a service");
    let mut task = Task::from_container(with_image(project, name, node, context.root, context.env));
    (task.env, task.sensitive_env) = variables::variables(project, node, context.env);
    let (network_of, links) = (network_of(project, node), links(project, node));
    let extension = extension::of_service(project, node);
    let mut networks = BTreeMap::new();
    if let Program::Container(container) = &mut task.program {
        container::read_container_settings(project, node, container);
        set_names(project, name, node, container);
        networks = networks::join(project, node, context.root, container);
        container.ephemeral = extension.is_ephemeral;
        if let Some(runtime) = container.runtime.as_ref().filter(|it| *it != "runc") {
            let at = node.get("runtime").map_or(node.at, |node| node.at);
            project.needs_installed(at, &format!("the Docker runtime {}", quote(runtime)));
        }
    }
    container::read_task_settings(project, node, &mut task);
    let ports = node.get("ports").map(|node| ports(project, node)).unwrap_or_default();
    let deploy_settings = deploy::deploy(project, node, &mut task);
    // A global service also runs on nodes that do not have the project's directory.
    let is_global = deploy_settings.replicas.is_none();
    let lacks_directory = is_global && project.options.project_directory.is_none() && !project.is_stack();
    let embeds = project.options.embed_files || lacks_directory;
    let mounts = MountContext { declared: context.root.get("volumes"), embeds };
    let mut volumes = node.get("volumes").map(|node| volumes(project, node, mounts)).unwrap_or_default();
    for mount in configs::mounts(project, node, context, embeds, &mut task.secrets) {
        volumes.retain(|other| other.to != mount.to);
        volumes.push(mount);
    }
    let mut service = Service {
        name: name.to_owned(),
        at: node.at,
        restart: restart::restart(project, node),
        task,
        ports,
        routes: Vec::new(),
        volumes,
        networks,
        placement: deploy_settings.placement,
        replicas: deploy_settings.replicas,
        is_batch: deploy_settings.is_batch,
        update: node.get("deploy").and_then(|deploy| update::update_config(project, deploy)),
        after: depends_on(project, node),
        network_of,
        links,
        volumes_from: volumes_from(project, node),
        extension,
    };
    if project.is_stack() {
        stack::adapt(project, node, &mut service);
    }
    if let Some(container) = service.task.container() {
        check(project, node, container);
    }
    service
}

/// Returns a container with the service's image or build. As in Compose, a named image is pulled by default.
fn with_image(
    project: &mut Project<'_>,
    name: &str,
    node: &Node,
    root: &Node,
    env: &Environment,
) -> Container {
    let is_forced = project.options.builds || node.get("pull_policy").and_then(Node::text) == Some("build");

    match (project.nonempty_text(node, "image"), node.entry("build")) {
        (Some(image), None) => Container::new(image),
        (Some(image), Some((key, _))) if !is_forced => {
            let text = format!(
                "`build` is ignored: nodes pull {} from its registry, so push it first or use `minijob run --build`",
                quote(image)
            );
            project.needs(key.at, format!("{image} in its registry"), text);
            Container::new(image)
        }
        (image, Some((_, section))) => {
            let image = image.map_or_else(|| default_image_name(&project.info.name, name), str::to_owned);
            Container {
                build: build::build(project, section, root, env).map(Box::new),
                ..Container::new(image)
            }
        }
        (None, None) => {
            let message = format!("{} has no `image`", quote(name));
            project.missing(node.at, message, "for example `image: nginx:1.27`");
            Container::new("none")
        }
    }
}

/// Returns Compose's default name for a built image.
fn default_image_name(project: &str, service: &str) -> String {
    format!("{}-{}", project.trim_end_matches(['-', '_']), proto::names::suggest_name(service))
}

/// Reports settings that Docker would reject.
fn check(project: &mut Project<'_>, node: &Node, container: &Container) {
    if let Err(reason) = ImageName::parse(&container.image) {
        let at = node.get("image").map_or(node.at, |node| node.at);
        let hint = "for example `nginx:1.27` or `registry.local:5000/shop:1.4`";
        project.error(at, format!("`image` is {}, which is {reason}", quote(&container.image)), hint);
    }
    for violation in docker::violations(container) {
        // Errors in `image` are reported above.
        let [_, Step::Key(key), ..] = violation.path.as_slice() else { continue };
        let compose_key = match key.as_str() {
            "dns_options" => "dns_opt",
            "name" => "container_name",
            key => key,
        };
        let at = node.get(compose_key).map_or(node.at, |node| node.at);
        let reason = violation.expected.map_or(violation.message, |expected| format!("expected {expected}"));
        project.error(at, format!("invalid `{compose_key}`: {reason}"), violation.hint);
    }
}

/// Sets the container's name, the labels by which other tools recognize it, and its network aliases.
fn set_names(project: &mut Project<'_>, name: &str, node: &Node, container: &mut Container) {
    if project.is_stack() {
        return stack::set_names(&project.info.name, name, container);
    }
    container.name = project.nonempty_text(node, "container_name").map(str::to_owned);
    // With these labels, Compose would treat the container as its own.
    container
        .labels
        .retain(|key, _| !matches!(key.strip_prefix("com.docker.compose."), Some("config-hash" | "oneoff")));
    container.labels.insert("com.docker.compose.project".to_owned(), project.info.name.clone());
    container.labels.insert("com.docker.compose.service".to_owned(), name.to_owned());
    let compose_name = container.name.clone().unwrap_or_else(|| format!("{}-{name}-1", project.info.name));
    let mut names = BTreeSet::from([compose_name]);
    names.extend(container.hostname.clone());
    // Keep the Compose name as an alias if it differs from the task name.
    names.insert(name.to_owned());
    names.remove(&proto::names::suggest_name(name));
    container.aliases = names.into_iter().collect();
}

fn network_of(project: &mut Project<'_>, node: &Node) -> Option<(String, Span)> {
    let mode = node.get("network_mode")?;
    let text = project.text(mode, "network_mode")?;
    text.strip_prefix("service:").map(|service| (service.to_owned(), mode.at))
}

/// Reads `links` as pairs of service name and alias.
fn links(project: &mut Project<'_>, node: &Node) -> Vec<(String, String, Span)> {
    let Some(links) = node.get("links") else { return Vec::new() };
    let link = |text: String| match text.split_once(':') {
        Some((service, alias)) => (service.to_owned(), alias.to_owned(), links.at),
        None => (text.clone(), text, links.at),
    };
    project.texts(links, "links").into_iter().map(link).collect()
}

fn volumes_from(project: &mut Project<'_>, node: &Node) -> Vec<(String, bool, Span)> {
    let Some(node) = node.get("volumes_from") else { return Vec::new() };
    let mut from = Vec::new();
    for text in project.texts(node, "volumes_from") {
        let (name, mode) = text.split_once(':').unwrap_or((&text, "rw"));
        if name == "container" {
            let hint =
                "list the volumes under `volumes`, and declare them with `external: true` at the top level";
            project.error(node.at, format!("{} is a container of another project", quote(&text)), hint);
            continue;
        }
        from.push((name.to_owned(), mode == "ro", node.at));
    }
    from
}

fn depends_on(project: &mut Project<'_>, node: &Node) -> Vec<DependsOn> {
    let mut after: BTreeMap<String, DependsOn> = BTreeMap::new();
    let Some(depends) = node.get("depends_on") else { return Vec::new() };
    if !matches!(depends.value, Value::Map(_)) {
        project.expected::<()>(depends, "depends_on", "a list of services", "write `depends_on: [db]`");
    }
    for (key, value) in depends.entries() {
        project.check_keys(value, "`depends_on`", &["condition", "required", "restart"]);
        let condition = match project.optional_text(value, "condition") {
            None | Some("service_started") => Condition::Started,
            Some("service_healthy") => Condition::Healthy,
            Some("service_completed_successfully") => Condition::Completed,
            Some(_) => {
                let node = value.get("condition").unwrap_or(value);
                let expected = "`service_started`, `service_healthy` or `service_completed_successfully`";
                project.expected(node, "condition", expected, "").unwrap_or(Condition::Started)
            }
        };
        let is_required = project.optional_flag(value, "required").unwrap_or(true);
        if !is_required && condition != Condition::Started {
            let text = format!(
                "despite `required: false`, the service does not start if {} fails",
                quote(&key.text)
            );
            project.note(value.at, text);
        }
        let restarts = project.optional_flag(value, "restart") == Some(true);
        if restarts {
            let text = format!(
                "`restart` replaces the service when the container settings of {} change, but not after `minijob restart`, a change of ports or mounts, or a new image with the same tag",
                quote(&key.text)
            );
            project.note(value.at, text);
        }
        let entry = DependsOn { service: key.text.clone(), at: key.at, condition, is_required, restarts };
        after.insert(key.text.clone(), entry);
    }
    after.into_values().collect()
}
