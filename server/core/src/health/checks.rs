//! Finds the task whose health check keeps an allocation from being healthy.

use std::cmp::Reverse;

use proto::model::{Checked, TaskStatus};

use crate::state::Alloc;

/// Returns the task that keeps an allocation from being healthy, as far as checks can tell why: one that fails before one that has not
/// passed yet.
#[must_use]
pub fn failing_check(alloc: &Alloc) -> Option<(&TaskStatus, &Checked)> {
    let told =
        |task: &'_ TaskStatus| task.checked.as_ref().is_some_and(|it| !it.passes() && !it.why.is_empty());
    let tasks = alloc.tasks.iter().filter(|task| told(task));
    let all = tasks.filter_map(|task| Some((task, task.checked.as_ref()?)));
    all.max_by_key(|(_, checked)| (checked.fails(), Reverse(checked.since)))
}
