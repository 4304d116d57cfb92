//! Names of the Docker volumes that keep a slot's anonymous volumes, such as an image's `VOLUME`.

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use super::Group;
use crate::ids::JobKey;

/// The label of an empty volume that stands for another volume, whose name is the label's value. Docker
/// cannot rename a volume, so this is how a job adopts the anonymous volumes of docker-compose.
pub const VOLUME_ALIAS_LABEL: &str = "minijob.alias-of";

/// Docker uses a volume's name as a directory name, which is limited to 255 bytes.
const MAX_READABLE_BYTES: usize = 200;

/// Returns the name of the Docker volume that a task mounts at `path`. `slot` is `None` for system groups.
///
/// The name is the only link between a slot and its data, so the result must never change.
#[must_use]
pub fn anonymous_volume_name(job: &JobKey, group: &str, slot: Option<u32>, task: &str, path: &str) -> String {
    let slot = slot.map(|slot| slot.to_string()).unwrap_or_default();
    let path = clean_container_path(path);
    let identity = [job.namespace.as_str(), &job.name, group, &slot, task, &path].join("\0");
    let hash = HEXLOWER.encode(&Sha256::digest(identity)[..6]);
    let task = if task == group { "" } else { task };
    let words = [job.name.as_str(), group, &slot, task].into_iter().chain(path.split('/'));
    let readable = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("_");
    let is_valid = |letter: &char| letter.is_ascii_alphanumeric() || "_.-".contains(*letter);
    let readable: String = readable.chars().filter(is_valid).take(MAX_READABLE_BYTES).collect();
    format!("minijob_{readable}_{hash}")
}

/// Returns whether a name has the form of those from [`anonymous_volume_name`].
#[must_use]
pub fn is_anonymous_volume_name(name: &str) -> bool {
    let hash = name.strip_prefix("minijob_").and_then(|rest| rest.rsplit_once('_'));
    hash.is_some_and(|(_, hash)| HEXLOWER.decode(hash.as_bytes()).is_ok_and(|bytes| bytes.len() == 6))
}

/// Normalizes a mount point as Docker does, so that `data`, `/data/` and `/var/../data` are all `/data`.
#[must_use]
pub fn clean_container_path(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

impl Group {
    /// Returns whether any container would keep its anonymous volumes for the slot's next allocation.
    #[must_use]
    pub fn keeps_anonymous_volumes(&self) -> bool {
        let mut containers = self.tasks.values().filter_map(|task| task.container());
        !self.kind.is_batch() && containers.any(|container| !container.ephemeral)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_stable_and_differs_by_namespace_slot_and_path() {
        let name = |namespace, slot, path| {
            anonymous_volume_name(&JobKey::new(namespace, "shop"), "db", slot, "db", path)
        };
        let first = name("default", Some(0), "/var/lib");
        assert_eq!(first, "minijob_shop_db_0_var_lib_e5a4a1d58ff3");
        assert_eq!(name("default", Some(0), "var/x/..//lib/"), first);
        for other in [
            name("test", Some(0), "/var/lib"),
            name("default", None, "/var/lib"),
            name("default", Some(0), "/var_lib"),
        ] {
            assert_ne!(other, first);
        }
    }
}
