//! Colocation: the allocations of a job with `colocate` run on one node, [`JobRecord::node`].
//!
//! `docs/design/scheduler.md` explains when that node changes.

use std::collections::BTreeSet;

use proto::ids::NodeId;
use proto::model::{AllocState, Desired, ExitReason, Group, Job, Lifecycle, StopReason, TaskStatus};
use serde::{Deserialize, Serialize};

use crate::state::volumes::has_run;
use crate::state::{Alloc, JobRecord, State, steps};

/// The attempt from which a task that has never started counts as unable to start on its node.
const START_ATTEMPTS: u32 = 3;

/// Why a colocated job needs a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveCause {
    /// No allocation is running. The job keeps its node if it still fits there.
    Start,
    /// The job's volumes are bound to another node.
    Volumes,
    NodeLost,
    Drain,
    /// The current version does not allow the node.
    Constraints,
    /// The node cannot start the tasks of a group.
    StartFailure,
    Rebalance,
    /// The node is unavailable, and only the version that is being deployed fits on another one.
    NewVersion,
}

impl JobRecord {
    /// Returns whether `alloc` must run on the job's node.
    #[must_use]
    pub fn is_colocated(&self, alloc: &Alloc) -> bool {
        self.current().job.colocate && self.spec_of(alloc).is_none_or(|spec| !spec.kind.is_per_node())
    }

    /// Returns whether the job has moved to another node since `alloc` was placed.
    #[must_use]
    pub fn has_moved_from(&self, alloc: &Alloc) -> bool {
        self.node.is_some_and(|node| node != alloc.node) && self.is_colocated(alloc)
    }

    /// Returns whether a terminal allocation of a colocated job failed to start, or was stopped for that reason.
    #[must_use]
    pub fn records_start_failure(&self, alloc: &Alloc) -> bool {
        // A stop during an attempt overwrites the task's last exit.
        let was_given_up = alloc.desired == Desired::Stop(StopReason::NodeUnsuitable)
            && alloc.tasks.iter().any(|task| task.attempt > 0 && task.started_at.is_none());
        self.is_colocated(alloc) && (was_given_up || alloc.failed_to_start())
    }

    /// Returns the groups and nodes of the volume bindings that keep a colocated job on its node, including
    /// those that a rollback would need.
    pub fn colocated_data(&self) -> impl Iterator<Item = (&str, NodeId)> {
        let current = self.current();
        let fallback = current.deployment.fallback.filter(|_| current.deployment.keeps_fallback());
        let fallback = fallback.and_then(|version| self.version(version));
        let applies = move |(group, index, _): &(&str, u32, NodeId)| {
            let old = fallback.and_then(|version| version.job.groups.get(*group));
            let old_node = || self.volumes.node_for(old?, group, *index);
            self.bound_node(group, *index).or_else(old_node).is_some()
        };
        let bindings = self.volumes.iter().take_while(move |_| current.job.colocate);
        bindings.filter(applies).map(|(group, _, node)| (group, node))
    }

    /// Returns the nodes of [`Self::colocated_data`]. Commands that would make them several are refused.
    #[must_use]
    pub fn data_nodes(&self) -> BTreeSet<NodeId> {
        self.colocated_data().map(|(_, node)| node).collect()
    }

    /// Returns the nodes on which the scheduler may hold capacity for the job's empty slots.
    pub fn holding_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.volumes.iter().map(|(.., node)| node).chain(self.node)
    }

    /// Returns whether a move is like a first start. While a slot would receive an older version, a move only refills
    /// the slots, because dependencies and steps refer to the new version.
    #[must_use]
    pub fn starts_afresh(&self, cause: MoveCause) -> bool {
        let current = self.current();
        let is_updated = |group: &String| {
            let mut versions = (0..self.count(group)).map(|index| self.slot_version(group, index));
            versions.all(|version| version.is_some_and(|it| it.version == current.version))
        };

        matches!(cause, MoveCause::Constraints | MoveCause::NewVersion)
            || current.deployment.groups.keys().all(is_updated)
    }
}

impl Alloc {
    /// Returns whether a task has never run, and has failed to start several times or for the last time.
    #[must_use]
    pub fn cannot_start(&self) -> bool {
        let has_only_failed = |task: &&TaskStatus| {
            let reason = task.last_exit.as_ref().map(|exit| &exit.reason);
            !has_run(task) && matches!(reason, Some(ExitReason::StartFailed { .. }))
        };
        // A reboot clears the start times of the tasks, but not the allocation's state.
        let is_starting = self.state == AllocState::Starting;
        let mut tasks = self.tasks.iter().filter(has_only_failed);
        tasks.any(|task| (is_starting && task.attempt >= START_ATTEMPTS) || self.failed_to_start())
    }
}

/// Returns whether the completed and failed slots of a group run again when its job starts afresh on another node.
#[must_use]
pub fn reruns_after_move(job: &Job, name: &str, group: &Group) -> bool {
    let is_repeatable_step = || steps(job).contains(name) && !group.runs_at_most_once();
    !group.kind.is_per_node() && (!group.kind.is_batch() || is_repeatable_step())
}

/// Returns whether a step, or a hook of another group, runs on the job's next node before `group` starts there.
#[must_use]
pub fn follows_step_after_move(job: &Job, group: &str) -> bool {
    let is_hook = |lifecycle| {
        matches!(lifecycle, Lifecycle::Prestart { sidecar: false } | Lifecycle::Poststart { sidecar: false })
    };
    let runs_step = |name: &String| {
        let Some(earlier) = job.groups.get(name) else { return false };
        let has_hook = earlier.tasks.values().any(|task| is_hook(task.lifecycle));
        reruns_after_move(job, name, earlier) && (earlier.kind.is_batch() || has_hook)
    };
    job.colocate && job.dependencies_of(group).iter().any(runs_step)
}

impl State {
    /// Returns the colocated allocations that are neither terminal nor lost. They are all on one node, which
    /// is not yet the job's node while they stop for a move.
    pub fn colocated_allocs<'s>(&'s self, record: &'s JobRecord) -> impl Iterator<Item = &'s Alloc> {
        self.live_allocs(record).filter(|alloc| !alloc.lost && record.is_colocated(alloc))
    }

    /// Returns whether allocations of the job are still stopping on its previous node.
    #[must_use]
    pub fn is_moving(&self, record: &JobRecord) -> bool {
        record.node.is_some()
            && self.colocated_allocs(record).next().is_some_and(|it| record.has_moved_from(it))
    }
}

#[cfg(test)]
mod tests {
    use proto::ids::JobKey;
    use proto::model::{Condition, Dependency, JobType, Task};

    use super::*;

    fn group(kind: JobType, dependency: Option<(&str, Condition)>) -> Group {
        let dependency =
            dependency.map(|(name, condition)| Dependency { job: None, group: Some(name.into()), condition });
        Group {
            depends_on: Vec::from_iter(dependency),
            ..Group::new(kind, [("main".into(), Task::new("main"))])
        }
    }

    #[test]
    fn only_the_steps_and_hooks_of_dependencies_precede_a_group() {
        let groups = [
            ("db", group(JobType::Service, None)),
            ("web", group(JobType::Service, Some(("db", Condition::Healthy)))),
            ("install", group(JobType::Batch, None)),
            ("worker", group(JobType::Service, Some(("install", Condition::Completed)))),
            ("monitor", group(JobType::Service, Some(("worker", Condition::Started)))),
        ];
        let groups = groups.map(|(name, group)| (name.to_owned(), group));
        let mut job =
            Job { colocate: true, ..Job::new(JobKey::new("default", "shop"), JobType::Service, groups) };
        let followers = |job: &Job| -> Vec<String> {
            job.groups.keys().filter(|name| follows_step_after_move(job, name)).cloned().collect()
        };
        assert_eq!(followers(&job), ["monitor", "worker"]);

        let hook = Task { lifecycle: Lifecycle::Prestart { sidecar: false }, ..Task::new("install") };
        job.groups.get_mut("db").expect("the group exists").tasks.insert("hook".into(), hook.into());
        assert_eq!(followers(&job), ["monitor", "web", "worker"]);

        job.colocate = false;
        assert_eq!(followers(&job), [""; 0], "the step may run on another node");
    }
}
