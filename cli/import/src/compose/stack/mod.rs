//! Gives a file the meaning that `docker stack deploy` gives it.
//!
//! [`prepare`] removes the keys that Swarm ignores before the services are converted, and [`adapt`] changes each
//! converted service. The modules of the other keys know Swarm's defaults.

mod differences;
mod mesh;
mod templates;

use std::collections::BTreeSet;

use jobspec::validate::docker;
use jobspec::yaml::{PathKind, quote};
use proto::model::{Container, Program};

pub(super) use differences::of_services as report_risks;

use super::converted::Service;
use super::project::Project;
use super::swarm::{STACK_LABEL, TEMPLATE_MOUNT_HINT};
use super::value::{Node, Value};
use super::volumes::Source;

/// The keys of a service that `docker stack deploy` accepts but does not use.
const IGNORED: [&str; 18] = [
    "cgroup_parent",
    "cgroupns_mode",
    "container_name",
    "depends_on",
    "devices",
    "domainname",
    "expose",
    "external_links",
    "ipc",
    "links",
    "mac_address",
    "network_mode",
    "pid",
    "privileged",
    "security_opt",
    "shm_size",
    "tmpfs",
    "userns_mode",
];

/// Suggests `--stack` if a file has a setting that only Swarm uses.
pub(super) fn suggest(project: &mut Project<'_>, root: &Node) {
    const SWARM_KEYS: [&str; 6] =
        ["mode", "placement", "labels", "update_config", "rollback_config", "endpoint_mode"];
    let section = |name| root.section(name).iter().map(|(_, node)| node);
    let deploys = section("services").filter_map(|service| service.get("deploy"));
    let keys = deploys.flat_map(Node::entries).filter(|(key, _)| SWARM_KEYS.contains(&key.text.as_str()));
    let overlays =
        section("networks").filter_map(|it| it.get("driver")).filter(|it| it.text() == Some("overlay"));
    if let Some(at) = keys.map(|(key, _)| key.at).chain(overlays.map(|it| it.at)).next() {
        let text = "this looks like a Swarm stack, but is read as `docker compose up` reads it; for the placement, restarts and routes of `docker stack deploy`, pass `--stack NAME`";
        project.cluster_note(at, text);
    }
}

/// Removes the keys that Swarm ignores, and reports the differences that concern the whole file.
pub(super) fn prepare(project: &mut Project<'_>, root: &mut Node) {
    if !docker::is_volume_name(&format!("{}_", project.info.name)) {
        let message = format!("{} is not a valid stack name", quote(&project.info.name));
        project.error(Project::start(), message, "use letters, digits, `_`, `.` and `-`");
    }
    let dotenv =
        project.given.files.zip(project.given.base).map(|(files, base)| files.stat(&base.join(".env")));
    if matches!(dotenv, Some(PathKind::File { .. })) && project.options.env_files.is_empty() {
        let text = "`.env` is not read, as with `docker stack deploy`; to use it, pass `--env-file .env`";
        project.inform(Project::start(), text);
    }
    for (_, service) in super::load::root_entries(root, "services").into_iter().flatten() {
        let Value::Map(entries) = &mut service.value else { continue };
        for (key, _) in entries.extract_if(.., |(key, _)| IGNORED.contains(&key.text.as_str())) {
            project.inform(key.at, format!("`{}` is ignored, as in Swarm", key.text));
        }
    }
    differences::of_file(project, root);
}

/// Sets the labels and the aliases that Swarm gives to the containers of a service.
pub(super) fn set_names(stack: &str, service: &str, container: &mut Container) {
    let full_name = format!("{stack}_{service}");
    container.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    container.labels.insert("com.docker.swarm.service.name".to_owned(), full_name.clone());
    container.aliases = Vec::from_iter(BTreeSet::from([service.to_owned(), full_name]));
}

/// Applies Swarm's rules for restarts, templates, mounts and ports to a converted service, and reports the
/// remaining differences.
pub(super) fn adapt(project: &mut Project<'_>, node: &Node, service: &mut Service) {
    let context = templates::Context::new(project, node, service);
    let at = |key| node.entry(key).map_or(node.at, |(key, _)| key.at);
    for value in service.task.env.values_mut() {
        *value = context.translate(project, at("environment"), value);
    }
    if let Program::Container(container) = &mut service.task.program {
        // Swarm replaces a container that has exited or is unhealthy.
        container.recreate = true;
        // Swarm cannot clear an image's entrypoint, and adds a capability that is in both lists.
        container.entrypoint.take_if(|words| words.is_empty());
        container.cap_drop.retain(|capability| !container.cap_add.contains(capability));
        container.hostname =
            container.hostname.take().map(|it| context.translate(project, at("hostname"), &it));
    }
    for mount in &mut service.volumes {
        // Swarm does not relabel files for SELinux.
        mount.options.retain(|option| !option.eq_ignore_ascii_case("z"));
        let Source::Volume { volume, local_path, .. } = &mut mount.source else { continue };
        let mut texts =
            volume.docker.options.values().map(String::as_str).chain([volume.source.name(), &mount.to]);
        if texts.any(|text| text.contains("{{")) {
            project.error(mount.at, "templates in mounts are not supported", TEMPLATE_MOUNT_HINT);
        }
        // In Swarm, a path refers to the node that runs the task, and must exist there.
        volume.create = false;
        if local_path.take().is_some() && !volume.is_docker() {
            let path = quote(volume.source.name());
            let text =
                "as in Swarm, the path of a bind mount must exist on each node that may run the service";
            project.needs(mount.at, format!("the path {path}"), text);
        }
    }
    mesh::convert(project, service);
    differences::of_service(project, node, service);
}

#[cfg(test)]
mod tests;
