//! Cgroups: track, kill, limit and measure the processes of an attempt.
//!
//! Every attempt has a cgroup in the primary hierarchy. That is v2 wherever it is mounted, including hybrid
//! systems, because it supports `CLONE_INTO_CGROUP` and `cgroup.kill`. Otherwise it is the v1 freezer (which
//! can halt a fork bomb), `pids` or `name=systemd`.
//!
//! Limits are set in the primary hierarchy if it is v2 and has the controller. Otherwise they go into a
//! second cgroup in that controller's v1 hierarchy. It is created only for attempts with such a setting, because
//! joining a v1 cgroup can take milliseconds.
//!
//! ```text
//! minijob.slice/        in the hierarchy with the CPU controller, and minijob/ in the others
//!   NAME/executor       the reaper and the executor
//!   NAME.tSLOT          an attempt
//!   docker-ID.scope     a container, created by Docker
//! ```
//!
//! Attempts and containers are siblings, because CPU weights compare only siblings. For root, the parent is at the
//! root of the hierarchy, outside the agent's systemd unit. For other users, see [`delegated`].
//!
//! systemd manages the slice once it has a container, and disables the controllers that its own units do not need.
//! The kernel refuses that while a child has them enabled, which is the purpose of the level `NAME`.

mod delegated;
mod limits;
mod mounts;
pub(crate) mod oom;
mod stale;
mod usage;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

pub use delegated::suspends_limits;
pub(crate) use delegated::vacate_delegated;
pub(crate) use limits::LimitError;
pub use limits::cpu_weight;
pub use mounts::limits_error;
use mounts::{Controller, Hierarchy};
pub use usage::CgroupUsage;

use crate::protocol::Isolation;

/// The common parent cgroup of process tasks and containers.
pub const TASK_SLICE: &str = "minijob.slice";

/// The executor's CPU weight among the tasks, equal to a reservation of ten cores. Stops and fences depend on it.
const EXECUTOR_WEIGHT: &str = "1000";

/// Selects the primary cgroup hierarchy, which tracks the processes of each attempt. Limits use whichever
/// hierarchy has the controller, except as noted for `V1` and `Off`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CgroupMode {
    /// Use v2 if it is mounted and writable, otherwise v1, otherwise no cgroups.
    #[default]
    Auto,
    /// Use v2 or no cgroups.
    V2,
    /// Use v1 or no cgroups. The v2 hierarchy is never used, even for limits.
    V1,
    /// Use no cgroups. Processes are tracked through `/proc`, and cgroup limits are unavailable.
    Off,
}

/// The cgroups of one executor. The default uses none.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cgroups {
    name: String,
    /// The usable hierarchies. The primary one, if any, comes first.
    hierarchies: Vec<Hierarchy>,
    has_primary: bool,
    /// Whether systemd cannot start the agent's unit while controllers are enabled.
    blocks_restart: bool,
}

/// Open handles to the cgroups of an attempt that is about to start.
#[derive(Debug, Default)]
pub(crate) struct CgroupHandles {
    /// The directory of the primary cgroup if it is v2, for `CLONE_INTO_CGROUP`.
    pub(crate) dir: Option<File>,
    /// The `cgroup.procs` file of the primary cgroup, used when `CLONE_INTO_CGROUP` is unavailable.
    pub(crate) procs: Option<File>,
    /// The `tasks` files of additional v1 cgroups.
    pub(crate) others: Vec<File>,
}

impl Cgroups {
    /// Detects the usable hierarchies and creates the base cgroup `NAME` in the primary one.
    pub(crate) fn detect(mode: CgroupMode, name: &str) -> Cgroups {
        let mounts = mounts::read();
        let mut groups = Cgroups { name: name.into(), blocks_restart: suspends_limits(), ..Self::default() };
        if mode != CgroupMode::Off {
            stale::sweep(&mounts, name);
        }
        groups.hierarchies = mounts::hierarchies(&mounts, mode);
        // Creation fails in a read-only or inaccessible hierarchy, and the next one is tried.
        let is_usable = |item: &Hierarchy| {
            mounts::can_be_primary(item, mode) && fs::create_dir_all(groups.base(item)).is_ok()
        };
        if let Some(at) = groups.hierarchies.iter().position(is_usable) {
            groups.hierarchies[..=at].rotate_right(1);
            groups.has_primary = true;

            // The ingress process is not root, and looks up the cgroup of a task to verify the owner of its socket.
            let _ = fs::set_permissions(&groups.hierarchies[0].parent, fs::Permissions::from_mode(0o755));
        }
        groups
    }

    fn primary(&self) -> Option<&Hierarchy> {
        self.hierarchies.first().filter(|_| self.has_primary)
    }

    fn base(&self, hierarchy: &Hierarchy) -> PathBuf {
        hierarchy.parent.join(&self.name)
    }

    fn group(&self, hierarchy: &Hierarchy, slot: u64) -> PathBuf {
        hierarchy.parent.join(format!("{}.t{slot:x}", self.name))
    }

    fn primary_group(&self, slot: u64) -> Option<PathBuf> {
        self.primary().map(|primary| self.group(primary, slot))
    }

    /// Describes the primary hierarchy for the log.
    pub(crate) fn describe(&self) -> String {
        match self.primary() {
            None => "none (processes are tracked through /proc)".into(),
            Some(primary) => format!("{} v{}", self.base(primary).display(), if primary.v2 { 2 } else { 1 }),
        }
    }

    /// Moves this process from the agent's cgroup into the executor's cgroup.
    pub(crate) fn enter(&self) -> io::Result<()> {
        let Some(primary) = self.primary() else { return Ok(()) };
        join(&self.base(primary).join("executor"))?;
        // Enable controllers only after joining. Until then, another executor could remove the empty cgroup
        // as stale.
        if !self.blocks_restart {
            self.enable_controllers();
        }
        Ok(())
    }

    /// Enables the v2 controllers. If that fails, the error is reported when a task requests a limit.
    fn enable_controllers(&self) {
        let Some(primary) = self.primary().filter(|primary| primary.v2) else { return };
        for controller in Controller::ALL {
            let _ = primary.enable(&self.base(primary), controller);
        }
        let _ = fs::write(self.base(primary).join("cpu.weight"), EXECUTOR_WEIGHT);
    }

    /// Moves this process to the top cgroup and removes the executor's empty cgroups.
    pub(crate) fn leave(&self) {
        // Errors only leave empty directories behind, which a later executor reuses or removes.
        for slot in self.slots() {
            self.remove(slot);
        }
        if let Some(primary) = self.primary() {
            let _ = fs::write(primary.top.join("cgroup.procs"), "0");
            let _ = fs::remove_dir(self.base(primary).join("executor"));
        }
        for hierarchy in &self.hierarchies {
            let _ = fs::remove_dir(self.base(hierarchy));
            let _ = fs::remove_dir(&hierarchy.parent);
        }
    }

    pub(crate) fn slots(&self) -> BTreeSet<u64> {
        let slot =
            |name: &str| u64::from_str_radix(name.strip_prefix(&self.name)?.strip_prefix(".t")?, 16).ok();
        let entries = |item: &Hierarchy| fs::read_dir(&item.parent).into_iter().flatten().flatten();
        let all = self.hierarchies.iter().flat_map(entries);
        all.filter_map(|entry| slot(entry.file_name().to_str()?)).collect()
    }

    /// Creates the cgroups of a slot and sets its limits.
    ///
    /// # Errors
    /// Fails if a cgroup cannot be created or a limit cannot be enforced. Call [`Cgroups::remove`] to clean
    /// up.
    pub(crate) fn create(&self, slot: u64, isolation: &Isolation) -> Result<CgroupHandles, LimitError> {
        let mut created = CgroupHandles::default();
        if let Some(primary) = self.primary() {
            let group = self.group(primary, slot);
            let mut make = || {
                make_dir(&group)?;
                created.procs = Some(File::options().write(true).open(group.join("cgroup.procs"))?);
                created.dir = if primary.v2 { Some(File::open(&group)?) } else { None };
                Ok(())
            };
            make().map_err(LimitError::Group)?;
        }
        created.others = self.set_limits(slot, isolation)?;
        if isolation.memory_bytes.is_none() {
            created.others.extend(self.account_memory(slot));
        }
        Ok(created)
    }

    /// Returns the processes in a slot's cgroup, or `None` if cgroups are unavailable or unreadable.
    pub(crate) fn members(&self, slot: u64) -> Option<Vec<u32>> {
        match fs::read_to_string(self.primary_group(slot)?.join("cgroup.procs")) {
            // PID 0 is a process outside this pid namespace. It cannot be signaled, but the cgroup is not
            // empty.
            Ok(text) => Some(text.lines().filter_map(|line| line.parse().ok()).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(Vec::new()),
            Err(_) => None,
        }
    }

    /// Sends SIGKILL to every process of a slot. On v1 a fork can escape one pass, so repeat the call until
    /// the cgroup is empty.
    pub(crate) fn kill(&self, slot: u64) {
        let Some(primary) = self.primary() else { return };
        let group = self.group(primary, slot);
        if primary.v2 && fs::write(group.join("cgroup.kill"), "1").is_ok() {
            return;
        }
        let freezer = primary.has("freezer");
        if freezer {
            let _ = fs::write(group.join("freezer.state"), "FROZEN");
        }
        for pid in self.members(slot).unwrap_or_default() {
            crate::process::tree::signal(pid, libc::SIGKILL);
        }
        if freezer {
            // Always thaw, because a frozen process cannot die on v1.
            let _ = fs::write(group.join("freezer.state"), "THAWED");
        }
    }

    /// Removes the cgroups of a slot. Returns `false` if one is still busy and the call must be retried.
    pub(crate) fn remove(&self, slot: u64) -> bool {
        let gone = |hierarchy| match fs::remove_dir(self.group(hierarchy, slot)) {
            Ok(()) => true,
            // Other errors, such as a read-only mount, mean that the cgroup was never created.
            Err(error) => !matches!(error.raw_os_error(), Some(libc::EBUSY | libc::ENOTEMPTY)),
        };
        // Do not short-circuit: try every hierarchy even if one is busy.
        self.hierarchies.iter().map(gone).fold(true, |all, item| all & item)
    }
}

/// How often to try joining a cgroup that other executors remove concurrently. Each executor sweeps only once
/// at startup, so a few attempts are enough.
const JOIN_ATTEMPTS: u32 = 20;

/// Creates a cgroup and moves this process into it. Retries because another starting executor may remove the
/// still empty cgroup as stale.
fn join(group: &Path) -> io::Result<()> {
    let mut attempts = 1;
    loop {
        match fs::create_dir_all(group).and_then(|()| fs::write(group.join("cgroup.procs"), "0")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && attempts < JOIN_ATTEMPTS => {
                attempts += 1
            }
            outcome => return outcome,
        }
    }
}

/// Creates a cgroup, and its parents if they were removed as stale.
fn make_dir(group: &Path) -> io::Result<()> {
    match fs::create_dir(group) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::create_dir_all(group),
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Opens the file through which a process with one thread joins a v1 cgroup. Since Linux 6.0, it avoids the slow
/// global lock that `cgroup.procs` takes.
fn open_tasks(group: &Path) -> io::Result<File> {
    File::options().write(true).open(group.join("tasks"))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// When several agents start on one host, their stale-cgroup sweeps must not make each other's joins
    /// fail.
    #[test]
    fn join_succeeds_during_concurrent_sweeps() {
        let mount = tempfile::tempdir().unwrap();
        let mounts = format!("cgroup2 {} cgroup2 rw 0 0\n", mount.path().display());
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    stale::sweep(&mounts, "000000000000000f");
                }
            });
            let base = mount.path().join("minijob/0000000000000001");
            let failed = (0..300).find_map(|_| {
                let outcome = join(&base.join("executor"));
                proto::fs::remove_tree(&base).ok();
                outcome.err()
            });
            done.store(true, Ordering::Relaxed);
            assert!(failed.is_none(), "{failed:?}");
        });
    }

    #[test]
    fn make_dir_recreates_removed_parents() {
        let mount = tempfile::tempdir().unwrap();
        let group = mount.path().join("minijob/0000000000000001/t1");
        make_dir(&group).unwrap();
        make_dir(&group).unwrap();
        assert!(group.is_dir());
    }
}
