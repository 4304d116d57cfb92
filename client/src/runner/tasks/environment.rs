//! Rebuilds the environment of a running task, for commands that cannot copy it from the main process.

use std::sync::Arc;

use client_core::spec::Spec;
use proto::ids::AllocId;

use super::perform::{Context, with_node};
use super::prepare::with_task_context;
use crate::drivers::AttemptId;

/// The inputs from which the environments of an allocation's tasks are built.
#[derive(Clone)]
pub struct TaskEnvironment {
    context: Arc<Context>,
    spec: Arc<Spec>,
}

impl std::fmt::Debug for TaskEnvironment {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("TaskEnvironment").finish_non_exhaustive()
    }
}

impl TaskEnvironment {
    #[must_use]
    pub fn new(context: &Arc<Context>, spec: &Arc<Spec>) -> Self {
        Self { context: context.clone(), spec: spec.clone() }
    }

    /// Returns the environment that the task would get if it started now, or `None` if it could not start.
    /// The variables of a container's image are not included.
    pub async fn rebuild(&self, id: &AttemptId) -> Option<Vec<(String, String)>> {
        let (alloc, task, spec) = (AllocId(id.alloc), id.task.clone(), self.spec.clone());
        let env = with_node(&self.context, alloc, move |node_settings, dir| {
            with_task_context(alloc, &spec, &task, node_settings, dir, |task| Ok(task.env))
                .map_err(|error| error.reason())
        });
        Some(env.await.ok()?.into_iter().collect())
    }
}
