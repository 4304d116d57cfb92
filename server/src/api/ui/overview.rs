//! The source of the overview page.

use std::time::Duration;

use proto::api::alerts::ListAlerts;
use proto::api::jobs::{ListDeployments, ListJobs};
use proto::api::nodes::{ListMonitored, ListNodes};
use proto::error::Error;
use proto::ids::Revision;
use proto::time::monotonic;
use serde::Deserialize;
use ui::Page;
use ui::pages::overview::{self, SHOWN};

use super::{IDLE_REFRESH, Source, servers, viewer};
use crate::api::Context;
use crate::api::handlers::{self, Caller};

#[derive(Deserialize)]
pub(in crate::api) struct Overview {
    #[serde(skip)]
    last: Option<Rendered>,
}

struct Rendered {
    page: Page,
    /// The state's revision, and which servers responded.
    inputs: (Revision, Vec<bool>),
    at: Duration,
}

impl Source for Overview {
    /// The loss of a follower does not change the cluster state.
    fn refresh(&self) -> Duration {
        servers::PROBE_INTERVAL
    }

    async fn render(&mut self, context: &Context, caller: &Caller) -> Result<Page, Error> {
        let (cluster, servers, at) = (&context.cluster, servers::list(context).await, monotonic());
        let inputs = (cluster.snapshot().revision, servers.items.iter().map(|it| it.reachable).collect());
        if let Some(last) =
            self.last.as_ref().filter(|last| last.inputs == inputs && at < last.at + IDLE_REFRESH)
        {
            return Ok(last.page.clone());
        }
        let jobs = context.run(caller, ListJobs::default()).await?;
        let mut failing = Vec::new();
        for job in jobs.items.iter().filter(|job| job.health.is_down()).take(SHOWN) {
            // The job may have been purged since it was listed.
            failing.extend(handlers::job_status(cluster, caller, &job.namespace, &job.name).ok());
        }
        let mut deployments = context.run(caller, ListDeployments::default()).await?.items;
        deployments.retain(|deployment| deployment.status.is_active() && deployment.health_gated);
        let content = overview::Overview {
            viewer: viewer(caller),
            jobs,
            failing,
            deployments,
            alerts: context.run(caller, ListAlerts {}).await?,
            nodes: context.run(caller, ListNodes::default()).await?,
            monitored: context.run(caller, ListMonitored {}).await?,
            servers,
        };
        Ok(self.last.insert(Rendered { page: content.page(), inputs, at }).page.clone())
    }
}
