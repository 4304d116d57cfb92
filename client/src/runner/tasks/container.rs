//! Prepares the container-specific parts of a task, such as its mounts.

use std::collections::BTreeMap;
use std::path::PathBuf;

use client_core::spec::{OneOff, Spec};
use proto::model::{self, Endpoint, Group, Mount, Network, Task, TaskFile, VolumeSource};

use super::dirs::TaskDirs;
use super::node_settings::NodeSettings;
use crate::drivers::container::{Attachment, DockerVolume, Publish, Slot};
use crate::drivers::{Bind, Container};

/// Mount point of the task directory in a container.
pub const TASK_DIR: &str = "/minijob/task";
/// Mount point of the allocation's shared directory in a container.
pub const ALLOC_DIR: &str = "/minijob/alloc";

/// A Docker setting needs root-equivalent access, which the node does not give to the job's namespace.
#[derive(Debug, thiserror::Error)]
#[error(
    "{key}: requires root access, which this node does not allow; add `{}` to its agent.yml, or run the job on a node that allows it",
    model::Permission::Root.setting(namespace)
)]
pub struct RootNotAllowed {
    key: String,
    namespace: String,
}

/// Checks that no container, volume or network of a group needs `allow_root`.
///
/// # Errors
/// Names the first key that needs it.
pub fn check(namespace: &str, group: &Group) -> Result<(), RootNotAllowed> {
    group
        .first_docker_root_setting()
        .map_or(Ok(()), |key| Err(RootNotAllowed { key, namespace: namespace.to_owned() }))
}

#[must_use]
pub fn container(spec: &Spec, task_name: &str, settings: &model::Container, label: String) -> Container {
    let group = &spec.group;
    let task = &group.tasks[task_name];
    let is_shared = settings.network == Network::Shared;
    let publish = if settings.network == Network::Bridge { publish(spec, task_name) } else { Vec::new() };
    let mut container = Container {
        user: task.user.clone(),
        publish,
        volumes: task.mounts.iter().filter_map(|mount| docker_volume(group, mount)).collect(),
        volumes_with_data: spec.data.keys().cloned().collect(),
        slot: (!settings.ephemeral && !group.kind.is_batch()).then(|| Slot {
            job: spec.job_key(),
            group: spec.group_name.clone(),
            index: (!group.kind.is_per_node()).then_some(spec.index),
        }),
        is_service: !group.kind.is_batch(),
        has_siblings: group.has_siblings(),
        job: format!("{}/{}", spec.namespace, spec.job),
        networks: if is_shared { Vec::new() } else { attachments(spec, [task_name]) },
        sandbox: is_shared.then(|| Box::new(sandbox(spec, settings, label.clone()))),
        label,
        ..Container::from_settings(settings.clone())
    };
    if let Some(one_off) = spec.one_off {
        adapt_to_one_off(&mut container, one_off);
    }
    join_default_network(container, spec, task_name)
}

/// Removes the published ports and the network aliases, and joins the network of the running allocation.
fn adapt_to_one_off(container: &mut Container, one_off: OneOff) {
    let hide = |container: &mut Container| {
        container.one_off = Some(one_off);
        container.publish.clear();
        container.networks.iter_mut().for_each(|attachment| attachment.endpoint.aliases.clear());
    };
    hide(container);
    container.sandbox.take_if(|_| one_off.network_of.is_some());
    container.sandbox.as_deref_mut().into_iter().for_each(hide);
    container.has_siblings = one_off.network_of.is_some();
}

/// Passes the permissions of the job's namespace to the driver, and the image that is pinned on this node.
pub fn apply_permissions(container: &mut Container, node: &NodeSettings) {
    if let Some(local) = &mut container.settings.local {
        local.is_pinned &= local.node == node.node.name;
    }
    if container.settings.digest.is_some() {
        // The content of a digest never changes, and a rollback must not depend on the registry.
        container.mark_pulled();
    }
    container.allow_root = node.users.allow_root;
    container.volume_policy = node.volumes.clone();
    if !container.allow_root {
        container.settings.cap_drop.push("mknod".to_owned());
    }
}

/// Docker's default bridge belongs to the default namespace. Each other namespace has a network in its place.
///
/// Also derives the default host name from `name`. Docker resolves a host name itself, so it must not hide a service name.
fn join_default_network(mut container: Container, spec: &Spec, name: &str) -> Container {
    /// Leaves room for a suffix within the 63 characters of a host name.
    const MAX_STEM: usize = 48;

    if container.settings.network != Network::Bridge || !container.networks.is_empty() {
        return container;
    }

    let mut hostname = name.to_owned();
    if spec.group.primary.is_some() {
        // In a replica, the group's name must lead to the primary too.
        hostname.truncate(MAX_STEM);
        hostname += &format!("-{}", spec.index);
    }

    if !container.has_siblings && spec.namespace != model::DEFAULT_NAMESPACE {
        let name = format!("{}{}", Attachment::NAMESPACE_PREFIX, spec.namespace);
        let network = model::NamedNetwork { name, ..Default::default() };
        container.networks.push(Attachment { network, endpoint: Endpoint::default() });

        // On this network, the containers of all other jobs resolve the host name.
        hostname.truncate(MAX_STEM);
        hostname += ".container";
    }

    if container.settings.uts.is_none() && container.settings.network_of.is_none() {
        container.settings.hostname.get_or_insert(hostname);
    }
    container
}

/// Returns the named networks of tasks that share a network namespace. On each network, all their names resolve.
fn attachments<'g>(spec: &'g Spec, tasks: impl IntoIterator<Item = &'g str>) -> Vec<Attachment> {
    let group = &spec.group;
    let (mut names, mut endpoints) = (Vec::new(), BTreeMap::<&String, Endpoint>::new());
    for task in tasks {
        let Some(container) = group.tasks[task].container() else { continue };
        names.extend(std::iter::once(task.to_owned()).chain(container.aliases.clone()));
        // Docker resolves a container's own name, but not the names of those that share its network.
        names.extend(container.name.clone().filter(|_| container.network == Network::Shared));
        for (key, own) in &container.networks {
            let all = endpoints.entry(key).or_default();
            all.aliases.extend(own.aliases.clone());
            all.ipv4_address = all.ipv4_address.or(own.ipv4_address);
            all.ipv6_address = all.ipv6_address.or(own.ipv6_address);
        }
    }
    let attach = |(key, mut endpoint): (&String, Endpoint)| {
        endpoint.aliases.extend(names.clone());
        if group.primary.is_some() {
            // Docker would answer with this node's copy, whatever its role.
            endpoint.aliases.retain(|alias| *alias != spec.group_name);
        }
        Some(Attachment { network: group.networks.get(key)?.clone(), endpoint })
    };
    endpoints.into_iter().filter_map(attach).collect()
}

fn publish(spec: &Spec, task: &str) -> Vec<Publish> {
    let ports = spec.group.published_by(task).filter_map(|(name, port)| {
        let host_port = *spec.ports.get(name).filter(|_| !spec.group.is_route_only(name))?;
        let container_port = port.to.unwrap_or(host_port);
        Some(Publish { host_port, container_port, protocol: port.protocol, address: port.address })
    });
    ports.collect()
}

/// Builds the sandbox container for `network: shared`. It combines the network settings of all containers
/// that share it.
fn sandbox(spec: &Spec, base: &model::Container, label: String) -> Container {
    let group = &spec.group;
    let is_shared = |task: &Task| task.container().is_some_and(|it| it.network == Network::Shared);
    let names = || group.tasks.iter().filter(|(_, task)| is_shared(task)).map(|(name, _)| name);
    let mut settings = model::Container::new(&base.image);
    settings.digest.clone_from(&base.digest);
    settings.entrypoint = Some(vec!["/minijob/pause".into()]);
    settings.init = false;
    let networks = attachments(spec, names().map(String::as_str));
    // The host name must not depend on which task starts first.
    settings.hostname = names().find_map(|name| group.tasks[name].container()?.hostname.clone());
    settings.aliases = names().cloned().collect();
    for member in group.tasks.values().filter(|task| is_shared(task)).filter_map(|task| task.container()) {
        let lists = [
            (&mut settings.aliases, &member.aliases),
            (&mut settings.extra_hosts, &member.extra_hosts),
            (&mut settings.expose, &member.expose),
            (&mut settings.dns, &member.dns),
            (&mut settings.dns_search, &member.dns_search),
            (&mut settings.dns_options, &member.dns_options),
        ];
        lists.into_iter().for_each(|(all, own)| all.extend(own.iter().cloned()));
        settings.sysctls.extend(member.sysctls.clone());
        settings.domainname = settings.domainname.take().or_else(|| member.domainname.clone());
    }
    let sandbox = Container {
        publish: names().flat_map(|name| publish(spec, name)).collect(),
        has_siblings: group.has_siblings(),
        job: format!("{}/{}", spec.namespace, spec.job),
        networks,
        label,
        ..Container::from_settings(settings)
    };
    join_default_network(sandbox, spec, &spec.group_name)
}

fn docker_volume(group: &Group, mount: &Mount) -> Option<DockerVolume> {
    let volume = group.volumes.get(&mount.volume)?;
    let VolumeSource::Docker(name) = &volume.source else { return None };
    Some(DockerVolume {
        name: name.clone(),
        target: PathBuf::from(&mount.to),
        read_only: volume.read_only || mount.read_only,
        shared: volume.shared,
        options: mount.options.clone(),
        settings: volume.docker.clone(),
    })
}

/// Splits a container's files into those in the task directory and those with absolute paths. The latter are
/// returned relative to the staging directory.
#[must_use]
pub fn split_files(files: &[TaskFile]) -> (Vec<TaskFile>, Vec<TaskFile>) {
    let (absolute, relative): (Vec<&TaskFile>, Vec<&TaskFile>) =
        files.iter().partition(|file| file.to.starts_with('/'));
    let strip_root =
        |file: &TaskFile| TaskFile { to: file.to.trim_start_matches('/').to_owned(), ..file.clone() };
    (relative.into_iter().cloned().collect(), absolute.into_iter().map(strip_root).collect())
}

/// Returns the bind mounts for the task directory, the shared directory and the files with absolute paths.
#[must_use]
pub fn binds(dirs: &TaskDirs, absolute: &[TaskFile]) -> Vec<Bind> {
    let own = [Bind::new(&dirs.task, TASK_DIR), Bind::new(&dirs.shared, ALLOC_DIR)];
    let files = absolute.iter().map(|file| Bind::new(dirs.files.join(&file.to), format!("/{}", file.to)));
    own.into_iter().chain(files).collect()
}

#[cfg(test)]
mod tests {
    use client_core::testing::spec;
    use proto::model::{JobType, Port, Volume};

    use std::path::Path;

    use super::*;

    #[test]
    fn ports_volumes_and_siblings_come_from_group() {
        let mut spec = spec(JobType::Service, &["web", "db"]);
        for (name, task) in &mut spec.group.tasks {
            let mut container = model::Container::new(name);
            container.ports = if name == "web" { vec!["http".into()] } else { Vec::new() };
            **task = Task::from_container(container);
        }
        spec.group.ports.insert("http".into(), Port { to: Some(80), ..Port::DYNAMIC });
        let volume = Volume::new(VolumeSource::Docker("pg".into()));
        spec.group.volumes.insert("data".into(), volume);
        let mount = Mount { volume: "data".into(), to: "/data".into(), read_only: true, options: Vec::new() };
        spec.group.tasks.get_mut("db").unwrap().mounts.push(mount);
        let build = |name: &str| {
            let settings = spec.group.tasks[name].container().unwrap().clone();
            container(&spec, name, &settings, String::new())
        };
        let (web, db) = (build("web"), build("db"));
        assert!(web.has_siblings && db.has_siblings && db.publish.is_empty() && web.volumes.is_empty());
        assert_eq!((web.publish[0].host_port, web.publish[0].container_port), (20_001, 80));
        assert_eq!((db.volumes[0].name.as_str(), db.volumes[0].read_only), ("pg", true));
    }

    #[test]
    fn absolute_files_are_mounted_individually() {
        let file = |to: &str| TaskFile { to: to.into(), content: "x".into(), mode: 0o644, owner: None };
        let (relative, absolute) = split_files(&[file("local/a"), file("/etc/nginx/nginx.conf")]);
        assert_eq!((relative[0].to.as_str(), absolute[0].to.as_str()), ("local/a", "etc/nginx/nginx.conf"));
        let binds = binds(&TaskDirs::new(Path::new("/data/x"), "web"), &absolute);
        let last = binds.last().unwrap();
        assert_eq!(last.target, Path::new("/etc/nginx/nginx.conf"));
        assert!(last.source.ends_with("files/web/etc/nginx/nginx.conf"), "{last:?}");
    }
}
