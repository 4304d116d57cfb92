//! Decides whether a submission moves a job to the image that a tag now refers to.

use std::collections::BTreeMap;

use proto::api::jobs::ImageUpdate;
use proto::model::{Auth, DEFAULT_REGISTRY, ImageName, Job, LocalImage, Pull};
use proto::time::Timestamp;
use proto::view::ImageState;

use super::{Pin, pinnable, pins};

#[derive(Clone, Debug, Default)]
pub struct Tag {
    pub image: String,
    pub auth: Option<Auth>,
    /// The policy that pulls most often, if several tasks use the tag.
    policy: Pull,
    /// The pin in the job's current version, which is empty if it runs by tag. `None` if the tag is new.
    current: Option<Pin>,
    /// Whether the job must get the registry's image.
    pulls: bool,
    follows_local: bool,
    client_digest: Option<String>,
}

/// What a tag refers to now.
#[derive(Clone, Debug, Default)]
pub struct Lookup {
    /// The registry's digest, or the reason why it is unknown. `None` if the registry was not asked.
    pub registry: Option<Result<String, String>>,
    /// The tag on the job's node, or else on a node that has built it. `None` if no such node has answered.
    pub local: Option<LocalTag>,
}

/// What a tag refers to on the job's node.
#[derive(Clone, Debug, Default)]
pub struct LocalTag {
    pub node: String,
    /// Docker's image ID. `None` if the node has no image with the tag.
    pub id: Option<String>,
    /// The image's registry digests. An image that was built or loaded on the node has none.
    pub digests: Vec<String>,
    /// Whether a task on the node runs the image.
    pub is_running: bool,
    pub tagged_at: Option<Timestamp>,
}

impl LocalTag {
    /// Returns whether the node has the image, but not from a registry.
    #[must_use]
    pub const fn is_built(&self) -> bool {
        self.id.is_some() && self.digests.is_empty()
    }

    /// The containerd store lists the ID of every image as its digest, so a build looks like a pulled image.
    #[must_use]
    pub fn may_be_built(&self) -> bool {
        self.id.as_ref().is_some_and(|id| self.digests.iter().all(|digest| digest == id))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    /// The job keeps its image. The note says that the tag has moved or could not be checked.
    Keep(Option<(ImageState, String)>),
    Pin(Pin),
    /// The job must get the registry's image, which is unknown for this reason.
    Fail(String),
}

/// Returns the tags of a job. `current` is its current version.
#[must_use]
pub fn tags(current: Option<&Job>, job: &Job, update: &ImageUpdate) -> Vec<Tag> {
    let resolved: Vec<&String> = current.into_iter().flat_map(pinnable).map(|it| &it.image).collect();
    let mut current = current.map(pins).unwrap_or_default();
    current.retain(|image, pin| *pin != Pin::default() || resolved.contains(&image));
    let mut tags = BTreeMap::<&String, Tag>::new();
    // Parsed names match across spellings, such as `web` and `web:latest`.
    let always = pinnable(job).filter(|it| it.pull == Pull::Always);
    let always: Vec<ImageName> = always.flat_map(|it| ImageName::parse(&it.image)).collect();
    for container in pinnable(job) {
        let image = &container.image;
        let tag = tags.entry(image).or_insert_with(|| Tag { policy: Pull::Never, ..Tag::default() });
        if tag.policy == Pull::Never || container.pull == Pull::Always {
            tag.policy = container.pull;
        }
        let may_pull = tag.policy != Pull::Never;
        if may_pull && ImageName::parse(image).is_ok_and(|name| always.contains(&name)) {
            tag.policy = Pull::Always;
        }
        *tag = Tag {
            image: image.clone(),
            auth: container.auth.clone().or(tag.auth.take()),
            policy: tag.policy,
            current: current.get(image).filter(|pin| may_pull || pin.digest.is_none()).cloned(),
            pulls: update.pull || tag.policy == Pull::Always,
            follows_local: update.follows_local,
            client_digest: update.client_digests.get(image).cloned(),
        };
    }
    tags.into_values().collect()
}

impl Tag {
    #[must_use]
    pub const fn is_new(&self) -> bool {
        self.current.is_none()
    }

    #[must_use]
    pub fn is_always_pulled(&self) -> bool {
        self.policy == Pull::Always
    }

    /// Returns the ID and the node of the build that a pin selects for all nodes.
    #[must_use]
    pub fn build_of<'p>(&self, pin: &'p Pin) -> Option<(&'p str, &'p str)> {
        let local = pin.local.as_ref().filter(|_| pin.digest.is_none() && self.policy == Pull::Missing)?;
        Some((local.id.as_ref()?, &local.node))
    }

    /// Returns whether the job's image may be a build on any node, because no registry provides it.
    #[must_use]
    pub fn seeks_builds(&self, lookup: &Lookup) -> bool {
        let own = lookup.local.as_ref().filter(|local| local.id.is_some());
        let has_no_source = match &self.current {
            Some(pin) => pin.digest.is_none() && own.is_none_or(LocalTag::may_be_built),
            None => own.is_none() && !matches!(lookup.registry, Some(Ok(_))),
        };
        self.policy == Pull::Missing && has_no_source
    }

    /// Returns the newest build that the job has or could get. `own_nodes` are the names of the nodes that run it.
    #[must_use]
    pub fn newest_build(&self, found: Vec<LocalTag>, own_nodes: &[String]) -> Option<LocalTag> {
        let pinned = self.current.as_ref().and_then(|pin| pin.local.as_ref());
        // A project follows its tags unasked, and another project may use the same tag on another node.
        let accepts_any_node = self.is_new() || !self.follows_local;
        let counts = |build: &LocalTag| {
            let is_source = pinned.is_some_and(|pinned| pinned.node == build.node || pinned.id == build.id);
            let is_newer = pinned.is_none_or(|pinned| build.tagged_at > pinned.tagged_at);
            is_source || (is_newer && (accepts_any_node || own_nodes.contains(&build.node)))
        };

        let builds = found.into_iter().filter(LocalTag::may_be_built).filter(counts);
        builds.max_by_key(|build| build.tagged_at).map(|build| LocalTag { digests: Vec::new(), ..build })
    }

    /// Returns whether to ask the registry. Docker Hub counts each lookup toward its pull limit, so it is asked only
    /// if the answer can change the job.
    #[must_use]
    pub fn needs_registry(&self) -> bool {
        let digest = self.current.as_ref().and_then(|pin| pin.digest.as_ref());
        let is_hub = ImageName::parse(&self.image).is_ok_and(|name| name.registry == DEFAULT_REGISTRY);
        let client_differs = self.client_digest.as_ref().is_some_and(|client| Some(client) != digest);
        self.policy != Pull::Never
            && (self.pulls || self.is_new() || client_differs || (digest.is_some() && !is_hub))
    }

    #[must_use]
    pub fn choose(&self, lookup: &Lookup) -> Choice {
        let latest = lookup.registry.as_ref().and_then(|it| it.as_ref().ok());
        let local = lookup.local.as_ref().filter(|local| local.id.is_some());
        let is_built = local.is_some_and(LocalTag::is_built);
        if let (true, Some(Err(reason))) = (self.pulls, &lookup.registry) {
            let never_had_digest = self.current.as_ref().is_none_or(|pin| pin.digest.is_none());
            // Without a pin, the node pulls the tag itself and reports a failure.
            let can_continue =
                if self.is_always_pulled() { self.is_new() } else { is_built && never_had_digest };
            if !can_continue {
                return Choice::Fail(match self.current.as_ref().and_then(|pin| self.build_of(pin)) {
                    Some((_, node)) => format!(
                        "no node that is up has a newer build than the one from {node}; build it again ({reason})"
                    ),
                    None => reason.clone(),
                });
            }
        }
        let takes_local = !self.is_always_pulled() && (self.follows_local || self.pulls || is_built);
        let Some(current) = &self.current else {
            return match local.filter(|_| takes_local && !(self.pulls && latest.is_some())) {
                Some(local) => self.pin_local(local, lookup),
                None => self.pin(latest, lookup),
            };
        };
        let runs_local = local.is_some_and(|local| self.runs(current, local));
        let is_latest = |digest: &&String| {
            current.digest.as_ref() == Some(*digest)
                || (runs_local && local.is_some_and(|local| local.digests.contains(digest)))
        };
        let newer = latest.filter(|digest| !is_latest(digest));
        // The client's image counts only if it is the registry's, because the node may have to pull it.
        if newer.is_some() && (self.pulls || self.client_digest.as_ref() == newer) {
            return self.pin(newer, lookup);
        }
        // A pull by digest does not move the node's tag, so only a tag that has changed since then counts.
        let moved = local.filter(|local| !runs_local && seen_on(current, local) != Some(&local.id));
        let moved = moved.filter(|_| !(self.pulls && latest.is_some()));
        // On a node that the job has moved to, the tag may be left from a pull long ago.
        let is_recent = |local: &&LocalTag| {
            is_built
                || seen_on(current, local).is_some()
                || latest.is_some_and(|it| local.digests.contains(it))
        };
        match moved.filter(is_recent).filter(|_| self.follows_local || self.pulls) {
            Some(local) => self.pin_local(local, lookup),
            None => Choice::Keep(self.note(current, newer.is_some(), moved, lookup)),
        }
    }

    /// Returns whether a job with this pin runs the node's image.
    fn runs(&self, pin: &Pin, local: &LocalTag) -> bool {
        if let Some(digest) = &pin.digest {
            return local.digests.contains(digest);
        }

        let pinned_id = pin.local.as_ref().and_then(|pinned| pinned.id.as_ref());
        let Some(id) = pinned_id else { return local.is_running };

        // All nodes get the job's build. A task with another build belongs to another job, or has lost its own.
        let compares_builds = self.build_of(pin).is_some() && local.may_be_built();
        let may_run_by_tag = !compares_builds && seen_on(pin, local).is_none();
        local.id.as_ref() == Some(id) || (may_run_by_tag && local.is_running)
    }

    fn note(
        &self,
        current: &Pin,
        has_newer: bool,
        moved: Option<&LocalTag>,
        lookup: &Lookup,
    ) -> Option<(ImageState, String)> {
        let moved_in = |place: String| {
            let text = format!("the tag has moved {place}; pass `--pull` to deploy its current image");
            Some((ImageState::Moved, text))
        };
        let unchecked =
            |reason: &str| Some((ImageState::Unchecked, format!("cannot check for a newer image: {reason}")));
        match (moved, &lookup.registry, &current.local) {
            _ if has_newer => moved_in("in the registry".to_owned()),
            (Some(local), ..) => moved_in(format!("on node {}", local.node)),
            (_, Some(Err(reason)), _) if current.digest.is_some() => unchecked(reason),
            (.., Some(seen)) if self.follows_local && lookup.local.is_none() => {
                unchecked(&format!("there is no answer from node {}", seen.node))
            }
            _ => None,
        }
    }

    fn pin_local(&self, local: &LocalTag, lookup: &Lookup) -> Choice {
        let latest = lookup.registry.iter().flatten().find(|digest| local.digests.contains(digest));
        self.pin(latest.or(local.digests.first()).filter(|_| self.policy != Pull::Never), lookup)
    }

    fn pin(&self, digest: Option<&String>, lookup: &Lookup) -> Choice {
        let local = lookup.local.as_ref().map(|LocalTag { node, id, tagged_at, .. }| LocalImage {
            tagged_at: tagged_at.filter(|_| digest.is_none()),
            node: node.clone(),
            id: id.clone(),
            is_pinned: self.follows_local && digest.is_none() && id.is_some() && !self.is_always_pulled(),
        });
        Choice::Pin(Pin { digest: digest.cloned(), local })
    }
}

/// Returns the ID that the tag had on this node when the job got its pin, if that was recorded.
fn seen_on<'p>(pin: &'p Pin, local: &LocalTag) -> Option<&'p Option<String>> {
    pin.local.as_ref().filter(|seen| seen.node == local.node).map(|seen| &seen.id)
}
