//! Removes containers that were created but never started because the agent or Docker was killed in between.
//! They never exit, so the normal cleanup does not see them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bollard::Docker;
use bollard::models::{ContainerSummary, ContainerSummaryStateEnum as Phase};
use bollard::query_parameters::{ListContainersOptions, ListNetworksOptions, RemoveContainerOptions};
use tokio::time::timeout;

use super::engine::Status;
use super::{Shared, label, leaked};

/// How often to scan for containers that were created but never started. A scan also runs whenever Docker
/// comes back.
const DANGLING_SCAN_INTERVAL: Duration = Duration::from_secs(300);

/// What the engine has of an allocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// An attempt that was made and never begun.
    Unborn,
    /// An attempt that runs, or whose end is asked for.
    Begun,
    /// What attempts have in common: an address or a network.
    Common,
}

impl Shared {
    /// Removes what interrupted starts have left as soon as the engine is there, and from time to time: one that is slow may finish what it was asked
    /// for after everybody has given up on it.
    pub(super) async fn sweep_unborn(self: Arc<Self>) {
        let mut status = self.engine.status();
        while status.wait_for(|status| matches!(status, Status::Up { .. })).await.is_ok() {
            if let Ok(client) = self.engine.client().await {
                for alloc in self.interrupted(&client).await {
                    self.sweep_alloc(&client, alloc).await;
                }
            }
            let away = status.wait_for(|status| matches!(status, Status::Away { .. }));
            if matches!(timeout(DANGLING_SCAN_INTERVAL, away).await, Ok(Err(_))) {
                return;
            }
        }
    }

    /// Returns the allocations of which something may be left.
    async fn interrupted(&self, client: &Docker) -> BTreeSet<u64> {
        let Some(containers) = list(client, self.owner.all()).await else { return BTreeSet::new() };
        let options = ListNetworksOptions { filters: Some(self.owner.all()) };
        let networks = client.list_networks(Some(options)).await.unwrap_or_default();
        let networks = networks.into_iter().filter_map(|one| self.owner.alloc_of_network(&one.name?));
        let containers =
            containers.iter().filter_map(|one| Some((label::alloc(one.labels.as_ref()?)?, kind(one))));
        with_leftovers(containers.chain(networks.map(|alloc| (alloc, Kind::Common))))
    }

    /// Removes what is left of one allocation, unless something of it is being started: that would lose what it is about to begin. A start that
    /// comes later makes everything anew.
    async fn sweep_alloc(&self, client: &Docker, alloc: u64) {
        let Some(_quiet) = self.networks.quiet(alloc).await else { return };
        // As it is now that nothing can begin.
        let Some(there) = list(client, self.owner.of_alloc(alloc)).await else { return };
        for unborn in there.iter().filter(|one| kind(one) == Kind::Unborn) {
            let Some(id) = &unborn.id else { continue };
            let options = RemoveContainerOptions { v: true, force: false, link: false };
            match client.remove_container(id, Some(options)).await {
                Ok(()) => {
                    tracing::info!(container = id, "its start was interrupted: removed");
                    leaked::end(id).await;
                }
                Err(error) => tracing::debug!(container = id, %error, "it stays"),
            }
        }
        if there.iter().all(|one| kind(one) != Kind::Begun) {
            self.drop_address(client, alloc).await;
            // The engine refuses where a container is on it.
            let _ = client.remove_network(&self.owner.network(alloc)).await;
        }
    }
}

/// Returns containers, ended ones too; none: the engine does not say.
async fn list(client: &Docker, filters: HashMap<String, Vec<String>>) -> Option<Vec<ContainerSummary>> {
    let options =
        ListContainersOptions { all: true, filters: Some(filters), ..ListContainersOptions::default() };
    client.list_containers(Some(options)).await.ok()
}

fn kind(container: &ContainerSummary) -> Kind {
    match container.labels.as_ref().and_then(label::attempt) {
        None => Kind::Common,
        Some(_) if container.state == Some(Phase::CREATED) => Kind::Unborn,
        Some(_) => Kind::Begun,
    }
}

/// Returns the allocations with a container that never began, and those with nothing but what containers would have in common.
fn with_leftovers(there: impl Iterator<Item = (u64, Kind)>) -> BTreeSet<u64> {
    let mut kinds: BTreeMap<u64, Vec<Kind>> = BTreeMap::new();
    there.for_each(|(alloc, kind)| kinds.entry(alloc).or_default().push(kind));
    let is_left = |kinds: &Vec<Kind>| kinds.contains(&Kind::Unborn) || !kinds.contains(&Kind::Begun);
    kinds.into_iter().filter(|(_, kinds)| is_left(kinds)).map(|(alloc, _)| alloc).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_never_began_is_left_over() {
        let left =
            |there: &[(u64, Kind)]| with_leftovers(there.iter().copied()).into_iter().collect::<Vec<_>>();
        assert_eq!(left(&[(1, Kind::Begun), (1, Kind::Common)]), [0; 0], "its end is asked for, or it runs");
        assert_eq!(left(&[(1, Kind::Begun), (1, Kind::Unborn), (2, Kind::Begun)]), [1]);
        assert_eq!(left(&[(1, Kind::Common), (2, Kind::Unborn)]), [1, 2]);
    }

    #[test]
    fn what_is_no_attempt_or_has_begun_is_never_unborn() {
        let labels = |more: &[(&str, &str)]| {
            let all =
                [("minijob.owner", "/data"), ("minijob.alloc", "0000000000000"), ("minijob.task", "web")];
            let own = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
            Some(all.iter().chain(more).map(own).collect())
        };
        let container =
            |state, labels| ContainerSummary { state: Some(state), labels, ..ContainerSummary::default() };
        let attempt = || labels(&[("minijob.attempt", "1")]);
        assert_eq!(kind(&container(Phase::CREATED, attempt())), Kind::Unborn);
        assert_eq!(kind(&container(Phase::RUNNING, attempt())), Kind::Begun);
        assert_eq!(kind(&container(Phase::EXITED, attempt())), Kind::Begun);
        assert_eq!(kind(&container(Phase::CREATED, labels(&[]))), Kind::Common);
    }
}
