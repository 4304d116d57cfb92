//! The sources of a job's tabs "Versions" and "Definition".

use proto::error::Error;
use proto::ids::{JobKey, JobVersion};
use proto::view::Export;
use serde::Deserialize;
use ui::Page;
use ui::pages::versions;

use super::Source;
use super::job::header;
use crate::api::Context;
use crate::api::handlers::{self, Caller, Capability};

#[derive(Deserialize)]
pub(in crate::api) struct Versions {
    namespace: String,
    name: String,
}

impl Source for Versions {
    async fn render(&mut self, context: &Context, caller: &Caller) -> Result<Page, Error> {
        let header = header(context, caller, &self.namespace, &self.name, "Versions").await?;
        let history =
            handlers::job_history(&context.cluster, caller, &JobKey::new(&self.namespace, &self.name))?;
        Ok(versions::Versions { header, history }.page())
    }
}

#[derive(Deserialize)]
pub(in crate::api) struct Definition {
    namespace: String,
    name: String,
    version: Option<u64>,
    /// The latest export and its short form, which is slow to compute.
    #[serde(skip)]
    shown: Option<(Export, String)>,
}

impl Source for Definition {
    async fn render(&mut self, context: &Context, caller: &Caller) -> Result<Page, Error> {
        let key = JobKey::new(&self.namespace, &self.name);
        let header = header(context, caller, &self.namespace, &self.name, "Definition").await?;
        let history = handlers::job_history(&context.cluster, caller, &key)?;
        let version = self.version.map_or(header.job.summary.version, JobVersion);
        if caller.has(Capability::Submit) {
            let export = handlers::export_job(&context.cluster, caller, &key, Some(version))?;
            if self.shown.as_ref().is_none_or(|(known, _)| *known != export) {
                self.shown = Some((export.clone(), handlers::shorten_export(caller, export, true).await?));
            }
        }
        let job_file = self.shown.as_ref().map(|(_, text)| text.as_str());
        Ok(versions::Definition { header, history, version, job_file }.page())
    }
}
