//! The sources of the editor's pages, and its request for a plan.

use axum::Extension;
use axum::extract::State;
use axum::response::Html;
use proto::api::EncodedJob;
use proto::api::jobs::{ExportJob, PlanJob};
use proto::error::{Error, Kind};
use proto::ids::{JobKey, JobVersion};
use proto::view::Plan;
use serde::Deserialize;
use ui::Page;
use ui::pages::editor::{self, Planned, Rejected};

use super::Source;
use crate::api::Context;
use crate::api::handlers::{self, Call, Caller};
use crate::api::http::{Body, HttpError};

/// Converts a Compose file to a job file and notes on the differences. Returns `None` for any other text. The CLI
/// provides it, because the converter depends on the agent's Docker settings.
pub type ConvertCompose = fn(&str) -> Result<Option<(String, Vec<String>)>, Error>;

#[derive(Deserialize)]
pub(in crate::api) struct New {}

impl Source for New {
    async fn render(&mut self, _: Call<'_>) -> Result<Page, Error> {
        Ok(editor::page(None))
    }
}

#[derive(Deserialize)]
pub(in crate::api) struct Edit {
    namespace: String,
    name: String,
}

impl Source for Edit {
    async fn render(&mut self, call: Call<'_>) -> Result<Page, Error> {
        let job = handlers::job_status(call, &self.namespace, &self.name)?.summary;
        let (namespace, name) = (job.namespace.clone(), job.name.clone());
        let export = call.run(ExportJob { name, namespace, version: Some(job.version) }).await?;
        Ok(editor::page(Some((&job, &handlers::shorten_export(call.caller, export, false).await?))))
    }
}

#[derive(Deserialize)]
pub(in crate::api) struct PlanBody {
    job_file: String,
    /// The job and the version that the editor was opened with.
    base: Option<(JobKey, JobVersion)>,
}

/// Responds with the HTML of a file's plan, or of the reasons why the file cannot be submitted.
pub(in crate::api) async fn plan(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Body(body): Body<PlanBody>,
) -> Result<Html<String>, HttpError> {
    let (convert, text) = (context.convert_compose, body.job_file);
    let planned = async {
        let converted = move || Ok(convert(&text)?.unwrap_or((text, Vec::new())));
        let (job_file, notes) = handlers::run_blocking(&caller, converted).await?;
        let plan = plan_file(context.call(&caller), job_file.clone()).await?;
        let planned = Planned { plan: &plan, job_file: &job_file, notes, base: body.base.as_ref() };
        Ok::<_, Error>(planned.to_string())
    };
    Ok(Html(match planned.await {
        Ok(html) => html,
        // These are not errors of the file, and a refusal must reach the audit log.
        Err(error) if matches!(error.kind, Kind::Forbidden | Kind::Unavailable | Kind::Internal) => {
            return Err(error.into());
        }
        Err(error) => Rejected { error: &error }.to_string(),
    }))
}

/// Plans a file with one job.
async fn plan_file(call: Call<'_>, text: String) -> Result<Plan, Error> {
    let all = handlers::JobFile { text, ..Default::default() }.parse(call.caller).await?;
    let [job] = <[_; 1]>::try_from(all).map_err(|all| {
        Error::invalid(format!("the file has {} jobs, but the editor submits only one", all.len()))
            .hint("submit the jobs one at a time, or use `minijob run FILE`")
    })?;
    call.run(PlanJob { job: EncodedJob(job), images: Default::default(), namespaces: Default::default() })
        .await
}
