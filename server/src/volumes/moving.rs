//! Plans a move of a job's volumes to another node, and directs the two agents that copy the data.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::error::{Error, Kind};
use proto::ids::{NodeId, random_u64};
use proto::model::{DataFlag, DataIds, Group, Liveness, Volume, VolumeSource};
use proto::text::size;
use proto::volumes::{Input, Inspection, Operation, Pass, Progress, Ticket};
use server_core::scheduler::{check_target, choose_target};
use server_core::state::volumes::{Phase, Step, Transfer, Unbound};
use server_core::state::{JobRecord, State};
use tokio::sync::oneshot;
use tracing::Instrument as _;

use super::Driver;
use super::agents::Running;
use crate::errors::stopping;

/// After one agent has reported a broken connection, the other has this long to report the cause.
const CAUSE_WAIT: Duration = Duration::from_secs(1);

/// The requests to the two agents of a move.
struct Ends {
    sender: Running,
    receiver: Running,
}

impl Driver {
    /// Completes the plan of a move: sets the target node, and adds the read-only paths that it lacks.
    /// Without `to`, the scheduler chooses the node.
    ///
    /// # Errors
    /// `conflict` if the node has an old copy and `replace` is not set, `unavailable` if its agent cannot be
    /// reached, and `refused` if the job cannot move there now.
    pub async fn plan_move(
        &mut self,
        record: &JobRecord,
        to: Option<NodeId>,
        replace: bool,
    ) -> Result<(), Error> {
        let state = self.agents.snapshot();
        check_idle(&state, record, &self.transfer)?;
        self.transfer.to = match to {
            Some(to) => to,
            None => choose_target(&state, record, &self.transfer)?,
        };
        check_target(&state, record, &self.transfer)?;

        let missing = missing_paths(self, record).await?;
        self.transfer.volumes.extend(missing);

        let from = self.agents.name(self.transfer.from);
        let to = self.agents.name(self.transfer.to);
        for name in self.transfer.volumes.iter().map(|volume| volume.source.name()) {
            let copy = state.volumes.unbound(name, self.transfer.to);
            let copy = copy.filter(|copy| copy.job == self.key && copy.reason != Unbound::Incomplete);
            if let Some(copy) = copy
                && !replace
            {
                let mut message = format!("{to} has an old copy of {name}, which the move would replace");
                if let Some(risk) = state.last_copy_risk(copy) {
                    message += &format!("; it may be the last copy of its data, because {risk}");
                }
                return Err(Error::conflict(message).hint("pass `--yes` to confirm"));
            }
        }
        self.transfer.message = format!("moving the volumes from {from} to {to}");
        Ok(())
    }

    /// Begins a planned move, which then goes on in the background.
    pub async fn start_move(self) -> Result<(), Error> {
        let (begun, result) = oneshot::channel();
        let span = self.span();
        let work = async move {
            let result = self.step(Step::Begin(self.transfer.clone())).await;
            // The move goes on if the caller has left.
            begun.send(result.clone()).ok();

            let moved = match result {
                Ok(()) => self.unless_interrupted(self.copy()).await,
                Err(error) => Err(error),
            };
            if self.conclude(moved).await.is_ok() {
                self.supersede_source().await;
            }
        };
        tokio::spawn(work.instrument(span));
        result.await.map_err(|_| stopping())?
    }

    /// Flags the volumes on the source as superseded, so that servers that are restored from an earlier
    /// snapshot cannot start the job on them. A failure is only logged, because the transfer has already
    /// finished.
    pub(super) async fn supersede_source(&self) {
        let Transfer { from, volumes, .. } = &self.transfer;
        let supersede = Operation::Mark(Some(DataFlag::Superseded));
        if let Err(error) = self.agents.run(*from, volumes, supersede).await {
            tracing::warn!(%error, "cannot flag the old copy of the moved volumes");
        }
    }

    /// Copies the volumes to the target in four passes, and returns the identities of the new copy.
    ///
    /// The first pass copies everything while the job runs. The next two copy the changes since the previous
    /// pass, to keep the outage short. The job then stops, and the last pass copies the rest and verifies the
    /// copy.
    async fn copy(&self) -> Result<DataIds, Error> {
        let transfer = &self.transfer;
        let to = self.agents.name(transfer.to);
        let total = size(self.check_nodes().await?);

        self.advance(Phase::Copying, format!("copying {total} to {to}")).await?;
        let mut ends = self.connect_agents().await?;
        ends.sender.input.send(Input::Pass(Pass::Live)).await;
        while let Progress::Read(bytes) = ends.progress().await? {
            self.advance(Phase::Copying, format!("copied {} of {total} to {to}", size(bytes))).await?;
        }

        self.advance(Phase::Copying, format!("copied {total}; checking that the job can start on {to}"))
            .await?;
        self.prepare_tasks().await?;

        self.advance(Phase::Waiting, "copying what has changed".to_owned()).await?;
        ends.pass(Pass::Live).await?;
        let is_batch = |spec: &Group| spec.kind.is_batch();
        if let Some(run) = self.find_alloc_using_volumes(&self.agents.snapshot(), is_batch) {
            self.advance(Phase::Waiting, format!("waiting for {run}, which mounts the volumes")).await?;
            self.until_unused(is_batch).await;
        }

        // The second pass can be slow, because the receiver first syncs the data of the first pass to its
        // disk. Copy what the job has written meanwhile before stopping it.
        ends.pass(Pass::Live).await?;
        self.check_target()?;

        self.advance(Phase::Switching, "stopping the job".to_owned()).await?;
        self.until_unused(|_| true).await;
        self.advance(Phase::Switching, "copying the last changes and verifying the copy".to_owned()).await?;
        ends.pass(Pass::Last).await?;

        // While the job is stopped, `docker volume prune` can delete its volumes. Check that the source still
        // has the job's data, because the last pass would have mirrored such a loss.
        self.agents.verify(&self.key, transfer.from, &transfer.volumes).await?;
        self.check_target()?;
        self.agents.mark(transfer.to, &transfer.volumes).await
    }

    /// Starts the receiver, and then the sender, which needs its port.
    async fn connect_agents(&self) -> Result<Ends, Error> {
        let Transfer { from, to, volumes, .. } = &self.transfer;
        let ticket = Ticket { id: random_u64(), secret: [random_u64(), random_u64()] };

        let mut receiver = self.agents.start(*to, volumes, Operation::Receive(ticket)).await?;
        let port: u16 = receiver.reply().await?;
        let sender = self.agents.start(*from, volumes, Operation::Send { to: *to, port, ticket }).await?;
        Ok(Ends { sender, receiver })
    }

    async fn advance(&self, phase: Phase, message: String) -> Result<(), Error> {
        self.step(Step::Advance(phase, message)).await
    }

    /// Checks against the latest state that the job can still be placed on the target.
    fn check_target(&self) -> Result<(), Error> {
        let state = self.agents.snapshot();
        let Some(record) = state.jobs.get(&self.key) else { return Ok(()) };
        check_target(&state, record, &self.transfer)
    }

    /// Checks that the source has the job's data, and that the target has enough space and no data that must
    /// be preserved. Returns the size of the source volumes in bytes.
    async fn check_nodes(&self) -> Result<u64, Error> {
        let transfer = &self.transfer;
        let to = self.agents.name(transfer.to);
        let inspect = |node| self.agents.ask::<Vec<Inspection>>(node, &transfer.volumes, Operation::Inspect);
        let (sources, targets) = tokio::try_join!(inspect(transfer.from), inspect(transfer.to))?;
        self.agents.check_unshared(transfer.to, &transfer.volumes).await?;

        let state = self.agents.snapshot();
        let mut needed_by_device = BTreeMap::<u64, u64>::new();
        for ((volume, source), target) in transfer.volumes.iter().zip(&sources).zip(targets) {
            let name = volume.source.name();
            let own_copy = state.volumes.unbound(name, transfer.to).filter(|copy| copy.job == self.key);
            if let Some(copy) = own_copy {
                self.agents.verify_copy(transfer.to, copy).await?;
            }

            if target.has_data && own_copy.is_none() {
                return Err(Error::refused(format!(
                    "{name} on {to} has other data; delete it, or use `--no-copy` if that is the job's data"
                )));
            }
            let has_old_copy = own_copy.is_some_and(|copy| copy.reason != Unbound::Incomplete);
            if target.has_data && !source.has_data && has_old_copy {
                return Err(Error::refused(format!(
                    "{name} is empty, so the old copy on {to} may be the only data; use it with `--no-copy`, or delete it"
                )));
            }

            // The move replaces the data on the target, and so reuses its space.
            let needed = needed_by_device.entry(target.device).or_default();
            *needed += source.bytes.saturating_sub(target.bytes);
            if *needed > target.available {
                let needed = size(*needed);
                let available = size(target.available);
                return Err(Error::refused(format!(
                    "{to} has too little space for {name}: {needed} needed, {available} available"
                )));
            }
        }

        self.agents.verify(&self.key, transfer.from, &transfer.volumes).await?;
        Ok(sources.iter().map(|source| source.bytes).sum())
    }

    /// Lets the target pull the images, and check the users, programs and permissions of the tasks.
    async fn prepare_tasks(&self) -> Result<(), Error> {
        let state = self.agents.snapshot();
        let to = self.transfer.to;
        let Some(version) = state.jobs.get(&self.key).map(|record| record.current()) else { return Ok(()) };

        // The map keeps one slot of each group.
        for (group, index) in BTreeMap::from_iter(self.transfer.slots.clone()) {
            self.agents.prepare_group(&state, version, (&group, index), to).await?;
        }
        Ok(())
    }
}

impl Ends {
    /// Runs a pass, and discards its progress reports.
    async fn pass(&mut self, pass: Pass) -> Result<(), Error> {
        self.sender.input.send(Input::Pass(pass)).await;
        while self.progress().await? != Progress::PassDone {}
        Ok(())
    }

    /// Returns the sender's next report, or the failure of either agent.
    async fn progress(&mut self) -> Result<Progress, Error> {
        let (result, other) = tokio::select! {
            result = self.sender.reply::<Progress>() => (result, &mut self.receiver),
            Err(error) = self.receiver.next() => (Err(error), &mut self.sender),
        };

        // A broken connection is often only the effect of a failure on the other node.
        if result.as_ref().is_err_and(|error| error.kind == Kind::Unavailable)
            && let Ok(Err(cause @ Error { kind: Kind::Refused, .. })) =
                tokio::time::timeout(CAUSE_WAIT, other.next()).await
        {
            return Err(cause);
        }
        result
    }
}

/// Fails if the job has an active transfer, or if the source node is not up. For a move of a job that is not
/// stopped, it also fails during an unfinished deployment.
pub fn check_idle(state: &State, record: &JobRecord, transfer: &Transfer) -> Result<(), Error> {
    if let Some(rejection) = record.reject_if_transferring() {
        return Err(rejection.into());
    }

    let key = &record.key;
    if let Some(node) = state.nodes.get(&transfer.from).filter(|node| node.liveness != Liveness::Up) {
        let message = format!("node {}, which has the volumes of `{key}`, is down", node.identity.name);
        let hint = format!(
            "if it will not return, restore a backup with `minijob volume restore {key} --from FILE`"
        );
        return Err(Error::refused(message).hint(hint));
    }

    if transfer.phase.is_move() && !record.stopped && record.current().deployment.keeps_fallback() {
        let hint = format!("let it finish, or run `minijob revert {key}`");
        return Err(Error::refused(format!("a deployment of `{key}` has not finished")).hint(hint));
    }
    Ok(())
}

/// Returns the paths that the slots only read, such as the configuration of a Compose project, and of which
/// the target has no copy or only a stale one.
async fn missing_paths(driver: &Driver, record: &JobRecord) -> Result<Vec<Volume>, Error> {
    let Driver { agents, transfer, .. } = driver;
    let groups = transfer.slots.iter().filter_map(|(group, _)| record.spec(group));
    let mut paths: Vec<Volume> = groups.flat_map(|spec| spec.volumes.values().cloned()).collect();
    paths.retain(|path| matches!(path.source, VolumeSource::Path(_)) && !path.shared);
    paths.retain(|path| !transfer.volumes.iter().any(|moved| moved.source.overlaps(&path.source)));

    // Of nested paths, only the outermost is copied.
    paths.sort_by_key(|path| std::path::PathBuf::from(path.source.name()));
    paths.dedup_by(|inner, outer| inner.source.overlaps(&outer.source));

    let exists: Vec<bool> = agents.ask(transfer.to, &paths, Operation::Find).await?;
    let state = agents.snapshot();
    let is_stale = |path: &Volume| state.volumes.unbound(path.source.name(), transfer.to).is_some();
    let missing = paths.into_iter().zip(exists).filter(|(path, exists)| !exists || is_stale(path));
    Ok(missing.map(|(path, _)| path).collect())
}
