//! Resolves image tags to digests. Servers have no container runtime, so a node queries the registry.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use proto::error::{Error, Kind as ErrorKind};
use proto::ids::{AllocId, JobKey, RequestId};
use proto::model::{Auth, ImageName};
use proto::view::Written;
use proto::wire::v1::{self, answer, ask, read_digests};
use server_core::state::Kind;
use server_core::state::images::{Digests, askable, kept, known};

use super::jobs::{with_placement, write_job};
use super::versions::own;
use super::{Caller, Capability, resolve};
use crate::cluster::Cluster;
use crate::sessions::{AgentRequest, Hub};

/// How long a submission waits for image digests. Slightly longer than the agent's own timeout.
const DIGEST_TIMEOUT: Duration = Duration::from_millis(3500);
/// Maximum nodes asked for a digest, one after another. The first may lack registry credentials.
const DIGEST_NODES: usize = 3;

/// What became of a question for images.
#[derive(Debug, Default)]
pub(super) struct Answers {
    /// What they are now.
    pub(super) known: Digests,
    /// Of the others why nobody can say.
    pub(super) unknown: BTreeMap<String, String>,
}

impl Answers {
    /// Takes what a node says of images that are still open.
    fn take(&mut self, mut told: v1::Digests) {
        for (image, why) in std::mem::take(&mut self.unknown) {
            let digest = told.known.remove(&image);
            match digest.filter(|digest| ImageName::parse(&format!("{image}@{digest}")).is_ok()) {
                Some(digest) => drop(self.known.insert(image, digest)),
                None => {
                    let why = told.unknown.remove(&image).unwrap_or(why);
                    self.unknown.insert(image, why);
                }
            }
        }
    }
}

/// Asks what images are now, with who pulls them where a job says so. A node that cannot say it of one leaves it to the next: another may know its registry.
/// All of it takes `DIGEST_TIMEOUT` at most.
pub(super) async fn look_up(
    cluster: &Cluster,
    hub: &Hub,
    job: &JobKey,
    images: BTreeMap<String, Option<Auth>>,
) -> Answers {
    let nobody = "no node has a container engine that answers";
    let unknown = images.keys().map(|image| (image.clone(), nobody.to_owned())).collect();
    let mut answers = Answers { known: Digests::new(), unknown };
    if images.is_empty() {
        return answers;
    }
    let until = Instant::now() + DIGEST_TIMEOUT;
    for node in askable(&cluster.snapshot(), job, DIGEST_NODES) {
        let open = images.iter().filter(|(image, _)| answers.unknown.contains_key(*image));
        let asked = open.map(|(name, auth)| {
            let auth = auth.clone().map(|Auth { username, password }| v1::Auth { username, password });
            read_digests::Image { name: name.clone(), auth }
        });
        let kind = ask::Kind::Digests(v1::ReadDigests { images: asked.collect() });
        let question = AgentRequest { alloc: AllocId(0), request: RequestId::default(), kind };
        let left = until.saturating_duration_since(Instant::now());
        match tokio::time::timeout(left, hub.ask(node, &question, left)).await {
            Ok(Ok(answer::Kind::Digests(told))) => answers.take(told),
            Ok(Err(error)) => answers.unknown.values_mut().for_each(|why| why.clone_from(&error.message)),
            Ok(Ok(_)) | Err(_) => {}
        }
        if answers.unknown.is_empty() || until <= Instant::now() {
            break;
        }
    }
    answers
}

/// Has a job run what the tags of its images mean now, at the pace of any change, or all together. Nothing changes when it does.
///
/// # Errors
/// Forbidden; not found, with the nearest name; refused when the job is stopped, or has no image that a tag names for good; unavailable when
/// nobody can say what they are; and those of [`Cluster::write`].
pub async fn renew_images(
    (cluster, hub): (&Cluster, &Hub),
    caller: &Caller,
    request: RequestId,
    key: &JobKey,
    at_once: bool,
) -> Result<Written, Error> {
    caller.need(Capability::Submit)?;
    let key = own(caller, key)?;
    let state = cluster.snapshot();
    let job = resolve::job(&state, caller, &key)?.current().job.clone();
    let images = kept(&job);
    if images.is_empty() {
        let message = format!("job `{key}` has no image that would have to be asked for");
        let hint = format!(
            "with `pull: always` a plain `minijob restart {}` takes the newest, and a digest always means the same",
            key.name
        );
        return Err(Error::new(ErrorKind::Refused, message).hint(hint));
    }
    let Answers { known: digests, unknown } = look_up(cluster, hub, &key, images).await;
    // What never had a digest, such as an image that was loaded on its node, stands in nobody's way.
    let had = known(&job);
    if let Some((image, why)) =
        unknown.iter().find(|(image, _)| digests.is_empty() || had.contains_key(*image))
    {
        let message = format!("nobody can say what {image} is now: {why}");
        return Err(Error::new(ErrorKind::Unavailable, message).hint("nothing was restarted"));
    }
    let kind = Kind::RenewImages { key: key.clone(), at_once, digests };
    let written = write_job(cluster, caller, request, &key, kind).await?;
    Ok(with_placement(cluster, &key, written).await)
}
