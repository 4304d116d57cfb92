//! The sources of a job's tabs "Versions" and "Definition".

use proto::api::Capability;
use proto::api::jobs::{ExportJob, JobHistory};
use proto::error::Error;
use proto::ids::JobVersion;
use proto::view::Export;
use serde::Deserialize;
use ui::Page;
use ui::pages::versions;

use super::Source;
use super::job::header;
use crate::api::Context;
use crate::api::handlers::{self, Caller};

#[derive(Deserialize)]
pub(in crate::api) struct Versions {
    namespace: String,
    name: String,
}

impl Source for Versions {
    async fn render(&mut self, context: &Context, caller: &Caller) -> Result<Page, Error> {
        let header = header(context, caller, &self.namespace, &self.name, "Versions")?;
        let request = JobHistory { name: self.name.clone(), namespace: self.namespace.clone() };
        let history = context.run(caller, request).await?;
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
        let header = header(context, caller, &self.namespace, &self.name, "Definition")?;
        let request = JobHistory { name: self.name.clone(), namespace: self.namespace.clone() };
        let history = context.run(caller, request).await?;
        let version = self.version.map_or(header.job.summary.version, JobVersion);
        if caller.has(Capability::Submit) {
            let (name, namespace) = (self.name.clone(), self.namespace.clone());
            let export = context.run(caller, ExportJob { name, namespace, version: Some(version) }).await?;
            if self.shown.as_ref().is_none_or(|(known, _)| *known != export) {
                self.shown = Some((export.clone(), handlers::shorten_export(caller, export, true).await?));
            }
        }
        let job_file = self.shown.as_ref().map(|(_, text)| text.as_str());
        Ok(versions::Definition { header, history, version, job_file }.page())
    }
}
