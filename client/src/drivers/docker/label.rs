//! Names and labels that identify the agent's containers.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use proto::ids::AllocId;

use super::output::OutputTarget;
use crate::drivers::{AttemptId, Container, StartSpec};

/// The data directory of the agent that owns the container.
pub(super) const OWNER: &str = "minijob.owner";
/// The name of the executor that first supervised the container.
pub(super) const EXECUTOR: &str = "minijob.executor";
const ALLOC: &str = "minijob.alloc";
const TASK: &str = "minijob.task";
const ATTEMPT: &str = "minijob.attempt";
/// The log destination, so that a restarted agent can continue copying output.
pub(super) const LOGS: &str = "minijob.logs";
/// Display name, such as `shop.api.0/web`.
pub(super) const NAME: &str = "minijob.name";
/// The task's stop timeout in seconds, for an agent that has no record of the task.
pub(super) const STOP_TIMEOUT: &str = "minijob.stop_timeout";

/// The agent that owns a set of containers. Names include the owner, because agents that share a Docker
/// daemon may use the same allocation IDs.
#[derive(Debug, Clone)]
pub(super) struct Owner {
    /// The agent's data directory.
    pub(super) dir: String,
    /// Hash of the data directory, used as a name prefix.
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

    /// Returns the name of an attempt's container. The name is deterministic, so retries create at most one
    /// container.
    pub(super) fn container(&self, id: &AttemptId) -> String {
        format!("{}-{}-{}", self.network(id.alloc), id.task, id.attempt)
    }

    /// Returns the name of an allocation's network.
    pub(super) fn network(&self, alloc: u64) -> String {
        format!("minijob-{}-{}", self.prefix, AllocId(alloc))
    }

    /// Returns the name of an allocation's sandbox container. Attempt numbers start at 1, so it cannot
    /// collide with a task.
    pub(super) fn sandbox(&self, alloc: u64) -> String {
        format!("{}-net-0", self.network(alloc))
    }

    /// Parses the allocation ID from a network name. Returns `None` if the network is not this agent's.
    pub(super) fn alloc_of_network(&self, name: &str) -> Option<u64> {
        let id: AllocId = name.strip_prefix(&format!("minijob-{}-", self.prefix))?.parse().ok()?;
        Some(id.0)
    }

    /// Returns a label filter for all objects of this agent.
    pub(super) fn filter(&self) -> HashMap<String, Vec<String>> {
        HashMap::from([("label".to_owned(), vec![format!("{OWNER}={}", self.dir)])])
    }

    /// Returns a label filter for all containers of an allocation.
    pub(super) fn alloc_filter(&self, alloc: u64) -> HashMap<String, Vec<String>> {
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
    job_labels.chain(ours.map(|(key, value)| (key.to_owned(), value))).collect()
}

/// Removes the attempt label, for a container that belongs to the agent but is not a task.
pub(super) fn remove_attempt(labels: &mut Option<HashMap<String, String>>) {
    if let Some(labels) = labels {
        labels.remove(ATTEMPT);
    }
}

/// Parses the attempt ID from a container's labels. Returns `None` if the container is not a task.
pub(super) fn attempt(labels: &HashMap<String, String>) -> Option<AttemptId> {
    let (task, attempt) = (labels.get(TASK)?.clone(), labels.get(ATTEMPT)?.parse().ok()?);
    Some(AttemptId { alloc: alloc(labels)?, task, attempt })
}

/// Parses the allocation ID from a container's labels.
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
        assert_ne!(one.container(&id), other.container(&id));
        assert_ne!(one.network(5), other.network(5));
        assert_eq!(
            (one.alloc_of_network(&one.network(5)), one.alloc_of_network(&other.network(5))),
            (Some(5), None)
        );
    }
}
