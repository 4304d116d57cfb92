//! Control groups of a machine's own, in every hierarchy that is mounted here: a systemd takes the group that it is started in for the
//! root of all.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Makes the groups of a machine.
///
/// # Panics
/// When this user may not, or the hierarchies are read-only, as in most containers.
pub(super) fn make(machine: &str) -> Vec<PathBuf> {
    let groups: Vec<PathBuf> = hierarchies().iter().map(|mount| mount.join(machine)).collect();
    assert!(!groups.is_empty(), "no control groups are mounted here, and systemd needs them");
    for group in &groups {
        fs::create_dir_all(group).unwrap_or_else(|error| {
            panic!(
                "a systemd needs control groups of its own, and {} cannot be made: {error}",
                group.display()
            )
        });
    }
    groups
}

/// Removes the groups with such names, once their processes are gone.
pub(super) fn remove(is_doomed: impl Fn(&str) -> bool) {
    let is_doomed = |path: &PathBuf| path.file_name().is_some_and(|name| is_doomed(&name.to_string_lossy()));
    for group in hierarchies().iter().flat_map(|mount| children(mount)).filter(is_doomed) {
        // Whoever held the machine ends a moment after it.
        for _ in 0..100 {
            prune(&group);
            if !group.exists() {
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

fn prune(group: &Path) {
    children(group).iter().for_each(|child| prune(child));
    fs::remove_dir(group).ok();
}

fn children(group: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(group).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}

/// Where hierarchies are mounted. Not that of `cpuset`: a group of it takes nobody before it was given CPUs.
fn hierarchies() -> BTreeSet<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let of_line = |line: &str| {
        let fields: Vec<&str> = line.split(' ').collect();
        let &[_, mount, kind, options, ..] = &fields[..] else { return None };
        let fits =
            matches!(kind, "cgroup" | "cgroup2") && !options.split(',').any(|option| option == "cpuset");
        (fits && mount.starts_with("/sys/fs/cgroup")).then(|| mount.into())
    };
    mounts.lines().filter_map(of_line).collect()
}
