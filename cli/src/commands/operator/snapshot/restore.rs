//! `minijob operator snapshot restore`: replaces the cluster state with a snapshot.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::api::nodes::ListMonitored;
use proto::error::Error;
use proto::ids::random_request_id;
use proto::key::ClusterKey;
use proto::model::Liveness;
use proto::time::{Timestamp, now};
use proto::view::WriteResult;
use proto::wire::v1;
use server_core::state::RECONNECT_TIME;
use server_core::state::admission::UNKNOWN_ALLOCS;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::file::{SnapshotSummary, read};
use super::progress::Progress;
use crate::api_client::read::parse_document;
use crate::api_client::{self, Client, Servers, with_servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Stderr, ago, terminal};

/// Bytes of the snapshot per message.
const CHUNK_BYTES: usize = 256 << 10;
/// Capacity of the send queue. A full queue pauses reading the file.
const QUEUE_MESSAGES: usize = 2;
/// Long enough to replicate a gigabyte to every server.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(1800);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const EXAMPLES: &str = "\
Examples:
  minijob operator snapshot restore before-upgrade.snapshot
  minijob operator snapshot restore --yes /mnt/backup/minijob.snapshot
  minijob operator snapshot restore https://s3.example.com/backups/cluster
  minijob operator snapshot restore --key-file old.key last-year.snapshot

Jobs, history, allocations and settings return to their state in the snapshot.
The set of servers does not change, and agents reconnect automatically.

Running allocations are not restarted. Those missing from the snapshot also keep
running, and the command lists them. While one runs, its group starts no other
copy if it has a volume or a fence.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Snapshot file, or the URL of a bucket for its newest snapshot
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Restore a snapshot of another cluster even if this one has jobs
    #[arg(long)]
    pub force: bool,
    /// Key file that the snapshot's secrets need, if the servers lack that key
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Restore without the values of secrets, because their key is lost
    #[arg(long, conflicts_with = "key_file")]
    pub discard_secrets: bool,
}

/// # Errors
/// Fails if the file is invalid or the server rejects it, and with `Kind::Refused` if the restore is not
/// confirmed.
pub(super) fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let keys = args.key_file.as_deref().map(ClusterKey::read_all).transpose();
    let keys = keys.map_err(|error| Error::refused(error.to_string()))?;
    let old_keys = keys.iter().flatten().map(ClusterKey::reveal).collect();
    if let Some(url) = args.file.to_str().filter(|text| text.contains("://")) {
        return super::bucket::restore(args, url, old_keys, global);
    }

    let view = SnapshotSummary::new(&args.file, &read(&args.file)?);
    confirm(args, &view.file, &view.content(), view.taken_at)?;
    let first = v1::RestoreSnapshotRequest {
        request_id: Some(random_request_id().to_string()),
        force: args.force,
        old_keys,
        discard_secrets: args.discard_secrets,
        data: Bytes::new(),
    };
    let reply = with_servers(global, async |servers| {
        let call = |client: Client| send(client, args, &view, first.clone(), global);
        Ok(servers.call_with_wait(true, RESTORE_TIMEOUT, call).await?)
    })?;
    let result: WriteResult = parse_document(reply)?.view;
    let mut summary = format!("restored {}: {}", view.file, view.content());
    if args.discard_secrets {
        summary +=
            "; the secrets have no values: run `minijob secret set` for each, and `minijob alert apply`";
    }
    let exit = Out::new(global).report(&result, &summary)?;
    warn_about_differences(global).map(|()| exit)
}

pub(super) fn warn_about_differences(global: &Global) -> Result<(), Failure> {
    let warnings = with_servers(global, async |servers| {
        // The restore has happened, so a failed read must not fail the command.
        let failed = |error| vec![format!("cannot check the nodes: {error}; run `minijob status`")];
        Ok(differences(&servers).await.unwrap_or_else(failed))
    })?;
    warnings.iter().for_each(|warning| Stderr::new(global).notice(warning));
    Ok(())
}

/// Waits for the agents to reconnect, and describes where the nodes may differ from the snapshot.
async fn differences(servers: &Servers) -> Result<Vec<String>, Error> {
    let deadline = Instant::now() + RECONNECT_TIME;
    let silent = loop {
        let nodes = api_client::read::nodes(servers, None).await?.view.items.into_iter();
        let silent = nodes.filter(|node| node.awaits_report && node.liveness == Liveness::Up);
        let silent: Vec<String> = silent.map(|node| node.name).collect();
        if silent.is_empty() || Instant::now() >= deadline {
            break silent;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let conditions = servers.fetch(&ListMonitored {}).await?.view.items.into_iter();
    let unknown =
        conditions.filter(|it| it.monitored.name == UNKNOWN_ALLOCS && !silent.contains(&it.node_name));
    let mut warnings: Vec<String> = unknown.map(|it| it.monitored.down_message(&it.node_name)).collect();
    if !silent.is_empty() {
        let nodes = silent.join(", ");
        warnings.push(format!(
            "these nodes have not reconnected yet: {nodes}; run `minijob status` when they have"
        ));
    }
    Ok(warnings)
}

/// Asks for confirmation before replacing the state, unless `--yes` was given.
pub(super) fn confirm(args: &Args, name: &str, content: &str, taken_at: Timestamp) -> Result<(), Error> {
    if args.yes {
        return Ok(());
    }
    let taken = ago(now(), taken_at);
    if !io::stdin().is_terminal() {
        let message =
            format!("this would replace the entire cluster state with a snapshot taken {taken}: {content}");
        return Err(Error::refused(message).hint("pass `--yes` to confirm"));
    }
    let prompt = format!(
        "{name}: {content}, taken {taken}\nthis replaces the entire cluster state; type `restore` to confirm: "
    );
    if terminal::ask(&prompt).is_some_and(|answer| answer == "restore") {
        return Ok(());
    }
    Err(Error::refused("nothing was restored"))
}

/// Uploads the file. Retries reuse the request ID of the `first` message, so the snapshot is restored only once.
async fn send(
    client: Client,
    args: &Args,
    view: &SnapshotSummary,
    first: v1::RestoreSnapshotRequest,
    global: &Global,
) -> Result<tonic::Response<v1::Document>, tonic::Status> {
    let to_status = |cause: io::Error| {
        let message = format!("cannot read {}: {cause}", args.file.display());
        tonic::Status::from(Error::refused(message))
    };
    let mut file = File::open(&args.file).map_err(to_status)?;
    let (parts, queue) = mpsc::channel(QUEUE_MESSAGES);
    let mut progress = Progress::new(global, "sent", Some(view.bytes));
    let feed = async move {
        let mut first = Some(first);
        loop {
            let mut data = vec![0; CHUNK_BYTES];
            let length = file.read(&mut data).map_err(to_status)?;
            data.truncate(length);
            if length == 0 {
                return Ok(());
            }
            let part = v1::RestoreSnapshotRequest { data: data.into(), ..first.take().unwrap_or_default() };
            if parts.send(part).await.is_err() {
                // The server stopped reading. Its response contains the reason.
                return Ok(());
            }
            progress.add(length);
        }
    };
    let mut client = api_client::streams(client);
    let answer = client.restore_snapshot(ReceiverStream::new(queue));
    let (fed, answer) = futures::future::join(feed, answer).await;
    fed.and(answer)
}
