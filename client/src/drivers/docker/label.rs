//! Names and labels that identify the agent's containers.

use std::collections::HashMap;
use std::path::Path;

use proto::ids::AllocId;

use super::output::Target;
use crate::drivers::{AttemptId, Container, StartSpec};

/// Who looks after a container: the agent's data directory.
pub(super) const OWNER: &str = "minijob.owner";
const ALLOC: &str = "minijob.alloc";
const TASK: &str = "minijob.task";
const ATTEMPT: &str = "minijob.attempt";
/// Where its output goes, so that the next agent reads on.
pub(super) const LOGS: &str = "minijob.logs";
/// For people: `shop.api.0/web`.
const NAME: &str = "minijob.name";

/// Whose containers they are, and what they are called: agents that share an engine count their allocations each for itself.
#[derive(Debug, Clone)]
pub(super) struct Owner {
    /// The agent's data directory.
    pub(super) dir: String,
    /// What tells its names from those of others.
    mark: String,
}

impl Owner {
    pub(super) fn of(dir: &Path) -> Owner {
        let dir = dir.display().to_string();
        Owner { mark: format!("{:08x}", crc32fast::hash(dir.as_bytes())), dir }
    }

    /// Returns the name of an attempt's container: the same for every try to make it, so that there is one at most.
    pub(super) fn container(&self, id: &AttemptId) -> String {
        format!("{}-{}-{}", self.network(id.alloc), id.task, id.attempt)
    }

    /// Returns the name of the network that an allocation's containers find each other on.
    pub(super) fn network(&self, alloc: u64) -> String {
        format!("minijob-{}-{}", self.mark, AllocId(alloc))
    }

    /// Returns the name of the container that holds a common address. No attempt has that number.
    pub(super) fn holder(&self, alloc: u64) -> String {
        format!("{}-net-0", self.network(alloc))
    }

    /// Reads which allocation a network is of; none: it is not one of ours.
    pub(super) fn alloc_of_network(&self, name: &str) -> Option<u64> {
        let id: AllocId = name.strip_prefix(&format!("minijob-{}-", self.mark))?.parse().ok()?;
        Some(id.0)
    }

    /// Returns the filter for all that is ours.
    pub(super) fn all(&self) -> HashMap<String, Vec<String>> {
        HashMap::from([("label".to_owned(), vec![format!("{OWNER}={}", self.dir)])])
    }

    /// Returns the filter for all containers of an allocation.
    pub(super) fn of_alloc(&self, alloc: u64) -> HashMap<String, Vec<String>> {
        let labels = vec![format!("{ALLOC}={}", AllocId(alloc)), format!("{OWNER}={}", self.dir)];
        HashMap::from([("label".to_owned(), labels)])
    }
}

/// Returns the labels of a container: those of the job, and ours, which win.
pub(super) fn of(spec: &StartSpec, container: &Container, owner: &Owner) -> HashMap<String, String> {
    let AttemptId { alloc, task, attempt } = &spec.id;
    let ours = [
        (OWNER, owner.dir.clone()),
        (ALLOC, AllocId(*alloc).to_string()),
        (TASK, task.clone()),
        (ATTEMPT, attempt.to_string()),
        (NAME, container.label.clone()),
        (LOGS, Target::of(spec).to_text()),
    ];
    let of_job = container.settings.labels.clone().into_iter();
    of_job.chain(ours.map(|(key, value)| (key.to_owned(), value))).collect()
}

/// Says of a container that it is no attempt, though ours.
pub(super) fn disown(labels: &mut Option<HashMap<String, String>>) {
    if let Some(labels) = labels {
        labels.remove(ATTEMPT);
    }
}

/// Reads which attempt a container is; none: it is not one of ours.
pub(super) fn attempt(labels: &HashMap<String, String>) -> Option<AttemptId> {
    let (task, attempt) = (labels.get(TASK)?.clone(), labels.get(ATTEMPT)?.parse().ok()?);
    Some(AttemptId { alloc: alloc(labels)?, task, attempt })
}

/// Reads which allocation a container is of.
pub(super) fn alloc(labels: &HashMap<String, String>) -> Option<u64> {
    let id: AllocId = labels.get(ALLOC)?.parse().ok()?;
    Some(id.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_is_read_back_from_its_labels_whatever_the_job_says() {
        let id = AttemptId { alloc: 5, task: "web".into(), attempt: 7 };
        let spec = StartSpec::new(id.clone(), "", "/logs");
        let mut container = Container::new("nginx");
        container.settings.labels = [("minijob.attempt", "9"), ("traefik.enable", "true")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
        let labels = of(&spec, &container, &Owner::of(Path::new("/data")));
        assert_eq!(attempt(&labels), Some(id));
        assert_eq!(labels["traefik.enable"], "true");
        assert_eq!(attempt(&HashMap::new()), None);
    }

    #[test]
    fn two_agents_never_mean_the_same_container() {
        let id = AttemptId { alloc: 5, task: "web".into(), attempt: 7 };
        let (one, other) = (Owner::of(Path::new("/data/a")), Owner::of(Path::new("/data/b")));
        assert_ne!(one.container(&id), other.container(&id));
        assert_ne!(one.network(5), other.network(5));
        assert_eq!(
            (one.alloc_of_network(&one.network(5)), one.alloc_of_network(&other.network(5))),
            (Some(5), None)
        );
    }
}
