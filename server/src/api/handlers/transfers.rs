//! Validates and starts the moves, exports, imports and restores of volumes.

use proto::api::Capability;
use proto::api::jobs::{CancelTransfer, CopyVolume, FinishRestore, GetTransfer, RestoreVolume};
use proto::error::Error;
use proto::ids::{JobKey, random_u64};
use proto::model::{Liveness, Volume, VolumeSource, is_anonymous_volume_name};
use proto::view::TransferView;
use proto::volumes::{Inspection, Operation};
use proto::wire::v1;
use server_core::scheduler::{check_target, choose_target, plan_transfer};
use server_core::state::volumes::{Phase, Step, Transfer, Unbound};
use server_core::state::{JobRecord, State};

use super::{Call, Caller, Handler, logs, resolve};
use crate::api::{Context, views};
use crate::sessions::ExecChannels;
use crate::volumes::{Agents, Driver};

/// Returns once the move has begun. If the same move is in progress or already done, the request changes nothing.
///
/// # Errors
/// `conflict` if the target has an old copy and `replace` is not set, and `refused` for any other obstacle.
impl Handler for CopyVolume {
    async fn handle(self, call: Call<'_>) -> Result<TransferView, Error> {
        let state = call.cluster.snapshot();
        let record = find_job(&state, call.caller, &self.namespace, &self.target)?;
        let mut transfer = plan(&state, record, &self.target, Phase::Checking)?;
        let to = (!self.node.is_empty()).then(|| resolve::node(&state, &self.node)).transpose()?;
        let to = to.map(|node| node.identity.id);
        let is_same = |it: &&Transfer| {
            it.phase.is_move() && it.slots == transfer.slots && to.is_none_or(|to| to == it.to)
        };
        if let Some(active) = record.active_transfer().filter(is_same) {
            return Ok(views::transfer(&state, &record.key, active));
        }
        check_idle(&state, record, &transfer)?;
        if to == Some(transfer.from) {
            transfer.phase = Phase::Done;
            transfer.message = format!("the volumes are already on {}", self.node);
            return Ok(views::transfer(&state, &record.key, &transfer));
        }
        transfer.to = to.map_or_else(|| choose_target(&state, record, &transfer), Ok)?;
        check_target(&state, record, &transfer)?;
        let mut driver = driver(call, record, transfer)?;
        let missing = missing_paths(&driver, record).await?;
        driver.transfer.volumes.extend(missing);
        let [from, to] = [driver.transfer.from, driver.transfer.to].map(|node| driver.agents.name(node));
        for name in driver.transfer.volumes.iter().map(|it| it.source.name()).filter(|_| !self.replace) {
            let copy = state.volumes.unbound(name, driver.transfer.to);
            if copy.is_some_and(|it| it.job == driver.key && it.reason != Unbound::Incomplete) {
                let message = format!("{to} has an old copy of {name}, which the move would replace");
                return Err(Error::conflict(message).hint("pass `--yes` to confirm"));
            }
        }
        driver.transfer.message = format!("moving the volumes from {from} to {to}");
        audit(&driver, call.caller, "volume move").await?;
        let view = views::transfer(&state, &driver.key, &driver.transfer);
        driver.start_move().await.map(|()| view)
    }
}

/// # Errors
/// `refused` if the volumes are in use, or if another node is chosen and has data in them.
impl Handler for RestoreVolume {
    async fn handle(self, call: Call<'_>) -> Result<TransferView, Error> {
        let state = call.cluster.snapshot();
        let record = find_job(&state, call.caller, &self.namespace, &self.target)?;
        let to = resolve::node(&state, &self.node)?.identity.id;
        let message = format!("restoring the volumes on {}", self.node);
        let transfer = Transfer { to, message, ..plan(&state, record, &self.target, Phase::Restoring)? };
        let is_same = |it: &&Transfer| it.phase.is_restore() && it.to == to && it.slots == transfer.slots;
        if let Some(active) = record.active_transfer().filter(is_same) {
            return Ok(views::transfer(&state, &record.key, active));
        }
        check_target(&state, record, &transfer)?;
        let driver = driver(call, record, transfer)?;
        for (volume, found) in inspect(&driver).await?.into_iter().filter(|_| to != driver.transfer.from) {
            let (name, node) = (volume.source.name(), &self.node);
            if found.has_data {
                let hint = format!(
                    "delete that data, or use it with `minijob volume move {} {node} --no-copy`",
                    self.target
                );
                return Err(Error::refused(format!("{name} on {node} is not empty")).hint(hint));
            }
            let is_declared =
                record.current().job.groups.values().any(|spec| spec.volumes.values().any(|it| it == volume));
            if !is_declared && !is_anonymous_volume_name(name) {
                let message =
                    format!("only the previous node knows where the adopted volume {name} is mounted");
                return Err(Error::refused(message)
                    .hint("add a Docker volume with that name and its mount to the job"));
            }
        }
        audit(&driver, call.caller, "volume restore").await?;
        driver.agents.run(to, &driver.transfer.volumes, Operation::Create).await?;
        commit(&driver, Step::Begin(driver.transfer.clone())).await
    }
}

/// # Errors
/// `refused` if a volume is empty or in use, or if its last writer has not succeeded.
impl Handler for FinishRestore {
    async fn handle(self, call: Call<'_>) -> Result<TransferView, Error> {
        let driver = active(call, (&self.namespace, &self.target), "restore", Phase::is_restore)?;
        let found = inspect(&driver).await?;
        if let Some((empty, _)) = found.iter().find(|(_, it)| !it.has_data && !self.allow_empty) {
            let hint = "fill it with a restore job or `minijob volume import`, or pass `--allow-empty`";
            return Err(Error::refused(format!("{} is still empty", empty.source.name())).hint(hint));
        }
        audit(&driver, call.caller, "volume restore --finish").await?;
        commit(&driver, Step::Finish).await
    }
}

impl Handler for CancelTransfer {
    async fn handle(self, call: Call<'_>) -> Result<TransferView, Error> {
        let driver = active(call, (&self.namespace, &self.target), "move, export or restore", |_| true)?;
        audit(&driver, call.caller, "volume cancel").await?;
        commit(&driver, Step::Fail("a user canceled it".to_owned())).await
    }
}

impl Handler for GetTransfer {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<TransferView, Error> {
        let state = cluster.snapshot();
        latest(&state, &find_job(&state, caller, &self.namespace, &self.target)?.key)
    }
}

/// Starts an export or an import. The output reports most failures, as that of a command does.
///
/// # Errors
/// `forbidden`, `not_leader`, the errors of [`State::find_volume`], or `refused` if the volume is not available.
pub async fn archive(
    call @ Call { cluster, caller, .. }: Call<'_>,
    namespace: &str,
    target: &str,
    options: v1::ArchiveOptions,
) -> Result<ExecChannels, Error> {
    caller.require(Capability::Exec)?;
    let state = cluster.snapshot();
    let record = find_job(&state, caller, namespace, target)?;
    let found =
        state.find_volume(record, target, Some(options.volume.as_str()).filter(|it| !it.is_empty()))?;
    let (phase, verb) =
        if options.import { (Phase::Restoring, "import") } else { (Phase::Exporting, "export") };
    let planned = plan_transfer(&state, record, std::slice::from_ref(&found), (random_u64(), phase))?;
    let is_same = |it: &&Transfer| it.phase.is_restore() && it.slots == planned.slots && options.import;
    let restore = record.active_transfer().filter(is_same);
    if restore.is_none() {
        check_idle(&state, record, &planned)?;
    }
    let message = format!("{verb}ing {}", found.volume.source.name());
    let driver = driver(call, record, restore.cloned().unwrap_or(Transfer { message, ..planned }))?;
    let target =
        format!("{}: {} on {}", record.key, found.volume.source.name(), driver.agents.name(found.node));
    cluster.audit(caller, &format!("volume {verb}"), target).await?;
    Ok(driver.start_archive(found.volume, options, restore.is_some()))
}

pub(super) fn agents(context: &Context, caller: &Caller, namespace: &str) -> Result<Agents, Error> {
    logs::require_leader(&context.cluster, "operations on volumes")?;
    let (cluster, hub) = (context.cluster.clone(), context.hub.clone());
    Ok(Agents { cluster, hub, requester: caller.requester(), namespace: namespace.to_owned() })
}

fn driver(call: Call<'_>, record: &JobRecord, transfer: Transfer) -> Result<Driver, Error> {
    let agents = agents(call.context, call.caller, &record.key.namespace)?;
    Ok(Driver { agents, key: (*record.key).clone(), transfer })
}

fn find_job<'s>(
    state: &'s State,
    caller: &Caller,
    namespace: &str,
    target: &str,
) -> Result<&'s JobRecord, Error> {
    let key = caller.job_key(namespace, target.split('.').next().unwrap_or(target))?;
    resolve::job(state, caller, &key).map(AsRef::as_ref)
}

fn plan(state: &State, record: &JobRecord, target: &str, phase: Phase) -> Result<Transfer, Error> {
    plan_transfer(state, record, &state.volumes_of(record, target)?, (random_u64(), phase))
}

/// Returns the driver of the job's transfer, if that is in progress and in a selected phase.
fn active(
    call: Call<'_>,
    (namespace, target): (&str, &str),
    noun: &str,
    is_selected: fn(Phase) -> bool,
) -> Result<Driver, Error> {
    let state = call.cluster.snapshot();
    let record = find_job(&state, call.caller, namespace, target)?;
    let none = || Error::refused(format!("no {noun} of the volumes of `{}` is in progress", record.key));
    let transfer = record.active_transfer().filter(|it| is_selected(it.phase)).ok_or_else(none)?;
    driver(call, record, transfer.clone())
}

/// Fails unless the job's data is reachable, and nothing else is changing the job.
fn check_idle(state: &State, record: &JobRecord, transfer: &Transfer) -> Result<(), Error> {
    record.reject_if_transferring().map_or(Ok(()), Err)?;
    let key = &record.key;
    if let Some(node) = state.nodes.get(&transfer.from).filter(|node| node.liveness != Liveness::Up) {
        let message = format!("node {}, which has the volumes of `{key}`, is down", node.identity.name);
        let hint =
            format!("if it will not return, run `minijob volume restore {key} NODE` and restore a backup");
        return Err(Error::refused(message).hint(hint));
    }
    if transfer.phase.is_move() && !record.stopped && record.current().deployment.keeps_fallback() {
        let hint = format!("let it finish, or run `minijob revert {key}`");
        return Err(Error::refused(format!("a deployment of `{key}` has not finished")).hint(hint));
    }
    Ok(())
}

/// Returns the paths that the slots only read and that the target lacks, such as the configuration of a Compose project.
async fn missing_paths(driver: &Driver, record: &JobRecord) -> Result<Vec<Volume>, Error> {
    let Driver { agents, transfer, .. } = driver;
    let groups = transfer.slots.iter().filter_map(|(group, _)| record.spec(group));
    let mut paths: Vec<Volume> = groups.flat_map(|spec| spec.volumes.values().cloned()).collect();
    paths.retain(|it| matches!(it.source, VolumeSource::Path(_)) && !it.shared);
    paths.retain(|it| !transfer.volumes.iter().any(|moved| moved.source.overlaps(&it.source)));
    paths.sort_by_key(|it| std::path::PathBuf::from(it.source.name()));
    paths.dedup_by(|inner, outer| inner.source.overlaps(&outer.source));
    let exists: Vec<bool> = agents.ask(transfer.to, &paths, Operation::Find).await?;
    let state = agents.cluster.snapshot();
    let is_stale = |path: &Volume| state.volumes.unbound(path.source.name(), transfer.to).is_some();
    let missing = paths.into_iter().zip(exists).filter(|(path, exists)| !exists || is_stale(path));
    Ok(missing.map(|(path, _)| path).collect())
}

async fn inspect(Driver { agents, transfer, .. }: &Driver) -> Result<Vec<(&Volume, Inspection)>, Error> {
    let found: Vec<Inspection> = agents.ask(transfer.to, &transfer.volumes, Operation::Inspect).await?;
    Ok(transfer.volumes.iter().zip(found).collect())
}

async fn audit(driver: &Driver, caller: &Caller, action: &str) -> Result<(), Error> {
    let Driver { agents, key, transfer } = driver;
    let target = format!("{key} from {} to {}", agents.name(transfer.from), agents.name(transfer.to));
    agents.cluster.audit(caller, action, target).await
}

async fn commit(driver: &Driver, step: Step) -> Result<TransferView, Error> {
    driver.step(step).await?;
    latest(&driver.agents.cluster.snapshot(), &driver.key)
}

fn latest(state: &State, key: &JobKey) -> Result<TransferView, Error> {
    let transfer = state.jobs.get(key).and_then(|record| record.latest_transfer());
    transfer
        .map(|it| views::transfer(state, key, it))
        .ok_or_else(|| Error::not_found(format!("the volumes of `{key}` have never been moved or restored")))
}
