//! Asks the agents what a volume holds, before the leader reads, replaces or deletes it.

use std::collections::BTreeMap;
use std::slice::from_ref;
use std::time::Duration;

use futures::future::join_all;
use proto::error::Error;
use proto::ids::{JobKey, NodeId, random_u64};
use proto::model::{DataContent, DataIds, DataState, Volume};
use proto::text::size;
use proto::volumes::{FromReply, Inspection, Operation};
use server_core::state::State;
use server_core::state::volumes::UnboundVolume;

use super::Agents;

/// The timeout for a request that reads one directory of each volume. A dead NFS server would block it
/// forever.
const EXAMINE_TIMEOUT: Duration = Duration::from_secs(6);

impl Agents {
    /// Returns the identity and the kind of content of each volume. Omits the volumes that the agent cannot
    /// examine, because they are not local data or the namespace may not use them.
    pub async fn examine<'v>(
        &self,
        node: NodeId,
        volumes: &'v [Volume],
    ) -> Result<Vec<(&'v Volume, DataState)>, Error> {
        let found: Vec<Option<DataState>> = self.ask_with_timeout(node, volumes, Operation::Examine).await?;
        Ok(volumes.iter().zip(found).filter_map(|(volume, found)| Some((volume, found?))).collect())
    }

    /// Asks the agent to mark the existing volumes as current data, and returns their identities.
    pub async fn mark(&self, node: NodeId, volumes: &[Volume]) -> Result<DataIds, Error> {
        let marked: Vec<Option<DataState>> = self.ask(node, volumes, Operation::Mark(None)).await?;
        let identify = |(volume, marked): (&Volume, Option<DataState>)| {
            let existing = marked.filter(|marked| marked.content != DataContent::Missing)?;
            Some((volume.source.name().to_owned(), existing.id))
        };
        Ok(volumes.iter().zip(marked).filter_map(identify).collect())
    }

    /// Fails if a volume does not match the identity that is recorded for the job on `node`. Skips the
    /// volumes that have no recorded identity, or that the agent cannot examine.
    pub async fn verify(&self, job: &JobKey, node: NodeId, volumes: &[Volume]) -> Result<(), Error> {
        let examined = self.examine(node, volumes).await?;
        let state = self.snapshot();

        for (volume, found) in examined {
            let name = volume.source.name();
            let expected = state.jobs.get(job).and_then(|record| record.volumes.id(name, node));
            if let Some(expected) = expected
                && let Err(fault) = found.verify(expected)
            {
                let hint = format!("mount its disk, restore a backup, or run `minijob volume accept {job}`");
                return Err(
                    Error::refused(format!("volume {name} on {} {fault}", self.name(node))).hint(hint)
                );
            }
        }
        Ok(())
    }

    /// Fails if an unbound copy has a recorded identity, and its volume now holds data with another one.
    /// Returns whether the volume may have data.
    pub async fn verify_copy(&self, node: NodeId, copy: &UnboundVolume) -> Result<bool, Error> {
        let Some((_, found)) = self.examine(node, from_ref(&copy.volume)).await?.pop() else {
            // The agent cannot examine the volume, so it may have data.
            return Ok(true);
        };
        if found.has_data() && copy.id.is_some_and(|id| !id.matches(found.id)) {
            let message = format!(
                "{} on {} holds other data than the copy that job `{}` left there",
                copy.volume.source.name(),
                self.name(node),
                copy.job
            );
            return Err(
                Error::refused(message).hint("if you do not need that data, delete it on the node first")
            );
        }
        Ok(found.has_data())
    }

    /// Checks whether a job reaches the `volumes` of `node` from another node, or under another name.
    ///
    /// The agent of `node` creates a probe file in the volumes, and the agents look for it in the volumes
    /// that jobs use. Nodes that are down are skipped.
    ///
    /// # Errors
    /// `refused` if an agent finds the probe. A failed request is an error only on `node` while it handles
    /// the probe, or on a node that uses a volume of the same name.
    pub async fn check_unshared(&self, node: NodeId, volumes: &[Volume]) -> Result<(), Error> {
        self.check_unshared_with(node, volumes, |_| true).await
    }

    /// Like [`Self::check_unshared`], for the jobs on the selected nodes.
    pub async fn check_unshared_with(
        &self,
        node: NodeId,
        volumes: &[Volume],
        is_selected: impl Fn(NodeId) -> bool,
    ) -> Result<(), Error> {
        let has_same_name = |used: &Volume| volumes.iter().any(|volume| volume.source.overlaps(&used.source));
        let mut places = volumes_in_use(&self.snapshot(), has_same_name);
        places.retain(|(other, _), _| is_selected(*other));
        if places.is_empty() {
            return Ok(());
        }

        let examined = self.examine(node, volumes).await?;
        if examined.iter().all(|(_, found)| found.content == DataContent::Missing) {
            return Ok(());
        }

        let number = random_u64();
        let mut probe = self.start(node, volumes, Operation::Probe(number)).await?;
        probe.reply::<()>().await?;

        let searches = places.iter().map(|((other, namespace), used)| async move {
            match self
                .in_namespace(namespace)
                .ask_with_timeout::<bool>(*other, used, Operation::FindProbe(number))
                .await
            {
                Ok(true) => Err(self.shared_error(node, volumes, *other)),
                Err(error) if used.iter().any(has_same_name) => Err(error),
                // One hung node must not block the work on unrelated volumes.
                Ok(false) | Err(_) => Ok(()),
            }
        });
        let results = join_all(searches).await;

        probe.close().await?;
        results.into_iter().collect()
    }

    /// Returns a reason to suspect that the volume on `live` has lost files that its copy on `old` still has. The identity
    /// of a volume does not cover its content.
    pub async fn sign_of_loss(&self, volume: &Volume, live: NodeId, old: NodeId) -> Option<String> {
        let name = self.name(live);
        let inspect =
            |node| self.ask_with_timeout::<Vec<Inspection>>(node, from_ref(volume), Operation::Inspect);
        let (current, copy) = match tokio::try_join!(inspect(live), inspect(old)) {
            Ok((mut current, mut copy)) => (current.pop()?, copy.pop()?),
            Err(error) => return Some(format!("it cannot be compared with the current data: {error}")),
        };

        if !current.has_data {
            return Some(format!("the current volume on {name} is empty"));
        }
        let has_shrunk = current.bytes <= copy.bytes / 2 && copy.bytes > 0;
        has_shrunk.then(|| {
            format!(
                "it has {}, and the current volume on {name} only {}",
                size(copy.bytes),
                size(current.bytes)
            )
        })
    }

    fn shared_error(&self, node: NodeId, volumes: &[Volume], user: NodeId) -> Error {
        let names = Vec::from_iter(volumes.iter().map(|volume| volume.source.name())).join(" or ");
        let node = self.name(node);
        let user = self.name(user);
        Error::refused(format!("{names} on {node} is not a copy: a job on {user} uses the same directory"))
            .hint("if all nodes share that directory, set `shared: true` on the volume")
    }

    /// Like [`Self::ask`], within [`EXAMINE_TIMEOUT`].
    async fn ask_with_timeout<T: FromReply>(
        &self,
        node: NodeId,
        volumes: &[Volume],
        operation: Operation,
    ) -> Result<T, Error> {
        let timed_out =
            |_| Error::unavailable(format!("node {} did not examine its volumes in time", self.name(node)));
        tokio::time::timeout(EXAMINE_TIMEOUT, self.ask(node, volumes, operation)).await.map_err(timed_out)?
    }
}

/// Returns the volumes in which jobs have data on the nodes that are up, by node and namespace. A shared
/// volume is included only if `has_same_name` selects it.
fn volumes_in_use(
    state: &State,
    has_same_name: impl Fn(&Volume) -> bool,
) -> BTreeMap<(NodeId, String), Vec<Volume>> {
    let mut places = BTreeMap::<_, Vec<Volume>>::new();
    for (key, record) in state.jobs.iter() {
        let bound = state.bound_volumes(record).into_iter().chain(record.system_volumes());
        let mut used: Vec<_> = bound.map(|bound| (bound.node, bound.volume)).collect();

        // A shared volume has no binding, and its job may start on any node.
        let declared = record.current().job.groups.values().flat_map(|spec| spec.volumes.values());
        for volume in declared.filter(|volume| volume.shared && has_same_name(volume)) {
            used.extend(state.nodes.iter().map(|(node, _)| (*node, volume.clone())));
        }

        for (node, volume) in used.into_iter().filter(|(node, _)| state.nodes.is_up(*node)) {
            places.entry((node, key.namespace.clone())).or_default().push(volume);
        }
    }
    places
}
