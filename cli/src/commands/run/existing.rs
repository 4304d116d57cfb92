//! Reads the job that a submission would update.

use std::collections::BTreeSet;

use proto::api::jobs::ListVolumes;
use proto::error::{Error, Kind};
use proto::ids::JobKey;
use proto::model::{Health, Job, Origin};
use proto::view::{DesiredState, VolumeState};

use crate::api_client::{Servers, read};

/// The current version of a job that is submitted again.
pub(super) struct Existing {
    pub job: Job,
    pub origin: Origin,
    /// The node that has the job's volumes.
    pub bound_node: Option<String>,
    pub is_stopped: bool,
    /// The groups that have a live allocation.
    pub running: BTreeSet<String>,
}

/// Reads the current version of `job` from the servers. Returns `None` if there is none.
pub(super) async fn existing_job(servers: &Servers, job: &Job) -> Result<Option<Existing>, Error> {
    let JobKey { namespace, name } = &job.key;
    let export = match read::export(servers, &job.key).await {
        Err(error) if error.kind == Kind::NotFound => return Ok(None),
        result => result?,
    };
    let Some(job) = jobspec::jobfile::parse("", &export.job_file).ok().and_then(|mut jobs| jobs.pop()) else {
        let error = Error::internal(format!("cannot read the current version of `{}`", job.key));
        return Err(error.hint("use the same version of minijob as the servers"));
    };

    let volumes = servers.send(&ListVolumes { namespace: namespace.clone(), sizes: false }).await?.items;
    let own_volumes = volumes
        .into_iter()
        .filter(|volume| volume.is_bound() && volume.name.split('.').next() == Some(name.as_str()));
    // Prefer a volume that is not released. Released volumes still count, because the volumes of a stopped
    // job are listed as released.
    let bound_node =
        own_volumes.min_by_key(|volume| volume.state == VolumeState::Released).map(|volume| volume.node_name);

    let status = read::job_status(servers, namespace, name, None).await?.view;
    let live = status
        .allocs
        .into_iter()
        .filter(|alloc| alloc.desired == DesiredState::Run && !alloc.state.is_terminal());
    let running = live.map(|alloc| alloc.group).collect();
    let is_stopped = status.summary.health == Health::Stopped;

    let origin = export.origin.unwrap_or_default();
    Ok(Some(Existing { job, origin, bound_node, is_stopped, running }))
}
