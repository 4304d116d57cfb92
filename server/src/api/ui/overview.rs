//! The source of the overview page.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::api::alerts::ListAlerts;
use proto::api::jobs::{ListDeployments, ListJobs};
use proto::api::nodes::{ListMonitored, ListNodes};
use proto::error::Error;
use proto::ids::Revision;
use proto::model::{DeploymentStatus, Health};
use proto::time::monotonic;
use proto::view::DeploymentView;
use serde::Deserialize;
use ui::Page;
use ui::pages::overview::{self, SHOWN};

use super::{IDLE_REFRESH, Source, job, servers, viewer};
use crate::api::Context;
use crate::api::handlers::Caller;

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
        let mut deployments = context.run(caller, ListDeployments::default()).await?.items;
        let is_halted = |it: &DeploymentView| {
            it.status == DeploymentStatus::Failed
                && jobs.items.iter().any(|job| {
                    (&job.namespace, &job.name, job.version) == (&it.namespace, &it.job, it.version)
                        && job.health != Health::Stopped
                })
        };
        deployments.retain(|it| it.health_gated && (it.status.is_active() || is_halted(it)));
        let (state, now) = (cluster.snapshot(), cluster.now());
        let out_of_memory = state
            .jobs
            .iter()
            .filter(|(key, job)| !job.stopped && caller.can_see(key))
            .filter_map(|(key, job)| {
                let series = job.oom_series.last().filter(|it| it.is_ongoing(now))?;
                Some((key.clone(), series.since, format!("{}: {}", series.alloc_name, series.kills)))
            })
            .take(SHOWN)
            .collect();
        deployments.sort_by_key(|it| !it.awaiting_promotion && it.failure.is_none());
        let down =
            jobs.items.iter().filter(|job| job.health.is_down()).map(|job| (&job.namespace, &job.name));
        let keys: BTreeSet<_> = down
            .take(SHOWN)
            .chain(deployments.iter().take(SHOWN).map(|it| (&it.namespace, &it.job)))
            .collect();
        // A job may have been purged since it was listed.
        let details = keys
            .into_iter()
            .filter_map(|(namespace, name)| job::header(context, caller, namespace, name, "").ok())
            .collect();
        let content = overview::Overview {
            viewer: viewer(caller),
            jobs,
            details,
            deployments,
            out_of_memory,
            alerts: context.run(caller, ListAlerts {}).await?,
            nodes: context.run(caller, ListNodes::default()).await?,
            monitored: context.run(caller, ListMonitored {}).await?,
            servers,
        };
        Ok(self.last.insert(Rendered { page: content.page(), inputs, at }).page.clone())
    }
}
