//! Names and labels that identify the agent's containers.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use bollard::models::{ContainerCreateBody, ContainerInspectResponse};
use proto::ids::AllocId;

use super::output::OutputTarget;
use crate::drivers::{AttemptId, Container, StartSpec};

/// The data directory of the agent that owns the container.
pub(super) const OWNER: &str = "minijob.owner";
/// The name of the executor that first supervised the container.
pub(super) const EXECUTOR: &str = "minijob.executor";
const ALLOC: &str = "minijob.alloc";
const TASK: &str = "minijob.task";
/// The attempt for which the container was created. See [`super::runs`] for later attempts.
const ATTEMPT: &str = "minijob.attempt";
/// The [`fingerprint`] of the request that created the container.
pub(super) const REQUEST: &str = "minijob.request";
/// The log destination of the first attempt, so that a restarted agent can continue copying output.
pub(super) const LOGS: &str = "minijob.logs";
/// Display name, such as `shop.api.0/web`.
pub(super) const NAME: &str = "minijob.name";
/// The task's stop timeout in seconds, for an agent that has no record of the task.
pub(super) const STOP_TIMEOUT: &str = "minijob.stop_timeout";

/// Marks a container that runs the node's own image with a tag, because the job's build is lost.
pub(super) const LOST_IMAGE: &str = "minijob.lost_image";

/// The conditions of a Docker request that lists objects.
pub(super) type Filters = HashMap<String, Vec<String>>;

/// Returns a filter for the objects that have a label, which is written as `KEY` or `KEY=VALUE`.
pub(super) fn filter(label: &str) -> Filters {
    HashMap::from([("label".to_owned(), vec![label.to_owned()])])
}

/// The agent that owns a set of containers. Names include the owner, because agents that share a Docker
/// daemon may use the same allocation IDs.
#[derive(Debug, Clone)]
pub(super) struct Owner {
    /// The agent's data directory.
    pub(super) dir: String,
    /// Hash of the data directory, used in names.
    prefix: String,
    /// The data directory and the name of the agent's executor.
    executor: Option<(PathBuf, String)>,
}

impl Owner {
    pub(super) fn new(dir: &Path) -> Owner {
        let dir = dir.display().to_string();
        Owner { prefix: format!("{:08x}", crc32fast::hash(dir.as_bytes())), dir, executor: None }
    }

    pub(super) fn with_executor(self, executor: Option<(PathBuf, String)>) -> Owner {
        Owner { executor, ..self }
    }

    /// Returns whether a container with this agent's owner label belongs to an agent that uses the same path
    /// in another mount namespace.
    pub(super) fn is_foreign(&self, labels: &HashMap<String, String>) -> bool {
        let both = self.executor.as_ref().zip(labels.get(EXECUTOR));
        both.is_some_and(|((dir, own), other)| own != other && executor::leftovers::is_in_use(dir, other))
    }

    /// Returns whether this agent created the container with these labels.
    pub(super) fn owns(&self, labels: &HashMap<String, String>) -> bool {
        labels.get(OWNER) == Some(&self.dir) && !self.is_foreign(labels)
    }

    /// Returns the name of a task's container, unless the job sets one. It starts with the job, the task and the
    /// slot of the display name. The name is deterministic, so retries create at most one container.
    pub(super) fn container(&self, id: &AttemptId, display_name: &str) -> String {
        let slot = display_name.split('/').next().and_then(|alloc| alloc.rsplit('.').next());
        let mut parts = vec![job(display_name).unwrap_or_default(), &id.task];
        parts.dedup();
        parts.extend(slot);
        parts.retain(|part| !part.is_empty());
        format!("{}-{}-{}", parts.join("-"), self.prefix, AllocId(id.alloc))
    }

    pub(super) fn network(&self, alloc: u64) -> String {
        format!("minijob-{}-{}", self.prefix, AllocId(alloc))
    }

    /// Returns the name of an allocation's sandbox container. The underscore distinguishes it from a task's.
    pub(super) fn sandbox(&self, alloc: u64) -> String {
        format!("{}_sandbox", self.network(alloc))
    }

    /// Returns the name of the volume that all attempts of a task mount at `path`.
    pub(super) fn ephemeral_volume(&self, id: &AttemptId, path: &str) -> String {
        format!("{}_{}_{:08x}", self.network(id.alloc), id.task, crc32fast::hash(path.as_bytes()))
    }

    /// Returns the labels that [`Self::alloc_filter`] selects.
    pub(super) fn alloc_labels(&self, alloc: u64) -> BTreeMap<String, String> {
        [(OWNER.to_owned(), self.dir.clone()), (ALLOC.to_owned(), AllocId(alloc).to_string())].into()
    }

    /// Returns whether a name could be one that the agent generates for a container, a network or a volume.
    pub(super) fn is_reserved(&self, name: &str) -> bool {
        name.contains(&format!("-{}-", self.prefix))
    }

    /// Parses the allocation ID from a network name. Returns `None` if the network is not this agent's.
    pub(super) fn alloc_of_network(&self, name: &str) -> Option<u64> {
        let id: AllocId = name.strip_prefix(&format!("minijob-{}-", self.prefix))?.parse().ok()?;
        Some(id.0)
    }

    pub(super) fn filter(&self) -> Filters {
        filter(&format!("{OWNER}={}", self.dir))
    }

    pub(super) fn alloc_filter(&self, alloc: u64) -> Filters {
        let labels = vec![format!("{ALLOC}={}", AllocId(alloc)), format!("{OWNER}={}", self.dir)];
        HashMap::from([("label".to_owned(), labels)])
    }
}

/// Returns the labels of a container. The agent's labels override those of the job.
pub(super) fn for_attempt(spec: &StartSpec, container: &Container, owner: &Owner) -> HashMap<String, String> {
    let AttemptId { alloc, task, attempt } = &spec.id;
    let ours = [
        (OWNER, owner.dir.clone()),
        (EXECUTOR, owner.executor.as_ref().map(|(_, name)| name.clone()).unwrap_or_default()),
        (ALLOC, AllocId(*alloc).to_string()),
        (TASK, task.clone()),
        (ATTEMPT, attempt.to_string()),
        (NAME, container.label.clone()),
        (STOP_TIMEOUT, spec.stop_timeout.as_millis().div_ceil(1000).to_string()),
        (LOGS, OutputTarget::from_spec(spec).to_label()),
    ];
    let job_labels = container.settings.labels.clone().into_iter();
    let job_labels = job_labels.chain(super::network_settings::container_labels(container));
    job_labels.chain(ours.map(|(key, value)| (key.to_owned(), value))).collect()
}

pub(super) fn of(inspected: &ContainerInspectResponse) -> Option<&HashMap<String, String>> {
    inspected.config.as_ref()?.labels.as_ref()
}

pub(super) fn value<'l>(labels: &'l Option<HashMap<String, String>>, key: &str) -> Option<&'l String> {
    labels.as_ref()?.get(key)
}

/// Returns the name that a task's container has without `docker.name`, also for another agent's container.
pub(super) fn generated_name(labels: &HashMap<String, String>) -> Option<String> {
    Some(Owner::new(Path::new(labels.get(OWNER)?)).container(&attempt(labels)?, labels.get(NAME)?))
}

/// Checks the name as well as the labels, because a job can give its own volumes any label.
pub(super) fn is_ephemeral_volume(name: &str, labels: &HashMap<String, String>) -> bool {
    let Some((dir, alloc)) = labels.get(OWNER).zip(alloc(labels)) else { return false };
    name.starts_with(&Owner::new(Path::new(dir)).network(alloc))
}

/// Returns the job of a display name such as `shop.api.0/web`.
pub(super) fn job(name: &str) -> Option<&str> {
    name.split('.').next()
}

/// Returns a create request without the labels whose change requires no new container.
pub(super) fn without_volatile(body: &ContainerCreateBody) -> ContainerCreateBody {
    let mut body = body.clone();
    let is_volatile = |key: &str| [ATTEMPT, EXECUTOR, LOGS, REQUEST].contains(&key);
    body.labels.get_or_insert_default().retain(|key, _| !is_volatile(key));
    body
}

/// Returns a checksum of a request that does not depend on the order of its hash maps.
pub(super) fn fingerprint(request: &impl serde::Serialize) -> String {
    let mut value = serde_json::to_value(request).unwrap_or_default();
    value.sort_all_objects();
    format!("{:08x}", crc32fast::hash(value.to_string().as_bytes()))
}

pub(super) fn has_request(inspected: &ContainerInspectResponse, fingerprint: &str) -> bool {
    of(inspected).and_then(|labels| labels.get(REQUEST)).is_some_and(|label| label == fingerprint)
}

/// Marks a container as one that belongs to the agent but is not a task. The labels are emptied, because the
/// image could supply missing ones.
pub(super) fn remove_attempt(labels: &mut Option<HashMap<String, String>>) {
    if let Some(labels) = labels {
        labels.extend([ATTEMPT, super::volumes::KEPT_LABEL].map(|key| (key.to_owned(), String::new())));
    }
}

/// Parses the ID of the first attempt from a container's labels. Returns `None` if the container is not a task.
pub(super) fn attempt(labels: &HashMap<String, String>) -> Option<AttemptId> {
    let (task, attempt) = (labels.get(TASK)?.clone(), labels.get(ATTEMPT)?.parse().ok()?);
    Some(AttemptId { alloc: alloc(labels)?, task, attempt })
}

pub(super) fn alloc(labels: &HashMap<String, String>) -> Option<u64> {
    let id: AllocId = labels.get(ALLOC)?.parse().ok()?;
    Some(id.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_labels_cannot_override_attempt_labels() {
        let id = AttemptId { alloc: 5, task: "web".into(), attempt: 7 };
        let spec = StartSpec::new(id.clone(), "", "/logs");
        let mut container = Container::new("nginx");
        container.settings.labels = [("minijob.attempt", "9"), ("traefik.enable", "true")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
        let labels = for_attempt(&spec, &container, &Owner::new(Path::new("/data")));
        assert_eq!(attempt(&labels), Some(id));
        assert_eq!(labels["traefik.enable"], "true");
        assert_eq!(attempt(&HashMap::new()), None);
    }

    #[test]
    fn different_agents_use_different_names() {
        let id = AttemptId { alloc: 5, task: "web".into(), attempt: 7 };
        let (one, other) = (Owner::new(Path::new("/data/a")), Owner::new(Path::new("/data/b")));
        for (name, start) in [("shop.api.2/web", "shop-web-2-"), ("web.0/web", "web-0-")] {
            assert!(one.container(&id, name).starts_with(start), "{name}");
            assert_ne!(one.container(&id, name), other.container(&id, name));
        }
        assert_ne!(one.network(5), other.network(5));
        assert_eq!(
            (one.alloc_of_network(&one.network(5)), one.alloc_of_network(&other.network(5))),
            (Some(5), None)
        );
    }
}
