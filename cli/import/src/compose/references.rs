//! Resolves the references between services: `depends_on`, `links`, `volumes_from` and `network_mode`.

use std::collections::BTreeMap;

use jobspec::yaml::{did_you_mean, nearest, quote};
use proto::model::{Condition, Program, Volume, VolumeSource};

use super::converted::{DependsOn, Service, Services};
use super::project::Project;
use super::value::{Node, Span};
use super::volumes::Source;

/// Validates the references, adds the dependencies that they imply, and applies `links` and `volumes_from`.
pub(super) fn resolve(project: &mut Project<'_>, services: &mut Services, root: &Node) {
    let tasks: BTreeMap<String, String> =
        services.iter().map(|(task, service)| (service.name.clone(), task.clone())).collect();
    let mut exists = |at: Span, name: &str, section: &str| {
        let declared = root.get("services").and_then(|all| all.get(name));
        let (reason, hint) = match declared {
            _ if tasks.contains_key(name) => return true,
            Some(_) => {
                ("is skipped because of its profile", "enable the profile with `--profile`".to_owned())
            }
            None => {
                let near = nearest(name, tasks.keys().map(String::as_str));
                ("is not a service in this file", near.map(did_you_mean).unwrap_or_default())
            }
        };
        project.missing(at, format!("`{section}` names {}, which {reason}", quote(name)), hint);
        false
    };
    for service in services.values_mut() {
        service.after.retain(|it| match it.is_required {
            true => exists(it.at, &it.service, "depends_on"),
            false => tasks.contains_key(&it.service),
        });
        let links = service.links.iter().map(|(of, _, at)| (of, *at, "links"));
        let volumes = service.volumes_from.iter().map(|(of, _, at)| (of, *at, "volumes_from"));
        let network = service.network_of.iter().map(|(of, at)| (of, *at, "network_mode"));
        for (of, at, section) in links.chain(volumes).chain(network) {
            if exists(at, of, section) && service.after.iter().all(|it| it.service != *of) {
                let (condition, is_required, restarts) = (Condition::Started, true, false);
                service.after.push(DependsOn { service: of.clone(), at, condition, is_required, restarts });
            }
        }
    }
    label_dependents(services);
    let links: Vec<_> = services.values().flat_map(|service| service.links.clone()).collect();
    for (of, alias, _) in links {
        if let Some(service) = tasks.get(&of).and_then(|task| services.get_mut(task))
            && let Program::Container(container) = &mut service.task.program
            && alias != of
            && !container.aliases.contains(&alias)
        {
            container.aliases.push(alias);
        }
    }
    inherit_volumes(project, services, &tasks);
}

/// Applies `restart: true`. The label holds a hash of the dependency's task, so a change replaces both services.
fn label_dependents(services: &mut Services) {
    let hash = |service: &Service| {
        let [a, b, c, d, ..] = proto::token::hash(&serde_json::to_vec(&service.task).unwrap_or_default());
        (service.name.clone(), format!("{:08x}", u32::from_be_bytes([a, b, c, d])))
    };
    let hashes: BTreeMap<String, String> = services.values().map(hash).collect();
    for service in services.values_mut() {
        let Program::Container(container) = &mut service.task.program else { continue };
        let dependencies = service.after.iter().filter(|it| it.restarts);
        for (name, hash) in dependencies.filter_map(|it| hashes.get_key_value(&it.service)) {
            container.labels.insert(format!("x-minijob.depends-on.{name}"), hash.clone());
        }
    }
}

/// Applies `volumes_from`. `tasks` maps service names to task names.
fn inherit_volumes(project: &mut Project<'_>, services: &mut Services, tasks: &BTreeMap<String, String>) {
    let mut pairs = Vec::new();
    for (task, service) in services.iter() {
        for (of, read_only, at) in &service.volumes_from {
            let text = format!(
                "`volumes_from` shares only the volumes that {} lists in this file, not those that its image declares",
                quote(of)
            );
            project.note(*at, text);
            pairs.extend(tasks.get(of).map(|other| (task.clone(), other.clone(), *read_only)));
        }
    }
    // Each pass follows one more step of a chain.
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for (task, other, read_only) in &pairs {
            let Some(other) = services.get_mut(other) else { continue };
            name_anonymous_volumes(project, other);
            let inherited = other.volumes.clone();
            let Some(service) = services.get_mut(task) else { continue };
            for mut mount in inherited {
                if !matches!(mount.source, Source::Tmpfs(_))
                    && service.volumes.iter().all(|it| it.to != mount.to)
                {
                    mount.read_only |= read_only;
                    service.volumes.push(mount);
                    has_changed = true;
                }
            }
        }
    }
}

/// Gives a service's anonymous volumes names, so that other services can mount them.
fn name_anonymous_volumes(project: &mut Project<'_>, service: &mut Service) {
    let part = |text: &str| text.trim_matches('/').replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    for mount in service.volumes.iter_mut().filter(|mount| matches!(mount.source, Source::Anonymous)) {
        let name = format!("{}_{}_{}", project.info.name, part(&service.name), part(&mount.to));
        project.note(mount.at, format!("the anonymous volume at {} is named `{name}`", quote(&mount.to)));
        let volume = Box::new(Volume::new(VolumeSource::Docker(name.clone())));
        mount.source = Source::Volume { name, volume, local_path: None };
    }
}
