//! `minijob volume`: lists, moves, archives, restores and deletes node-local volumes.

mod restore;
mod transfer;

use std::io::IsTerminal as _;

use proto::api::jobs::{AcceptVolume, ListVolumes, MoveVolume, ReleaseVolume, RemoveVolume};
use proto::error::{Error, Kind};
use proto::ids::JobKey;
use proto::view::VolumeState;
use proto::wire::v1::{ArchiveOptions, ExecStart};

use super::prompt::ask_to_continue;
use super::run::FollowArgs;
use super::{exec, write_result};
use crate::api_client;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Stderr, Table, Tone, cells};

const EXAMPLES: &str = "\
Examples:
  minijob volume list                           List local volumes with their nodes and sizes
  minijob volume move db n2                     Copy the data of db to n2, and run db there
  minijob volume export db > db.tar             Save a volume as a tar file
  minijob volume restore db --from restore.yml  Restore a backup
  minijob volume accept db                      Start on data that you have replaced
  minijob volume rm shop_data --node n1         Delete an old copy";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    pub command: VolumeCommand,
}

#[derive(Debug, clap::Subcommand)]
pub enum VolumeCommand {
    /// List node-local volumes and their allocations
    List,
    /// Let waiting allocations start elsewhere without their data
    Release {
        /// Jobs or allocations (web.0 or shop.api.0)
        #[arg(value_name = "JOB or ALLOC", required = true)]
        targets: Vec<String>,
    },
    /// Copy the volumes of a job to another node, and run the job there
    Move {
        /// Job or allocation (web.0 or shop.api.0)
        #[arg(value_name = "JOB or ALLOC")]
        target: String,
        /// Node to move to
        node: String,
        /// Only bind the stopped or waiting job to the node, which already has the data
        #[arg(long, conflicts_with_all = ["yes", "detach", "timeout"])]
        no_copy: bool,
        /// Replace an old copy on the node without asking
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        follow: FollowArgs,
    },
    /// Write a volume to standard output as a tar file
    Export {
        #[command(flatten)]
        volume: OneVolume,
        /// Stop the job during the export, so that the copy is consistent
        #[arg(long)]
        stop: bool,
    },
    /// Fill a volume that is not in use with the tar file on standard input
    Import {
        #[command(flatten)]
        volume: OneVolume,
        /// Replace the data of a volume that is not empty
        #[arg(long)]
        replace: bool,
    },
    /// Replace the data of a job with a backup
    Restore(restore::Args),
    /// Let a job start on a volume that was replaced, emptied or deleted
    Accept {
        /// Job or allocation (web.0 or shop.api.0)
        #[arg(value_name = "JOB or ALLOC")]
        target: String,
        #[command(flatten)]
        follow: FollowArgs,
    },
    /// Cancel a move, an export or a restore, and return the job to its previous data
    Cancel {
        /// Job name
        job: String,
    },
    /// Delete a Docker volume or an old copy with its data, unless it is in use
    Rm {
        /// Name or path of the volume
        name: String,
        /// Node that has the volume, if `volume list` does not show exactly one
        #[arg(long)]
        node: Option<String>,
        /// Delete the last copy of the data without asking
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct OneVolume {
    /// Job or allocation (web.0 or shop.api.0)
    #[arg(value_name = "JOB or ALLOC")]
    target: String,
    /// Name of the volume in the job file or in `volume list` [default: the only volume]
    volume: Option<String>,
}

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    match &args.command {
        VolumeCommand::List => list(global),
        VolumeCommand::Rm { name, node, yes } => remove(global, name, node.as_deref(), *yes),
        VolumeCommand::Release { targets } => release(global, targets),
        VolumeCommand::Move { target, node, no_copy: true, .. } => rebind(global, target, Some(node)),
        VolumeCommand::Move { target, node, yes, follow, .. } => {
            transfer::move_to(global, target, node, *yes, follow)
        }
        VolumeCommand::Export { volume, stop } => {
            archive(global, volume, ArchiveOptions { stop: *stop, ..Default::default() })
        }
        VolumeCommand::Import { volume, replace } => {
            archive(global, volume, ArchiveOptions { import: true, replace: *replace, ..Default::default() })
        }
        VolumeCommand::Restore(args) => restore::main(args, global),
        VolumeCommand::Accept { target, follow } => accept(global, target, follow),
        VolumeCommand::Cancel { job } => transfer::cancel(global, job),
    }
}

/// Runs an export or an import on the standard streams.
fn archive(global: &Global, selected: &OneVolume, options: ArchiveOptions) -> Result<Exit, Failure> {
    let is_import = options.import;
    let is_terminal =
        if is_import { std::io::stdin().is_terminal() } else { std::io::stdout().is_terminal() };
    if is_terminal {
        let redirection = if is_import { '<' } else { '>' };
        let error = Error::invalid("a tar file cannot be read from or written to a terminal");
        return Err(error.hint(format!("add `{redirection} data.tar`")).into());
    }

    let (namespace, name) = global.qualify(&selected.target);
    let archive = Some(ArchiveOptions { volume: selected.volume.clone().unwrap_or_default(), ..options });
    let start = ExecStart { namespace: namespace.into(), alloc: name.into(), archive, ..Default::default() };
    exec::pipe(global, start, is_import)
}

/// Releases the targets in their order, and stops at the first error.
fn release(global: &Global, targets: &[String]) -> Result<Exit, Failure> {
    for target in targets {
        rebind(global, target, None)?;
    }
    Ok(Exit::SUCCESS)
}

/// Binds the slots to `node` without copying their data. Without a node, it releases their bindings.
fn rebind(global: &Global, target: &str, node: Option<&str>) -> Result<Exit, Failure> {
    let JobKey { namespace, name } = global.key(target);
    let job = JobKey::new(&namespace, name.split('.').next().unwrap_or(&name));
    let result = match node {
        None => api_client::send(global, &ReleaseVolume { target: name, namespace })?,
        Some(node) => api_client::send(global, &MoveVolume { target: name, namespace, node: node.into() })?,
    };

    let summary = match node {
        _ if !result.changed => {
            format!("{target}: nothing changed, no allocation is waiting for a volume on another node")
        }
        None => format!(
            "{target}: volumes released; it can start on any node, and has its previous data only on the same one"
        ),
        Some(node) => format!("{target}: volumes are now bound to {node}; it will start there"),
    };

    for warning in &result.warnings {
        Stderr::new(global).notice(&format!("warning: {warning}"));
    }
    write_result::show(&mut Out::new(global), &result, &job, &summary)
}

fn list(global: &Global) -> Result<Exit, Failure> {
    let namespace = global.namespace().unwrap_or_default().to_owned();
    api_client::fetch(global, &ListVolumes { namespace, sizes: true })?.print(global, |out, volumes| {
        if volumes.items.is_empty() {
            return out.line("no node-local volumes");
        }

        let mut table = Table::new(out, &["ALLOC", "NODE", "STATE", "SIZE", "VOLUME"]);
        for volume in &volumes.items {
            let job = JobKey::new(&volume.namespace, &volume.name);
            let is_incomplete = matches!(
                volume.state,
                VolumeState::Pending
                    | VolumeState::Missing
                    | VolumeState::Restoring
                    | VolumeState::IncompleteCopy
            );
            let tone = if is_incomplete { Tone::Warn } else { Tone::Plain };

            let mut names: Vec<&str> = volume.volumes.iter().map(String::as_str).collect();
            if names.is_empty() {
                // A binding without volumes still gets a row.
                names.push("");
            }
            for name in names {
                let size = volume.sizes.get(name).map_or("-".to_owned(), |bytes| proto::text::size(*bytes));
                let state = Cell::toned(tone, volume.state);
                table.row(cells![Cell::strong(&job), &volume.node_name, state, size, name]);
            }
        }
        out.line(&table.render())
    })
}

/// Accepts the current content of the volumes as the job's data, and follows the job's start.
fn accept(global: &Global, target: &str, follow: &FollowArgs) -> Result<Exit, Failure> {
    let name = global.key(target);
    let request = AcceptVolume { namespace: name.namespace.clone(), target: name.name.clone() };
    api_client::with_servers(global, async |servers| {
        let accepted = servers.send(&request).await?;
        let document = serde_json::json!({ "accepted": accepted });
        if accepted.is_empty() {
            let summary = format!("{name}: nothing changed, its volumes hold the data on which it last ran");
            return Out::new(global).report(&document, &summary);
        }
        transfer::follow_start(&servers, global, &name, &document, &accepted.join("; "), follow).await
    })
}

/// Deletes a volume. If it may be the last copy, the server reports a conflict and the user is asked to
/// confirm, unless `last_copy` already allows the deletion.
fn remove(global: &Global, name: &str, node: Option<&str>, last_copy: bool) -> Result<Exit, Failure> {
    let request =
        RemoveVolume { name: name.to_owned(), node: node.unwrap_or_default().to_owned(), last_copy };
    let node = api_client::with_servers(global, async |servers| match servers.send(&request).await {
        Err(error) if error.kind == Kind::Conflict && ask_to_continue(&error.message) => {
            Ok(servers.send(&RemoveVolume { last_copy: true, ..request }).await?)
        }
        removed => Ok(removed?),
    })?;

    let document = serde_json::json!({ "name": name, "node_name": node });
    Out::new(global).print(&document, |out| out.line(&format!("volume {name} deleted from {node}")))
}

/// Returns the lines that say how to start the `slots` whose data was on a lost host. Only the user knows which of them
/// have a backup.
pub(super) fn lost_data_advice(slots: &[String]) -> Vec<String> {
    if slots.is_empty() {
        return Vec::new();
    }

    vec![
        format!("waiting for their data: {}", slots.join(", ")),
        "next, for each of them:".to_owned(),
        "  minijob volume restore JOB --from FILE  restores a backup".to_owned(),
        "  minijob volume release ALLOC            starts empty: for a replica, or data without a backup"
            .to_owned(),
    ]
}
