//! Prepares the container-specific parts of a task, such as its mounts.

use std::path::{Path, PathBuf};

use client_core::spec::Spec;
use proto::model::{self, Group, Mount, Network, Task, TaskFile, VolumeSource};

use super::folders::Folders;
use crate::drivers::container::{EngineVolume, Publish};
use crate::drivers::{Bind, Container};

/// Where a container finds its own directory.
pub const TASK_DIR: &str = "/minijob/task";
/// Where it finds the one that the tasks of its allocation share.
pub const ALLOC_DIR: &str = "/minijob/alloc";

/// A container asks for what only root of the node may have, and its owner gives that to no task.
#[derive(Debug, thiserror::Error)]
#[error(
    "docker.{key}: this node lets no task be root; add `allow_root: true` to its agent.yml, or run the job where that is said"
)]
pub struct NotAllowed {
    /// Which key of `docker`.
    pub key: &'static str,
}

/// Checks that a container asks for nothing that makes it root of the node.
///
/// # Errors
/// With the first key that does.
pub fn check(settings: &model::Container, allow_root: bool) -> Result<(), NotAllowed> {
    let wants_root = [
        ("privileged", settings.privileged),
        ("cap_add", !settings.cap_add.is_empty()),
        ("devices", !settings.devices.is_empty()),
        ("pid", settings.pid.is_some()),
        ("security_opt", settings.security_opt.iter().any(|option| option.contains("unconfined"))),
    ];
    match wants_root.into_iter().find(|(_, wants)| *wants && !allow_root) {
        Some((key, _)) => Err(NotAllowed { key }),
        None => Ok(()),
    }
}

/// Returns the container of a task.
#[must_use]
pub fn container(spec: &Spec, task_name: &str, settings: &model::Container, label: String) -> Container {
    let group = &spec.group;
    let task = &group.tasks[task_name];
    let is_shared = settings.network == Network::Shared;
    let publish = if settings.network == Network::Bridge { publish(spec, task_name) } else { Vec::new() };
    Container {
        settings: settings.clone(),
        user: task.user.clone(),
        publish,
        volumes: task.mounts.iter().filter_map(|mount| engine_volume(group, mount)).collect(),
        has_siblings: has_siblings(group),
        shares: is_shared.then(|| Box::new(holder(spec, settings, label.clone()))),
        label,
    }
}

/// Returns whether containers have to find each other: there is more than one address.
fn has_siblings(group: &Group) -> bool {
    let on = |network: Network| {
        let is_on = move |task: &Task| task.container().is_some_and(|it| it.network == network);
        group.tasks.values().filter(|task| is_on(task)).count()
    };
    on(Network::Bridge) + on(Network::Shared).min(1) > 1
}

fn publish(spec: &Spec, task: &str) -> Vec<Publish> {
    let ports = spec.group.published_by(task).filter_map(|(name, port)| {
        let outside = *spec.ports.get(name)?;
        let inside = port.to.unwrap_or(outside);
        Some(Publish { outside, inside, protocol: port.protocol, address: port.address })
    });
    ports.collect()
}

/// Returns the container that holds the address which others have in common: whatever one of them says of its network holds for all.
fn holder(spec: &Spec, like: &model::Container, label: String) -> Container {
    let group = &spec.group;
    let is_shared = |task: &Task| task.container().filter(|it| it.network == Network::Shared).is_some();
    let names = || group.tasks.iter().filter(|(_, task)| is_shared(task)).map(|(name, _)| name);
    let mut settings = model::Container::new(&like.image);
    settings.digest.clone_from(&like.digest);
    settings.entrypoint = Some(vec!["/minijob/pause".into()]);
    settings.init = false;
    settings.hostname = like.hostname.clone().or_else(|| Some(spec.group_name.clone()));
    settings.aliases = names().cloned().collect();
    for it in group.tasks.values().filter(|task| is_shared(task)).filter_map(|task| task.container()) {
        let lists = [
            (&mut settings.aliases, &it.aliases),
            (&mut settings.extra_hosts, &it.extra_hosts),
            (&mut settings.dns, &it.dns),
            (&mut settings.dns_search, &it.dns_search),
            (&mut settings.dns_options, &it.dns_options),
        ];
        lists.into_iter().for_each(|(all, own)| all.extend(own.iter().cloned()));
        settings.sysctls.extend(it.sysctls.clone());
    }
    Container {
        publish: names().flat_map(|name| publish(spec, name)).collect(),
        has_siblings: has_siblings(group),
        label,
        ..Container::new_of(settings)
    }
}

fn engine_volume(group: &Group, mount: &Mount) -> Option<EngineVolume> {
    let volume = group.volumes.get(&mount.volume)?;
    let VolumeSource::Docker(name) = &volume.source else { return None };
    Some(EngineVolume {
        name: name.clone(),
        target: PathBuf::from(&mount.to),
        read_only: volume.read_only || mount.read_only,
        shared: volume.shared,
    })
}

/// Splits the files of a container: those in its own directory, and those that it finds elsewhere, as paths below a directory for them.
#[must_use]
pub fn split_files(files: &[TaskFile]) -> (Vec<TaskFile>, Vec<TaskFile>) {
    let (elsewhere, own): (Vec<&TaskFile>, Vec<&TaskFile>) =
        files.iter().partition(|file| file.to.starts_with('/'));
    let below = |file: &TaskFile| TaskFile { to: file.to.trim_start_matches('/').to_owned(), ..file.clone() };
    (own.into_iter().cloned().collect(), elsewhere.into_iter().map(below).collect())
}

/// Returns what a container sees of its allocation's folders, and of the files that are elsewhere.
#[must_use]
pub fn binds(folders: &Folders, elsewhere: &[TaskFile]) -> Vec<Bind> {
    let bind = |source: &Path, target: &str| Bind {
        source: source.to_owned(),
        target: PathBuf::from(target),
        read_only: false,
    };
    let own = [bind(&folders.task, TASK_DIR), bind(&folders.shared, ALLOC_DIR)];
    let files = elsewhere.iter().map(|file| bind(&folders.files.join(&file.to), &format!("/{}", file.to)));
    own.into_iter().chain(files).collect()
}

#[cfg(test)]
mod tests {
    use client_core::testing::spec;
    use proto::model::{JobType, Port, Volume};

    use super::*;

    #[test]
    fn ports_volumes_and_siblings_follow_from_the_group() {
        let mut spec = spec(JobType::Service, &["web", "db"]);
        for (name, task) in &mut spec.group.tasks {
            let mut container = model::Container::new(name);
            container.ports = if name == "web" { vec!["http".into()] } else { Vec::new() };
            **task = Task::of_container(container);
        }
        spec.group.ports.insert("http".into(), Port { to: Some(80), ..Port::DYNAMIC });
        let volume = Volume::of(VolumeSource::Docker("pg".into()));
        spec.group.volumes.insert("data".into(), volume);
        let mount = Mount { volume: "data".into(), to: "/data".into(), read_only: true };
        spec.group.tasks.get_mut("db").unwrap().mounts.push(mount);
        let made = |name: &str| {
            let settings = spec.group.tasks[name].container().unwrap().clone();
            container(&spec, name, &settings, String::new())
        };
        let (web, db) = (made("web"), made("db"));
        assert!(web.has_siblings && db.has_siblings && db.publish.is_empty() && web.volumes.is_empty());
        assert_eq!((web.publish[0].outside, web.publish[0].inside), (20_001, 80));
        assert_eq!((db.volumes[0].name.as_str(), db.volumes[0].read_only), ("pg", true));
    }

    #[test]
    fn what_makes_it_root_of_the_node_is_for_its_owner_to_allow() {
        let settings = model::Container { privileged: true, ..model::Container::new("a") };
        assert!(check(&settings, true).is_ok());
        let error = check(&settings, false).unwrap_err().to_string();
        assert!(error.starts_with("docker.privileged: ") && error.contains("allow_root: true"), "{error}");
        assert!(check(&model::Container::new("a"), false).is_ok());
    }

    #[test]
    fn files_elsewhere_are_mounted_one_by_one() {
        let file = |to: &str| TaskFile { to: to.into(), content: "x".into(), mode: 0o644 };
        let (own, elsewhere) = split_files(&[file("local/a"), file("/etc/nginx/nginx.conf")]);
        assert_eq!((own[0].to.as_str(), elsewhere[0].to.as_str()), ("local/a", "etc/nginx/nginx.conf"));
        let binds = binds(&Folders::of(Path::new("/data/x"), "web"), &elsewhere);
        let last = binds.last().unwrap();
        assert_eq!(last.target, Path::new("/etc/nginx/nginx.conf"));
        assert!(last.source.ends_with("files/web/etc/nginx/nginx.conf"), "{last:?}");
    }
}
