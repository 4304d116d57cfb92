//! Converts a group's mounts to volumes, and pins the group to the node that has its data.

use jobspec::validate::VOLUMES_PER_GROUP;
use jobspec::yaml::quote;
use proto::model::{Group, Mount, Program, Volume, VolumeSource};

use super::job::unique_name;
use super::project::Project;
use super::service::Service;
use super::value::Span;
use super::volumes::{Source, base_name};

/// The mounts of a group that affect where it can run.
#[derive(Default)]
pub(super) struct Storage {
    /// The first bind mount of host-specific data.
    data: Option<(Span, String)>,
    /// The first bind mount of a system path that every host has.
    system: Option<(Span, String)>,
    /// The first Docker volume.
    docker_volume: Option<Span>,
}

impl Storage {
    /// Adds a service's mounts to its task and the corresponding volumes to the group.
    pub fn mount(&mut self, project: &mut Project<'_>, group: &mut Group, service: &mut Service) {
        for mounted in std::mem::take(&mut service.volumes) {
            let at = mounted.at;
            // System paths such as the Docker socket exist on every host, so they do not tie the group to a
            // node.
            let shared = matches!(mounted.source, Source::HostPath(_, None));
            let (source, preferred_name) = match mounted.source {
                Source::Files(files) => {
                    service.task.files.extend(files);
                    continue;
                }
                Source::Tmpfs(options) => {
                    let options = if options.is_empty() { String::new() } else { format!(":{options}") };
                    if let Program::Container(container) = &mut service.task.program {
                        container.tmpfs.push(format!("{}{options}", mounted.to));
                    }
                    continue;
                }
                Source::DockerVolume(name, compose_name) => {
                    self.docker_volume = self.docker_volume.or(Some(at));
                    (VolumeSource::Docker(name), compose_name)
                }
                Source::HostPath(path, raw) => {
                    let shown_path = path.display().to_string();
                    match raw {
                        Some(raw) => self.data = self.data.take().or(Some((at, raw))),
                        None => self.system = self.system.take().or_else(|| Some((at, shown_path.clone()))),
                    }
                    (VolumeSource::Path(shown_path), base_name(&path))
                }
            };
            let known = group.volumes.iter().find(|(_, volume)| volume.source == source);
            let name = match known {
                Some((name, _)) => name.clone(),
                None => unique_name(&preferred_name, |name| group.volumes.contains_key(name)),
            };
            group.volumes.entry(name.clone()).or_insert(Volume { shared, ..Volume::new(source) });
            service.task.mounts.push(Mount { volume: name, to: mounted.to, read_only: mounted.read_only });
        }
        if group.volumes.len() > VOLUMES_PER_GROUP {
            let message = format!("the services have more than {} volumes in total", VOLUMES_PER_GROUP);
            project.error(service.at, message, "split the file");
        }
    }

    /// Pins the group to its data, and adds notes on what the node must provide.
    pub fn finish(self, project: &mut Project<'_>, group: &mut Group) {
        if let Some((at, path)) = self.system {
            let text = format!("{} must be listed in the agent's `allow_paths`", quote(&path));
            project.needs_permission(at, format!("`allow_paths` with {path}"), text);
        }
        let selects_node =
            |constraint: &String| constraint.starts_with("node.") && constraint.contains(" == ");
        let is_pinned = project.options.has_node || group.placement.constraints.iter().any(selects_node);
        match (self.data, self.docker_volume) {
            (Some((at, data)), _) => pin_to_data(project, group, at, &data, is_pinned),
            (None, Some(at)) if !is_pinned && !group.kind.is_per_node() => {
                let text = "the volume is created on the node that runs the job; if a node already has its data, select that node with `--node NAME`";
                project.cluster_note(at, text);
            }
            _ => {}
        }
    }
}

/// Pins a group with bind-mounted data to this host, unless the file or the command selects a node.
fn pin_to_data(project: &mut Project<'_>, group: &mut Group, at: Span, data: &str, is_pinned: bool) {
    let requirement = format!("the node that has {data}, with `allow_paths`");
    let allowed = "the agent must list it in `allow_paths`";
    let shown = quote(data);
    let text = match &project.options.hostname {
        _ if is_pinned || group.kind.is_per_node() => format!("{shown} is a host path, so {allowed}"),
        None => format!("{shown} exists on only one host: select it with `--node NAME`; {allowed}"),
        Some(hostname) => {
            group.placement.constraints.push(format!("node.hostname == \"{hostname}\""));
            format!(
                "{shown} is on this host, so the group runs only on `{hostname}` (override with `--node NAME`); {allowed}"
            )
        }
    };
    project.needs_permission(at, requirement, text);
}
