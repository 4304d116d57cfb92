//! The cgroups of tasks, and the marks by which the firewall rules record them.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// `nft` resolves the paths in its rules below this directory.
pub(crate) const MOUNTS: &str = "/sys/fs/cgroup";

/// Computes the mark of a socket's task. Tasks are at level 2, so their own child cgroups get the same mark.
pub(crate) const MARK_EXPRESSION: &str = "jhash socket cgroupv2 level 2 mod 4294967295 seed 1";

/// Returns the root of the v2 hierarchy, also on a hybrid host.
pub(crate) fn root() -> Option<PathBuf> {
    [MOUNTS.into(), Path::new(MOUNTS).join("unified")]
        .into_iter()
        .find(|root: &PathBuf| root.join("cgroup.controllers").exists())
}

/// Returns the value of [`MARK_EXPRESSION`] for the sockets in a cgroup, given as a path below `root`.
pub(crate) fn mark(root: &Path, cgroup: &str) -> Option<u32> {
    let mut levels = cgroup.split('/').filter(|name| !name.is_empty());
    let task = root.join(levels.next()?).join(levels.next()?);
    // The ID of a cgroup is the inode number of its directory.
    Some(hash(task.metadata().ok()?.ino()))
}

/// The kernel's `jhash` of eight bytes with seed 1, scaled like `reciprocal_scale`.
fn hash(id: u64) -> u32 {
    let key = u64::from_le_bytes(id.to_ne_bytes());
    let initial = 0xdead_beef_u32 + 8 + 1;
    let mut state = [initial.wrapping_add(key as u32), initial.wrapping_add((key >> 32) as u32), initial];
    for (round, bits) in [14, 11, 25, 16, 4, 14, 24].into_iter().enumerate() {
        let (target, source) = ((round + 2) % 3, state[(round + 1) % 3]);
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
