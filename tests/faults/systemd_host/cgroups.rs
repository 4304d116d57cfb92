//! Gives each systemd host a dedicated cgroup in every mounted hierarchy, because systemd treats the cgroup
//! that it starts in as its root.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Creates the cgroups of a host, and replaces those of its last boot.
///
/// # Panics
/// If the user lacks permission, or the hierarchies are read-only, as in most containers.
pub(super) fn create(host: &str) -> Vec<PathBuf> {
    // An earlier boot has enabled controllers for the child cgroups, and cgroup v2 lets no process join such a cgroup.
    remove(|name| name == host);

    let groups: Vec<PathBuf> = hierarchies().iter().map(|mount| mount.join(host)).collect();
    assert!(!groups.is_empty(), "systemd needs cgroups, but none are mounted");
    for group in &groups {
        fs::create_dir_all(group)
            .unwrap_or_else(|error| panic!("cannot create cgroup {} for systemd: {error}", group.display()));
    }
    groups
}

/// Removes the cgroups whose names match, waiting briefly for their processes to exit.
pub(super) fn remove(should_remove: impl Fn(&str) -> bool) {
    let should_remove =
        |path: &PathBuf| path.file_name().is_some_and(|name| should_remove(&name.to_string_lossy()));
    for group in hierarchies().iter().flat_map(|mount| children(mount)).filter(should_remove) {
        // systemd-nspawn exits shortly after its container, so retry.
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

/// Returns the mount points of the cgroup hierarchies. Skips `cpuset`, whose cgroups reject processes until
/// CPUs are assigned.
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
