//! Starts a move or a restore of a job's volumes, and follows it until the job runs again.

use std::time::Duration;

use proto::api::jobs::{CancelTransfer, CopyVolume, FinishRestore, GetTransfer, ListVolumes, RestoreVolume};
use proto::error::{Error, Kind};
use proto::ids::{JobKey, NodeId};
use proto::model::Health;
use proto::view::{TransferView, WriteResult};

use crate::api_client::{self, Servers, read, with_servers};
use crate::commands::exec::is_confirmed;
use crate::commands::run::{FollowArgs, Submitted};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Progress};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) fn move_to(
    global: &Global,
    (target, node): (&str, &str),
    replace: bool,
    follow: &FollowArgs,
) -> Result<Exit, Failure> {
    let JobKey { namespace, name: target } = global.key(target);
    let request = CopyVolume { namespace, target, node: node.to_owned(), replace };
    with_servers(global, async |servers| copy(&servers, global, request, follow).await)
}

/// Moves all volumes away from a node, one job after another. The servers choose the targets.
pub(in crate::commands) async fn evacuate(
    servers: &Servers,
    global: &Global,
    node: NodeId,
    replace: bool,
) -> Result<Exit, Failure> {
    loop {
        let mut volumes =
            servers.send(&ListVolumes { namespace: String::new(), sizes: false }).await?.items.into_iter();
        let Some(next) = volumes.find(|it| it.node == node && it.is_bound() && !it.volumes.is_empty()) else {
            return Ok(Exit::SUCCESS);
        };
        let request =
            CopyVolume { namespace: next.namespace, target: next.name, node: String::new(), replace };
        let exit = copy(servers, global, request, &FollowArgs::default()).await?;
        if exit != Exit::SUCCESS {
            return Ok(exit);
        }
    }
}

async fn copy(
    servers: &Servers,
    global: &Global,
    request: CopyVolume,
    follow: &FollowArgs,
) -> Result<Exit, Failure> {
    let name = JobKey::new(&request.namespace, &request.target);
    let mut view = match servers.send(&request).await {
        Err(error) if error.kind == Kind::Conflict && is_confirmed(&error.message) => {
            servers.send(&CopyVolume { replace: true, ..request }).await?
        }
        started => started?,
    };
    let (id, mut progress, mut printed) = (view.id.clone(), Progress::new(global), String::new());
    let query = GetTransfer { namespace: name.namespace.clone(), target: name.name.clone() };
    while view.phase != "done" && !follow.detach {
        if view.phase == "failed" {
            let hint = "fix the cause, and repeat the command";
            return Err(Error::refused(view.message).hint(hint).into());
        }
        if view.message != printed {
            progress.text(&format!("{name}: {}", view.message));
            printed = view.message;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        view = servers.send(&query).await.map_err(|error| match error.kind {
            Kind::Unavailable => error.hint("the move may go on; repeat the command to follow it"),
            _ => error,
        })?;
        if view.id != id {
            let message = "the move has ended, and another operation on the volumes has begun";
            return Err(Error::conflict(message).hint("run `minijob volume list`").into());
        }
    }
    follow_start(servers, global, (&name, &view), follow).await
}

pub(super) fn restore(global: &Global, text: &str, node: &str) -> Result<Exit, Failure> {
    let key = global.key(text);
    let JobKey { namespace, name: target } = key.clone();
    let view = api_client::send(global, &RestoreVolume { namespace, target, node: node.to_owned() })?;
    let summary = format!(
        "{key}: waits for {} on {node}; run a restore job or `minijob volume import {key}`, and then `minijob volume restore {key} --finish`",
        view.volumes.join(", ")
    );
    Out::new(global).report(&view, &summary)
}

pub(super) fn finish(
    global: &Global,
    target: &str,
    allow_empty: bool,
    follow: &FollowArgs,
) -> Result<Exit, Failure> {
    let name = global.key(target);
    let request = FinishRestore { namespace: name.namespace.clone(), target: name.name.clone(), allow_empty };
    with_servers(global, async |servers| {
        follow_start(&servers, global, (&name, &servers.send(&request).await?), follow).await
    })
}

pub(super) fn cancel(global: &Global, job: &str) -> Result<Exit, Failure> {
    let JobKey { namespace, name: target } = global.key(job);
    let view = api_client::send(global, &CancelTransfer { namespace, target })?;
    Out::new(global).report(&view, &format!("{job}: {}", view.message))
}

/// Prints the result of a transfer, and waits until the job is healthy unless it is stopped.
async fn follow_start(
    servers: &Servers,
    global: &Global,
    (name, view): (&JobKey, &TransferView),
    follow: &FollowArgs,
) -> Result<Exit, Failure> {
    let key = JobKey::new(&name.namespace, name.name.split('.').next().unwrap_or_default());
    let status = read::job_status(servers, &key.namespace, &key.name, None).await?.view;
    let summary = format!("{name}: {}", view.message);
    if follow.detach || status.summary.health == Health::Stopped {
        return Out::new(global).report(view, &summary);
    }
    let written = WriteResult {
        changed: true,
        version: status.summary.version,
        revision: status.revision,
        ..WriteResult::default()
    };
    follow.follow_write(servers, Submitted::new(key, written), &summary, global).await
}
