//! Renders a task's templates, repeating until all of their lookups are resolved.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client_core::spec::Spec;
use futures::future::select_all;
use jobspec::template::{self, Lookup, LookupResults};
use pool::Owner;
use proto::ids::AllocId;
use proto::model::{ExitReason, TaskFile};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::node_settings::NodeSettings;
use super::perform::{Context, with_node};
use super::prepare::{PrepareError, TaskContext, with_task_context};
use crate::discovery::lookup::LookupState;
use crate::drivers::{AttemptId, UserIds};

/// How long a task start waits for the data that its templates need.
const TEMPLATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of different lookups of a task, and the maximum size of a name or key.
const MAX_LOOKUPS: usize = 500;
const LOOKUP_BYTES: usize = 1024;

/// The reason why templates cannot be rendered.
pub enum RenderError {
    /// Consul has not provided the data. Holds the message.
    Lookup(String),
    Other(ExitReason),
}

impl From<RenderError> for ExitReason {
    fn from(error: RenderError) -> Self {
        match error {
            RenderError::Lookup(message) => failed(message),
            RenderError::Other(reason) => reason,
        }
    }
}

/// The current rendering of a task's templates.
#[derive(Default)]
pub struct RenderedFiles {
    /// The files, in template order.
    pub files: Vec<TaskFile>,
    /// The owner of the files. `None` means the agent's user.
    pub user: Option<UserIds>,
    watched: BTreeMap<Lookup, watch::Receiver<LookupState>>,
}

impl RenderedFiles {
    /// Returns whether the files depend on Consul data and may therefore change.
    #[must_use]
    pub fn may_change(&self) -> bool {
        !self.watched.is_empty()
    }

    /// Describes a lookup that is failing. The files use its last result.
    #[must_use]
    pub fn lookup_error(&self) -> Option<String> {
        self.watched.iter().find_map(|(need, state)| {
            let error = state.borrow().error.clone()?;
            Some(format!("cannot look up {need} in Consul: {error}"))
        })
    }

    /// Waits until any of the watched data changes.
    pub async fn changed(&mut self) {
        if self.watched.is_empty() {
            return std::future::pending().await;
        }
        // Watchers run while they have subscribers, so a closed channel means that the agent is stopping.
        let (changed, ..) =
            select_all(self.watched.values_mut().map(|state| Box::pin(state.changed()))).await;
        if changed.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Renders a task's templates, waiting for the Consul data that they need.
///
/// # Errors
/// Returns the reason for which the start fails.
pub async fn render_all(
    context: &Context,
    spec: &Arc<Spec>,
    id: &AttemptId,
) -> Result<RenderedFiles, RenderError> {
    let mut until = Instant::now() + TEMPLATE_TIMEOUT;
    let mut result = RenderedFiles::default();
    if spec.group.tasks.get(&id.task).is_none_or(|task| task.templates.is_empty()) {
        return Ok(result);
    }
    let owner = Owner::Job(spec.job_key());
    loop {
        let queued_at = Instant::now();
        // Renderings wait here and not on a blocking thread, so slow templates do not delay tasks that have none.
        let permit = context.limits.renderings.acquire(&owner, 1).await;
        until += queued_at.elapsed();
        let watches = result.watched.iter_mut();
        let lookups = watches
            .filter_map(|(need, state)| Some((need.clone(), state.borrow_and_update().value.clone()?)));
        let (lookups, spec, id) = (lookups.collect::<LookupResults>(), spec.clone(), id.clone());
        let RenderPass { files, user, needs } =
            with_node(context, AllocId(id.alloc), spec.job_key(), move |node_settings, dir| {
                render(&spec, &id, node_settings, dir, &lookups).map_err(|error| error.reason())
            })
            .await
            .map_err(RenderError::Other)?;
        drop(permit);
        if let Some(files) = files {
            result.watched.retain(|need, _| needs.contains(need));
            return Ok(RenderedFiles { files, user, ..result });
        }
        let is_long = |(Lookup::Service(name) | Lookup::Key(name)): &Lookup| name.len() > LOOKUP_BYTES;
        let new = needs.iter().filter(|need| !result.watched.contains_key(need)).count();
        if result.watched.len() + new > MAX_LOOKUPS || needs.iter().any(is_long) {
            let message = format!(
                "the templates exceed the limit of {MAX_LOOKUPS} lookups of {LOOKUP_BYTES} bytes each"
            );
            return Err(RenderError::Other(ExitReason::StartFailed {
                step: "templates".into(),
                errno: 0,
                message,
                job_fault: true,
            }));
        }
        for need in needs {
            let state = match result.watched.remove(&need) {
                Some(state) => state,
                None => context
                    .lookup
                    .subscribe(&need, &owner)
                    .map_err(|error| RenderError::Other(failed(error.to_string())))?,
            };
            let state = result.watched.entry(need.clone()).or_insert(state);
            let has_value =
                matches!(timeout_at(until, state.wait_for(|state| state.value.is_some())).await, Ok(Ok(_)));
            if !has_value {
                let message = state.borrow().error.clone().unwrap_or_else(|| "timed out".to_owned());
                return Err(RenderError::Lookup(format!("cannot look up {need} in Consul: {message}")));
            }
        }
    }
}

/// Describes a failure of the node or of Consul.
fn failed(message: String) -> ExitReason {
    ExitReason::StartFailed { step: "templates".into(), errno: 0, message, job_fault: false }
}

/// The result of one rendering pass.
struct RenderPass {
    /// `None` if some required data is still missing.
    files: Option<Vec<TaskFile>>,
    user: Option<UserIds>,
    needs: BTreeSet<Lookup>,
}

fn render(
    spec: &Spec,
    id: &AttemptId,
    node_settings: &NodeSettings,
    alloc_root: &Path,
    lookups: &LookupResults,
) -> Result<RenderPass, PrepareError> {
    with_task_context(
        AllocId(id.alloc),
        spec,
        &id.task,
        node_settings,
        alloc_root,
        |TaskContext { vars, env, secrets, identity }| {
            let (templates, mut sources) = (&vars.task.templates, Vec::new());
            for template in templates {
                sources.push((template.source.as_str(), secrets.for_template(&template.source)?));
            }
            let rendered = template::render_all(&sources, &vars.template_context(&env), lookups).map_err(
                |(index, diagnostic)| PrepareError::Template { to: templates[index].to.clone(), diagnostic },
            )?;
            let mut files = Some(Vec::new());
            let mut needs = BTreeSet::new();
            for (template, rendered) in templates.iter().zip(rendered) {
                needs.extend(rendered.lookups);
                files = files.zip(rendered.text).map(|(mut files, text)| {
                    files.push(TaskFile {
                        to: template.to.clone(),
                        content: text.into(),
                        mode: template.mode,
                    });
                    files
                });
            }
            Ok(RenderPass { files, user: identity.map(|identity| identity.user.clone()), needs })
        },
    )
}
