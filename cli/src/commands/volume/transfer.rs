//! Starts or cancels a move of a job's volumes, and follows a move or a restore until the job runs again.

use std::time::Duration;

use proto::api::jobs::{CancelTransfer, CopyVolume, GetTransfer};
use proto::error::{Error, Kind};
use proto::ids::JobKey;
use proto::model::Health;
use proto::view::{TransferPhase, TransferView, WriteResult};

use crate::api_client::{Servers, read, with_servers};
use crate::commands::prompt::ask_to_continue;
use crate::commands::run::{FollowArgs, Submitted};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Progress};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Starts a move and follows it. Asks before replacing an old copy on the node, unless `replace` is set.
pub(super) fn move_to(
    global: &Global,
    target: &str,
    node: &str,
    replace: bool,
    follow: &FollowArgs,
) -> Result<Exit, Failure> {
    let name = global.key(target);
    let JobKey { namespace, name: target } = name.clone();
    let request = CopyVolume { namespace, target, node: node.to_owned(), replace };

    with_servers(global, async |servers| {
        let view = match servers.send(&request).await {
            Err(error) if error.kind == Kind::Conflict && ask_to_continue(&error.message) => {
                servers.send(&CopyVolume { replace: true, ..request }).await?
            }
            started => started?,
        };
        follow_to_end(&servers, global, &name, view, follow).await
    })
}

/// Cancels the job's transfer, and waits for its end. A canceled transfer ends in the phase `Failed`.
pub(super) fn cancel(global: &Global, job: &str) -> Result<Exit, Failure> {
    let name = global.key(job);
    let JobKey { namespace, name: target } = name.clone();
    with_servers(global, async |servers| {
        let view = servers.send(&CancelTransfer { namespace, target }).await?;
        let view = wait_for_phase(&servers, global, &name, view, TransferPhase::Failed).await?;
        Out::new(global).report(&view, &format!("{job}: {}", view.message))
    })
}

/// Prints the progress of a transfer until it has reached `phase` or is done.
pub(super) async fn wait_for_phase(
    servers: &Servers,
    global: &Global,
    name: &JobKey,
    mut view: TransferView,
    phase: TransferPhase,
) -> Result<TransferView, Error> {
    let query = GetTransfer { namespace: name.namespace.clone(), target: name.name.clone() };
    let mut progress = Progress::new(global);
    let mut printed = String::new();

    while view.phase != phase && view.phase != TransferPhase::Done {
        if view.phase == TransferPhase::Failed {
            return Err(Error::refused(view.message).hint("fix the cause, and repeat the command"));
        }
        if view.message != printed {
            progress.text(&format!("{name}: {}", view.message));
            printed.clone_from(&view.message);
        }

        tokio::time::sleep(POLL_INTERVAL).await;
        let next = servers.send(&query).await.map_err(|error| match error.kind {
            Kind::Unavailable => error.hint("the operation may go on; repeat the command to follow it"),
            _ => error,
        })?;
        if next.id != view.id {
            let message = "the operation has ended, and another one on the same volumes has begun";
            return Err(Error::conflict(message).hint("run `minijob volume list`"));
        }
        view = next;
    }
    Ok(view)
}

/// Follows a transfer, and then the start of its job.
pub(super) async fn follow_to_end(
    servers: &Servers,
    global: &Global,
    name: &JobKey,
    mut view: TransferView,
    follow: &FollowArgs,
) -> Result<Exit, Failure> {
    if !follow.detach {
        view = tokio::select! {
            done = wait_for_phase(servers, global, name, view, TransferPhase::Done) => done?,
            _ = tokio::signal::ctrl_c() => {
                let text = "detached; the cluster continues by itself. Check it with `minijob volume list`";
                Progress::new(global).text(&format!("{name}: {text}"));
                return Ok(Exit::INTERRUPTED);
            }
        };
    }
    follow_start(servers, global, name, &view, &view.message, follow).await
}

/// Prints the result of a command, and waits until the job is healthy. Does not wait for a stopped job, or
/// with `--detach`.
pub(super) async fn follow_start(
    servers: &Servers,
    global: &Global,
    name: &JobKey,
    result: &impl serde::Serialize,
    message: &str,
    follow: &FollowArgs,
) -> Result<Exit, Failure> {
    let key = JobKey::new(&name.namespace, name.name.split('.').next().unwrap_or_default());
    let status = read::job_status(servers, &key.namespace, &key.name, None).await?.view;
    let summary = format!("{name}: {message}");
    if follow.detach || status.summary.health == Health::Stopped {
        return Out::new(global).report(result, &summary);
    }

    let written = WriteResult {
        changed: true,
        version: status.summary.version,
        revision: status.revision,
        ..WriteResult::default()
    };
    follow.follow_write(servers, Submitted::new(key, written), &summary, global).await
}
