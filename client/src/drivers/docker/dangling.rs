//! Removes containers that were created but never started because the agent or Docker was killed in between.
//! They never exit, so the normal cleanup does not see them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bollard::Docker;
use bollard::models::{ContainerSummary, ContainerSummaryStateEnum as Phase};
use bollard::query_parameters::ListNetworksOptions;
use tokio::time::timeout;

use super::containers::removal;
use super::daemon::Status;
use super::{Shared, label};

/// How often to scan for containers that were created but never started. A scan also runs whenever Docker
/// comes back.
const DANGLING_SCAN_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ObjectKind {
    /// An attempt's container that was created but never started.
    Dangling,
    /// An attempt's container that is running, or has exited and is kept until its allocation ends.
    Started,
    /// A sandbox container or network that attempts share.
    Shared,
}

impl Shared {
    /// Cleans up after interrupted starts whenever Docker becomes available, and periodically. A slow daemon
    /// may complete a request after the caller has timed out.
    pub(super) async fn sweep_dangling(self: Arc<Self>) {
        let mut status = self.daemon.status();
        while status.wait_for(|status| matches!(status, Status::Up { .. })).await.is_ok() {
            if let Ok(client) = self.daemon.client().await {
                for alloc in self.dangling_allocs(&client).await {
                    self.sweep_alloc(&client, alloc).await;
                }
            }
            let error = status.wait_for(|status| matches!(status, Status::Unavailable { .. }));
            if matches!(timeout(DANGLING_SCAN_INTERVAL, error).await, Ok(Err(_))) {
                return;
            }
        }
    }

    /// Returns the allocations that may have dangling objects.
    async fn dangling_allocs(&self, client: &Docker) -> BTreeSet<u64> {
        let Ok(containers) = self.list_containers(client, self.owner.filter()).await else {
            return BTreeSet::new();
        };
        let options = ListNetworksOptions { filters: Some(self.owner.filter()) };
        let networks = client.list_networks(Some(options)).await.unwrap_or_default();
        let networks = networks.into_iter().filter_map(|network| self.owner.alloc_of_network(&network.name?));
        let containers = containers
            .iter()
            .filter_map(|container| Some((label::alloc(container.labels.as_ref()?)?, kind(container))));
        needing_cleanup(containers.chain(networks.map(|alloc| (alloc, ObjectKind::Shared))))
    }

    /// Removes the dangling objects of an allocation. Does nothing while a start is in progress, because that
    /// start needs them. A later start recreates them.
    async fn sweep_alloc(&self, client: &Docker, alloc: u64) {
        let Some(_guard) = self.networks.block_starts(alloc).await else { return };
        // List again, now that no start can begin.
        let Ok(containers) = self.list_containers(client, self.owner.alloc_filter(alloc)).await else {
            return;
        };
        for dangling in containers.iter().filter(|container| kind(container) == ObjectKind::Dangling) {
            let Some(id) = &dangling.id else { continue };
            match client.remove_container(id, removal(false)).await {
                Ok(()) => {
                    tracing::info!(container = id, "removed container of an interrupted start");
                    self.kill_leaked(alloc, id).await;
                }
                Err(error) => tracing::debug!(container = id, %error, "cannot remove container"),
            }
        }
        if containers.iter().all(|container| kind(container) != ObjectKind::Started) {
            self.remove_sandbox(client, alloc).await;
            // Docker rejects this while a container is attached.
            let _ = client.remove_network(&self.owner.network(alloc)).await;
        }
    }
}

fn kind(container: &ContainerSummary) -> ObjectKind {
    match container.labels.as_ref().and_then(label::attempt) {
        None => ObjectKind::Shared,
        Some(_) if container.state == Some(Phase::CREATED) => ObjectKind::Dangling,
        Some(_) => ObjectKind::Started,
    }
}

/// Returns the allocations that have a container that never started, or only shared objects.
fn needing_cleanup(objects: impl Iterator<Item = (u64, ObjectKind)>) -> BTreeSet<u64> {
    let mut kinds: BTreeMap<u64, Vec<ObjectKind>> = BTreeMap::new();
    objects.for_each(|(alloc, kind)| kinds.entry(alloc).or_default().push(kind));
    let needs_cleanup = |kinds: &Vec<ObjectKind>| {
        kinds.contains(&ObjectKind::Dangling) || !kinds.contains(&ObjectKind::Started)
    };
    kinds.into_iter().filter(|(_, kinds)| needs_cleanup(kinds)).map(|(alloc, _)| alloc).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_never_started_allocations_need_cleanup() {
        let left = |objects: &[(u64, ObjectKind)]| {
            needing_cleanup(objects.iter().copied()).into_iter().collect::<Vec<_>>()
        };
        assert_eq!(
            left(&[(1, ObjectKind::Started), (1, ObjectKind::Shared)]),
            [0; 0],
            "a started container is running or awaits collection"
        );
        assert_eq!(
            left(&[(1, ObjectKind::Started), (1, ObjectKind::Dangling), (2, ObjectKind::Started)]),
            [1]
        );
        assert_eq!(left(&[(1, ObjectKind::Shared), (2, ObjectKind::Dangling)]), [1, 2]);
    }

    #[test]
    fn shared_and_started_containers_are_not_dangling() {
        let labels = |more: &[(&str, &str)]| {
            let all =
                [("minijob.owner", "/data"), ("minijob.alloc", "0000000000000"), ("minijob.task", "web")];
            let own = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
            Some(all.iter().chain(more).map(own).collect())
        };
        let container =
            |state, labels| ContainerSummary { state: Some(state), labels, ..ContainerSummary::default() };
        let attempt = || labels(&[("minijob.attempt", "1")]);
        assert_eq!(kind(&container(Phase::CREATED, attempt())), ObjectKind::Dangling);
        assert_eq!(kind(&container(Phase::RUNNING, attempt())), ObjectKind::Started);
        assert_eq!(kind(&container(Phase::EXITED, attempt())), ObjectKind::Started);
        assert_eq!(kind(&container(Phase::CREATED, labels(&[]))), ObjectKind::Shared);
    }
}
