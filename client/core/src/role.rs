//! Derives the replication role of an allocation from the task that its `primary` check probes.

use std::collections::BTreeMap;

use proto::model::{Group, ReplicationRole};

use crate::task_machine::{Phase, TaskState};

/// Returns the checked task while it has a process. The check continues during a stop, in which a primary hands over.
#[must_use]
pub fn checked_task<'t>(group: &Group, tasks: &'t BTreeMap<String, TaskState>) -> Option<&'t TaskState> {
    let task = tasks.get(&group.primary.as_ref()?.task)?;
    let has_process = matches!(task.phase, Phase::Running | Phase::Stopping) && task.pid != 0;
    has_process.then_some(task)
}

/// Returns `None` if the group has no `primary` check.
#[must_use]
pub fn role_of(group: &Group, tasks: &BTreeMap<String, TaskState>) -> Option<ReplicationRole> {
    let role = checked_task(group, tasks).map_or(ReplicationRole::Unknown, |task| task.replication_role);
    group.primary.is_some().then_some(role)
}
