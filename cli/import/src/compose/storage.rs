//! Converts a service's mounts to volumes, and pins its group to the host that has its files.

use jobspec::yaml::quote;
use proto::model::{Group, Mount, Program};

use super::converted::Service;
use super::info::LocalPath;
use super::naming::unique_name;
use super::permissions::host_path;
use super::project::Project;
use super::value::Span;
use super::volumes::Source;

/// Adds a service's mounts to its task and the corresponding volumes to the group.
pub(super) fn mount(project: &mut Project<'_>, group_name: &str, group: &mut Group, service: &mut Service) {
    let task = &mut service.task;
    let Program::Container(container) = &mut task.program else { return };
    for mounted in std::mem::take(&mut service.volumes) {
        match mounted.source {
            Source::Files(files) => task.files.extend(files),
            Source::Anonymous => {
                if group.kind.is_batch() && !container.ephemeral {
                    let text = format!(
                        "the anonymous volume at {} is deleted after each run, because the service runs to completion: give it a name to keep it",
                        quote(&mounted.to)
                    );
                    project.note(mounted.at, text);
                }
                container.anonymous_volumes.push(mounted.to);
            }
            Source::Tmpfs(options) if options.is_empty() => container.tmpfs.push(mounted.to),
            Source::Tmpfs(options) => container.tmpfs.push(format!("{}:{options}", mounted.to)),
            Source::Volume { name, volume, local_path } => {
                if let Some((written, path)) = local_path.zip(host_path(&volume)) {
                    pin_to_this_host(project, group, mounted.at, &written);
                    let group = group_name.to_owned();
                    project.info.local_paths.push(LocalPath { group, written, path: path.into() });
                }
                let known = group.volumes.iter().find(|(_, known)| known.source == volume.source);
                let name = match known {
                    Some((name, _)) => name.clone(),
                    None => unique_name(&name, |name| group.volumes.contains_key(name)),
                };
                let (create, shared) = (volume.create, volume.shared);
                let merged = group.volumes.entry(name.clone()).or_insert(*volume);
                (merged.create, merged.shared) = (merged.create || create, merged.shared && shared);
                let (to, read_only, options) = (mounted.to, mounted.read_only, mounted.options);
                task.mounts.push(Mount { volume: name, to, read_only, options });
            }
        }
    }
}

/// Pins a group to this host, unless the file or the command selects a node.
fn pin_to_this_host(project: &mut Project<'_>, group: &mut Group, at: Span, path: &str) {
    let selects_node = |constraint: &String| constraint.starts_with("node.hostname == ");
    let is_placed = group.kind.is_per_node() || group.placement.constraints.iter().any(selects_node);
    let Some(hostname) = project.options.hostname.as_ref().filter(|_| !is_placed) else { return };
    group.placement.constraints.push(format!("node.hostname == \"{hostname}\""));
    let text = format!(
        "{} is on this host, so the job runs only on `{hostname}`; choose another node with `--node NAME`",
        quote(path)
    );
    project.cluster_note(at, text);
}
