//! Finds the mounted cgroup hierarchies and their controllers.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{CgroupMode, TASK_SLICE, delegated};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Controller {
    Memory,
    Cpu,
    Pids,
}

impl Controller {
    pub(super) const ALL: [Controller; 3] = [Controller::Memory, Controller::Cpu, Controller::Pids];

    /// Returns the controller's name, which is the same in v1 and v2.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Controller::Memory => "memory",
            Controller::Cpu => "cpu",
            Controller::Pids => "pids",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Hierarchy {
    pub(super) mount: PathBuf,
    /// The highest cgroup that this process may change.
    pub(super) top: PathBuf,
    /// The child of `top` that contains the cgroups of all executors and attempts.
    pub(super) parent: PathBuf,
    pub(super) v2: bool,
    /// The mount options. For v1, they list the controllers and the hierarchy's name.
    options: Vec<String>,
}

/// The v1 hierarchies that can be primary, best first. The freezer is preferred because it can halt a fork
/// bomb.
const V1_PRIMARY: [&str; 3] = ["freezer", "pids", "name=systemd"];

/// The v1 controllers used for limits and accounting.
const V1_RESOURCE: [&str; 4] = ["memory", "cpu", "cpuacct", "pids"];

impl Hierarchy {
    fn new(mount: &Path, v2: bool, options: Vec<String>) -> Hierarchy {
        let top = v2.then(|| delegated::highest_writable(mount)).flatten().unwrap_or_else(|| mount.into());
        let has_cpu = options.iter().any(|option| option == "cpu")
            || lists_controller(&mount.join("cgroup.controllers"), Controller::Cpu);
        // On a hybrid host, systemd moves the processes that it finds in a slice out of their v1 cgroups. It does
        // not look for them in the CPU hierarchy.
        let parent = top.join(if has_cpu { TASK_SLICE } else { "minijob" });
        Hierarchy { mount: mount.into(), top, parent, v2, options }
    }

    /// Returns whether the hierarchy was mounted with this option, such as a v1 controller name.
    pub(super) fn has(&self, option: &str) -> bool {
        self.options.iter().any(|known| known == option)
    }

    /// Enables a v2 controller for the cgroups below `base`.
    ///
    /// # Errors
    /// `NotFound` if the hierarchy does not have the controller. Other errors come from the kernel, such as
    /// EBUSY if an inner cgroup has processes.
    pub(super) fn enable(&self, base: &Path, controller: Controller) -> io::Result<()> {
        let enabled = |group: &Path| lists_controller(&group.join("cgroup.subtree_control"), controller);
        if enabled(base) {
            return Ok(());
        }
        if !lists_controller(&self.top.join("cgroup.controllers"), controller) {
            return Err(io::ErrorKind::NotFound.into());
        }
        for group in [&self.top, &self.parent, base] {
            if !enabled(group) {
                fs::write(group.join("cgroup.subtree_control"), format!("+{}", controller.name()))?;
            }
        }
        Ok(())
    }
}

fn lists_controller(file: &Path, controller: Controller) -> bool {
    let text = fs::read_to_string(file).unwrap_or_default();
    text.split_whitespace().any(|word| word == controller.name())
}

pub(super) fn read() -> String {
    fs::read_to_string("/proc/self/mounts").unwrap_or_default()
}

/// Returns the usable hierarchies without duplicates, ordered by preference as the primary one. Hierarchies
/// that can only enforce limits come last.
pub(super) fn hierarchies(mounts: &str, mode: CgroupMode) -> Vec<Hierarchy> {
    let mut found: Vec<(usize, Hierarchy)> = Vec::new();
    for line in mounts.lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let &[_, mount, kind, options, ..] = &fields[..] else { continue };
        let v2 = match kind {
            "cgroup2" => true,
            "cgroup" => false,
            _ => continue,
        };
        let options = options.split(',').map(str::to_owned).collect();
        let hierarchy = Hierarchy::new(Path::new(mount), v2, options);
        if !v2 && !V1_PRIMARY.iter().chain(&V1_RESOURCE).any(|option| hierarchy.has(option)) {
            continue;
        }
        let preference = V1_PRIMARY.iter().position(|option| hierarchy.has(option));
        let rank = if v2 { 0 } else { preference.map_or(V1_PRIMARY.len() + 1, |index| index + 1) };
        let is_same = |other: &Hierarchy| other.v2 == v2 && (v2 || other.options == hierarchy.options);
        if !found.iter().any(|(_, other)| is_same(other)) {
            found.push((rank, hierarchy));
        }
    }
    found.retain(|(_, hierarchy)| match mode {
        CgroupMode::Auto | CgroupMode::V2 => true,
        CgroupMode::V1 => !hierarchy.v2,
        CgroupMode::Off => false,
    });
    found.sort_by_key(|(rank, _)| *rank);
    found.into_iter().map(|(_, hierarchy)| hierarchy).collect()
}

/// Returns why an executor with this process's rights could not enforce every kind of limit. Changes nothing.
#[must_use]
pub fn limits_error() -> Option<String> {
    let mut usable = hierarchies(&read(), CgroupMode::Auto);
    usable.retain(|it| nix::unistd::access(&it.top, nix::unistd::AccessFlags::W_OK).is_ok());
    let is_usable = |controller: Controller| {
        usable.iter().any(|it| {
            it.has(controller.name()) || lists_controller(&it.top.join("cgroup.controllers"), controller)
        })
    };
    let missing = Controller::ALL.into_iter().find(|controller| !is_usable(*controller))?;
    Some(format!("no writable cgroup hierarchy has the `{}` controller", missing.name()))
}

pub(super) fn can_be_primary(hierarchy: &Hierarchy, mode: CgroupMode) -> bool {
    hierarchy.v2 || (mode != CgroupMode::V2 && V1_PRIMARY.iter().any(|option| hierarchy.has(option)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "cgroup /sys/fs/cgroup/memory cgroup rw,relatime,memory 0 0\n\
        cgroup /sys/fs/cgroup/blkio cgroup rw,blkio 0 0\n\
        cgroup /sys/fs/cgroup/pids cgroup rw,pids 0 0\n\
        cgroup /sys/fs/cgroup/cpu,cpuacct cgroup rw,cpu,cpuacct 0 0\n\
        cgroup /sys/fs/cgroup/freezer cgroup rw,relatime,freezer 0 0\n\
        cgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n\
        cgroup2 /run/again cgroup2 rw 0 0\n";

    fn names(found: Vec<Hierarchy>) -> Vec<String> {
        found.into_iter().map(|item| item.mount.file_name().unwrap().to_str().unwrap().to_owned()).collect()
    }

    #[test]
    fn prefers_v2_then_the_v1_freezer() {
        let expected = ["unified", "freezer", "pids", "memory", "cpu,cpuacct"];
        assert_eq!(names(hierarchies(HYBRID, CgroupMode::Auto)), expected);
        assert!(hierarchies(HYBRID, CgroupMode::Auto)[4].has("cpu"), "cpu is co-mounted with cpuacct");
        let parents = hierarchies(HYBRID, CgroupMode::V1).into_iter().map(|item| item.parent);
        let slices: Vec<PathBuf> = parents.filter(|parent| parent.ends_with(TASK_SLICE)).collect();
        assert_eq!(slices, [Path::new("/sys/fs/cgroup/cpu,cpuacct/minijob.slice")]);
    }

    #[test]
    fn mode_selects_primary_but_keeps_limit_hierarchies() {
        assert_eq!(names(hierarchies(HYBRID, CgroupMode::V1)), ["freezer", "pids", "memory", "cpu,cpuacct"]);
        let mut v2 = hierarchies(HYBRID, CgroupMode::V2);
        assert!(v2.iter().any(|item| item.has("memory")));
        v2.retain(|item| can_be_primary(item, CgroupMode::V2));
        assert_eq!(names(v2), ["unified"]);
        assert!(hierarchies(HYBRID, CgroupMode::Off).is_empty());
        assert!(hierarchies("proc /proc proc rw 0 0\n", CgroupMode::Auto).is_empty());
    }
}
