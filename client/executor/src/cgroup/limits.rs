//! Sets resource limits in cgroup v1 and v2. A limit that cannot be enforced fails the start.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::mounts::Controller;
use super::{Cgroups, make_dir, open_tasks};
use crate::protocol::Isolation;

#[derive(Debug, thiserror::Error)]
pub(crate) enum LimitError {
    #[error("cannot create cgroup: {0}")]
    Group(#[source] io::Error),
    #[error(
        "this node cannot limit {}: {reason}; run the task without this limit, or on a node that has the controller",
        .controller.name()
    )]
    Missing { controller: Controller, reason: String },
    #[error("cannot write {value} to {}: {source}", file.display())]
    Write { file: PathBuf, value: String, source: io::Error },
}

impl LimitError {
    /// Returns the OS error number, or 0 if there is none.
    pub(crate) fn errno(&self) -> i32 {
        match self {
            Self::Missing { .. } => 0,
            Self::Group(source) | Self::Write { source, .. } => source.raw_os_error().unwrap_or(0),
        }
    }
}

/// A value to write to a cgroup file. A missing file is an error unless the setting is optional.
#[derive(Debug, PartialEq, Eq)]
struct Setting {
    file: &'static str,
    value: String,
    optional: bool,
}

/// The kernel's default CPU period, followed by its bounds for period and quota, all in microseconds.
const PERIOD_US: u64 = 100_000;
const PERIOD_MAX_US: u64 = 1_000_000;
const QUOTA_MIN_US: u64 = 1_000;

/// Converts CPU shares to a weight for cgroup v2, which has 100 per core instead of 1024.
pub fn cpu_weight(shares: u64) -> u64 {
    (shares.saturating_mul(100).saturating_add(512) / 1024).clamp(1, 10_000)
}

impl Cgroups {
    /// Sets all limits of a slot. Returns the `tasks` files to join in addition to the primary cgroup.
    pub(super) fn set_limits(&self, slot: u64, isolation: &Isolation) -> Result<Vec<File>, LimitError> {
        let mut joined: Vec<PathBuf> = Vec::new();
        for controller in Controller::ALL {
            let settings_for = |v2| settings(controller, isolation, v2);
            if settings_for(true).is_empty() {
                continue;
            }
            let (group, v2) = match self.group_for(controller, slot) {
                // Every task has a CPU weight, so a node without the controller could otherwise run nothing.
                Err(_) if controller == Controller::Cpu && isolation.cpu_millis.is_none() => continue,
                found => found?,
            };
            make_dir(&group).map_err(LimitError::Group)?;
            for setting in settings_for(v2) {
                set(&group, &setting)?;
            }
            // Controllers that are mounted in the same v1 hierarchy share a cgroup.
            if Some(&group) != self.primary_group(slot).as_ref() && !joined.contains(&group) {
                joined.push(group);
            }
        }
        joined.iter().map(|group| open_tasks(group).map_err(LimitError::Group)).collect()
    }

    /// Returns the cgroup in which `controller` can limit a slot, and whether that cgroup is v2.
    fn group_for(&self, controller: Controller, slot: u64) -> Result<(PathBuf, bool), LimitError> {
        let missing = |reason: String| Err(LimitError::Missing { controller, reason });
        let name = controller.name();
        let Some(primary) = self.primary() else {
            return missing("cgroups are disabled or the agent lacks permission to create them (it needs root, or `Delegate=yes` in its systemd unit)".into());
        };
        let mut reason = format!("no cgroup hierarchy has the `{name}` controller");
        if primary.v2 {
            match primary.enable(&self.base(primary), controller) {
                Ok(()) => return Ok((self.group(primary, slot), true)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    let top = primary.top.display();
                    reason =
                        format!("cannot enable the `{name}` controller for child cgroups of {top}: {error}");
                }
            }
        }
        let Some(v1) = self.hierarchies.iter().find(|item| !item.v2 && item.has(name)) else {
            return missing(reason);
        };
        match fs::create_dir_all(self.base(v1)) {
            Ok(()) => Ok((self.group(v1, slot), false)),
            Err(error) => {
                missing(format!("cannot write to the cgroup hierarchy {}: {error}", v1.mount.display()))
            }
        }
    }
}

fn settings(controller: Controller, isolation: &Isolation, v2: bool) -> Vec<Setting> {
    let required = |file, value: String| Setting { file, value, optional: false };
    // The swap files do not exist if swap accounting is off.
    let optional = |file, value: String| Setting { file, value, optional: true };
    let memory = |bytes: u64| match v2 {
        true => {
            vec![required("memory.max", bytes.to_string()), optional("memory.swap.max", "0".into())]
        }
        // The order matters: the limit for memory plus swap must not be below the memory limit.
        false => vec![
            required("memory.limit_in_bytes", bytes.to_string()),
            optional("memory.memsw.limit_in_bytes", bytes.to_string()),
        ],
    };
    let cpu = |millis: u64| {
        let (quota, period) = quota(millis);
        match v2 {
            true => vec![required("cpu.max", format!("{quota} {period}"))],
            false => vec![
                required("cpu.cfs_period_us", period.to_string()),
                required("cpu.cfs_quota_us", quota.to_string()),
            ],
        }
    };
    let weight = |shares: u64| match v2 {
        true => required("cpu.weight", cpu_weight(shares).to_string()),
        false => required("cpu.shares", shares.to_string()),
    };
    // The init process of a pid namespace does not count against the task's limit.
    let pids =
        |pids: u32| vec![required("pids.max", (u64::from(pids) + u64::from(isolation.pid)).to_string())];
    match controller {
        Controller::Memory => isolation.memory_bytes.map(memory),
        Controller::Cpu => {
            let limit = isolation.cpu_millis.into_iter().flat_map(cpu);
            Some(limit.chain(isolation.cpu_shares.map(weight)).collect())
        }
        Controller::Pids => isolation.pids.map(pids),
    }
    .unwrap_or_default()
}

/// Returns the CPU quota and period in microseconds. Very small limits need a longer period than the default
/// of 100 ms.
fn quota(millis: u64) -> (u64, u64) {
    let share = |period: u64| millis.saturating_mul(period / 1000);
    let period = if share(PERIOD_US) < QUOTA_MIN_US { PERIOD_MAX_US } else { PERIOD_US };
    (share(period).max(QUOTA_MIN_US), period)
}

fn set(group: &Path, setting: &Setting) -> Result<(), LimitError> {
    let file = group.join(setting.file);
    match fs::write(&file, &setting.value) {
        Err(_) if setting.optional && !file.exists() => Ok(()),
        written => written.map_err(|source| LimitError::Write { file, value: setting.value.clone(), source }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_quota_stays_within_kernel_bounds() {
        assert_eq!(quota(500), (50_000, 100_000));
        assert_eq!(quota(4000), (400_000, 100_000));
        assert_eq!(quota(5), (5_000, 1_000_000));
        assert_eq!(quota(1), (1_000, 1_000_000));
    }

    #[test]
    fn cpu_weight_follows_the_reservation_within_kernel_bounds() {
        let weights = [0, 10, 50, 500, 4000, u64::MAX].map(proto::model::cpu_shares).map(cpu_weight);
        assert_eq!(weights, [1, 1, 5, 50, 400, 10_000]);
    }

    #[test]
    fn v1_and_v2_get_equivalent_limits() {
        let all = Isolation {
            memory_bytes: Some(64 << 20),
            cpu_millis: Some(1500),
            cpu_shares: Some(512),
            pids: Some(7),
            ..<_>::default()
        };
        let writes = |v2| -> Vec<String> {
            Controller::ALL
                .into_iter()
                .flat_map(|controller| settings(controller, &all, v2))
                .map(|setting| format!("{}={}", setting.file, setting.value))
                .collect()
        };
        assert_eq!(
            writes(true),
            [
                "memory.max=67108864",
                "memory.swap.max=0",
                "cpu.max=150000 100000",
                "cpu.weight=50",
                "pids.max=7"
            ]
        );
        let v1 = [
            "memory.limit_in_bytes=67108864",
            "memory.memsw.limit_in_bytes=67108864",
            "cpu.cfs_period_us=100000",
            "cpu.cfs_quota_us=150000",
            "cpu.shares=512",
            "pids.max=7",
        ];
        assert_eq!(writes(false), v1);
    }

    #[test]
    fn without_cgroups_only_limits_are_rejected() {
        let none = Cgroups::default();
        assert!(none.create(1, &Isolation { cpu_shares: Some(512), ..<_>::default() }).is_ok());
        let limited = Isolation { memory_bytes: Some(1 << 20), ..<_>::default() };
        let error = none.create(1, &limited).unwrap_err();
        assert!(
            error.to_string().starts_with("this node cannot limit memory: cgroups are disabled or"),
            "{error}"
        );
    }

    /// Fakes a v2 hierarchy with plain files, so that the tests also run on hosts whose controllers are all
    /// in v1.
    fn fake_v2(controllers: &str) -> (tempfile::TempDir, Cgroups) {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("cgroup.controllers"), controllers).unwrap();
        let mounts = format!("cgroup2 {} cgroup2 rw 0 0\n", dir.path().display());
        let hierarchies = super::super::mounts::hierarchies(&mounts, super::super::CgroupMode::V2);
        for group in ["name", "name.t7"] {
            fs::create_dir_all(hierarchies[0].parent.join(group)).unwrap();
        }
        fs::write(hierarchies[0].parent.join("name.t7/cgroup.procs"), "").unwrap();
        (dir, Cgroups { name: "name".into(), hierarchies, has_primary: true, blocks_restart: false })
    }

    #[test]
    fn v2_enables_controllers_and_uses_one_cgroup() {
        let (dir, groups) = fake_v2("cpuset cpu io memory pids\n");
        let all =
            Isolation { memory_bytes: Some(4096), cpu_millis: Some(250), pids: Some(3), ..<_>::default() };
        let created = groups.create(7, &all).unwrap();
        assert!(created.dir.is_some() && created.procs.is_some() && created.others.is_empty());
        let read =
            |file: &str| fs::read_to_string(dir.path().join("minijob.slice/name.t7").join(file)).unwrap();
        assert_eq!(["memory.max", "cpu.max", "pids.max"].map(read), ["4096", "25000 100000", "3"]);
        for level in ["", "minijob.slice", "minijob.slice/name"] {
            let last = fs::read_to_string(dir.path().join(level).join("cgroup.subtree_control")).unwrap();
            assert_eq!(last, "+pids", "{level}: the last of three writes");
        }
    }

    #[test]
    fn controller_that_cannot_be_enabled_is_reported() {
        let (dir, groups) = fake_v2("memory\n");
        // The kernel rejects this write if an inner cgroup has processes. A directory simulates that failure.
        fs::create_dir(dir.path().join("cgroup.subtree_control")).unwrap();
        let error_for = |isolation: Isolation| groups.create(7, &isolation).unwrap_err().to_string();
        let text = error_for(Isolation { memory_bytes: Some(4096), ..<_>::default() });
        assert!(text.contains("cannot enable the `memory` controller"), "{text}");
        let text = error_for(Isolation { pids: Some(3), ..<_>::default() });
        assert!(text.contains("no cgroup hierarchy has the `pids` controller"), "{text}");
    }
}
