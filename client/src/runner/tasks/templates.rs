//! Renders a task's templates, repeating until all of their lookups are resolved.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client_core::spec::Spec;
use futures::future::select_all;
use jobspec::template::{self, Known, Need};
use proto::ids::AllocId;
use proto::model::{EndReason, TaskFile};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::node_settings::NodeSettings;
use super::perform::Context;
use super::prepare::{PrepareError, TaskContext, in_scene};
use crate::discovery::lookup::News;
use crate::drivers::{AttemptId, UserIds};

/// How long a task start waits for the data that its templates need.
const TEMPLATE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the templates of a task come to at this moment.
#[derive(Default)]
pub struct Made {
    /// The files, in the order of the templates.
    pub files: Vec<TaskFile>,
    /// Whose they are; none: the agent's.
    pub user: Option<UserIds>,
    watched: BTreeMap<Need, watch::Receiver<News>>,
}

impl Made {
    /// Returns whether they may ever read otherwise while the task runs.
    #[must_use]
    pub fn may_change(&self) -> bool {
        !self.watched.is_empty()
    }

    /// Waits until something has changed that they are made of.
    pub async fn changed(&mut self) {
        if self.watched.is_empty() {
            return std::future::pending().await;
        }
        // Watchers live as long as somebody listens; one that is gone belongs to an agent that ends.
        let (changed, ..) = select_all(self.watched.values_mut().map(|news| Box::pin(news.changed()))).await;
        if changed.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Makes the files of a task, and asks others for what that takes.
///
/// # Errors
/// Why they cannot be made, and whether the same start must fail here again.
pub async fn make(context: &Context, spec: &Arc<Spec>, id: &AttemptId) -> Result<Made, (EndReason, bool)> {
    let until = Instant::now() + TEMPLATE_TIMEOUT;
    let mut made = Made::default();
    if spec.group.tasks.get(&id.task).is_none_or(|task| task.templates.is_empty()) {
        return Ok(made);
    }
    loop {
        let known = made.watched.iter_mut();
        let known =
            known.filter_map(|(need, news)| Some((need.clone(), news.borrow_and_update().answer.clone()?)));
        let (known, spec, id) = (Arc::new(known.collect::<Known>()), spec.clone(), id.clone());
        let (local, folder) = (context.local.borrow().clone(), context.store.folder(AllocId(id.alloc)));
        let work = move || render(&spec, &id, &local, &folder, &known);
        let rendered = context.on_disk(work).await;
        let rendered = rendered.map_err(|error| failed(format!("a defect of the agent: {error}"), false))?;
        let Rendered { files, user, needs } = rendered.map_err(|error| error.reason())?;
        if let Some(files) = files {
            made.watched.retain(|need, _| needs.contains(need));
            return Ok(Made { files, user, ..made });
        }
        for need in needs {
            let news = match made.watched.remove(&need) {
                Some(news) => news,
                None => context.lookup.ask(&need).map_err(|error| failed(error.to_string(), true))?,
            };
            let news = made.watched.entry(need.clone()).or_insert(news);
            let has_come =
                matches!(timeout_at(until, news.wait_for(|news| news.answer.is_some())).await, Ok(Ok(_)));
            if !has_come {
                let why = news.borrow().trouble.clone().unwrap_or_else(|| "no answer".to_owned());
                return Err(failed(format!("Consul does not say what {need} is: {why}"), false));
            }
        }
    }
}

fn failed(message: String, hopeless: bool) -> (EndReason, bool) {
    (EndReason::StartFailed { step: "templates".into(), errno: 0, message }, hopeless)
}

/// What one look at the templates came to.
struct Rendered {
    /// None: something that they need is not known.
    files: Option<Vec<TaskFile>>,
    user: Option<UserIds>,
    needs: BTreeSet<Need>,
}

fn render(
    spec: &Spec,
    id: &AttemptId,
    local: &NodeSettings,
    alloc_folder: &Path,
    known: &Arc<Known>,
) -> Result<Rendered, PrepareError> {
    in_scene(
        AllocId(id.alloc),
        spec,
        &id.task,
        local,
        alloc_folder,
        |TaskContext { facts, env, identity }| {
            let told = facts.by_name(&env);
            let mut files = Some(Vec::new());
            let mut needs = BTreeSet::new();
            for template in &facts.task.templates {
                let rendered = template::render(&template.source, &told, known);
                let rendered =
                    rendered.map_err(|fault| PrepareError::Template { to: template.to.clone(), fault })?;
                needs.extend(rendered.needs);
                files = files.zip(rendered.text).map(|(mut files, text)| {
                    files.push(TaskFile {
                        to: template.to.clone(),
                        content: text.into(),
                        mode: template.mode,
                    });
                    files
                });
            }
            Ok(Rendered { files, user: identity.map(|identity| identity.user.clone()), needs })
        },
    )
}
