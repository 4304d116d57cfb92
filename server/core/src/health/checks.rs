//! Finds the task whose health check keeps an allocation from being healthy.

use std::cmp::Reverse;

use proto::model::{CheckResult, TaskStatus};

use crate::state::Alloc;

/// Returns the task whose check output explains why the allocation is not healthy. A failing check takes
/// precedence over one that has not passed yet.
#[must_use]
pub fn failing_check(alloc: &Alloc) -> Option<(&TaskStatus, &CheckResult)> {
    let has_output = |task: &'_ TaskStatus| {
        task.health.as_ref().is_some_and(|result| !result.is_passing() && !result.message.is_empty())
    };
    let tasks = alloc.tasks.iter().filter(|task| has_output(task));
    let all = tasks.filter_map(|task| Some((task, task.health.as_ref()?)));
    all.max_by_key(|(_, check)| (check.is_failing(), Reverse(check.since)))
}
