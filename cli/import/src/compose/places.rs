//! Where the data of a group is: its volumes, and the node that has them.

use jobspec::validate::VOLUMES_PER_GROUP;
use jobspec::yaml::quote;
use proto::model::{Group, Mount, Program, Volume, VolumeSource};

use super::job::free_name;
use super::project::Project;
use super::service::Service;
use super::value::Span;
use super::volumes::{Source, shown};

/// What the services of a group have mounted, as far as it matters where the group runs.
#[derive(Default)]
pub(super) struct Places {
    /// The first directory of data.
    data: Option<(Span, String)>,
    /// The first path that every machine has.
    system: Option<(Span, String)>,
    /// The first volume that the engine keeps.
    kept: Option<Span>,
}

impl Places {
    /// Gives a task its mounts, and the group its volumes.
    pub fn mount(&mut self, project: &mut Project<'_>, group: &mut Group, service: &mut Service) {
        for mounted in std::mem::take(&mut service.volumes) {
            let at = mounted.at;
            // What every machine has of its own, such as the engine's socket, is no data that would be missed elsewhere.
            let shared = matches!(mounted.source, Source::Node(_, None));
            let (source, wanted) = match mounted.source {
                Source::Files(files) => {
                    service.task.files.extend(files);
                    continue;
                }
                Source::Memory(options) => {
                    let options = if options.is_empty() { String::new() } else { format!(":{options}") };
                    if let Program::Container(container) = &mut service.task.program {
                        container.tmpfs.push(format!("{}{options}", mounted.to));
                    }
                    continue;
                }
                Source::Engine(name, called) => {
                    self.kept = self.kept.or(Some(at));
                    (VolumeSource::Docker(name), called)
                }
                Source::Node(path, written) => {
                    let shown_path = path.display().to_string();
                    match written {
                        Some(written) => self.data = self.data.take().or(Some((at, written))),
                        None => self.system = self.system.take().or_else(|| Some((at, shown_path.clone()))),
                    }
                    (VolumeSource::Path(shown_path), shown(&path))
                }
            };
            let known = group.volumes.iter().find(|(_, volume)| volume.source == source);
            let name = match known {
                Some((name, _)) => name.clone(),
                None => free_name(&wanted, |name| group.volumes.contains_key(name)),
            };
            group.volumes.entry(name.clone()).or_insert(Volume { shared, ..Volume::of(source) });
            service.task.mounts.push(Mount { volume: name, to: mounted.to, read_only: mounted.read_only });
        }
        if group.volumes.len() > VOLUMES_PER_GROUP {
            let message = format!("more than {} volumes together", VOLUMES_PER_GROUP);
            project.fault(service.at, message, "split the file");
        }
    }

    /// Keeps the group where its data is, and says what its node must have.
    pub fn settle(self, project: &mut Project<'_>, group: &mut Group) {
        if let Some((at, path)) = self.system {
            let text = format!("{} is given by agents that have it in `allow_paths`", quote(&path));
            project.needs_leave(at, format!("`allow_paths` with {path}"), text);
        }
        let is_said = |constraint: &String| constraint.starts_with("node.") && constraint.contains(" == ");
        let is_placed = project.asked.has_node || group.placement.constraints.iter().any(is_said);
        match (self.data, self.kept) {
            (Some((at, data)), _) => stay(project, group, at, &data, is_placed),
            (None, Some(at)) if !is_placed && !group.kind.is_per_node() => {
                let text = "the volume is made on the node that takes the job; where it has data already, `--node NAME` says which node that is";
                project.note_of_cluster(at, text);
            }
            _ => {}
        }
    }
}

/// A directory of data is on one machine: the one on which compose ran, unless the file or the command says another.
fn stay(project: &mut Project<'_>, group: &mut Group, at: Span, data: &str, is_placed: bool) {
    let what = format!("the node that has {data}, with `allow_paths`");
    let allowed = "its agent must have it in `allow_paths`";
    let shown = quote(data);
    let text = match &project.asked.machine {
        _ if is_placed || group.kind.is_per_node() => format!("{shown} is data of the node, and {allowed}"),
        None => format!("{shown} is data of one machine: `--node NAME` says which, and {allowed}"),
        Some(machine) => {
            group.placement.constraints.push(format!("node.hostname == \"{machine}\""));
            format!(
                "{shown} is data of this machine, so it runs on `{machine}` alone (`--node NAME` says another), and {allowed}"
            )
        }
    };
    project.needs_leave(at, what, text);
}
