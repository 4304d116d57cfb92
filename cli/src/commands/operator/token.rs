//! `minijob operator token`: rotates the admin token.

use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::api::grpc::Prepared;
use proto::api::tokens::SetOperatorToken;
use proto::error::Error;
use proto::key::ClusterKey;
use proto::token;
use proto::view::WriteResult;

use crate::api_client::read::parse_document;
use crate::api_client::{Client, Servers};
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;
use crate::runtime;

const EXAMPLES: &str = "\
Examples:
  minijob operator token rotate  Overwrite the token file currently in use
  minijob operator token rotate --out ./admin.token

If the token is lost, authenticate with the cluster key:
  sudo minijob operator token rotate --out ./admin.token \\
    --key-file /etc/minijob/cluster.key

The servers store only a hash of the new token. The previous token stops
working, as does the one in each server's data directory. Tokens from
`minijob token create` stay valid.";

#[derive(Debug, clap::Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum TokenCommand {
    /// Replace the admin token and invalidate the old one
    Rotate {
        /// File for the new token, readable only by its owner, or `-` for standard output [default: the token
        /// file in use]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// Authenticate with this cluster key instead of a token
        #[arg(long, value_name = "FILE")]
        key_file: Option<PathBuf>,
    },
}

/// # Errors
/// `Kind::Invalid` if there is no file to store the token in, and `Kind::Refused` if a file cannot be
/// read or written. If the server rejects the request, the old token stays valid. If the outcome is unknown,
/// the new token is kept in a `.new` file next to the old one.
pub(super) fn main(command: &TokenCommand, global: &Global) -> Result<Exit, Failure> {
    let TokenCommand::Rotate { out: wanted, key_file } = command;
    let mut servers = Servers::new(global)?;
    let current_file = servers.token_file().map(Path::to_owned);
    if let Some(file) = key_file {
        let keys = ClusterKey::read_all(file);
        servers = servers.with_cluster_keys(&keys.map_err(|error| Error::refused(error.to_string()))?);
    }
    let path = wanted.clone().or(current_file).ok_or_else(|| {
        let message = "cannot choose a file for the new token: the current token does not come from a file of the token `admin`";
        Error::invalid(message).hint("pass --out FILE, or `--out -` to print it")
    })?;
    let (secret, to_stdout, staged) = (token::generate(None), path.as_os_str() == "-", staging_path(&path));
    let mut out = Out::new(global);
    // Write the token first. If the servers accepted a token that was then lost, everyone would be locked out.
    if to_stdout {
        out.value("token", &secret)?;
    } else if staged.exists() {
        let message =
            format!("{} is left from an earlier rotation and may hold the valid token", staged.display());
        let hint = "try that token with `minijob whoami --token`, then move or delete the file";
        return Err(Error::refused(message).hint(hint).into());
    } else {
        proto::fs::write_atomic(&staged, format!("{secret}\n").as_bytes(), 0o600)
            .map_err(|cause| write_error(&staged, &cause))?;
    }
    let request = Prepared::new(&SetOperatorToken { hash: token::hash(secret.as_bytes()) })?;
    let call = |client: Client| request.send(client);
    let sent = servers.call_with_wait(true, Duration::ZERO, call);
    let reply = match runtime::single_threaded(async { Ok(sent.await) })? {
        Ok(reply) => reply,
        // If an earlier attempt succeeded, a retry is rejected because it presents the old token.
        Err(error) if error.outcome_unknown => {
            let place = if to_stdout { "standard output".to_owned() } else { staged.display().to_string() };
            let hint = format!("if the old token is now rejected, use the new one in {place}");
            return Err(error.hint(hint).into());
        }
        Err(error) if to_stdout => {
            let details = vec!["the printed token is not valid".to_owned()];
            return Err(explain_key_mismatch(error).details(details).into());
        }
        Err(error) => {
            std::fs::remove_file(&staged).ok();
            return Err(explain_key_mismatch(error).into());
        }
    };
    let result: WriteResult = parse_document(reply)?.view;
    if to_stdout {
        return Ok(Exit::SUCCESS);
    }
    std::fs::rename(&staged, &path).map_err(|cause| {
        let message = format!("the token was rotated, but {} cannot be written: {cause}", path.display());
        Error::refused(message).hint(format!("the new token is in {}", staged.display()))
    })?;
    let summary = format!(
        "Wrote the new token to {}. The previous token no longer works, so update the contexts on other hosts too.",
        path.display()
    );
    out.report(&result, &summary)
}

/// A wrong key fails the handshake, which the client reports as an unreachable server.
fn explain_key_mismatch(error: Error) -> Error {
    let mismatch = pki::enroll::ProofError::WrongKey.to_string();
    if !error.details.iter().chain([&error.message]).any(|text| text.contains(&mismatch)) {
        return error;
    }
    Error::forbidden("cluster key mismatch: the servers do not accept the key in --key-file")
        .hint("pass the `key_file` of a server of this cluster, usually /etc/minijob/cluster.key")
}

fn staging_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    PathBuf::from(name)
}

fn write_error(path: &Path, cause: &std::io::Error) -> Error {
    let error = Error::refused(format!("cannot write {}: {cause}", path.display()));
    error.hint("nothing was changed; choose a writable file with --out FILE")
}
