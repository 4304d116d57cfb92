//! Renders a task's templates, repeating until all of their lookups are resolved.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client_core::names::lookup::{bridge, lost};
use client_core::spec::Spec;
use futures::future::select_all;
use jobspec::template::{self, Input, Lookup, LookupResult, LookupResults, Rendered};
use pool::Owner;
use proto::catalog::GroupKey;
use proto::ids::AllocId;
use proto::model::{ExitReason, TaskFile, Template};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::node_settings::NodeSettings;
use super::perform::{Context, with_node};
use super::prepare::{PrepareError, TaskContext, with_task_context};
use super::secrets::TaskSecrets;
use super::template_env;
use crate::discovery::lookup::LookupState;
use crate::drivers::{AttemptId, UserIds};

/// How long a task start waits for the data that its templates need.
const TEMPLATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of different lookups of a task, and the maximum size of a name or key.
const MAX_LOOKUPS: usize = 500;
const LOOKUP_BYTES: usize = 1024;

pub enum RenderError {
    /// Consul has not provided the data. Holds the message.
    Lookup(String),
    Other(ExitReason),
}

impl From<RenderError> for ExitReason {
    fn from(error: RenderError) -> Self {
        match error {
            RenderError::Lookup(message) => failed(message, false),
            RenderError::Other(reason) => reason,
        }
    }
}

#[derive(Default)]
pub struct RenderedFiles {
    /// The outputs, in template order. That of a template with `env: true` has no destination and is not written.
    pub files: Vec<TaskFile>,
    /// The owner of the files. `None` means the agent's user.
    pub user: Option<UserIds>,
    /// The services that have no instance now.
    pub lost: BTreeSet<Lookup>,
    /// The instances in the files, for [`save_services`].
    pub services: Option<Vec<u8>>,
    watched: BTreeMap<Lookup, watch::Receiver<LookupState>>,
}

impl RenderedFiles {
    /// Describes a lookup that is failing. The files use its last result.
    #[must_use]
    pub fn lookup_error(&self) -> Option<String> {
        self.watched.iter().find_map(|(need, state)| {
            let error = state.borrow().error.clone()?;
            Some(format!("cannot look up {need} in Consul: {error}"))
        })
    }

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

    /// Watches `needs`, and waits until each has a result.
    async fn subscribe(
        &mut self,
        context: &Context,
        caller: &GroupKey,
        needs: BTreeSet<Lookup>,
        until: Instant,
    ) -> Result<(), RenderError> {
        let new = needs.iter().filter(|need| !self.watched.contains_key(need)).count();
        if self.watched.len() + new > MAX_LOOKUPS || needs.iter().any(|need| need.size() > LOOKUP_BYTES) {
            let message = format!(
                "the templates exceed the limit of {MAX_LOOKUPS} lookups of {LOOKUP_BYTES} bytes each"
            );
            return Err(RenderError::Other(failed(message, true)));
        }
        let of_node = |message| RenderError::Other(failed(message, false));
        for need in needs {
            let state = match self.watched.remove(&need) {
                Some(state) => state,
                None => {
                    context.lookup.subscribe(&need, caller).map_err(|error| of_node(error.to_string()))?
                }
            };
            let state = self.watched.entry(need.clone()).or_insert(state);
            if matches!(timeout_at(until, state.wait_for(|state| state.value.is_some())).await, Ok(Ok(_))) {
                continue;
            }
            if !context.lookup.has_consul() {
                return Err(of_node(format!("cannot look up {need}: the servers have not sent the catalog")));
            }
            let message = state.borrow().error.clone().unwrap_or_else(|| "timed out".to_owned());
            return Err(RenderError::Lookup(format!("cannot look up {need} in Consul: {message}")));
        }
        Ok(())
    }
}

/// Keeps [`RenderedFiles::services`] for later renderings, also by the next attempt or agent. Blocks.
///
/// # Errors
/// If the copy cannot be written.
pub fn save_services(secrets: &TaskSecrets<'_>, services: Option<&[u8]>) -> io::Result<()> {
    let Some(services) = services else { return Ok(()) };
    let last = secrets.last_services()?;
    if last.differs_from(services)? { last.set(services) } else { Ok(()) }
}

/// Renders a task's templates for a start. Waits briefly for the first instance of each service.
///
/// # Errors
/// Returns the reason for which the start fails.
pub async fn render_for_start(
    context: &Context,
    spec: &Arc<Spec>,
    id: &AttemptId,
) -> Result<RenderedFiles, RenderError> {
    render_all(context, spec, id, &BTreeSet::new(), TEMPLATE_TIMEOUT).await
}

/// Renders a task's templates, waiting for the data that they need.
///
/// A service without instances gets those of the task's last rendering, unless it is `expired`. If it has none of those
/// either, the rendering waits up to `instance_timeout` for one.
///
/// # Errors
/// Returns the reason for which a start would fail.
pub async fn render_all(
    context: &Context,
    spec: &Arc<Spec>,
    id: &AttemptId,
    expired: &BTreeSet<Lookup>,
    instance_timeout: Duration,
) -> Result<RenderedFiles, RenderError> {
    let (mut until, instances_due) = (Instant::now() + TEMPLATE_TIMEOUT, Instant::now() + instance_timeout);
    let mut result = RenderedFiles::default();
    if spec.group.tasks.get(&id.task).is_none_or(|task| task.templates.is_empty()) {
        return Ok(result);
    }
    let caller = GroupKey { job: spec.job_key(), group: spec.group_name.clone() };
    loop {
        let queued_at = Instant::now();
        // Renderings wait here and not on a blocking thread, so slow templates do not delay tasks that have none.
        let permit = context.limits.renderings.acquire(&Owner::Job(spec.job_key()), 1).await;
        until += queued_at.elapsed();
        let watches = result.watched.iter_mut();
        let lookups = watches
            .filter_map(|(need, state)| Some((need.clone(), state.borrow_and_update().value.clone()?)));
        let (lookups, spec, id, expired) =
            (lookups.collect::<LookupResults>(), spec.clone(), id.clone(), expired.clone());
        result.lost = lost(&lookups);
        let RenderPass { files, user, needs, results } =
            with_node(context, AllocId(id.alloc), spec.job_key(), move |node_settings, dir| {
                render(&spec, &id, node_settings, dir, lookups, &expired).map_err(|error| error.reason())
            })
            .await
            .map_err(RenderError::Other)?;
        drop(permit);
        let Some(files) = files.transpose() else {
            result.subscribe(context, &caller, needs, until).await?;
            continue;
        };
        result.watched.retain(|need, _| needs.contains(need));
        result.lost.retain(|need| needs.contains(need));
        if let Some(message) = result.watched.iter().find_map(|(need, state)| refusal(need, &state.borrow()))
        {
            return Err(RenderError::Other(failed(message, true)));
        }
        let missing = lost(&results).pop_first();
        if missing.is_some() && Instant::now() < instances_due {
            timeout_at(instances_due, result.changed()).await.ok();
            until = Instant::now() + TEMPLATE_TIMEOUT;
            continue;
        }
        return match (files, missing) {
            (Ok(files), _) => Ok(RenderedFiles { files, user, services: services_json(&results), ..result }),
            (Err(error), None) => Err(RenderError::Other(error.reason())),
            (Err(error), Some(missing)) => {
                Err(RenderError::Other(failed(format!("{missing} has no healthy instance; {error}"), true)))
            }
        };
    }
}

fn refusal(need: &Lookup, state: &LookupState) -> Option<String> {
    state.refusal.as_ref().map(|reason| format!("cannot look up {need}: {reason}"))
}

fn failed(message: String, job_fault: bool) -> ExitReason {
    ExitReason::StartFailed { step: "templates".into(), errno: 0, message, job_fault }
}

/// Encodes the results of the calls of `service` as a list of pairs. Returns `None` if there are none.
fn services_json(results: &LookupResults) -> Option<Vec<u8>> {
    let services: Vec<_> = results.iter().filter(|(need, _)| matches!(need, Lookup::Service(_))).collect();
    serde_json::to_vec(&services).ok().filter(|_| !services.is_empty())
}

struct RenderPass {
    /// `None` if some required data is still missing.
    files: Result<Option<Vec<TaskFile>>, PrepareError>,
    user: Option<UserIds>,
    /// The lookups that the templates made. After an error, these are all lookups so far.
    needs: BTreeSet<Lookup>,
    /// The results that the templates used.
    results: LookupResults,
}

fn render(
    spec: &Spec,
    id: &AttemptId,
    node_settings: &NodeSettings,
    alloc_root: &Path,
    mut results: LookupResults,
    expired: &BTreeSet<Lookup>,
) -> Result<RenderPass, PrepareError> {
    with_task_context(id, spec, node_settings, alloc_root, |context| {
        let TaskContext { vars, env, secrets, identity } = context;
        let (templates, mut inputs) = (&vars.task.templates, Vec::new());
        for Template { source, to, .. } in templates {
            inputs.push(Input { source, secrets: secrets.for_template(source)?, is_env: to.is_none() });
        }
        // The copy does not exist before the first start, and a reboot may have truncated it.
        let last = secrets.last_services().and_then(|last| last.read()).unwrap_or_default();
        let last: Vec<(Lookup, LookupResult)> = serde_json::from_slice(&last).unwrap_or_default();
        bridge(&mut results, last.into_iter().collect(), expired);
        let mut needs: BTreeSet<Lookup> = results.keys().cloned().collect();
        let files = template::render_all(&inputs, &vars.template_context(&env), &results)
            .map_err(|(index, diagnostic)| PrepareError::template(&templates[index], diagnostic))
            .and_then(|rendered| {
                needs = rendered.iter().flat_map(|it| it.lookups.clone()).collect();
                let file = |(template, rendered): (&Template, Rendered)| {
                    let to = template.to.clone().unwrap_or_default();
                    Some(TaskFile { to, content: rendered.text?.into(), mode: template.mode, owner: None })
                };
                let files: Option<Vec<TaskFile>> = templates.iter().zip(rendered).map(file).collect();
                // An invalid environment must not replace a running task.
                files.as_ref().map(|files| template_env::variables(vars.task, files)).transpose()?;
                Ok(files)
            });
        results.retain(|need, _| needs.contains(need));
        Ok(RenderPass { files, user: identity.map(|identity| identity.user.clone()), needs, results })
    })
}
