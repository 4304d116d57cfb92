//! Validates and starts the moves, exports, imports and restores of volumes.

use proto::api::Capability;
use proto::api::jobs::{CancelTransfer, CopyVolume, FinishRestore, GetTransfer, RestoreVolume};
use proto::error::Error;
use proto::ids::{JobKey, NodeId, random_u64};
use proto::model::DataContent;
use proto::view::{TransferPhase, TransferView};
use proto::wire::v1;
use server_core::scheduler::{RestoreRequest, check_unreplicated, plan_restore, plan_transfer};
use server_core::state::volumes::{Phase, Step, Transfer};
use server_core::state::{JobRecord, State};
use tracing::Instrument as _;

use super::{Call, Caller, Handler, logs, resolve};
use crate::api::{Context, views};
use crate::sessions::ExecChannels;
use crate::volumes::{Agents, Driver, check_idle};

/// Returns once the move has begun. If the same move is in progress or already done, the request changes nothing.
///
/// # Errors
/// `conflict` if the target has an old copy and `replace` is not set, and `refused` for any other obstacle.
impl Handler for CopyVolume {
    async fn handle(self, call: Call<'_>) -> Result<TransferView, Error> {
        let state = call.cluster.snapshot();
        let record = find_job(&state, call.caller, &self.namespace, &self.target)?;
        let mut transfer = plan(&state, record, &self.target, Phase::Checking)?;
        let to = optional_node(&state, &self.node)?;

        let is_same = |active: &&Transfer| {
            active.phase.is_move() && active.slots == transfer.slots && to.is_none_or(|to| to == active.to)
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

        let mut driver = driver(call, record, transfer)?;
        driver.plan_move(record, to, self.replace).await?;
        audit(&driver, call, "volume move").await?;

        let view = views::transfer(&state, &driver.key, &driver.transfer);
        driver.start_move().await?;
        Ok(view)
    }
}

/// Returns once the restore has begun. If the same restore is in progress, the request changes nothing.
///
/// # Errors
/// Those of [`plan_restore`], or `refused` if another node is chosen and has unknown data in the volumes.
impl Handler for RestoreVolume {
    async fn handle(self, call: Call<'_>) -> Result<TransferView, Error> {
        let state = call.cluster.snapshot();
        let record = find_job(&state, call.caller, &self.namespace, &self.target)?;
        let Self { target, parameters, old_copy, allow_empty, .. } = self;

        // A retry of the request must not restore a second time, so the ID is that of the request, folded to 64 bits.
        let id = (call.request.0 ^ (call.request.0 >> 64)) as u64;
        if record.latest_transfer().is_some_and(|latest| latest.id == id) {
            return latest(&state, &record.key);
        }

        let node = optional_node(&state, &self.node)?;
        let job = self.job.map(|name| JobKey::new(&record.key.namespace, name));
        if let Some(job) = &job {
            call.caller.require_job(Capability::Submit, job)?;
        }

        let request = RestoreRequest { id, target, node, job, parameters, old_copy, allow_empty };
        let transfer = plan_restore(&state, record, &request, call.cluster.now())?;
        // The plan is the restore that is already in progress.
        if transfer.id != id {
            return latest(&state, &record.key);
        }

        let mut driver = driver(call, record, transfer)?;
        examine_restored_volumes(&mut driver, &request.target).await?;
        if self.dry_run {
            let view = views::transfer(&state, &record.key, &driver.transfer);
            return Ok(TransferView { phase: TransferPhase::Planned, ..view });
        }
        audit(&driver, call, "volume restore").await?;
        commit(&driver, Step::Begin(driver.transfer.clone())).await
    }
}

/// Refuses to replace data that minijob does not know, and leaves sockets and single files out of the restore.
async fn examine_restored_volumes(driver: &mut Driver, target: &str) -> Result<(), Error> {
    let Driver { agents, key, transfer } = driver;
    let Some(restore) = &mut transfer.restore else { return Ok(()) };
    let state = agents.snapshot();
    let node = agents.name(transfer.to);

    let mut directories = Vec::new();
    for (volume, found) in agents.examine(transfer.to, &restore.volumes).await? {
        let name = volume.source.name();
        let is_own = state.volumes.unbound(name, transfer.to).is_some_and(|copy| copy.job == *key);
        if found.content == DataContent::Files && transfer.from != transfer.to && !is_own {
            let hint =
                format!("delete that data, or use it with `minijob volume move {target} {node} --no-copy`");
            return Err(Error::refused(format!("{name} on {node} is not empty")).hint(hint));
        }
        if found.content != DataContent::NotDirectory {
            directories.push(volume.clone());
        }
    }

    if directories.is_empty() {
        return Err(Error::refused(format!(
            "`{target}` has no directory on {node} that a restore could fill"
        )));
    }

    // The agent itself knows the users on its own node.
    let to = transfer.to;
    agents.check_unshared_with(to, &directories, move |other| other != to).await?;
    restore.volumes = directories;
    Ok(())
}

/// # Errors
/// `refused` if a volume is empty or in use, or if its last writer has not succeeded.
impl Handler for FinishRestore {
    async fn handle(self, call: Call<'_>) -> Result<TransferView, Error> {
        let driver =
            active_driver(call, &self.namespace, &self.target, "manual restore", Transfer::awaits_user)?;
        audit(&driver, call, "volume restore --finish").await?;
        let was_allowed = driver.transfer.restore.as_ref().is_some_and(|restore| restore.allow_empty);
        driver.finish_restore(self.allow_empty || was_allowed).instrument(driver.span()).await?;
        latest(&call.cluster.snapshot(), &driver.key)
    }
}

/// Returns at once. A restore then goes on until it has put the previous data back.
impl Handler for CancelTransfer {
    async fn handle(self, call: Call<'_>) -> Result<TransferView, Error> {
        let driver = active_driver(call, &self.namespace, &self.target, "move, export or restore", |_| true)?;
        let state = call.cluster.snapshot();
        if driver.transfer.phase == Phase::Reverting && state.nodes.is_up(driver.transfer.to) {
            return latest(&state, &driver.key);
        }

        audit(&driver, call, "volume cancel").await?;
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
    let name = if options.volume.is_empty() { None } else { Some(options.volume.as_str()) };
    let found = state.find_volume(record, target, name)?;
    if options.import {
        check_unreplicated(record, std::slice::from_ref(&found))?;
    }

    let phase = if options.import { Phase::Restoring } else { Phase::Exporting };
    let verb = if options.import { "import" } else { "export" };
    let planned = plan_transfer(&state, record, std::slice::from_ref(&found), (random_u64(), phase))?;

    // An import joins a manual restore of the same slots.
    let can_join =
        |active: &&Transfer| options.import && active.awaits_user() && active.slots == planned.slots;
    let restore = record.active_transfer().filter(can_join);
    let transfer = match restore {
        Some(restore) => restore.clone(),
        None => {
            check_idle(&state, record, &planned)?;
            Transfer { message: format!("{verb}ing {}", found.volume.source.name()), ..planned }
        }
    };

    let driver = driver(call, record, transfer)?;
    let target =
        format!("{}: {} on {}", record.key, found.volume.source.name(), driver.agents.name(found.node));
    cluster.audit(caller, &format!("volume {verb}"), target).await?;
    Ok(driver.start_archive(found.volume, options, restore.is_some()))
}

/// Fails unless this server is the leader, to which the agents are connected.
pub(super) fn agents(context: &Context, caller: &Caller, namespace: &str) -> Result<Agents, Error> {
    logs::require_leader(&context.cluster, "operations on volumes")?;
    Ok(Agents::new(context.cluster.clone(), context.hub.clone(), caller.requester(), namespace.to_owned()))
}

fn driver(call: Call<'_>, record: &JobRecord, transfer: Transfer) -> Result<Driver, Error> {
    let agents = agents(call.context, call.caller, &record.key.namespace)?;
    Ok(Driver::new(agents, (*record.key).clone(), transfer))
}

/// Resolves a node's name or ID. An empty string selects no node.
fn optional_node(state: &State, node: &str) -> Result<Option<NodeId>, Error> {
    if node.is_empty() {
        return Ok(None);
    }
    Ok(Some(resolve::node(state, node)?.identity.id))
}

/// Returns the job of `target`, which may also name one of its groups or slots.
pub(super) fn find_job<'s>(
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
fn active_driver(
    call: Call<'_>,
    namespace: &str,
    target: &str,
    noun: &str,
    is_selected: fn(&Transfer) -> bool,
) -> Result<Driver, Error> {
    let state = call.cluster.snapshot();
    let record = find_job(&state, call.caller, namespace, target)?;
    let none = || Error::refused(format!("no {noun} of the volumes of `{}` is in progress", record.key));
    let transfer = record.active_transfer().filter(|transfer| is_selected(transfer)).ok_or_else(none)?;
    driver(call, record, transfer.clone())
}

async fn audit(driver: &Driver, call: Call<'_>, action: &str) -> Result<(), Error> {
    let Driver { agents, key, transfer } = driver;
    let target = format!("{key} from {} to {}", agents.name(transfer.from), agents.name(transfer.to));
    call.cluster.audit(call.caller, action, target).await
}

async fn commit(driver: &Driver, step: Step) -> Result<TransferView, Error> {
    driver.step(step).instrument(driver.span()).await?;
    latest(&driver.agents.snapshot(), &driver.key)
}

fn latest(state: &State, key: &JobKey) -> Result<TransferView, Error> {
    let transfer = state.jobs.get(key).and_then(|record| record.latest_transfer());
    transfer
        .map(|transfer| views::transfer(state, key, transfer))
        .ok_or_else(|| Error::not_found(format!("the volumes of `{key}` have never been moved or restored")))
}
