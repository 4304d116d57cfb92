//! `minijob operator snapshot save`: saves the cluster state to a file.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use futures::StreamExt as _;
use proto::error::Error;
use proto::fs::NewFile;
use proto::wire::v1;

use super::file::{SnapshotSummary, read_error};
use super::progress::Progress;
use crate::api_client::{self, Servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, size};
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  minijob operator snapshot save before-upgrade.snapshot
  minijob operator snapshot save --force /mnt/backup/minijob.snapshot

To save from any server when there is no leader:
  minijob --stale operator snapshot save emergency.snapshot

The file appears only once it is complete and verified. It contains job
variables, so only its owner can read it.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// File to create
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Overwrite the file if it exists
    #[arg(long)]
    pub force: bool,
}

/// # Errors
/// Fails if the server rejects the request, and with `Kind::Refused` if the file exists or cannot be
/// written.
pub(super) fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let to_error = |cause: io::Error| write_error(&args.file, &cause);
    let mut file = NewFile::create(&args.file, args.force).map_err(to_error)?;
    runtime::single_threaded(fetch(&mut file, &args.file, global))?;
    // Read the file back to detect corruption from the network or the disk.
    let backup = server_core::state::backup::read(file.reader().map_err(to_error)?)
        .map_err(|error| read_error(&args.file, &error))?;
    file.commit().map_err(to_error)?;
    let view = SnapshotSummary::new(&args.file, &backup);
    Out::new(global).print(&view, |out| {
        let (revision, bytes) = (view.revision.0, size(view.bytes));
        out.line(&format!("{}: {}, revision {revision}, {bytes}", view.file, view.content()))?;
        let Some(key) = &view.secrets_key else { return Ok(()) };
        out.line(&format!(
            "its secrets need the key {key}: keep the cluster key file, or `secrets.key` from the data directory of a \
             server without one"
        ))
    })
}

async fn fetch(file: &mut NewFile, path: &Path, global: &Global) -> Result<(), Failure> {
    let call = |client| async move {
        api_client::streams(client).get_snapshot(v1::GetSnapshotRequest::default()).await
    };
    let mut parts = Servers::new(global)?.call(call).await?;
    let mut progress = Progress::new(global, "saved", None);
    while let Some(part) = parts.next().await {
        let data = part.map_err(|status| api_client::stream_error(&status))?.data;
        file.write_all(&data).map_err(|cause| write_error(path, &cause))?;
        progress.add(data.len());
    }
    Ok(())
}

fn write_error(path: &Path, cause: &io::Error) -> Error {
    let file = path.display();
    if cause.kind() == io::ErrorKind::AlreadyExists {
        return Error::refused(format!("{file} already exists"))
            .hint("choose another name, or pass `--force` to overwrite it");
    }
    Error::refused(format!("cannot write {file}: {cause}"))
}
