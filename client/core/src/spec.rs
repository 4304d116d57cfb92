//! The specification of an allocation as the servers assigned it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::ids::{AllocId, JobKey, JobVersion};
use proto::model::{AllocOrigin, DataIds, Group, JOB_UIDS, JobType};
use proto::time::{Timestamp, millis};
use proto::wire::{BadMessage, job, status, v1};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    pub namespace: String,
    pub job: String,
    pub version: JobVersion,
    pub group_name: String,
    pub index: u32,
    /// The job type, which decides whether exit code 0 completes a task.
    pub kind: JobType,
    pub meta: BTreeMap<String, String>,
    /// The group to run. Its `count` is ignored here.
    pub group: Group,
    /// The groups of the job that this group depends on, directly or indirectly. See [`crate::stop_order`].
    pub dependencies: BTreeSet<String>,
    /// Host ports by name. The agent chooses them (see [`crate::ports`]), so they are not part of an assignment.
    pub ports: BTreeMap<String, u16>,
    /// The data that the volumes must hold. The agent adds the volumes that the servers do not know yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub data: DataIds,
    /// Limits how long the allocation may run without contact with the servers. `None` means no limit.
    pub fence: Option<Fence>,
    /// Whether the agent only prepares the allocation. See [`crate::hold`].
    pub hold: bool,
    /// The UID and GID of the job, in [`JOB_UIDS`]. `None` without servers.
    pub uid: Option<u32>,
    /// Present if the job is periodic or parameterized. A later assignment never changes it.
    pub run: Option<RunSpec>,
    /// Present if the servers do not know the allocation. See [`crate::one_off`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_off: Option<OneOff>,
}

/// The settings of a one-off task that a group cannot express.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OneOff {
    /// Whether the slot's kept volumes are mounted writable.
    pub writes_kept_volumes: bool,
    /// The running allocation whose private network or sandbox the container joins.
    pub network_of: Option<AllocId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunSpec {
    pub id: u64,
    /// The scheduled time, or the time of the request.
    pub scheduled_at: Timestamp,
    pub parameters: BTreeMap<String, String>,
}

/// Prevents two allocations of the same slot from running at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The allocation must have stopped this long after the last confirmed heartbeat.
    #[serde(with = "proto::encoding::millis")]
    pub after: Duration,
    /// The fencing token. A later allocation of the same slot has a higher token.
    pub token: u64,
}

impl Spec {
    /// Returns whether the group has tasks, and their names are safe to use in paths.
    #[must_use]
    pub fn has_valid_tasks(&self) -> bool {
        !self.group.tasks.is_empty() && self.group.tasks.keys().all(|name| is_path_component(name))
    }

    #[must_use]
    pub fn job_key(&self) -> JobKey {
        JobKey::new(&self.namespace, &self.job)
    }

    /// Describes the slot for a registration.
    #[must_use]
    pub fn origin(&self) -> AllocOrigin {
        AllocOrigin {
            job: self.job_key(),
            group: self.group_name.clone(),
            index: self.index,
            version: self.version,
            fence: self.fence.map(|fence| fence.after),
            volumes: self.group.exclusive_volumes().map(|volume| volume.source.clone()).collect(),
        }
    }

    /// Returns whether both specs belong to the same slot of the same job, ignoring the job version.
    #[must_use]
    pub fn same_slot(&self, other: &Self) -> bool {
        self.same_group(other) && self.index == other.index
    }

    #[must_use]
    pub fn same_group(&self, other: &Self) -> bool {
        (&self.namespace, &self.job, &self.group_name) == (&other.namespace, &other.job, &other.group_name)
    }

    /// Applies the settings that can change while tasks run: restart, reschedule and logs. Ignores a spec
    /// with any other change, because the servers replace the allocation in that case.
    ///
    /// A spec on hold also takes the fence and the release from `newer`. A release is final.
    pub fn update_in_place(&mut self, newer: &Self) {
        if !self.same_slot(newer) {
            return;
        }
        self.data.extend(newer.data.clone());
        if self.hold {
            (self.hold, self.fence) = (newer.hold, newer.fence);
        }

        // Only the servers evaluate placement rules.
        let group = Group { placement: newer.group.placement.clone(), ..self.group.clone() };
        if group.can_update_in_place(&newer.group) {
            self.version = newer.version;
            self.group = newer.group.clone();
            self.dependencies.clone_from(&newer.dependencies);
        }
    }
}

#[must_use]
pub fn to_wire(spec: &Spec) -> v1::AllocSpec {
    v1::AllocSpec {
        namespace: spec.namespace.clone(),
        job: spec.job.clone(),
        version: spec.version.0,
        group: spec.group_name.clone(),
        index: spec.index,
        meta: spec.meta.clone(),
        spec: Some(job::group_to_wire(&spec.group)),
        fence_ms: spec.fence.map_or(0, |fence| millis(fence.after)),
        fence_token: spec.fence.map_or(0, |fence| fence.token),
        hold: spec.hold,
        uid: spec.uid.unwrap_or(0),
        run: spec.run.as_ref().map(|run| v1::RunSpec {
            id: run.id,
            scheduled_at_ms: run.scheduled_at.0,
            parameters: run.parameters.clone(),
        }),
        data: status::data_to_wire(&spec.data),
        dependencies: spec.dependencies.iter().cloned().collect(),
    }
}

/// # Errors
/// [`BadMessage`] names the first missing or invalid field. Names become path components, so invalid names
/// are rejected.
pub fn from_wire(spec: v1::AllocSpec) -> Result<Spec, BadMessage> {
    let group = job::group_from_wire(spec.spec.ok_or(BadMessage { field: "spec" })?)?;
    let after = Duration::from_millis(spec.fence_ms);
    let spec = Spec {
        fence: (!after.is_zero()).then_some(Fence { after, token: spec.fence_token }),
        hold: spec.hold,
        uid: Some(spec.uid).filter(|uid| JOB_UIDS.contains(uid)),
        run: spec.run.map(|run| RunSpec {
            id: run.id,
            scheduled_at: Timestamp(run.scheduled_at_ms),
            parameters: run.parameters,
        }),
        kind: group.kind,
        namespace: spec.namespace,
        job: spec.job,
        version: JobVersion(spec.version),
        group_name: spec.group,
        index: spec.index,
        meta: spec.meta,
        group,
        dependencies: spec.dependencies.into_iter().collect(),
        ports: BTreeMap::new(),
        data: status::data_from_wire(spec.data),
        one_off: None,
    };
    if !spec.has_valid_tasks() {
        return Err(BadMessage { field: "tasks" });
    }
    Ok(spec)
}

/// Returns whether a task name is safe to use as the name of the task's directory.
fn is_path_component(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    !name.is_empty() && name.len() <= proto::names::MAX_NAME_LEN && name.bytes().all(plain)
}

#[cfg(test)]
mod tests {
    use proto::model::Program;

    use super::*;
    use crate::testing::spec;

    #[test]
    fn spec_round_trips() {
        let fence = Some(Fence { after: Duration::from_secs(10), token: 7 });
        let spec = Spec {
            fence,
            hold: true,
            uid: Some(JOB_UIDS.start),
            run: Some(RunSpec {
                id: 4,
                scheduled_at: Timestamp(9),
                parameters: [("a".into(), "b".into())].into(),
            }),
            dependencies: ["db".to_owned()].into(),
            ports: BTreeMap::new(),
            ..spec(JobType::Batch, &["web", "log-shipper"])
        };
        assert_eq!(from_wire(to_wire(&spec)), Ok(spec));
    }

    #[test]
    fn task_name_that_escapes_its_directory_is_rejected() {
        for name in ["..", "a/b", ""] {
            let wire = to_wire(&spec(JobType::Batch, &[name]));
            assert_eq!(from_wire(wire), Err(BadMessage { field: "tasks" }), "{name:?}");
        }
    }

    #[test]
    fn release_is_final() {
        let released = spec(JobType::Service, &["web"]);
        let held = Spec { hold: true, ..released.clone() };
        let mut local = held.clone();
        for (newer, expected) in [(&held, true), (&released, false), (&held, false)] {
            local.update_in_place(newer);
            assert_eq!(local.hold, expected);
        }
    }

    #[test]
    fn destructive_change_is_not_applied_in_place() {
        let mut local = spec(JobType::Service, &["web"]);
        let mut newer = local.clone();
        newer.version = JobVersion(2);
        newer.group.restart.attempts = None;
        local.update_in_place(&newer);
        assert_eq!((local.version, local.group.restart.attempts), (JobVersion(2), None));

        let before = local.clone();
        newer.version = JobVersion(3);
        newer.group.tasks.get_mut("web").expect("the task exists").program =
            Program::Command("/bin/false".into());
        local.update_in_place(&newer);
        assert_eq!(local, before);
    }
}
