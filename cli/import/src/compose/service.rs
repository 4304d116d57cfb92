//! A service as a task: its image, what it is given, what it is allowed.

use std::collections::{BTreeMap, BTreeSet};

use jobspec::validate::{Step, docker};
use jobspec::yaml::quote;
use proto::model::{Condition, Container, ImageName, Placement, Program, Restart, Task};

use super::environment::Environment;
use super::ports::{Published, ports};
use super::project::Project;
use super::value::{Node, Span, Value};
use super::volumes::{Declared, Mounted, volumes};
use super::{build, carried, container, deploy, keys, restart, variables};

/// A service, before it is known what it shares a group with.
pub(super) struct Service {
    /// As the file names it.
    pub name: String,
    pub at: Span,
    pub task: Task,
    pub restart: Restart,
    pub ports: Vec<Published>,
    pub volumes: Vec<Mounted>,
    pub placement: Placement,
    /// How many of it; none: one on every node.
    pub replicas: Option<u32>,
    /// Whether it is done when it has ended well.
    pub is_batch: bool,
    /// Services that must have come so far before it starts.
    pub after: Vec<After>,
    /// The service whose network it shares.
    pub network_of: Option<(String, Span)>,
    /// Services that it knows by further names, each with that name.
    pub links: Vec<(String, String, Span)>,
    /// Services whose volumes it has, too, and whether it may only read them.
    pub volumes_from: Vec<(String, bool, Span)>,
}

/// A service that another one waits for.
pub(super) struct After {
    pub service: String,
    pub at: Span,
    pub condition: Condition,
    /// Whether it is an error that there is none.
    pub is_needed: bool,
}

/// What services of a project are read with.
pub(super) struct Around<'n> {
    pub env: &'n Environment,
    pub volumes: Declared<'n>,
    pub root: &'n Node,
}

/// Reads a service; it makes sense only if no fault was noted.
pub(super) fn service(project: &mut Project<'_>, name: &str, node: &Node, around: &Around<'_>) -> Service {
    if !matches!(node.value, Value::Map(_)) {
        let hint = "write `web: {image: nginx}`";
        project.expected::<()>(node, name, "a mapping (`key: value`)", hint);
    }
    keys::service(project, node);
    let mut task = Task::of_container(Container::new(image(project, name, node, around.env)));
    let volumes =
        node.get("volumes").map(|node| volumes(project, node, name, &around.volumes)).unwrap_or_default();
    task.env = variables::variables(project, node, around.env);
    let (network_of, links) = (network_of(project, node), links(project, node));
    if let Program::Container(container) = &mut task.program {
        container::settings(project, node, container);
        names(project, name, node, container);
        check(project, node, container);
    }
    container::task(project, node, &mut task);
    task.files = carried::files(project, node, around);
    let ports = node.get("ports").map(|node| ports(project, node)).unwrap_or_default();
    let deployed = deploy::deploy(project, node, &mut task);
    Service {
        name: name.to_owned(),
        at: node.at,
        restart: restart::restart(project, node),
        task,
        ports,
        volumes,
        placement: deployed.placement,
        replicas: deployed.replicas,
        is_batch: deployed.is_batch,
        after: after(project, node),
        network_of,
        links,
        volumes_from: volumes_from(project, node),
    }
}

/// Returns the image: one that is fetched, or one that is built before.
fn image(project: &mut Project<'_>, name: &str, node: &Node, env: &Environment) -> String {
    let (image, built) =
        (project.text_of(node, "image").filter(|image| !image.is_empty()), node.entry("build"));
    match (image, built) {
        (image, Some((key, how))) if project.asked.builds => {
            let image = image.map_or_else(|| built_name(&project.name, name), str::to_owned);
            project.needs(key.at, "`run --build`", format!("{} is built here first", quote(&image)));
            if let Some(build) = build::build(project, name, &image, how, env) {
                project.builds(key.at, build);
            }
            image
        }
        (Some(image), None) => image.to_owned(),
        (Some(image), Some((key, _))) => {
            let text = format!(
                "`build` is left out: nodes fetch {} from its registry, so push it first, or let `minijob run --build` do that",
                quote(image)
            );
            project.needs(key.at, format!("{image} in its registry"), text);
            image.to_owned()
        }
        (None, Some((key, _))) => {
            let message =
                format!("{} has no `image`, only `build`: nodes fetch images, they build none", quote(name));
            let hint = "`minijob run --build --push REGISTRY FILE` builds it here and gives it to the nodes; without `--push` the job runs on this machine";
            project.fault(key.at, message, hint);
            "built".to_owned()
        }
        (None, None) => {
            project.missing(
                node.at,
                format!("{} has no `image`", quote(name)),
                "for example `image: nginx:1.27`",
            );
            "none".to_owned()
        }
    }
}

/// Returns what compose calls an image that has no name.
fn built_name(project: &str, service: &str) -> String {
    format!("{}-{}", project.trim_end_matches(['-', '_']), proto::names::proposed_name(service))
}

/// Refuses what no engine would take, where it stands.
fn check(project: &mut Project<'_>, node: &Node, container: &Container) {
    if let Err(why) = ImageName::parse(&container.image) {
        let at = node.get("image").map_or(node.at, |node| node.at);
        let hint = "for example `nginx:1.27` or `registry.local:5000/shop:1.4`";
        project.fault(at, format!("`image` is {}, which is {why}", quote(&container.image)), hint);
    }
    for key in ["privileged", "cap_add", "devices", "pid"] {
        if let Some((key, _)) = node.entry(key).filter(|(_, value)| value.text() != Some("false")) {
            let text = format!("`{}` is given by agents with `allow_root: true`", key.text);
            project.needs_leave(key.at, "`allow_root`", text);
        }
    }
    for violation in docker::violations(container) {
        // Errors in `image` are reported above.
        let [_, Step::Key(key), ..] = violation.path.as_slice() else { continue };
        let theirs = if key == "dns_options" { "dns_opt" } else { key };
        let at = node.get(theirs).map_or(node.at, |node| node.at);
        let why = violation.expected.map_or(violation.message, |what| format!("expected {what}"));
        project.fault(at, format!("`{theirs}` is not what it can be: {why}"), violation.hint);
    }
}

/// Adds the names under which others find it, beside that of its task.
fn names(project: &mut Project<'_>, name: &str, node: &Node, container: &mut Container) {
    let mut names = BTreeSet::new();
    names.extend(project.text_of(node, "container_name").map(str::to_owned));
    names.extend(container.hostname.clone());
    for (_, network) in node.get("networks").map(Node::entries).unwrap_or_default() {
        if let Some(aliases) = network.get("aliases") {
            names.extend(project.texts(aliases, "aliases"));
        }
        for key in ["ipv4_address", "ipv6_address"] {
            if let Some((key, _)) = network.entry(key) {
                let text = format!(
                    "`{}` is left out: a container gets its address when it starts, and is found by name",
                    key.text
                );
                project.note(key.at, text);
            }
        }
    }
    // The task has the name by our rules, which may differ.
    names.insert(name.to_owned());
    names.remove(&proto::names::proposed_name(name));
    container.aliases = names.into_iter().collect();
}

fn network_of(project: &mut Project<'_>, node: &Node) -> Option<(String, Span)> {
    let mode = node.get("network_mode")?;
    let text = project.text(mode, "network_mode")?;
    text.strip_prefix("service:").map(|service| (service.to_owned(), mode.at))
}

/// Returns `links`: the services, and what they are called there.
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
            let hint = "name the volumes under `volumes`, with `external: true` at the top";
            project.fault(node.at, format!("{} is a container of another project", quote(&text)), hint);
            continue;
        }
        from.push((name.to_owned(), mode == "ro", node.at));
    }
    from
}

/// Reads `depends_on`; what is linked must have started, too.
fn after(project: &mut Project<'_>, node: &Node) -> Vec<After> {
    const CONDITIONS: [(&str, Condition); 3] = [
        ("service_started", Condition::Started),
        ("service_healthy", Condition::Healthy),
        ("service_completed_successfully", Condition::Completed),
    ];
    let mut after: BTreeMap<String, After> = BTreeMap::new();
    let Some(depends) = node.get("depends_on") else { return Vec::new() };
    if !matches!(depends.value, Value::Map(_)) {
        project.expected::<()>(depends, "depends_on", "a list of services", "write `depends_on: [db]`");
    }
    for (key, value) in depends.entries() {
        project.known_keys(value, "`depends_on`", &["condition", "required", "restart"]);
        let condition = match project.text_of(value, "condition") {
            None => Condition::Started,
            Some(word) => match CONDITIONS.iter().find(|(known, _)| *known == word) {
                Some((_, condition)) => *condition,
                None => {
                    let node = value.get("condition").unwrap_or(value);
                    let what = "`service_started`, `service_healthy` or `service_completed_successfully`";
                    project.expected(node, "condition", what, "").unwrap_or(Condition::Started)
                }
            },
        };
        let is_needed = value.get("required").and_then(|node| project.flag(node, "required")).unwrap_or(true);
        if value.get("restart").and_then(|node| project.flag(node, "restart")) == Some(true) {
            project.note(
                value.at,
                format!("`restart` is left out: it is not started again when {} is", quote(&key.text)),
            );
        }
        after.insert(key.text.clone(), After { service: key.text.clone(), at: key.at, condition, is_needed });
    }
    after.into_values().collect()
}
