//! Resolves image tags. Servers have no container runtime, so a node queries its Docker daemon and the registry.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use proto::api::jobs::{ImageUpdate, RestartJob};
use proto::error::Error;
use proto::ids::JobKey;
use proto::model::{Auth, ImageName, Job};
use proto::view::{ImageNote, ImageState, WriteResult};
use proto::wire::v1::{self, agent_request, agent_response, read_digests};
use server_core::state::images::{self, Choice, LocalTag, Lookup, Pins, Restart, Tag};
use server_core::state::{Kind, passwords};

use super::jobs::with_placement;
use super::{Call, resolve};

/// How long a submission waits for image digests. Slightly longer than the agent's own timeout.
const DIGEST_TIMEOUT: Duration = Duration::from_millis(4500);
/// How long a submission then waits for the nodes to list their own builds.
const BUILDS_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum nodes asked for a digest, one after another. The first may lack registry credentials.
const DIGEST_NODES: usize = 3;

/// The fields of a [`WriteResult`] that describe the job's images.
#[derive(Debug, Default)]
pub(super) struct ImageReport {
    pub unpinned_images: BTreeMap<String, String>,
    pub image_notes: Vec<ImageNote>,
}

/// Pins the job's new tags, and those that `update` or `pull: always` moves. The other images get no pin here,
/// because applying the job copies their current one. Takes at most `DIGEST_TIMEOUT` and `BUILDS_TIMEOUT`.
///
/// # Errors
/// `refused` if the job must get the registry's image, and the registry does not name one.
pub(super) async fn pin_images(
    call: Call<'_>,
    job: &mut Job,
    update: &ImageUpdate,
) -> Result<ImageReport, Error> {
    if images::all(job).is_empty() {
        return Ok(ImageReport::default());
    }
    if job.containers_mut().any(|container| container.build.is_some()) {
        let hint = "submit the file with `minijob run`, which builds the image, or use `image` instead";
        return Err(Error::invalid("the job has `build`, but servers do not build images").hint(hint));
    }
    images::unpin(job);
    let state = call.cluster.snapshot();
    let current = state.jobs.get(&job.key).map(|record| &*record.current().job);
    // An exported job has its passwords hidden, so restore them for the lookup. If that fails, the write
    // reports the error.
    let full = passwords::unredact(job.clone(), current);
    let is_purged = state.jobs.get(&job.key).is_some_and(|record| record.purge);
    let tags = images::tags(current.filter(|_| !is_purged), full.as_ref().unwrap_or(job), update);
    let (pins, report, failure) = choose(call, job, &tags).await;
    if let Some(error) = failure {
        return Err(error.hint("the job was not changed; check the name and the source of the image"));
    }
    images::pin(job, &pins);
    Ok(report)
}

/// Returns the changed pins, the report, and the error for an image that had to be resolved.
async fn choose(call: Call<'_>, job: &Job, tags: &[Tag]) -> (Pins, ImageReport, Option<Error>) {
    let (mut pins, mut report, mut failure) = (Pins::new(), ImageReport::default(), None);
    let mut lookups = look_up(call, job, tags).await;
    find_builds(call, job, tags, &mut lookups).await;

    for (tag, lookup) in tags.iter().zip(lookups) {
        let image = tag.image.clone();
        let note = match tag.choose(&lookup) {
            Choice::Keep(note) => note,
            Choice::Fail(reason) => {
                failure = Some(Error::refused(format!("cannot resolve image {image}: {reason}")));
                Some((ImageState::Unchecked, format!("cannot check for a newer image: {reason}")))
            }
            Choice::Pin(pin) => {
                let note = describe_pin(tag, &pin);
                if let (true, None, None, Some(registry)) =
                    (tag.is_new(), &note, &pin.digest, lookup.registry)
                {
                    let reason = registry.err().unwrap_or_else(|| "the image was built locally".to_owned());
                    report.unpinned_images.insert(image.clone(), reason);
                }
                pins.insert(image.clone(), pin);
                note
            }
        };
        report.image_notes.extend(note.map(|(state, message)| ImageNote { image, state, message }));
    }
    (pins, report, failure)
}

/// A new tag that gets its registry's image needs no note.
fn describe_pin(tag: &Tag, pin: &images::Pin) -> Option<(ImageState, String)> {
    if let Some((id, node)) = tag.build_of(pin) {
        let action = if tag.is_new() { "using" } else { "updating to" };
        return Some((ImageState::Local, format!("{action} {id:.19} from node {node}")));
    }

    let id = pin.digest.as_ref().or(pin.local.as_ref().and_then(|local| local.id.as_ref()))?;
    (!tag.is_new()).then(|| (ImageState::Updated, format!("updating to {id:.19}")))
}

/// Returns what each tag refers to. Tags that one node cannot resolve are tried on the next, which may have
/// access to the registry.
async fn look_up(call: Call<'_>, job: &Job, tags: &[Tag]) -> Vec<Lookup> {
    let no_docker = "no node has a responding Docker daemon and meets the job's constraints";
    let unresolved =
        |tag: &Tag| Lookup { registry: tag.needs_registry().then(|| Err(no_docker.to_owned())), local: None };
    let mut lookups: Vec<Lookup> = tags.iter().map(unresolved).collect();
    let (state, deadline) = (call.cluster.snapshot(), Instant::now() + DIGEST_TIMEOUT);
    let nodes = images::resolver_nodes(&state, job, DIGEST_NODES);
    let login = |image: &str| {
        let (id, login) = state.registry_login(&job.key.namespace, image)?;
        call.context.secret_store.login(&state, id, login).ok()
    };
    for (number, &node) in nodes.iter().enumerate() {
        // The tags of an arbitrary node say nothing about the job.
        let is_own =
            number == 0 && (nodes.len() == 1 || images::own_nodes(&state, job).any(|own| own == node));
        let own_name = state.nodes.get(&node).filter(|_| is_own).map(|node| &node.identity.name);
        let is_open = |lookup: &Lookup| {
            matches!(lookup.registry, Some(Err(_))) && !lookup.local.as_ref().is_some_and(LocalTag::is_built)
        };
        let open: Vec<_> = tags.iter().zip(&mut lookups).filter(|(_, it)| is_own || is_open(it)).collect();
        let remaining = deadline.saturating_duration_since(Instant::now());
        if open.is_empty() || remaining.is_zero() {
            break;
        }
        let requested = open.iter().map(|(tag, lookup)| read_digests::Image {
            name: tag.image.clone(),
            auth: tag
                .auth
                .clone()
                .or_else(|| login(&tag.image))
                .map(|Auth { username, password }| v1::Auth { username, password }),
            local_only: lookup.registry.is_none(),
        });
        let kind = agent_request::Kind::Digests(v1::ReadDigests { images: requested.collect() });
        let request = call.agent_read(kind);
        let response = tokio::time::timeout(remaining, call.context.hub.call(node, request, remaining)).await;
        for (tag, lookup) in open {
            match (&response, &mut lookup.registry) {
                (Ok(Ok(agent_response::Kind::Digests(found))), _) => {
                    merge(lookup, &tag.image, found, own_name)
                }
                // A later node gets only the remaining time, so its timeout must not hide the registry's error.
                (Ok(Err(error)), Some(Err(reason))) if reason.as_str() == no_docker => {
                    reason.clone_from(&error.message);
                }
                _ => {}
            }
        }
    }
    lookups
}

/// Asks all suitable nodes for the tags that no registry provides, and selects the build that the whole job runs.
async fn find_builds(call: Call<'_>, job: &Job, tags: &[Tag], lookups: &mut [Lookup]) {
    let open: Vec<_> = tags.iter().zip(lookups).filter(|(tag, lookup)| tag.seeks_builds(lookup)).collect();
    if open.is_empty() {
        return;
    }

    let state = call.cluster.snapshot();
    let images = open.iter().map(|(tag, _)| read_digests::Image {
        name: tag.image.clone(),
        auth: None,
        local_only: true,
    });
    let request = call.agent_read(agent_request::Kind::Digests(v1::ReadDigests { images: images.collect() }));
    let nodes = images::resolver_nodes(&state, job, usize::MAX);
    let asks: Vec<_> = nodes
        .iter()
        .map(|node| {
            tokio::time::timeout(
                BUILDS_TIMEOUT,
                call.context.hub.call(*node, request.clone(), BUILDS_TIMEOUT),
            )
        })
        .collect();
    let answers = futures::future::join_all(asks).await;

    let own_nodes: Vec<String> = images::own_nodes(&state, job).map(|node| state.node_name(node)).collect();
    for (tag, lookup) in open {
        // A copy has no tag in Docker, and it may be all that is left of the newest build.
        let mut builds = images::deployed_builds(&state, &job.key, &tag.image);
        builds.retain(|_| tag.is_new());
        builds.extend(lookup.local.take_if(|local| local.may_be_built()));
        for (node, answer) in nodes.iter().zip(&answers) {
            if let Ok(Ok(agent_response::Kind::Digests(found))) = answer {
                builds.extend(local_tag(&tag.image, found, &state.node_name(*node)));
            }
        }
        lookup.local = tag.newest_build(builds, &own_nodes).or(lookup.local.take());
    }
}

/// Adds a node's response for one image. `own_name` is the name of that node, if it is the job's.
fn merge(lookup: &mut Lookup, image: &str, found: &v1::Digests, own_name: Option<&String>) {
    let resolved = found.resolved.get(image).filter(|digest| is_digest(digest)).cloned().map(Ok);
    let answer = resolved.or_else(|| found.failed.get(image).cloned().map(Err));
    lookup.registry = answer.or(lookup.registry.take());
    if let Some(node) = own_name {
        lookup.local = local_tag(image, found, node);
    }
}

fn local_tag(image: &str, found: &v1::Digests, node: &str) -> Option<LocalTag> {
    let local = found.local.get(image)?;
    Some(LocalTag {
        node: node.to_owned(),
        id: local.id.clone().filter(|id| is_digest(id)),
        digests: local.digests.iter().filter(|digest| is_digest(digest)).cloned().collect(),
        is_running: local.is_running,
        tagged_at: local.tagged_at.map(proto::time::Timestamp),
    })
}

fn is_digest(text: &str) -> bool {
    ImageName::parse(&format!("image@{text}")).is_ok()
}

/// Performs a restart that resolves tags again. With `pull`, that applies to all tags, and only the groups with
/// a new image restart. Otherwise it applies to the tags with `pull: always`. Returns `None` if there are none.
///
/// # Errors
/// `forbidden`, `not_found`, an error of [`crate::cluster::Cluster::write`], or with `pull`, `refused` if the job
/// is stopped, has no tag, or has one that cannot be resolved.
pub(super) async fn renew_images(call: Call<'_>, restart: &RestartJob) -> Result<Option<WriteResult>, Error> {
    if let (true, Some(group)) = (restart.pull, &restart.group) {
        let key = JobKey::new(&restart.namespace, &restart.name);
        let message = format!("newer images can be pulled only for the whole job, not for group `{group}`");
        let hint =
            format!("run `minijob restart {key} --pull`; it restarts only the groups whose image changed");
        return Err(Error::invalid(message).hint(hint));
    }
    let key = call.caller.job_key(&restart.namespace, &restart.name)?;
    let job = match resolve::job(&call.cluster.snapshot(), call.caller, &key) {
        Err(_) if !restart.pull => return Ok(None),
        record => record?.current().job.clone(),
    };
    let is_pinned_locally = |pin: &images::Pin| pin.local.as_ref().is_some_and(|local| local.is_pinned);
    let follows_local = images::pins(&job).values().any(is_pinned_locally);
    let update = ImageUpdate { pull: restart.pull, follows_local, ..ImageUpdate::default() };
    let mut tags = images::tags(Some(&job), &job, &update);
    tags.retain(|tag| restart.pull || tag.is_always_pulled());
    if tags.is_empty() && !restart.pull {
        return Ok(None);
    }
    if tags.is_empty() {
        let message = format!("job `{key}` has no image tag to resolve");
        let hint = "an image named by digest never changes, and with `pull: always` each run pulls its own";
        return Err(Error::refused(message).hint(hint));
    }
    let (pins, ImageReport { image_notes, .. }, failure) = choose(call, &job, &tags).await;
    // A plain restart may be urgent, so it keeps the current image if the registry is down.
    if let Some(error) = failure.filter(|_| restart.pull) {
        return Err(error.hint("nothing was restarted"));
    }

    // A lost build that is back needs no new pin, but its job still runs another image.
    let restarts_all =
        !restart.pull || (pins.is_empty() && images::lacks_build(&call.cluster.snapshot(), &key));
    let (at_once, restart) =
        (restart.at_once, restarts_all.then(|| Restart { group: restart.group.clone() }));
    let result = call.write_job(&key, Kind::RenewImages { key: key.clone(), at_once, pins, restart }).await?;
    Ok(Some(with_placement(call.cluster, &key, WriteResult { image_notes, ..result }).await))
}
