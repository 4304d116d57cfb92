//! The cgroups of tasks, and the marks by which the firewall rules record them.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const MOUNTS: &str = "/sys/fs/cgroup";

/// The depth of the cgroup that contains all tasks.
pub(crate) const PARENT_LEVEL: u32 = 1;
/// The depth of a task's cgroup.
pub(crate) const TASK_LEVEL: u32 = 2;

/// Returns the nftables expression that computes the [`hash`] of a socket's ancestor cgroup at this depth. Rules do not
/// name cgroups by path, because a saved ruleset would then fail to load at boot, before the cgroups exist.
pub(crate) fn hash_expression(level: u32) -> String {
    format!("jhash socket cgroupv2 level {level} mod 4294967295 seed 1")
}

/// Returns the root of the v2 hierarchy, also on a hybrid host.
pub(crate) fn root() -> Option<PathBuf> {
    let roots = [PathBuf::from(MOUNTS), Path::new(MOUNTS).join("unified")];
    roots.into_iter().find(|root| root.join("cgroup.controllers").exists())
}

/// Returns the mark of the connections of a task's cgroup, given as a path below `root`.
pub(crate) fn mark(root: &Path, cgroup: &str) -> Option<u32> {
    let mut levels = cgroup.split('/').filter(|name| !name.is_empty());
    let task = root.join(levels.next()?).join(levels.next()?);
    // The ID of a cgroup is the inode number of its directory.
    Some(hash(task.metadata().ok()?.ino()))
}

/// Returns whether this process lacks the permission to read the ID of a cgroup.
pub(crate) fn is_hidden(directory: &Path) -> bool {
    directory.metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}

/// Returns whether the cgroup with this ID is `directory` or lies below it.
pub(crate) fn contains(directory: &Path, id: u64) -> bool {
    if directory.metadata().is_ok_and(|own| own.ino() == id) {
        return true;
    }

    let mut entries = directory.read_dir().into_iter().flatten().flatten();
    entries.any(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()) && contains(&entry.path(), id))
}

/// The kernel's `jhash` of eight bytes with seed 1, scaled like `reciprocal_scale`.
pub(crate) fn hash(id: u64) -> u32 {
    let key = u64::from_le_bytes(id.to_ne_bytes());
    // `JHASH_INITVAL`, plus the length and the seed.
    let initial = 0xdead_beef_u32 + 8 + 1;
    let mut state = [initial.wrapping_add(key as u32), initial.wrapping_add((key >> 32) as u32), initial];

    // These are the seven rounds of `__jhash_final`.
    for (round, bits) in [14, 11, 25, 16, 4, 14, 24].into_iter().enumerate() {
        let target = (round + 2) % 3;
        let source = state[(round + 1) % 3];
        state[target] = (state[target] ^ source).wrapping_sub(source.rotate_left(bits));
    }

    ((u64::from(state[2]) * u64::from(u32::MAX)) >> 32) as u32
}

#[cfg(test)]
mod tests {
    #[test]
    #[cfg(target_endian = "little")]
    fn hash_matches_a_mark_that_the_kernel_computed() {
        assert_eq!(super::hash(44), 527_756_219);
    }
}
