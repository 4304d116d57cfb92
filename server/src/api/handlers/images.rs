//! Resolves image tags to digests. Servers have no container runtime, so a node queries the registry.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use proto::api::jobs::RestartJob;
use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{AllocId, JobKey, RequestId};
use proto::model::{Auth, ImageName, Job};
use proto::view::WriteResult;
use proto::wire::v1::{self, agent_request, agent_response, read_digests};
use server_core::state::Kind;
use server_core::state::images::{Digests, pinnable, pinned_digests, resolver_nodes};

use super::jobs::with_placement;
use super::{Call, resolve};
use crate::cluster::Cluster;
use crate::sessions::{AgentRequest, Hub};

/// How long a submission waits for image digests. Slightly longer than the agent's own timeout.
const DIGEST_TIMEOUT: Duration = Duration::from_millis(3500);
/// Maximum nodes asked for a digest, one after another. The first may lack registry credentials.
const DIGEST_NODES: usize = 3;

/// The result of resolving image tags.
#[derive(Debug, Default)]
pub(super) struct Resolution {
    pub(super) resolved: Digests,
    /// The unresolved images, each with the reason.
    pub(super) failed: BTreeMap<String, String>,
}

impl Resolution {
    /// Merges a node's response for the images that are still unresolved.
    fn merge(&mut self, mut response: v1::Digests) {
        for (image, reason) in std::mem::take(&mut self.failed) {
            let digest = response.resolved.remove(&image);
            match digest.filter(|digest| ImageName::parse(&format!("{image}@{digest}")).is_ok()) {
                Some(digest) => drop(self.resolved.insert(image, digest)),
                None => {
                    let reason = response.failed.remove(&image).unwrap_or(reason);
                    self.failed.insert(image, reason);
                }
            }
        }
    }
}

/// Resolves images to digests, using the job's credentials where it has any. Images that one node cannot
/// resolve are tried on the next, which may have access to the registry. Takes at most `DIGEST_TIMEOUT` in
/// total.
pub(super) async fn resolve_digests(
    cluster: &Cluster,
    hub: &Hub,
    job: &Job,
    images: BTreeMap<String, Option<Auth>>,
) -> Resolution {
    let no_docker = "no node has a responding Docker daemon and meets the job's constraints";
    let failed = images.keys().map(|image| (image.clone(), no_docker.to_owned())).collect();
    let mut resolution = Resolution { resolved: Digests::new(), failed };
    if images.is_empty() {
        return resolution;
    }
    let deadline = Instant::now() + DIGEST_TIMEOUT;
    for node in resolver_nodes(&cluster.snapshot(), job, DIGEST_NODES) {
        let unresolved = images.iter().filter(|(image, _)| resolution.failed.contains_key(*image));
        let requested = unresolved.map(|(name, auth)| {
            let auth = auth.clone().map(|Auth { username, password }| v1::Auth { username, password });
            read_digests::Image { name: name.clone(), auth }
        });
        let kind = agent_request::Kind::Digests(v1::ReadDigests { images: requested.collect() });
        let agent_request = AgentRequest { alloc: AllocId(0), request: RequestId::default(), kind };
        let remaining = deadline.saturating_duration_since(Instant::now());
        match tokio::time::timeout(remaining, hub.call(node, &agent_request, remaining)).await {
            Ok(Ok(agent_response::Kind::Digests(response))) => resolution.merge(response),
            Ok(Err(error)) => {
                resolution.failed.values_mut().for_each(|reason| reason.clone_from(&error.message))
            }
            Ok(Ok(_)) | Err(_) => {}
        }
        if resolution.failed.is_empty() || deadline <= Instant::now() {
            break;
        }
    }
    resolution
}

/// Resolves a job's image tags again and deploys any newer images, one allocation at a time or all at once.
/// Changes nothing if the images are current.
///
/// # Errors
/// `forbidden`, `not_found`, `refused` if the job is stopped or has no pinnable image, `unavailable` if the
/// tags cannot be resolved, or an error of [`Cluster::write`].
pub(super) async fn renew_images(call: Call<'_>, restart: RestartJob) -> Result<WriteResult, Error> {
    let Call { context, cluster, caller, .. } = call;
    if let Some(group) = restart.group {
        let key = JobKey::new(restart.namespace, restart.name);
        let message = format!("newer images can be pulled only for the whole job, not for group `{group}`");
        let hint =
            format!("run `minijob restart {key} --pull`; it restarts only the groups whose image changed");
        return Err(Error::new(ErrorKind::Invalid, message).hint(hint));
    }
    let key = caller.job_key(&restart.namespace, &restart.name)?;
    let state = cluster.snapshot();
    let job = resolve::job(&state, caller, &key)?.current().job.clone();
    let images = pinnable(&job);
    if images.is_empty() {
        let message = format!("job `{key}` has no image tag to resolve");
        let hint = format!(
            "with `pull: always`, a plain `minijob restart {}` pulls the newest image; an image named by digest never changes",
            key.name
        );
        return Err(Error::new(ErrorKind::Refused, message).hint(hint));
    }
    let Resolution { resolved: digests, failed } = resolve_digests(cluster, &context.hub, &job, images).await;
    // Tolerate failures for images that never had a digest, such as those loaded directly on a node.
    let pinned = pinned_digests(&job);
    if let Some((image, reason)) =
        failed.iter().find(|(image, _)| digests.is_empty() || pinned.contains_key(*image))
    {
        let message = format!("cannot resolve image {image}: {reason}");
        return Err(Error::new(ErrorKind::Unavailable, message).hint("nothing was restarted"));
    }
    let kind = Kind::RenewImages { key: key.clone(), at_once: restart.at_once, digests };
    let result = call.write_job(&key, kind).await?;
    Ok(with_placement(cluster, &key, result).await)
}
