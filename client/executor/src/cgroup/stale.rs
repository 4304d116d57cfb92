//! Removes the cgroups of executors that were killed and never restarted.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::mounts::{self, Hierarchy};

/// Maximum number of stale executor cgroups removed at startup. Removing a v1 cgroup blocks for milliseconds.
const STALE_GROUPS_AT_ONCE: usize = 32;

/// Removes the empty cgroups of other executors from all mounted hierarchies.
///
/// An executor's cgroups are kept everywhere if any of them has a process, either the executor itself or a
/// task that outlived it. The kernel also refuses to remove a cgroup that is not empty.
pub(super) fn sweep(mounts: &str, own: &str) {
    // Include hierarchies that this executor does not use, because another executor may be running in one.
    let hierarchies = mounts::hierarchies(mounts, super::CgroupMode::Auto);
    let mut executors: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
    for Hierarchy { parent, .. } in &hierarchies {
        for child in children(parent) {
            let name = child.split_once(".t").map_or(child.as_str(), |(name, _)| name);
            if name != own && is_executor_name(name) {
                executors.entry(name.to_owned()).or_default().push(parent.join(&child));
            }
        }
    }
    let dead = executors.into_values().filter(|groups| !groups.iter().any(|group| is_populated(group)));
    for group in dead.take(STALE_GROUPS_AT_ONCE).flatten() {
        for child in children(&group) {
            let _ = fs::remove_dir(group.join(child));
        }
        let _ = fs::remove_dir(group);
    }
}

/// Returns whether `name` has the form of an executor name. Cgroups with other names belong to Docker or the operator.
fn is_executor_name(name: &str) -> bool {
    name.len() == 16 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn children(group: &Path) -> Vec<String> {
    let entries = fs::read_dir(group).into_iter().flatten().flatten();
    let groups = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    groups.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Returns whether a cgroup or one of its direct children has a process. An unreadable cgroup counts as
/// populated.
fn is_populated(base: &Path) -> bool {
    let has = |group: PathBuf| match fs::read_to_string(group.join("cgroup.procs")) {
        Ok(text) => !text.trim().is_empty(),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    };
    has(base.to_owned()) || children(base).into_iter().any(|child| has(base.join(child)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEAD: &str = "00000000000000d1";
    const ALIVE: &str = "00000000000000a1";
    const OWN: &str = "0000000000000001";

    #[test]
    fn only_cgroups_of_dead_executors_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let mounts = ["unified", "pids"].map(|name| dir.path().join(name));
        let make = |mount: &Path, path: &str| fs::create_dir_all(mount.join("minijob").join(path)).unwrap();
        for mount in &mounts {
            for path in [DEAD, ALIVE, OWN] {
                make(mount, &format!("{path}.t1"));
            }
            make(mount, "by-hand");
        }
        make(&mounts[0], &format!("{DEAD}/executor"));
        make(&mounts[0], &format!("{ALIVE}/executor"));
        fs::write(mounts[0].join("minijob").join(ALIVE).join("executor/cgroup.procs"), "4711\n").unwrap();
        let text = format!(
            "cgroup2 {} cgroup2 rw 0 0\ncgroup {} cgroup rw,pids 0 0\n",
            mounts[0].display(),
            mounts[1].display()
        );
        sweep(&text, OWN);
        for mount in &mounts {
            let mut left = children(&mount.join("minijob"));
            left.sort();
            left.retain(|name| name != ALIVE);
            assert_eq!(left, [format!("{OWN}.t1"), format!("{ALIVE}.t1"), "by-hand".to_owned()]);
        }
    }
}
